"""Chooses which waiting batches get a thread. It reads no clock, and only the gate and the pool call it, under one lock.

A running batch is *asleep* while it waits for a timer, a socket or the like, and otherwise *awake*. The gate measures that.
Whether a waiting batch starts is decided by the first of these rules that applies:

1. It waits if the process pool wants it to, because a process will take it; see `ThreadLimits`.
2. It starts if it is *overdue*: no batch has started or ended for a long time; see `_count_overdue`.
3. It waits if as many batches are running as fit into memory.
4. It starts if fewer batches are awake than there are cores. Fewer may be awake while short calls compete for the GIL, and
   only one while one call of a model fills the cores; see `note_trial` and `note_helped_call`.
5. It starts if it is exempt from rule 4, for example because it is urgent; see `_exempt_tickets`. Otherwise it waits.

If several batches may start, `take_turn` chooses among them.

Invariant: a batch that the pool does not hold back starts eventually, even if the running ones never end, because they may
be waiting for it. Rule 1 goes before rule 2, so the other batches depend on the invariant of `pool`.

Examples
--------
Nine batches of one function arrive at 0 s, on a machine with two cores. Two of them start (rule 4).

>>> queue = AdmissionQueue(cores=2)
>>> profile = Profile()
>>> for key in range(1, 10):
...     queue.add(Ticket(Order(key, "run-1", key, "task", 1, ""), profile, arrived=0.0))
>>> queue.advance(now=0.0)
[1, 2]

At 3 s the first one ends, and the next gets its core.

>>> queue.remove(1, now=3.0)
>>> queue.advance(now=3.0)
[3]

At 4 s the gate finds one of the two running batches asleep. That leaves a core free, so a third may run.

>>> queue.note_sleepers({profile: 1}, busy_secs=0.05)
>>> queue.advance(now=4.0)
[4]

Then nothing ends for 10 s. The three may be waiting for the others in a busy loop, so their number doubles (rule 2).

>>> queue.advance(now=13.0)
[]
>>> queue.advance(now=14.0)
[5, 6, 7]

At 20 s all have ended. Both cores are free, but the pool keeps batch 8 for a process (rule 1).

>>> for key in list(queue.running):
...     queue.remove(key, now=20.0)
>>> queue.advance(now=20.0, thread_limits={8: 0})
[9]
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeAlias

from agentflow.core.nodes.messages import Order
from agentflow.ids import AttemptId, RunId

PATIENCE_SECS: Final = 10.0
"""If no batch has started or ended for this long, more are started."""

SERIAL_PATIENCE_SECS: Final = 1.0
"""Replaces `PATIENCE_SECS` if only one batch is running, or if the batches hold the GIL, as a busy loop does.

It does not apply while as many batches are running as fit into memory.
"""

PRIORITY_SECS: Final = 25.0
"""The waiting time that is worth one level of priority, as in the masters' queue."""

HALF_LIFE_SECS: Final = 0.1
"""The time in which `Profile.sleepers` halves once the function's batches have stopped sleeping."""

GROWTH: Final = 2
LIGHT_GROWTH: Final = 8
"""How many batches of a function may run for each one that is asleep. The second applies if `Profile.is_light`.

The first is cautious, because batches that are downloading now may all go on to compute.
"""

SHORT_SECS: Final = 0.02
"""Only shorter calls get fewer threads because of the GIL. A longer one may have a parallel phase that was not measured."""

NARROW_FACTOR: Final = 4
MAX_NARROW_SECS: Final = 16.0
"""Short calls keep fewer threads for this multiple of the time for which the GIL has limited them, up to this many seconds."""

CONCLUSIVE_SECS: Final = 0.5
"""They do so for at least this long after a conclusive trial."""

FILLED_SHARE: Final = 0.85
"""A call fills the cores if it keeps this share of them busy."""

ThreadLimits: TypeAlias = Mapping[AttemptId, int]
"""The process pool's restrictions on waiting batches, by their keys.

A batch with the limit n gets a thread only while fewer than n batches of its function run on threads. With 0 it never
does, and waits for a process. A batch that is not listed has no limit.
"""

NO_THREAD_LIMITS: Final[ThreadLimits] = {}


class Trial(NamedTuple):
    """A measurement of whether several batches that were awake did no more work than one would."""

    is_gil_bound: bool
    is_conclusive: bool = False
    """Whether they did far less, because their threads kept passing the GIL to each other."""


@dataclass(eq=False, slots=True)
class Profile:
    """The measurements of one function, which all its batches share."""

    sleepers: float = 0.0
    """How many of its batches have recently been asleep at once."""
    call_secs: float | None = None
    """The CPU time per call in the last batch that ended, or None if none has."""
    is_light: bool = False
    """Whether the last batch that ended used far less CPU time than the batches that ran beside it.

    The gate also clears it in the middle of a batch, as soon as that reports calls that have computed.
    """
    fills_cores: bool | None = None
    """Whether one of its calls uses all cores, or None if nothing has suggested that; see `note_helped_call`."""
    function: object = None
    """Identifies the function, as `FunctionPlacement.function` does. If the function is unknown, its run does."""

    @property
    def is_short(self) -> bool:
        """Whether its calls are known to take less than `SHORT_SECS`."""
        return self.call_secs is not None and self.call_secs < SHORT_SECS


@dataclass(eq=False, slots=True)
class Ticket:
    """The queue's record of one batch."""

    order: Order
    """The batch's first order. Its attempt is the batch's key."""
    profile: Profile
    arrived: float
    """When it joined the queue. `take_turn` may replace this by the time of another batch of its run."""
    adapts: bool = True
    """Whether the number of cores limits it. That is false if the user has chosen the number of its worker's slots."""
    recall: Callable[[], None] = lambda: None
    """Returns its unstarted calls to the masters. The gate calls this, without its lock."""
    is_single_item: bool = False
    """Whether it is one item of a run that is only a map, and has no `max_running=`. No other task waits for its report."""
    thread: int | None = None
    """The native id of its thread, once it has one."""


class AdmissionQueue:
    """The batches that wait, and those that run on threads. The gate's lock guards it, its tickets and their profiles.

    Attributes
    ----------
    waiting, running : dict
        The tickets by their keys. A batch that the pool has taken is in neither.
    is_gil_bound : bool
        Whether the trials have found that the GIL keeps the batches from using all cores.
    """

    def __init__(self, cores: int) -> None:
        self.waiting: dict[AttemptId, Ticket] = {}
        self.running: dict[AttemptId, Ticket] = {}
        self.is_gil_bound = False
        self._cores = cores
        self._thread_limits = NO_THREAD_LIMITS
        """Those of the latest `advance`."""
        self._started_priorities: dict[AttemptId, int] = {}
        """The priority of each batch that has started, on a thread or in a process, and has not ended."""
        self._served_at: dict[int, float] = {}
        """When a batch of each priority last started or ended."""
        self._progress_at = 0.0
        """When a batch last started or ended on a thread."""
        self._gil_bound_since = 0.0
        self._narrow_threads = cores
        self._narrow_until = 0.0
        """Until this time, only `_narrow_threads` batches of short calls may be awake."""

    def add(self, ticket: Ticket) -> None:
        """Add a waiting batch."""
        self.waiting[ticket.order.attempt] = ticket

    def remove(self, key: AttemptId, now: float) -> None:
        """Remove a batch, whether it is running, waiting or unknown."""
        self.waiting.pop(key, None)
        if key in self._started_priorities:
            priority = self._started_priorities.pop(key)
            self._served_at[priority] = now
        if self.running.pop(key, None) is not None:
            self._progress_at = now

    def tickets(self) -> list[Ticket]:
        """Return the running and the waiting batches."""
        return [*self.running.values(), *self.waiting.values()]

    # --- Which batches may start ----------------------------------------------------------------------------

    def advance(
        self, now: float, max_tasks: float = math.inf, thread_limits: ThreadLimits = NO_THREAD_LIMITS
    ) -> list[AttemptId]:
        """Mark the batches that may start as running, and return their keys. `max_tasks` of them fit into memory."""
        self._thread_limits = thread_limits
        started: list[AttemptId] = []
        overdue = self._count_overdue(now, max_tasks)
        while self.waiting:
            is_overdue = len(started) < overdue
            candidates = list(self.waiting.values()) if is_overdue else self._eligible(now, max_tasks)
            candidates = self._within_thread_limits(candidates)
            if not candidates:
                break
            key = self.take_turn(candidates).order.attempt
            self.running[key] = self.dequeue(key, now)
            self._progress_at = now
            started.append(key)
        return started

    def _within_thread_limits(self, tickets: list[Ticket]) -> list[Ticket]:
        """Return the tickets that the pool does not hold back (rule 1)."""
        limits = self._thread_limits
        can_apply = any(limit <= len(self.running) for limit in limits.values())
        if not can_apply:  # counting takes long if hundreds of batches run
            return tickets
        counts = self._running_counts()
        return [
            ticket
            for ticket in tickets
            if counts[ticket.profile] < limits.get(ticket.order.attempt, math.inf)
        ]

    def _count_overdue(self, now: float, max_tasks: float) -> int:
        """Return how many batches start because none has started or ended for too long (rule 2)."""
        stalled_secs = now - self._progress_at
        running = self.running.values()
        if len(running) >= max_tasks:  # only one, because each further task may exhaust the memory
            return 1 if stalled_secs >= PATIENCE_SECS else 0
        is_serial = self.is_gil_bound or len(running) == 1
        patience_secs = SERIAL_PATIENCE_SECS if is_serial else PATIENCE_SECS
        if stalled_secs < patience_secs:
            return 0
        # If earlier calls of these functions took about as long and then ended, these are slow rather than stuck.
        expected_secs = sum(ticket.profile.call_secs or 0.0 for ticket in running)
        if stalled_secs < 2 * expected_secs:
            return 0
        # The number of running batches doubles, as far as the memory allows.
        return int(min(len(running), max_tasks - len(running)))

    def _eligible(self, now: float, max_tasks: float) -> list[Ticket]:
        """Return the waiting batches for which there is memory and a core, or that need no core (rules 3 to 5)."""
        if len(self.running) >= max_tasks:
            return []
        # This is tested first, so that the hundreds of slots that a user may have chosen need not be counted.
        are_all_exempt = not any(ticket.adapts for ticket in self.waiting.values())
        if are_all_exempt or len(self.awake()) < self._max_awake(now):
            return list(self.waiting.values())
        return self._exempt_tickets()

    def awake(self) -> list[Ticket]:
        """Return the running batches that count as awake.

        Only the number of a function's sleepers is known. If it is two, its first two batches are taken to be asleep.
        """
        seen: Counter[Profile] = Counter()
        awake = []
        for ticket in self.running.values():
            seen[ticket.profile] += 1
            if seen[ticket.profile] > ticket.profile.sleepers:
                awake.append(ticket)
        return awake

    def _max_awake(self, now: float) -> int:
        """Return how many batches may be awake at once (rule 4)."""
        profiles = self._running_counts()
        if any(profile.fills_cores for profile in profiles):
            return 1
        is_narrow = now < self._narrow_until and all(profile.is_short for profile in profiles)
        return self._narrow_threads if is_narrow else self._cores

    def _exempt_tickets(self) -> list[Ticket]:
        """Return the waiting batches that may start although no core is free (rule 5)."""
        counts = self._running_counts()
        running_runs = {ticket.order.run for ticket in self.running.values()}
        top_priority = max(ticket.order.priority for ticket in self.running.values())

        def is_exempt(ticket: Ticket) -> bool:
            profile = ticket.profile
            if not ticket.adapts or ticket.order.priority > top_priority:
                return True
            if profile not in counts:
                # A new function has to run to be measured.
                is_unmeasured = profile.call_secs is None
                # A quick call from another cell should not wait for a long job.
                is_of_other_run = ticket.order.run not in running_runs
                if is_unmeasured or is_of_other_run:
                    return True
            # Downloads go from 1 to 2, 4 and 8 threads in as many measurements, even beside a job that fills the cores.
            growth = LIGHT_GROWTH if profile.is_light else GROWTH
            return counts[profile] < growth * int(profile.sleepers)

        return list(filter(is_exempt, self.waiting.values()))

    def _running_counts(self) -> Counter[Profile]:
        """Return the number of running batches of each function."""
        return Counter(ticket.profile for ticket in self.running.values())

    # --- Which of them goes first. The pool uses this order too. --------------------------------------------

    def take_turn(self, tickets: list[Ticket]) -> Ticket:
        """Choose the batch that goes next, and charge its run for the turn.

        The ticket with the lowest `_sort_key` decides whose turn it is: a run, and a priority. Of their batches, the first
        in depth-first order is chosen, because that frees the most memory.

        For example, A1 and A2 of run A arrive at 0 s and 2 s, and B1 of run B at 1 s. It is A's turn because of A1, but A2
        comes first in depth-first order and is chosen. A1 then counts as having arrived at 2 s, so B1 is next.
        """
        oldest = min(tickets, key=self._sort_key)
        run = oldest.order.run
        priority = oldest.order.priority
        alike = [other for other in tickets if other.order.run == run and other.order.priority == priority]
        # `ordinal` is the task's number in its run's depth-first order, or 0 if it has none.
        first = min(alike, key=lambda ticket: (ticket.order.ordinal, ticket.order.task))
        # If the run kept its earliest time of arrival, other runs would never get a turn.
        oldest.arrived = first.arrived
        return first

    def _sort_key(self, ticket: Ticket) -> tuple[float, float]:
        """Order batches by how long they have waited, with a head start of `PRIORITY_SECS` for each level of priority.

        As in the masters' queue, the wait starts again whenever a batch of the same priority starts or ends.

        For example, priority 1 was last served at 100 s, so its batches sort at 100 - 25 = 75. Batches of priority 2 that
        were last served at 110 s sort at 110 - 50 = 60, and go first. Once one of those starts or ends after 125 s, the
        others sort after 75, and priority 1 gets a turn.
        """
        priority = ticket.order.priority
        waiting_since = max(ticket.arrived, self._served_at.get(priority, -math.inf))
        return waiting_since - PRIORITY_SECS * priority, ticket.arrived

    def dequeue(self, key: AttemptId, now: float) -> Ticket:
        """Remove and return a waiting batch that starts now, on a thread or in a process."""
        ticket = self.waiting.pop(key)
        self._started_priorities[key] = ticket.order.priority
        self._served_at[ticket.order.priority] = now
        return ticket

    # --- Measurements ---------------------------------------------------------------------------------------

    def note_sleepers(self, sleepers: Mapping[Profile, float], busy_secs: float) -> None:
        """Record how many batches of each function are asleep. The process has computed for `busy_secs` since last time."""
        # The number falls gradually, because a measurement may catch many downloads between two requests.
        decay = 0.5 ** (busy_secs / HALF_LIFE_SECS)
        for profile in self._running_counts():
            profile.sleepers = max(sleepers.get(profile, 0), decay * profile.sleepers)

    def note_helped_call(self, profile: Profile, cores_used: float, *, began_alone: bool) -> None:
        """Record how many cores the process used during a call of a map with `batch_size=`; 0 unless helpers worked.

        A model's library has a thread for each core, and two of its calls at once take a fifth longer than in turn. So if
        such calls fill the cores together, they run alone, until one that `began_alone` for this reason leaves cores idle.
        """
        is_filled = cores_used >= FILLED_SHARE * self._cores
        if profile.fills_cores is None and is_filled:
            profile.fills_cores = True
        elif began_alone and not is_filled:
            profile.fills_cores = False

    def note_trial(self, now: float, trial: Trial) -> list[Ticket]:
        """Record a trial, and return the running batches that should give their threads up after their current calls.

        Each trial that blames the GIL halves the number of threads for short calls, so it settles where the threads help, or
        at one. A first trial may be wrong, however, and has no effect unless it is conclusive.

        For example, trials on eight cores blame the GIL at 1 s and 2 s. Short calls then get four threads for 4 * 1 s, and
        two if the next trial blames it too. At 6 s they get all cores again. If a trial agrees at 7 s, the threads are halved
        for 4 * 6 s, which is cut to `MAX_NARROW_SECS`. Trials cost time, so they become rarer.
        """
        awake = self.awake()
        max_awake = self._max_awake(now)
        if not trial.is_gil_bound:
            has_found_width = len(awake) <= max_awake < self._cores
            if not has_found_width:
                self.forget_trials()
            return []
        if not self.is_gil_bound:
            self.is_gil_bound = True
            self._gil_bound_since = now
            if not trial.is_conclusive:
                return []
        if now >= self._narrow_until:  # only a trial on all cores may prolong that period
            secs = min(NARROW_FACTOR * (now - self._gil_bound_since), MAX_NARROW_SECS)
            self._narrow_until = now + max(secs, CONCLUSIVE_SECS if trial.is_conclusive else 0.0)
            self._narrow_threads = self._cores
        self._narrow_threads = max(min(self._narrow_threads, len(awake)) // 2, 1)
        new_max_awake = self._max_awake(now)
        # Batches that exceed an unchanged limit are exempt from it, and others would take their place at once.
        is_limit_lower = new_max_awake < max_awake
        # The masters measure the calls again after a recall. Only thrashing costs more than that.
        return self._surplus(awake, new_max_awake) if is_limit_lower and trial.is_conclusive else []

    def forget_trials(self) -> None:
        """Give short calls all cores again."""
        self.is_gil_bound = False
        self._narrow_until = 0.0

    def _surplus(self, awake: list[Ticket], max_awake: int) -> list[Ticket]:
        """Return the batches beyond the `max_awake` most urgent ones, except for the first of each function."""
        awake = sorted(awake, key=lambda ticket: -ticket.order.priority)
        firsts = {ticket.profile: ticket for ticket in reversed(awake)}.values()
        return [ticket for ticket in awake[max_awake:] if ticket.adapts and ticket not in firsts]

    def bottlenecks(self, max_tasks: float) -> dict[RunId, str]:
        """Return what limits each run, for its status: "memory", "gil", "cores", or "" if most of its batches are asleep."""
        runs = [ticket.order.run for ticket in self.tickets()]
        if self.waiting and len(self.running) >= max_tasks:
            return dict.fromkeys(runs, "memory")
        counts = self._running_counts()
        bottlenecks = dict.fromkeys(runs, "")
        for ticket in self.tickets():
            is_mostly_awake = ticket.profile.sleepers <= counts[ticket.profile] / 2
            if is_mostly_awake:
                bottlenecks[ticket.order.run] = "gil" if self.is_gil_bound else "cores"
        for key, ticket in self.waiting.items():
            waits_for_process = self._thread_limits.get(key) == 0
            if waits_for_process:
                bottlenecks[ticket.order.run] = "cores"
        return bottlenecks
