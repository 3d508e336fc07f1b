"""Build the documentation site in .out/docs/site, and fail on a broken link. Needs the `docs` extra.

    python .ci/site/build.py

The README becomes the first page, each notebook a page with its saved outputs, and each subject of the manual's
`reference/api.md` a page of docstrings. The navigation follows the headings and lists on the manual's first page.
"""

import html
import json
import pkgutil
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import agentflow

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
NOTEBOOKS = ROOT / "notebooks"
OUT = ROOT / ".out" / "docs"
PUBLIC = "Import only from the [public modules](../guide/architecture.md#public-modules)."
API_INDEX = "guide/reference/api.md"
API_NAME = re.compile(r"`(?P<name>[\w.]+)`(?:<!-- (?P<module>[\w.]+) -->)?")
SOURCE_LINK = re.compile(r"\[(?P<text>[^]]+)\]\(\.\./agentflow/[\w/.]+\)")
"""A link to a source file, which the site does not have."""
API_SUBJECT = re.compile(r"^### (?P<title>.+)\n(?P<body>(?:(?!#).*\n)+)", re.MULTILINE)


def main() -> None:
    """Write the pages and the configuration, run Zensical, and insert the outputs of notebook cells."""
    shutil.rmtree(OUT, ignore_errors=True)
    source = OUT / "pages"
    shutil.copytree(NOTEBOOKS, source, ignore=shutil.ignore_patterns("*.py", "*.md", "__pycache__", ".*"))
    shutil.copy(HERE / "site.css", source)
    (source / "api").mkdir()
    outputs: list[str] = []
    for name, text in _pages(outputs):
        (source / name).write_text(text, encoding="utf-8")
    config = OUT / "mkdocs.yml"
    config.write_text(f"{_read(HERE / 'zensical.yml')}\nnav: {json.dumps(_navigation())}\n", encoding="utf-8")
    if subprocess.run(
        [sys.executable, "-m", "zensical", "build", "--strict"], cwd=OUT, check=False
    ).returncode:
        sys.exit("the site was not built; see the messages above")
    # Outputs contain SVG and style sheets, which must be neither parsed as Markdown nor indexed for search.
    for page in (OUT / "site").glob("*.html"):
        filled = re.sub(r"<!-- output (\d+) -->", lambda found: outputs[int(found[1])], _read(page))
        page.write_text(filled, encoding="utf-8")
    print(f"To read it: python -m http.server --bind 127.0.0.1 --directory {OUT / 'site'}")


def _pages(outputs: list[str]) -> Iterator[tuple[str, str]]:
    """Yield the name and Markdown of each page, and append the HTML of cell outputs to `outputs`."""
    yield "index.md", _link_to_pages(_read(ROOT / "README.md").replace("](notebooks/", "]("))
    contributing = _read(ROOT / ".github/CONTRIBUTING.md").replace("](../notebooks/guide/", "](")
    yield "guide/contributing.md", SOURCE_LINK.sub(r"\g<text>", contributing)
    for path in (NOTEBOOKS / "guide").rglob("*.md"):
        name, text = path.relative_to(NOTEBOOKS).as_posix(), _link_to_pages(_read(path))
        yield name, API_SUBJECT.sub(_link_to_docstrings, text) if name == API_INDEX else text
    for path in NOTEBOOKS.glob("*.ipynb"):
        text = _link_to_pages("\n\n".join(_notebook_blocks(path, outputs)))
        yield f"{path.stem}.md", f"{text}\n\n[Download this notebook]({path.name})"
    for title, names in _reference().items():
        yield _reference_page(title), "\n\n".join([f"# {title}", PUBLIC, *map(_directive, names)])


def _navigation() -> list[dict[str, Any]]:
    tabs = [{"Home": [{"Overview": "index.md"}, {"Contents and glossary": "guide/README.md"}]}]
    tabs += _entries(_read(NOTEBOOKS / "guide" / "README.md"), "##")
    (contributors,) = (tab["For contributors"] for tab in tabs if "For contributors" in tab)
    contributors.insert(0, {"Contributing": "guide/contributing.md"})
    return [*tabs, {"API": [{title: _reference_page(title)} for title in _reference()]}]


def _entries(markdown: str, level: str) -> list[dict[str, Any]]:
    """Return the pages listed before the first heading of this level, then a group for each heading with pages."""
    start, *sections = re.split(rf"^{level} ", markdown, flags=re.MULTILINE)
    links = re.findall(r"^- \[(.+?)\]\((.+?)\)", start, re.MULTILINE)
    entries: list[dict[str, Any]] = [{title: _page_of(link)} for title, link in links]
    for section in sections:
        heading, _, body = section.partition("\n")
        if group := _entries(body, f"{level}#"):
            entries.append({heading: group})
    return entries


def _read(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def _link_to_pages(markdown: str) -> str:
    """Point links to notebooks at their pages."""
    return re.sub(r"(\]\([./]*\w+)\.ipynb", r"\1.md", markdown)


def _page_of(link: str) -> str:
    return link.removeprefix("../").replace(".ipynb", ".md") if link.startswith("../") else f"guide/{link}"


def _notebook_blocks(path: Path, outputs: list[str]) -> Iterator[str]:
    for cell in json.loads(_read(path))["cells"]:
        source = "".join(cell["source"])
        yield source if cell["cell_type"] == "markdown" else f"````python\n{source}\n````"
        if cell.get("outputs"):
            yield f"<!-- output {len(outputs)} -->"
            shown = "".join(map(_output_html, cell["outputs"]))
            outputs.append(f'<div class="cell-output">{shown}</div>')


def _output_html(output: dict[str, Any]) -> str:
    data = output.get("data") or {"text/plain": output["text"]}
    if "text/html" in data:
        return "".join(data["text/html"])
    text = html.escape("".join(data["text/plain"]))
    if "image/png" in data:
        return f'<img alt="{text}" src="data:image/png;base64,{"".join(data["image/png"])}">'
    return f"<pre>{text}</pre>"


def _reference() -> dict[str, list[str]]:
    """Return the full names on each page of the API reference."""
    pages = {
        title: [_full_name(each) for each in API_NAME.finditer(body)]
        for title, body in API_SUBJECT.findall(_read(NOTEBOOKS / API_INDEX))
    }
    exported = {
        f"agentflow.{name}": getattr(agentflow, name) for name in agentflow.__all__ if name != "__version__"
    }
    pages["Exceptions"] = [
        name for name, each in exported.items() if isinstance(each, type) and issubclass(each, BaseException)
    ]
    if missing := exported.keys() - {name for names in pages.values() for name in names}:
        sys.exit(f"{API_INDEX} does not list {', '.join(sorted(missing))}")
    return pages


def _full_name(listed: re.Match[str]) -> str:
    if listed["module"]:
        return f"{listed['module']}.{listed['name']}"
    return re.sub(r"^af\.", "agentflow.", listed["name"])


def _link_to_docstrings(subject: re.Match[str]) -> str:
    """Link a subject's heading to its page, and each of its names to the docstring."""
    page = f"../../{_reference_page(subject['title'])}"

    def link(listed: re.Match[str]) -> str:
        found = pkgutil.resolve_name(_full_name(listed))
        return f"[`{listed['name']}`]({page}#{found.__module__}.{found.__qualname__})"

    return f"### [{subject['title']}]({page})\n{API_NAME.sub(link, subject['body'])}"


def _reference_page(title: str) -> str:
    return f"api/{title.lower().replace(' ', '-')}.md"


def _directive(name: str) -> str:
    """Return the mkdocstrings directive for an object, with the members that tab completion offers."""
    found = pkgutil.resolve_name(name)
    bases = getattr(found, "__mro__", ())
    hidden = sorted({each for base in bases for each in vars(base).get("_hidden", ())})
    options = {"heading": name.rpartition(".")[2], "filters": ["!^_", *(f"!^{each}$" for each in hidden)]}
    return f"::: {found.__module__}.{found.__qualname__}\n    options: {json.dumps(options)}"


if __name__ == "__main__":
    main()
