"""Warns of calls whose results depend on their timing, because they share the program's global state.

There are three ways: the program assigns a variable or a key that waiting calls will read, concurrent calls change one model
or one dict of settings, or they draw from a generator that the program has seeded. The code names the suspects at
submission. On threads, a warning follows only when one of them has changed.

A warning on a correct program is a fault, so these cases get none:

- Assignments: other changes in place, variables of closures, attributes of modules, containers that the calls fill, variables
  that any function assigns with `global`, and a `submit` outside a loop.
- Dicts: nested ones, those that calls change under a lock, and what `settings_dicts` does not take for a setting.
- Estimators: those without `set_params`, and those inside other objects.
- Draws: most of those inside libraries, those from a shared `Random` or `RandomState`, and those after a `random.seed` in a
  helper function.
"""

from __future__ import annotations

import operator
import pickle
import threading
import weakref
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, partial
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from agentflow.core.control.commands import SubmitRun
from agentflow.core.scheduling import Call
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.task_ids import ParsedId
from agentflow.errors.suspect_results import SuspectResults
from agentflow.execution.cache.fingerprints.cache_key import function_in
from agentflow.execution.cache.fingerprints.calls import Fingerprinter
from agentflow.execution.cache.observing.randomness import STATES
from agentflow.execution.placement.function_placement import Variables
from agentflow.execution.submission.compile import CallTable, options_at, two_of_each
from agentflow.execution.submission.definitions import (
    definitions_in,
    functions_called,
    functions_in,
    is_users_function,
    uses_in,
)
from agentflow.execution.submission.program_seeds import seeded_generators_in, seeded_objects_in
from agentflow.execution.submission.settings_dicts import (
    is_small_dict,
    keys_overwritten,
    keys_read,
    may_write,
)
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.global_names import assigned_globals
from agentflow.introspection.parameter_writes import WRITES
from agentflow.introspection.reach import ABSENT, CONTAINERS, cells_of, value_of, walk
from agentflow.task_output.task_warnings import show_filtered

CHECKED_CALLS: Final = 64
"""Models and generators are compared after this many calls of a function, and then after one call in this many."""

_FITS: Final = frozenset({"fit", "fit_predict", "fit_transform", "partial_fit", "set_params"})

_ARGUMENT: Final = "Make it a parameter, as in cluster.map(fn, items, {name}={name})"
_ASSIGNED: Final = (
    "`{name}` was assigned while calls of {fn}() were waiting. They read the new value, so the run's results are mixed. "
    f"{_ARGUMENT}, which keeps the value of the submission"
)
_EDITED: Final = f"a key of {_ASSIGNED}"
_OVERWRITTEN: Final = (
    "the calls of {fn}() overwrite a key of the same `{name}` on several threads, so their results may be wrong. "
    f"{_ARGUMENT}, which gives each call a copy"
)
_REFITTED: Final = (
    "the calls of {fn}() refit the same `{name}` on several threads, so their results may be wrong. "
    f"{_ARGUMENT}, which gives each call a copy"
)
_DRAWN: Final = (
    "the program has seeded {name}, but concurrent calls of {fn}() draw other numbers from it in each run. "
    "cluster.map(fn, items, task_seed=1) gives each call a repeatable stream"
)
_SHARED: Final = (
    "concurrent calls of {fn}() share the generator `{name}`, so they draw other numbers in each run. Create it in the "
    "function, as in {name} = np.random.default_rng(np.random.randint(2**31)), and submit that with task_seed=1"
)


class SharedGlobals:
    """Gives each warning once for a cluster. Any thread may call it; its fields change in single operations.

    Parameters
    ----------
    sends_functions : callable
        Returns whether tasks run in other processes.
    count_slots : callable
        Returns the slots of a group of workers, or of all.
    """

    def __init__(self, sends_functions: Callable[[], bool], count_slots: Callable[[str | None], int]) -> None:
        self._sends_functions = sends_functions
        self._count_slots = count_slots
        self._warned: dict[str, object] = {}
        self._latest: Callable[[], GlobalsWatch | None] = lambda: None

    def watch(self, run: SubmitRun, table: CallTable) -> GlobalsWatch:
        """Return the watch of a run, and add it to the table if the calls have to report to it."""
        watch, earlier = GlobalsWatch(run.functions), self._latest()
        self._latest = weakref.ref(watch)
        if len(table.calls) == 1 and (call := table.calls[0]) is not None:
            # A single call is watched only in a loop of submissions, while the one before it is unfinished.
            code = earlier and earlier.single
            if code and code.fn is call.fn:
                watch.single = code
                self._add(watch, code, run, table, 0, is_concurrent=True)
            else:
                watch.single = _Code(call)
        elif len(table.calls) - len(run.sources) > 1:
            for at, is_concurrent in _first_calls(run):
                if (call := table.calls[at]) is not None:
                    self._add(watch, _Code(call), run, table, at, is_concurrent=is_concurrent)
        if watch.variables or watch.suspects:
            table.settings = table.settings._replace(watch=watch)
        return watch

    def _add(
        self,
        watch: GlobalsWatch,
        code: _Code,
        run: SubmitRun,
        table: CallTable,
        at: int,
        *,
        is_concurrent: bool,
    ) -> None:
        """Watch the function of the call at a position."""
        # An initializer may assign the variables or seed the generators.
        if table.settings.initializer or not code.functions:
            return
        warn, seeds = partial(self._warn, code), table.settings.seeds
        # The cache has its own warning of draws.
        is_covered = (seeds and seeds.find(at)) or (table.cache and at not in run.uncached)
        generators = code.generators if is_concurrent and not is_covered else {}
        # The other processes have copies of the variables, and their draws are not seen.
        placement = table.placement_at(at)
        has_copies = placement.variables is Variables.COPIED if placement else self._sends_functions()
        if has_copies:
            for name in filter(generators.get, generators):
                warn(_DRAWN, name)
            return
        number = watch.number_of(at)
        if code.variables:
            watch.variables[number] = _Variables(code, warn)
        options = options_at(run, at)
        is_serial = not is_concurrent or options.locks or (options.cap and options.cap.count == 1)
        if is_serial:
            return
        suspects = [
            _Suspect(STATES[name], operator.eq, 1, partial(warn, _DRAWN, name)) for name in generators
        ]
        for name, rng in code.own_generators.items():
            suspects.append(
                _Suspect(partial(pickle.dumps, rng), operator.eq, 1, partial(warn, _SHARED, name))
            )
        for name, model in code.models.items():
            suspects.append(
                _Suspect(model.attributes, _are_same, model.changes, partial(warn, _REFITTED, name))
            )
        for name, read in code.overwritten.items():
            # Calls that all write the same value make one change.
            suspects.append(_Suspect(read, _are_equal, 2, partial(warn, _OVERWRITTEN, name), is_early=True))
        if suspects and self._count_slots(options.group) > 1:
            watch.suspects[number] = suspects

    def _warn(self, code: _Code, template: str, name: str) -> None:
        """Warn at the function's definition. Whatever the filters are, this fails no call."""
        text, fn, token = template.format(fn=name_of(code.fn), name=name), code.functions[0], object()
        key = _DRAWN + fn.__qualname__ if template is _DRAWN else text
        is_first = self._warned.setdefault(key, token) is token
        if is_first:
            place = fn.__code__.co_filename, fn.__code__.co_firstlineno
            show_filtered(text, SuspectResults, *place, str(fn.__module__), {})


def _first_calls(run: SubmitRun) -> Iterator[tuple[int, bool]]:
    """Yield the position of each function's first call, and whether the next can run at the same time."""
    expanders = dict(run.expands)
    for first, *others in two_of_each(run):
        is_parallel = any(
            ParsedId(run.ids[at]).is_item_at(1) or run.dependencies[at] == run.dependencies[first]
            for at in others
        )
        yield first, is_parallel or first in expanders


class GlobalsWatch:
    """What the calls of one run compare, by the number of their function. Task threads share it.

    `single` is the code of a run with one call.
    """

    def __init__(self, functions: Sequence[int]) -> None:
        self._functions = functions
        self.variables: dict[int, _Variables] = {}
        self.suspects: dict[int, list[_Suspect]] = {}
        self.single: _Code | None = None

    def number_of(self, at: int) -> int:
        """Return the number of the function of the call at a position."""
        return self._functions[at] if self._functions else 0

    def before(self, at: int) -> None:
        """Warn if a call is about to read another value than at its submission."""
        if variables := self.variables.get(self.number_of(at)):
            variables.check()
        if self.suspects:
            for suspect in self.suspects.get(self.number_of(at), ()):
                if suspect.is_early:
                    suspect.check()

    def after(self, at: int) -> None:
        """Warn if a call has changed a model, a dict or a generator."""
        if self.suspects:
            for suspect in self.suspects.get(self.number_of(at), ()):
                suspect.check()

    def close(self) -> None:
        """End with the run. That frees the old values, and a retry is meant to see corrected ones."""
        self.variables, self.suspects, self.single = {}, {}, None


class _Model(NamedTuple):
    """An estimator, and the number of changes that show that several calls fit it."""

    estimator: Any
    changes: int

    def attributes(self) -> list[Any]:
        # Private ones may be caches, which a prediction fills.
        return [value for name, value in vars(self.estimator).copy().items() if not name.startswith("_")]


class _Code:
    """What the code of a call shares with the program. It is read on demand."""

    def __init__(self, call: Call) -> None:
        self.fn = call.fn
        self.roots = [function_in(call.fn), *filter(is_users_function, (*call.args, *call.kwargs.values()))]

    @cached_property
    def functions(self) -> list[FunctionType]:
        return functions_called(self.roots)

    @cached_property
    def generators(self) -> dict[str, bool]:
        return seeded_generators_in(self.functions, self.roots)

    @cached_property
    def own_generators(self) -> dict[str, Any]:
        return seeded_objects_in(self.functions)

    @cached_property
    def variables(self) -> list[tuple[dict[str, Any], str]]:
        """The globals that it only reads, each with its namespace."""
        uses = [(fn.__globals__, use) for fn in self.functions for use in reading_of(fn.__code__).uses]
        # The contents of a log, a memo or a progress bar are no input.
        filled = {use.name for _, use in uses if use.is_store or not WRITES.isdisjoint(use.path or ())}
        found = {
            (id(space), use.name): (space, use.name)
            for space, use in uses
            if use.scope == "global" and use.name not in filled and _is_watched(space.get(use.name, ABSENT))
        }
        return list(found.values())

    @cached_property
    def keys(self) -> list[tuple[dict[str, Any], str, set[Any]]]:
        """The small dicts among the `variables`, each with the keys that it reads."""
        return [
            (space, name, keys_read(self.functions, name, space[name]).intersection(space[name]))
            for space, name in self.variables
            if is_small_dict(space.get(name))
        ]

    @cached_property
    def overwritten(self) -> dict[str, Callable[[], list[Any]]]:
        """The dicts in which each call sets keys and then reads them, each with a reader of their values."""
        found: dict[str, Callable[[], list[Any]]] = {}
        for fn in walk(self.functions[:1], _helpers_always_used, id):
            for name in {use.name for use in reading_of(fn.__code__).uses if use.scope == "global"}:
                if keys := keys_overwritten(fn, name):
                    settings = fn.__globals__.get(name, {})
                    if keys := keys & keys_read(self.functions, name, settings):
                        found[name] = partial(_values_at, settings, keys)
        return {} if found and self._uses_lock() else found

    def _uses_lock(self) -> bool:
        return any(hasattr(type(value), "acquire") for _, _, value in uses_in(self.functions))

    @cached_property
    def models(self) -> dict[str, _Model]:
        """The estimators that it may fit, by their variables."""
        names = {name for fn in self.functions for name in reading_of(fn.__code__).names}
        found: dict[str, _Model] = {}
        for fn, use, value in uses_in(self.functions):
            kind = type(value)
            if not (hasattr(kind, "set_params") and kind.__dictoffset__):
                continue
            # The code takes it whole and names one of its attributes, as in `svc.C = C`.
            may_set = not use.path and not reading_of(fn.__code__).names.isdisjoint(vars(value).copy())
            is_fitted = may_set or not _FITS.isdisjoint(use.path or ())
            if is_fitted and use.is_unconditional:
                found[use.name] = _Model(value, 1)
            elif is_fitted or (names & _FITS and names.isdisjoint(("clone", "deepcopy"))):
                # One call or the program may fit it, which is seen once during the fit and once after it.
                found.setdefault(use.name, _Model(value, 3))
        return {} if found and self._uses_lock() else found


def _helpers_always_used(fn: FunctionType) -> Iterator[FunctionType]:
    used = (value_of(use, fn, cells_of(fn)) for use in reading_of(fn.__code__).uses if use.is_unconditional)
    return filter(is_users_function, used)


def _values_at(settings: dict[Any, Any], keys: set[Any]) -> list[Any]:
    return list(map(settings.get, keys))


def _are_equal(old: list[Any], new: list[Any]) -> bool:
    return not any(was is not now and _differ(was, now) for was, now in zip(old, new, strict=True))


def _is_watched(value: Any) -> bool:
    """Return whether a global holds data or a function of the user's. Our hooks replace the functions of libraries."""
    kind = type(value)
    is_code = issubclass(kind, ModuleType | type | BuiltinFunctionType) or hasattr(kind, "__get__")
    return is_users_function(value) if is_code else value is not ABSENT


class _Variables:
    """The globals and keys that a function reads, with their values at submission. `_bound` is replaced under `_lock`."""

    def __init__(self, code: _Code, warn: Callable[[str, str], None]) -> None:
        self._code, self._warn = code, warn
        self._bound = [(space, name, space.get(name, ABSENT)) for space, name in code.variables]
        # A small dict is watched like a namespace. This has the variable of each, by the dict's id.
        self._dicts: dict[int, tuple[dict[str, Any], str]] = {}
        for space, name, keys in code.keys:
            if is_small_dict(settings := space.get(name, ABSENT)):
                self._dicts[id(settings)] = space, name
                self._bound += [(settings, key, settings.get(key, ABSENT)) for key in keys]
        self._lock = threading.Lock()

    def check(self) -> None:
        for space, name, value in self._bound:
            # Comparing large values takes time, for which the other calls need not wait.
            if space.get(name, ABSENT) is not value and self._lock.acquire(blocking=False):
                try:
                    self._bound = list(self._compare())
                finally:
                    self._lock.release()
                return

    def _compare(self) -> Iterator[tuple[dict[str, Any], str, Any]]:
        """Warn of the variables that the program has changed, and yield those that remain to be watched."""
        for space, name, old in self._bound:
            if (new := space.get(name, ABSENT)) is old:
                yield space, name, new
            elif new is ABSENT or self._is_assigned_by_a_function(space, name):
                continue
            elif not _differ(old, new):
                yield space, name, new
            elif id(space) in self._dicts:
                _, variable = self._dicts[id(space)]
                self._warn(_EDITED, variable)
            else:
                self._warn(_ASSIGNED, name)

    def _is_assigned_by_a_function(self, space: dict[str, Any], name: str) -> bool:
        """Return whether it may be a counter, a value that is loaded on first use, or a token that a thread renews."""
        space, variable = self._dicts.get(id(space), (space, ""))
        functions = functions_in([*self._code.roots, *filter(callable, list(space.values()))])
        if variable:
            users = [fn for fn in functions if variable in reading_of(fn.__code__).names]
            return may_write(functions_in(users), variable, name)
        return any(name in assigned_globals(fn.__code__) for fn in functions if fn.__globals__ is space)


def _differ(old: Any, new: Any) -> bool:
    """Return whether two values certainly differ. A cell that runs again makes equal ones, or empties a memo."""
    if type(old) is FunctionType:
        return definitions_in([old]) != definitions_in([new])
    if issubclass(type(new), CONTAINERS) and not new:
        return False
    before, after = (Fingerprinter(is_thorough=True).of_value(value)[0] for value in (old, new))
    return bool(before and after) and before != after


class _Suspect:
    """Warns when some state has changed a number of times. Task threads share it; `_lock` guards the comparison.

    State that `is_early` is also compared before calls, since all of them may have overwritten it when the first ends.
    """

    def __init__(
        self,
        read: Callable[[], Any],
        is_same: Callable[[Any, Any], bool],
        changes: int,
        warn: Callable[[], None],
        *,
        is_early: bool = False,
    ) -> None:
        self.is_early = is_early
        self._read, self._is_same, self._changes, self._warn = read, is_same, changes, warn
        self._state, self._calls, self._lock = read(), 0, threading.Lock()

    def check(self) -> None:
        self._calls += 1
        is_sampled = self._calls < CHECKED_CALLS or not self._calls % CHECKED_CALLS
        if is_sampled and self._changes > 0:
            with self._lock:
                before, self._state = self._state, self._read()
                self._changes -= not self._is_same(before, self._state)
            if self._changes <= 0:
                self._warn()


def _are_same(before: list[Any], now: list[Any]) -> bool:
    return list(map(id, before)) == list(map(id, now))
