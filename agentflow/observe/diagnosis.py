"""Takes snapshots of a backend and passes them to the functions of `explaining`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import msgspec

from agentflow.backends.backend import BackendView
from agentflow.core.agents.messages import AgentMessage
from agentflow.errors import AgentflowError, Unknown
from agentflow.ids import CLIENT, AttemptId, RunId, TaskId
from agentflow.observe.explaining import (
    ClusterSnapshot,
    Explanation,
    diagnose,
    explain_message,
    explain_task,
    first_left,
    locks_of,
)
from agentflow.observe.explaining.findings import Finding
from agentflow.observe.explaining.tasks import with_stack


def snapshot_of(backend: BackendView) -> ClusterSnapshot:
    """Return the cluster's current state. Call it inside `BackendView.read`."""
    closed = ""
    if backend.closed:
        advice = (
            f"{backend.reopening} opens it again" if backend.reopening else "af.Cluster(...) makes a new one"
        )
        closed = f"{backend.called[:1].upper()}{backend.called[1:]} is closed. {advice}."
    telemetry = backend.telemetry()
    fields = {
        "closed": closed,
        "queued": telemetry.unstarted(),
        "held": telemetry.held(),
        **backend.diagnostics(),
    }
    return ClusterSnapshot(backend.deployment, backend.plane(), backend.now, **fields)


def diagnose_cluster(backend: BackendView) -> Explanation:
    """Explain what is wrong with the cluster, if anything."""
    if backend.closed:
        return diagnose(snapshot_of(backend))
    return backend.read(lambda: diagnose(snapshot_of(backend)))


def diagnose_task(backend: BackendView, run: RunId, task: TaskId) -> Explanation:
    """Explain what a task is waiting for, where its call is, or how it ended."""
    found = _state_of(backend, run, task)
    # In these cases no worker would answer, and the explanation says why.
    if backend.closed or {"silent_worker", "no_answer"}.intersection(found.causes):
        return found
    return Explanation(
        _located(backend, each) if each.cause == "running" else each for each in found.findings
    )


def _located(backend: BackendView, running: Finding) -> Finding:
    stack = backend.telemetry().stack(running.facts["worker"], running.facts["attempt"])
    return running if stack is None else with_stack(running, stack)


def _state_of(backend: BackendView, run: RunId, task: TaskId) -> Explanation:
    locks = backend.read(lambda: locks_of(backend.plane(), run, task))
    leases, outage = {}, ""
    try:
        if locks:
            leases = backend.leases(locks)  # a database query, so not on the loop
    except Unknown as error:
        outage = " ".join(str(error.__cause__ or "no answer in time").split())
    found = backend.read(
        lambda: explain_task(
            msgspec.structs.replace(snapshot_of(backend), leases=leases, lock_outage=outage), run, task
        )
    )
    return (
        Explanation([*found.findings, *_storage(backend, run, task)]) if found.cause == "completed" else found
    )


def _storage(backend: BackendView, run: RunId, task: TaskId) -> Iterator[Finding]:
    """Say whether a computed result went into a cache, if its run has one."""
    from agentflow.execution.cache.values import receipt_of

    def attempt() -> AttemptId:
        state = backend.plane().runs.get(run)
        return -1 if state is None else state.value[state.position[task]]

    with suppress(
        AgentflowError
    ):  # the store is closed or unavailable, and the explanation stands without this
        receipt = receipt_of(backend.calls.objects, backend.read(attempt))
        if receipt is not None and (change := receipt.stale_reason):
            yield Finding("outdated", f"Its cached result was out of date: {change}.", {"change": change})
        if receipt is not None and (why := receipt.unstored_reason):
            yield Finding("not_stored", f"Its result was not stored in the cache: {why}.", {"why": why})
        elif receipt is not None and receipt.token:
            yield Finding("stored", "Its result was stored in the cache.", {})


def diagnose_run(backend: BackendView, run: RunId) -> Explanation:
    """Explain what the first unfinished task of a run is waiting for."""
    task = backend.read(lambda: first_left(snapshot_of(backend), run))
    # Without its stack: a wait that has timed out must not wait for a worker too.
    return _state_of(backend, run, task or "")


def diagnose_stuck(backend: BackendView, run: RunId) -> Explanation:
    """Explain why a run is stuck. The masters may have finished one whose updates cannot reach this program."""

    def of_cluster() -> Explanation | None:
        snapshot = snapshot_of(backend)
        if not snapshot.has_quorum() or snapshot.loses_all_messages():
            return diagnose(snapshot)
        if not snapshot.responds(CLIENT):
            text = (
                f"This program's node, {CLIENT!r}, is down, paused or cut off, so it cannot reach the leader."
            )
            return Explanation([Finding("cut", text)])
        return None

    return backend.read(of_cluster) or diagnose_run(backend, run)


def diagnose_message(backend: BackendView, message: AgentMessage | str) -> Explanation:
    """Explain what happened to an agent's message."""
    records = backend.read(lambda: list(backend.records()))
    return explain_message(records, message, backend.arrivals())
