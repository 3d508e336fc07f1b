"""Explains why there is no leader, and reports unavailable masters and network faults."""

from __future__ import annotations

import math
from typing import Any, Final

from agentflow._util.text import plural
from agentflow.core.nodes.master import Master
from agentflow.core.raft import ConfState
from agentflow.core.raft.events import Role
from agentflow.core.raft.quorum import majority
from agentflow.ids import NodeId
from agentflow.observe.explaining.electability import Voter, missing_half, remedy, voter_of
from agentflow.observe.explaining.findings import Finding, listed, some
from agentflow.observe.explaining.node_problems import last_errors, shortages
from agentflow.observe.explaining.snapshot import ClusterSnapshot
from agentflow.runtime.virtual import VirtualDriver

CANDIDATE_ROLES: Final = (Role.CANDIDATE, Role.PRE_CANDIDATE)
ROUNDS: Final = 5
"""An election that takes more rounds than this is reported as failing."""

DISK_FULL_ERRORS: Final = ("no space left", "disk is full")
"""How the system and SQLite report a full disk."""


def commit_problems(snapshot: ClusterSnapshot) -> list[Finding]:
    """Explain why commands commit slowly or not at all. Return no findings if the leader is working normally."""
    if snapshot.closed:
        return [Finding("closed", snapshot.closed)]
    found = [*_clock_speed(snapshot), *shortages(snapshot), *last_errors(snapshot)]
    if snapshot.deployment.master_ids and snapshot.deployment.leader() is None:
        found += [_leaderless(snapshot), *network_faults(snapshot)]
    return found


def is_electing(snapshot: ClusterSnapshot) -> bool:
    """Return whether masters that lack a leader with a majority can elect one without help."""
    return _leaderless(snapshot).cause == "election"


def _clock_speed(snapshot: ClusterSnapshot) -> list[Finding]:
    if snapshot.speed == 0:
        text = "The cluster's clock is stopped, so nothing happens: set cluster.speed above 0."
        return [Finding("stopped", text, {"speed": 0.0})]
    if snapshot.speed < 1:
        return [
            Finding(
                "slowed",
                f"The cluster is slowed down: {snapshot.speed:g} cluster seconds pass per real second. "
                "cluster.speed = 1 restores normal speed.",
                {"speed": snapshot.speed},
            )
        ]
    return []


def _leaderless(snapshot: ClusterSnapshot) -> Finding:
    """Report the missing masters and the smallest repair, or that an election is in progress."""
    available, unavailable = _voters(snapshot)
    needed = remedy(available, unavailable, lambda one, other: not snapshot.is_cut(one, other))
    founding = ConfState(voters=snapshot.deployment.voters)
    conf = (
        max(available or unavailable, key=lambda each: each.since).conf
        if available or unavailable
        else founding
    )
    half = missing_half(conf, [each.id for each in available])
    up = tuple(each.id for each in available if each.id in half)
    need = majority(half)
    facts = {"up": up, "need": need, "masters": len(half)}
    if needed is not None and not needed.back:
        if not needed.heal:
            return _electing(snapshot, facts)
        reach = max(sum(other == each or not snapshot.is_cut(each, other) for other in up) for each in up)
        return Finding(
            "cut",
            f"There is no leader: the network is partitioned so that no {need} masters can reach one another. cluster.heal() reconnects them.",
            {**facts, "reach": reach},
        )
    down = tuple(node_id for node_id in half if node_id not in up)
    ways = [_recovery_step(snapshot, node_id) for node_id in (down if needed is None else needed.back)]
    if needed is not None and needed.heal:
        ways.append("cluster.heal()")
    return Finding(
        "lost_quorum",
        f"There is no leader: {len(up)} of {len(half)} masters {'is' if len(up) == 1 else 'are'} up, and a "
        f"majority needs {need}. {_missing(snapshot, down)} To get a leader: {' and '.join(ways)}.",
        {**facts, "down": down, "back": () if needed is None else needed.back},
    )


def _missing(snapshot: ClusterSnapshot, masters: tuple[NodeId, ...]) -> str:
    """Describe the state of each unavailable master."""
    found: dict[str, list[NodeId]] = {}
    for each in masters:
        state = snapshot.state(each)
        if failure := _disk_failure(snapshot, each):
            # In a single process, disk faults are always injected, so the user knows the reason.
            state = "unresponsive with a failed disk" + (
                "" if snapshot.deployment.holds_nodes else f" ({failure})"
            )
        found.setdefault(state, []).append(each)
    return " ".join(
        f"{listed(names)} {'is' if len(names) == 1 else 'are'} {state}." for state, names in found.items()
    )


def _voters(snapshot: ClusterSnapshot) -> tuple[list[Voter], list[Voter]]:
    """Return the election state of the available masters and of the unavailable ones."""
    deployment = snapshot.deployment
    available, unavailable = list[Voter](), list[Voter]()
    for node_id in deployment.master_ids:
        raft = deployment.raft_of(node_id)
        if raft is not None:
            takes_part = deployment.is_up(node_id) or snapshot.state(node_id) == "starting"
            (available if takes_part else unavailable).append(voter_of(raft))
    return available, unavailable


def _recovery_step(snapshot: ClusterSnapshot, node_id: NodeId) -> str:
    """Return the call or step that brings a master back."""
    failure = _disk_failure(snapshot, node_id)
    if snapshot.state(node_id) == "paused" and not failure:
        return f"cluster.resume({node_id!r})"
    is_full = any(words in failure for words in DISK_FULL_ERRORS)
    if failure and not snapshot.deployment.holds_nodes:  # a master process reopens its disk every few seconds
        repair = "" if is_full else ", or repairing it"
        return f"freeing space on the disk of {node_id}{repair} (it retries automatically)"
    room = " (once its disk has free space)" if is_full else ""
    return f"{snapshot.restart_command(node_id)}{room}"


def _electing(snapshot: ClusterSnapshot, facts: dict[str, Any]) -> Finding:
    """Describe the election. A quorum is up and connected, so it can fail only because votes arrive too late."""
    deployment = snapshot.deployment
    machines = [machine for each in facts["up"] if (machine := deployment.master(each)) is not None]
    term = max((machine.raft.term for machine in machines), default=0)
    round_s = deployment.raft.election_timeout
    facts = {**facts, "term": term, "round_s": round_s}
    without_s = snapshot.leaderless()
    won = next((each for each in machines if (each.raft.role, each.raft.term) == (Role.LEADER, term)), None)
    if won is not None and without_s <= ROUNDS * round_s:
        text = f"{won.id} has won term {term}, and starts serving as soon as a majority of the masters has its first entry."
        return Finding("election", text, facts)
    if without_s <= ROUNDS * round_s:
        return Finding(
            "election", f"There is no leader yet: {_next_election(snapshot, machines, round_s)}", facts
        )
    timeout_ms = 1000 * deployment.raft.shortest_election_timeout
    settings = deployment.host.network.describe()
    round_trip_ms = 2 * (max(settings.get("latency_ms", (0.0,))) + sum(settings.get("slow", {}).values()))
    round_trip_ms += sum(ms for *_, ms in settings.get("slow_links", ()))
    why = (
        f"A round trip takes up to {round_trip_ms:g} ms, but the election timeout is {timeout_ms:g} ms: reduce the "
        "network's latency, or increase election_timeout_ms."
        if round_trip_ms >= timeout_ms
        else "cluster.frames.elections() shows the outcome of each."
    )
    return Finding(
        "no_winner",
        f"There has been no leader for {without_s:.0f} s, though {len(facts['up'])} of {facts['masters']} masters are "
        f"up and connected: their elections fail (term {term}). {why}",
        {**facts, "without_s": without_s},
    )


def _next_election(snapshot: ClusterSnapshot, masters: list[Master], round_s: float) -> str:
    """Describe the election in progress, or when the next one starts."""
    rafts = [each.raft for each in masters]
    terms = [each.term + (each.role is Role.PRE_CANDIDATE) for each in rafts if each.role in CANDIDATE_ROLES]
    if terms:
        return f"an election for term {max(terms)} is in progress. A round takes up to {round_s:g} s."
    due = min((each.election_base + each.election_timeout for each in rafts), default=math.inf) - snapshot.now
    if not 0 < due < math.inf:
        return "an election is about to begin."
    return f"the next election starts in {due:.1f} s."


def _disk_failure(snapshot: ClusterSnapshot, node_id: NodeId) -> str:
    """Return the error of a master's failed disk, or "" if the disk works. Such a master stops responding."""
    machine = snapshot.deployment.master(node_id)
    failure = "" if machine is None else machine.raft.failure or ""
    return failure.rpartition("; ")[0] or failure  # without the error's general advice


def network_faults(snapshot: ClusterSnapshot) -> list[Finding]:
    """Report network faults: message loss, slow links and held messages."""
    facts = snapshot.deployment.host.network.describe()
    found = []
    if loss := facts.get("loss"):
        text = f"The network drops {loss:.0%} of all messages; cluster.network.loss = 0 stops this."
        found.append(Finding("lossy", text, {"loss": loss}))
    for node_id, ms in facts.get("slow", {}).items():
        found.append(
            Finding(
                "slow_link",
                f"Every message from or to {node_id} is delayed by {ms:g} ms; cluster.slow({node_id!r}, 0) removes the delay.",
                {"node": node_id, "ms": ms},
            )
        )
    for source, destination, ms in facts.get("slow_links", ()):
        found.append(
            Finding(
                "slow_link",
                f"Every message from {source} to {destination} is delayed by {ms:g} ms; "
                f"cluster.slow({source!r}, 0, to={destination!r}) removes the delay.",
                {"node": source, "to": destination, "ms": ms},
            )
        )
    driver = snapshot.deployment.host.driver
    held = (
        [sent for at, sent in driver.pending() if at == math.inf] if isinstance(driver, VirtualDriver) else []
    )
    if held:
        senders = tuple(sorted({sent.source for sent in held}))
        text = f"sim.hold() is holding {plural(len(held), 'message')} from {some(senders)}; sim.release() releases them."
        found.append(Finding("wires_held", text, {"held": len(held), "senders": senders}))
    return found


def unavailable_masters(snapshot: ClusterSnapshot, leader: NodeId | None) -> list[Finding]:
    """Report the unavailable masters and, if there is a leader, how many more failures the cluster tolerates."""
    deployment = snapshot.deployment
    masters = deployment.voters
    cut = {each for each in masters if leader not in (None, each) and snapshot.is_cut(each, leader)}
    available = {node_id for node_id in masters if deployment.is_up(node_id) and node_id not in cut}
    conf = deployment.membership() or ConfState(voters=masters)
    halves = [half for half in (conf.voters, conf.voters_outgoing) if half]
    spare = min((len(available.intersection(half)) - majority(half) for half in halves), default=0)
    if leader is not None and (others := possible_successors(snapshot, leader)):
        text = (
            f"The leader {leader} is cut off from {listed(others)}, so nothing is committed until they elect "
            "a new leader. cluster.heal() reconnects them."
        )
        facts = {"master": leader, "there": len(available), "masters": len(masters), "spare": 0}
        return [Finding("master_cut", text, facts)]
    left = _tolerance(spare)
    found = list[Finding]()
    for node_id in masters:
        if node_id in available:
            continue
        state, reason = snapshot.state(node_id), _disk_failure(snapshot, node_id)
        facts = {"master": node_id, "there": len(available), "masters": len(masters), "spare": max(0, spare)}
        # The count is the same for every master, so only the first finding states it.
        connected = (
            f"{len(available)} of {len(masters)} masters {'is' if len(available) == 1 else 'are'} connected"
        )
        count = "" if found or leader is None else f"; {connected}, {left}"
        back = f"{_recovery_step(snapshot, node_id)} brings it back"
        if state != "up":
            cause = "master_paused" if state == "paused" else "master_down"
            advice = "" if state == "starting" else f" {back}."
            found.append(Finding(cause, f"{node_id} is {state}{count}.{advice}", facts))
        elif reason:
            text = f"{node_id} is not responding because its disk failed ({reason}){count}. {back if deployment.holds_nodes else back[0].upper() + back[1:]}."
            found.append(Finding("master_disk", text, {**facts, "reason": reason}))
        else:
            text = f"{node_id} is cut off from the leader {leader}{count}. cluster.heal() reconnects it."
            found.append(Finding("master_cut", text, facts))
    return found


def possible_successors(snapshot: ClusterSnapshot, leader: NodeId) -> list[NodeId]:
    """Return the masters that are partitioned from the leader, if they can elect a new one; otherwise an empty list."""
    deployment = snapshot.deployment
    unavailable = [
        each for each in deployment.voters if deployment.is_up(each) and snapshot.is_cut(each, leader)
    ]
    near = max(
        (sum(not snapshot.is_cut(one, other) for other in unavailable) for one in unavailable), default=0
    )
    return unavailable if near >= majority(deployment.voters) else []


def _tolerance(spare: int) -> str:
    """Describe how many more masters may fail."""
    if spare > 0:
        return f"and {spare} more may fail"
    if spare == 0:
        return "a bare majority, so no more may fail"
    return "too few for a majority, so nothing is committed"


def membership_changes(snapshot: ClusterSnapshot) -> list[Finding]:
    """Report the masters that are joining or leaving, and what each is waiting for."""
    deployment = snapshot.deployment
    changes, conf = deployment.changes, deployment.membership()
    found = []
    for node_id in changes.joining:
        if not deployment.is_up(node_id):
            waits = (
                f"it is {snapshot.state(node_id)}, and {_recovery_step(snapshot, node_id)} lets it continue"
            )
        elif conf is None:
            waits = "it needs a leader to add it"
        elif node_id in conf.learners:
            waits = "it is still copying the log"
        else:
            waits = "the membership change is not committed yet"
        text = f"{node_id} is joining and does not vote yet: {waits}. cluster.remove_master({node_id!r}) cancels this."
        found.append(Finding("master_joining", text, {"joining": node_id}))
    for node_id in changes.leaving:
        if changes.has_majority() and (unavailable_masters := changes.missing_without(node_id)):
            waits = f"without it the others would lack a majority until {some(unavailable_masters)} can be reached"
        else:
            waits = "this requires a leader" if conf is None else "the membership change is not committed yet"
        found.append(Finding("master_leaving", f"{node_id} is leaving: {waits}.", {"leaving": node_id}))
    for node_id in deployment.outsiders():
        text = (
            f"{node_id} is up and does not vote. Unless another client is adding or removing it, cluster.add_master() "
            f"admits it, and cluster.remove_master({node_id!r}) stops it."
        )
        found.append(Finding("master_outside", text, {"master": node_id}))
    return found
