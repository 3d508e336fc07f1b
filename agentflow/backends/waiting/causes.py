"""Why tasks wait at one instant, given what occupies the slots then."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping, Sequence
from enum import StrEnum, auto
from math import inf
from typing import Final, NamedTuple

import msgspec

from agentflow.core.control.commands import Cap, Rate, TaskOptions
from agentflow.core.control.joint_batches import waits_for_rows
from agentflow.core.control.placement import TOLERANCE, WorkerState
from agentflow.core.control.plane import Plane
from agentflow.core.control.queue.demand import demand_of
from agentflow.core.control.runs import RunState
from agentflow.ids import NodeId, RunId


class Reason(StrEnum):
    """What a task can wait for.

    With `SLOTS`, its own run occupies most of them. A `RESOURCE` is in use, or no worker has it. A task is `STARTING` on its
    way to a worker, while a process starts for it, and in the queue of the user's executor. With `batch_size=`, it may
    wait for more `ROWS` to fill its batch.
    """

    OTHER_RUN = auto()
    CORES = auto()
    GIL = auto()
    MEMORY = auto()
    SLOTS = auto()
    RATE_LIMIT = auto()
    MAX_RUNNING = auto()
    RETRY_AFTER = auto()
    LOCK = auto()
    RESOURCE = auto()
    ROWS = auto()
    BACKOFF = auto()
    NO_LEADER = auto()
    STARTING = auto()


_TEXTS: Final = {
    Reason.OTHER_RUN: "{run} ({detail})",
    Reason.CORES: "a free core",
    Reason.GIL: "the GIL",
    Reason.MEMORY: "free memory",
    Reason.SLOTS: "a free slot",
    Reason.RATE_LIMIT: "the rate limit of {detail}",
    Reason.MAX_RUNNING: "max_running= of {detail}",
    Reason.RETRY_AFTER: "the Retry-After of {detail}",
    Reason.LOCK: "the lock {detail}",
    Reason.RESOURCE: "{detail}",
    Reason.ROWS: "more items to fill a batch",
    Reason.BACKOFF: "the next attempt",
    Reason.NO_LEADER: "a leader",
    Reason.STARTING: "the executor",
}


class Cause(msgspec.Struct, frozen=True):
    """A reason with its subject: a function, locks, resources, or the name of the other `run`."""

    reason: Reason
    detail: str = ""
    run: RunId = ""

    @property
    def text(self) -> str:
        """The words that follow "waits for"."""
        return _TEXTS[self.reason].format(detail=self.detail, run=self.run)


class Wait(msgspec.Struct, frozen=True):
    """The number of tasks that wait for one cause. Over an interval it is their mean number."""

    cause: Cause
    count: float


def largest_first(counts: Iterable[tuple[Cause, float]]) -> tuple[Wait, ...]:
    """Add up the tasks of each cause."""
    totals: defaultdict[Cause, float] = defaultdict(int)
    for cause, count in counts:
        totals[cause] += count
    return tuple(Wait(*each) for each in sorted(totals.items(), key=lambda each: -each[1]) if each[1])


class Occupant(NamedTuple):
    """A batch or a single attempt that has a slot, or a share of one."""

    run: RunState
    options: TaskOptions
    worker: NodeId
    assigned: float
    has_started: bool
    has_ended: bool = False
    """It keeps the slot until the masters learn of that."""


class Past(NamedTuple):
    """An instant before the present, which the masters' tables no longer describe."""

    time: float
    call_starts: Mapping[tuple[str, float], Sequence[float]]
    """When rate-limited calls started, in order, by the function and period of their limit."""
    paused: Container[str] = ()
    """The functions that were obeying a `Retry-After`."""

    def used_up_since(self, rate: Rate) -> float:
        """Return the start of the oldest call in a rate limit's period; `inf` if the limit allows more calls."""
        starts = self.call_starts.get((rate.function, rate.period), ())
        first = bisect_right(starts, self.time - rate.period)
        calls = bisect_right(starts, self.time) - first
        return starts[first] if calls >= rate.count else inf


class _Room(NamedTuple):
    """The state of the workers that could run some kind of task. `slots` are those of each run, the `largest` user's too."""

    has_workers: bool
    has_slot: bool
    short_since: float
    """When the oldest user of the task's resources was assigned; `inf` if enough of them are free."""
    has_calls: bool
    slots: Mapping[RunId, float]
    largest: RunId


class Moment:
    """Gives the causes of waiting at one instant. Create and use it on the loop.

    Parameters
    ----------
    plane : Plane
        The masters' tables.
    occupants : sequence of Occupant
        What had the slots.
    held : mapping
        See `Telemetry.held`.
    has_leader : bool
        Whether a master could assign tasks.
    past : Past, optional
        The instant, unless it is the present.
    """

    def __init__(
        self,
        plane: Plane,
        occupants: Sequence[Occupant],
        held: Mapping[RunId, str],
        *,
        has_leader: bool,
        past: Past | None = None,
    ) -> None:
        self._plane = plane
        self._has_leader = has_leader
        self._past = past
        self._on: defaultdict[NodeId, list[Occupant]] = defaultdict(list)
        for each in occupants:
            self._on[each.worker].append(each)
        self._unstarted = {each.run.id for each in occupants if not each.has_started}
        self._held = {run: Cause(Reason(reason)) for run in self._unstarted if (reason := held.get(run))}
        if not any(each.has_started and not each.has_ended for each in occupants):
            # `held` sums up a whole run. At this instant no call used a core, the GIL or memory.
            self._held = dict.fromkeys(self._held, Cause(Reason.STARTING))
        self._locked = {key: each.assigned for each in occupants for key in each.options.locks}
        self._capped: defaultdict[str, list[float]] = defaultdict(list)
        for each in occupants:
            if each.options.cap:
                self._capped[each.options.cap.function].append(each.assigned)
        self._rooms: dict[object, _Room] = {}

    def of_assigned(self, run: RunState, options: TaskOptions) -> Cause:
        """Return why the workers have not started such tasks, which they were given."""
        if run.id in self._held:
            return self._slot_holder(run, self._room(run, options))
        if run.id not in self._unstarted:  # they follow other tasks of their batches
            return Cause(Reason.SLOTS)
        room = self._room(run, options)
        is_in_line = room.has_calls and not room.has_slot
        return self._slot_holder(run, room) if is_in_line else Cause(Reason.STARTING)

    def of_unassigned(self, run: RunState, options: TaskOptions) -> Cause:
        """Return why the masters have not given such tasks to a worker."""
        if not self._has_leader:
            return Cause(Reason.NO_LEADER)
        if options.function in (self._plane.pauses.of if self._past is None else self._past.paused):
            return Cause(Reason.RETRY_AFTER, _short(options.function))
        if self._past is None and options.joint and waits_for_rows(self._plane.tables, demand_of(options)):
            return Cause(Reason.ROWS)
        room, limits = self._room(run, options), self._limits(options)
        # A worker that registers again forgets its earlier life, so in the past a limit is the likelier cause.
        if not room.has_workers and (self._past is None or not limits):
            return Cause(Reason.RESOURCE, _needs(options))
        # Of several things that a task lacks, the one that has been held longest. Brief tasks may use the others in turn.
        since = min(limits.values(), default=inf)
        if room.short_since < since:
            return Cause(Reason.RESOURCE, _needs(options))
        if since < inf:
            return min(limits, key=limits.__getitem__)
        if room.has_workers and not room.has_slot:
            is_starting = not room.has_calls and room.largest == run.id and run.id not in self._held
            return Cause(Reason.STARTING) if is_starting else self._slot_holder(run, room)
        # There was room, so the cause is one that leaves no record: an unfilled batch, a rate limit's margin, a lock that
        # is held outside the cluster, a call that was given up, or resources that are reserved for a larger task.
        if self._past is not None and options.joint and options.joint.waits_to_fill:
            return Cause(Reason.ROWS)
        if limits:
            return next(reversed(limits))
        if options.resources:
            return Cause(Reason.RESOURCE, _needs(options))
        return self._held.get(run.id, Cause(Reason.SLOTS))

    def underlying(self, cause: Cause) -> Cause:
        """Return why the run that a cause names leaves its slots idle, if it does; otherwise the cause itself."""
        return self._held.get(cause.run, cause)

    def _limits(self, options: TaskOptions) -> dict[Cause, float]:
        """Return a task's limits, each with the time of its oldest holder; `inf` unless it is known to be reached."""
        found = {}
        if locks := options.locks:
            found[Cause(Reason.LOCK, ", ".join(locks))] = self._locked_since(locks)
        if cap := options.cap:
            found[Cause(Reason.MAX_RUNNING, _short(cap.function))] = self._capped_since(cap)
        if rate := options.rate:
            found[Cause(Reason.RATE_LIMIT, _short(rate.function))] = self._used_up_since(rate)
        return found

    def _locked_since(self, locks: tuple[str, ...]) -> float:
        is_closed = self._past is None and not self._plane.gate.is_open(locks, self._plane.at)
        held = [self._locked[key] for key in locks if key in self._locked]
        return min(held, default=-inf if is_closed else inf)  # the holder may be outside the cluster

    def _capped_since(self, cap: Cap) -> float:
        running = self._capped[cap.function]
        calls = self._plane.caps.taken(cap.function) if self._past is None else len(running)
        return min(running, default=-inf) if calls >= cap.count else inf

    def _used_up_since(self, rate: Rate) -> float:
        if self._past is not None:
            return self._past.used_up_since(rate)
        meter = self._plane.rates.meter(rate)
        if meter is None or self._plane.rates.is_open(rate):
            return inf
        return meter.expiries[0] - rate.period if meter.expiries else self._plane.at

    def _slot_holder(self, run: RunState, room: _Room) -> Cause:
        if room.slots.get(run.id, 0.0) >= room.slots.get(room.largest, 0.0):
            return self._held.get(run.id, Cause(Reason.SLOTS))
        other = self._plane.runs[room.largest]
        # Among the calls of `submit` in a loop, none is more in the way than another.
        if other.name == run.name and room.slots[other.id] <= 1 < len(room.slots):
            return self._held.get(other.id, Cause(Reason.SLOTS))
        return Cause(Reason.OTHER_RUN, other.name, other.id)

    def _room(self, run: RunState, options: TaskOptions) -> _Room:
        key = options.group, options.resources, options.requires, run.level
        if key not in self._rooms:
            self._rooms[key] = self._measure_room(options, run.level)
        return self._rooms[key]

    def _measure_room(self, options: TaskOptions, level: int) -> _Room:
        demand = demand_of(options)
        able = [each for each in self._plane.workers.values() if self._is_open(each) and each.meets(demand)]
        slots: defaultdict[RunId, float] = defaultdict(float)
        has_slot = has_resources = has_calls = False
        used_since: dict[str, float] = {}
        for worker in able:
            free_slots, free = float(worker.slots), defaultdict(float, worker.total)
            for each in self._on[worker.id]:
                for name, amount in each.options.resources:
                    free[name] -= amount
                    used_since[name] = min(each.assigned, used_since.get(name, inf))
                if each.run.level < level:  # a task lends its slot to the runs that it waits for
                    continue
                share = each.options.share
                is_shared = share is not None and (worker.takes_batches or not share.is_implied)
                used = 1 / share.count if share and is_shared else 1.0
                free_slots -= used
                slots[each.run.id] += used
                has_calls |= each.has_started
            has_slot |= free_slots + TOLERANCE >= 1
            has_resources |= all(free[name] + TOLERANCE >= amount for name, amount in options.resources)
        largest = max(slots, key=slots.__getitem__, default="")
        oldest = min((used_since.get(name, inf) for name, _ in options.resources), default=inf)
        return _Room(bool(able), has_slot, inf if has_resources else oldest, has_calls, slots, largest)

    def _is_open(self, worker: WorkerState) -> bool:
        if self._past is None:
            return worker.takes_tasks
        time = self._past.time
        if worker.was_draining(time):
            return False
        was_registered = worker.registered_at <= time and (worker.alive or time < worker.lost_at)
        return was_registered or bool(self._on[worker.id])


def _short(function: str) -> str:
    return function.rpartition(".")[2]


def _needs(options: TaskOptions) -> str:
    needs = [f"{name}={amount:g}" for name, amount in options.resources]
    needs += [f"{name}={value!r}" for name, value in options.requires]
    if options.group is not None:
        needs.append(f"a worker of group {options.group!r}")
    return ", ".join(needs) or "a worker"
