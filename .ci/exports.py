"""Runs the quickstart, exports it to PDF and Word, and checks that each file has every picture.

    python .ci/exports.py FOLDER

It needs XeLaTeX, Quarto, pandoc and Poppler. The files stay in the folder, with an image of each page of the PDFs.
"""

import subprocess
import sys
import zipfile
from pathlib import Path

import nbformat

QUICKSTART = Path(__file__).resolve().parents[1] / "notebooks" / "00_quickstart.ipynb"
NOTEBOOK = "quickstart.ipynb"
NBCONVERT = (sys.executable, "-m", "nbconvert")
EXPORTS = {
    "latex.pdf": (*NBCONVERT, NOTEBOOK, "--to", "pdf"),
    "typst.pdf": ("quarto", "render", NOTEBOOK, "--to", "typst"),
    "word.docx": ("quarto", "render", NOTEBOOK, "--to", "docx"),
}


def main(folder: Path) -> None:
    """Export the quickstart, and exit with an error if a file lacks a picture."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / NOTEBOOK).write_bytes(QUICKSTART.read_bytes())
    subprocess.run([*NBCONVERT, NOTEBOOK, "--execute", "--inplace"], cwd=folder, check=True)
    expected = pictures_in_notebook(folder / NOTEBOOK)
    counts = {}
    for name, command in EXPORTS.items():
        subprocess.run([*command, "--output", name], cwd=folder, check=True)
        file = folder / name
        if file.suffix == ".pdf":
            subprocess.run(["pdftoppm", "-png", file, file.with_suffix("")], check=True)
            counts[name] = pictures_in_pdf(file)
        else:
            counts[name] = pictures_in_word(file)
    print(f"{expected} outputs have pictures; in {folder}: {counts}")
    if not expected or set(counts.values()) != {expected}:
        sys.exit("an export does not have the pictures of the notebook")


def pictures_in_notebook(file: Path) -> int:
    """Count the outputs in which a browser shows a picture."""
    cells = nbformat.read(file, as_version=4).cells
    bundles = [output.get("data", {}) for cell in cells for output in cell.get("outputs", ())]
    return sum("<img" in each.get("text/html", "") or "image/png" in each for each in bundles)


def pictures_in_pdf(file: Path) -> int:
    """Count the images, without their masks."""
    rows = subprocess.check_output(["pdfimages", "-list", file], text=True).splitlines()[2:]
    return sum(row.split()[2] == "image" for row in rows)


def pictures_in_word(file: Path) -> int:
    """Count the images in the body of the document."""
    with zipfile.ZipFile(file) as archive:
        return archive.read("word/document.xml").count(b"<pic:pic>")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
