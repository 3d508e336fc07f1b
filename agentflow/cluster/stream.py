"""Implements `Cluster.imap`: submits the items of an iterable in batches, and yields the results in order.

Invariant: at most `size` items have been read from the source whose results have not been delivered.

Each batch is a run, which is released as soon as its last result has been delivered. So the masters, the object store
and the list of runs hold no more than the buffer, and this process's trace only the latest items.
Everything but reading the source happens on the consumer's thread.
"""

from __future__ import annotations

import logging
import math
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from agentflow._util import validate
from agentflow._util.forks import ForkGuard, free_in_children
from agentflow._util.garbage import collection_watcher
from agentflow._util.short_tracebacks import ends_at_caller
from agentflow._util.text import plural, short_repr
from agentflow.cluster.as_executor import AHEAD_SECS, ROUND_TRIPS, count_slots
from agentflow.cluster.read_ahead import ReadAhead
from agentflow.cluster.results import ResultReader, wait_for
from agentflow.cluster.run import Run, progress_of
from agentflow.cluster.run_manager import RunManager
from agentflow.cluster.submit import check_iterables, map_flow
from agentflow.core.control.runs import SETTLED
from agentflow.core.scheduling.call_limits import checked_concurrency
from agentflow.core.scheduling.task_options import GivenOptions, name_of
from agentflow.deploy.backend import Backend
from agentflow.errors import AgentflowError, InvalidConfig, NoQuorum, Refused, Unknown, Unpicklable
from agentflow.execution.batches import as_yielded
from agentflow.execution.cache.keys import Repeats
from agentflow.execution.slot_lending import lending

__all__ = ["Stream", "start_stream"]

_log = logging.getLogger("agentflow")

MIN_SIZE: Final = 16
MAX_SIZE: Final = 4096
ITEMS_PER_SLOT: Final = 4
"""Without `buffersize=`, the buffer holds `ITEMS_PER_SLOT` items per slot, and at least `MIN_SIZE`.

It doubles, up to `MAX_SIZE`, while it is emptied in less than `AHEAD_SECS` or `ROUND_TRIPS` submissions take.
"""

MAX_ROUND_TRIP_SECS: Final = 0.25
"""A submission counts as at most this long. Pickling large items takes time too, and must not enlarge the buffer much."""

LINGER_SECS: Final = 0.001
"""Half a buffer is submitted at once, and so are the last items. Fewer wait for this time, or a submission's if that is
longer, multiplied by the square of the number of open batches. That bounds the number even if the source is slow."""

READ_SECS: Final = 0.005
"""How long to wait for the source's thread before going on with the items that it has read."""

EVENTS_PER_ITEM: Final = 16
"""The trace is trimmed after every `trace_limit / EVENTS_PER_ITEM` items, to the events of that many items.

One event can list thousands of tasks, so the limit on events alone would let a stream fill gigabytes.
"""

COUNTED_ITEMS: Final = 100_000
"""A cache finds this many items by their value alone, and later ones only at the same position."""

OUTAGE_SECS: Final = 60.0
RETRY_SECS: Final = 0.25
"""A batch after the first is submitted again at this interval, for up to `OUTAGE_SECS`, while there is no leader."""


def start_stream(
    runs: RunManager,
    fn: Callable[..., Any],
    iterables: Sequence[Iterable[Any]],
    size: int | None,
    options: dict[str, Any],
) -> Stream:
    """Check the arguments of `imap`, submit the first items, and return the iterator."""
    if size is not None:
        if not hasattr(size, "__index__"):
            raise TypeError(f"buffersize must be an integer or None, not {short_repr(size)}")
        size = validate.integer("buffersize", size, minimum=1)
    check_iterables(iterables)
    map_flow(fn, [()] * max(1, len(iterables)), None, options)  # raises if the calls would be invalid
    runs.backend.check_can_wait()
    buffer = _Buffer(runs, fn, iterables, size, options)
    buffer.start()
    return Stream(name_of(fn), buffer)


class Stream(Iterator[Any]):
    """The iterator that `Cluster.imap` returns. Closing or dropping it cancels the calls that have not finished."""

    def __init__(self, name: str, buffer: _Buffer) -> None:
        self._name = name
        self._buffer = buffer
        weakref.finalize(self, buffer.abandon, collection_watcher())

    @ends_at_caller
    def __next__(self) -> Any:
        return self._buffer.next_result()

    def close(self) -> None:
        """Stop reading items, cancel the unfinished calls, and discard the results that were not read."""
        self._buffer.close()

    def __repr__(self) -> str:
        return f"<imap {self._name}: {plural(self._buffer.delivered, 'result')} read>"


class _Batch:
    """Consecutive items that were submitted as one run, and the position of the next one to deliver."""

    def __init__(self, runs: RunManager, run: Run) -> None:
        self.run = run
        self.progress = progress_of(run)
        self.reader = ResultReader(runs, self.progress, range(len(self.progress.submitted)))
        self.at = 0
        self.is_watched = False

    def is_ready(self) -> bool:
        return self.progress.done or self.progress.states[self.at] in SETTLED


class _TraceTrimmer:
    """Keeps this process's trace from growing with a stream; see `EVENTS_PER_ITEM`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._trace = trace = backend.deployment.host.trace
        self._interval = math.inf if trace.limit is None else trace.limit / EVENTS_PER_ITEM
        self._delivered = 0
        self._first_kept = 0

    def note(self, delivered: int) -> None:
        """Trim the trace if enough results have been delivered since the last time."""
        if delivered - self._delivered >= self._interval:
            self._delivered = delivered
            self._backend.read(self._trim)

    def _trim(self) -> None:
        self._trace.forget(keep=self._trace.next - self._first_kept)
        self._first_kept = self._trace.next


class _Buffer:
    """The state of a stream. It does not reference the `Stream`, so it can clean up when that is dropped."""

    def __init__(
        self,
        runs: RunManager,
        fn: Callable[..., Any],
        iterables: Sequence[Iterable[Any]],
        buffersize: int | None,
        options: dict[str, Any],
    ) -> None:
        self.delivered = 0
        self._runs = runs
        self._backend = backend = runs.backend
        self._fn = fn
        self._options = options
        self._repeats = Repeats(COUNTED_ITEMS)
        concurrency = GivenOptions(options, fn).given.get("concurrency")
        self._concurrency = 1 if concurrency is None else checked_concurrency(concurrency)
        self._is_adaptive = buffersize is None
        self._size = buffersize or self._least_size()
        self._allowed = 0
        self._lap = (0, backend.clock())
        """The number of delivered results and the time when the size was last reconsidered."""
        self._batches: deque[_Batch | AgentflowError] = deque()
        """The undelivered items in order. An error stands for one item that could not be submitted."""
        self._spent: list[Run] = []
        self._trimmer = _TraceTrimmer(backend)
        self._is_closed = False
        self._submitted_at: float | None = None
        self._round_trip_secs = 0.0
        self._fork_guard = ForkGuard("the iterator of imap", "call imap on a cluster that was opened there")
        self._turn = free_in_children(threading.RLock())
        self._changed = free_in_children(threading.Condition())
        rows = zip(*iterables, strict=False)
        items = as_yielded(rows, is_lazy=True)
        # A database cursor may be bound to this thread, and a simulation must not depend on the timing of threads.
        is_direct = (
            items is rows or backend.moves_time or any(hasattr(each, "fetchone") for each in iterables)
        )
        self._source = ReadAhead(items, self._changed, None if is_direct else lambda: backend.closed)

    def start(self) -> None:
        """Submit the first items."""
        try:
            self._refill()
        except BaseException:
            self.close()
            raise

    def next_result(self) -> Any:
        """Return the next result or raise its error, after which the stream continues. Any other error closes it."""
        self._fork_guard.check()
        with self._turn:
            try:
                head = self._wait_for_head()
            except BaseException:
                self.close()
                raise
            try:
                if isinstance(head, AgentflowError):
                    raise self._batches.popleft()  # type: ignore[misc]
                head.at += 1
                if head.at == len(head.progress.submitted):
                    self._batches.popleft()
                    self._spent.append(head.run)
                return head.reader.read(head.at - 1)
            except AgentflowError as error:
                error.add_note(f"This was item {self.delivered:,} of imap, counting from 0.")
                raise
            finally:
                self.delivered += 1
                is_spent = isinstance(head, _Batch) and head.at == len(head.progress.submitted)
                if is_spent or self._is_refill_due():
                    self._top_up(is_spent)

    # --- Waiting --------------------------------------------------------------------------------------------

    def _wait_for_head(self) -> _Batch | AgentflowError:
        source = self._source
        while not self._is_closed:
            head = self._batches[0] if self._batches else None
            if isinstance(head, AgentflowError):
                return head
            if head is not None and head.is_ready():
                if head.progress.lost is not None and head.progress.states[head.at] not in SETTLED:
                    raise head.progress.lost
                return head
            if head is None and source.has_ended and not source.items:
                raise StopIteration if source.error is None else source.error
            self._backend.check_open()
            self._allow()
            if self._is_due(len(source.items)):
                self._submit_items()
            elif head is not None or not source.has_ended:
                self._wait(head)
        raise StopIteration

    def _wait(self, head: _Batch | None) -> None:
        """Wait until the head is ready, or the source has something to submit."""
        backend, source = self._backend, self._source
        timeout = self._linger_left() if source.items else None
        if head is not None and timeout is None and backend.moves_time:
            wait_for(head.progress, head.is_ready, None, f"item {self.delivered:,} of imap")
            return

        def has_changed() -> bool:
            if self._is_closed or (
                source.items and (timeout is None or self._is_full_batch(len(source.items)))
            ):
                return True
            return source.has_ended or backend.closed if head is None else not head.is_watched

        if head is not None and not head.is_watched:
            seen = len(head.progress.settled)
            if head.is_ready():
                return
            head.is_watched = True
            head.progress.when_changed(seen).add_done_callback(lambda _: self._wake(head))
        with lending(backend.calls, "the source of imap" if head is None else head.run.id):
            backend.wait(self._changed, has_changed, timeout)

    def _wake(self, batch: _Batch) -> None:
        with self._changed:
            batch.is_watched = False
            self._changed.notify_all()

    # --- Submitting -----------------------------------------------------------------------------------------

    def _is_refill_due(self) -> bool:
        source = self._source
        return self._is_due(len(source.items) + (0 if source.has_ended else self._free()))

    def _is_due(self, count: int) -> bool:
        """Return whether this many items should be submitted without waiting for more."""
        return count > 0 and (self._is_full_batch(count) or not self._linger_left())

    def _is_full_batch(self, count: int) -> bool:
        return 2 * count >= self._size or self._source.has_ended

    def _free(self) -> int:
        return self.delivered + self._size - self._allowed

    def _linger_left(self) -> float:
        if self._submitted_at is None:
            return 0.0
        secs = max(LINGER_SECS, self._round_trip_secs) * len(self._batches) ** 2
        left = self._submitted_at + secs - self._backend.clock()
        return left if left > LINGER_SECS / 10 else 0.0

    def _top_up(self, is_spent: bool) -> None:
        """Release and refill between two results. An error is raised after the results that precede it."""
        try:
            if is_spent:
                self._release_spent()
                self._trimmer.note(self.delivered)
            if self._is_refill_due():
                self._refill()
        except AgentflowError as error:
            self._source.stop()
            self._source.error = error
        except BaseException:
            self.close()
            raise

    def _refill(self) -> None:
        self._allow()
        if self._source.items:
            self._submit_items()

    def _allow(self) -> None:
        """Let the source fill the buffer. One that is keeping up gets a moment to do so."""
        source = self._source
        if self._is_adaptive and self.delivered - self._lap[0] >= self._size:
            self._adapt_size()
        if (free := self._free()) > 0 and not source.has_ended:
            is_keeping_up = not source.room
            self._allowed += free
            source.allow(free)
            if is_keeping_up:
                self._backend.wait(self._changed, lambda: source.has_ended or not source.room, READ_SECS)

    def _adapt_size(self) -> None:
        now = self._backend.clock()
        secs, self._lap = now - self._lap[1], (self.delivered, now)
        ahead_secs = max(AHEAD_SECS, ROUND_TRIPS * self._round_trip_secs)
        if secs < ahead_secs:
            self._size = max(self._size, min(2 * self._size, MAX_SIZE))
        else:
            self._size = max(self._least_size(), self._size // 2 if secs > 4 * ahead_secs else self._size)

    def _least_size(self) -> int:
        backend = self._backend
        slots = backend.read(lambda: count_slots(backend, None))
        # Half of the buffer is refilled at a time, so it must hold twice what runs at once.
        shared = 2 * min(self._concurrency * slots, max(self._concurrency, MAX_SIZE // 2))
        return max(MIN_SIZE, ITEMS_PER_SLOT * slots, shared)

    def _submit_items(self) -> None:
        with self._changed:
            items, self._source.items = self._source.items, []
        began = self._backend.clock()
        self._submit(items)
        self._submitted_at = self._backend.clock()
        # A moving average over about four submissions.
        self._round_trip_secs += (
            min(self._submitted_at - began, MAX_ROUND_TRIP_SECS) - self._round_trip_secs
        ) / 4

    def _submit(self, items: list[tuple[Any, ...]]) -> None:
        """Submit items as one batch. If that is refused because of an item, isolate the item."""
        try:
            self._batches.append(_Batch(self._runs, self._submit_run(items)))
        except (Unpicklable, InvalidConfig) as error:
            if len(items) == 1:
                self._batches.append(error)
            else:
                self._submit(items[: len(items) // 2])
                self._submit(items[len(items) // 2 :])

    def _submit_run(self, items: list[tuple[Any, ...]]) -> Run:
        backend, key, columns = self._backend, None, list(zip(*items, strict=True))
        deadline = backend.clock() + OUTAGE_SECS
        while True:
            try:
                return self._runs.submit_map(self._fn, columns, self._options, key, self._repeats)
            except (NoQuorum, Unknown) as error:
                if self._submitted_at is None or backend.clock() > deadline:
                    raise
                key = getattr(error, "key", key)
                backend.wait(None, lambda: backend.closed, RETRY_SECS)

    # --- Cleaning up ----------------------------------------------------------------------------------------

    def _release_spent(self) -> None:
        """Cancel and release the runs that are no longer needed. Those that remain are tried again with the next."""
        while self._spent and not self._backend.closed:
            run = self._spent[-1]
            try:
                if not run.done:
                    self._runs.cancel(run.id)
                self._runs.forget(run.id)
            except AgentflowError as error:
                _log.info("imap could not release %s: %s", run.id, error)
                return
            self._spent.pop()

    def close(self) -> None:
        """Stop the source, and cancel and release all batches. A consumer that waits in another thread gets no more."""
        self._is_closed = True
        self._source.stop()
        with self._turn:
            self._spent += [each.run for each in self._batches if isinstance(each, _Batch)]
            self._batches.clear()
            self._release_spent()

    def abandon(self, is_collecting: Callable[[], bool]) -> None:
        """Close a stream that was dropped.

        The garbage collector may run this on any thread and while any lock is held, where it must not wait. A simulation
        leaves the calls running then, since its trace must not depend on the collector.
        """
        backend = self._backend
        if not self._fork_guard.is_here or backend.closed:
            return
        if not (is_collecting() or backend.is_moving) and self._can_wait():
            self.close()
        elif not backend.moves_time:
            threading.Thread(target=self.close, name="agentflow imap", daemon=True).start()

    def _can_wait(self) -> bool:
        try:
            self._backend.check_can_wait()
        except Refused:
            return False
        return True
