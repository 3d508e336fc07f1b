"""A priority queue of tasks, in which waiting raises a task's score and retries lower it.

Order: the task with the highest unrounded score is served first, and ties go to the first enqueued. All
tasks age at the same rate, so the order of two tasks is fixed when they enter.

No starvation: with equal retries, a LOW task is overtaken by URGENT tasks only if they enter less than 75
s after it.

Tasks with the same priority and retries wait in one FIFO lane, and a small heap chooses among the heads of
the lanes. Operations therefore take constant time in the number of tasks, except `reprioritize`, which is
logarithmic.

A cluster has its own queue, `core.control.queue.ready_queue.ReadyQueue`, with the same scores. There, different
priorities take turns.
"""

from __future__ import annotations

import math
import zlib
from collections import deque
from collections.abc import Iterator
from heapq import heappop, heappush, heapreplace
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec

from agentflow._util import validate
from agentflow._util.clock import Clock, default
from agentflow._util.views import Viewable
from agentflow.core.policy import AGEING_PER_SECOND, entry_score
from agentflow.core.scheduling.queue_stats import DeadLetter, Failure, Meter, QueueStats
from agentflow.core.scheduling.tasks import PriorityLike, TaskNode, TaskPriority, TaskState
from agentflow.errors import DuplicateTask, InvalidConfig, NoSuchTask, QueueFull
from agentflow.ids import TaskId

if TYPE_CHECKING:
    from random import Random

READY: Final = TaskState.READY

ANY_GROUP: Final = "any"
"""The group under which statistics count tasks that may run in any group."""


class TaskQueue(Viewable):
    """A queue of tasks that serves the most urgent first.

    A task's score is `base + 10 * whole seconds waited - 50 * retry_count`, where the base is 250, 500,
    750 or 1000 from LOW to URGENT. The order of service uses the same score without rounding.

    Every method that depends on the time accepts `now=` in seconds, and reads the clock by default.

    Parameters
    ----------
    limit : int, optional
        The maximum number of queued tasks. Retries are exempt, so an accepted task is never rejected later.
    clock : callable, optional
        Returns the time in seconds. The default is a monotonic clock.
    rng : random.Random, optional
        The source of backoff jitter. By default the jitter is a hash of the task's id and retry count, which makes
        the queue deterministic.

    Notes
    -----
    The queue can be copied and pickled, with all of its state.

    Examples
    --------
    >>> now = 0.0
    >>> queue = TaskQueue(clock=lambda: now)
    >>> queue.enqueue(TaskNode("report", priority="low"))
    >>> now = 80.0
    >>> queue.enqueue(TaskNode("page", priority="urgent"))
    >>> queue.calculate_priority_score(queue.peek()), queue.peek().id
    (1050, 'report')
    >>> queue.dequeue().id, queue.dequeue().id, queue.dequeue()
    ('report', 'page', None)
    """

    def __init__(
        self, *, limit: int | None = None, clock: Clock | None = None, rng: Random | None = None
    ) -> None:
        self.limit = None if limit is None else validate.integer("limit", limit, minimum=1)
        self._clock = default if clock is None else clock
        self._order = self._places = 0
        self._entries: dict[TaskId, QueueEntry] = {}
        self._lanes: dict[tuple[TaskPriority, int], QueueLane] = {}
        # A heap of the lanes' heads, by highest score and then by order of entry. Stale entries are dropped
        # when they reach the top.
        self._heads: list[tuple[float, int, int, QueueEntry, QueueLane]] = []
        self._failed = FailedTasks(rng)
        self._by_priority = [0] * 5
        self._by_group: dict[str, int] = {}
        self._meter = Meter()

    # --- adding and removing --------------------------------------------------------------------------------

    def enqueue(self, task: TaskNode, *, now: float | None = None) -> None:
        """Add a task. Its waiting time starts now.

        Raises
        ------
        QueueFull
            If the queue already holds `limit` tasks.
        DuplicateTask
            If a task with this id is already queued.

        Examples
        --------
        >>> queue = TaskQueue(limit=1)
        >>> queue.enqueue(TaskNode("a"))
        >>> queue.enqueue(TaskNode("b"))
        Traceback (most recent call last):
            ...
        agentflow.errors.QueueFull: 1 task waits already, and that is the limit; 'b' was not added, try again
        when one has been taken
        """
        if not isinstance(task, TaskNode):
            raise InvalidConfig(f"a queue holds TaskNodes, not {task!r}", field="task")
        task_id = task.id
        if task_id in self._entries or task_id in self._failed.delayed:
            raise DuplicateTask(f"{task_id!r} is in the queue already", task=task_id)
        limit = self.limit
        if limit is not None and len(self) >= limit:
            raise QueueFull(
                f"{limit} task{'s wait' if limit > 1 else ' waits'} already, and that is the limit; {task_id!r} "
                f"was not added, try again when one has been taken",
                limit=limit,
                task=task_id,
            )
        at = self._clock() if now is None else now
        meter = self._meter
        if at >= meter.next:
            meter.mark(at)
        meter.enqueued += 1
        task.state = READY
        self._order += 1
        self._add_entry(task, at, self._order, task.priority, task.retry_count)

    def dequeue(self, *, now: float | None = None) -> TaskNode | None:
        """Remove and return the task with the highest score, or None if there is none.

        A task that is backing off is not returned before it is due.

        Examples
        --------
        >>> queue = TaskQueue()
        >>> queue.enqueue(TaskNode("report"))
        >>> queue.enqueue(TaskNode("alert", priority="urgent"))
        >>> queue.dequeue().id, len(queue)
        ('alert', 1)
        """
        at = self._clock() if now is None else now
        if self._failed.delayed:
            self._enter_due(at)
        lane = self._next_lane()
        if lane is None:
            return None
        entry = lane.first
        assert entry is not None, "the best lane has a first"
        task = entry.task
        assert task is not None, "the first of a lane waits"
        del self._entries[task.id]
        self._by_priority[entry.priority] -= 1
        self._by_group[entry.group] -= 1
        head = lane.take()
        if head is None:
            heappop(self._heads)
        else:
            key = AGEING_PER_SECOND * head.at - lane.handicap
            heapreplace(self._heads, (key, head.order, head.place, head, lane))
        meter = self._meter
        if at >= meter.next:
            meter.mark(at)
        meter.leave(at - entry.at)
        return task

    def peek(self, *, now: float | None = None) -> TaskNode | None:
        """Return the task that `dequeue` would return, without removing it.

        Examples
        --------
        >>> queue = TaskQueue()
        >>> queue.enqueue(TaskNode("a"))
        >>> queue.peek().id, len(queue)
        ('a', 1)
        """
        if self._failed.delayed:
            self._enter_due(self._clock() if now is None else now)
        lane = self._next_lane()
        return None if lane is None or lane.first is None else lane.first.task

    def remove(self, task_id: TaskId) -> TaskNode:
        """Remove and return a task, whether it is waiting or backing off.

        Raises
        ------
        NoSuchTask
            If it is not in the queue.

        Examples
        --------
        >>> queue = TaskQueue()
        >>> queue.enqueue(TaskNode("a"))
        >>> queue.remove("a").id, len(queue)
        ('a', 0)
        """
        if (delayed := self._failed.delayed.pop(task_id, None)) is not None:
            return delayed[1]
        return self._take(task_id)

    # --- order --------------------------------------------------------------------------------------------

    def calculate_priority_score(self, task: TaskNode | TaskId, *, now: float | None = None) -> int:
        """Return a task's score: its base, plus 10 per whole second waited, minus 50 per retry.

        For a `TaskNode` that is not in the queue, this is the score with which it would enter.

        Examples
        --------
        >>> queue = TaskQueue()
        >>> task = TaskNode("a", priority="high", retries=3, retry_count=1)
        >>> queue.enqueue(task, now=0.0)
        >>> queue.calculate_priority_score(task, now=12.9)
        820
        """
        task_id = task if isinstance(task, str) else task.id
        entry = self._entries.get(task_id)
        if entry is not None:
            at = self._clock() if now is None else now
            return priority_score(entry.priority, max(0.0, at - entry.at), entry.retries)
        if isinstance(task, str):
            if task not in self._failed.delayed:
                raise self._unknown(task)
            task = self._failed.delayed[task][1]
        return priority_score(task.priority, 0.0, task.retry_count)

    def reprioritize(self, task_id: TaskId, priority: PriorityLike) -> None:
        """Change a task's priority. It keeps the time that it has waited.

        Raises
        ------
        NoSuchTask
            If it is not in the queue.

        Examples
        --------
        >>> queue = TaskQueue()
        >>> queue.enqueue(TaskNode("a"))
        >>> queue.enqueue(TaskNode("b"))
        >>> queue.reprioritize("b", "urgent")
        >>> queue.peek().id
        'b'
        """
        priority = TaskPriority.of(priority)
        if (delayed := self._failed.delayed.get(task_id)) is not None:
            delayed[1].priority = priority
            return
        entry = self._entries.get(task_id)
        if entry is None:
            raise self._unknown(task_id)
        if priority is entry.priority:
            return
        task = self._take(task_id)
        task.priority = priority
        self._add_entry(task, entry.at, entry.order, priority, entry.retries)

    # --- failures -----------------------------------------------------------------------------------------

    def retry(self, task: TaskNode, error: Any = None, *, now: float | None = None) -> float | None:
        """Report a failed attempt. The task is queued again after its backoff, or becomes a dead letter.

        Parameters
        ----------
        task : TaskNode
            The task, as it was dequeued. Its `retry_count` goes up by one.
        error : Any
            The reason for the failure. It is kept until `done` is called.

        Returns
        -------
        float or None
            The time at which it enters the queue again, or None if it has no retries left and has become a dead letter.

        Examples
        --------
        >>> from agentflow.core.scheduling import Backoff
        >>> queue = TaskQueue()
        >>> task = TaskNode("flaky", retries=1, backoff=Backoff(base_secs=5))
        >>> queue.retry(task, "refused", now=10.0)
        15.0
        >>> queue.dequeue(now=14.9), queue.dequeue(now=15.0).id
        (None, 'flaky')
        >>> queue.retry(task, "refused again", now=16.0)
        >>> queue.dead_letters()[0].errors
        ('refused', 'refused again')
        """
        if task.id in self:
            raise DuplicateTask(
                f"{task.id!r} waits in the queue; only a task that was taken can fail", task=task.id
            )
        at = self._clock() if now is None else now
        due = self._failed.add(task, error, at)
        if due is None:
            return None
        self._meter.retried += 1
        if due <= at:
            self._meter.enter(at)
            self._enter(task, at)
            return at
        self._failed.delay(task, due)
        return due

    def done(self, task_id: TaskId) -> None:
        """Discard the recorded failures of a task that has succeeded.

        Examples
        --------
        >>> queue = TaskQueue()
        >>> _ = queue.retry(TaskNode("a", retries=1), "timeout")
        >>> queue.done(queue.dequeue().id)
        >>> queue.failures("a")
        ()
        """
        self._failed.forget(task_id)

    def failures(self, task_id: TaskId) -> tuple[Failure, ...]:
        """Return the failed attempts of a task.

        Examples
        --------
        >>> queue = TaskQueue()
        >>> _ = queue.retry(TaskNode("a", retries=1), "timeout", now=5.0)
        >>> queue.failures("a")
        (Failure(attempt=1, error='timeout', at=5.0),)
        """
        return self._failed.failures(task_id)

    def dead_letters(self) -> list[DeadLetter]:
        """Return the tasks that have exhausted their retries, oldest first.

        Examples
        --------
        >>> queue = TaskQueue()
        >>> queue.retry(TaskNode("a"), "disk full")
        >>> [(letter.task.id, letter.errors) for letter in queue.dead_letters()]
        [('a', ('disk full',))]
        """
        return list(self._failed.dead.values())

    def revive(self, task_id: TaskId, *, now: float | None = None) -> None:
        """Put a dead letter back into the queue and reset its retries.

        Raises
        ------
        NoSuchTask
            If it is not a dead letter.
        QueueFull, DuplicateTask
            As in `enqueue`. The task then remains a dead letter.

        Examples
        --------
        >>> queue = TaskQueue()
        >>> queue.retry(TaskNode("a"), "disk full")
        >>> queue.revive("a")
        >>> queue.peek().id, queue.dead_letters()
        ('a', [])
        """
        letter = self._failed.dead.get(task_id)
        if letter is None:
            raise NoSuchTask(f"{task_id!r} is not among the dead letters", task=task_id)
        used, letter.task.retry_count = letter.task.retry_count, 0
        try:
            self.enqueue(letter.task, now=now)
        except (QueueFull, DuplicateTask):
            letter.task.retry_count = used
            raise
        del self._failed.dead[task_id]

    def due(self) -> float:
        """Return the time at which the next backoff ends, or `inf` if no task is backing off."""
        return self._failed.due()

    # --- inspection -----------------------------------------------------------------------------------------

    def stats(self, *, now: float | None = None) -> QueueStats:
        """Return depths, counts, waiting times and rates.

        Examples
        --------
        >>> queue = TaskQueue()
        >>> queue.enqueue(TaskNode("a", group="gpu"), now=0.0)
        >>> stats = queue.stats(now=3.0)
        >>> stats.depth, stats.by_group, stats.oldest_s
        (1, {'gpu': 1}, 3.0)
        """
        at = self._clock() if now is None else now
        self._enter_due(at)
        heads = [lane.first for lane in self._lanes.values() if lane.first is not None]
        oldest = min((head.at for head in heads), default=at)
        return self._meter.stats(
            at,
            depth=len(self._entries),
            by_priority={priority.name: self._by_priority[priority] for priority in TaskPriority},
            by_group={group: count for group, count in self._by_group.items() if count},
            dead_letters=len(self._failed.dead),
            delayed=len(self._failed.delayed),
            oldest_s=max(0.0, at - oldest),
        )

    def tasks(self, *, now: float | None = None) -> list[TaskNode]:
        """Return the waiting tasks in the order in which they would be served.

        Examples
        --------
        >>> queue = TaskQueue()
        >>> queue.enqueue(TaskNode("a", priority="low"))
        >>> queue.enqueue(TaskNode("b"))
        >>> [task.id for task in queue.tasks()]
        ['b', 'a']
        """
        self._enter_due(self._clock() if now is None else now)
        entries = [
            (lane.handicap - AGEING_PER_SECOND * entry.at, entry)
            for lane in self._lanes.values()
            for entry in lane
        ]
        entries.sort(key=lambda scored: (-scored[0], scored[1].order))
        return [entry.task for _, entry in entries if entry.task is not None]

    def __len__(self) -> int:
        return len(self._entries) + len(self._failed.delayed)

    def __bool__(self) -> bool:
        return True

    def __contains__(self, task: object) -> bool:
        task_id = task.id if isinstance(task, TaskNode) else task
        return task_id in self._entries or task_id in self._failed.delayed

    def __repr__(self) -> str:
        delayed = f", {len(self._failed.delayed)} backing off" if self._failed.delayed else ""
        dead = f", {len(self._failed.dead)} dead" if self._failed.dead else ""
        return f"<{type(self).__name__}: {len(self._entries)} waiting{delayed}{dead}>"

    # --- lanes --------------------------------------------------------------------------------------------

    def _enter(self, task: TaskNode, at: float) -> None:
        task.state = READY
        self._order += 1
        self._add_entry(task, at, self._order, task.priority, task.retry_count)

    def _add_entry(self, task: TaskNode, at: float, order: int, priority: TaskPriority, retries: int) -> None:
        lane = self._lanes.get((priority, retries))
        if lane is None:
            lane = self._lanes[priority, retries] = QueueLane(priority, retries)
        group = task.group or ANY_GROUP
        self._places += 1
        entry = self._entries[task.id] = QueueEntry(at, order, self._places, task, priority, retries, group)
        self._by_priority[priority] += 1
        self._by_group[group] = self._by_group.get(group, 0) + 1
        if lane.put(entry):
            self._push_head(lane)

    def _push_head(self, lane: QueueLane) -> None:
        """Push the head of a lane onto the heap, and rebuild the heap if it is mostly stale."""
        head = lane.first
        if head is not None:
            key = AGEING_PER_SECOND * head.at - lane.handicap
            heappush(self._heads, (key, head.order, head.place, head, lane))
            if len(self._heads) > 64 + 4 * len(self._lanes):
                self._heads = []
                for other in self._lanes.values():
                    self._push_head(other)

    def _next_lane(self) -> QueueLane | None:
        """Return the lane that is served next, dropping stale heads on the way."""
        heads = self._heads
        while heads:
            _, _, _, entry, lane = heads[0]
            if lane.first is entry:
                return lane
            heappop(heads)
        return None

    def _take(self, task_id: TaskId) -> TaskNode:
        """Remove a task from anywhere in its lane, leaving an empty entry behind."""
        entry = self._entries.pop(task_id, None)
        if entry is None:
            raise self._unknown(task_id)
        task = entry.task
        assert task is not None, "an entry that is listed waits"
        lane = self._lanes[entry.priority, entry.retries]
        was_first = lane.first is entry
        self._by_priority[entry.priority] -= 1
        self._by_group[entry.group] -= 1
        lane.vacate(entry)
        if was_first:
            self._push_head(lane)
        return task

    def _enter_due(self, now: float) -> None:
        """Enqueue the tasks whose backoff has ended. Their waiting time starts when it ended."""
        for at, task in self._failed.take_due(now):
            self._meter.enter(now)
            self._enter(task, at)

    def _unknown(self, task_id: TaskId) -> NoSuchTask:
        return NoSuchTask(f"{task_id!r} is not in the queue", task=task_id)

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two operations."""
        in_lanes = {
            entry.task.id for lane in self._lanes.values() for entry in lane if entry.task is not None
        }
        assert in_lanes == set(self._entries), "every waiting task is in a lane"
        assert sum(self._by_priority) == len(self._entries), "the depth by priority is correct"
        assert sum(self._by_group.values()) == len(self._entries), "the depth by group is correct"
        assert not self._entries.keys() & self._failed.delayed.keys(), "a task waits once"
        self._failed.check_invariants()
        listed = {id(entry) for _, _, _, entry, _ in self._heads}
        for lane in self._lanes.values():
            in_order = sorted(lane, key=lambda entry: (entry.at, entry.order))
            assert lane.first is (in_order[0] if in_order else None), "the first of a lane is known"
            assert lane.first is None or id(lane.first) in listed, "the first of a lane is among the heads"


def waiting_times(queue: TaskQueue) -> list[tuple[int, int, float]]:
    """Return the priority, the number of retries and the seconds waited of each task in a queue, for its display."""
    now = queue._clock()
    return [(int(entry.priority), entry.retries, now - entry.at) for entry in list(queue._entries.values())]


def priority_score(priority: TaskPriority, waited_secs: float, retry_count: int) -> int:
    """Return the score of a task that has waited and been retried this much, counting whole seconds.

    Examples
    --------
    >>> priority_score(TaskPriority.LOW, 75.9, 0), priority_score(TaskPriority.URGENT, 0.0, 1)
    (1000, 950)
    """
    return entry_score(priority, retry_count) + AGEING_PER_SECOND * math.floor(waited_secs)


class QueueEntry(msgspec.Struct, gc=False):
    """A queued task, or the empty entry of one that was removed. `place` is unique, to break all ties."""

    at: float
    order: int
    place: int
    task: TaskNode | None
    priority: TaskPriority
    retries: int
    group: str


Moved: TypeAlias = tuple[float, int, int, QueueEntry]


class QueueLane:
    """The tasks with one priority and retry count, in order of entry.

    Tasks that arrive in order go into a deque. Those that come from another lane, or with an earlier
    time, go into a heap.

    Attributes
    ----------
    first : QueueEntry or None
        The entry that is served next.
    handicap : float
        The score with which its tasks enter.
    """

    __slots__ = ("_empty", "_moved", "_row", "first", "handicap")

    def __init__(self, priority: TaskPriority, retries: int) -> None:
        self.handicap = float(entry_score(priority, retries))
        self.first: QueueEntry | None = None
        self._row: deque[QueueEntry] = deque()
        self._moved: list[Moved] = []
        self._empty = 0

    def put(self, entry: QueueEntry) -> bool:
        """Add an entry, and return whether it is now the first."""
        row, first = self._row, self.first
        is_in_order = not row or (entry.at >= row[-1].at and entry.order > row[-1].order)
        if is_in_order:
            row.append(entry)
        else:
            heappush(self._moved, (entry.at, entry.order, entry.place, entry))
        if first is None or (entry.at, entry.order) < (first.at, first.order):
            self.first = entry
            return True
        return False

    def take(self) -> QueueEntry | None:
        """Remove the first entry, and return the new first."""
        row = self._row
        if row and row[0] is self.first:
            row.popleft()
        else:
            heappop(self._moved)
        if row and not self._moved and row[0].task is not None:
            self.first = row[0]
        else:
            self.first = self._find_first()
        return self.first

    def vacate(self, entry: QueueEntry) -> None:
        """Mark an entry as empty. Empty entries are removed once they make up most of the lane."""
        entry.task = None
        self._empty += 1
        if self._empty > 64 and 2 * self._empty > len(self._row) + len(self._moved):
            self._row = deque(other for other in self._row if other.task is not None)
            self._moved = sorted(item for item in self._moved if item[3].task is not None)
            self._empty = 0
        if self.first is entry:
            self.first = self._find_first()

    def _find_first(self) -> QueueEntry | None:
        """Return the first non-empty entry, dropping empty ones on the way."""
        row, moved = self._row, self._moved
        while row and row[0].task is None:
            row.popleft()
            self._empty -= 1
        while moved and moved[0][3].task is None:
            heappop(moved)
            self._empty -= 1
        if not moved:
            return row[0] if row else None
        _, _, _, first_moved = moved[0]
        if not row or (first_moved.at, first_moved.order) < (row[0].at, row[0].order):
            return first_moved
        return row[0]

    def __iter__(self) -> Iterator[QueueEntry]:
        for entry in self._row:
            if entry.task is not None:
                yield entry
        for _, _, _, entry in self._moved:
            if entry.task is not None:
                yield entry


class FailedTasks:
    """A queue's record of failures: the tasks that are backing off, and the dead letters.

    Attributes
    ----------
    delayed : dict
        For each task that is backing off, its due time and its node. Due times are absolute, so they
        survive copying.
    dead : dict
        The dead letters by id, oldest first.
    """

    __slots__ = ("_due", "_failures", "_order", "_rng", "dead", "delayed")

    def __init__(self, rng: Random | None) -> None:
        self.delayed: dict[TaskId, tuple[float, TaskNode]] = {}
        self.dead: dict[TaskId, DeadLetter] = {}
        self._failures: dict[TaskId, list[Failure]] = {}
        # The entries of removed tasks are dropped when they reach the top.
        self._due: list[tuple[float, int, TaskId]] = []
        self._order = 0
        self._rng = rng

    def add(self, task: TaskNode, error: Any, at: float) -> float | None:
        """Record a failed attempt. Return when the next one is due, or None if no retries are left."""
        failures = self._failures.setdefault(task.id, [])
        failures.append(Failure(len(failures) + 1, error, at))
        if task.retry_count >= task.retries:
            task.state = TaskState.FAILED
            self.dead[task.id] = DeadLetter(task, tuple(self._failures.pop(task.id)), at)
            return None
        task.retry_count += 1
        return at + self._backoff_secs(task)

    def delay(self, task: TaskNode, due: float) -> None:
        """Keep a task until it is due."""
        task.state = TaskState.RETRYING
        self._order += 1
        self.delayed[task.id] = (due, task)
        heappush(self._due, (due, self._order, task.id))

    def due(self) -> float:
        """Return when the next delayed task is due, or `inf` if there is none."""
        due = self._due
        while due:
            at, _, task_id = due[0]
            if task_id in self.delayed and self.delayed[task_id][0] == at:
                return at
            heappop(due)
        return math.inf

    def take_due(self, now: float) -> Iterator[tuple[float, TaskNode]]:
        """Remove and yield the tasks whose backoff has ended, each with its due time."""
        while self.due() <= now:
            yield self.delayed.pop(heappop(self._due)[2])

    def failures(self, task_id: TaskId) -> tuple[Failure, ...]:
        """Return the failed attempts of a task."""
        if (letter := self.dead.get(task_id)) is not None:
            return letter.failures
        return tuple(self._failures.get(task_id, ()))

    def forget(self, task_id: TaskId) -> None:
        """Discard the failures of a task that is not a dead letter."""
        self._failures.pop(task_id, None)

    def _backoff_secs(self, task: TaskNode) -> float:
        if task.backoff is None:
            return 0.0
        if self._rng is not None:
            return task.backoff.delay(task.retry_count, self._rng)
        drawn = zlib.crc32(f"{task.id}\0{task.retry_count}".encode()) / 2**32
        return task.backoff.delay(task.retry_count) * (1.0 - task.backoff.jitter * drawn)

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two operations."""
        assert not self.dead.keys() & self._failures.keys(), "a dead task's errors are in its letter"
