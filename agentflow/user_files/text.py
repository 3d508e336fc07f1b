"""Decodes the text files that users write.

UTF-8, UTF-16 and UTF-32 are read, with or without a byte order mark, in any locale. A Windows code page cannot be
identified from the bytes, so such a file is refused. Errors never quote the file: it may hold a secret.
"""

from __future__ import annotations

import codecs
import contextlib
import re
import unicodedata
from pathlib import Path
from typing import Final

from agentflow.errors import InvalidConfig

_MARKS: Final = (
    # The mark of UTF-32-LE begins with that of UTF-16-LE.
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_ZEROS: Final = (
    (rb"[^\0]\0\0\0", "utf-32-le"),
    (rb"\0\0\0[^\0]", "utf-32-be"),
    (rb"[^\0]\0", "utf-16-le"),
    (rb"\0[^\0]", "utf-16-be"),
)
"""How an ASCII character at the start of a file looks in each encoding (RFC 4627, section 3)."""

_DOCUMENTS: Final = {
    b"PK\x03\x04": "a zip archive or an Office document",
    b"\xd0\xcf\x11\xe0": "an Office document",
    b"{\\rtf": "a rich text (RTF) document",
    b"%PDF-": "a PDF document",
}
_INVISIBLE: Final = "\ufeff\u200b\u200e\u200f\u2060"
"""Zero-width characters that occur in pasted text, and that `str.strip` does not remove."""

_FILE_ADVICE: Final = (
    (r"\s*\Z", "the file is empty"),
    (r"\s*```", "it begins with a Markdown code fence; remove the lines with ```"),
    (r"\s*<[!?a-zA-Z]", "it is HTML or XML; if it was downloaded, download the raw file"),
    (r"version https://git-lfs", "it is a Git LFS pointer; run `git lfs pull`"),
)
_LINE_ADVICE: Final = (
    (r"\A\s*(//|/\*)", "is a comment that this format does not allow; remove it"),
    (r"[“”„‘’]", "has typographic quotes; replace them with straight ones"),
    (r"[\xa0\u2007\u202f\u3000]", "has a no-break or wide space; replace it with an ordinary one"),
    (f"[{_INVISIBLE}]", "has an invisible character, such as a byte order mark; type the line again"),
    (r'"[^"]*(?<!\\)\\[^\\"]', "has a backslash in double quotes; in a path, write / or \\\\"),
)


def read_text(path: Path, *, field: str, fallback: str | None = None) -> str:
    r"""Read a text file, with `\n` for every kind of line end. See `decode` for the parameters.

    Raises
    ------
    InvalidConfig
        If it cannot be decoded.
    OSError
        If it cannot be read.
    """
    return re.sub(r"\r+\n|\r", "\n", decode(path.read_bytes(), str(path), field=field, fallback=fallback))


def decode(data: bytes, label: str, *, field: str, fallback: str | None = None) -> str:
    """Return the text of a file, without a byte order mark.

    Parameters
    ----------
    data : bytes
        The content of the file.
    label, field : str
        The names of the file and of the argument that gave it, for the error.
    fallback : str, optional
        The encoding of a file that is not Unicode.

    Examples
    --------
    >>> {decode("Größe".encode(name), "f", field="path") for name in ("utf-8-sig", "utf-16", "utf-16-be")}
    {'Größe'}
    """
    for start, kind in _DOCUMENTS.items():
        if data.startswith(start):
            raise InvalidConfig(f"{label} is {kind}; save it as plain text in UTF-8", field=field)
    encoding = wide_encoding(data) or "utf-8"
    try:
        text = data.decode(encoding, "surrogatepass")
    except UnicodeDecodeError as error:
        is_marked = encoding != "utf-8" or data.startswith(codecs.BOM_UTF8)
        if fallback is not None and not is_marked:
            with contextlib.suppress(UnicodeDecodeError):  # The error below covers both encodings.
                return data.decode(fallback)
        line = data[: error.start].decode(encoding, "replace").count("\n") + 1
        cause = "cut off or mixes encodings" if is_marked else 'in a Windows code page ("ANSI")'
        raise InvalidConfig(
            f"{label} is not valid {encoding} in line {line}: it is probably {cause}; save it as UTF-8",
            field=field,
        ) from None
    return text.lstrip("\ufeff")


def wide_encoding(data: bytes) -> str | None:
    """Return the encoding of a file in UTF-16 or UTF-32, and None for any other."""
    marked = (name for mark, name in _MARKS if data.startswith(mark))
    unmarked = (name for zeros, name in _ZEROS if re.match(zeros, data))
    return next(marked, None) or next(unmarked, None)


def trimmed(text: str) -> str:
    r"""Remove spaces of every kind and invisible characters from both ends.

    Examples
    --------
    >>> trimmed("\ufeff\xa0load data \u200b")
    'load data'
    """
    while not (text := text.strip()).isascii() and (shorter := text.strip(_INVISIBLE)) != text:
        text = shorter
    return text


def folded(text: str) -> str:
    r"""Normalize text so that look-alike strings are equal: trim it, compose accents and use ordinary spaces.

    Examples
    --------
    >>> folded(" cafe\u0301\xa0noir") == "café noir"
    True
    """
    text = trimmed(text)
    return text if text.isascii() else unicodedata.normalize("NFC", re.sub("[\xa0\u202f]", " ", text))


def syntax_advice(text: str, error: Exception) -> str:
    r"""Return the likely cause of a JSON or TOML syntax error, to append to its message; empty if none is known.

    Examples
    --------
    >>> syntax_advice("a = 1\nb = “x”", ValueError("Invalid value (at line 2, column 5)"))
    '; line 2 has typographic quotes; replace them with straight ones'
    """
    for pattern, advice in _FILE_ADVICE:
        if re.match(pattern, text):
            return f"; {advice}"
    if "\0" in text:
        return "; it has NUL characters, so it is binary or mixes encodings; save it as UTF-8"
    # tomllib has the position only in its message before Python 3.14.
    place = re.search(r"line (\d+),? column (\d+)", str(error))
    if place is None:
        return ""
    number, column = int(place[1]), int(place[2])
    *above, line = text.split("\n")[:number]
    if line[column - 1 : column] in ("]", "}") and "".join([*above, line[: column - 1]]).rstrip().endswith(
        ","
    ):
        return "; remove the comma after the last item"
    # The character at the error is the best evidence; the rest of the line may be valid text in quotes.
    for part in (line[column - 1 : column], line):
        for pattern, advice in _LINE_ADVICE:
            if re.search(pattern, part):
                return f"; line {number} {advice}"
    return ""
