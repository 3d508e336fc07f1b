"""Keeps the runs of a cluster, and frees the results of those that the program no longer references.

An unfinished run is never freed. A finished run keeps its values while the program holds its `Run`, or while another run
that reuses them is unfinished. Of the remaining runs, the newest keep their values up to `keep_bytes`, and the newest
`keep_runs` keep their tables.

The garbage collector can drop a `Run` on any thread, even while that thread holds a lock. So the weak
reference's callback only schedules a sweep, and `Retention` does its work on the cluster's loop.
"""

from __future__ import annotations

import functools
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping
from itertools import islice
from typing import Any, Final

from agentflow._util.forks import free_in_children
from agentflow.cluster.run import Run, progress_of
from agentflow.cluster.run_progress import RunProgress
from agentflow.core.control.commands import FIRST_CACHED, ForgetRun
from agentflow.core.control.runs import RunState
from agentflow.core.nodes.client import Command
from agentflow.core.nodes.messages import growth_of
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.handles import RunOutput
from agentflow.core.scheduling.workflow import outline
from agentflow.deploy.checks import checked_bytes
from agentflow.deploy.realtime_backend import RealtimeBackend
from agentflow.errors import InvalidConfig
from agentflow.ids import CLIENT, AttemptId, RunId
from agentflow.objects.sizes import size_bytes

__all__ = ["KEPT_BYTES", "KEPT_BYTES_ON_DISK", "KEPT_RUNS", "Retention", "RunRegistry", "checked_limit"]

KEPT_BYTES: Final = 32 << 20
KEPT_BYTES_ON_DISK: Final = 8 << 30
"""The default of `keep_bytes` where the nodes are processes, which store values in files."""
KEPT_RUNS: Final = 5_000

SMALL_CALLS_BYTES: Final = 4096
"""Calls whose arguments are at most this large outlive their values, so that the values can be recomputed."""

SAMPLED_CALLS: Final = 64
"""The number of calls from which the size of a workflow's arguments is estimated."""

FORGET_BATCH: Final = 64
"""Tables are dropped for this many runs at once, which takes a single log entry."""

FORGET_SECS: Final = 30.0
"""The timeout for dropping a run's tables. After a timeout, the request is repeated with the next batch."""

SWEEP_DELAY_SECS: Final = 0.005
"""Runs that are dropped within this time share one sweep."""


def checked_limit(field: str, value: Any) -> int:
    """Validate `keep_bytes` or `keep_runs`."""
    limit = checked_bytes(field, value)
    if limit is None:
        raise InvalidConfig(f"{field}=None: give a number; a large one keeps everything", field=field)
    return limit


class RunRegistry(MutableMapping[RunId, Run]):
    """All runs of a cluster by id, holding the `Run` objects weakly.

    A `Run` that was collected is recreated around the same `RunProgress` when it is looked up.

    Parameters
    ----------
    on_drop : callable, optional
        Called with the id of a run that was collected. It runs on any thread and must not take a lock. Without it, the
        runs are held strongly.
    """

    def __init__(self, on_drop: Callable[[RunId], None] | None = None) -> None:
        self._on_drop = on_drop
        self._prototypes: dict[RunId, Run] = {}
        """A copy of each run, which takes its place once it has been collected."""
        self._held: dict[RunId, weakref.ref[Run]] = {}
        self._lock = free_in_children(threading.RLock())  # reentrant: a collection in here may run any code

    def __setitem__(self, run_id: RunId, run: Run) -> None:
        self._prototypes[run_id] = run if self._on_drop is None else _shallow_copy(run)
        self._held[run_id] = weakref.ref(run, functools.partial(self._dropped, run_id))

    def __getitem__(self, run_id: RunId) -> Run:
        with self._lock:
            run = self._held[run_id]()
            if run is None:
                run = self[run_id] = self._prototypes[run_id]
            return run

    def __delitem__(self, run_id: RunId) -> None:
        with self._lock:
            del self._prototypes[run_id], self._held[run_id]

    def __iter__(self) -> Iterator[RunId]:
        return iter(list(self._prototypes))

    def __len__(self) -> int:
        return len(self._prototypes)

    def __contains__(self, run_id: object) -> bool:
        return run_id in self._prototypes

    def _dropped(self, run_id: RunId, _: weakref.ref[Run]) -> None:
        if self._on_drop is not None:
            self._on_drop(run_id)

    def is_held(self, run_id: RunId) -> bool:
        """Return whether anything references the run."""
        held = self._held.get(run_id)
        return held is not None and held() is not None

    def progress(self, run_id: RunId) -> RunProgress | None:
        """Return the state of a run without recreating its `Run`; None for an unknown id."""
        prototype = self._prototypes.get(run_id)
        return None if prototype is None else progress_of(prototype)


def _shallow_copy(run: Run) -> Run:
    copy = Run.__new__(Run)
    copy.__dict__ = vars(run)  # shared, so that attributes set by the user survive too
    return copy


class Retention:
    """Frees the values and tables of unreferenced runs.

    Parameters
    ----------
    backend : RealtimeBackend
        The cluster.
    max_bytes, max_runs : int
        The `keep_bytes` and `keep_runs` of `Cluster`.

    Attributes
    ----------
    registry : RunRegistry
        The runs.
    """

    def __init__(self, backend: RealtimeBackend, max_bytes: int, max_runs: int) -> None:
        self.registry = RunRegistry(self._on_drop)
        self.max_bytes = max_bytes
        self._max_runs = max_runs
        self._backend = backend
        self._dropped: deque[RunId] = deque()
        self._is_sweep_scheduled = False
        self._tables: Mapping[RunId, RunState] = {}
        self._bytes = 0
        self._sizes: dict[RunId, int] = {}
        """The unreferenced runs that still have values, oldest first."""
        self._unreferenced: dict[RunId, None] = {}
        """The unreferenced runs that still have tables, oldest first."""
        self._sources: dict[RunId, set[RunId]] = {}
        """For each unfinished run that takes values from others, those runs."""
        self._borrowers: dict[AttemptId, set[RunId]] = {}
        """For each value that other runs have taken, those runs."""
        self._orphans: set[AttemptId] = set()
        """Taken values whose own run has been freed."""
        self._freed: dict[RunId, AttemptId] = {}
        """Each freed run, with its last attempt at that time. The values of later retries still exist."""
        self._unforgotten: list[RunId] = []
        self._foreign: set[RunId] = set()
        self._cached: dict[RunId, tuple[set[AttemptId], int]] = {}
        """For each run that uses a cache, the values that it found there at submission, and their size in the store."""

    def exempt(self, run_id: RunId) -> None:
        """Never free a run. It was submitted by another program, which may still hold it."""
        self._foreign.add(run_id)

    def add_cached(self, run_id: RunId, attempts: Iterable[AttemptId], size: int) -> None:
        """Count the values that a run took from a cache as its own."""
        self._cached[run_id] = set(attempts), size

    def forget(self, run_id: RunId) -> None:
        """Drop the record of `add_cached` for a run that was released."""
        self._cached.pop(run_id, None)

    def keep_sources(self, run: RunProgress, reused: RunId | None) -> None:
        """Keep the runs whose values `run` takes, until it has finished."""
        sources = run.flow.sources
        self._sources[run.id] = {output.run for output in sources.values()} | ({reused} if reused else set())
        # From here on the run keeps the values that it takes, but not the runs that produced them. Otherwise a loop in
        # which each run takes the result of the previous one would keep them all.
        for task, output in list(sources.items()):
            sources[task] = RunOutput(output.home, output.run, output.task)
        run.when_done().add_done_callback(lambda _: self._backend.driver.call_threadsafe(self.sweep))

    def is_freed(self, run_id: RunId, attempt: AttemptId) -> bool:
        """Return whether the value of an attempt was freed."""
        if attempt >= FIRST_CACHED:
            return run_id in self._freed and attempt not in self._orphans
        return attempt <= self._freed.get(run_id, -1) and attempt not in self._orphans

    def has_freed(self, run_id: RunId) -> bool:
        """Return whether the values of a run were ever freed."""
        return run_id in self._freed

    def release_calls(self, run_id: RunId) -> None:
        """Delete the functions and arguments of a finished run, but not its values or tables."""
        run = self.registry.progress(run_id)
        if run is not None:
            self._backend.calls.objects.delete(("payload", run.key))
            run.flow = outline(run.flow)

    def _on_drop(self, run_id: RunId) -> None:
        self._dropped.append(run_id)
        if not self._is_sweep_scheduled:
            self._is_sweep_scheduled = True
            self._backend.driver.call_threadsafe(self._sweep_later)

    def _sweep_later(self) -> None:
        self._backend.driver.call_later(SWEEP_DELAY_SECS, self.sweep)

    def sweep(self) -> None:
        """Account for the runs that were dropped since the last sweep, and free what exceeds the limits."""
        if self._backend.closed:
            return
        self._is_sweep_scheduled = False  # first, so that a run dropped during this sweep schedules another
        self._tables = self._backend.plane().runs
        for run_id in [each for each in self._sources if self._is_done(each)]:
            self._dropped.extend(self._sources.pop(run_id))
            self._record_taken_values(run_id)
        self._account_for_dropped()
        registry = self.registry
        while self._bytes > self.max_bytes:
            run_id = next(iter(self._sizes))
            self._bytes -= self._sizes.pop(run_id)
            if not registry.is_held(run_id):
                self._free(run_id)
        if len(self._unreferenced) >= self._max_runs + FORGET_BATCH:
            oldest = list(self._unreferenced)[: len(self._unreferenced) - self._max_runs]
            for run_id in oldest:
                del self._unreferenced[run_id]
            self._drop_tables([each for each in oldest if each in registry and not registry.is_held(each)])

    def _account_for_dropped(self) -> None:
        needed = set().union(*self._sources.values()) if self._sources else ()
        postponed = []
        while self._dropped:
            run_id = self._dropped.popleft()
            if run_id not in self.registry or not self._is_done(run_id):
                continue
            state = self._tables.get(run_id)
            if state is None or state.left > 0:
                # The local copy of the tables is behind the run, and would report too few bytes.
                postponed.append(run_id)
            elif not (self.registry.is_held(run_id) or run_id in needed or run_id in self._foreign):
                self._unreferenced.setdefault(run_id)
                if run_id not in self._sizes:
                    self._sizes[run_id] = size = self._size_of(state)
                    self._bytes += size
        self._dropped.extend(postponed)

    def _is_done(self, run_id: RunId) -> bool:
        run = self.registry.progress(run_id)
        return run is None or run.done

    def _attempts_of(self, run_id: RunId) -> set[AttemptId]:
        state = self._tables.get(run_id)
        own = set() if state is None else {row.attempt for row in state.history}
        return own.union(self._cached.get(run_id, ((), 0))[0])

    def _size_of(self, state: RunState) -> int:
        run = self.registry.progress(state.id)
        # A run that was freed, attached and dropped again is counted without the values that it lost.
        values = sum(row.bytes for row in state.history if not self.is_freed(state.id, row.attempt))
        if state.id not in self._freed:
            values += self._cached.get(state.id, ((), 0))[1]
        return values + (0 if run is None else _calls_size(run.flow))

    def _record_taken_values(self, run_id: RunId) -> None:
        run = self.registry.progress(run_id)
        for attempt in set() if run is None else set(run.attempts) - self._attempts_of(run_id) - {-1}:
            self._borrowers.setdefault(attempt, set()).add(run_id)

    def _free(self, run_id: RunId) -> None:
        """Delete a run's values, except those that other runs have taken, and its calls if they are large."""
        run = self.registry.progress(run_id)
        if run is None:
            return
        own = self._attempts_of(run_id)
        self._freed[run_id] = max((each for each in own if each < FIRST_CACHED), default=-1)
        for attempt in own:
            if self._borrowers.get(attempt):
                self._orphans.add(attempt)
            else:
                self._delete(attempt)
        for attempt in set(run.attempts) & self._borrowers.keys():
            borrowers = self._borrowers[attempt]
            borrowers.discard(run_id)
            if not borrowers:
                del self._borrowers[attempt]
                if attempt in self._orphans:
                    self._orphans.remove(attempt)
                    self._delete(attempt)
        # Deleted without checking that they exist: this runs on the loop, and a query would block during a store outage.
        for attempt in own:
            self._backend.calls.objects.delete(("payload", growth_of(attempt)))
        state = self._tables.get(run_id)
        if (state is not None and state.within) or _calls_size(run.flow) > SMALL_CALLS_BYTES:
            self.release_calls(run_id)

    def _delete(self, attempt: AttemptId) -> None:
        for kind in ("value", "error", "receipt") if self._cached else ("value", "error"):
            self._backend.calls.objects.delete((kind, attempt))

    def _drop_tables(self, runs: list[RunId]) -> None:
        for run_id in runs:
            self._bytes -= self._sizes.pop(run_id, 0)
            self._free(run_id)
            self._backend.calls.objects.delete(("payload", self.registry[run_id].key))
            self._freed.pop(run_id, None)
            self.forget(run_id)
            del self.registry[run_id]
        again, self._unforgotten = self._unforgotten, []
        for run_id in runs + again:
            on_reply = functools.partial(self._on_forgotten, run_id)
            self._backend.ask(CLIENT, Command(ForgetRun(run_id), FORGET_SECS), on_reply)

    def _on_forgotten(self, run_id: RunId, reply: Any, final: bool) -> None:
        if isinstance(reply, Exception):
            self._unforgotten.append(run_id)


def _calls_size(flow: Workflow) -> int:
    """Estimate the bytes held by the arguments and closures of a workflow's calls, and by its rows."""
    sample = list(islice(flow.calls.values(), SAMPLED_CALLS))
    held = [(call.args, call.kwargs, list(_closure_values(call.fn))) for call in sample]
    calls = sum(map(size_bytes, held)) * len(flow.calls) // len(sample) if sample else 0
    return calls + sum(map(size_bytes, flow.rows.values()))


def _closure_values(fn: Any) -> Iterable[Any]:
    cells = getattr(fn, "__closure__", None)
    for cell in cells if type(cells) is tuple else ():
        try:
            yield cell.cell_contents
        except ValueError:  # the variable is unbound
            continue
