"""Tells from the stack on whose behalf a hooked function is called."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.errors.user_code import is_users, module_of
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.memoized import MEMOIZED

_BOOKKEEPERS: Final = (
    *("importlib.", "_frozen_importlib", "importlib_metadata."),
    *("inspect.", "linecache.", "logging.", "loguru."),
    *("filelock.", "matplotlib.font_manager.", "multiprocessing.util.", "numba.", "threadpoolctl."),
    *(f"agentflow.{name}." for name in ("executors", "locks", "objects", "remote", "storage", "transport")),
    "agentflow.serialization.",
    # Not all of `task_output`: a progress bar iterates for the user, and so reads the call's inputs.
    *(
        f"agentflow.task_output.{name}."
        for name in ("captured_output", "log_records", "output_buffer", "task_warnings")
    ),
)
"""The modules whose files are neither a call's input nor its output."""

_HOOKS: Final = ("agentflow.execution.cache.observing", "agentflow.execution.global_state")
_BOUNDARY: Final = "agentflow.execution.worker.attempt"

Definition: TypeAlias = tuple[str, str, int]

KNOWN_MEMOS: Final[set[Definition]] = set()
"""The `definition_of` the code of memoized functions, which may be methods or closures. Any thread adds to it."""

KNOWN_LOADERS: Final[dict[Definition, dict[object, Callable[[], bool]]]] = {}
"""Likewise for the functions that keep what they load in variables, with whether they are loading each; see `set_up`."""


class Caller(NamedTuple):
    """What is on the stack.

    Attributes
    ----------
    between : list of frame
        The frames of libraries below the user's innermost one, innermost first.
    user : frame or None
        That frame, if any of the user's code is running.
    is_bookkeeping : bool
        Whether the call serves an import, a log or agentflow itself.
    memos : list of str
        The `memo_name` of each running function that remembers its results.
    """

    between: list[FrameType]
    user: FrameType | None
    is_bookkeeping: bool
    memos: list[str]

    @property
    def above_hooked(self) -> FrameType | None:
        """The frame that has called the hooked function, if that is written in Python."""
        return self.between[1] if len(self.between) > 1 else self.user

    @property
    def packages(self) -> set[str]:
        """The top-level packages of `between`."""
        return {module_of(frame).partition(".")[0] for frame in self.between}


def caller(skipped: int = 0) -> Caller:
    """Examine the stack, up to the start of the task or thread. The `skipped` frames are known to be of this package."""
    between: list[FrameType] = []
    user, memos = None, []
    frame: FrameType | None = sys._getframe(1 + skipped)
    while frame is not None and (module := module_of(frame)) != _BOUNDARY:
        code = frame.f_code
        if is_users(code.co_filename):
            user = user or frame
            if name := memo_name(code, frame.f_globals):
                memos.append(name)
            elif KNOWN_LOADERS and _is_loading(code):
                memos.append(name_of_code(code))
        elif user is None and not module.startswith(_HOOKS):
            if module == "asyncio.events":  # what runs the event loop has no part in this
                break
            if _keeps_books(module):
                return Caller(between, user=None, is_bookkeeping=True, memos=[])
            between.append(frame)
        frame = frame.f_back
    return Caller(between, user, False, memos)


def _is_loading(code: CodeType) -> bool:
    return any(test() for test in list(KNOWN_LOADERS.get(definition_of(code), {}).values()))


def definition_of(code: CodeType) -> Definition:
    """Identify a function's code in any process."""
    return code.co_filename, code.co_qualname, code.co_firstlineno


def memo_name(code: CodeType, namespace: dict[str, Any]) -> str:
    """Identify a function that is wrapped as by `functools.cache` or `once_per_process`; return "" for any other."""
    kind = type(namespace.get(code.co_name))
    is_global = kind is MEMOIZED or kind.__name__ == "OncePerProcess"
    is_memo = is_global or definition_of(code) in KNOWN_MEMOS
    return name_of_code(code) if is_memo else ""


def name_of_code(code: CodeType) -> str:
    """Return the `memo_name` of a memoized function. It has no file, since a loader keeps its values if its cell is run again."""
    return f"{code.co_qualname}:{reading_of(code).digest.hex()}"


@functools.lru_cache(4096)
def _keeps_books(module: str) -> bool:
    return f"{module}.".startswith(_BOOKKEEPERS) and not module.startswith("importlib.resources")
