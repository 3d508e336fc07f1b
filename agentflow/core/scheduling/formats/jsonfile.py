"""Reads JSON from a path, an open file or bytes, optionally compressed, in any Unicode encoding.

Errors name the file and the reason. A missing file raises `FileNotFoundError`.
"""

from __future__ import annotations

import codecs
import contextlib
import io
import json
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from agentflow.core.scheduling.check_settings import brief
from agentflow.errors import InvalidConfig
from agentflow.user_files.text import decode, syntax_advice

_PACKED: Final = (".gz", ".bz2", ".xz", ".zip", ".zst")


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
    data, label = _bytes_of(source)
    text = decode(_unpacked(data, label), f"{label} is not a JSON file that can be read: it", field="path")
    try:
        return msgspec.json.decode(text), label
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        try:
            return json.loads(text), label  # Unlike msgspec, it accepts NaN and reports the line of an error.
        except (ValueError, RecursionError) as error:
            raise InvalidConfig(
                f"{label} is not a JSON file: {error}{syntax_advice(text, error)}", field="path"
            ) from None


def _bytes_of(source: Any) -> tuple[bytes, str]:
    if isinstance(source, bytes | bytearray | memoryview):
        return bytes(source), "the file"
    if callable(getattr(source, "read", None)):
        name = getattr(source, "name", None)
        label = _stem(Path(name)) if isinstance(name, str) else "the file"
        try:
            data = source.read()
        except UnicodeError as error:
            raise InvalidConfig(
                f"{label} is not in the encoding that it was opened with ({error}); pass its path, or open it "
                "with mode 'rb'",
                field="path",
            ) from None
        if not isinstance(data, str | bytes):
            raise InvalidConfig(f"{source!r} gives neither text nor bytes when it is read", field="path")
        return _as_saved(data, getattr(source, "encoding", None)) if isinstance(data, str) else data, label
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
    return path.read_bytes(), _stem(path)


def _as_saved(text: str, encoding: str | None) -> bytes:
    """Encode the text of an open file, undoing the code page with which `open` misreads UTF-8 on Windows."""
    with contextlib.suppress(UnicodeError):  # The file is not UTF-8, so the code page was right.
        if encoding is not None and not codecs.lookup(encoding).name.startswith("utf"):
            text = text.encode(encoding).decode("utf-8")
    return text.encode("utf-8", "surrogatepass")


def _stem(path: Path) -> str:
    return path.with_suffix("").stem if path.suffix in _PACKED else path.stem


def _unpacked(data: bytes, label: str) -> bytes:
    """Decompress data if it starts with a known magic number, regardless of the file name."""
    unpack: Callable[[bytes], bytes]
    if data.startswith(b"\x1f\x8b"):
        from gzip import decompress as unpack
    elif data.startswith(b"BZh"):
        from bz2 import decompress as unpack
    elif data.startswith(b"\xfd7zXZ\x00"):
        from lzma import decompress as unpack
    elif data.startswith(b"PK\x03\x04"):
        unpack = _unzip
    elif data.startswith(b"\x28\xb5\x2f\xfd"):
        raise InvalidConfig(
            f"{label} is compressed with zstd; decompress it first with `unzstd FILE`", field="path"
        )
    else:
        return data
    try:
        return unpack(data)
    except Exception as error:  # each library raises its own exception types
        raise InvalidConfig(
            f"{label} is compressed, and cannot be decompressed: {error}", field="path"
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
