"""Nodes that take no part because of their history, their disk or their place for values, and the way back for each."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from agentflow.core.nodes.standing import Objection
from agentflow.ids import NodeId, in_order
from agentflow.observe.explaining.findings import Finding

__all__ = ["excluded", "explained"]

_REJOIN: Final = (
    "call cluster.remove_master({name!r}), start it with an empty --data and --join (not at a home), and call "
    "cluster.add_master()"
)

_WAYS_BACK: Final = {
    "lost_disk": f"It neither votes nor counts. Put its own disk back, or {_REJOIN}. If no majority is left, use "
    "`agentflow recover` or `agentflow restore`.",
    "other_history": f"It is not heard. If it is another cluster's, correct the addresses. To take it back, {_REJOIN}; "
    "what only its disk holds is then lost.",
    "other_founders": "Start all masters with the same --peers.",
    "waiting_for_masters": "Start the missing masters; if their disks are lost, start them with empty ones.",
    "other_objects": "Start every worker with the right --objects.",
}


def explained(name: NodeId, objection: Objection) -> str:
    """Say why a node takes no part, and what to do about it."""
    return f"{name} {objection.text}. {_WAYS_BACK[objection.cause].format(name=name)}"


def excluded(objections: Mapping[NodeId, Objection]) -> list[Finding]:
    """Return a finding for each node that takes no part."""
    return [
        Finding(objections[name].cause, explained(name, objections[name]), {"node": name})
        for name in sorted(objections, key=in_order)
    ]
