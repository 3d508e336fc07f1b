"""Ties the memos that copies of a `functools.cache` function keep to the memo of the program's own function.

The program's memo stays empty while only copies are called, so nothing about it shows that it was cleared. The function
therefore gets a `cache_clear` of its own, which also replaces the token that its pickles carry.
"""

from __future__ import annotations

import os
import weakref
from typing import Any

from agentflow.introspection.memoized import MEMOIZED


class _CacheClear:
    """Clear the cache and cache statistics."""

    def __init__(self, memoized: Any) -> None:
        self.token = os.urandom(8)
        self._memoized = weakref.ref(memoized)

    def __call__(self) -> None:
        self.token = os.urandom(8)
        if (memoized := self._memoized()) is not None:
            MEMOIZED.cache_clear(memoized)

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, (self._memoized(), "cache_clear")


def follow_memo(memoized: Any) -> None:
    """Give a function a token, unless it is a copy itself."""
    vars(memoized).setdefault("cache_clear", _CacheClear(memoized))


def memo_token(memoized: Any) -> bytes:
    """Return what differs after a followed function was cleared or defined again; b"" for another function."""
    clear = vars(memoized).get("cache_clear")
    return clear.token if type(clear) is _CacheClear else b""
