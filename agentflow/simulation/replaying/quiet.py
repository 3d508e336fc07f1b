"""Suppresses the output of nodes during a replay, so that it is not printed twice.

Only the replaying context is silenced; other threads print as usual.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any, TextIO

from agentflow._util.context_variables import setting
from agentflow.task_output.stream_proxies import proxy_for

_is_quiet: ContextVar[bool] = ContextVar("agentflow.quiet", default=False)


class _Output:
    """A wrapper for standard output that discards text in a quiet context."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        return len(text) if _is_quiet.get() else self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextlib.contextmanager
def quietly() -> Iterator[None]:
    """Discard standard output within the block.

    Examples
    --------
    >>> with quietly():
    ...     print("once more")
    ...     with aloud():
    ...         print("for the first time")
    for the first time
    """
    with contextlib.redirect_stdout(proxy_for(sys.stdout, _Output)), setting(_is_quiet, True):
        yield


def aloud() -> contextlib.AbstractContextManager[None]:
    """Restore standard output within a `quietly` block."""
    return setting(_is_quiet, False)
