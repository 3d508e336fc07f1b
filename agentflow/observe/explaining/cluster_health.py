"""Diagnoses a cluster: its masters, workers, network and kernel."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Final

from agentflow._util.text import plural
from agentflow.core.control.joint_batches import waits_for_rows
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.poison import went_silent
from agentflow.core.control.runs import StateCode
from agentflow.ids import NodeId, in_order
from agentflow.observe.explaining.findings import Explanation, Finding, listed
from agentflow.observe.explaining.masters import (
    commit_problems,
    membership_changes,
    network_faults,
    possible_successors,
    unavailable_masters,
)
from agentflow.observe.explaining.messages import dead_letters
from agentflow.observe.explaining.nested_runs import slot_deadlock, slot_holders
from agentflow.observe.explaining.node_problems import excluded, unresponsive, unresponsive_nodes
from agentflow.observe.explaining.ready_tasks import capped, paused, rate_limited, why_ready
from agentflow.observe.explaining.reservations import held_back_tasks
from agentflow.observe.explaining.snapshot import ClusterSnapshot
from agentflow.observe.explaining.tasks import running

RECENT_SECS: Final = 10.0
"""Events older than this are not reported."""

STALL_SECS: Final = 0.5
"""Shorter stalls are not reported: a busy machine has many."""

LONG_WAIT_SECS: Final = 5.0
"""A task that waits longer than this for a worker is reported."""


def diagnose(snapshot: ClusterSnapshot) -> Explanation:
    """Return the cluster's problems, or a single finding that it is healthy."""
    return Explanation(commit_problems(snapshot) if snapshot.closed else _findings(snapshot), "\n")


def _findings(snapshot: ClusterSnapshot) -> list[Finding]:
    leader = snapshot.deployment.leader()
    found = excluded(snapshot.objections)
    # Excluded masters are up, but they are the real reason that elections fail.
    found += [each for each in commit_problems(snapshot) if not found or each.cause != "no_winner"]
    if not any(each.cause == "lost_quorum" for each in found):  # that finding already lists them
        found += unavailable_masters(snapshot, leader)
    if leader is not None:
        found += network_faults(snapshot)
    found += membership_changes(snapshot)
    found += unresponsive_nodes(snapshot)
    # With all masters down, the list of registered workers is unknown.
    known = any(snapshot.deployment.master(master) is not None for master in snapshot.deployment.master_ids)
    for worker_id in snapshot.deployment.worker_specs:
        found += _worker(snapshot, worker_id, leader) if known or snapshot.state(worker_id) != "up" else []
    found += _other_nodes(snapshot)
    found += _waiting(snapshot) or _acquiring(snapshot)
    found += _stalled(snapshot)
    found += dead_letters(snapshot, RECENT_SECS)
    for worker_id, why in snapshot.troubles.items():
        text = f"{worker_id} cannot run tasks: {why}. cluster.add_worker(executor=...) adds a worker with another executor."
        found.append(Finding("executor", text, {"worker": worker_id}))
    if snapshot.expiring:
        found.append(_expiring(snapshot.expiring))
    if snapshot.overdue:
        left = tuple(snapshot.overdue.values())
        text = f"Abandoned, but still running in threads that cannot be stopped: {', '.join(left)}."
        if snapshot.plane.gate.held_up:
            text += " They keep their locks; cluster.force_release(key) takes one away."
        found.append(Finding("leaked", text, {"leaked": tuple(sorted(snapshot.overdue))}))
    return found or [
        _with_scope(
            snapshot,
            _healthy_without_masters(snapshot) if leader is None else _healthy_with_leader(snapshot, leader),
        )
    ]


def _healthy_with_leader(snapshot: ClusterSnapshot, leader: NodeId) -> Finding:
    """Describe a healthy cluster that has a leader."""
    count = sum(worker.alive for worker in snapshot.plane.workers.values())
    waiting = sum(snapshot.account().depth())
    retrying = sum(run.counts[StateCode.RETRYING] for run in snapshot.plane.runs.values())
    later = f", {plural(retrying, 'task')} will be retried" if retrying else ""
    return Finding(
        "well",
        f"All is well: {leader} is the leader, {plural(count, 'worker')} {'is' if count == 1 else 'are'} "
        f"registered, {plural(waiting, 'task is queued', 'tasks are queued') if waiting else 'no tasks are queued'}{later}.",
        {"leader": leader, "workers": count, "waiting": waiting},
    )


def _with_scope(snapshot: ClusterSnapshot, healthy: Finding) -> Finding:
    """Extend the "All is well" finding with what was and was not checked."""
    unreached = (
        f"{each} (the leader receives its heartbeats, but this client has no connection to it)"
        for each in snapshot.machines.unreached
    )
    checked, unchecked = snapshot.checked, (*unreached, *snapshot.unchecked)
    text = healthy.said
    if checked:
        text += f" Also checked: {listed(checked)}."
    if unchecked:
        text += f" Not checked: {listed(unchecked)}."
    return Finding(healthy.cause, text, {**healthy.facts, "checked": checked, "unchecked": unchecked})


def _expiring(expiring: Mapping[NodeId, float]) -> Finding:
    """Report certificates that expire soon; their nodes will then be unable to connect."""
    first = min(expiring, key=lambda each: expiring[each])
    day = time.strftime("%Y-%m-%d", time.gmtime(expiring[first]))
    nodes = tuple(sorted(expiring, key=in_order))
    whose = (
        f"certificate of {nodes[0]} expires" if len(nodes) == 1 else f"certificates of {listed(nodes)} expire"
    )
    text = (
        f"The {whose} {'' if len(nodes) == 1 else 'soon, the first '}on {day}. Run the same `agentflow certs` again, and "
        "copy each node's folder to its machine."
    )
    return Finding("certificate", text, {"nodes": nodes, "expires": expiring[first]})


def _healthy_without_masters(snapshot: ClusterSnapshot) -> Finding:
    """Describe a healthy cluster without masters: one of agents, clients or custom nodes."""
    deployment = snapshot.deployment
    host = deployment.host
    count = len(host.nodes)
    up = sum(host.state(node_id) == "up" for node_id in host.nodes)
    if up < count:
        text = (
            f"All is well: {plural(count - up, 'node starts', 'nodes start')} as soon as the clock advances."
        )
    else:
        text = f"All is well: {count} of {count} nodes are up."
        if deployment.trace.next == count > 0:
            text += " Nothing has happened since they started: no node has sent a message or set a timer."
    return Finding("well", text, {"up": up})


def _other_nodes(snapshot: ClusterSnapshot) -> list[Finding]:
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
        text = f"{node_id} is {state}{why}. {back}({node_id!r}) brings it back."
        found.append(
            Finding(f"node_{state}", text, {"node": node_id, "state": state, "error": raised or None})
        )
    return found


def _worker(snapshot: ClusterSnapshot, worker_id: NodeId, leader: NodeId | None) -> list[Finding]:
    """Explain why a worker does not accept tasks."""
    state, worker = snapshot.state(worker_id), snapshot.plane.workers.get(worker_id)
    facts = {"worker": worker_id, "state": state}
    if worker_id in snapshot.machines.unanswered:
        return []  # reported by `unresponsive_nodes`
    if _is_unreachable(snapshot, worker_id, worker):
        return [unresponsive(snapshot, worker_id)]
    if state != "up":
        paused = state == "paused"
        fix = f"cluster.resume({worker_id!r})" if paused else snapshot.restart_command(worker_id)
        text = f"{worker_id} is {state}{'' if state == 'starting' else f'; {fix} brings it back'}."
        if state == "down" and not snapshot.deployment.starts_nodes and _went_silent(worker):
            text += (
                " It stopped responding with its connection open, so its process may still be running. If a task is "
                "holding the interpreter lock (GIL), the worker recovers by itself; `--executor processes` prevents this."
            )
        return [Finding("worker_paused" if paused else "worker_down", text, facts)]
    cut = leader is not None and snapshot.is_cut(worker_id, leader)
    advice = f"it is cut off from the leader {leader}. cluster.heal() reconnects it." if cut else ""
    if worker is None or not worker.alive:
        return [_unregistered(worker_id, worker, advice, leader)]
    if cut:
        if leader is not None and possible_successors(snapshot, leader):
            return []  # the leader is the isolated node; workers will follow its successor
        silence = snapshot.silence(worker_id)
        limit = snapshot.deployment.health.offline_after_secs
        heard = "" if silence is None else f" for {silence:.1f} s"
        text = (
            f"{worker_id} has sent no heartbeat{heard} and will be declared dead after {limit:g} s: {advice}"
        )
        return [Finding("worker_cut", text, {**facts, "silence_s": silence, "leader": leader})]
    if worker.error:
        text = f"{worker_id} was marked unhealthy ({worker.error}). cluster.resume({worker_id!r}) gives it tasks again."
        return [Finding("worker_unhealthy", text, {**facts, "reason": worker.error})]
    if worker.draining:
        count = len(worker.running)
        text = f"{worker_id} is drained: it takes no tasks."
        if count:
            text = f"{worker_id} is draining: it finishes {plural(count, 'task')} and takes no new ones."
        if worker.awaits_resume:
            text += f" cluster.resume({worker_id!r}) ends that."
        return [Finding("worker_draining", text, {**facts, "running": count})]
    return []


def _went_silent(worker: WorkerState | None) -> bool:
    """Whether the worker was declared dead while its connection was still open."""
    return worker is not None and not worker.alive and went_silent(worker.reason or "")


def _is_unreachable(snapshot: ClusterSnapshot, worker_id: NodeId, worker: WorkerState | None) -> bool:
    """Whether neither this client nor the leader can reach the worker."""
    if worker_id not in snapshot.machines.unreached or worker is None:
        return False
    silence = snapshot.silence(worker_id) or 0.0
    return _went_silent(worker) or (worker.alive and silence > snapshot.deployment.health.suspect_after_secs)


def _unregistered(
    worker_id: NodeId, worker: WorkerState | None, advice: str, leader: NodeId | None
) -> Finding:
    """Explain why a worker that is up is not registered."""
    without = "registration requires a leader."
    why = advice or ("its registration is in progress." if leader is not None else without)
    facts = {"worker": worker_id, "leader": leader, "is_cut": bool(advice)}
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
    if not snapshot.deployment.holds_nodes or seconds < STALL_SECS or not 0 <= ago <= RECENT_SECS:
        return []
    when = f", {ago:.1f} s ago" if ago >= 0.1 else " just now"
    return [
        Finding(
            "stalled",
            f"The kernel was blocked for {seconds:.2f} s{when}: one long call held the interpreter lock, or the machine slept. "
            'Elections were delayed. Cluster(executor="processes") runs tasks outside the kernel, though large results are still unpickled in it.',
            {"stall_s": seconds, "ago_s": ago},
        )
    ]


def _waiting(snapshot: ClusterSnapshot) -> list[Finding]:
    """Report the limits and reservations that keep tasks waiting, and the oldest other task if it has waited too long."""
    kept = slot_holders(snapshot, [each for each in snapshot.plane.workers.values() if each.alive])
    if kept:
        return [slot_deadlock(snapshot, kept)]
    plane = snapshot.plane
    has_workers = any(worker.takes_tasks for worker in plane.workers.values())
    used_up = [
        rate for rate in dict.fromkeys(plane.queue.rates()) if has_workers and not plane.rates.is_open(rate)
    ]
    queued = {demand.function for demand in plane.queue.demand_classes()}
    found = [paused(snapshot, each, "Tasks are waiting", {}) for each in plane.pauses.of if each in queued]
    found += [rate_limited(snapshot, rate, "Tasks are waiting", {}) for rate in used_up]
    reached = [cap for cap in dict.fromkeys(plane.queue.caps()) if not plane.caps.is_open(cap)]
    found += [capped(snapshot, cap, "Tasks are waiting", {}) for cap in reached]
    # A batch that is filling waits only for other tasks, like a task with dependencies.
    filling = [
        each.joint
        for each in plane.queue.demand_classes()
        if each.joint and waits_for_rows(plane.tables, each)
    ]
    eldest = plane.queue.eldest(without=[*used_up, *reached, *filling, *plane.pauses.of])
    is_reported = False
    for ticket in held_back_tasks(plane):
        finding = why_ready(snapshot, ticket.run, ticket.task, placed=False)
        if finding.cause == "reserved":
            found.append(finding)
            is_reported |= eldest is not None and ticket.number == eldest.number
    if eldest is None or is_reported:
        return found
    is_long = eldest.at < snapshot.now - LONG_WAIT_SECS
    if not is_long and has_workers:
        return found
    return [*found, why_ready(snapshot, eldest.run, eldest.task, placed=False)]


def _acquiring(snapshot: ClusterSnapshot) -> list[Finding]:
    """Report a task that is not queued only because a worker is trying again, or still, to acquire its locks."""
    plane = snapshot.plane
    for live in filter(None, map(plane.live.get, sorted(snapshot.asking))):
        has_failed_before = live.run.option(live.task).locks in plane.gate.held_up
        since = live.run.ready_at[live.task] if has_failed_before else live.assigned
        if since < snapshot.now - LONG_WAIT_SECS:
            return [running(snapshot, live.run, live.task)]
    return []
