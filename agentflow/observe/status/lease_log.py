"""The history of a cluster's locks, read from the trace: who held each key and when, and who waited.

Law: the leases of a lane are in the order of their tokens and do not overlap. Events of different processes may
arrive in any order or not at all, so a lease whose end was not observed says so.
"""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from collections.abc import Sequence
from itertools import islice
from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec

from agentflow.core.leases import Holder, LeaseEvent
from agentflow.core.record import Record

MAX_LEASES: Final = 20_000
MAX_RENEWALS: Final = 200
MAX_WAITS: Final = 1_000
MAX_FAULTS: Final = 200

LATE_SECS: Final = 0.25
"""An event is recorded after the database's answer, so a lease may seem to expire this long after the next began."""

RETRY_SECS: Final = 1.0
"""A task that asks for its lock again within this time has been waiting in the queue meanwhile."""

_KINDS: Final = frozenset({"lock", "fault", "pause", "resume", "crash", "remove"})

Ending: TypeAlias = Literal["held", "released", "expired", "forced", "unknown"]


class NodeFault(NamedTuple):
    """The `pause`, `resume`, `crash` or `remove` of a node."""

    time: float
    node: str
    kind: str


class Lease(msgspec.Struct):
    """One holder's tenure. Unless it `is_reported` by its holder, only others have seen it, now and then."""

    token: int
    holder: Holder
    start: float
    expires: float
    end: float = math.inf
    ending: Ending = "held"
    reason: str = ""
    renewals: tuple[float, ...] = ()
    faults: tuple[NodeFault, ...] = ()
    is_reported: bool = False


class Wait(msgspec.Struct):
    """A wait for a key. `requests` counts the holder's open ones, since its threads may wait side by side."""

    key: str
    holder: Holder
    start: float
    end: float = math.inf
    requests: int = 0


class LeaseLog:
    """The latest leases and waits. It is not thread-safe.

    Attributes
    ----------
    newest : dict
        The lease with the largest token of each key.
    waits : deque of Wait
        In the order in which they began.
    version : int
        The number of records that may have changed it.
    next_seq : int
        The sequence number of the first record that it has not read.
    """

    def __init__(self) -> None:
        self.newest: dict[str, Lease] = {}
        self.waits: deque[Wait] = deque()
        self.version = self.next_seq = 0
        self._leases: dict[str, dict[int, Lease]] = {}
        self._by_age: OrderedDict[tuple[str, int], None] = OrderedDict()
        self._last_waits: dict[tuple[str, Holder], Wait] = {}
        self._faults: deque[NodeFault] = deque(maxlen=MAX_FAULTS)
        self._failed_at: dict[str, float] = {}
        self._speed = 1.0

    def read(self, records: Sequence[Record]) -> None:
        """Add the next records of the trace."""
        if records:
            self.next_seq = records[-1].seq + 1
        for record in [each for each in records if each.kind in _KINDS]:
            self.version += 1
            event = record.payload
            if isinstance(event, LeaseEvent):
                (self._add_to_lease if event.token else self._add_to_wait)(event, record.time)
            elif record.kind not in ("fault", "lock"):
                self._add_fault(NodeFault(record.time, record.node, record.kind))
            elif record.type == "speed" and event:
                self._change_speed(event, record.time)

    def leases(self, key: str, now: float) -> list[Lease]:
        """Return copies of a key's leases, each with its end. That of a lease that is held is `now`."""
        found: list[Lease] = []
        next_start = math.inf
        for _, lease in sorted(self._leases.get(key, {}).items(), reverse=True):
            end, ending = _end_of(lease, next_start, now)
            next_start = start = min(lease.start, end)
            faults = (each for each in self._faults if each.node == lease.holder.owner)
            during = tuple(each for each in faults if start <= each.time <= end)
            found.append(msgspec.structs.replace(lease, start=start, end=end, ending=ending, faults=during))
        return found[::-1]

    def troubled_at(self, key: str, now: float) -> float:
        """Return when one of a key's last leases was lost, `now` if its holder has failed, and otherwise `-inf`."""
        for lease in islice(reversed(self._leases.get(key, {}).values()), 3):
            if lease.ending == "forced":
                return lease.end
            has_failed = self._failed_at.get(lease.holder.owner, -math.inf) >= lease.start
            if lease.ending == "held" and lease.is_reported and (has_failed or lease.expires <= now):
                return min(lease.expires, now)
        return -math.inf

    def _add_to_lease(self, event: LeaseEvent, time: float) -> None:
        until = time + event.left_s * self._speed
        lease = self._leases.setdefault(event.key, {}).setdefault(
            event.token, Lease(event.token, event.holder, time - event.held_s * self._speed, until)
        )
        if event.token >= self.newest.get(event.key, lease).token:
            self.newest[event.key] = lease
        if event.change not in ("seen", "force"):
            lease.holder, lease.is_reported = event.holder, True
        if event.change == "force":
            # The holder may have released the lock between the reading of its row and the forced release.
            if lease.ending != "released" or lease.end > time:
                lease.end, lease.ending, lease.reason = min(time, lease.end), "forced", event.reason
        elif event.change == "release":
            if lease.ending == "held" and time <= lease.expires:
                lease.end, lease.expires, lease.ending = until, until, "released"
        elif event.change == "stale":
            # Only force ends a lease before its time. Another program's is not in the trace.
            if lease.ending == "held" and time < lease.expires - LATE_SECS:
                lease.end, lease.ending = time, "forced"
        else:
            lease.expires = max(lease.expires, until)
            if event.change == "renew":
                lease.renewals = (*lease.renewals[1 - MAX_RENEWALS :], time)
        wait = self._last_waits.get((event.key, event.holder))
        if event.change == "grant" and wait and wait.holder.task and wait.end < time <= wait.end + RETRY_SECS:
            wait.end = time
        self._keep(event.key, event.token)

    def _keep(self, key: str, token: int) -> None:
        """Count a lease as the most recent, and forget the least recent if there are too many."""
        self._by_age[key, token] = None
        self._by_age.move_to_end((key, token))
        if len(self._by_age) > MAX_LEASES:
            (key, token), _ = self._by_age.popitem(last=False)
            del self._leases[key][token]
            if not self._leases[key]:
                del self._leases[key], self.newest[key]

    def _add_to_wait(self, event: LeaseEvent, time: float) -> None:
        wait = self._last_waits.get((event.key, event.holder))
        if event.change == "waited":
            if wait is not None and wait.requests:
                wait.requests -= 1
                wait.end = math.inf if wait.requests else time
            return
        if wait is None or time > wait.end + (RETRY_SECS if event.holder.task else 0.0):
            wait = self._last_waits[event.key, event.holder] = Wait(event.key, event.holder, time)
            self.waits.append(wait)
        wait.requests += 1
        wait.end = math.inf
        if len(self.waits) > MAX_WAITS:
            oldest = self.waits.popleft()
            if self._last_waits[oldest.key, oldest.holder] is oldest:
                del self._last_waits[oldest.key, oldest.holder]

    def _add_fault(self, fault: NodeFault) -> None:
        self._faults.append(fault)
        self._failed_at = {each.node: each.time for each in self._faults}
        if fault.kind in ("crash", "remove"):  # a dead process does not report the end of its waits
            for wait in self.waits:
                if wait.requests and wait.holder.owner == fault.node:
                    wait.requests, wait.end = 0, fault.time

    def _change_speed(self, speed: float, time: float) -> None:
        """Move the expiries that lie ahead: the database's clock does not follow the cluster's speed."""
        for lease in self.newest.values():
            if lease.expires > time:
                lease.expires = time + (lease.expires - time) * speed / self._speed
        self._speed = speed


def _end_of(lease: Lease, next_start: float, now: float) -> tuple[float, Ending]:
    """Return when and how a lease ended."""
    is_last = next_start == math.inf
    if lease.ending != "held":
        is_kept = is_last and lease.end > now  # by `keep_secs`
        return (now, "held") if is_kept else (min(lease.end, next_start), lease.ending)
    if is_last and now < lease.expires:
        return now, "held"
    has_run_out = lease.is_reported and next_start >= lease.expires - LATE_SECS
    return min(lease.expires, next_start), "expired" if has_run_out else "unknown"
