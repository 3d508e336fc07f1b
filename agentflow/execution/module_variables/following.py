"""Gives the modules of a worker process the values that the program has offered for a run.

The first offer of a variable is compared with this process's own value, before any call has used it. A later offer is compared
with the previous one. So what a call changes here stays, until the program changes that same variable.
"""

from __future__ import annotations

import dataclasses
import enum
import pickle
import threading
from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow._util.system.forks import free_in_children
from agentflow.execution.cache.unstored import warning_at
from agentflow.execution.module_variables.comparing import Pickled, fingerprint, second_look
from agentflow.execution.module_variables.finding import (
    FILLABLE,
    ModuleVariable,
    as_it_is_now,
    import_module,
    is_blank,
)
from agentflow.execution.module_variables.per_process import (
    Settings,
    belongs_to_process,
    is_unique_name,
    settings_in,
)
from agentflow.execution.placement.blobs import Blob, read_blob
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
    settings: Settings
    """Those in the program's value, if the calls set up their own."""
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

    def follow(self) -> Differences:
        """Apply the values in this process, and return what it still lacks. Any thread may call it."""
        return _FOLLOWER.follow(self)


@dataclasses.dataclass
class Differences:
    """How this process differs from the program after some offers. Threads replace its fields in single assignments."""

    program_pid: int = 0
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
        """Warn at a function if its calls have set up other settings than the program has, as after `get().rate = 10`."""
        offers = self.set_up
        self.set_up = [offer for offer in offers if is_blank(offer.variable.read())]
        for offer in offers:
            if name := self._differing_setting(offer):
                text = (
                    f"`{offer.variable}` has another `{name}` in your program than in a process, where the calls set it "
                    "up for themselves. If you have changed it, do that in af.Cluster(initializer=...), or run the calls "
                    "on threads"
                )
                show_in_task(warning_at(fn, text, UNSENT))

    def _differing_setting(self, offer: Offer) -> str:
        for path, own in settings_in(offer.variable.read()).items():
            offered = offer.settings.get(path, own)
            # None stands for a part that only one side has loaded so far.
            is_different = None not in (own, offered) and own != offered
            if is_different and not belongs_to_process(own, offered, self.program_pid):
                return path[-1]
        return ""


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

        differences = Differences(offers.program_pid)
        for offer in present:
            state, is_first = self._states[offer.variable], offer.variable in new
            version = offer.digest, offer.replacements
            if version == state.version:
                continue
            if _is_kept(offer, state, modules, is_first=is_first):
                if offer.settings and not offer.is_of_initializer:
                    differences.set_up.append(offer)
                continue
            value, obstacle = _value_of(offer, state, modules)
            if obstacle:
                # If code in this process writes the variable, the difference says nothing about the program.
                if offer.kept is Kept.NEVER and offer.is_named:
                    differences.unsent.append(Unsent(offer.variable, obstacle))
                continue
            if not (
                is_first and _differs_by_import(offer.variable, state.original, value, offers.program_pid)
            ):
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
    is_equal = may_be_equal and second_look(value, modules, attributes_set_up) == offer.second_digest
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


def _differs_by_import(variable: ModuleVariable, own: Any, offered: Any, program_pid: int) -> bool:
    """Return whether each import makes a value for its process, so that the program has probably not assigned its own."""
    if belongs_to_process(own, offered, program_pid):
        return True
    is_global = len(variable.path) == 1
    return is_global and is_unique_name(own, offered, variable.owner.__file__, variable.name)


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
