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
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from functools import partial
from types import FunctionType
from typing import Any, Final, NamedTuple, TypeVar

from agentflow.core.control.commands import SubmitRun
from agentflow.core.scheduling import Call
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.task_ids import ParsedId
from agentflow.errors.suspect_results import SuspectResults
from agentflow.execution.global_state.hooks import STATES
from agentflow.execution.placement.function_placement import Variables
from agentflow.execution.reach.search import Reached, Search, is_users_function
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
from agentflow.introspection.reach import walk
from agentflow.task_output.task_warnings import show_filtered

CHECKED_CALLS: Final = 64
"""Models and generators are compared after this many calls of a function, and then after one call in this many."""

_T = TypeVar("_T")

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
        self, run: SubmitRun, table: CallTable, search: Search, reached: Reached, *, may_fail: bool
    ) -> GlobalsWatch:
        """Return the watch of a run, and add it to the table if the calls have to report to it.

        `search` is that of the submission, and `reached` is its record of all calls.
        A run `may_fail` for an assignment unless it is a part of a stream or the like, which submits again by itself.
        """
        watch, earlier = GlobalsWatch(run.functions, AssignmentWatch(self.assignments)), self._latest()
        self._latest = weakref.ref(watch)
        if len(table.calls) == 1 and (call := table.calls[0]) is not None:
            # A single call gets warnings only in a loop of submissions, while the one before it is unfinished.
            previous = earlier.single if earlier else None
            is_in_loop = previous is not None and previous.fn is call.fn
            watch.single = previous if previous and is_in_loop else _Findings(call.fn, {})
            code = _Code(call, search, watch.single, reached)
            self._add_variables(watch, code, table, 0, may_fail=may_fail, may_warn=is_in_loop)
            if is_in_loop:
                self._add(watch, code, run, table, 0, is_concurrent=True)
        else:
            has_several = len(table.calls) - len(run.sources) > 1
            for at, is_concurrent in _first_calls(run):
                if (call := table.calls[at]) is not None:
                    code = _Code(call, search, _Findings(call.fn, {}))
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
        places, functions = code.find(_places), code.called.functions
        variables = self.assignments.variables_at(places, code.roots, functions, may_fail=may_fail)
        if variables:
            warn = partial(self._warn, code.fn, functions[0]) if may_warn else None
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
        if table.settings.initializer or not code.called.functions:
            return
        warn = partial(self._warn, code.fn, code.called.functions[0])
        seeds = table.settings.seeds
        # The cache has its own warning of draws.
        is_covered = (seeds and seeds.find(at)) or (table.cache and at not in run.uncached)
        generators = code.find(_generators) if is_concurrent and not is_covered else {}
        # The other processes have copies of the variables, and their draws are not seen.
        if self._has_copies(table, at):
            for name in filter(generators.get, generators):
                warn(_DRAWN, name)
            return
        options = options_at(run, at)
        is_serial = not is_concurrent or options.locks or (options.cap and options.cap.count == 1)
        if is_serial:
            return
        states = [*(_State(_DRAWN, name, STATES[name]) for name in generators), *code.find(_objects)]
        if states and self._count_slots(options.group) > 1:
            watch.suspects[watch.number_of(at)] = [_Suspect(state, warn) for state in states]

    def _warn(self, callee: Any, fn: FunctionType, template: str, name: str) -> None:
        """Warn of a callee at the definition of its first function. Whatever the filters are, this fails no call."""
        text, token = template.format(fn=name_of(callee), name=name), object()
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

    `single` has the findings of a run with one call, which the next submission of that function takes over.
    """

    def __init__(self, functions: Sequence[int], variables: AssignmentWatch) -> None:
        self._functions = functions
        self.variables = variables
        self.suspects: dict[int, list[_Suspect]] = {}
        self.single: _Findings | None = None

    def number_of(self, at: int) -> int:
        """Return the number of the function of the call at a position."""
        return self._functions[at] if self._functions else 0

    def before(self, at: int, attempt: AttemptId) -> None:
        """Raise or warn if a call is about to read another value than at its submission."""
        self.variables.before(self.number_of(at), attempt)
        if self.suspects:
            for suspect in self.suspects.get(self.number_of(at), ()):
                if suspect.state.is_early:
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


class _State(NamedTuple):
    """Something that calls share, and the warning that is due when it has changed a number of times.

    State that `is_early` is also compared before calls, since all of them may have overwritten it when the first ends.
    """

    template: str
    name: str
    read: Callable[[], Any]
    is_same: Callable[[Any, Any], bool] = operator.eq
    changes: int = 1
    is_early: bool = False


class _Findings(NamedTuple):
    """What a function shares with the program, by the finder that has found it, such as `_places`."""

    fn: Any
    by_finder: dict[Callable[[_Code], Any], Any]


class _Code:
    """The code of a call during its submission. For the only call of a run, pass the record `of_run`."""

    def __init__(
        self, call: Call, search: Search, findings: _Findings, of_run: Reached | None = None
    ) -> None:
        self.fn = call.fn
        self.search = search
        self.roots = [function_in(call.fn), *filter(is_users_function, (*call.args, *call.kwargs.values()))]
        # The run's record also has the functions that are inside arguments.
        if of_run and of_run.functions and of_run.functions[0] is self.roots[0] and not of_run.has_methods:
            self.called = of_run
        else:
            self.called = search.called(self.roots)
        self._found = findings.by_finder

    def find(self, finder: Callable[[_Code], _T]) -> _T:
        """Return the answer of a finder. A loop of submissions asks for it only once."""
        if finder not in self._found:
            self._found[finder] = finder(self)
        found: _T = self._found[finder]
        return found


def _places(code: _Code) -> list[Place]:
    return places_read(code.called.functions)


def _generators(code: _Code) -> dict[str, bool]:
    return seeded_generators_in(code.called, code.search.reached(code.roots))


def _objects(code: _Code) -> list[_State]:
    """Return the seeded generators, the estimators and the dicts among the variables that the calls may change."""
    seeded = seeded_objects_in(code.called)
    generators = [_State(_SHARED, name, partial(pickle.dumps, rng)) for name, rng in seeded.items()]
    changed = [*_models(code), *_overwritten(code)]
    return generators if not changed or _uses_lock(code) else generators + changed


def _overwritten(code: _Code) -> Iterable[_State]:
    """Return the dicts in which each call sets keys and then reads them."""

    def helpers_always_used(fn: FunctionType) -> Iterator[FunctionType]:
        used = (access.value for access in code.search.accesses_of(fn) if access.use.is_unconditional)
        return filter(is_users_function, used)

    functions = code.called.functions
    found: dict[str, _State] = {}
    for fn in walk(functions[:1], helpers_always_used, id):
        for name in {use.name for use in reading_of(fn.__code__).uses if use.scope == "global"}:
            if keys := keys_overwritten(fn, name):
                settings = fn.__globals__.get(name, {})
                if keys := keys & keys_read(functions, name, settings):
                    read = partial(_values_at, settings, keys)
                    # Calls that all write the same value make one change.
                    found[name] = _State(_OVERWRITTEN, name, read, _are_equal, changes=2, is_early=True)
    return found.values()


def _models(code: _Code) -> Iterable[_State]:
    """Return the estimators that the calls may fit."""
    names = code.called.names
    found: dict[str, _State] = {}
    for access in code.called.accesses:
        use, value = access.use, access.value
        kind = type(value)
        if not (hasattr(kind, "set_params") and kind.__dictoffset__):
            continue
        # The code takes it whole and names one of its attributes, as in `svc.C = C`.
        may_set = not use.path and not reading_of(access.fn.__code__).names.isdisjoint(vars(value).copy())
        is_fitted = may_set or not _FITS.isdisjoint(use.path or ())
        model = _State(_REFITTED, use.name, partial(_public_attributes, value), _are_same)
        if is_fitted and use.is_unconditional:
            found[use.name] = model
        elif is_fitted or (names & _FITS and names.isdisjoint(("clone", "deepcopy"))):
            # One call or the program may fit it, which is seen once during the fit and once after it.
            found.setdefault(use.name, model._replace(changes=3))
    return found.values()


def _uses_lock(code: _Code) -> bool:
    return any(hasattr(type(access.value), "acquire") for access in code.called.accesses)


def _public_attributes(estimator: Any) -> list[Any]:
    # Private ones may be caches, which a prediction fills.
    return [value for name, value in vars(estimator).copy().items() if not name.startswith("_")]


def _are_same(before: list[Any], now: list[Any]) -> bool:
    return list(map(id, before)) == list(map(id, now))


def _values_at(settings: dict[Any, Any], keys: set[Any]) -> list[Any]:
    return list(map(settings.get, keys))


def _are_equal(old: list[Any], new: list[Any]) -> bool:
    return not any(was is not now and differ(was, now) for was, now in zip(old, new, strict=True))


class _Suspect:
    """Watches a `_State` during one run. Task threads share it; `_lock` guards the comparison."""

    def __init__(self, state: _State, warn: Callable[[str, str], None]) -> None:
        self.state = state
        self._warn = warn
        self._value = state.read()
        self._changes_left = state.changes
        self._calls = 0
        self._lock = threading.Lock()

    def check(self) -> None:
        self._calls += 1
        is_sampled = self._calls < CHECKED_CALLS or not self._calls % CHECKED_CALLS
        if is_sampled and self._changes_left > 0:
            with self._lock:
                before, self._value = self._value, self.state.read()
                self._changes_left -= not self.state.is_same(before, self._value)
            if self._changes_left <= 0:
                self._warn(self.state.template, self.state.name)
