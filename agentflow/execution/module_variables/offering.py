"""Takes the values of the module variables that a function uses, when it is submitted.

A value is pickled only when its fingerprint has changed since the cluster's previous submission.
"""

from __future__ import annotations

import dataclasses
import os
import pickle
import sys
import threading
import time
import weakref
from collections.abc import Collection, Iterable, Mapping, Sequence
from types import FunctionType, ModuleType
from typing import Any, Final

from agentflow.execution.fingerprints.value_hash import digest_of
from agentflow.execution.module_variables.comparing import (
    COMPARED_BYTES,
    SMALL_BYTES,
    TOO_LARGE,
    Fingerprint,
    Pickled,
    fingerprint,
    outline,
    second_look,
    store,
)
from agentflow.execution.module_variables.following import Kept, ModuleValues, Offer, Offers, Versions
from agentflow.execution.module_variables.import_values import Varying, varying_in
from agentflow.execution.module_variables.program_writes import ProgramWrites
from agentflow.execution.module_variables.set_up_checks import SetUpCheck, check_of
from agentflow.execution.reach.finding import (
    ModuleVariable,
    UsedVariables,
    Written,
    is_blank,
    setters_of,
    variable_of,
    variables_written,
)
from agentflow.execution.reach.plain_data import is_record
from agentflow.execution.reach.search import Search
from agentflow.execution.snapshots.blobs import Blobs
from agentflow.execution.task_context.once_per_process import OncePerProcess
from agentflow.executors.own_modules import module_attribute
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.reach import ABSENT, SCALARS
from agentflow.objects.temporary_values import TemporaryValue

TRUSTED_AFTER: Final = 3
"""A large value that was equal in this many comparisons, and never changed, is not compared for each of a series of runs.

Its first edit in a loop of `submit` or in a stream may therefore reach the calls late. Assigning a new value avoids that.
"""

TIME_SHARE: Final = 0.05
"""The share of the time that its comparisons then take."""


@dataclasses.dataclass(eq=False)
class _Known:
    """A variable at the latest submission that used it. It keeps no large data of the program alive."""

    spec: object
    """That of its module, which a reload replaces."""
    value_id: int
    outline: bytes
    fingerprint: Fingerprint
    constant: tuple[Any] | None = None
    """The value itself, if it is small and its fingerprint cannot change."""
    replacements: int = 0
    """How often it has got another object, where the fingerprint may not show that."""
    is_blank: bool = False
    resets: int = 0
    """How often the program has dropped the value that it had set up here, perhaps to load another."""
    equal_comparisons: int = 0
    has_changed: bool = False
    compare_at: float = 0.0
    pickled: Pickled | None = None
    files: Sequence[TemporaryValue] = ()
    obstacle: str = ""
    second_digests: dict[frozenset[str], bytes] = dataclasses.field(default_factory=dict)
    """Its `second_look`, by the attributes that the calls set up."""
    checks: dict[frozenset[FunctionType], SetUpCheck | None] = dataclasses.field(default_factory=dict)
    """Its `check_of`, by the functions that set it up."""
    varying: Varying | None = None
    """Its `_varying_of`."""
    latest_run: weakref.ref[Offered] | None = None


@dataclasses.dataclass(eq=False)
class Offered:
    """The values for one function's calls, and the files that must exist while a process may read them."""

    values: ModuleValues
    files: list[TemporaryValue]


class ModuleOffers:
    """Takes the values for the submissions of one cluster. Any thread may use it; `_lock` guards its fields."""

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._lock = threading.RLock()
        self._known: dict[ModuleVariable, _Known] = {}
        self._latest: tuple[Offers, Offered] | None = None
        self._classes: weakref.WeakSet[type] = weakref.WeakSet()
        """The imported classes of earlier submissions. A call that takes a result may get an instance of one."""

    def take(
        self, search: Search, code: Iterable[Any], initializer: Any, *, takes_results: bool, is_single: bool
    ) -> Offered | None:
        """Return the values that some functions, classes and modules use, or None if there are none.

        Parameters
        ----------
        search : Search
            That of the submission.
        code : iterable
            What the calls' functions and arguments contain.
        initializer : callable or None
            That of the cluster.
        takes_results, is_single : bool
            Whether the calls get the results of others, and whether there is only one call.
        """
        with self._lock:
            roots = [*code, initializer, *(self._classes if takes_results else ())]
            in_values: list[Any] = []
            used = UsedVariables(search, roots)
            known: dict[ModuleVariable, _Known] = {}
            while new := [variable for variable in used.variables if variable not in known]:
                for variable in new:
                    known[variable] = self._examine(variable, used, is_single=is_single)
                    in_values += known[variable].fingerprint.code
                if not set(map(id, used.code)).issuperset(map(id, in_values)):
                    used = UsedVariables(search, roots, in_values)
            self._classes.update(each for each in used.code if isinstance(each, type) and variable_of(each))
            # The search cannot find what is gone, as for `getattr(config, "RATE", 2)`.
            for variable in [
                each for each in self._known if each.module in used.modules and each not in known
            ]:
                if variable.read() is ABSENT:
                    known[variable] = self._examine(variable, used, is_single=is_single)
            used.follow_memos()
            if not known:
                return None
            return self._offer(known, used, search, initializer)

    def _examine(self, variable: ModuleVariable, used: UsedVariables, *, is_single: bool) -> _Known:
        """Bring the record of a variable up to date."""
        value = variable.read()
        spec = module_attribute(sys.modules.get(variable.module), "__spec__")
        old = self._known.get(variable)
        if old is not None and old.spec is not spec:
            old = None
        if old is not None and old.constant is not None and old.constant[0] is value:
            return old
        written = used.written.get(variable)
        is_set_up = written is not None and not setters_of(variable, written)
        if old is not None and _needs_no_comparison(old, value, is_single=is_single, is_set_up=is_set_up):
            return old

        began = time.monotonic()
        # A model or a memo is hardly ever sent, so little time is spent on it.
        found = fingerprint(value, used.modules, SMALL_BYTES if is_set_up else COMPARED_BYTES)
        new = _Known(
            spec, id(value), outline(value), found, is_blank=is_blank(value), obstacle=found.obstacle
        )
        is_small_scalar = type(value) in SCALARS and found.weight_bytes <= SMALL_BYTES
        if is_small_scalar or (type(value) is FunctionType and variable_of(value)):
            new.constant = (value,)
        new.compare_at = began + (time.monotonic() - began) / TIME_SHARE
        if old is not None:
            is_replaced = old.value_id != new.value_id and not found.is_complete
            new.replacements = old.replacements + is_replaced
            new.resets = old.resets
            if found.digest == old.fingerprint.digest and not is_replaced:
                new.equal_comparisons = old.equal_comparisons + 1
                new.has_changed = old.has_changed
                new.pickled, new.files, new.second_digests = old.pickled, old.files, old.second_digests
                new.varying = old.varying
                new.checks = old.checks if found.is_complete else {}
            else:
                new.has_changed = True
                if is_set_up and not old.is_blank and ProgramWrites(variable.module).resets(variable):
                    new.resets += 1
                # Only now is it known that a process lacks the value, which is then worth any time.
                if found.obstacle == TOO_LARGE and not is_set_up:
                    new.obstacle = ""
        if new.pickled is None and not new.obstacle and value is not ABSENT:
            try:
                new.pickled, new.files = store(value, used.modules, self._blobs)
            except Exception as error:  # a class's own `__reduce__` may raise anything
                new.obstacle = str(error) or type(error).__name__
        self._known[variable] = new
        return new

    def _offer(
        self, known: dict[ModuleVariable, _Known], used: UsedVariables, search: Search, set_up: Any
    ) -> Offered:
        initializer = UsedVariables(search, [set_up])
        of_initializer = set(initializer.variables)
        attributes = used.attributes_set_up()
        kept = {each: _when_kept(each, written, known) for each, written in used.written.items()}
        kept |= {each: Kept.AFTER_FIRST for each in of_initializer if initializer.may_assign(each)}

        def version_of(variable: ModuleVariable) -> tuple[bytes, int]:
            record = known[variable]
            if variable in used.written:  # a trial call changes its value, but is no reason to load again
                return b"", record.resets
            return record.fingerprint.digest, record.replacements

        def inputs_of(code: Sequence[Any]) -> Versions:
            """Return the variables from which some code may compute a part of the set-up."""
            return {each: version_of(each) for each in UsedVariables(search, code).variables if each in known}

        offers = []
        for variable, record in known.items():
            if record.varying is None:
                record.varying = _varying_of(variable, record)
            offer = Offer(
                variable=variable,
                digest=record.fingerprint.digest,
                second_digest=_second_digest(variable, record, used.modules, attributes),
                replacements=record.replacements,
                pickled=record.pickled,
                obstacle="" if record.pickled else record.obstacle,
                kept=kept.get(variable, Kept.NEVER),
                check=_check_of(variable, record, used),
                made_anew=record.varying.names,
                is_unique=record.varying.is_unique,
                is_named=used.names(variable),
                is_of_initializer=variable in of_initializer,
            )
            offers.append(offer)
        derived = {each: written.writers for each, written in used.written.items()}
        for helper in used.code:
            if type(helper) is MEMOIZED and (name := variable_of(helper)):
                derived[name] = [helper]
        # An initializer does not run again, so what it has set up must stay.
        inputs = {each: inputs_of(code) for each, code in derived.items() if each not in of_initializer}

        latest = self._pack(Offers(offers, inputs, attributes, os.getpid()))
        files = [file for record in known.values() for file in record.files]
        offered = Offered(latest.values, [*latest.files, *files])
        for record in known.values():
            record.latest_run = weakref.ref(offered)
        return offered

    def _pack(self, offers: Offers) -> Offered:
        """Pickle some offers. If they equal the latest, they keep its token, by which a process skips them."""
        if self._latest is None or self._latest[0] != offers:
            blob = self._blobs.add(memoryview(pickle.dumps(offers)))
            contents, files = (blob, []) if isinstance(blob, bytes) else (blob.path, [blob])
            taken = [each for each in offers.offers if each.kept is not Kept.ALWAYS]
            state = digest_of(sorted((each.variable, each.digest, each.replacements) for each in taken))
            self._latest = offers, Offered(ModuleValues(os.urandom(12), contents, state), files)
        return self._latest[1]

    def close(self) -> None:
        """Delete the files of the values."""
        with self._lock:
            self._known.clear()
            self._latest = None


def _when_kept(variable: ModuleVariable, written: Written, known: Mapping[ModuleVariable, _Known]) -> Kept:
    """Decide whether a variable that the calls' own code writes is their set-up, or a setting of the program."""
    for setter in setters_of(variable, written):
        # A process that has one of them does not call the setter, so it must get all. A flag alone guards something else.
        together = [each for each in {variable, *variables_written([setter])} if each in known]
        has_data = any(type(each.read()) is not bool for each in together)
        if has_data and all(known[each].pickled for each in together):
            return Kept.NEVER
    kind = type(variable.read())
    # Of several variables, one may say that the others are ready.
    has_companions = len(variables_written(written.writers)) > 1
    if has_companions or kind is bool:
        return Kept.ALWAYS
    if not written.assigners:
        return Kept.IF_EMPTY
    if variable.name.startswith("_"):
        return Kept.ALWAYS
    return Kept.NEVER if kind in (int, float, str) else Kept.IF_BLANK


def _check_of(variable: ModuleVariable, known: _Known, used: UsedVariables) -> SetUpCheck | None:
    if type(variable.read()) in (MEMOIZED, OncePerProcess):
        # Its fingerprint does not show a change of its values.
        return check_of(variable, used, can_be_sent=False)
    if (written := used.written.get(variable)) is None:
        return None
    if (writers := frozenset(written.writers)) not in known.checks:
        known.checks[writers] = check_of(variable, used, can_be_sent=known.pickled is not None)
    return known.checks[writers]


def _varying_of(variable: ModuleVariable, known: _Known) -> Varying:
    """Return what a process keeps of a value because each import makes its own; nothing if the program has assigned it."""
    value = variable.read()
    is_code = type(value) in (FunctionType, MEMOIZED, OncePerProcess, ModuleType) or isinstance(value, type)
    if is_code or known.has_changed or value is ABSENT or not (varying := varying_in([variable])).names:
        return Varying()
    program = ProgramWrites(variable.module)
    if program.writes(variable):
        return Varying()
    names = frozenset(
        name for name in varying.names if name == variable.name or not program.writes_part(name)
    )
    has_named_parts = isinstance(value, dict) or is_record(value)
    return Varying(varying.is_unique and variable.name in names and not has_named_parts, names)


def _second_digest(
    variable: ModuleVariable, known: _Known, modules: Collection[str], attributes: frozenset[str]
) -> bytes:
    value = variable.read()
    if known.fingerprint.weight_bytes > SMALL_BYTES or type(value) in SCALARS or value is ABSENT:
        return b""
    if attributes not in known.second_digests:
        made_anew = known.varying.names if known.varying else ()
        known.second_digests[attributes] = second_look(value, modules, attributes, made_anew)
    return known.second_digests[attributes]


def _needs_no_comparison(known: _Known, value: Any, *, is_single: bool, is_set_up: bool) -> bool:
    """Return whether a large value may be taken for unchanged, because a fingerprint would cost too much."""
    found = known.fingerprint
    if found.weight_bytes <= SMALL_BYTES or id(value) != known.value_id or outline(value) != known.outline:
        return False
    if found.obstacle == TOO_LARGE:
        # The fingerprint would be the outline again, unless it had a lower limit.
        return is_set_up or found.weight_bytes > COMPARED_BYTES
    # The runs of a stream overlap, and those of a loop of submissions have one call each.
    is_in_series = is_single or (known.latest_run is not None and known.latest_run() is not None)
    is_trusted = known.equal_comparisons >= TRUSTED_AFTER and not known.has_changed
    return is_in_series and is_trusted and time.monotonic() < known.compare_at
