"""Names the reservations that keep ready tasks waiting, and says when they lapse."""

from __future__ import annotations

import math
from typing import Any, Final

from agentflow.core.control.limits.lapses import Asset
from agentflow.core.control.limits.reservations import reservations_against
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.plane import Plane
from agentflow.core.control.queue.demand import Demand
from agentflow.core.control.queue.heads import Head, score_key
from agentflow.core.control.queue.lanes import Ticket
from agentflow.observe.explaining.findings import Finding
from agentflow.observe.explaining.snapshot import ClusterSnapshot

MAX_REPORTED: Final = 3
"""A diagnosis names at most this many reservations."""


def held_back_tasks(plane: Plane) -> list[Ticket]:
    """Return the first task that waits for each of the reservations that lapse next."""
    lapses = plane.tables.lapses
    assets = [asset for asset in lapses.of if not lapses.has_lapsed(asset, plane.at)]
    assets.sort(key=lambda asset: (lapses.of[asset].begins, asset))
    found: dict[int, Ticket] = {}
    for asset in assets[:MAX_REPORTED]:
        heads = [head for head in plane.queue.lane_heads() if _waits_for(plane, head, asset)]
        if heads:
            first = min(heads, key=score_key).ticket
            found[first.number] = first
    return list(found.values())


def _waits_for(plane: Plane, head: Head, asset: Asset) -> bool:
    """Return whether a task could use a reserved asset at once."""
    demand = head.demand
    if not plane.admitted([demand]):
        return False
    if asset.kind == "resource":
        worker = plane.workers[asset.worker]
        return asset.name in dict(demand.resources) and worker.meets(demand) and worker.has_room(demand)
    return any(each.asset == asset for each in reservations_against(plane.tables, head))


def reserved_lock_or_permit(
    snapshot: ClusterSnapshot, head: Head, waits: str, facts: dict[str, Any]
) -> Finding | None:
    """Report a lock of a task, or the next call of its rate limit, that is reserved for another task."""
    against = reservations_against(snapshot.plane.tables, head)
    if not against:
        return None
    asset, owner = against[0]
    run = owner.ticket.run
    name = run.ids[owner.ticket.task]
    what = f"the lock {asset.name!r}. It"
    if asset.kind == "permit":
        what = f"the rate limit of {asset.name}. Its next call"
    return Finding(
        "reserved",
        f"{waits} for {what} is reserved for {name!r} of {run.id}, which goes first and waits for the rest of what "
        f"it needs.{_until(snapshot, asset)}",
        {**facts, "locks": head.demand.locks, "reserved_for": name},
    )


def reserved_resources(
    snapshot: ClusterSnapshot,
    workers: list[WorkerState],
    demand: Demand,
    waited: str,
    place: str,
    facts: dict[str, Any],
) -> Finding | None:
    """Report that a task's resources are reserved for another on one of the workers that have room for it."""
    plane = snapshot.plane
    for asset in (Asset("resource", name, worker.id) for worker in workers for name, _ in demand.resources):
        lapse = plane.tables.lapses.of.get(asset)
        if lapse is None or lapse.owner is None or plane.tables.lapses.has_lapsed(asset, plane.at):
            continue
        run_id, task = lapse.owner
        if run_id in plane.runs:
            name = plane.runs[run_id].ids[task]
            return Finding(
                "reserved",
                f"{waited}: its resources are reserved for {name!r} of {run_id}, which needs more and goes first"
                f"{place}.{_until(snapshot, asset)}",
                {**facts, "reserved_for": name},
            )
    return None


def _until(snapshot: ClusterSnapshot, asset: Asset) -> str:
    """Return a sentence, after a space, on when a reservation lapses. It is empty if no lapse is scheduled."""
    lapse = snapshot.plane.tables.lapses.of.get(asset)
    if lapse is None or lapse.begins == math.inf:
        return ""
    return (
        f" Unless that task starts, the reservation lapses in {max(0.0, lapse.begins - snapshot.now):.1f} s."
    )
