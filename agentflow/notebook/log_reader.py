"""Reads the Raft logs of masters and custom nodes. The log of a node that is down is read from its disk."""

from __future__ import annotations

from typing import Any

import msgspec

from agentflow._util.text import short_repr
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.raft.messages import Stored
from agentflow.labs.exercises.raft_monitor import Replica, is_log
from agentflow.notebook.pictures.logs import Cell, Log
from agentflow.observe.tables.rows import log_rows
from agentflow.runtime.host import Host
from agentflow.simulation.simulation import Simulation, world_of


def with_started_nodes(sim: Simulation) -> Simulation:
    """Return the simulation, or a copy whose nodes have started, since they get their logs in `on_start`."""
    return sim.branch().run_for(0) if world_of(sim).unstarted else sim


def logs_of(cluster: ClusterAPI, newest_of_master: int = 0) -> list[Log]:
    """Read the logs of the masters, and of the custom nodes that have one. Call it inside `cluster.read`."""
    cells: dict[str, list[Cell]] = {}
    for node, index, term, kind, text, committed, *_ in log_rows(cluster, newest_of_master):
        cells.setdefault(node, []).append(Cell(index, term, committed, text, kind))
    logs = []
    for node, master in cluster.masters_up().items():
        own = tuple(cells.get(node, ()))
        if master is not None:
            logs.append(Log(node, own, base=master.raft.log.base))
        else:
            stored = cluster.stored(node) or Stored()
            hard = stored.hard_state
            logs.append(Log(node, own, up=False, base=stored.snapshot.index, term=hard.term, vote=hard.vote))
    deployment = backend_of(cluster).deployment
    replicas = {node: _replica(deployment.host, node) for node in deployment.custom.factories}
    for node, replica in replicas.items():
        if replica:
            logs.append(msgspec.structs.replace(log_of(node, replica), vote=_vote(deployment.host, node)))
        elif deployment.host.state(node) == "down" and any(replicas.values()):
            logs.append(Log(node, up=False, status="down before it saved a log"))
    return logs


def log_of(node: str, replica: Replica) -> Log:
    """Return the log of a custom Raft node, for a picture."""
    cells = tuple(
        Cell(index, term, index <= replica.commit, short_repr(command))
        for index, (term, command) in enumerate(replica.log, replica.base + 1)
    )
    status = f"{replica.role}, term {replica.term}"
    return Log(node, cells, replica.role != "down", status, replica.base, replica.role, replica.term)


def _stable(host: Host, name: str) -> Any:
    """Return the `self.stable` of a custom node, from its disk if it is down."""
    machine = host.machine(name)
    if isinstance(machine, CallbackMachine):
        return getattr(machine.node, "stable", {})
    disk: Any = host.disk(name)
    return disk.load()


def _vote(host: Host, name: str) -> str | None:
    """Return the candidate that a custom node has voted for, or "" if it keeps no `stable["vote"]`."""
    vote = _stable(host, name).get("vote", "")
    return None if vote is None else str(vote)


def _replica(host: Host, name: str) -> Replica | None:
    """Read a node with the attributes of the textbook Raft or of the Raft lab; return None for any other."""
    machine = host.machine(name)
    if isinstance(machine, CallbackMachine):
        node = machine.node
        role = str(getattr(node, "role", "up"))
        commit = getattr(node, "settled", getattr(node, "commit", 0))
    else:
        role, commit = "down", 0
    stable = _stable(host, name)
    term, base, log = stable.get("term"), stable.get("base", 0), stable.get("log")
    if not (type(term) is type(base) is int and is_log(log)):
        return None
    return Replica(role, term, base, tuple(log), commit if type(commit) is int else 0)
