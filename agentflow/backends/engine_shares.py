"""Decides how much work Dask or Ray receives: the slots and resources that its workers offer the masters.

An engine gets a few jobs for each call that it can run, which is the *depth*. More would be sent before the cost of their
function is known, and so without batching. If tasks keep waiting, the depth grows, so that an autoscaler sees them.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Collection, Mapping
from typing import Final

from agentflow.backends.worker_spec import WorkerSpec
from agentflow.core.control.commands import EngineOffer
from agentflow.core.control.plane import Plane
from agentflow.executors.adapter import Capacity, has_resources
from agentflow.ids import NodeId

MIN_SLOTS: Final = 4
"""The slots for an engine without workers. Calls must wait there, or it would not start any."""

PATIENT_POLLS: Final = 2
"""The depth grows only once a task has waited for this many polls. A first call often takes that long to import."""


def share_of(capacity: Capacity, depth: int, workers: int) -> tuple[int, EngineOffer]:
    """Return the slots and the offer of each of some workers that share an engine.

    Examples
    --------
    >>> share_of(Capacity(8, nodes=({"GPU": 1}, {"GPU": 2})), depth=4, workers=2)
    (16, EngineOffer(calls=4, resources=(('GPU', 6.0),)))
    """
    total = Counter[str]()
    for node in capacity.nodes:
        total.update(node)
    slots = depth * capacity.calls or max(depth, MIN_SLOTS)
    # Each worker must be able to take a task that needs all of a node's amount.
    times = max(depth / workers, 1.0)
    resources = tuple(sorted((name, amount * times) for name, amount in total.items()))
    return math.ceil(slots / workers), EngineOffer(max(math.ceil(capacity.calls / workers), 1), resources)


class Backlog:
    """The depth of one engine. The cluster's loop owns it."""

    def __init__(self) -> None:
        self._depth = 0
        self._polled_at = deque([-math.inf], maxlen=PATIENT_POLLS)
        """The plane's time at the latest polls."""

    def follow(self, capacity: Capacity, plane: Plane, workers: Collection[NodeId]) -> int:
        """Return the depth after a poll. `workers` are those that use the engine."""
        own = [state for name, state in plane.workers.items() if state.takes_tasks and name in workers]
        others = [state for name, state in plane.workers.items() if state.takes_tasks and name not in workers]
        waiting = [
            each for each in plane.admitted(plane.queue.demands()) if any(one.meets(each) for one in own)
        ]
        entered = [lane.tickets[0].at for each in waiting for lane in plane.queue.lanes_of(each)]
        has_waited = min(entered, default=math.inf) <= self._polled_at[0]
        self._polled_at.append(plane.at)
        # What waits in the engine could not go to another worker that becomes free.
        is_shared = any(other.meets(each) for each in waiting for other in others)
        calls = max(capacity.calls, 1)
        if has_waited and not is_shared:
            self._depth = 2 * max(self._depth, capacity.depth)
        elif is_shared or (not waiting and sum(each.busy for each in own) <= capacity.depth * calls):
            self._depth = 0
        self._depth = min(self._depth, capacity.depth + math.ceil(capacity.backlog / calls))
        return max(self._depth, capacity.depth)


def with_wanted_resources(capacity: Capacity, plane: Plane, workers: Mapping[NodeId, WorkerSpec]) -> Capacity:
    """Assume that an engine without workers can provide what nobody else has. It starts none until a task reaches it."""
    if capacity.calls:
        return capacity
    declared = {"cpu"}.union(
        *(spec.own_resources for spec in workers.values()),
        *(state.total for name, state in plane.workers.items() if state.alive and name not in workers),
    )
    wanted: dict[str, float] = {}
    for demand in plane.queue.demands():
        for name, amount in demand.resources:
            if name not in declared:
                wanted[name] = max(amount, wanted.get(name, 0.0))
    return capacity._replace(nodes=(*capacity.nodes, wanted))


def trouble_of(plane: Plane, worker: NodeId, spec: WorkerSpec, capacity: Capacity) -> str:
    """Return what an engine lacks for the tasks that a worker has sent it, or an empty string."""
    # An adaptive cluster has no workers while it is idle.
    if (state := plane.workers.get(worker)) is None or not state.running:
        return ""
    if not capacity.calls:
        return f"no worker{capacity.needs and ' with '}{capacity.needs} for its tasks, which wait until one arrives"
    singles = filter(None, map(plane.live.singles.get, state.running))
    own = {"cpu", *spec.own_resources}
    for resources in {each.run.option(each.task).resources for each in singles}:
        asked = {name: amount for name, amount in resources if name not in own}
        if asked and not any(has_resources(node, asked) for node in capacity.nodes):
            return f"no worker with resources={asked}, so a task waits until one arrives"
    return ""
