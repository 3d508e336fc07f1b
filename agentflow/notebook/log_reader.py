"""Reads the Raft logs of masters and custom nodes. The log of a node that is down is read from its disk."""

from __future__ import annotations

from typing import Any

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
        base = master.raft.log.base if master else (cluster.stored(node) or Stored()).snapshot.index
        logs.append(Log(node, tuple(cells.get(node, ())), master is not None, base=base))
    deployment = backend_of(cluster).deployment
    replicas = {node: _replica(deployment.host, node) for node in deployment.custom.factories}
    for node, replica in replicas.items():
        if replica:
            logs.append(log_of(node, replica))
        elif deployment.host.state(node) == "down" and any(replicas.values()):
            logs.append(Log(node, up=False, status="down before it saved a log"))
    return logs


def log_of(node: str, replica: Replica) -> Log:
    """Return the log of a custom Raft node, for a picture."""
    cells = tuple(
        Cell(index, term, index <= replica.commit, short_repr(command))
        for index, (term, command) in enumerate(replica.log, replica.base + 1)
    )
    return Log(node, cells, replica.role != "down", f"{replica.role}, term {replica.term}", replica.base)


def _replica(host: Host, name: str) -> Replica | None:
    """Read a node with the attributes of the textbook Raft or of the Raft lab; return None for any other."""
    machine = host.machine(name)
    if isinstance(machine, CallbackMachine):
        node = machine.node
        stable, role = getattr(node, "stable", {}), str(getattr(node, "role", "up"))
        commit = getattr(node, "settled", getattr(node, "commit", 0))
    else:
        disk: Any = host.disk(name)
        stable, role, commit = disk.load(), "down", 0
    term, base, log = stable.get("term"), stable.get("base", 0), stable.get("log")
    if not (type(term) is type(base) is int and is_log(log)):
        return None
    return Replica(role, term, base, tuple(log), commit if type(commit) is int else 0)
