"""Static displays of custom nodes: their graph, the messages between them, and each node's state."""

from __future__ import annotations

import sys

from agentflow.check import Verdict
from agentflow.check.glossary import MEANINGS
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.cluster.checking import ViolationView
from agentflow.core.custom_nodes.topology import Topology
from agentflow.core.record import Record
from agentflow.errors import AgentflowError
from agentflow.notebook.graph_runs import traced_run
from agentflow.notebook.html import block, clean, escape, folded, table
from agentflow.notebook.pictures.messages.topology import still
from agentflow.notebook.pictures.plots import diagram
from agentflow.observe.status.spacetime import MAX_ORDERED_HOPS
from agentflow.runtime.wait import PATIENCE_SECS, within
from agentflow.simulation.node_states import RECORDS, NodesGone, held_by
from agentflow.simulation.simulation import Simulation

NODES = 24

Row = tuple[str, str, str, str]


def has_only_custom_nodes(cluster: ClusterAPI) -> bool:
    """Whether a cluster has custom nodes and no masters."""
    return (
        bool(backend_of(cluster).deployment.custom.factories)
        and not backend_of(cluster).deployment.master_ids
    )


def rows(cluster: ClusterAPI, *, is_whole: bool = False) -> list[Row]:
    """Return one row for each node: its id, status, attributes and decisions.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> class Light:
    ...     colour = "red"
    ...     def on_start(self, ctx): self.since = ctx.now; ctx.decide("go")
    >>> rows(Simulation(nodes={"a": Light}, seed=1).run_for(1))
    [('a', 'up', 'colour=red, since=0.0', 'go')]
    """
    names = list(backend_of(cluster).deployment.custom.factories)[:NODES]
    host = backend_of(cluster).deployment.host
    decided: dict[str, list[str]] = {}
    for record in cluster.records():
        if record.kind == "decide":
            decided.setdefault(record.node, []).append(str(record.payload))

    def look() -> list[Row]:
        held = held_by(backend_of(cluster), names, is_whole=is_whole)
        return [
            (
                name,
                host.state(name) if host.incarnation(name) else "not started",
                ", ".join(f"{attribute}={value}" for attribute, value in held.get(name, {}).items()),
                ", ".join(decided.get(name, [])[-3:]),
            )
            for name in names
        ]

    if cluster.moves_time or cluster.closed:
        return look()
    found = within(PATIENCE_SECS, lambda: cluster.read(look))  # a busy loop must not keep a cell from ending
    return (
        [(name, "not responding", "", ", ".join(decided.get(name, [])[-3:])) for name in names]
        if found is None
        else found
    )


def custom_nodes_text(cluster: ClusterAPI) -> str:
    """Return a summary line, followed by a line for each node."""
    verdict = violation_of(cluster)
    lines = [repr(cluster), *([] if verdict is None else [f"  {_headline(verdict)}"])]
    for name, state, held, decided in rows(cluster):
        text = [state, held, f"decided {decided}" if decided else ""]
        lines.append(f"  {name}: {'; '.join(filter(None, text))}")
    more = len(backend_of(cluster).deployment.custom.factories) - NODES
    return "\n".join(clean(line)[:300] for line in [*lines, *([f"  and {more} more"] if more > 0 else [])])


def custom_nodes_html(cluster: ClusterAPI, graph: str = "") -> str:
    """Return the graph, the space-time diagram and a table of the nodes' state. A violation, if any, comes first.

    `graph` is HTML that replaces the default picture of the graph.
    """
    verdict = violation_of(cluster)
    if verdict is not None:
        return block(f"<h4>{escape(_headline(verdict))}</h4>", violation_html(cluster, verdict, graph))
    pictures = (graph or _graph_html(cluster)) + diagram(cluster).html()
    return f"{pictures}<div class='agentflow'>{folded('as a table', _table(cluster))}</div>"


def violation_html(sim: ClusterAPI, verdict: Verdict | None, graph: str = "") -> str:
    """Return the graph and a diagram that mark the violating event, and a table of the nodes' final state."""
    graph = graph or (_graph_html(sim) if verdict is None else violation_graph_html(verdict))
    if verdict is None:
        picture = diagram(sim, state=True)
    elif sum(record.kind == "send" for record in sim.records()) <= MAX_ORDERED_HOPS:
        picture = verdict.diagram(start=None)
    else:
        picture = verdict.diagram()  # only the messages just before the violation
    return f"{graph}{picture.html()}{_table(sim, is_whole=True)}"


def violation_graph_html(verdict: Verdict) -> str:
    """Return the graph at the first violation, with all messages that were lost before it; "" without a topology."""

    def draw(view: ViolationView) -> str:
        if not _is_worth_drawing(view.custom.topology):
            return ""
        run = traced_run(view.name, view.now, view.custom, view.records())
        moments = ((each.time, each.seq + 1) for each in run.records if _shows_violation(each))
        time, before = next(moments, (run.now, sys.maxsize))
        hint = (
            ""
            if view.past is None
            else "the simulation's film(state=..., edges=...) colours nodes and marks edges"
        )
        return still(run, run.frame(time, before, lost_since=0), note=hint).html()

    known = verdict.reproduction
    return str(known.draw(verdict, draw)) if known and known.draw else ""


def _shows_violation(record: Record) -> bool:
    """Whether a record is the mark of a violation, or the crash of a node that raised."""
    return record.kind == "violation" or (record.kind, record.type) == ("crash", "error")


def _graph_html(cluster: ClusterAPI) -> str:
    topology = backend_of(cluster).deployment.custom.topology
    return cluster.plot.topology().html() if _is_worth_drawing(topology) else ""


def _is_worth_drawing(topology: Topology) -> bool:
    """Whether a topology is neither the default nor that of a workload: a clique of servers, and clients apart."""
    if isinstance(topology, str):
        return topology != "complete"
    servers = {node for node, peers in topology.items() if peers}
    return len(servers) == len(topology) or any({node, *topology[node]} != servers for node in servers)


def violation_of(cluster: ClusterAPI) -> Verdict | None:
    """Return a simulation's verdict if it violated a property. Long runs are not checked and give None."""
    if not isinstance(cluster, Simulation) or cluster.is_moving or len(cluster.trace) > RECORDS:
        return None
    try:
        verdict = cluster.check()
    except (AgentflowError, NodesGone):
        return None  # `check()` reports why there is no verdict; the picture makes no claim
    return verdict if verdict.is_violated else None


def verdict_summary(verdict: Verdict) -> str:
    """Return the first line of a verdict's explanation or, if it has none, the meaning of its property."""
    return verdict.explanation.partition("\n")[0] or MEANINGS.get(verdict.promise, "")


def _headline(verdict: Verdict) -> str:
    worst = verdict.worst
    return f"✗ violated: {worst.promise}: {verdict_summary(worst)}"


def _table(cluster: ClusterAPI, *, is_whole: bool = False) -> str:
    found = rows(cluster, is_whole=is_whole)
    shown = 4 if any(decided for *_, decided in found) else 3
    columns = ("node", "state", "values", "decided")[:shown]
    return table("nodes", columns, [row[:shown] for row in found], NODES, whole=[2] if is_whole else [])
