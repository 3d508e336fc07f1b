"""Finds each function's *width*: the number of its calls that keep the process busy when they run at once.

A thread that waits for the GIL looks like one that waits for a server, so the CPU time of one thread proves little. The
rules therefore look at all tasks together:

1. While the tasks leave the processor idle, widths double.
2. Otherwise they shrink to the number of cores, or to one if a trial shows that short calls only compete for the GIL.
3. A function that uses far less CPU time than those around it is not limited.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from statistics import fmean
from typing import Final, NamedTuple

__all__ = ["Load", "Profile", "Use", "adapt"]

MAX_WIDTH: Final = 1 << 16

CREDIT_SECS: Final = 0.05
"""How long a function that has been computing must leave the processor idle before its width grows."""

TRIAL_SECS: Final = 0.08
"""How long calls are measured before a conclusion is drawn."""

RETRIAL_SECS: Final = (0.5, 16.0)
"""The first and the longest interval at which a function that runs alone is tried on all cores again."""

WAITING_SECS: Final = 2.0
"""For how long a function that has left the process idle is assumed to wait for something other than the GIL."""

SWITCH_SECS: Final = 6e-5
"""The CPU time that is wasted when the GIL passes to another thread. Short pandas calls pass it 5,000 times a second."""

SERIAL_CORES: Final = 1.1
"""Threads that together do less useful work than this many cores gain nothing over one thread."""

SHORT_SECS: Final = 0.02
"""Only shorter calls are run alone. A longer one may have a parallel phase that the trial did not see."""

RETRIAL_GROWTH: Final = 6

PAUSE_SHARE: Final = 0.05
"""Pauses that add up to less than this share of the time are hiccups."""

ANY: Final = 0.5
SEVERAL: Final = 1.5
"""A mean number of threads or cores above these stands for at least one, and for at least two."""

BUSY_CORES: Final = 0.9
IDLE_CORES: Final = 0.8
"""A process that uses less than the first has room at the GIL. Below the second, its tasks are known to wait."""

ASLEEP_CORES: Final = 0.5
ASLEEP_WEIGHT: Final = 10
"""In a process that uses less, no task waits for the GIL, so an interval counts as this many."""

COMPUTING_CORES: Final = 0.4
"""Tasks that use less are waiting, whatever else the program does. The masters and the user's cell need the GIL too."""

LIGHT_SHARE: Final = 0.1
LIGHT_RATIO: Final = 3
"""A light function computes for less than this share of its time, and this many times less than the average one."""

FULL_SHARE: Final = 0.85
SPARE_SHARE: Final = 0.7
"""The process fills the cores if it uses the first share of them. Tasks that use less than the second leave some idle."""

USEFUL_SHARE: Final = 0.9
"""Threads whose useful work is less than this share of their CPU time keep passing the GIL."""

HELPED_SHARE: Final = 0.2
"""Tasks whose helper threads do more than this share of their work sleep because of those, and not of the GIL."""

AWAKE_SHARE: Final = 0.8
"""Threads that have a core, or wait for one, for this share of their time do not wait for the GIL: they would sleep."""


class Use(NamedTuple):
    """The CPU time and the elapsed time of one function's threads, each summed over the threads."""

    cpu_secs: float
    thread_secs: float


class Load(NamedTuple):
    """What the process did in an interval of `secs`.

    Attributes
    ----------
    uses : dict
        The use by each function that ran.
    process_cores : float
        The average number of cores that the whole process used.
    switches : int
        How often one of its threads went to sleep.
    count_runnable : callable
        Counts the tasks that have a core or wait for one. It is slow, so it is called only when needed.
    granted_share : callable
        Returns the share of the CPU time that they asked for which the tasks got, since the previous call. It is slow too.
    wants_cores : callable
        Returns whether at least half of a function's tasks are runnable, or one for each core. It is slow too.
    helper_cores : float
        The average number of cores that the tasks' helper threads used; see `meter`.
    """

    secs: float
    uses: Mapping[Profile, Use]
    process_cores: float
    switches: int
    count_runnable: Callable[[], int]
    granted_share: Callable[[], float]
    wants_cores: Callable[[Profile], bool]
    helper_cores: float = 0.0

    @property
    def threads(self) -> float:
        """The mean number of tasks."""
        return sum(each.thread_secs for each in self.uses.values()) / self.secs

    @property
    def used(self) -> float:
        """The mean number of cores that the tasks used."""
        return sum(each.cpu_secs for each in self.uses.values()) / self.secs

    @property
    def useful(self) -> float:
        """The same without the cost of passing the GIL."""
        return self.used - SWITCH_SECS * self.switches / self.secs


def _is_serial(trial: list[Load]) -> bool:
    """Return whether the GIL kept the threads from doing more than one would."""
    secs = [each.secs for each in trial]
    threads = fmean([each.threads for each in trial], secs)
    used, useful = fmean([each.used for each in trial], secs), fmean([each.useful for each in trial], secs)
    if useful >= SERIAL_CORES:
        return False
    if fmean([each.helper_cores for each in trial], secs) > HELPED_SHARE * used:
        return False
    # Other programs may have had the cores.
    return useful < USEFUL_SHARE * used or used < AWAKE_SHARE * threads * trial[-1].granted_share()


@dataclass(eq=False, slots=True)
class Profile:
    """What is known about the calls of one function.

    The meter writes `call_secs` and `cpu_share` under the gate's lock, and the gate's watcher thread owns the rest.

    Attributes
    ----------
    call_secs, cpu_share : float or None
        The CPU time per call of its latest batch, and the fraction of that batch's duration that was CPU time.
    is_light : bool or None
        Whether it uses far less CPU time than the tasks around it; None until it has been measured.
    is_serial : bool
        Whether its calls competed for the GIL in the latest trial.
    serial_secs : float
        For how long its tasks have used one core although more of them could have run.
    """

    name: str
    width: float
    call_secs: float | None = None
    cpu_share: float | None = None
    is_light: bool | None = None
    is_serial: bool = False
    serial_secs: float = 0.0
    _credit_secs: float = CREDIT_SECS / 2
    _idle_secs: float = 0.0
    _waiting_secs: float = 0.0
    _alone_secs: float = 0.0
    _retrial_secs: float = RETRIAL_SECS[0]
    _trial: list[Load] = field(default_factory=list)
    _comparison: tuple[float, float, float] = (0.0, 0.0, 0.0)

    @property
    def weight(self) -> float:
        """The fraction of the process that one call occupies."""
        return 0.0 if self.is_light else 1 / self.width

    @property
    def runs_alone(self) -> bool:
        """Whether its calls run one at a time because they compete for the GIL."""
        return self._alone_secs > 0 and self.width < SEVERAL

    @property
    def waits(self) -> bool:
        """Whether its calls have recently been seen to wait."""
        return self._waiting_secs > 0

    def note_interval(self, secs: float, *, is_idle: bool) -> None:
        """Record whether the process was idle."""
        self._idle_secs = (
            self._idle_secs + secs if is_idle else max(self._idle_secs - PAUSE_SHARE * secs, 0.0)
        )
        self._waiting_secs -= secs
        if self._idle_secs >= CREDIT_SECS:
            self._idle_secs, self._alone_secs, self._waiting_secs = 0.0, 0.0, WAITING_SECS

    def widen(self, idle_secs: float) -> None:
        """Double the width, unless the pause is too short to tell from a hiccup."""
        # One reading may miss a computing task while it passes its work from one thread to another.
        self._credit_secs = max(self._credit_secs - min(idle_secs, CREDIT_SECS / 2), 0.0)
        if not self._credit_secs:
            self.width = min(2 * self.width, MAX_WIDTH)
            self.serial_secs = 0.0

    def narrow(self, secs: float, threads: float, cores: int) -> None:
        """Move the width towards its minimum. This is gradual, because tasks that also wait need more than that."""
        self._credit_secs = min(self._credit_secs + secs / 2, CREDIT_SECS)
        self._alone_secs = max(self._alone_secs - secs, 0.0)
        least = 1 if self._alone_secs else cores
        if self.waits:
            width, half_life = min(self.width, threads + 1), WAITING_SECS
        else:
            width, half_life = min(self.width, threads), TRIAL_SECS
        self.width = max(least, width * 0.5 ** (secs / half_life))

    def try_in_parallel(self, load: Load) -> None:
        """Add a busy interval to the trial of whether several threads do more than one would."""
        if self._alone_secs:
            self.serial_secs += load.secs
        elif load.threads > SEVERAL and not self.waits:
            self._trial.append(load)
            if len(self._trial) == 1:
                load.granted_share()  # the next call then covers only this trial
            # A busy machine disturbs the measurement, so time without a core does not count.
            elif sum(each.secs * min(each.process_cores, 1) for each in self._trial) >= TRIAL_SECS:
                secs = sum(each.secs for each in self._trial)
                self.is_serial, self._trial = _is_serial(self._trial), []
                self._conclude(secs)

    def _conclude(self, secs: float) -> None:
        if not self.is_serial:
            self.serial_secs, self._retrial_secs = max(self.serial_secs - secs, 0.0), RETRIAL_SECS[0]
            return
        self.serial_secs += secs
        if self.call_secs is not None and self.call_secs < SHORT_SECS:
            # Later arguments may be larger, so the trial is repeated, but ever less often: each one costs time.
            self._alone_secs = self._retrial_secs
            self._retrial_secs = min(RETRIAL_GROWTH * self._retrial_secs, RETRIAL_SECS[1])

    def compare(self, use: Use, mean_share: float, wants_cores: Callable[[Profile], bool]) -> None:
        """Compare its threads with the average one, so that downloads do not queue behind a computation."""
        secs, used, expected = self._comparison
        secs, used = secs + use.thread_secs, used + use.cpu_secs
        expected += mean_share * use.thread_secs
        self._comparison = secs, used, expected
        if secs >= TRIAL_SECS:
            self._comparison = 0.0, 0.0, 0.0
            has_used_little = used < min(expected / LIGHT_RATIO, LIGHT_SHARE * secs)
            # On a busy machine, tasks that compute may get no core during a whole comparison.
            self.is_light = has_used_little and (self.is_light or not wants_cores(self))


def adapt(load: Load, cores: int, *, has_backlog: bool) -> str | None:
    """Update the profiles of the functions that ran, and return what limits them: "gil", "cores" or nothing.

    `has_backlog` says whether a batch is waiting to start.
    """
    secs, used, threads = load.secs, load.used, load.threads
    if threads < ANY:  # there was too little work to learn from
        return None
    for profile, use in load.uses.items():
        profile.compare(use, used / threads, load.wants_cores)
    heavy = [each for each in load.uses if not each.is_light]
    # If other programs have the cores, computing tasks get little CPU time, but they are runnable.
    are_waiting = (load.process_cores < BUSY_CORES or used < COMPUTING_CORES) and not load.count_runnable()
    for profile in heavy:
        profile.note_interval(secs, is_idle=are_waiting and load.process_cores < IDLE_CORES)
    if are_waiting or _has_spare_cores(load, heavy, cores):
        for profile in heavy if has_backlog else ():
            profile.widen(ASLEEP_WEIGHT * secs if load.process_cores < ASLEEP_CORES else secs)
        return None
    if used < LIGHT_SHARE:  # a task that has just woken up is runnable too
        return None
    for profile in heavy:
        profile.try_in_parallel(load)
        profile.narrow(secs, threads, cores)
    return "gil" if any(each.is_serial for each in heavy) else "cores"


def _has_spare_cores(load: Load, heavy: list[Profile], cores: int) -> bool:
    """Return whether tasks that wait, and otherwise release the GIL, fill some cores and leave others idle."""
    is_parallel = SEVERAL < load.used < SPARE_SHARE * cores and load.useful > USEFUL_SHARE * load.used
    may_use_more = is_parallel or all(each.waits for each in heavy)
    return may_use_more and load.process_cores < FULL_SHARE * cores and load.count_runnable() < cores
