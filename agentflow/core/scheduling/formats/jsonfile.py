"""Reads JSON from a path, an open file, bytes or text. A file is decompressed if its suffix says so.

Errors name the file and the reason. A missing file raises `FileNotFoundError`.
"""

from __future__ import annotations

import io
import json
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from agentflow.core.scheduling.check_settings import brief
from agentflow.errors import InvalidConfig
from agentflow.user_files.text import decode, syntax_advice

_COMPRESSED: Final = (".gz", ".bz2", ".xz", ".zip")


def read_json(source: Any) -> tuple[Any, str]:
    """Return the content of a JSON file, and a name for it.

    Parameters
    ----------
    source : path, open file, bytes, text or dict
        The file or its contents. `~` is expanded, and a dict is returned unchanged.

    Examples
    --------
    >>> read_json(b'{"name": "t"}')
    ({'name': 't'}, 'the file')
    """
    if isinstance(source, Mapping):
        return source, str(source.get("name") or "the trace")
    data, name = _bytes_of(source)
    text = decode(data, name, field="path")
    try:
        return json.loads(text), _stem(Path(name))
    except (ValueError, RecursionError) as error:
        raise InvalidConfig(
            f"{name} is not a JSON file: {error}{syntax_advice(text, error)}", field="path"
        ) from None


def _bytes_of(source: Any) -> tuple[bytes, str]:
    """Return the decompressed contents of a source, and its path or a description."""
    if isinstance(source, bytes | bytearray | memoryview):
        return bytes(source), "the file"
    if callable(getattr(source, "read", None)):
        name = getattr(source, "name", None)
        name = name if isinstance(name, str) else "the file"
        return _read(source, name), name
    if isinstance(source, str):
        if re.match(r"[a-zA-Z][\w+.-]+://", source):
            raise InvalidConfig(
                f"{source} is a URL, and only files can be read; download it first, for example by "
                f"urllib.request.urlretrieve({source!r}, 'trace.json')",
                field="path",
            )
        if source.lstrip("\ufeff \t\r\n").startswith(("{", "[")):
            return source.encode("utf-8", "surrogatepass"), "the text"
    if not isinstance(source, str) and not hasattr(source, "__fspath__"):
        raise InvalidConfig(
            f"{brief(source)} is not a path, an open file, or the contents of one", field="path"
        )
    path = Path(source).expanduser()
    if path.is_dir():
        raise InvalidConfig(f"{path} is a folder; name the file in it", field="path")
    return _decompressed(path.read_bytes(), str(path)), str(path)


def _read(file: Any, name: str) -> bytes:
    """Return the decompressed contents of an open file."""
    try:
        data = file.read()
        if isinstance(data, str):
            # Back to the bytes that were saved: by default, `open` on Windows misreads UTF-8 as a code page.
            return data.encode(getattr(file, "encoding", None) or "utf-8", "surrogatepass")
    except UnicodeError as error:
        raise InvalidConfig(
            f"{name} is not in the encoding that it was opened with ({error}); pass its path, or open it "
            "with mode 'rb'",
            field="path",
        ) from None
    if not isinstance(data, bytes):
        raise InvalidConfig(f"{file!r} gives neither text nor bytes when it is read", field="path")
    # A file from `gzip.open` has the suffix in its name too, but is decompressed already.
    is_from_open = isinstance(file, io.BufferedReader | io.BufferedRandom | io.FileIO)
    return _decompressed(data, name) if is_from_open else data


def _stem(path: Path) -> str:
    return path.with_suffix("").stem if path.suffix in _COMPRESSED else path.stem


def _decompressed(data: bytes, name: str) -> bytes:
    suffix = Path(name).suffix.lower()
    decompress: Callable[[bytes], bytes]
    # Imported on use, because Python can be built without bz2 and lzma.
    if suffix == ".gz":
        from gzip import decompress
    elif suffix == ".bz2":
        from bz2 import decompress
    elif suffix == ".xz":
        from lzma import decompress
    elif suffix == ".zip":
        decompress = _unzip
    else:
        return data
    try:
        return decompress(data)
    except Exception as error:  # each library raises its own exception types
        raise InvalidConfig(
            f"{name} cannot be decompressed: {error}; if it is not a {suffix} file, correct its suffix",
            field="path",
        ) from None


def _unzip(data: bytes) -> bytes:
    import zipfile

    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        names = [
            name for name in archive.namelist() if name.endswith(".json") and not name.startswith("__MACOSX")
        ]
        if len(names) != 1:
            raise ValueError(f"it holds {len(names)} JSON files instead of one; unpack it and name the file")
        return archive.read(names[0])
