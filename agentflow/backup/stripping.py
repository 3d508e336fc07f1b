"""Removes from a value's file the objects that its errors hold, such as a request with an API key in its headers.

The error of an attempt is such a value. So are arguments and results that contain an exception, as after
`return_exceptions=True`. Each error in them is a string of bytes from `pack_exception`, and all else stays as it is.
"""

from __future__ import annotations

import io
import itertools
import pickle
import pickletools
from collections.abc import Callable
from typing import IO, Final

from agentflow.objects.value_files import Damaged, pack_value, split_value
from agentflow.serialization.exceptions import PACKED, strip_exception

_CHUNK_BYTES: Final = 1 << 20
_OVERLAP_BYTES: Final = 100
"""More than the length of a match of `PACKED`."""


def strip_errors(file: IO[bytes], on_kept: Callable[[], None]) -> IO[bytes]:
    """Return a value's file after `strip_exception` on its errors. Only a file with errors is read into memory."""
    has_errors = _has_errors(file)
    file.seek(0)
    if not has_errors:
        return file
    try:
        pickled, buffers = split_value(file.read(), checked=True)
    except Damaged:  # an empty file counts as damaged too, and has no secret
        return io.BytesIO()
    return io.BytesIO(b"".join(pack_value(_strip_pickle(bytes(pickled), on_kept), buffers)))


def _has_errors(file: IO[bytes]) -> bool:
    tail = b""
    while chunk := file.read(_CHUNK_BYTES):
        if PACKED.search(tail + chunk):
            return True
        tail = chunk[-_OVERLAP_BYTES:]
    return False


def _strip_pickle(pickled: bytes, on_kept: Callable[[], None]) -> bytes:
    made = bytearray()
    for (opcode, argument, start), (_, _, end) in itertools.pairwise(pickletools.genops(pickled)):
        if isinstance(argument, bytes) and PACKED.match(argument):
            stripped = strip_exception(argument, on_kept)
            made += pickle.BINBYTES8 + len(stripped).to_bytes(8, "little") + stripped
        elif opcode.name != "FRAME":  # frames are optional, and their lengths would be wrong
            made += pickled[start:end]
    return bytes(made + pickle.STOP)
