"""Rate limits: keeps a function's tasks in the queue while it has used up its calls for the period.

Invariant: no window of one period contains more calls than the limit. An attempt counts from its assignment until one
period after the plane learns that its call was made, and a task is assigned only while fewer attempts count than its
limit allows. Of any calls within one period, all the others therefore counted when the last was assigned.

The plane cannot count from the assignment alone, because a call may start much later: after a slow message, an import
or the start of a process. It learns of the call when the attempt ends, or from `CallsMade` if the attempt is still
running after its *reach*, the time that a call is given to reach its service.

Assignments are recomputed when the log is replayed. Changing a constant or a rule here therefore requires a new
protocol version and a new disk format. The reach is exempt, since it acts only through `CallsMade`, which is in the log.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Iterable
from typing import Final

import msgspec

from agentflow.core.control.commands import Rate
from agentflow.ids import AttemptId

REACH_SHARE: Final = 0.05
MAX_REACH_SECS: Final = 1.0
"""The reach as a share of the period, and its maximum. Long calls lose this share of their throughput."""

FIRST_REACH_SECS: Final = 0.5
"""The minimum reach of a function's first calls, which also import modules and open connections."""

QUICK_SHARE: Final = 0.1
PATIENT_SECS: Final = 1.5
"""While some calls take less than `QUICK_SHARE` of the period, the reach is `PATIENT_SECS`, or that many periods if less.

Quick calls lose nothing by that, since they end sooner. One that is still running has probably been delayed on its way:
if a burst overflows a server's backlog of connections, TCP tries again after one second.
"""

STALE_SECS: Final = 2.0
"""A worker starts a rate-limited attempt only within this time of a heartbeat that the leader answered with it.

An attempt that the plane has given up can therefore start at most this much later.
"""


class Meter(msgspec.Struct, array_like=True):
    """The attempts that count against the limits of one function and period.

    Attributes
    ----------
    pending : dict
        The running attempts whose calls are not known to be made, each with its reach.
    expiries : list
        When each of the others stops counting, in order.
    assigned : int
        The number of attempts since the meter was last idle.
    patient : int
        The number of further attempts after which the latest quick call is forgotten; see `PATIENT_SECS`.
    """

    function: str
    period: float
    pending: dict[AttemptId, float] = {}
    expiries: list[float] = []
    assigned: int = 0
    patient: int = 0

    @property
    def used(self) -> int:
        """The number of attempts that count."""
        return len(self.pending) + len(self.expiries)


class Rates:
    """Decides whether a rate-limited task may be assigned.

    Attributes
    ----------
    meters : dict
        The meters by function and period. Tasks whose limits differ only in their counts use the same one.
    """

    __slots__ = ("meters",)

    def __init__(self, meters: Iterable[Meter] = ()) -> None:
        self.meters = {(each.function, each.period): each for each in meters}

    def meter(self, rate: Rate) -> Meter | None:
        """Return the meter of a limit, or None if it is idle."""
        return self.meters.get((rate.function, rate.period))

    def is_open(self, rate: Rate | None) -> bool:
        """Return whether a task with this limit, or with none, may be assigned."""
        meter = None if rate is None else self.meter(rate)
        return rate is None or meter is None or meter.used < rate.count

    def would_use_up(self, rate: Rate, other: Rate | None) -> bool:
        """Return whether one more call under `rate` would close the `other` limit."""
        if other is None or (other.function, other.period) != (rate.function, rate.period):
            return False
        meter = self.meter(rate)
        used = 0 if meter is None else meter.used
        return used + 1 >= other.count

    def reach(self, rate: Rate | None, attempt: AttemptId) -> float:
        """Return the reach of an attempt whose call is not known to be made, and 0 for any other attempt."""
        meter = None if rate is None else self.meter(rate)
        if meter is None or attempt not in meter.pending:
            return 0.0
        return max(meter.pending[attempt], PATIENT_SECS * min(meter.period, 1.0) if meter.patient else 0.0)

    def enter(self, rate: Rate, attempt: AttemptId) -> None:
        """Count an attempt that has been assigned."""
        meter = self.meter(rate)
        if meter is None:
            meter = self.meters[rate.function, rate.period] = Meter(rate.function, rate.period)
        meter.assigned += 1
        reach = min(REACH_SHARE * rate.period, MAX_REACH_SECS)
        meter.patient = max(0, meter.patient - 1)
        meter.pending[attempt] = max(reach, FIRST_REACH_SECS) if meter.assigned <= rate.count else reach

    def confirm(self, rate: Rate | None, attempt: AttemptId, called_by: float | None) -> None:
        """Record the latest time of an attempt's call, or None if it makes none. Only the first record counts."""
        meter = None if rate is None else self.meter(rate)
        if meter is not None and meter.pending.pop(attempt, None) is not None and called_by is not None:
            insort(meter.expiries, called_by + meter.period)

    def note_duration(self, rate: Rate, secs: float) -> None:
        """Record how long a call took."""
        if secs < QUICK_SHARE * rate.period and (meter := self.meter(rate)) is not None:
            meter.patient = 2 * rate.count

    def expire(self, at: float) -> None:
        """Drop the meters that were idle, and then the attempts that have stopped counting."""
        self.meters = {key: meter for key, meter in self.meters.items() if meter.used}
        for meter in self.meters.values():
            del meter.expiries[: bisect_right(meter.expiries, at)]

    def due(self, queued: Iterable[Rate]) -> list[float]:
        """Return the times at which a limit of the queued tasks may open, or a meter becomes idle.

        Nothing waits for an idle meter. But the plane's time does not include the time since its last entry when
        the masters restart, so old calls would count again.
        """
        closed = [self.meters[rate.function, rate.period] for rate in queued if not self.is_open(rate)]
        first = [meter.expiries[0] for meter in closed if meter.expiries]
        return first + [meter.expiries[-1] for meter in self.meters.values() if meter.expiries]

    def move(self, seconds: float) -> None:
        """Shift all times after a clock step."""
        for meter in self.meters.values():
            meter.expiries = [each + seconds for each in meter.expiries]
