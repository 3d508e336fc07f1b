"""Implements `Cluster.imap`: submits the items of an iterable in batches, and yields their results.

Invariant: at most `size` items have been read from the source whose results have not been delivered.

Each batch is a run, which is released as soon as its last result has been delivered. So the masters, the object store
and the list of runs hold no more than the buffer.
Everything but reading the source happens on the consumer's thread.
"""

from __future__ import annotations

import logging
import math
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, TypeAlias

from agentflow._util import validate
from agentflow._util.result_type import Result_co
from agentflow._util.short_tracebacks import ends_at_caller
from agentflow._util.system.forks import ForkGuard, free_in_children
from agentflow._util.system.garbage import CollectionWatcher
from agentflow._util.text import plural, short_repr
from agentflow.cluster.runs.like_futures import WENT_TO_FUNCTION, exception_behind, went_to_function
from agentflow.cluster.runs.run import Run
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.streams.call_window import WindowEntry
from agentflow.cluster.streams.feeder import Batch, Feeder
from agentflow.cluster.streams.read_ahead import ReadAhead
from agentflow.cluster.streams.thread_bound import is_bound_to_thread
from agentflow.cluster.submitting.slot_shortage import count_slots
from agentflow.cluster.submitting.submit import check_iterables, map_flow, warn_of_zipped_constant
from agentflow.core.scheduling.batch_sizes import batch_size_of
from agentflow.core.scheduling.call_limits import calls_at_once
from agentflow.core.scheduling.map_items import length_of
from agentflow.core.scheduling.returned_exceptions import pop_return_exceptions
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.task_options import options_of_map
from agentflow.errors import AgentflowError, InvalidConfig, Refused, TaskFailed, UpstreamFailed
from agentflow.execution.submission.batches import as_yielded
from agentflow.execution.submission.repeats import Repeats
from agentflow.observe.waiting import JobCounts

_log = logging.getLogger("agentflow")

MIN_SIZE: Final = 16
MAX_SIZE: Final = 4096
ITEMS_PER_SLOT: Final = 4
"""Without `buffersize=`, the buffer holds `ITEMS_PER_SLOT` items per slot, and at least `MIN_SIZE`.

For short calls it holds what fills the `CallWindow`, up to `MAX_SIZE`.
"""

LINGER_SECS: Final = 0.001
"""Half a buffer is submitted at once, and so are the last items. Fewer wait for this time, or a submission's if that is
longer, multiplied by the square of the number of open batches. That bounds the number even if the source is slow."""

READ_SECS: Final = 0.005
"""How long to wait for the source's thread before going on with the items that it has read."""

COUNTED_ITEMS: Final = 100_000
"""A cache finds this many items by their value alone, and later ones only at the same position."""

_Item: TypeAlias = tuple[Any, ...]


class _Invalid:
    """One item that could not be submitted."""

    def __init__(self, error: Exception) -> None:
        self.error = error


_Part: TypeAlias = Batch[_Item] | _Invalid


def start_stream(
    runs: RunManager,
    fn: Callable[..., Any],
    iterables: Sequence[Iterable[Any]],
    options: dict[str, Any],
    *,
    buffersize: int | None,
    ordered: bool | None,
    progress: bool | None,
) -> Stream:
    """Check the arguments of `imap`, submit the first items, and return the iterator."""
    if (size := buffersize) is not None:
        if not hasattr(size, "__index__"):
            raise TypeError(f"buffersize must be an integer or None, not {short_repr(size)}")
        size = validate.integer("buffersize", size, minimum=1)
    returns_exceptions = pop_return_exceptions(fn, options)
    check_iterables(iterables)
    warn_of_zipped_constant(fn, iterables)
    map_flow(fn, [()] * max(1, len(iterables)), None, options)  # raises if the calls would be invalid
    if size is not None and size < (batch_size := batch_size_of(fn, options) or 1):
        raise InvalidConfig(
            f"a buffer of {plural(size, 'item')} cannot fill a call of batch_size={batch_size}; leave out buffersize=",
            field="buffersize",
        )
    runs.backend.check_can_wait()
    buffer = _Buffer(
        runs,
        fn,
        iterables,
        size,
        options,
        is_ordered=ordered is None or ordered,
        shows_progress=progress is None or progress,
        returns_exceptions=returns_exceptions,
    )
    buffer.start()
    return Stream(name_of(fn), buffer, runs.watch_collections())


class Stream(Iterator[Result_co]):
    """The iterator that `Cluster.imap` returns. Closing or dropping it cancels the calls that have not finished."""

    def __init__(self, name: str, buffer: _Buffer, collections: CollectionWatcher) -> None:
        self._name = name
        self._buffer = buffer
        weakref.finalize(self, buffer.abandon, collections.is_collecting)

    @ends_at_caller
    def __next__(self) -> Result_co:
        try:
            result: Result_co = self._buffer.next_result()
        except KeyboardInterrupt:
            self.close()  # it may have taken a result, and the stream must not go on without that
            raise
        return result

    def close(self) -> None:
        """Stop reading items, cancel the unfinished calls, and discard the results that were not read."""
        self._buffer.close()

    def __repr__(self) -> str:
        return f"<imap {self._name}: {plural(self._buffer.delivered, 'result')} read>"


class _Buffer:
    """The state of a stream. It does not reference the `Stream`, so it can clean up when that is dropped.

    `_turn` guards it, so several threads may consume and close a stream.
    """

    def __init__(
        self,
        runs: RunManager,
        fn: Callable[..., Any],
        iterables: Sequence[Iterable[Any]],
        buffersize: int | None,
        options: dict[str, Any],
        *,
        is_ordered: bool,
        shows_progress: bool,
        returns_exceptions: bool,
    ) -> None:
        self.delivered = self._failed = self._submitted = 0
        lengths = [length for length in map(length_of, iterables) if length is not None]
        self._total = min(lengths) if iterables and len(lengths) == len(iterables) else None
        self._is_ordered = is_ordered
        self._returns_exceptions = returns_exceptions
        self._runs = runs
        self._backend = backend = runs.backend
        self._fn = fn
        self._options = options
        self._repeats = Repeats(COUNTED_ITEMS)
        self._limits = options_of_map(options, fn).given
        self._batch_size = batch_size_of(fn, options) or 1
        """Items are submitted in multiples of this, apart from the last ones."""
        self._most_at_once = max(calls_at_once(self._limits, 1), MAX_SIZE // 2)
        self._is_adaptive = buffersize is None
        self._feeder: Feeder[_Item] = Feeder(runs, "imap", 1, self._counts if shows_progress else None)
        self._changed, self._window = self._feeder.changed, self._feeder.window
        self._least_size = self._size = buffersize or MIN_SIZE
        self._allowed = 0
        self._entries: deque[tuple[int, WindowEntry]] = deque()
        """Each with the value of `delivered` at which it leaves the window. Items enter when the source may read them,
        so a slow source or consumer keeps the buffer small, as slow calls do."""
        self._batches: dict[_Part, int] = {}
        """The parts with undelivered items in order, each with the number of its first item."""
        self._ready: deque[tuple[_Part, int]] = deque()
        """Unless results are ordered: the items that have ended, by their part and their position in it."""
        self._spent: list[Run] = []
        self._submitted_at = -math.inf
        self._fork_guard = ForkGuard("the iterator of imap", "call imap on a cluster that was opened there")
        self._turn = free_in_children(threading.RLock())
        rows = zip(*iterables, strict=False)
        items = as_yielded(rows, is_lazy=True)
        # A database cursor may be bound to this thread, and a simulation must not depend on the timing of threads.
        is_direct = items is rows or backend.moves_time or is_bound_to_thread(iterables)
        is_abandoned = None if is_direct else lambda: backend.closed
        self._source = ReadAhead(items, self._changed, is_abandoned, least=self._batch_size)

    def start(self) -> None:
        """Submit the first items."""
        try:
            self._resize()
            self._refill()
        except BaseException:
            self.close()
            raise

    def next_result(self) -> Any:
        """Return the next result or raise its error, after which the stream continues. Any other error closes it."""
        self._fork_guard.check()
        with self._turn:
            try:
                head, at = self._wait_for_next()
            except BaseException:
                self.close()
                raise
            number = self._batches[head] + at
            is_spent = isinstance(head, _Invalid) or len(head.unread) == 1
            if is_spent:
                del self._batches[head]
            try:
                if isinstance(head, _Invalid):
                    raise head.error
                if is_spent:
                    self._spent.append(head.run)
                return head.read(at)
            except AgentflowError as error:
                self._failed += 1
                if self._returns_exceptions and isinstance(error, TaskFailed | UpstreamFailed):
                    return exception_behind(error)
                if went_to_function(self._options):
                    error.add_note(WENT_TO_FUNCTION)
                error.add_note(f"This was item {number:,} of imap, counting from 0.")
                raise
            finally:
                self.delivered += 1
                if self.delivered == self._entries[0][0]:
                    self._window.leave(self._entries.popleft()[1], self._backend.clock())
                if is_spent or self._is_refill_due():
                    self._top_up(is_spent)

    # --- Waiting --------------------------------------------------------------------------------------------

    def _wait_for_next(self) -> tuple[_Part, int]:
        source = self._source
        while not self._feeder.is_stopped:
            if (found := self._next_ended()) is not None:
                return found
            if not self._batches and source.has_ended and not source.items:
                raise StopIteration if source.error is None else source.error
            self._backend.check_open()
            self._allow()
            if self._is_due(self._count_ready()):
                self._submit_items()
            elif self._batches or not source.has_ended:
                self._wait()
        raise StopIteration

    def _next_ended(self) -> tuple[_Part, int] | None:
        """Return the item to deliver next, if it has ended."""
        if not self._is_ordered:
            while self._ready:
                part, at = self._ready.popleft()
                # The end of a run reports its unread items again, also those that are being recomputed.
                if isinstance(part, _Invalid) or (at in part.unread and part.has_ended(at)):
                    return part, at
            return None
        head = next(iter(self._batches), None)
        if not isinstance(head, Batch):
            return None if head is None else (head, 0)
        at = head.size - len(head.unread)
        return (head, at) if head.has_ended(at) else None

    def _collect(self) -> None:
        news = self._feeder.collect()
        if not self._is_ordered:
            self._ready.extend((batch, at) for batch, ended in news for at in ended)

    def _counts(self) -> JobCounts:
        total = max(self._submitted, self._total or 0)
        return JobCounts(
            f"imap {name_of(self._fn)}", "item", self.delivered, self._failed, total, self._total is not None
        )

    def _wait(self) -> None:
        """Wait until a run has news, or the source has something to submit."""
        source = self._source
        timeout = self._linger_left() if self._count_ready() else None

        def is_due() -> bool:
            count = self._count_ready()
            if count and (timeout is None or self._is_full_batch(count)):
                return True
            return not self._batches and (source.has_ended or self._backend.closed)

        self._feeder.wait(is_due, f"item {self.delivered:,} of imap", timeout)
        self._collect()

    # --- Submitting -----------------------------------------------------------------------------------------

    def _is_refill_due(self) -> bool:
        return self._is_due(self._count_ready() + (0 if self._source.has_ended else self._free()))

    def _count_ready(self) -> int:
        """Return how many of the items that were read can be submitted."""
        has_ended = self._source.has_ended  # first, since the source's thread may add its last items
        count = len(self._source.items)
        return count if has_ended else count - count % self._batch_size

    def _is_due(self, count: int) -> bool:
        """Return whether this many items should be submitted without waiting for more."""
        return count > 0 and (self._is_full_batch(count) or not self._linger_left())

    def _is_full_batch(self, count: int) -> bool:
        return 2 * count >= self._size or self._source.has_ended

    def _free(self) -> int:
        """Return how many more items the source should be allowed to read."""
        held = self._allowed - self.delivered
        # Half of a buffer that has grown keeps the slots busy, and each further run costs as much as a hundred items.
        free = 0 if held > max(self._least_size, self._size // 2) else max(0, self._size - held)
        return free - free % self._batch_size

    def _linger_left(self) -> float:
        secs = max(LINGER_SECS, self._window.round_trip_secs or 0.0) * len(self._batches) ** 2
        left = self._submitted_at + secs - self._backend.clock()
        return left if left > LINGER_SECS / 10 else 0.0

    def _top_up(self, is_spent: bool) -> None:
        """Release and refill between two results. An error is raised after the results that precede it."""
        try:
            if is_spent:
                self._release_spent()
                self._resize()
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
        if self._count_ready():
            self._submit_items()

    def _allow(self) -> None:
        """Let the source fill the buffer. One that is keeping up gets a moment to do so."""
        source = self._source
        if (free := self._free()) > 0 and not source.has_ended:
            is_keeping_up = not source.room
            self._allowed += free
            self._entries.append((self._allowed, self._window.enter(self._backend.clock(), calls=free)))
            source.allow(free)
            if is_keeping_up:
                self._backend.wait(self._changed, lambda: source.has_ended or not source.room, READ_SECS)

    def _resize(self) -> None:
        if self._is_adaptive and not self._source.has_ended:
            window, slots = self._window, count_slots(self._backend, self._limits.get("group"))
            window.slots = min(calls_at_once(self._limits, slots), self._most_at_once)
            # Half of the buffer is refilled at a time, so it must hold twice what runs at once.
            self._least_size = max(MIN_SIZE, ITEMS_PER_SLOT * slots, 2 * window.slots * self._batch_size)
            self._size = max(self._least_size, min(int(window.slots * window.calls_per_slot), MAX_SIZE))

    def _submit_items(self) -> None:
        with self._changed:
            count, read = self._count_ready(), self._source.items
            items, self._source.items = read[:count], read[count:]
        for taken, outcome in self._feeder.submit_valid(items, self._send):
            part = _Invalid(outcome) if isinstance(outcome, Exception) else outcome
            self._batches[part] = self._submitted
            self._submitted += len(taken)
            if isinstance(part, _Invalid) and not self._is_ordered:
                self._ready.append((part, 0))
        self._submitted_at = self._backend.clock()

    def _send(self, items: list[_Item], key: str | None) -> Batch[_Item]:
        columns = list(zip(*items, strict=True))
        run = self._runs.submit_map(self._fn, columns, self._options, key, self._repeats, self._submitted)
        # The run has its own copy of the items, so these need not stay in memory.
        return Batch(self._runs, run, dict.fromkeys(range(len(items)), ()), self._submitted)

    # --- Cleaning up ----------------------------------------------------------------------------------------

    def _release_spent(self) -> None:
        """Release the runs that are no longer needed. Those that remain are tried again with the next."""
        self._collect()  # or their news would pile up while the consumer never has to wait
        while self._spent and not self._backend.closed:
            run = self._spent[-1]
            try:
                self._runs.forget(run.id)
            except AgentflowError as error:
                _log.info("imap could not release %s: %s", run.id, error)
                return
            self._spent.pop()

    def close(self) -> None:
        """Stop the source, and cancel and release all batches. A consumer that waits in another thread gets no more."""
        self._feeder.stop()
        self._source.stop()
        with self._turn:
            self._feeder.end_progress()
            self._feeder.cancel()
            self._spent += [each.run for each in self._batches if isinstance(each, Batch)]
            self._batches.clear()
            self._ready.clear()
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
