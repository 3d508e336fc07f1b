"""Reads a cluster's status."""

from __future__ import annotations

import math
import weakref
from collections.abc import Iterable, Mapping, Sequence
from itertools import combinations, compress
from typing import Any, Final, TypeVar

import msgspec

from agentflow.backends.backend import BackendView
from agentflow.backends.run_duration import paused_secs
from agentflow.backends.started import Started
from agentflow.backends.waiting.depths import depths
from agentflow.core.control.runs import SETTLED, RunState
from agentflow.core.raft.events import Role
from agentflow.core.record import Record
from agentflow.execution.telemetry.usage import Usage
from agentflow.ids import in_order
from agentflow.observe.diagnosis import diagnose_cluster
from agentflow.observe.explaining.findings import Finding
from agentflow.observe.explaining.snapshot import LOOK_BACK
from agentflow.observe.status.milestones import milestones
from agentflow.observe.status.statuses import (
    ClusterStatus,
    MasterStatus,
    QueuePoint,
    RunSummary,
    WorkerStatus,
    quorum_of,
)
from agentflow.observe.tables.elections import candidacies, reigns_of
from agentflow.observe.tables.rows import standing_of
from agentflow.observe.waits import account_of
from agentflow.runtime.wait import PATIENCE_SECS, within

_T = TypeVar("_T")

LOG_TAIL: Final = 12
"""How many entries from the end of a master's log a picture shows."""


ALERT_STALL_SECS: Final = 3.0
"""A shorter stall of the kernel is left to `diagnose()`."""


_IS_UNFINISHED: Final = bytes(code not in SETTLED for code in range(256))

_STATE_BEFORE: Final = {"crash": "up", "stop": "up", "pause": "up", "resume": "paused", "restart": "down"}
"""The state that a node leaves with each kind of record."""

_last: weakref.WeakKeyDictionary[Any, Any] = weakref.WeakKeyDictionary()


def cluster_status(backend: BackendView) -> ClusterStatus:
    """Read the status of a cluster in one iteration of its loop."""
    backend.telemetry().refresh_usage()

    def read() -> tuple[dict[str, Any], list[QueuePoint]]:
        return parts_of(backend), queue_of(backend, backend.deployment.trace)

    parts, queue = backend.read(read)
    records = list(backend.records())  # the trace may be read from any thread, so the loop need not wait
    return ClusterStatus(
        title=backend.title,
        closed=backend.closed,
        reigns=tuple(reigns_of(records)),
        candidacies=tuple(candidacies(records)),
        queue=tuple(queue),
        milestones=tuple(milestones(records, parts["now"], backend.closed)),
        **parts,
    )


def published(backend: BackendView, patience: float = PATIENCE_SECS) -> ClusterStatus:
    """Return the cluster's status, or the last known one if its loop does not respond in time.

    Displays use this: a blocked loop must not keep a notebook cell from ending.
    """
    if backend.moves_time or backend.closed:
        status: ClusterStatus | None = cluster_status(backend)
    else:
        status = within(patience, lambda: cluster_status(backend))
    if status is None:
        last = _last.get(backend) or ClusterStatus(title=backend.title, now=0.0)
        return msgspec.structs.replace(last, stale=True)
    _last[backend] = status
    return status


def parts_of(backend: BackendView) -> dict[str, Any]:
    """Read the fields of a status that must be consistent with each other.

    CPU and memory are as of the last `backend.telemetry().refresh_usage()`.
    """
    deployment, now, plane = backend.deployment, backend.now, backend.plane()
    state_of = _node_states(backend)
    masters = _masters(backend, state_of)
    ages, usages = backend.heartbeat_ages(), backend.telemetry().usage()
    account = account_of(backend)
    registered = [
        _worker(
            worker, account.started, ages.get(worker.id), state_of.get(worker.id, "up"), usages.get(worker.id)
        )
        for worker in plane.workers.values()
    ]
    # With all masters down, the list of registered workers is unknown.
    word = "STARTING" if any(master.state != "down" for master in masters) else "UNKNOWN"
    unknown = [
        WorkerStatus(name, spec.group, "DOWN" if state_of.get(name) == "down" else word, 0, spec.max_tasks)
        for name, spec in deployment.worker_specs.items()
        if name not in plane.workers
    ]
    workers = tuple(sorted([*registered, *unknown], key=lambda each: in_order(each.id)))
    waiting, waits = _point(now, account.depth()[1:], account.oldest_s(now)), account.waits()
    runs = tuple(
        RunSummary(
            run.id,
            run.name,
            account.started.counts(run),
            run.submitted_at,
            _end(run.finished_at),
            run.origin,
            waits.get(run.id, ()),
            () if run.done else _priorities(run),
            paused_secs(run),
            account.started.failed_before(run),
        )
        for run in plane.runs.values()
    )
    leading = [m for m in masters if m.role == "leader" and m.state == "up"]
    leader = max(leading, key=lambda m: m.term).id if leading else None
    findings = () if backend.closed else diagnose_cluster(backend).findings
    unanswered = {each.facts["node"] for each in findings if each.cause == "no_answer"}
    seen_term, seen_commit = deployment.last_seen_position()
    return {
        "now": now,
        "leader": leader,
        "masters": masters,
        "workers": workers,
        "cuts": _cuts(backend, masters),
        "waiting": waiting,
        "runs": runs,
        "alerts": _alerts(backend, findings),
        "last_seen_at": last_seen_at(backend),
        "seen_term": seen_term,
        "seen_commit": seen_commit,
        "silent": tuple(each.id for each in masters if each.id in unanswered),
    }


def last_seen_at(backend: BackendView) -> float | None:
    """Return when an open cluster lost its quorum, or None if it has one. Call it inside `BackendView.read`.

    Since then the masters have not recorded the end of any call.
    """
    masters = _masters(backend, _node_states(backend))
    cuts = _cuts(backend, masters)
    if backend.closed or not masters or quorum_of(masters, cuts).is_met:
        return None
    trace, committed_at = backend.deployment.trace, min(backend.plane().at, backend.now)
    by_id = {each.id: each for each in masters}
    # Undo the faults, the latest first, until there is a quorum.
    for record in reversed(trace.since(max(0, trace.next - LOOK_BACK))):
        if record.kind in _STATE_BEFORE and record.node in by_id:
            by_id[record.node] = MasterStatus(record.node, _STATE_BEFORE[record.kind])
        elif record.kind == "fault" and record.type == "network":
            cuts = ()
        else:
            continue
        if quorum_of(list(by_id.values()), cuts).is_met:
            return max(committed_at, record.time)
    # The fault is too old to find, but there was a quorum for the last committed command.
    return committed_at


def _node_states(backend: BackendView) -> dict[str, str]:
    host = backend.deployment.host
    return {} if backend.closed else {node: host.state(node) for node in host.nodes}


def _masters(backend: BackendView, state_of: Mapping[str, str]) -> tuple[MasterStatus, ...]:
    now = backend.now
    return tuple(
        _master(node_id, machine, "down" if machine is None else state_of.get(node_id, "up"), now)
        for node_id, machine in backend.masters_up().items()
    )


def _cuts(backend: BackendView, masters: Sequence[MasterStatus]) -> tuple[tuple[str, str], ...]:
    blocked = backend.deployment.host.network.blocked
    pairs = combinations([master.id for master in masters], 2)
    return tuple((a, b) for a, b in pairs if blocked(a, b) or blocked(b, a))


def _priorities(run: RunState) -> tuple[int, ...]:
    """Return the priorities of a run's unfinished tasks. Most runs have one, and their tasks need not be read."""
    found = {each.priority for each in run.options}
    if len(found) > 1:
        in_use = set(compress(run.option_of, bytes(run.state).translate(_IS_UNFINISHED)))
        found = {run.options[each].priority for each in in_use}
    return tuple(sorted(found))


def _alerts(backend: BackendView, findings: Sequence[Finding]) -> tuple[str, ...]:
    """Return the cluster's problems, the most important first."""
    if backend.closed:
        return ()
    found = tuple(each.said for each in findings if _is_problem(each))
    is_cut = not backend.network.describe().keys().isdisjoint(("partition", "cut", "isolated"))
    if is_cut and not any("heal()" in each for each in found):
        return (*found, "The network is partitioned; cluster.heal() reconnects it.")
    return found


def _is_problem(finding: Finding) -> bool:
    """Whether a finding needs attention. Tasks that wait their turn, for a slot or a limit that the user set, do not."""
    if finding.cause == "max_running":
        return bool(finding.facts["given_up"])
    if finding.cause == "lock":  # another task releases it when it ends, but an outside holder may never
        return "holder" not in finding.facts
    if finding.cause == "stalled":
        return bool(finding.facts["stall_s"] >= ALERT_STALL_SECS)
    if finding.cause == "worker_draining":  # the user asked for it, and the worker's row shows it
        return False
    return finding.cause not in ("well", "full", "next", "in_use", "reserved", "rate_limit", "retry_after")


def _end(instant: float) -> float | None:
    return None if instant < 0 else instant


def _master(node_id: str, machine: Any, state: str, now: float) -> MasterStatus:
    if machine is None:
        return MasterStatus(node_id, state)
    raft = machine.raft
    first = max(raft.log.first, raft.last_index - LOG_TAIL + 1)
    tail = tuple((i, raft.log.term(i) or 0) for i in range(first, raft.last_index + 1))
    votes = tuple(voter for voter, granted in raft.tracker.votes.items() if granted)
    timeout = raft.election_timeout
    timeout_share = (now - raft.election_base) / timeout if 0 < timeout < float("inf") else 0.0
    return MasterStatus(
        node_id,
        state,
        str(raft.role),
        raft.term,
        raft.commit,
        raft.applied,
        raft.last_index,
        tail,
        votes if raft.role in (Role.CANDIDATE, Role.PRE_CANDIDATE) else (),
        min(1.0, max(0.0, timeout_share)),
    )


def _worker(
    worker: Any, started: Started, age: float | None, hosted: str, usage: Usage | None
) -> WorkerStatus:
    # To the masters any silent worker is OFFLINE; the host knows whether it is down or paused.
    status = hosted.upper() if hosted in ("down", "paused") else standing_of(worker, started)
    found = WorkerStatus(
        worker.id,
        worker.group,
        status,
        started.busy_slots(worker),
        worker.slots,
        worker.load,
        age,
        worker.error or worker.reason,
        is_dedicated=worker.is_dedicated,
        is_unhealthy=status == "OFFLINE" and worker.alive,
    )
    if usage is None or found.absent:
        return found
    return msgspec.structs.replace(
        found,
        cpu_percent=usage.cpu_percent,
        memory_bytes=usage.memory_bytes,
        shares_memory=usage.shares_memory,
    )


def queue_of(backend: BackendView, records: Iterable[Record], since: float | None = None) -> list[QueuePoint]:
    """Return the history of the queue, by default as far back as the trace. Call it inside `BackendView.read`."""
    if since is None:
        trace = backend.deployment.trace
        oldest = trace.at(trace.dropped) if trace.dropped else None
        since = -math.inf if oldest is None else oldest.time
    found = depths(account_of(backend), records, backend.now, since)
    return [_point(each.time, each.by_priority, each.oldest_s) for each in found]


def _point(time: float, by_priority: Iterable[int], oldest_s: float | None) -> QueuePoint:
    low, medium, high, urgent = by_priority
    return QueuePoint(time, low, medium, high, urgent, oldest_s)
