"""Finds out whether an iterable reads from a database connection that only the calling thread may use."""

from __future__ import annotations

import asyncio
import gc
import io
import itertools
import logging
import sys
import threading
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any, Final

from agentflow.introspection.reach import CALLED, CONTAINERS, VARIABLES, Links, items_of, reach

NEAR_OBJECTS: Final = 1000
"""After searching this many objects it pays to check whether the process has any such connection."""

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
    if not hasattr(sys.modules.get("sqlite3"), "Connection"):
        return False
    found = reach(iterables, _links_used)
    near = list(itertools.islice(found, NEAR_OBJECTS))
    if _has_bound_connection(near):
        return True
    return (
        len(near) == NEAR_OBJECTS and _has_bound_connection(gc.get_objects()) and _has_bound_connection(found)
    )


def _has_bound_connection(values: Iterable[Any]) -> bool:
    sqlite3 = sys.modules["sqlite3"]
    for each in values:
        if issubclass(type(each), sqlite3.Connection):
            # A connection does not show its `check_same_thread`. This call checks the thread and changes nothing.
            with ThreadPoolExecutor(1) as other:
                if other.submit(each.getlimit, sqlite3.SQLITE_LIMIT_LENGTH).exception() is not None:
                    return True
    return False


def _links_used(value: Any) -> Links:
    kind = type(value)
    if kind in CONTAINERS:
        # A function reaches only the globals that it names.
        is_namespace = kind is dict and "__builtins__" in value
        is_plain_data = not any(map(gc.is_tracked, items_of(value)))
        return Links() if is_namespace or is_plain_data else _HELD
    is_ours = str(kind.__module__).startswith("agentflow.")
    return Links() if is_ours or issubclass(kind, _UNRELATED) else _HELD
