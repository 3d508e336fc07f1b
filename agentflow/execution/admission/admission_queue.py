"""Chooses the batches that start, from measurements that it is given.

One batch may be awake for each core, or only one while short calls compete for the GIL. Batches that sleep do not count.

Invariant: every batch starts eventually, even if the running ones never end, because they may be waiting for it.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from agentflow.core.nodes.messages import Order
from agentflow.ids import AttemptId, RunId

PATIENCE_SECS: Final = 10.0
"""If no batch has started or ended for this long, more are started."""

SERIAL_PATIENCE_SECS: Final = 1.0
"""The same for tasks that hold the GIL, as those do that wait in a busy loop, and for a batch that runs alone."""

PRIORITY_SECS: Final = 25.0
"""The waiting time that is worth one level of priority, as in the masters' queue."""

HALF_LIFE_SECS: Final = 0.1
"""How fast a function that has stopped waiting loses its further threads."""

SHORT_SECS: Final = 0.02
"""Only shorter calls run alone. A longer one may have a parallel phase that was not measured."""

MAX_ALONE_SECS: Final = 16.0
"""The longest time until calls that run alone are tried on all cores again."""


@dataclass(eq=False, slots=True)
class Profile:
    """What is known about the batches of one function."""

    sleepers: float = 0.0
    """How many of them have recently been asleep at once."""
    call_secs: float | None = None
    """The CPU time per call of the last one that ended."""
    is_light: bool = False
    """Whether that one used far less CPU time than the batches beside it."""
    function: object = None
    """As in `FunctionPlacement`, or the run if the function is unknown."""


@dataclass(eq=False, slots=True)
class Ticket:
    """A batch's place in the line, with its first order. Unless it `adapts`, it waits only for memory."""

    order: Order
    profile: Profile
    arrived: float
    adapts: bool = True
    thread: int | None = None
    """The native id of its thread, once it has one."""
    most_threads: float = math.inf
    """It does not start while this many batches of its function run. With 0 it waits for a process."""


class AdmissionQueue:
    """The running and the waiting batches, by their first attempts. The gate's lock guards it and their profiles."""

    def __init__(self, cores: int) -> None:
        self.running: dict[AttemptId, Ticket] = {}
        self.waiting: dict[AttemptId, Ticket] = {}
        self.is_gil_bound = False
        self._cores = cores
        self._begun: dict[AttemptId, int] = {}
        """The priorities of the batches that have left the line, for a thread or for a process, and have not ended."""
        self._served: dict[int, float] = {}
        """When a batch of each priority last started or ended."""
        self._now = self._moved = self._gil_bound_since = self._alone_until = 0.0

    def tickets(self) -> list[Ticket]:
        """Return the running and the waiting batches."""
        return [*self.running.values(), *self.waiting.values()]

    def awake(self) -> list[Ticket]:
        """Return the running batches without as many of each function as sleep. These count towards the width."""
        seen: Counter[Profile] = Counter()
        awake = []
        for ticket in self.running.values():
            seen[ticket.profile] += 1
            if seen[ticket.profile] > ticket.profile.sleepers:
                awake.append(ticket)
        return awake

    def limits(self, max_tasks: float) -> dict[RunId, str]:
        """Return what limits each run: "memory", "gil", "cores", or "" if most of its batches sleep."""
        runs = [ticket.order.run for ticket in self.tickets()]
        if self.waiting and len(self.running) >= max_tasks:
            return dict.fromkeys(runs, "memory")
        counts = self._counts()
        limits = dict.fromkeys(runs, "")
        for ticket in self.tickets():
            if counts[ticket.profile] >= 2 * ticket.profile.sleepers:
                limits[ticket.order.run] = "gil" if self.is_gil_bound else "cores"
        need_process = [ticket.order.run for ticket in self.waiting.values() if not ticket.most_threads]
        return limits | dict.fromkeys(need_process, "cores")

    def note_sleepers(self, sleepers: Mapping[Profile, float], busy_secs: float) -> None:
        """Record how many batches of each function are asleep, after the process has computed for `busy_secs`."""
        # The number falls gradually, because a reading may find many downloads between two requests.
        kept = 0.5 ** (busy_secs / HALF_LIFE_SECS)
        for profile in self._counts():
            profile.sleepers = max(sleepers.get(profile, 0), kept * profile.sleepers)

    def note_trial(self, now: float, *, is_gil_bound: bool) -> None:
        """Record whether the GIL has kept several batches from doing more than one would."""
        if not (is_gil_bound and self.is_gil_bound):
            self._gil_bound_since = now
        elif now < self._alone_until:  # only a trial on all cores may prolong that
            return
        self.is_gil_bound = is_gil_bound
        # One trial may be wrong, and has no effect. Each costs time, so they become rarer while they agree.
        self._alone_until = now + min(4 * (now - self._gil_bound_since), MAX_ALONE_SECS)

    def remove(self, key: AttemptId, now: float) -> None:
        """Remove a batch, whether it is running, waiting or unknown."""
        self._now = now
        self.waiting.pop(key, None)
        if key in self._begun:
            self._served[self._begun.pop(key)] = now
        if self.running.pop(key, None) is not None:
            self._moved = now

    def advance(self, now: float, max_tasks: float) -> list[AttemptId]:
        """Start the batches that may start, and return them. `max_tasks` is the number that fit into memory."""
        self._now = now
        started: list[AttemptId] = []
        overdue = self._count_overdue(now, max_tasks)
        while self.waiting:
            is_overdue = len(started) < overdue
            eligible = list(self.waiting.values()) if is_overdue else self._eligible(now, max_tasks)
            if any(ticket.most_threads <= len(self.running) for ticket in eligible):
                counts = self._counts()
                eligible = [ticket for ticket in eligible if counts[ticket.profile] < ticket.most_threads]
            if not eligible:
                break
            key = self.take_turn(eligible).order.attempt
            self.running[key] = self.begin(key)
            self._moved = now
            started.append(key)
        return started

    def take_turn(self, tickets: list[Ticket]) -> Ticket:
        """Choose the run whose turn it is, and its first batch in depth-first order, which frees the most memory."""
        oldest = min(tickets, key=self._position)
        run = oldest.order.run
        priority = oldest.order.priority
        alike = [other for other in tickets if other.order.run == run and other.order.priority == priority]
        first = min(alike, key=lambda ticket: (ticket.order.place, ticket.order.task))
        # The run has used its oldest position. If it kept it, other runs would never get a turn.
        oldest.arrived = first.arrived
        return first

    def begin(self, key: AttemptId) -> Ticket:
        """Remove a waiting batch that starts, and return it."""
        ticket = self.waiting.pop(key)
        self._begun[key] = ticket.order.priority
        self._served[ticket.order.priority] = self._now
        return ticket

    def _position(self, ticket: Ticket) -> tuple[float, float]:
        # As in the masters' queue, a batch ages from when its priority was last served.
        since = max(ticket.arrived, self._served.get(ticket.order.priority, -math.inf))
        return since - PRIORITY_SECS * ticket.order.priority, ticket.arrived

    def _counts(self) -> Counter[Profile]:
        return Counter(ticket.profile for ticket in self.running.values())

    def _width(self, now: float) -> int:
        durations = (profile.call_secs for profile in self._counts())
        are_short = all(secs is not None and secs < SHORT_SECS for secs in durations)
        return 1 if are_short and now < self._alone_until else self._cores

    def _count_overdue(self, now: float, max_tasks: float) -> int:
        """Return how many batches start regardless of the limits, because nothing has moved for too long."""
        stuck_secs = now - self._moved
        running = self.running.values()
        if len(running) >= max_tasks:  # each further task may exhaust the memory
            return int(stuck_secs >= PATIENCE_SECS)
        patience_secs = SERIAL_PATIENCE_SECS if self.is_gil_bound or len(running) == 1 else PATIENCE_SECS
        if stuck_secs < patience_secs:
            return 0
        # Calls that have ended before after as long a time are not waiting for each other.
        if stuck_secs < 2 * sum(ticket.profile.call_secs or 0.0 for ticket in running):
            return 0
        return int(min(len(running), max_tasks - len(running)))

    def _eligible(self, now: float, max_tasks: float) -> list[Ticket]:
        running = self.running.values()
        if len(running) >= max_tasks:
            return []
        # The first test spares counting the hundreds of slots that a user may have chosen.
        if not any(ticket.adapts for ticket in self.waiting.values()) or len(self.awake()) < self._width(now):
            return list(self.waiting.values())
        counts = self._counts()
        runs = {ticket.order.run for ticket in running}
        priority = max(ticket.order.priority for ticket in running)

        def may_pass(ticket: Ticket) -> bool:
            profile = ticket.profile
            if not ticket.adapts or ticket.order.priority > priority:
                return True
            # A new function has to run to be measured, and a quick call from another cell should not wait for a long job.
            if profile not in counts and (profile.call_secs is None or ticket.order.run not in runs):
                return True
            # Batches that sleep multiply with each reading, even beside a job that fills the cores. Until one has
            # ended as a light batch, they may go on to compute.
            growth = 8 if profile.is_light else 2
            return counts[profile] < growth * int(profile.sleepers)

        return list(filter(may_pass, self.waiting.values()))
