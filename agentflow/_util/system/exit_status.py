"""Lets an exit handler make the program fail.

Python has chosen the exit status before it calls such a handler, and ignores its exceptions. `os._exit` would skip the
other handlers, and lose what the program has written to files that it has not closed. But Python changes the status to
120 if it cannot flush a standard stream at the very end, as the documentation of `sys.exit` says.
"""

from __future__ import annotations

import sys
from typing import Any


def fail_at_exit() -> None:
    """Make this process exit with status 120, after all its usual cleanup."""
    sys.stderr = _Unflushable(sys.stderr)


class _Unflushable:
    """A stream that passes everything on, but reports that Python's last flush has failed."""

    closed = False

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def flush(self) -> None:
        self._stream.flush()
        if sys.is_finalizing():
            raise OSError("an exit handler has failed")
