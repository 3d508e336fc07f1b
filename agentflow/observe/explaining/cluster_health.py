"""Diagnoses a cluster: its masters, workers, network and kernel."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Final

from agentflow._util.text import plural
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.poison import STILL_CONNECTED
from agentflow.core.control.runs import StateCode
from agentflow.ids import NodeId, in_order
from agentflow.observe.explaining.findings import Explanation, Finding, listed
from agentflow.observe.explaining.masters import changing, heirs, missed, trouble, wires
from agentflow.observe.explaining.messages import dead_letters
from agentflow.observe.explaining.nested_runs import keepers, slots_kept
from agentflow.observe.explaining.node_problems import excluded, no_answer, silent_nodes
from agentflow.observe.explaining.ready_tasks import why_ready
from agentflow.observe.explaining.snapshot import ClusterSnapshot

__all__ = ["diagnose"]

LATELY_SECS: Final = 10.0
"""Events older than this are not reported."""

STALL_SECS: Final = 0.5
"""Shorter stalls are not reported: a busy machine has many."""

WAITS_LONG_SECS: Final = 5.0
"""A task that waits longer than this for a worker is reported."""


def diagnose(snapshot: ClusterSnapshot) -> Explanation:
    """Return the cluster's problems, or a single finding that it is healthy."""
    return Explanation(trouble(snapshot) if snapshot.closed else _findings(snapshot), "\n")


def _findings(snapshot: ClusterSnapshot) -> list[Finding]:
    leader = snapshot.deployment.leader()
    found = excluded(snapshot.objections)
    # Excluded masters are up, but they are the real reason that elections fail.
    found += [each for each in trouble(snapshot) if not found or each.cause != "no_winner"]
    if not any(each.cause == "lost_quorum" for each in found):  # that finding already lists them
        found += missed(snapshot, leader)
    if leader is not None:
        found += wires(snapshot)
    found += changing(snapshot)
    found += silent_nodes(snapshot)
    # With all masters down, the list of registered workers is unknown.
    known = any(snapshot.deployment.master(master) is not None for master in snapshot.deployment.master_ids)
    for worker_id in snapshot.deployment.worker_specs:
        found += _worker(snapshot, worker_id, leader) if known or snapshot.state(worker_id) != "up" else []
    found += _others(snapshot)
    found += _waiting(snapshot)
    found += _stalled(snapshot)
    found += dead_letters(snapshot, LATELY_SECS)
    for worker_id, why in snapshot.troubles.items():
        said = f"{worker_id} cannot work: {why}. cluster.add_worker(executor=...) adds one with another executor."
        found.append(Finding("executor", said, {"worker": worker_id}))
    if snapshot.expiring:
        found.append(_expiring(snapshot.expiring))
    if snapshot.overdue:
        left = tuple(snapshot.overdue.values())
        said = f"Given up, but still running in threads that cannot be stopped: {', '.join(left)}."
        found.append(Finding("leaked", said, {"leaked": tuple(sorted(snapshot.overdue))}))
    return found or [_with_scope(snapshot, _calm(snapshot) if leader is None else _led(snapshot, leader))]


def _led(snapshot: ClusterSnapshot, leader: NodeId) -> Finding:
    """Describe a healthy cluster that has a leader."""
    count = sum(worker.alive for worker in snapshot.plane.workers.values())
    waiting = sum(snapshot.plane.queue.depth)
    retrying = sum(run.counts[StateCode.RETRYING] for run in snapshot.plane.runs.values())
    later = f", {plural(retrying, 'task')} will be tried again" if retrying else ""
    return Finding(
        "well",
        f"All is well: {leader} leads, {plural(count, 'worker')} {'is' if count == 1 else 'are'} "
        f"registered, {plural(waiting, 'task waits', 'tasks wait') if waiting else 'no task waits'}{later}.",
        {"leader": leader, "workers": count, "waiting": waiting},
    )


def _with_scope(snapshot: ClusterSnapshot, well: Finding) -> Finding:
    """Extend the "All is well" finding with what was and was not checked."""
    unreached = (
        f"{each} (the leader hears it, but this client has no connection to it)"
        for each in snapshot.machines.unreached
    )
    checked, unchecked = snapshot.checked, (*unreached, *snapshot.unchecked)
    said = well.said
    if checked:
        said += f" Also checked: {listed(checked)}."
    if unchecked:
        said += f" Not checked: {listed(unchecked)}."
    return Finding(well.cause, said, {**well.facts, "checked": checked, "unchecked": unchecked})


def _expiring(expiring: Mapping[NodeId, float]) -> Finding:
    """Report certificates that expire soon; their nodes will then be unable to connect."""
    first = min(expiring, key=lambda each: expiring[each])
    day = time.strftime("%Y-%m-%d", time.gmtime(expiring[first]))
    nodes = tuple(sorted(expiring, key=in_order))
    whose = (
        f"certificate of {nodes[0]} expires" if len(nodes) == 1 else f"certificates of {listed(nodes)} expire"
    )
    said = (
        f"The {whose} {'' if len(nodes) == 1 else 'soon, the first '}on {day}. Run the same `agentflow certs` again, and "
        "copy each of them its folder."
    )
    return Finding("certificate", said, {"nodes": nodes, "expires": expiring[first]})


def _calm(snapshot: ClusterSnapshot) -> Finding:
    """Describe a healthy cluster without masters: one of agents, clients or custom nodes."""
    deployment = snapshot.deployment
    host = deployment.host
    count = len(host.nodes)
    up = sum(host.state(node_id) == "up" for node_id in host.nodes)
    if up < count:
        said = f"All is well: {plural(count - up, 'node starts', 'nodes start')} as soon as time passes."
    else:
        said = f"All is well: {count} of {count} nodes are up."
        if deployment.trace.next == count > 0:
            said += " Nothing has happened since they started: no node has sent a message or set a timer."
    return Finding("well", said, {"up": up})


def _others(snapshot: ClusterSnapshot) -> list[Finding]:
    """Report the agents, clients and custom nodes that are down or paused."""
    host, deployment = snapshot.deployment.host, snapshot.deployment
    found = []
    for node_id in host.nodes:
        state = host.state(node_id)
        if state in ("up", "starting") or node_id in (*deployment.master_ids, *deployment.worker_specs):
            continue
        if not host.incarnation(node_id):  # the initial nodes start only when the clock first advances
            continue
        raised = host.raised(node_id)
        why = f" because it raised {raised.rstrip('.')}" if raised else ""
        back = "resume" if state == "paused" else "restart"
        said = f"{node_id} is {state}{why}. {back}({node_id!r}) brings it back."
        found.append(
            Finding(f"node_{state}", said, {"node": node_id, "state": state, "error": raised or None})
        )
    return found


def _worker(snapshot: ClusterSnapshot, worker_id: NodeId, leader: NodeId | None) -> list[Finding]:
    """Explain why a worker does not accept tasks."""
    state, worker = snapshot.state(worker_id), snapshot.plane.workers.get(worker_id)
    facts = {"worker": worker_id, "state": state}
    if worker_id in snapshot.machines.unanswered:
        return []  # reported by `silent_nodes`
    if _is_out_of_reach(snapshot, worker_id, worker):
        return [no_answer(snapshot, worker_id)]
    if state != "up":
        paused = state == "paused"
        way = f"cluster.resume({worker_id!r})" if paused else snapshot.way_back(worker_id)
        said = f"{worker_id} is {state}{'' if state == 'starting' else f'; {way} brings it back'}."
        if state == "down" and not snapshot.deployment.starts_nodes and _went_silent(worker):
            said += (
                " It went silent with its connection open, so its process may still run: if a task holds the "
                "interpreter lock (GIL), it returns by itself, and `--executor processes` prevents that."
            )
        return [Finding("worker_paused" if paused else "worker_down", said, facts)]
    cut = leader is not None and snapshot.is_cut(worker_id, leader)
    mend = f"it is cut off from the leader {leader}. cluster.heal() reconnects it." if cut else ""
    if worker is None or not worker.alive:
        return [_absent(snapshot, worker_id, worker, mend, leader)]
    if cut:
        if leader is not None and heirs(snapshot, leader):
            return []  # the leader is the isolated node; workers will follow its successor
        silence = snapshot.silence(worker_id)
        limit = snapshot.deployment.health.offline_after_secs
        heard = "" if silence is None else f" for {silence:.1f} s"
        said = f"{worker_id} has been silent{heard} and will be declared dead after {limit:g} s: {mend}"
        return [Finding("worker_cut", said, {**facts, "silence_s": silence, "leader": leader})]
    if worker.draining:
        running = len(worker.running)
        said = f"{worker_id} is draining: it finishes {plural(running, 'task')} and takes no new ones."
        return [Finding("worker_draining", said, {**facts, "running": running})]
    return []


def _went_silent(worker: WorkerState | None) -> bool:
    """Whether the worker was declared dead while its connection was still open."""
    return worker is not None and not worker.alive and (worker.reason or "").endswith(STILL_CONNECTED)


def _is_out_of_reach(snapshot: ClusterSnapshot, worker_id: NodeId, worker: WorkerState | None) -> bool:
    """Whether neither this client nor the leader can reach the worker."""
    if worker_id not in snapshot.machines.unreached or worker is None:
        return False
    silence = snapshot.silence(worker_id) or 0.0
    return _went_silent(worker) or (worker.alive and silence > snapshot.deployment.health.suspect_after_secs)


def _absent(
    snapshot: ClusterSnapshot,
    worker_id: NodeId,
    worker: WorkerState | None,
    mend: str,
    leader: NodeId | None,
) -> Finding:
    """Explain why a worker that is up is not registered."""
    without = "that needs a leader."
    why = mend or ("its registration is under way." if leader is not None else without)
    facts = {"worker": worker_id, "leader": leader, "is_cut": bool(mend)}
    if worker is None:
        return Finding("not_registered", f"{worker_id} has not registered: {why}", facts)
    return Finding(
        "declared_dead",
        f"{worker_id} was declared dead ({worker.reason}) and has not registered again: {why}",
        {**facts, "reason": worker.reason, "lost_at": worker.lost_at},
    )


def _stalled(snapshot: ClusterSnapshot) -> list[Finding]:
    at, seconds = snapshot.deployment.host.stalled
    ago = snapshot.now - at
    if not snapshot.deployment.holds_nodes or seconds < STALL_SECS or not 0 <= ago <= LATELY_SECS:
        return []
    when = f", {ago:.1f} s ago" if ago >= 0.1 else " just now"
    return [
        Finding(
            "stalled",
            f"The kernel was blocked for {seconds:.2f} s{when}: one long call held the interpreter lock, or the machine slept. "
            'Elections had to wait meanwhile; Cluster(executor="processes") keeps what tasks call out of the kernel; large results are unpacked in it.',
            {"stall_s": seconds, "ago_s": ago},
        )
    ]


def _waiting(snapshot: ClusterSnapshot) -> list[Finding]:
    """Explain the oldest queued task, if it has waited too long or no worker is alive."""
    kept = keepers(snapshot, [each for each in snapshot.plane.workers.values() if each.alive])
    if kept:
        return [slots_kept(snapshot, kept)]
    eldest = snapshot.plane.queue.eldest()
    if eldest is None:
        return []
    is_long = eldest.at < snapshot.now - WAITS_LONG_SECS
    if not is_long and any(worker.alive for worker in snapshot.plane.workers.values()):
        return []
    return [why_ready(snapshot, eldest.run, eldest.task, placed=False)]
