"""Keeps the runs of a cluster, and frees the results of those that the program no longer references.

An unfinished run is never freed. A finished run keeps its values while a program holds its `Run`, or while another run
that reuses them is unfinished. The remaining runs share one budget, `keep_bytes`. The records of their tasks take up to
half of it, and their values, exceptions and arguments take the rest. The oldest go first. A run can lose its values and keep its
records; when it loses its records, the masters forget it.

The garbage collector can drop a `Run` on any thread, even while that thread holds a lock. So the weak
reference's callback only schedules a sweep, and `Retention` does its work on the cluster's loop.
"""

from __future__ import annotations

import functools
import math
import threading
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, MutableMapping, Sequence
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final

from agentflow._util.system.forks import free_in_children
from agentflow._util.system.garbage import CyclicGarbage
from agentflow.backends.checks import checked_bytes
from agentflow.backends.realtime_backend import RealtimeBackend
from agentflow.backends.worker_spec import Default
from agentflow.cluster.freeing.engine_leftovers import EngineLeftovers, Leftover
from agentflow.cluster.freeing.freed import FIRST_RESTORED, stored_attempts
from agentflow.cluster.freeing.reclaiming import Reclaimer
from agentflow.cluster.runs.run import Run, progress_of
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.cluster.runs.unread_failures import error_to_keep, report_unread
from agentflow.core.control.commands import FIRST_CACHED, AttemptState, ForgetRun
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import RunState
from agentflow.core.nodes.client import Command
from agentflow.core.nodes.messages import growth_of
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.handles import RunOutput
from agentflow.core.scheduling.workflow import calls_in, outline
from agentflow.errors import InvalidConfig, TaskFailed
from agentflow.ids import CLIENT, AttemptId, RunId
from agentflow.objects.base import Key, ObjectStore
from agentflow.objects.sizes import size_bytes

if TYPE_CHECKING:
    from agentflow.remote.homes.home_clients import AttachedRuns


KEPT_BYTES: Final = 64 << 20
KEPT_BYTES_ON_DISK: Final = Default(8 << 30)
"""The default of `keep_bytes` where the nodes are processes, which store values in files."""
KEPT_RUNS: Final = 5_000

MIN_RECORDS_BYTES: Final = KEPT_BYTES // 2
"""Records may take this much under any budget, so that `keep_bytes=0` frees the values and still leaves tables to read."""

RUN_BYTES: Final = 20_000
TASK_BYTES: Final = 1_000
ATTEMPT_BYTES: Final = 600
DEPENDENCY_BYTES: Final = 100
ERROR_BYTES: Final = 1_500
"""What the records take in a client and three masters together, without text, as measured with `tracemalloc`."""

SMALL_RUN_BYTES: Final = 200_000
"""The records of about a hundred tasks."""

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

LAG_SECS: Final = 0.5
"""When to look again at a dropped run that has not finished in the local copy of the tables."""


def checked_limit(field: str, value: Any) -> int:
    """Validate `keep_bytes` or `keep_runs`."""
    limit = checked_bytes(field, value)
    if limit is None:
        raise InvalidConfig(f"{field}=None: give a number; a large one keeps everything", field=field)
    return limit


class RunRegistry(MutableMapping[RunId, Run]):
    """All runs of a cluster by id, holding the `Run` objects weakly.

    A `Run` that was collected is recreated around the same `RunProgress` when it is looked up. Any thread may look
    runs up; `_lock` guards every change.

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
        with self._lock:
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

    def remove_unless_held(self, run_id: RunId) -> RunProgress | None:
        """Remove a run that nothing references, and return its state. No lookup can come in between."""
        with self._lock:
            run = None if self.is_held(run_id) else self.progress(run_id)
            if run is not None:
                del self[run_id]
            return run

    def progress(self, run_id: RunId) -> RunProgress | None:
        """Return the state of a run without recreating its `Run`; None for an unknown id."""
        prototype = self._prototypes.get(run_id)
        return None if prototype is None else progress_of(prototype)

    def all_progress(self) -> list[RunProgress]:
        """Return the states of all runs, without taking a lock."""
        return [progress_of(run) for run in self._prototypes.copy().values()]


def _shallow_copy(run: Run) -> Run:
    copy = Run.__new__(Run)
    copy.__dict__ = vars(run)  # shared, so that attributes set by the user survive too
    return copy


class _Sizes:
    """The sizes of runs, oldest first, and their total. The loop owns it."""

    def __init__(self) -> None:
        self.runs: OrderedDict[RunId, int] = OrderedDict()
        self.total = 0

    def add(self, run_id: RunId, size: int) -> None:
        self.runs[run_id] = size
        self.total += size

    def discard(self, run_id: RunId) -> None:
        self.total -= self.runs.pop(run_id, 0)


class _Records:
    """The unreferenced runs that still have records, and the choice of those that must lose them. The loop owns it.

    Runs are grouped, and the group that takes the most bytes gives up its oldest run. So a series of large maps does
    not displace a few small runs. The newest run of each group stays, whatever its size.
    """

    def __init__(self, max_bytes: float, max_runs: int) -> None:
        self._max_bytes = max_bytes
        self._max_runs = max_runs
        self._groups: defaultdict[str, _Sizes] = defaultdict(_Sizes)
        self._group_of: dict[RunId, _Sizes] = {}

    def __contains__(self, run_id: RunId) -> bool:
        return run_id in self._group_of

    @property
    def total(self) -> int:
        return sum([each.total for each in self._groups.values()])

    def add(self, run_id: RunId, size: int, *, has_own_key: bool) -> None:
        # An idempotency key goes with its run's records, and its work could then be submitted twice.
        name = "keyed" if has_own_key else "small" if size <= SMALL_RUN_BYTES else "large"
        group = self._group_of[run_id] = self._groups[name]
        group.add(run_id, size)

    def discard(self, run_id: RunId) -> None:
        if run_id in self._group_of:
            self._group_of.pop(run_id).discard(run_id)

    def pop_surplus(self) -> Iterator[RunId]:
        """Remove and yield the runs that exceed the limits."""
        if len(self._group_of) >= self._max_runs + FORGET_BATCH:
            for run_id in list(self._group_of)[: len(self._group_of) - self._max_runs]:
                self.discard(run_id)
                yield run_id
        if self.total <= self._max_bytes:
            return
        goal = self._max_bytes - FORGET_BATCH * RUN_BYTES
        while self.total > goal:
            groups = [each for each in self._groups.values() if len(each.runs) > 1]
            group = max(groups, key=lambda each: each.total, default=None)
            if group is None or group.total <= goal / len(self._groups):
                return  # the excess is another group's newest run
            run_id = next(iter(group.runs))
            self.discard(run_id)
            yield run_id


def _records_limit(max_bytes: int, max_runs: int) -> float:
    """Return the bytes that records may take, given `keep_bytes` and `keep_runs`."""
    if max_runs != KEPT_RUNS:
        return math.inf  # the user has chosen how many runs keep their records
    if max_bytes == KEPT_BYTES_ON_DISK:
        return KEPT_BYTES  # that default is sized for a disk, and records are in memory
    return max(MIN_RECORDS_BYTES, max_bytes // 2)


class Retention:
    """Frees the values and tables of unreferenced runs.

    The loop owns its state. Other threads may call only `is_freed`, `has_freed` and `release_calls`, and report a dropped
    run through the queue `_dropped`.

    Parameters
    ----------
    backend : RealtimeBackend
        The cluster.
    max_bytes, max_runs : int
        The `keep_bytes` and `keep_runs` of `Cluster`.
    attached : AttachedRuns, optional
        At a home, the runs that programs hold without having submitted them.

    Attributes
    ----------
    registry : RunRegistry
        The runs.
    reclaimer : Reclaimer
        Returns the memory of the runs that are forgotten.
    has_dropped_tables : bool
        Whether any run has lost its records.
    unread_error : TaskFailed or None
        The first failure that the program had not read by then.
    """

    def __init__(
        self, backend: RealtimeBackend, max_bytes: int, max_runs: int, attached: AttachedRuns | None = None
    ) -> None:
        self.registry = RunRegistry(self._on_drop)
        self._attached = attached
        self._spared: set[RunId] = set()
        """The runs that were due to be freed while another program held them."""
        self.max_bytes = max_bytes
        self.max_runs = max_runs
        self.has_dropped_tables = False
        self.unread_error: TaskFailed | None = None
        self._backend = backend
        self._dropped: deque[RunId] = deque()
        self._released: deque[RunProgress] = deque()
        self._released_bytes: deque[int] = deque()
        """The sizes of the calls that any thread has released since the last sweep."""
        self._is_sweep_scheduled = self._is_awaiting_tables = False
        self._tables: Mapping[RunId, RunState] = {}
        self._values = _Sizes()
        """The unreferenced runs that still have values."""
        self._records = _Records(_records_limit(max_bytes, max_runs), max_runs)
        self._garbage = CyclicGarbage()
        """Freed calls. A workflow and its handles refer to each other, so its arguments wait for the collector."""
        self.reclaimer = Reclaimer()
        self._sources: dict[RunId, set[RunId]] = {}
        """For each unfinished run that takes values from others, those runs."""
        self._needed: Counter[RunId] = Counter()
        """The runs in those sets, each with the number of its sets."""
        self._ended_takers: deque[RunProgress] = deque()
        self._borrowers: dict[AttemptId, set[RunId]] = {}
        """For each value that other runs have taken, those runs."""
        self._orphans: set[AttemptId] = set()
        """Taken values whose own run has been freed."""
        self._freed: dict[RunId, AttemptId] = {}
        """Each freed run, with its last attempt at that time. The values of later retries still exist."""
        self.has_facts = False
        """Whether any run has been observed; see `cache.run_facts`."""
        self._unforgotten: list[RunId] = []
        self._foreign: set[RunId] = set()
        self._leftovers = EngineLeftovers(backend, self._keys_if_unreferenced)
        self._cached: dict[RunId, tuple[set[AttemptId], int]] = {}
        """For each run that uses a cache, the values that it found there at submission, and their size in the store."""

    def exempt(self, run_id: RunId) -> None:
        """Never free a run. It was submitted by another program, which may still hold it."""
        self._foreign.add(run_id)

    def publish_attached(self) -> None:
        """Tell the other programs which of their runs this one holds."""
        if self._attached is not None:
            self._attached.publish(set(filter(self.registry.is_held, self._foreign)))

    def _attached_elsewhere(self) -> set[RunId]:
        try:
            return set() if self._attached is None else self._attached.of_others()
        except OSError:  # as when the process is out of descriptors; a later sweep looks again
            return set(self.registry)

    def add_cached(self, run_id: RunId, attempts: Iterable[AttemptId], size: int) -> None:
        """Count the values that a run took from a cache as its own."""
        self._cached[run_id] = set(attempts), size

    def forget(self, run_id: RunId) -> None:
        """Stop counting a run that was released, and remove it from the registry."""
        if (run := self.registry.pop(run_id, None)) is not None:
            self._garbage.size_bytes += _calls_size(run.flow)
            self._released.append(progress_of(run))
        self._on_drop(run_id)

    def keep_sources(self, run: RunProgress, reused: RunId | None) -> None:
        """Keep the runs whose values `run` takes, until it has finished."""
        sources = run.flow.sources
        self._sources[run.id] = {output.run for output in sources.values()} | ({reused} if reused else set())
        self._needed.update(self._sources[run.id])
        # From here on the run keeps the values that it takes, but not the runs that produced them. Otherwise a loop in
        # which each run takes the result of the previous one would keep them all.
        for task, output in list(sources.items()):
            sources[task] = RunOutput(output.home, output.run, output.task)
        self._sweep_when_done(run)

    def _sweep_when_done(self, taker: RunProgress) -> None:
        def on_done(_: object) -> None:
            self._ended_takers.append(taker)
            self._backend.driver.call_threadsafe(self.sweep)

        taker.when_done().add_done_callback(on_done)

    def _release_sources(self, taker: RunProgress) -> None:
        if not taker.done:  # it has been retried since
            self._sweep_when_done(taker)
            return
        for source in self._sources.pop(taker.id):
            self._dropped.append(source)
            self._needed[source] -= 1
            if not self._needed[source]:
                del self._needed[source]
        self._record_taken_values(taker.id)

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
            self._released_bytes.append(_calls_size(run.flow))
            run.flow = outline(run.flow)

    def _on_drop(self, run_id: RunId) -> None:
        self._dropped.append(run_id)
        if not self._is_sweep_scheduled:
            try:
                self._is_sweep_scheduled = True
                self._backend.driver.call_threadsafe(self._sweep_later)
            except KeyboardInterrupt:
                self._is_sweep_scheduled = False  # or no drop would ever schedule a sweep again
                raise

    def _sweep_later(self) -> None:
        self._backend.driver.call_later(SWEEP_DELAY_SECS, self.sweep)

    def sweep(self) -> None:
        """Account for the runs that were dropped since the last sweep, and free what exceeds the limits."""
        if self._backend.closed:
            return
        self._is_sweep_scheduled = False  # first, so that a run dropped during this sweep schedules another
        self._tables = self._backend.plane().runs
        while self._ended_takers:
            self._release_sources(self._ended_takers.popleft())
        while self._released:
            self._return_taken_values(self._released.popleft())
        needed = self._needed
        attached = functools.cache(self._attached_elsewhere)  # few sweeps need it
        if self._spared:
            self._dropped.extend(self._spared - attached())
            self._spared &= attached()
        self._account_for_dropped(needed)

        def is_in_use(run_id: RunId) -> bool:
            if run_id in attached():
                self._spared.add(run_id)
            return run_id in needed or run_id in self._spared

        # A run that is in use again is skipped. It is counted anew when that use ends.
        if surplus := [each for each in self._records.pop_surplus() if not is_in_use(each)]:
            self._drop_tables(surplus)
        room = self.max_bytes - min(self._records.total, self.max_bytes // 2)
        while self._values.total > room:
            run_id = next(iter(self._values.runs))
            self._values.discard(run_id)
            run = self.registry.progress(run_id)
            if run is not None and not self.registry.is_held(run_id) and not is_in_use(run_id):
                self._free_values(run)
                state = self._tables.get(run_id)
                if (state is not None and state.within) or _calls_size(run.flow) > SMALL_CALLS_BYTES:
                    self.release_calls(run_id)
        while self._released_bytes:
            self._garbage.size_bytes += self._released_bytes.popleft()
        self._garbage.collect_if_due()

    def _account_for_dropped(self, needed: Container[RunId]) -> None:
        postponed, unreferenced, has_foreign = [], [], False
        while self._dropped:
            run_id = self._dropped.popleft()
            has_foreign |= run_id in self._foreign
            run, state = self.registry.progress(run_id), self._tables.get(run_id)
            if run is None:
                self._stop_counting(run_id)
            elif not run.done or self.registry.is_held(run_id) or run_id in needed or run_id in self._foreign:
                continue
            elif state is None or state.left > 0:
                # The local copy of the tables is behind the run, and would report too few bytes.
                postponed.append(run_id)
            else:
                unreferenced.append((run, state))
        if has_foreign:
            self.publish_attached()
        # Sorted, because a list of runs drops its last item first.
        for run, state in sorted(unreferenced, key=lambda each: each[1].submitted_at):
            if run.id not in self._records:
                has_own_key = not self._backend.is_generated(run.key)
                self._records.add(run.id, records_size(state), has_own_key=has_own_key)
            if run.id not in self._values.runs:
                self._values.add(run.id, self._values_size(state) + _calls_size(run.flow))
                if any(each.engine for each in self._backend.plane().workers.values()):
                    self._leftovers.add(run.id)
        self._dropped.extend(postponed)
        if postponed and not self._is_awaiting_tables:
            self._is_awaiting_tables = True
            self._backend.driver.after(LAG_SECS, self._sweep_again)

    def _keys_if_unreferenced(self, run_id: RunId) -> Leftover | None:
        """Return what a run has in the store, unless it was freed or is in use again."""
        state, is_used = self._tables.get(run_id), self.registry.is_held(run_id) or run_id in self._needed
        if state is None or state.left or run_id not in self._values.runs:
            return None
        if is_used:
            self._values.discard(run_id)  # it is counted anew when that use ends
            return None
        own = self._attempts_of(run_id)
        lent = {attempt for attempt in self._borrowers.keys() & own if self._borrowers[attempt]}
        payloads = [("payload", state.payload), *(key for key in side_keys(state) if key[0] == "payload")]
        return Leftover(own, lent.union(set(state.value) - own), payloads)

    def _sweep_again(self) -> None:
        self._is_awaiting_tables = False
        self.sweep()

    def _stop_counting(self, run_id: RunId) -> None:
        self._values.discard(run_id)
        self._records.discard(run_id)
        self._foreign.discard(run_id)
        self._freed.pop(run_id, None)
        self._cached.pop(run_id, None)

    def _attempts_of(self, run_id: RunId) -> set[AttemptId]:
        state = self._tables.get(run_id)
        own = set() if state is None else stored_attempts(state)
        own.update(self._cached.get(run_id, ((), 0))[0])
        return own

    def _values_size(self, state: RunState) -> int:
        if state.id in self._freed:  # it was attached and dropped again
            return sum(row.bytes for row in state.history if not self.is_freed(state.id, row.attempt))
        sizes = [row.bytes for row in state.rows] + [each.completed.totals.bytes for each in state.ranges]
        return sum(sizes) + self._cached.get(state.id, ((), 0))[1]

    def _record_taken_values(self, run_id: RunId) -> None:
        run = self.registry.progress(run_id)
        for attempt in set() if run is None else set(run.attempts) - self._attempts_of(run_id) - {-1}:
            self._borrowers.setdefault(attempt, set()).add(run_id)

    def _free_values(self, run: RunProgress) -> None:
        """Delete a run's values, except those that other runs have taken."""
        run_id = run.id
        own = self._attempts_of(run_id)
        taken = {attempt for attempt in self._borrowers.keys() & own if self._borrowers[attempt]}
        self._orphans |= taken  # first, or `is_freed` on another thread would report them
        self._freed[run_id] = max(filter(FIRST_RESTORED.__gt__, own), default=-1)
        own -= taken
        self._delete(own)
        self._return_taken_values(run)
        if (state := self._tables.get(run_id)) is not None:
            # Deleted without checking that they exist: this runs on the loop, and a query would block during a store outage.
            for key in side_keys(state):
                self._backend.calls.objects.delete(key)

    def _return_taken_values(self, run: RunProgress) -> None:
        """Delete the values of freed runs that only this run still needed."""
        for attempt in self._borrowers.keys() & run.attempts:
            borrowers = self._borrowers[attempt]
            borrowers.discard(run.id)
            if not borrowers:
                del self._borrowers[attempt]
                if attempt in self._orphans:
                    self._orphans.remove(attempt)
                    self._delete({attempt})

    def _delete(self, attempts: set[AttemptId]) -> None:
        self._backend.calls.objects.delete_results(attempts)
        for attempt in attempts if self._cached else ():
            self._backend.calls.objects.delete(("receipt", attempt))
        for attempt in attempts if self.has_facts else ():
            self._backend.calls.objects.delete(("facts", attempt))

    def _drop_tables(self, surplus: list[RunId]) -> None:
        runs, removed = [], list(map(self.registry.remove_unless_held, surplus))
        self.unread_error = self.unread_error or error_to_keep(filter(None, removed))
        report_unread(filter(None, removed))
        for run in removed:
            if run is not None:
                self._free_values(run)
                self._backend.calls.objects.delete(("payload", run.key))
                if self.has_facts:
                    self._backend.calls.objects.delete(("facts", run.key))
                self._garbage.size_bytes += _calls_size(run.flow)
                self.reclaimer.note_forgotten(run)
                self._stop_counting(run.id)
                runs.append(run.id)
                self.has_dropped_tables = True
        again, self._unforgotten = self._unforgotten, []
        for run_id in runs + again:
            on_reply = functools.partial(self._on_forgotten, run_id)
            self._backend.ask(CLIENT, Command(ForgetRun(run_id), FORGET_SECS, is_small=True), on_reply)

    def _on_forgotten(self, run_id: RunId, reply: Any, final: bool) -> None:
        if isinstance(reply, Exception):
            self._unforgotten.append(run_id)


def exclusive_attempts(plane: Plane, runs: Sequence[RunState]) -> list[set[AttemptId]]:
    """Return for each of these runs the attempts whose values it produced or took, and that no run outside them needs."""
    ids = {run.id for run in runs}
    made = list(map(stored_attempts, runs))
    own = set[AttemptId]().union(*made)
    taken = {value for run in runs for value in run.value if value not in own and value >= 0}
    for other in plane.tables.sharers(ids):
        if other.id not in ids:
            own.difference_update(other.value)
    # The sources come first, since they usually still have all that was taken, and the search can then stop.
    sources = map(plane.runs.get, {source for run in runs for source, _ in run.borrowed.values()})
    for other in chain(filter(None, sources), plane.runs.values()):
        if not taken:
            break
        if other.id not in ids:
            taken.difference_update(other.value, other.finished_attempts())
    own |= taken
    if len(runs) == 1:
        return [own]
    return [own & attempts.union(run.value) for run, attempts in zip(runs, made, strict=True)]


def delete_stored(
    objects: ObjectStore, state: RunState, attempts: set[AttemptId], *, has_cache: bool = False
) -> None:
    """Delete the values of these attempts of a run, then its exceptions and calls."""
    # Another program may have submitted the run with a cache.
    has_receipts = has_cache or any(("receipt", each) in objects for each in islice(attempts, 8))
    has_facts = ("facts", state.payload) in objects
    objects.delete_results(attempts)
    for attempt in attempts if has_facts or has_receipts else ():
        if has_facts:
            objects.delete(("facts", attempt))
        if has_receipts:
            objects.delete(("receipt", attempt))
    for key in (*side_keys(state), ("facts", state.payload), ("payload", state.payload)):
        objects.delete(key)


def side_keys(state: RunState) -> Iterator[Key]:
    """Yield the keys of the exceptions and returned workflows that a run's attempts may have stored."""
    for _, _, attempt in state.within:
        yield "payload", growth_of(attempt)
    completed = AttemptState.COMPLETED
    for row in state.rows:
        if row.state != completed:  # it may have stored either, and then been lost or cancelled
            yield "error", row.attempt
            yield "payload", growth_of(row.attempt)


def records_size(state: RunState) -> int:
    """Estimate the memory that a run takes apart from its values and arguments."""
    size = RUN_BYTES + TASK_BYTES * len(state.ids) + DEPENDENCY_BYTES * sum(map(len, state.dependencies))
    text = 0
    for row in state.rows:
        text += len(row.stdout)
        if row.error is not None:
            size += ERROR_BYTES
            text += len(row.error.message) + len(row.error.traceback)
    # Text is in the tables, in the snapshot of each master, and in a log that grows to twice a snapshot.
    return size + ATTEMPT_BYTES * len(state.history) + 6 * text


def _calls_size(flow: Workflow) -> int:
    """Estimate the bytes held by the arguments and closures of a workflow's calls, and by its rows."""
    every = calls_in(flow)
    sample = list(every[:SAMPLED_CALLS] if type(every) is CallColumns else islice(every, SAMPLED_CALLS))
    held = [(call.args, call.kwargs, list(_closure_values(call.fn))) for call in sample]
    calls = sum(map(size_bytes, held)) * len(every) // len(sample) if sample else 0
    return calls + sum(map(size_bytes, flow.rows.values()))


def _closure_values(fn: Any) -> Iterable[Any]:
    cells = getattr(fn, "__closure__", None)
    for cell in cells if type(cells) is tuple else ():
        try:
            yield cell.cell_contents
        except ValueError:  # the variable is unbound
            continue
