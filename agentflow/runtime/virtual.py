"""The virtual-time driver, whose clock jumps to the next event.

Every event is an entry in one heap or a node's deadline, ordered by time and then by a sequence number.
Each source of randomness has its own named stream. One seed therefore produces the same trace, byte for
byte, in any process.
"""

from __future__ import annotations

import copy
import math
import random
import sys
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Any, NamedTuple, TypeAlias

from agentflow._util.numeric import number
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig
from agentflow.ids import AttemptId, NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.ports import Disk, ReportEnds, load
from agentflow.runtime.runaway import ChainDetector, FloodDetector

Pattern: TypeAlias = tuple[NodeId, NodeId, str]
"""The source, destination and type of messages to match. An empty string matches anything."""

# The kinds of heap entry. An entry is (time, sequence number, kind, data).
_MESSAGE, _SAVE, _WORK, _CALL = range(4)
_NO_LIMIT = sys.maxsize

CHECK_STEPS = 20_000
"""The number of steps between two checks for runaway messages."""


class BatchOutcome(NamedTuple):
    """The outcome of work that runs several attempts: groups of results, each with a delay in seconds."""

    parts: tuple[tuple[float, tuple[tuple[AttemptId, Any], ...]], ...]


class VirtualDriver:
    """Drives a host in virtual time.

    Parameters
    ----------
    host : Host
        The host to drive. If it has no launcher, the driver becomes its launcher and calls each piece of work
        when its duration has passed. If that raises, the exception is the outcome.
    seed : int or str
        Determines all random choices.
    disk_ms : float or (float, float)
        How long a write takes to become durable: a fixed time, or the bounds of a random one. A crash
        before then loses the write.

    Examples
    --------
    >>> from agentflow.runtime.trace import Trace
    >>> from agentflow.transport.network import Network
    >>> driver = VirtualDriver(Host(trace=Trace(), network=Network()), seed=7)
    >>> driver.at(2.5, lambda: print("now", driver.now))
    >>> driver.run_for(10)
    now 2.5
    >>> driver.now
    10.0
    """

    writes_inline = False  # each write is a separate event, so that faults can occur before it completes

    def __init__(
        self, host: Host, seed: int | str = 0, *, disk_ms: float | tuple[float, float] = 0.0
    ) -> None:
        self.host = host
        self.seed = seed
        self.perform: Callable[[NodeId, AttemptId, Any], Any] | None = None
        """If set, `perform(node_id, attempt, work)` is called instead of the work, and returns the outcome."""
        self.duration_of: Callable[[Any], float] = _duration
        """Returns the seconds that a piece of work takes; by default its `duration` attribute."""
        self.now = 0.0
        self.steps = 0
        """The number of events so far. Together with the seed it identifies each state of the run."""
        self.rng = self.stream("network")
        self._disk_rng = self.stream("disk")
        self._heap: list[tuple[float, int, int, Any]] = []
        self._sequence = 0
        self._disk_free: dict[NodeId, float] = {}
        self._slow_disks: dict[NodeId, float] = {}
        self._running_work: set[tuple[NodeId, int, AttemptId]] = set()
        self._holds: list[Pattern] = []
        self._held: list[Record] = []
        self._check_at = CHECK_STEPS
        self._chains = ChainDetector()
        self._floods = FloodDetector()
        self.last_input = 0
        """The sequence number of the first trace record after the most recent input from outside the run."""
        self.disk_ms = _checked_disk_ms(disk_ms)
        """Bounds of the time a write takes to become durable."""
        host.driver = self
        host.strict = True
        if host.launcher is None:
            host.launcher = self

    def stream(self, purpose: str) -> random.Random:
        """Return a new, independent random number generator that is determined by the seed and `purpose`."""
        return random.Random(f"{self.seed}/{purpose}")

    def reseed(self, seed: int | str) -> None:
        """Reseed the network and the disks. The nodes' own generators are not affected."""
        self.rng = random.Random(f"{seed}/network")
        self._disk_rng = random.Random(f"{seed}/disk")

    def slow_disk(self, node_id: NodeId, ms: float) -> None:
        """Add `ms` to every write of one node; 0 restores its normal speed."""
        self._slow_disks[node_id] = ms / 1000
        self.host.fault("slow_disk", ms, node_id)

    def disk_delay_ms(self, node_id: NodeId) -> float:
        """Return the milliseconds that are added to a node's writes."""
        return 1000 * self._slow_disks.get(node_id, 0.0)

    # --- moving time ----------------------------------------------------------------------------------

    def run_steps(self, step: int) -> None:
        """Process events until the step count reaches `step`, or none is left."""
        self._run(math.inf, step)

    def settle(self) -> None:
        """Process the events that are already in the host's queue, without advancing time."""
        while self.host.busy:
            self._run(self.now, self.steps + 1)

    def run_for(self, seconds: float) -> None:
        """Process all events in the next `seconds`, and advance the clock to the end of that time."""
        end = self.now + seconds
        self._run(end)
        self.now = max(self.now, end)

    def run_until(self, predicate: Callable[[], Any], limit: float = math.inf) -> bool:
        """Process events one by one until `predicate()` is true, for at most `limit` seconds of virtual time.

        Returns
        -------
        bool
            Whether the predicate became true before the limit was reached or the events ran out.
        """
        end = self.now + limit
        while not predicate():
            if not self._run(end, self.steps + 1):
                if end < math.inf:
                    self.now = max(self.now, end)
                return bool(predicate())
        return True

    def at(self, time: float, fn: Callable[..., Any], *args: Any) -> None:
        """Call `fn(*args)` at `time`, or now if that has passed.

        Pass a bound method and its arguments rather than a closure, so that a copy of the driver calls
        the copied object.
        """
        self._push(max(time, self.now), _CALL, (fn, args))

    def after(self, seconds: float, fn: Callable[..., Any], *args: Any) -> None:
        """Call `fn(*args)` after `seconds`."""
        self.at(self.now + seconds, fn, *args)

    @property
    def is_settled(self) -> bool:
        """Whether all events of the current instant have been processed."""
        due = min(self._heap[0][0] if self._heap else math.inf, self.host.timers.next)
        return not self.host.busy and due > self.now

    @property
    def is_idle(self) -> bool:
        """Whether no event will happen, however much time passes."""
        return not self.host.busy and not self._heap and self.host.timers.next == math.inf

    @property
    def planned(self) -> int:
        """The number of events ever scheduled, for use with `is_due`."""
        return self._sequence

    def is_due(self, planned: int) -> bool:
        """Return whether a task is running, or a call is pending that was among the first `planned` events.

        Later calls are ignored, because they may belong to a periodic job that reschedules itself forever.
        """
        return any(
            (kind == _WORK and data[0] in self._running_work) or (kind == _CALL and sequence <= planned)
            for _, sequence, kind, data in self._heap
        )

    # --- manual control of messages ---------------------------------------------------------------------

    def pending(self) -> list[tuple[float, Record]]:
        """Return the messages in flight with their arrival times, earliest first. Held ones come last, at `inf`."""
        entries = sorted(entry for entry in self._heap if entry[2] == _MESSAGE)
        return [(entry[0], entry[3]) for entry in entries] + [(math.inf, sent) for sent in self._held]

    @property
    def held(self) -> int:
        """The number of messages that are being held."""
        return len(self._held)

    def take(self, number: int) -> Record | None:
        """Remove and return one copy of a message in flight, or None if there is none."""
        for place, sent in enumerate(self._held):
            if sent.message == number:
                return self._held.pop(place)
        found = [entry for entry in self._heap if entry[2] == _MESSAGE and entry[3].message == number]
        if not found:
            return None
        first = min(found)
        self._heap.remove(first)
        heapify(self._heap)
        sent = first[3]
        assert isinstance(sent, Record)
        return sent

    def hold(self, source: NodeId, destination: NodeId, *types: str) -> int:
        """Hold matching messages, now and in future, until they are released. Return how many are held now."""
        patterns = [(source, destination, kind) for kind in types]
        self._holds += [each for each in patterns if each not in self._holds]
        caught = sorted(
            entry for entry in self._heap if entry[2] == _MESSAGE and _matches(patterns, entry[3])
        )
        if caught:
            gone = {entry[1] for entry in caught}
            self._heap[:] = [entry for entry in self._heap if entry[1] not in gone]
            heapify(self._heap)
            self._held += [entry[3] for entry in caught]
        return sum(_matches(patterns, sent) for sent in self._held)

    def release(self, source: NodeId, destination: NodeId, *types: str) -> int:
        """Deliver the matching held messages now, in order, and stop holding such messages."""
        patterns = [(source, destination, kind) for kind in types]
        self._holds = [held for held in self._holds if not any(_covers(each, held) for each in patterns)]
        free = [sent for sent in self._held if _matches(patterns, sent)]
        self._held = [sent for sent in self._held if not _matches(patterns, sent)]
        for sent in free:
            self._push(self.now, _MESSAGE, sent)
        return len(free)

    def __deepcopy__(self, memo: dict[int, Any]) -> VirtualDriver:
        # Messages in flight are immutable trace records, which all copies can share.
        memo.update((id(entry[3]), entry[3]) for entry in self._heap if entry[2] == _MESSAGE)
        memo.update((id(sent), sent) for sent in self._held)
        clone = object.__new__(type(self))
        memo[id(self)] = clone
        clone.__dict__.update(copy.deepcopy(self.__dict__, memo))
        return clone

    def _run(self, end: float, limit: int = _NO_LIMIT) -> bool:
        """Process events until time `end` or step `limit`, and return whether there were any."""
        before = self.steps
        while True:
            stop = min(limit, self._check_at)
            self._advance(end, stop)
            if self.steps < stop:
                break
            if stop == self._check_at:
                self._check_at += CHECK_STEPS
                self._stop_runaways()
            if stop == limit:
                break
        return self.steps > before

    def _stop_runaways(self) -> None:
        """Crash a node whose messages would keep the run from ever ending."""
        if found := self._chains.check(self.host.trace, self.now, self.last_input):
            self.host.stop_runaway(*found)
        messages = (entry[3] for entry in self._heap if entry[2] == _MESSAGE)
        if found := self._floods.check(len(self._heap), messages, self.now, self.last_input):
            self.host.stop_runaway(*found)

    def _advance(self, end: float, limit: int) -> None:
        host, dispatcher = self.host, self.host.dispatcher
        heap, timers, queue, fresh = self._heap, host.timers, host.queue, host.fresh
        timer_heap = timers.heap
        while self.steps < limit:
            if queue or fresh:
                self.steps += 1
                dispatcher.turn(self.now)
                continue
            if heap and heap[0][2] == _MESSAGE:
                dispatcher.deliver(self, heap, end, limit)
                if queue or fresh or self.steps >= limit:
                    continue
            time = heap[0][0] if heap else math.inf
            # A timer entry is never later than its deadline, so check the cheap top entry first.
            if timer_heap and timer_heap[0][0] < time and timers.next < time:
                time = timers.next
                if time > end:
                    break
                self.now = max(time, self.now)
                self.steps += 1
                host.fire_timer(self.now)
            elif time > end or not heap:
                break
            else:
                self.now = time
                self.steps += 1
                _, _, kind, data = heappop(heap)
                self._process(kind, data)
            dispatcher.turn(self.now)

    def _process(self, kind: int, data: Any) -> None:
        if kind == _MESSAGE:
            self.host.deliver(data)
        elif kind == _SAVE:
            self.host.write(*data)
        elif kind == _WORK:
            self._finish(*data)
        else:
            fn, args = data
            fn(*args)

    def _push(self, time: float, kind: int, data: Any) -> None:
        self._sequence += 1
        heappush(self._heap, (time, self._sequence, kind, data))

    # --- the `Driver` protocol --------------------------------------------------------------------------

    def carry(self, message: Record, delay: float) -> None:
        """Schedule the delivery of a message, or hold it."""
        if self._holds and self._is_held(message):
            self._held.append(message)
            return
        self._sequence = sequence = self._sequence + 1
        heappush(self._heap, (self.now + delay, sequence, _MESSAGE, message))

    def _is_held(self, message: Record) -> bool:
        return _matches(self._holds, message)

    def load(self, node_id: NodeId, incarnation: int, disk: Disk) -> None:
        """Read a disk, which takes no virtual time."""
        self.host.loaded(node_id, incarnation, load(disk))

    def save(self, node_id: NodeId, incarnation: int, number: int, disk: Disk, write: Any) -> None:
        """Start a write. It becomes durable after the disk's delay, and is lost if the node crashes before then."""
        low, high = self.disk_ms
        delay = (low + (high - low) * self._disk_rng.random() if high > low else low) / 1000
        delay += self._slow_disks.get(node_id, 0.0)
        free = self._disk_free.get(node_id, -math.inf)
        time = max(self.now + delay, free)
        # An earlier write that is due at this same instant may still be in the heap, and must not be
        # overtaken.
        if time > self.now or free == self.now:
            self._disk_free[node_id] = time
            self._push(time, _SAVE, (node_id, incarnation, number, disk, write))
        else:
            self.host.write(node_id, incarnation, number, disk, write)

    def wake(self) -> None:
        """Do nothing, because every step checks the host's queue."""

    # --- the `Launcher` protocol ------------------------------------------------------------------------

    def launch(
        self,
        node_id: NodeId,
        incarnation: int,
        attempt: AttemptId,
        work: Any,
        done: ReportEnds,
    ) -> None:
        """Schedule the work to be called when its duration has passed."""
        key = (node_id, incarnation, attempt)
        self._running_work.add(key)
        self._push(self.now + self.duration_of(work), _WORK, (key, work, done))

    def recall(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Do nothing, because simulated work starts at once and as a whole."""

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Cancel the work, so that it is never called."""
        self._running_work.discard((node_id, incarnation, attempt))

    def _finish(self, key: tuple[NodeId, int, AttemptId], work: Any, done: ReportEnds) -> None:
        if key not in self._running_work:
            return
        self._running_work.discard(key)
        try:
            outcome = work() if self.perform is None else self.perform(key[0], key[2], work)
        except Exception as error:
            outcome = error
        if type(outcome) is not BatchOutcome:
            done([(key[2], outcome)])
            return
        for delay, ends in outcome.parts:
            self._push(self.now + delay, _CALL, (done, (ends,)))


def _checked_disk_ms(value: float | tuple[float, float]) -> tuple[float, float]:
    low, high = map(number, value if isinstance(value, tuple) and len(value) == 2 else (value, value))
    if low is None or high is None or not 0 <= low <= high < math.inf:
        raise InvalidConfig(f"disk_ms must be a number of milliseconds, or a pair of bounds, not {value!r}")
    return float(low), float(high)


def _duration(work: Any) -> float:
    return float(getattr(work, "duration", 0.0))


def _matches(patterns: list[Pattern], sent: Record) -> bool:
    return any(_covers(each, (sent.source, sent.destination, sent.type)) for each in patterns)


def _covers(wide: Pattern, narrow: Pattern) -> bool:
    return all(each in ("", other) for each, other in zip(wide, narrow, strict=True))
