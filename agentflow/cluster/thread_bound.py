"""Finds out whether an iterable reads from a database connection that only the calling thread may use."""

from __future__ import annotations

import asyncio
import io
import logging
import sys
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any, Final

from agentflow._util.reach import CALLED, VARIABLES, Links, reach

__all__ = ["is_bound_to_thread"]

_HELD: Final[Links] = CALLED | VARIABLES | {"item", "referent"}

_UNRELATED: Final = (
    type,
    FrameType,
    logging.Logger,
    io.TextIOBase,
    threading.Thread,
    asyncio.AbstractEventLoop,
)
"""Through these the whole program can be reached, with connections that the iterable does not use."""


def is_bound_to_thread(iterables: Sequence[Any]) -> bool:
    """Return whether one is a cursor, or refers to a SQLite connection that refuses other threads.

    `pandas.read_sql(..., chunksize=100)` is a generator of the second kind.
    """
    if any(hasattr(each, "fetchone") for each in iterables):
        return True
    sqlite3 = sys.modules.get("sqlite3")
    if sqlite3 is None:
        return False
    for each in reach(iterables, _links_used):
        if issubclass(type(each), sqlite3.Connection):
            # A connection does not show its `check_same_thread`. This call checks the thread and changes nothing.
            with ThreadPoolExecutor(1) as other:
                if other.submit(each.getlimit, sqlite3.SQLITE_LIMIT_LENGTH).exception() is not None:
                    return True
    return False


def _links_used(value: Any) -> Links:
    kind = type(value)
    is_namespace = (
        kind is dict and "__builtins__" in value
    )  # a function reaches only the globals that it names
    is_unrelated = (
        is_namespace or issubclass(kind, _UNRELATED) or str(kind.__module__).startswith("agentflow.")
    )
    return Links() if is_unrelated else _HELD
