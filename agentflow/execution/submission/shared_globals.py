"""Warns of calls whose results depend on their timing, because they share the program's global state.

There are two ways: concurrent calls change one model or one dict of settings, or they draw from a generator that the
program has seeded. The code names the suspects at submission. On threads, a warning follows only when one of them has
changed. The same watch of a run serves `assignments`, which notices that the program assigns a variable that calls read.

A warning on a correct program is a fault, so these cases get none:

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
from collections.abc import Callable, Coroutine, Iterator, Sequence
from functools import cached_property, partial
from types import FunctionType
from typing import Any, Final, NamedTuple

from agentflow.core.control.commands import SubmitRun
from agentflow.core.scheduling import Call
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.task_ids import ParsedId
from agentflow.errors.suspect_results import SuspectResults
from agentflow.execution.global_state.hooks import STATES
from agentflow.execution.placement.function_placement import Variables
from agentflow.execution.reach.definitions import (
    functions_called,
    is_named,
    is_users_function,
    uses_in,
)
from agentflow.execution.reach.wrappers import function_in
from agentflow.execution.submission.assignments import Assignments, AssignmentWatch, FunctionWatch
from agentflow.execution.submission.compile import CallTable, options_at, two_of_each
from agentflow.execution.submission.program_seeds import seeded_generators_in, seeded_objects_in
from agentflow.execution.submission.settings_dicts import (
    keys_overwritten,
    keys_read,
)
from agentflow.execution.submission.watched_variables import Place, differ, places_read
from agentflow.ids import AttemptId
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.reach import cells_of, value_of, walk
from agentflow.task_output.task_warnings import show_filtered

CHECKED_CALLS: Final = 64
"""Models and generators are compared after this many calls of a function, and then after one call in this many."""

_FITS: Final = frozenset({"fit", "fit_predict", "fit_transform", "partial_fit", "set_params"})

_ARGUMENT: Final = "Make it a parameter, as in cluster.map(fn, items, {name}={name})"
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
    "concurrent calls of {fn}() share the generator `{name}`, so they draw other numbers in each run. "
    f"{_ARGUMENT}, which gives each call a repeatable stream. With a cache, also pass task_seed=1"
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
        self.assignments = Assignments()
        self._warned: dict[str, object] = {}
        self._latest: Callable[[], GlobalsWatch | None] = lambda: None

    def watch(
        self, run: SubmitRun, table: CallTable, reached: list[FunctionType], *, may_fail: bool
    ) -> GlobalsWatch:
        """Return the watch of a run, and add it to the table if the calls have to report to it.

        `reached` has the user's functions that the submission has found in its calls.
        A run `may_fail` for an assignment unless it is a part of a stream or the like, which submits again by itself.
        """
        watch, earlier = GlobalsWatch(run.functions, AssignmentWatch(self.assignments)), self._latest()
        self._latest = weakref.ref(watch)
        if len(table.calls) == 1 and (call := table.calls[0]) is not None:
            # A single call gets warnings only in a loop of submissions, while the one before it is unfinished.
            code = earlier and earlier.single
            if code and code.fn is call.fn:
                watch.single = code
                self._add_variables(watch, code, table, 0, may_fail=may_fail, may_warn=True)
                self._add(watch, code, run, table, 0, is_concurrent=True)
            else:
                watch.single = _Code(call, reached)
                self._add_variables(watch, watch.single, table, 0, may_fail=may_fail, may_warn=False)
        else:
            has_several = len(table.calls) - len(run.sources) > 1
            for at, is_concurrent in _first_calls(run):
                if (call := table.calls[at]) is not None:
                    code = _Code(call)
                    self._add_variables(watch, code, table, at, may_fail=may_fail, may_warn=has_several)
                    if has_several:
                        self._add(watch, code, run, table, at, is_concurrent=is_concurrent)
        if watch.variables.functions or watch.suspects:
            table.settings = table.settings._replace(watch=watch)
        return watch

    def _add_variables(
        self, watch: GlobalsWatch, code: _Code, table: CallTable, at: int, *, may_fail: bool, may_warn: bool
    ) -> None:
        """Watch the variables that the call at a position reads. An initializer may assign them."""
        if not (may_fail or may_warn) or table.settings.initializer or self._has_copies(table, at):
            return
        variables = self.assignments.variables_at(code.places, code.roots, code.functions, may_fail=may_fail)
        if variables:
            warn = partial(self._warn, code) if may_warn else None
            watch.variables.functions[watch.number_of(at)] = FunctionWatch(name_of(code.fn), variables, warn)

    def _has_copies(self, table: CallTable, at: int) -> bool:
        placement = table.placement_at(at)
        return placement.variables is Variables.COPIED if placement else self._sends_functions()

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
        if self._has_copies(table, at):
            for name in filter(generators.get, generators):
                warn(_DRAWN, name)
            return
        number = watch.number_of(at)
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

    def __init__(self, functions: Sequence[int], variables: AssignmentWatch) -> None:
        self._functions = functions
        self.variables = variables
        self.suspects: dict[int, list[_Suspect]] = {}
        self.single: _Code | None = None

    def number_of(self, at: int) -> int:
        """Return the number of the function of the call at a position."""
        return self._functions[at] if self._functions else 0

    def before(self, at: int, attempt: AttemptId) -> None:
        """Raise or warn if a call is about to read another value than at its submission."""
        self.variables.before(self.number_of(at), attempt)
        if self.suspects:
            for suspect in self.suspects.get(self.number_of(at), ()):
                if suspect.is_early:
                    suspect.check()

    def continues_as(self, attempt: AttemptId, coroutine: Coroutine[Any, Any, Any]) -> None:
        """Record the coroutine that a call has returned."""
        self.variables.continues_as(attempt, coroutine)

    def after(self, at: int, attempt: AttemptId) -> Exception | None:
        """Warn if a call has changed a model, a dict or a generator. Return the error that replaces its result, if any."""
        if self.suspects:
            for suspect in self.suspects.get(self.number_of(at), ()):
                suspect.check()
        return self.variables.after(attempt)

    def close(self) -> bool:
        """End with the run, which frees the old values. Return whether the run still needs its `variables`."""
        self.suspects, self.single = {}, None
        return self.variables.close()


class _Model(NamedTuple):
    """An estimator, and the number of changes that show that several calls fit it."""

    estimator: Any
    changes: int

    def attributes(self) -> list[Any]:
        # Private ones may be caches, which a prediction fills.
        return [value for name, value in vars(self.estimator).copy().items() if not name.startswith("_")]


class _Code:
    """What the code of a call shares with the program. It is read on demand.

    `reached` has the `functions_in` the call, if they are known.
    """

    def __init__(self, call: Call, reached: Sequence[FunctionType] = ()) -> None:
        self._reached = reached
        self.fn = call.fn
        self.roots = [function_in(call.fn), *filter(is_users_function, (*call.args, *call.kwargs.values()))]

    @cached_property
    def functions(self) -> list[FunctionType]:
        # Another search would slow a `submit` by a tenth. It would only leave out the methods that no code names.
        is_known = self._reached and self._reached[0] is self.roots[0]
        if is_known and all(is_named(fn, set()) for fn in self._reached):
            return list(self._reached)
        return functions_called(self.roots)

    @cached_property
    def generators(self) -> dict[str, bool]:
        return seeded_generators_in(self.functions, self.roots)

    @cached_property
    def own_generators(self) -> dict[str, Any]:
        return seeded_objects_in(self.functions)

    @cached_property
    def places(self) -> list[Place]:
        return places_read(self.functions)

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
    return not any(was is not now and differ(was, now) for was, now in zip(old, new, strict=True))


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
