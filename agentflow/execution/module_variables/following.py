"""Gives the modules of a worker process the values that the program has offered for a run.

The first offer of a variable is compared with this process's own value, before any call has used it. A later offer is compared
with the previous one. So what a call changes here stays, until the program changes that same variable.
"""

from __future__ import annotations

import copy
import dataclasses
import enum
import os
import pickle
import stat
import tempfile
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path, PurePath
from typing import Any, Final, NamedTuple

from agentflow._util.system.forks import free_in_children
from agentflow.execution.cache.unstored import warning_at
from agentflow.execution.module_variables.comparing import Pickled, fingerprint
from agentflow.execution.module_variables.finding import FILLABLE, ModuleVariable, import_module, is_blank
from agentflow.execution.placement.blobs import Blob, read_blob
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.reach import ABSENT
from agentflow.task_output.captured_output import show_in_task
from agentflow.task_output.task_warnings import UNSENT


class SetUp(enum.Enum):
    """How the calls' own code writes a variable."""

    NONE = enum.auto()
    ASSIGNED = enum.auto()
    FILLED = enum.auto()


class Offer(NamedTuple):
    """The program's value of one variable."""

    variable: ModuleVariable
    digest: bytes
    replacements: int
    """How often the program has assigned another object with the same digest, such as a connection or a generator."""
    pickled: Pickled | None
    """None if the variable does not exist, or if there is an `obstacle`."""
    obstacle: str
    """Why the value cannot be sent, or ""."""
    set_up: SetUp
    is_of_initializer: bool
    """Whether the initializer uses it, and so may have changed it."""


class Unsent(NamedTuple):
    """A variable whose value in the program this process lacks."""

    variable: ModuleVariable
    obstacle: str


class ModuleValues(NamedTuple):
    """The offers for one function of a run, in a form that is cheap to send with each batch.

    `contents` is the pickle of the offers and of the *inputs*: for each part of the set-up and each memoized function, a
    digest of the variables from which it is computed.
    """

    token: bytes
    program_pid: int
    contents: Blob

    def follow(self) -> Sequence[Unsent]:
        """Apply the values in this process, and return those that it lacks. Any thread may call it."""
        return _FOLLOWER.follow(self)


def follow_program(all_values: Iterable[ModuleValues], fn: Any) -> None:
    """Apply the values for the calls of a batch, and warn at a function of those that this process lacks."""
    for values in all_values:
        for variable, obstacle in values.follow():
            text = (
                f"`{variable}` has another value in your program than in its module's file, but cannot be sent to a "
                f"process ({obstacle}), so the calls there do not see it. Set it up with af.Cluster(initializer=...), "
                "or run the calls on threads"
            )
            show_in_task(warning_at(fn, text, UNSENT))


@dataclasses.dataclass
class _State:
    """What this process knows of one variable."""

    original: Any
    original_digest: bytes
    version: tuple[bytes, int]
    """The digest and the replacements of the latest offer that was applied."""
    blank: tuple[Any] | None
    """A copy of the value after that offer, if that value was blank."""
    digest_here: bytes
    """The digest of the value in this process after that offer. It is kept up to date for an initializer's variables."""
    inputs: bytes | None = None


class _Follower:
    """The state of this process's variables. `_lock` guards it."""

    def __init__(self) -> None:
        self._lock = free_in_children(threading.RLock())
        self._states: dict[ModuleVariable, _State] = {}
        self._token = b""
        self._unsent: list[Unsent] = []

    def follow(self, values: ModuleValues) -> Sequence[Unsent]:
        with self._lock:
            if values.token != self._token:
                self._token = b""
                offers, inputs = pickle.loads(read_blob(values.contents))
                self._unsent = list(self._apply(offers, values.program_pid))
                self._renew_set_up(inputs)
                self._token = values.token
            return self._unsent

    def _apply(self, offers: Sequence[Offer], program_pid: int) -> Iterator[Unsent]:
        modules = {offer.variable.module for offer in offers}
        # All are imported first, since importing one module may change another.
        imported = set(filter(import_module, sorted(modules)))
        present = [offer for offer in offers if offer.variable.module in imported]
        new = {offer.variable for offer in present} - self._states.keys()
        for variable in new:
            value = variable.read()
            digest = fingerprint(value, modules).digest
            self._states[variable] = _State(value, digest, (digest, 0), _copy_if_blank(value), digest)
        for offer in present:
            state = self._states[offer.variable]
            version = offer.digest, offer.replacements
            if version == state.version or _is_set_up(offer, state) or offer.variable.owner is ABSENT:
                continue
            is_first = offer.variable in new
            if offer.is_of_initializer and not is_first and _is_changed(offer.variable, state, modules):
                continue
            value, obstacle = _value_of(offer, state, modules)
            if obstacle:
                # The calls change such a variable themselves, so a difference says nothing about the program.
                if offer.set_up is SetUp.NONE:
                    yield Unsent(offer.variable, obstacle)
                continue
            if not (is_first and _belongs_to_process(state.original, value, program_pid)):
                offer.variable.write(value)
            state.version = version
            state.blank = _copy_if_blank(value)
            if offer.is_of_initializer:
                state.digest_here = fingerprint(offer.variable.read(), modules).digest

    def _renew_set_up(self, inputs: Mapping[ModuleVariable, bytes]) -> None:
        """Drop what calls have computed here from values that the program has changed since.

        The program would do that by `cache_clear()` or by assigning None, which leaves no trace if it has run no call itself.
        """
        for variable, digest in inputs.items():
            value = variable.read()
            state = self._states.get(variable)
            if state is None:  # the mapped function itself is memoized
                state = self._states[variable] = _State(value, b"", (b"", 0), None, b"")
            if state.inputs not in (None, digest):
                if type(value) is MEMOIZED:
                    value.cache_clear()
                elif state.blank is not None:
                    variable.write(copy.copy(state.blank[0]))
            state.inputs = digest


def _value_of(offer: Offer, state: _State, modules: Collection[str]) -> tuple[Any, str]:
    """Return the value of an offer, and the obstacle if this process cannot have it."""
    is_original = (offer.digest, offer.replacements) == (state.original_digest, 0)
    # A function that the program has put back is pickled by name, which would find its replacement here.
    if is_original and fingerprint(state.original, modules).digest == offer.digest:
        return state.original, ""
    if offer.pickled is None:
        return ABSENT, offer.obstacle
    try:
        return offer.pickled.load(), ""
    except Exception as error:  # a class's own `__setstate__` may raise anything
        return None, f"it cannot be unpickled: {type(error).__name__}: {error}"


def _copy_if_blank(value: Any) -> tuple[Any] | None:
    if not is_blank(value):
        return None
    return (value if value is ABSENT else copy.copy(value),)


def _is_set_up(offer: Offer, state: _State) -> bool:
    """Return whether the calls set a variable up in each process. A table of settings, unlike a memo, starts with entries."""
    if state.blank is None or offer.set_up is SetUp.NONE:
        return False
    return offer.set_up is SetUp.ASSIGNED or isinstance(state.blank[0], FILLABLE)


def _is_changed(variable: ModuleVariable, state: _State, modules: Collection[str]) -> bool:
    """Return whether code in this process has changed a variable since the latest offer was applied."""
    return fingerprint(variable.read(), modules).digest != state.digest_here


def _belongs_to_process(own: Any, offered: Any, program_pid: int) -> bool:
    """Return whether two values differ only because each import has used its process id, or made a temporary folder.

    Processes that shared such a value would overwrite each other's files.
    """
    if type(own) is not type(offered) or not isinstance(own, int | str | PurePath) or own == offered:
        return False
    if str(offered).replace(str(program_pid), str(os.getpid())) == str(own):
        return True
    return len(str(own)) == len(str(offered)) and _is_temporary(str(own)) and _is_temporary(str(offered))


def _is_temporary(path: str) -> bool:
    """Return whether a path is in a file or folder that `tempfile` has made. Only their owner has access to those."""
    folder = tempfile.gettempdir()
    if not path.startswith(folder + os.sep):
        return False
    made = Path(folder, path.removeprefix(folder + os.sep).partition(os.sep)[0])
    return made.exists() and not made.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO)


_FOLLOWER: Final = _Follower()
