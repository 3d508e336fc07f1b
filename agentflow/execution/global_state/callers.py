"""Tells from the stack on whose behalf a hooked function is called.

That happens at each use of a file, so the `_Origin` of each code object is worked out once.
"""

from __future__ import annotations

import enum
import functools
import sys
import weakref
from collections.abc import Callable
from types import CodeType, FrameType
from typing import Any, Final, TypeAlias

import msgspec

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

_HOOKS: Final = (
    "agentflow.execution.cache.observing",
    "agentflow.execution.file_facts",
    "agentflow.execution.global_state",
    "agentflow._util.diverting",
)
_BOUNDARY: Final = "agentflow.execution.worker.attempt"

Definition: TypeAlias = tuple[str, str, int]

KNOWN_MEMOS: Final[set[Definition]] = set()
"""The `definition_of` the code of memoized functions, which may be methods or closures. Any thread adds to it."""

KNOWN_LOADERS: Final[dict[Definition, dict[object, Callable[[], bool]]]] = {}
"""Likewise for the functions that keep what they load in variables, with whether they are loading each; see `set_up`."""


class Caller(msgspec.Struct):
    """What is on the stack.

    Attributes
    ----------
    between : list of frame
        The frames of libraries below the user's innermost one, innermost first.
    packages : frozenset of str
        Their top-level packages. The code of `pathlib` that matches a pattern counts as "glob".
    user : frame or None
        That frame, if any of the user's code is running.
    is_bookkeeping : bool
        Whether the call serves an import, a log or agentflow itself.
    memos : tuple of str
        The `memo_name` of each running function that remembers its results.
    """

    between: list[FrameType]
    packages: frozenset[str]
    user: FrameType | None
    is_bookkeeping: bool
    memos: tuple[str, ...]

    @property
    def above_hooked(self) -> FrameType | None:
        """The frame that has called the hooked function, if that is written in Python."""
        return self.between[1] if len(self.between) > 1 else self.user


class _Role(enum.Enum):
    """What a frame means for `caller`."""

    USER = enum.auto()
    LIBRARY = enum.auto()
    BOOKKEEPER = enum.auto()
    HOOK = enum.auto()
    EVENT_LOOP = enum.auto()
    TASK_START = enum.auto()


_USER, _LIBRARY, _BOOKKEEPER, _HOOK, _EVENT_LOOP, _TASK_START = _Role
"""Aliases for the hot path: looking up an enum member costs more than calling an empty function."""

_NO_PACKAGES: Final = frozenset[str]()


class _Origin(msgspec.Struct, frozen=True):
    """What is known of a code object. The callback of `code` removes it from `_origins`."""

    role: _Role
    package: frozenset[str]
    definition: Definition
    is_memo: bool
    code: weakref.ref[CodeType]


_origins: Final[dict[int, _Origin]] = {}
"""By the id of the code, which is slow to hash. Any thread adds one."""


def caller(skipped: int = 0) -> Caller:
    """Examine the stack, up to the start of the task or thread. The `skipped` frames are known to be of this package."""
    between: list[FrameType] = []
    packages = _NO_PACKAGES
    user = None
    memos: tuple[str, ...] = ()
    frame: FrameType | None = sys._getframe(1 + skipped)
    while frame is not None:
        origin = _origins.get(id(frame.f_code)) or _find_origin(frame)
        role = origin.role
        if role is _USER:
            if user is None:
                user = frame
            is_memo = origin.is_memo or (KNOWN_MEMOS and origin.definition in KNOWN_MEMOS)
            if is_memo or (KNOWN_LOADERS and _is_loading(origin.definition)):
                memos += (name_of_code(frame.f_code),)
        elif role is _TASK_START:
            break
        elif user is None:
            if role is _LIBRARY:
                between.append(frame)
                if packages is not origin.package:
                    packages = packages | origin.package if packages else origin.package
            elif role is _BOOKKEEPER:
                return Caller(between, packages, user=None, is_bookkeeping=True, memos=())
            elif role is _EVENT_LOOP:  # what runs the event loop has no part in this
                break
        frame = frame.f_back
    return Caller(between, packages, user, False, memos)


def _find_origin(frame: FrameType) -> _Origin:
    code = frame.f_code
    module = module_of(frame)
    package = module.partition(".")[0]
    if package == "pathlib" and "glob" in code.co_name:
        package = "glob"
    reference = weakref.ref(code, functools.partial(_origins.pop, id(code)))
    role = _role_of(module, code.co_filename)
    is_memo = role is _USER and bool(memo_name(code, frame.f_globals))
    origin = _Origin(role, _as_set(package), definition_of(code), is_memo, reference)
    return _origins.setdefault(id(code), origin)


def _role_of(module: str, file: str) -> _Role:
    if module == _BOUNDARY:
        return _TASK_START
    if is_users(file):
        return _USER
    if module.startswith(_HOOKS):
        return _HOOK
    if module == "asyncio.events":
        return _EVENT_LOOP
    keeps_books = f"{module}.".startswith(_BOOKKEEPERS) and not module.startswith("importlib.resources")
    return _BOOKKEEPER if keeps_books else _LIBRARY


@functools.cache
def _as_set(package: str) -> frozenset[str]:
    return frozenset({package})


def _is_loading(definition: Definition) -> bool:
    return definition in KNOWN_LOADERS and any(test() for test in list(KNOWN_LOADERS[definition].values()))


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
