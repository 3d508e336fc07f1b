"""Gives the modules of a worker process the values that the program has offered for a run.

The first offer of a variable is compared with this process's own value, before any call has used it. A later offer is compared
with the previous one. So what a call changes here stays, until the program changes that same variable.
"""

from __future__ import annotations

import dataclasses
import enum
import os
import pickle
import threading
from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow._util.system.forks import free_in_children
from agentflow.execution.module_variables.comparing import Pickled, fingerprint, second_look
from agentflow.execution.module_variables.set_up_checks import SetUpCheck
from agentflow.execution.reach.finding import (
    FILLABLE,
    ModuleVariable,
    as_it_is_now,
    import_module,
    is_blank,
)
from agentflow.execution.reach.function_warnings import warning_at
from agentflow.execution.snapshots.blobs import Blob, read_blob
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.reach import ABSENT
from agentflow.task_output.captured_output import show_in_task
from agentflow.task_output.task_warnings import UNSENT

Versions: TypeAlias = dict[ModuleVariable, tuple[bytes, int]]
"""The digest and the replacements of some variables."""


class Kept(enum.Enum):
    """When a process keeps its own value of a variable, because calls or the initializer write it there."""

    NEVER = enum.auto()
    IF_BLANK = enum.auto()
    """It is assigned. A model starts as None, unlike a setting."""
    IF_EMPTY = enum.auto()
    """It is filled. A memo starts without entries, unlike a table of settings."""
    AFTER_FIRST = enum.auto()
    """The initializer assigns it, and may read it before that."""
    ALWAYS = enum.auto()


class Offer(NamedTuple):
    """The program's value of one variable."""

    variable: ModuleVariable
    digest: bytes
    second_digest: bytes
    """The `second_look` at it, or empty bytes if it is too large for one."""
    replacements: int
    """How often the program has assigned another object with the same digest, such as a connection or a generator."""
    pickled: Pickled | None
    """None if the variable does not exist, or if there is an `obstacle`."""
    obstacle: str
    """Why the value cannot be sent, or ""."""
    kept: Kept
    check: SetUpCheck | None
    """What a process that keeps its own value compares that with, once its calls have set it up."""
    made_anew: frozenset[str]
    """The parts of it that each import makes for itself, and that the program does not seem to have assigned."""
    is_unique: bool
    """Whether that holds for all of it, which is a name such as that of a temporary folder."""
    is_named: bool
    """False if the calls only use its module as a whole, and may never read it."""
    is_of_initializer: bool
    """Whether the initializer uses it, and so may have changed it."""


class Unsent(NamedTuple):
    """A variable whose value in the program this process lacks."""

    variable: ModuleVariable
    obstacle: str


class Offers(NamedTuple):
    """All that a process needs for the calls of one function."""

    offers: list[Offer]
    inputs: dict[ModuleVariable, Versions]
    """For each part of the set-up and each memoized function, the variables from which it is computed."""
    attributes_set_up: frozenset[str]
    program_pid: int


class ModuleValues(NamedTuple):
    """The pickle of some `Offers`, which is cheap to send with each batch."""

    token: bytes
    contents: Blob
    state: bytes
    """Equal for offers that give a process the same values."""

    def follow(self) -> Differences:
        """Apply the values in this process, and return what it still lacks. Any thread may call it."""
        return _FOLLOWER.follow(self)


@dataclasses.dataclass
class Differences:
    """How this process differs from the program after some offers. Threads replace its fields in single assignments."""

    modules: Collection[str] = ()
    attributes_set_up: Collection[str] = ()
    unsent: list[Unsent] = dataclasses.field(default_factory=list)
    set_up: list[Offer] = dataclasses.field(default_factory=list)
    """The parts of the set-up that the program has made too, and may have edited, until they are compared."""

    def warn_of_unsent(self, fn: Any) -> None:
        """Warn at a function of the values that could not be sent."""
        for variable, obstacle in self.unsent:
            text = (
                f"`{variable}` has another value in your program than in its module's file, but cannot be sent to a "
                f"process ({obstacle}), so the calls there do not see it. Set it up with af.Cluster(initializer=...), "
                "or run the calls on threads"
            )
            show_in_task(warning_at(fn, text, UNSENT))

    def warn_of_edited_set_up(self, fn: Any) -> None:
        """Warn at a function if its calls have set up other values than the program has, as after `get().rate = 10`."""
        offers = self.set_up
        if not offers:
            return
        due = [(offer, offer.check) for offer in offers if offer.check and offer.check.is_due(offer.variable)]
        self.set_up = [offer for offer in offers if all(offer is not each for each, _ in due)]
        for offer, check in due:
            if text := check.warning(offer.variable, is_equal=check.is_chosen and self._is_equal(offer)):
                show_in_task(warning_at(fn, text, UNSENT))

    def _is_equal(self, offer: Offer) -> bool:
        value = offer.variable.read()
        if offer.obstacle:
            return False
        if fingerprint(value, self.modules).digest == offer.digest:
            return True
        return (
            second_look(value, self.modules, self.attributes_set_up, offer.made_anew) == offer.second_digest
        )


@dataclasses.dataclass
class _State:
    """What this process knows of one variable."""

    original: Any
    original_digest: bytes
    version: tuple[bytes, int]
    """The digest and the replacements of the latest offer that was applied."""
    initial: Any
    digest_here: bytes
    """The value after that offer, and its digest, which is kept up to date only for an initializer's variables."""


class _Follower:
    """The state of this process's variables. `_lock` guards it."""

    def __init__(self) -> None:
        self._lock = free_in_children(threading.RLock())
        self._states: dict[ModuleVariable, _State] = {}
        self._inputs: dict[ModuleVariable, Versions] = {}
        self._token = b""
        self._differences = Differences()

    def follow(self, values: ModuleValues) -> Differences:
        with self._lock:
            if values.token != self._token:
                self._token = b""
                offers: Offers = pickle.loads(read_blob(values.contents))
                self._differences = self._apply(offers)
                self._renew_set_up(offers.inputs)
                self._token = values.token
            return self._differences

    def _apply(self, offers: Offers) -> Differences:
        modules = {offer.variable.module for offer in offers.offers}
        # All are imported first, since importing one module may change another.
        for module in sorted(modules):
            import_module(module)
        present = [offer for offer in offers.offers if offer.variable.owner is not ABSENT]
        new = {offer.variable for offer in present} - self._states.keys()
        for offer in present:
            if offer.variable in new:
                self._states[offer.variable] = _first_state(offer, modules, offers.attributes_set_up)

        differences = Differences(modules, offers.attributes_set_up)
        for offer in present:
            state, is_first = self._states[offer.variable], offer.variable in new
            version = offer.digest, offer.replacements
            is_checked = offer.check is not None and not offer.is_of_initializer
            if version == state.version:
                # The fingerprint of a memoized function does not have its values.
                if is_checked and callable(state.original):
                    differences.set_up.append(offer)
                continue
            if _is_kept(offer, state, modules, is_first=is_first):
                if is_checked:
                    differences.set_up.append(offer)
                continue
            value, obstacle = _value_of(offer, state, modules)
            if obstacle:
                # If code in this process writes the variable, the difference says nothing about the program.
                if offer.kept is Kept.NEVER and offer.is_named:
                    differences.unsent.append(Unsent(offer.variable, obstacle))
                elif is_checked:
                    differences.set_up.append(offer)
                continue
            if not (is_first and offer.is_unique and _is_alike(state.original, value, offers.program_pid)):
                offer.variable.write(value)
            state.version = version
            state.initial = _initial(offer)
            if offer.is_of_initializer:
                state.digest_here = fingerprint(offer.variable.read(), modules).digest
        return differences

    def _renew_set_up(self, inputs: Mapping[ModuleVariable, Versions]) -> None:
        """Drop what calls have computed here from values that the program has changed since.

        The program would do that by `cache_clear()` or by assigning None, which leaves no trace if it has run no call itself.
        """
        for variable, versions in inputs.items():
            # Another function may write the variable in another way, from other inputs.
            earlier = self._inputs.get(variable, {})
            self._inputs[variable] = earlier | versions
            if all(earlier.get(each, version) == version for each, version in versions.items()):
                continue
            if type(value := variable.read()) is MEMOIZED:
                value.cache_clear()
            elif variable in self._states:
                variable.write(as_it_is_now(self._states[variable].initial))


def _first_state(offer: Offer, modules: Collection[str], attributes_set_up: Collection[str]) -> _State:
    """Examine this process's own value of a variable."""
    value = offer.variable.read()
    digest = fingerprint(value, modules).digest
    may_be_equal = digest != offer.digest and offer.second_digest
    is_equal = (
        may_be_equal
        and second_look(value, modules, attributes_set_up, offer.made_anew) == offer.second_digest
    )
    return _State(value, digest, (offer.digest if is_equal else digest, 0), _initial(offer), digest)


def _initial(offer: Offer) -> Any:
    value = offer.variable.read()
    return value if offer.kept is Kept.NEVER and not is_blank(value) else as_it_is_now(value)


def _is_kept(offer: Offer, state: _State, modules: Collection[str], *, is_first: bool) -> bool:
    """Return whether this process keeps its own value, although the program has another."""
    if offer.is_of_initializer and not is_first:
        is_edited = fingerprint(offer.variable.read(), modules).digest != state.digest_here
        if is_edited or offer.kept is Kept.AFTER_FIRST:
            return True
    if offer.kept is Kept.IF_EMPTY:
        return is_blank(state.initial) and isinstance(state.initial, FILLABLE)
    return offer.kept is Kept.ALWAYS or (offer.kept is Kept.IF_BLANK and is_blank(state.initial))


def _is_alike(own: Any, offered: Any, program_pid: int) -> bool:
    """Return whether one statement can have made both of two names. If not, the program has assigned its own."""
    if type(own) is not type(offered):
        return False
    if type(own) is bytes:
        return len(own) == len(offered)
    return len(str(own)) == len(str(offered).replace(str(program_pid), str(os.getpid())))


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


_FOLLOWER: Final = _Follower()
