"""Ties the memos that other processes and copies keep to those of the program's own functions.

The program's memo stays empty while only those are called, so nothing about it shows that it was cleared. A `functools.cache`
function therefore gets a `cache_clear` of its own, which replaces a token. The pickles of a notebook's function carry that.
For a module's function, and for `once_per_process`, each run carries the latest tokens; see `task_context.cleared_memos`.
"""

from __future__ import annotations

import os
import weakref
from typing import Any, Final, NamedTuple

from agentflow.introspection.memoized import MEMOIZED

_REMEMBERED: Final = 256


# Pickled into homes: its module, its name and the order of its fields must stay.
class Cleared(NamedTuple):
    """One call of `cache_clear`, or of `release` if it `is_loader`. `name` begins with a module and a qualified name."""

    is_loader: bool
    name: tuple[str, ...]
    token: bytes


_latest: Final[dict[tuple[str, ...], Cleared]] = {}
"""For each function that this process has cleared, latest last. Any thread changes it, in single operations."""


def note_cleared(name: tuple[str, ...], *, is_loader: bool) -> None:
    """Record that a function was cleared, for the workers of later runs."""
    _latest.pop(name, None)
    _latest[name] = Cleared(is_loader, name, os.urandom(8))
    for oldest in list(_latest)[:-_REMEMBERED]:
        _latest.pop(oldest, None)


def cleared_here() -> tuple[Cleared, ...]:
    """Return the latest clearing of each function."""
    return tuple(_latest.copy().values())


class _CacheClear:
    """Clear the cache and cache statistics."""

    def __init__(self, memoized: Any) -> None:
        self.token = os.urandom(8)
        self._memoized = weakref.ref(memoized)

    def __call__(self) -> None:
        self.token = os.urandom(8)
        if (memoized := self._memoized()) is not None:
            MEMOIZED.cache_clear(memoized)
            if memoized.__module__ != "__main__":
                note_cleared((memoized.__module__, getattr(memoized, "__qualname__", "")), is_loader=False)

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, (self._memoized(), "cache_clear")


def follow_memo(memoized: Any) -> None:
    """Give a function a token, unless it is a copy itself."""
    vars(memoized).setdefault("cache_clear", _CacheClear(memoized))


def memo_token(memoized: Any) -> bytes:
    """Return what differs after a followed function was cleared or defined again; b"" for another function."""
    clear = vars(memoized).get("cache_clear")
    return clear.token if type(clear) is _CacheClear else b""
