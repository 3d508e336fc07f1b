"""Decodes the text files that users write.

UTF-8 is read in any locale, and so are UTF-16 and UTF-32 with a byte order mark. Any other encoding, such as a Windows
code page, could only be guessed, so such a file is refused. Errors never quote the file: it may hold a secret.

The encoding comes from `json.detect_encoding`, which `json.loads` applies to bytes. It looks only at the first four,
so unlike a statistical detector it cannot reject valid text for its unusual characters.
"""

from __future__ import annotations

import json
import re
import unicodedata
from pathlib import Path
from typing import Final

from agentflow.errors import InvalidConfig

_ENCODINGS: Final = ("utf-8", "utf-8-sig", "utf-16", "utf-32")
"""The accepted results of `json.detect_encoding`. The others are guesses from NUL bytes, which binary files have too."""

_INVISIBLE: Final = "\ufeff\u200b\u200e\u200f\u2060"
"""Zero-width characters that occur in pasted text, and that `str.strip` does not remove."""

_FILE_ADVICE: Final = (
    (r"\s*\Z", "the file is empty"),
    (r"\s*```", "it begins with a Markdown code fence; remove the lines with ```"),
    (r"\s*<[!?a-zA-Z]", "it is HTML or XML; if it was downloaded, download the raw file"),
    (r"\{\\rtf", "it is a rich text (RTF) document; save it as plain text"),
    (r"version https://git-lfs", "it is a Git LFS pointer; run `git lfs pull`"),
)
_LINE_ADVICE: Final = (
    (r"\A\s*(//|/\*)", "is a comment that this format does not allow; remove it"),
    (r"[“”„‘’]", "has typographic quotes; replace them with straight ones"),
    (r"[\xa0\u2007\u202f\u3000]", "has a no-break or wide space; replace it with an ordinary one"),
    (f"[{_INVISIBLE}]", "has an invisible character, such as a byte order mark; type the line again"),
    (r'"[^"]*(?<!\\)\\[^\\"]', "has a backslash in double quotes; in a path, write / or \\\\"),
)


def read_text(path: Path, *, field: str) -> str:
    r"""Read a text file, with `\n` for every kind of line end. See `decode` for the parameters.

    Raises
    ------
    InvalidConfig
        If it cannot be decoded.
    OSError
        If it cannot be read.
    """
    return _with_unix_line_ends(decode(path.read_bytes(), str(path), field=field))


def read_ascii(path: Path) -> str:
    """Read only the ASCII characters of a file, for a format such as PEM in which no others have a meaning."""
    data = path.read_bytes()
    text = data.decode(json.detect_encoding(data), "ignore")
    return _with_unix_line_ends(text.encode("ascii", "ignore").decode())


def _with_unix_line_ends(text: str) -> str:
    return re.sub(r"\r+\n|\r", "\n", text)


def decode(data: bytes, label: str, *, field: str) -> str:
    """Return the text of a file, without a byte order mark.

    Parameters
    ----------
    data : bytes
        The content of the file.
    label, field : str
        The names of the file and of the argument that gave it, for the error.

    Examples
    --------
    >>> {decode("Größe".encode(name), "f", field="path") for name in ("utf-8", "utf-8-sig", "utf-16")}
    {'Größe'}
    """
    encoding = json.detect_encoding(data)
    if encoding not in _ENCODINGS:
        raise _not_text(label, line=1, field=field)
    try:
        # A tool that took the mark for text may have saved it with a second one.
        return data.decode(encoding, "surrogatepass").lstrip("\ufeff")
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(error.encoding, "surrogatepass")
        raise _not_text(label, line=before.count("\n") + 1, field=field) from None


def _not_text(label: str, *, line: int, field: str) -> InvalidConfig:
    return InvalidConfig(
        f'{label} is not UTF-8 text (line {line}): it may be in a Windows code page ("ANSI"), in UTF-16 without a byte '
        'order mark, damaged, compressed or binary; save it as plain text in UTF-8 (in Excel, as "CSV UTF-8")',
        field=field,
    )


def wide_encoding(data: bytes) -> str | None:
    """Return the encoding of a file in UTF-16 or UTF-32, which Python and OpenSSL cannot load, and None for any other."""
    encoding = json.detect_encoding(data)
    return None if encoding.startswith("utf-8") else encoding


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
