"""Finds each function's *width*: the number of its calls that keep the process busy when they run at once.

A thread that waits for the GIL looks like one that waits for a server, so the CPU time of one thread proves little. The
rules therefore look at all tasks together. Widths grow while the tasks leave the processor idle, and otherwise shrink to
the number of cores, or to one if a trial shows that further threads only compete for the GIL.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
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
    """

    secs: float
    uses: Mapping[Profile, Use]
    process_cores: float
    switches: int
    count_runnable: Callable[[], int]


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
    serial_secs : float
        For how long its tasks have used one core although more of them could have run.
    """

    name: str
    width: float
    call_secs: float | None = None
    cpu_share: float | None = None
    is_light: bool | None = None
    serial_secs: float = 0.0
    _credit_secs: float = CREDIT_SECS / 2
    _idle_secs: float = 0.0
    _waiting_secs: float = 0.0
    _alone_secs: float = 0.0
    _retrial_secs: float = RETRIAL_SECS[0]
    _trial: tuple[float, float] = (0.0, 0.0)
    _comparison: tuple[float, float, float] = (0.0, 0.0, 0.0)

    @property
    def weight(self) -> float:
        """The fraction of the process that one call occupies."""
        return 0.0 if self.is_light else 1 / self.width

    @property
    def runs_alone(self) -> bool:
        """Whether its calls run one at a time because they compete for the GIL."""
        return self._alone_secs > 0 and self.width < 1.5

    @property
    def waits(self) -> bool:
        """Whether its calls have recently been seen to wait."""
        return self._waiting_secs > 0

    def note_interval(self, secs: float, *, is_idle: bool) -> None:
        """Record whether the process was idle. Pauses count only if they add up to more than a twentieth of the time."""
        self._idle_secs = self._idle_secs + secs if is_idle else max(self._idle_secs - secs / 20, 0.0)
        self._waiting_secs -= secs
        if self._idle_secs >= CREDIT_SECS:
            self._idle_secs, self._alone_secs, self._waiting_secs = 0.0, 0.0, WAITING_SECS

    def widen(self, idle_secs: float) -> None:
        """Double the width, unless the pause is too short to tell from a hiccup."""
        self._credit_secs = max(self._credit_secs - idle_secs, 0.0)
        if not self._credit_secs:
            self.width = min(2 * self.width, MAX_WIDTH)
            self.serial_secs = 0.0

    def narrow(self, secs: float, threads: float, cores: int) -> None:
        """Move the width towards its minimum. This is gradual, because tasks that also wait need more than that."""
        self._credit_secs = min(self._credit_secs + secs / 2, CREDIT_SECS)
        self._alone_secs = max(self._alone_secs - secs, 0.0)
        least = 1 if self._alone_secs else cores
        half_life = WAITING_SECS if self.waits else TRIAL_SECS
        self.width = max(
            least, min(self.width, threads + 1 if self.waits else threads) * 0.5 ** (secs / half_life)
        )

    def try_in_parallel(self, secs: float, threads: float, useful_cores: float) -> None:
        """Add a busy interval to the trial of whether several threads do more than one would."""
        if self._alone_secs:
            self.serial_secs += secs
        elif threads > 1.5 and not self.waits:
            total, useful = self._trial = self._trial[0] + secs, self._trial[1] + secs * useful_cores
            if total >= TRIAL_SECS:
                self._trial = 0.0, 0.0
                self._conclude(total, is_serial=useful < SERIAL_CORES * total)

    def _conclude(self, secs: float, *, is_serial: bool) -> None:
        if not is_serial:
            self.serial_secs, self._retrial_secs = max(self.serial_secs - secs, 0.0), RETRIAL_SECS[0]
            return
        self.serial_secs += secs
        if self.call_secs is not None and self.call_secs < SHORT_SECS:
            # Later arguments may be larger, so the trial is repeated, but ever less often: each one costs time.
            self._alone_secs = self._retrial_secs
            self._retrial_secs = min(6 * self._retrial_secs, RETRIAL_SECS[1])

    def compare(self, use: Use, mean_share: float) -> None:
        """Compare its threads with the average one, so that downloads do not queue behind a computation."""
        secs, used, expected = self._comparison
        secs, used = secs + use.thread_secs, used + use.cpu_secs
        expected += mean_share * use.thread_secs
        self._comparison = secs, used, expected
        if secs >= TRIAL_SECS:
            self._comparison, self.is_light = (0.0, 0.0, 0.0), used < min(expected / 3, secs / 10)


def adapt(load: Load, cores: int, *, has_backlog: bool) -> None:
    """Update the profiles of the functions that ran. `has_backlog` says whether a batch is waiting to start."""
    secs = load.secs
    used = sum(each.cpu_secs for each in load.uses.values()) / secs
    threads = sum(each.thread_secs for each in load.uses.values()) / secs
    if threads < 0.5:  # there was too little work to learn from
        return
    for profile, use in load.uses.items():
        profile.compare(use, used / threads)
    heavy = [each for each in load.uses if not each.is_light]
    useful = used - SWITCH_SECS * load.switches / secs
    # The masters need the GIL too, so tasks that compute get less than a whole core. Tasks that use very little are
    # waiting, whatever else the program does.
    has_room = load.process_cores < 0.9 or used < 0.4
    # If other programs have the cores, computing tasks get little CPU time, but they are runnable.
    has_room = has_room and not load.count_runnable()
    for profile in heavy:
        profile.note_interval(secs, is_idle=has_room and load.process_cores < 0.8)
    # Tasks that wait, and otherwise release the GIL, can fill one core or several and still leave others idle.
    is_parallel = 1.5 < used < 0.7 * cores and useful > 0.9 * used
    if (
        not has_room
        and load.process_cores < 0.85 * cores
        and (is_parallel or all(each.waits for each in heavy))
    ):
        has_room = load.count_runnable() < cores
    if has_room:
        for profile in heavy if has_backlog else ():
            # Where the whole process sleeps, no task can be waiting for the GIL, and brief evidence is enough.
            profile.widen(10 * secs if load.process_cores < 0.5 else secs)
        return
    if used < 0.1:  # a task that has just woken up is runnable too
        return
    # Two runnable threads are not waiting for the GIL, even if they share a core for now. With many switches that
    # proves nothing: a thread is also runnable on its way to take the GIL.
    if threads > 1.5 and 0.9 * used < useful < SERIAL_CORES and load.count_runnable() > 1:
        useful = SERIAL_CORES + 0.03  # only just, because looking releases the GIL and may wake a thread
    for profile in heavy:
        profile.try_in_parallel(secs, threads, useful)
        profile.narrow(secs, threads, cores)
