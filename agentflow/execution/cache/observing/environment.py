"""Observes the environment variables that libraries look up by name, as `OpenAI()` does with `OPENAI_BASE_URL`.

Those that the user's own code reads are in the key. Iterating over the environment does not count, and neither do the
variables of a terminal or of a thread pool: every new shell and every worker process would compute all results again.

A variable that the calls set themselves, as by `load_dotenv()`, is unset after a restart and set in a second run. Its fact
holds for both values.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator
from types import CodeType, FrameType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from agentflow._util.patching import Patches
from agentflow.errors.user_code import module_of
from agentflow.execution.file_facts.facts import VARIABLE, Fact, holds, state_of, state_of_variable
from agentflow.execution.global_state.callers import Caller, caller
from agentflow.execution.global_state.calls import listener
from agentflow.execution.reach.local_code import is_local
from agentflow.executors.variables import OF_A_SESSION

if TYPE_CHECKING:
    from agentflow.execution.cache.observing.observation import Observation

_OF_A_SETTING: Final = re.compile(
    r"PATH|SHELL|(WAYLAND_)?DISPLAY|TERM(_.*)?|.*COLOR.*|TTY.*|PAGER|LANG(UAGE)?|LC_.*|TMP(DIR)?|TEMP"
    r"|VIRTUAL_ENV|CONDA_.*|.*_(NUM|MAXIMUM)_THREADS"
)
"""Variables that say where or how fast a program runs, and not what it computes."""

_PASSING_ON: Final = ("os", "collections.abc", "_collections_abc")
"""The modules of `os.getenv`, `os.environ.get` and the like."""


class _Assignment(NamedTuple):
    """How an observed call has set a variable: its states before and after, by which code, and from which files."""

    before: bytes
    after: bytes
    code: CodeType | None
    memos: tuple[str, ...]
    is_in_import: bool
    files: list[Fact]


_assignments: Final[dict[str, _Assignment]] = {}
"""The latest one for each variable in this process. Any thread sets an entry."""


class Lookups:
    """One call's uses of the environment. Its threads only add to it, without a lock.

    Parameters
    ----------
    memos : collection of str
        The `memo_name` of each function that the call reaches and that remembers its results.
    ignored : collection of str
        The names that `cache_key` leaves out.
    """

    def __init__(self, memos: Collection[str], ignored: Collection[str]) -> None:
        self._memos = memos
        self._ignored = ignored
        self._assigned: set[str] = set()
        self._listed: dict[Any, Any] = {}
        """The names that iteration has yielded. A lookup with that very object is a part of it, as in `dict(os.environ)`."""

    def listing(self, names: Iterator[Any]) -> Iterator[Any]:
        """Return the same names, as objects that `is_listed` recognizes."""
        return (self._listed.setdefault(name, name) for name in names)

    def is_listed(self, name: Any) -> bool:
        """Return whether a name comes from iterating over the environment."""
        return self._listed.get(name) is name

    def note_lookup(self, observation: Observation, name: str) -> None:
        """Note that a variable is about to be read."""
        if name in self._assigned or name in self._ignored or not _counts(name):
            return
        stack = caller()
        frame = _library_frame(stack)
        if frame is None or stack.is_bookkeeping:
            return
        state = state_of(VARIABLE, name)
        assignment = _assignments.get(name)
        is_set_by_calls = assignment and assignment.after == state and self._would_repeat(assignment, frame)
        other_state = assignment.before if assignment and is_set_by_calls else b""
        observation.files.read_variable(name, state, other_state, stack.memos)

    def note_assignment(self, observation: Observation, name: str, value: str) -> None:
        """Note that a variable is about to be set."""
        stack, files = caller(), observation.files
        before, after = state_of(VARIABLE, name), state_of_variable(name, value)
        if (earlier := _assignments.get(name)) and earlier.after == before:
            before = earlier.before
        frame = _library_frame(stack)
        code = frame.f_code if frame else None
        _assignments[name] = _Assignment(
            before, after, code, stack.memos, stack.is_bookkeeping, files.contents_read()
        )
        self._assigned.add(name)
        files.write_variable(name, after, stack.memos)

    def _would_repeat(self, assignment: _Assignment, frame: FrameType) -> bool:
        """Return whether this call would have given a variable its present value, had no other call done so."""
        is_of_own_memo = any(name in self._memos for name in assignment.memos)
        is_own = assignment.is_in_import or is_of_own_memo or assignment.code is frame.f_code
        return is_own and all(map(holds, assignment.files))


def _counts(name: str) -> bool:
    return not (OF_A_SESSION.fullmatch(name) or _OF_A_SETTING.fullmatch(name))


def _library_frame(stack: Caller) -> FrameType | None:
    """Return the frame of the library that uses the environment, or None if the user's code or agentflow does."""
    # A package that `pip install --target` has put into any folder passes for the user's on the stack.
    frame = next((each for each in stack.between if module_of(each) not in _PASSING_ON), stack.user)
    if frame is None or is_local(module_of(frame)) or module_of(frame).startswith("agentflow."):
        return None
    return frame


def observe_environment(patches: Patches) -> None:
    """Make `os.environ` report to the observed call. The usual hooks would slow down an iteration too much."""
    kind: Any = os._Environ
    iterate, get, assign = kind.__iter__, kind.__getitem__, kind.__setitem__

    def __iter__(self: Any) -> Any:
        observation = _observed_call()
        return observation.lookups.listing(iterate(self)) if observation else iterate(self)

    def __getitem__(self: Any, key: Any) -> Any:
        observation = _observed_call()
        if observation and isinstance(key, str | bytes) and not observation.lookups.is_listed(key):
            observation.notice(observation.lookups.note_lookup, (os.fsdecode(key),), {})
        return get(self, key)

    def __setitem__(self: Any, key: Any, value: Any) -> None:
        observation = _observed_call()
        if observation and isinstance(key, str | bytes) and isinstance(value, str | bytes):
            observation.notice(
                observation.lookups.note_assignment, (os.fsdecode(key), os.fsdecode(value)), {}
            )
        assign(self, key, value)

    for method in (__iter__, __getitem__, __setitem__):
        patches.set_attribute(kind, method.__name__, method)


def _observed_call() -> Any:
    """Return the observation of the running call, if it has one."""
    observation = listener.get()
    return observation if observation is not None and observation.is_open else None
