"""Problems of single nodes: unresponsive processes, full disks, too many open files, and exclusion."""

from __future__ import annotations

import errno
from collections.abc import Mapping
from typing import Final

from agentflow.core.nodes.standing import Objection
from agentflow.ids import NodeId, in_order
from agentflow.observe.explaining.findings import Finding, listed, with_full_stop
from agentflow.observe.explaining.snapshot import ClusterSnapshot

MIN_FREE_BYTES: Final = 256 << 10
"""A disk with less free space counts as full, because the next few writes would fail."""


def shortages(snapshot: ClusterSnapshot) -> list[Finding]:
    """Report full or unwritable disks, and processes that have run out of file descriptors."""
    machines = snapshot.machines
    found = [_unwritable(folder, error) for folder, error in machines.unwritable.items()]
    full = tuple(node for node, free in machines.free_bytes.items() if free < MIN_FREE_BYTES)
    if full and not any(each.cause == "disk_full" for each in found):
        text = f"The disk of {listed(full)} is full. Free some space; the masters then recover automatically."
        found.append(Finding("disk_full", text, {"nodes": full}))
    if starved := tuple(machines.out_of_files):
        text = (
            f"Too many open files in {listed(starved)}: no file or connection can be opened there until others are "
            "closed. Close unused files, or raise the limit (`ulimit -n`) before the process starts."
        )
        found.append(Finding("out_of_files", text, {"nodes": starved}))
    return found


def _unwritable(folder: str, error: OSError) -> Finding:
    facts = {"folder": folder, "reason": error.strerror}
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        text = (
            f"The disk of {folder} is full ({error.strerror}). Free some space; running nodes then "
            "recover automatically."
        )
        return Finding("disk_full", text, facts)
    text = f"Cannot write to {folder} ({error.strerror}), so no result can be stored. Check that folder and its disk."
    return Finding("unwritable", text, facts)


def last_errors(snapshot: ClusterSnapshot) -> list[Finding]:
    """Report the errors with which node processes exited."""
    return [
        Finding(
            "node_failed",
            f"{node} exited with an error: {with_full_stop(error.rstrip('.'))}",
            {"node": node, "error": error},
        )
        for node, error in snapshot.machines.last_errors.items()
    ]


def unresponsive_nodes(snapshot: ClusterSnapshot) -> list[Finding]:
    """Report the nodes whose process exists but does not respond."""
    return [unresponsive(snapshot, node) for node in snapshot.machines.unanswered]


def unresponsive(snapshot: ClusterSnapshot, node: NodeId) -> Finding:
    """Report that a node is unresponsive rather than dead, with the likely causes."""
    text = f"{node} is not responding, but is not known to have exited"
    if node not in snapshot.deployment.worker_specs:
        why = "its process is busy, stopped or unreachable, so its state could not be checked"
        return Finding("no_answer", f"{text}: {why}.", {"node": node})
    worker, limit = snapshot.plane.workers.get(node), snapshot.deployment.health.offline_after_secs
    if worker is not None and not worker.alive:
        fate = "The masters have declared it dead, and it will register again when it responds"
    else:
        fate = f"After {limit:g} s without a heartbeat its tasks are rescheduled"
    if snapshot.deployment.starts_nodes:
        remedy = (
            "Open the home with executor='processes', or with a longer "
            "health=af.HealthCheckConfig(offline_after_secs=...)"
        )
    else:
        remedy = "Start such a worker with `--executor processes`"
    return Finding(
        "no_answer",
        f"{text}: a task may be holding the interpreter lock (GIL) in one long call, or its process is stopped or "
        f"overloaded. {fate}. {remedy} if its tasks make such calls.",
        {"node": node, "offline_after_s": limit},
    )


# --- nodes that are excluded from the cluster ---------------------------------------------------------------

_REJOIN: Final = (
    "call cluster.remove_master({name!r}), start it with an empty --data and --join (not at a home), and call "
    "cluster.add_master()"
)

_REMEDIES: Final = {
    "lost_disk": f"It does not vote or count towards a majority. Restore its original disk, or {_REJOIN}. If no majority is left, use "
    "`agentflow recover` or `agentflow restore`.",
    "other_history": f"Its messages are ignored. If it belongs to another cluster, correct the addresses. To readmit it, {_REJOIN}; "
    "data that exists only on its disk is then lost.",
    "other_founders": "Start all masters with the same --peers.",
    "waiting_for_masters": "Start the missing masters; if their disks are lost, start them with empty ones.",
    "other_objects": "Start every worker with the right --objects.",
}


def explained(name: NodeId, objection: Objection) -> str:
    """Return why a node is excluded from the cluster, and how to fix it."""
    return f"{name} {objection.text}. {_REMEDIES[objection.cause].format(name=name)}"


def excluded(objections: Mapping[NodeId, Objection]) -> list[Finding]:
    """Return a finding for each node that is excluded because of its history, disk or object store."""
    return [
        Finding(objections[name].cause, explained(name, objections[name]), {"node": name})
        for name in sorted(objections, key=in_order)
    ]
