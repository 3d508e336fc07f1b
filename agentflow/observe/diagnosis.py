"""Takes snapshots of a backend and passes them to the functions of `explaining`."""

from __future__ import annotations

import msgspec

from agentflow.core.agents.messages import AgentMessage
from agentflow.deploy.backend import Backend
from agentflow.ids import RunId, TaskId
from agentflow.observe.explaining import (
    ClusterSnapshot,
    Explanation,
    diagnose,
    explain_message,
    explain_task,
    first_left,
    locks_of,
)

__all__ = ["diagnose_cluster", "diagnose_message", "diagnose_run", "diagnose_task", "snapshot_of"]


def snapshot_of(backend: Backend) -> ClusterSnapshot:
    """Return the cluster's current state. Call it inside `Backend.read`."""
    closed = ""
    if backend.closed:
        advice = (
            f"{backend.reopening} opens it again" if backend.reopening else "af.Cluster(...) makes a new one"
        )
        closed = f"{backend.called[:1].upper()}{backend.called[1:]} is closed. {advice}."
    fields = {"closed": closed, **backend.diagnostics()}
    return ClusterSnapshot(backend.deployment, backend.plane(), backend.now, **fields)


def diagnose_cluster(backend: Backend) -> Explanation:
    """Explain what is wrong with the cluster, if anything."""
    if backend.closed:
        return diagnose(snapshot_of(backend))
    return backend.read(lambda: diagnose(snapshot_of(backend)))


def diagnose_task(backend: Backend, run: RunId, task: TaskId) -> Explanation:
    """Explain what a task is waiting for, or how it ended."""
    locks = backend.read(lambda: locks_of(backend.plane(), run, task))
    leases = backend.leases(locks) if locks else {}  # a database query, so not on the loop
    return backend.read(
        lambda: explain_task(msgspec.structs.replace(snapshot_of(backend), leases=leases), run, task)
    )


def diagnose_run(backend: Backend, run: RunId) -> Explanation:
    """Explain what the first unfinished task of a run is waiting for."""
    task = backend.read(lambda: first_left(snapshot_of(backend), run))
    return diagnose_task(backend, run, task or "")


def diagnose_message(backend: Backend, message: AgentMessage | str) -> Explanation:
    """Explain what happened to an agent's message."""
    records = backend.read(lambda: list(backend.records()))
    return explain_message(records, message, backend.arrivals())
