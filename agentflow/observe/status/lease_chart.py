"""Chooses what a picture of a cluster's locks shows: the interval, and the keys that most need attention."""

from __future__ import annotations

import math
import threading
import weakref
from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from agentflow._util.system.forks import free_in_children
from agentflow.backends.backend import BackendView
from agentflow.backends.deployment import Deployment
from agentflow.core.control.plane import Plane
from agentflow.core.leases import Holder
from agentflow.observe.status.lease_log import Lease, LeaseLog, Wait

RECENT_SECS: Final = 60.0
NAMED: Final = 3
"""How many of a key's waiters are named."""


class KeyLane(NamedTuple):
    """A key's leases and waits, the number of those that are `waiting` now, and the names of the first."""

    key: str
    leases: Sequence[Lease]
    waits: Sequence[Wait]
    waiting: int
    waiters: Sequence[str]


class LeaseChart(NamedTuple):
    """Some lanes from `start` to `end`, which is the present if the chart `is_active`. The counts cover all keys."""

    lanes: Sequence[KeyLane]
    start: float
    end: float
    keys: int
    held: int
    contended: int

    @property
    def is_active(self) -> bool:
        """Whether it changes as time passes."""
        return bool(self.held or self.contended)


_logs: Final[weakref.WeakKeyDictionary[Deployment, LeaseLog]] = weakref.WeakKeyDictionary()
"""By deployment, since a rewind gives a simulation another. `_guard` guards all of them."""
_guard: Final = free_in_children(threading.Lock())


def _log_of(backend: BackendView) -> LeaseLog:
    """Return a cluster's log. Each record is read once, however many pictures are drawn."""
    deployment = backend.deployment
    if (log := _logs.get(deployment)) is None:
        log = _logs[deployment] = LeaseLog()
    log.read(deployment.trace.since(log.next_seq))
    return log


def lease_version(backend: BackendView) -> object:
    """Return a value that changes with the history of the locks, or None if there is none. It does not use the loop."""
    with _guard:
        log = _log_of(backend)
        return (log, log.version) if log.newest or log.waits else None


def lease_chart(
    backend: BackendView, most: int, keys: Sequence[str] = (), since: float | None = None
) -> LeaseChart:
    """Return up to `most` lanes, of `keys` or of any key, by default for the last minute in which they were used."""
    now, (queued, waiting) = backend.read(lambda: (backend.now, _queued(backend.plane())))
    with _guard:
        log, last = _log_of(backend), backend.deployment.trace.last
        if last is not None:
            # Other processes report late. A lease must not seem to expire because its renewal is on its way.
            now = max(now, last.time) if backend.deployment.holds_nodes else last.time
        waits: defaultdict[str, list[Wait]] = defaultdict(list)
        for wait in (*map(msgspec.structs.replace, log.waits), *queued):
            waits[wait.key].append(wait)
            waiting[wait.key] += wait.requests
        ends = {key: min(lease.end, lease.expires) for key, lease in log.newest.items()}
        chosen = set(keys) or ends.keys() | waits.keys()
        held = {key for key in chosen if ends.get(key, 0.0) > now}
        contended = {key for key in chosen if waiting[key]}
        end = now if held or contended else max((ends[key] for key in chosen & ends.keys()), default=now)
        earliest = end - RECENT_SECS if since is None else min(since, end)

        def urgency(key: str) -> tuple[bool, int, bool, float, str]:
            # Renewals move the end of a held lease, and ranking by it would make the lanes change places.
            recency = -log.newest[key].start if key in held else ends.get(key, 0.0)
            is_troubled = log.troubled_at(key, now) >= earliest
            return not is_troubled, -waiting[key], key not in held, -recency, key

        recent = (key for key in chosen if keys or waiting[key] or ends.get(key, -math.inf) >= earliest)
        lanes = [
            KeyLane(
                key,
                [lease for lease in log.leases(key, now) if lease.end >= earliest],
                [wait for wait in waits[key] if wait.end >= earliest],
                waiting[key],
                [wait.holder.name for wait in waits[key] if wait.end == math.inf][:NAMED],
            )
            for key in sorted(sorted(recent, key=urgency)[:most])
        ]
    starts = [lane.leases[0].start for lane in lanes if lane.leases]
    start = max(earliest, min(starts, default=earliest), 0.0)
    return LeaseChart(lanes, start, end, len(chosen), len(held), len(contended))


def _queued(plane: Plane) -> tuple[list[Wait], Counter[str]]:
    """Return the first tasks that the masters hold back for each key, and their number. They have asked no database."""
    first: list[Wait] = []
    counts: Counter[str] = Counter()
    gate = plane.gate
    for demand, lane in plane.tables.queue.demand_lanes() if gate.wanted or gate.held_up else ():
        locks = demand.locks
        is_refused = locks in gate.held_up
        for key in (key for key in locks if is_refused or key in gate.wanted):
            for each in islice(lane.tickets_with_tasks(), max(0, NAMED - counts[key])):
                since = plane.tables.entered_at(each.run, each.task)
                first.append(Wait(key, Holder("the queue", each.run.id, each.run.ids[each.task]), since))
            counts[key] += lane.size
    return first, counts
