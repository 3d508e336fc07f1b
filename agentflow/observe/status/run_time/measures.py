"""The facts from which a run's time is explained, and the sums that several rules need."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Final, Literal

import msgspec

from agentflow.backends.waiting import Cause, Reason, Stretch
from agentflow.core.control.runs import SETTLED, StateCode
from agentflow.execution.placement.function_placement import Placements
from agentflow.execution.telemetry.core_waits import WAITING_SHARE
from agentflow.execution.telemetry.losses import Losses
from agentflow.observe.explaining.failed_attempts import FailedAttempts
from agentflow.observe.status.run_time.standstill import Standstill
from agentflow.observe.status.run_time.timeline import (
    covered_secs,
    is_interrupted,
    run_clock,
    without_pauses,
    without_unknown_times,
)
from agentflow.observe.status.run_time.whole_calls import with_whole_calls
from agentflow.observe.status.statuses import BAD_ENDS, AttemptStatus, RunStatus

COMPUTING_SHARE: Final = 0.6
"""Calls that use this much of a core, or of all cores, are limited by it."""

GIL_CORES: Final = 1.2
"""Threads that use more cores than this do not take turns at one GIL."""

MORE_SLOTS: Final = 4
"""The largest factor by which advice multiplies the slots. What the calls wait for has its limits too."""


class Setting(msgspec.Struct, frozen=True, kw_only=True):
    """What is known about a run besides its attempts.

    Attributes
    ----------
    stretches : sequence of Stretch
        Why its tasks waited.
    executor : str
        What ran the calls. It is "other" for the user's executors, several kinds, and other machines.
    workers, slots : int
        The workers that could take its tasks, and the sum of their slots.
    group : str
        The group that all its tasks name, or "default".
    is_dedicated : bool
        Whether that group has a dedicated worker.
    cores, gils : int
        The cores of those workers, and the GILs that their threads share; 0 if that is unknown or does not apply.
    limit : str
        What the workers saw its calls compete for, if anything; see `Telemetry.held`.
    result_bytes : float
        The size of its results, which other processes would have to send.
    is_closed : bool
        Whether the cluster has ended.
    has_engines : bool
        Whether some workers pass their calls to Dask or Ray.
    is_warm : bool
        Whether the cluster had finished another run before this one, so that its processes were running.
    queued_until : mapping
        For each run that it waited for and could overtake, when the last task of that run left the queue.
    has_call_option : bool
        Whether a call can choose its own `executor=`.
    absent_slots : dict
        Those of the `slots` whose workers have stopped taking tasks during the run, by worker.
    has_grown : bool
        Whether tasks were added to it while it ran.
    placements : Placements or None
        Where its functions were called, if some could leave this process.
    standstill : Standstill or None
        What stops it at present.
    failed : FailedAttempts
        Its failures, and whether it is being refused.
    failed_in_company : int
        The rows that have failed before halving reached them.
    batch_sizes : mapping
        The `batch_size=` of each task that has one.
    """

    stretches: Sequence[Stretch] = ()
    executor: Literal["threads", "processes", "simulated", "other"] = "other"
    workers: int = 1
    slots: int = 1
    group: str = "default"
    is_dedicated: bool = False
    cores: int = 0
    gils: int = 0
    limit: str = ""
    result_bytes: float = 0.0
    losses: Losses = Losses()
    is_closed: bool = False
    has_engines: bool = False
    is_warm: bool = False
    queued_until: Mapping[str, float] = {}
    has_call_option: bool = False
    absent_slots: dict[str, int] = {}
    has_grown: bool = False
    placements: Placements | None = None
    standstill: Standstill | None = None
    failed: FailedAttempts = FailedAttempts()
    failed_in_company: int = 0
    batch_sizes: Mapping[int, int] = {}


class Measures:
    """The sums over a run's attempts and waits. They do not change, and their times are on the `run_clock`.

    Attributes
    ----------
    took : dict
        The duration of each task's latest attempt.
    repeated : list of AttemptStatus
        The attempts that ended without a result and were repeated automatically, or will be.
    call_secs, cpu_secs, busy_secs : float
        The total duration of the attempts, their CPU time, and for how long at least one was running.
    waited, lost : dict
        For each cause, how long any task waited for it, and how much of that running those tasks would have saved.
    """

    def __init__(self, status: RunStatus, setting: Setting) -> None:
        if setting.batch_sizes:
            status = with_whole_calls(status, setting.batch_sizes)
        status = without_unknown_times(status)
        self.run = run = without_pauses(status)
        self.setting = setting
        self.secs = run.elapsed
        self.took: dict[int, float] = {}
        self.by_function: defaultdict[str, list[AttemptStatus]] = defaultdict(list)
        self.secs_of: defaultdict[str, float] = defaultdict(float)
        for each in run.tries:
            name = run.functions[each.task]
            self.took[each.task] = secs = each.seconds(run.now)
            self.by_function[name].append(each)
            self.secs_of[name] += secs
        self.cpu_of = {name: self._cpu_secs(name) for name in self.by_function}
        self.call_secs, self.cpu_secs = sum(self.secs_of.values()), sum(self.cpu_of.values())
        self.busy_secs = covered_secs(run.tries, run.now)
        self.repeated = _repeated(status)
        self.waited: defaultdict[Cause, float] = defaultdict(float)
        self.lost: defaultdict[Cause, float] = defaultdict(float)
        for stretch in setting.stretches:
            self._add(
                stretch, run_clock(stretch.end, status.pauses) - run_clock(stretch.start, status.pauses)
            )

    def _cpu_secs(self, function: str) -> float:
        """Return a function's CPU time. Attempts that have reported none are assumed to be like the others."""
        reported = _reported(self.by_function[function])
        secs = self.total_secs(reported)
        if not secs:
            return 0.0
        # A running attempt is timed from its assignment, so it counts as half a call at most.
        calls = (len(reported) + len(self.by_function[function])) / 2
        return sum([each.cpu_s for each in reported]) * min(
            self.secs_of[function] / secs, calls / len(reported)
        )

    def _add(self, stretch: Stretch, secs: float) -> None:
        shares_slots = stretch.running > self.setting.slots + 1  # as coroutines do
        room = MORE_SLOTS * stretch.running if shares_slots else self.setting.slots
        waiting = stretch.waiting  # a sum over the causes, and each task may wait for its own lock
        more = min(waiting, room - stretch.running)
        for wait in stretch.waits:
            self.waited[wait.cause] += secs * min(wait.count, 1.0)
            if wait.cause.reason is Reason.SLOTS:
                self.lost[wait.cause] += secs * min(wait.count, 1.0) * (1 - 1 / MORE_SLOTS)
            elif more > 0:
                idle_share = more / max(stretch.running + more, 1.0)
                self.lost[wait.cause] += secs * idle_share * wait.count / waiting

    def total_secs(self, tries: Sequence[AttemptStatus]) -> float:
        """Return the sum of the durations of some attempts."""
        return sum([each.seconds(self.run.now) for each in tries])

    def waited_for(self, *reasons: Reason) -> float:
        """Return how long tasks waited for these reasons."""
        return min(self.secs, sum(secs for cause, secs in self.waited.items() if cause.reason in reasons))

    def lost_to(self, *reasons: Reason) -> float:
        """Return the time that waiting for these reasons has cost."""
        return sum(secs for cause, secs in self.lost.items() if cause.reason in reasons)

    @property
    def is_measured(self) -> bool:
        """Whether a call has ended, so that it is known whether the calls compute or wait."""
        return bool(_reported(self.run.tries))

    @property
    def is_mostly_waiting(self) -> bool:
        """Whether the finished calls mostly waited, other than for a core. A running one may lack only its process."""
        reported = _reported(self.run.tries)
        runnable_secs = sum([each.cpu_s for each in reported]) + self.setting.losses.core_wait_secs
        return runnable_secs < WAITING_SHARE * (self.total_secs(reported) or 1.0)

    def call_count(self, function: str) -> int:
        """Return the number of a function's attempts, except the interrupted ones that have no duration."""
        attempts = self.by_function[function]
        return sum(not is_interrupted(each) or each.finished != each.started for each in attempts)

    @property
    def calls_needed(self) -> int:
        """The number of calls that all tasks need, if none fails."""
        rows = Counter(self.setting.batch_sizes.values())
        batches = sum(math.ceil(count / size) for size, count in rows.items())
        return len(self.run.ids) - rows.total() + batches

    @property
    def lacks_cores(self) -> bool:
        """Whether the finished calls spent a third of their time waiting for a core."""
        return self.setting.losses.core_wait_secs > self.total_secs(_reported(self.run.tries)) / 3

    @property
    def has_waiting_tasks(self) -> bool:
        """Whether tasks are still waiting to start."""
        return StateCode.READY in self.run.states or StateCode.RETRYING in self.run.states

    @property
    def cores_used(self) -> float:
        """The mean number of cores in use while any call ran."""
        return self.cpu_secs / self.busy_secs if self.busy_secs else 0.0

    @property
    def fills_gils(self) -> bool:
        """Whether more threads would gain nothing if the calls hold the GIL."""
        gils = self.setting.gils
        may_hold_gil = 0 < gils < self.setting.cores and self.setting.limit != Reason.CORES
        return may_hold_gil and COMPUTING_SHARE * gils <= self.cores_used <= GIL_CORES * gils

    @property
    def fills_cores(self) -> bool:
        """Whether the calls and their child processes kept the cores busy."""
        return 0 < COMPUTING_SHARE * self.setting.cores <= self.cores_used

    @property
    def spare_secs(self) -> float:
        """The most that any schedule could save, given the cores."""
        return self.secs - self.cpu_secs / self.setting.cores if self.setting.cores else self.secs

    @property
    def path_secs(self) -> float:
        """The total duration of the latest attempts on the critical path."""
        return sum(self.took[task] for task in self.run.critical)

    @cached_property
    def longest_chain_secs(self) -> float:
        """The run's duration if no task had waited. The critical path may be a shorter chain that started late."""
        needs, ends = self.run.needs, dict(self.took)
        for _, task in sorted([(each.started, each.task) for each in self.run.tries if needs[each.task]]):
            ends[task] = self.took[task] + max([ends.get(need, 0.0) for need in needs[task]])
        return max(ends.values(), default=0.0)


def _reported(tries: Sequence[AttemptStatus]) -> list[AttemptStatus]:
    """Return the attempts whose workers have reported their real times."""
    return [each for each in tries if each.state in ("COMPLETED", "FAILED")]


def _repeated(run: RunStatus) -> list[AttemptStatus]:
    # The user has already dealt with the failures that came before a manual retry.
    since = run.pauses[-1][0] if run.pauses else -1.0
    bad = [each for each in run.tries if each.state in BAD_ENDS and each.started > since]
    latest = {each.task: each for each in run.tries} if bad else {}
    return [each for each in bad if latest[each.task] is not each or run.states[each.task] not in SETTLED]
