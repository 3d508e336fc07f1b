"""Reads a `GraphRun` from a simulation or a cluster.

A simulation's values come from a replay. A cluster's nodes can be read only as they are.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Sequence
from typing import Any, Final

from agentflow._util import validate
from agentflow._util.text import plural
from agentflow.backends.custom_nodes import CustomNodes
from agentflow.check import Verdict
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.cluster.checking import with_violations
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.custom_nodes.topology import (
    Point,
    Positioned,
    Topology,
    grid_columns,
    neighbours,
    vertex_name,
    weights_of,
)
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.notebook.node_reader import NodeReader, Selector
from agentflow.observe.status.graph_run import Frame, Graph, GraphRun, Link, Look, Step, steps_of, value_label
from agentflow.observe.status.message_labels import short
from agentflow.observe.status.spacetime import known_nodes
from agentflow.simulation.replaying.determinism import compare
from agentflow.simulation.simulation import Simulation

MAX_NODES: Final = 200


def title_of(source: Any) -> str:
    """Return the name of a cluster, or the seed of a simulation."""
    seed = getattr(source, "seed", None)
    return getattr(source, "name", None) or (f"seed {seed}" if seed is not None else "")


def run_of(
    source: ClusterAPI,
    state: Selector = None,
    edges: Selector = None,
    nodes: Iterable[Any] | None = None,
    *,
    broken: Iterable[Verdict] = (),
    needs_past: bool = True,
) -> GraphRun:
    """Return the run so far, with the violations in `broken`."""
    deployment = backend_of(source).deployment
    custom, is_selected = deployment.custom, state is not None or edges is not None
    if not custom.factories and (is_selected or deployment.master_ids):
        raise InvalidConfig(
            "plot.topology(), state= and edges= show custom nodes, and there are none; create them with nodes=",
            field="nodes",
        )
    records = with_violations(source.records(), broken)
    sent = [] if deployment.master_ids else [each for each in records if each.kind == "send"]
    # Agents have no topology, so their messages define their links.
    routes = [(each.source, each.destination) for each in sent if each.source not in custom.factories]
    run = traced_run(title_of(source), source.now, custom, records, nodes, routes)
    if not is_selected:
        return run
    reader, notes = NodeReader(state, edges, custom.factories, custom.system), list(run.notes)
    if isinstance(source, Simulation):
        readings, diverged = _replayed(source, reader)
        if diverged is not None:
            readings += [Step(diverged.seq, node, Look()) for node in run.graph.nodes]
            notes.append(f"no states from {diverged.time:.4g} s on, where the replay differs from the run")
    elif needs_past or source.closed:
        raise InvalidConfig(
            "state= and edges= need the nodes' past states, which only a simulation can replay; draw "
            "af.Simulation.replay(cluster), or the present of an open cluster with plot.topology()",
            field="edges" if state is None else "state",
        )
    else:
        readings = source.read(lambda: _present(source, reader))
    reader.check()
    if reader.strangers:
        notes.append(f"values of edges= that name no node: {short(', '.join(sorted(reader.strangers)))}")
    return run._replace(
        steps=steps_of(run.graph, records, readings, shows_decisions=state is None),
        state_name=run.state_name if state is None else _name_of(state, "state"),
        edges_name="" if edges is None else _name_of(edges, "marked"),
        notes=notes,
    )


def moment_of(
    source: ClusterAPI, state: Selector, edges: Selector, at: Any, nodes: Iterable[Any] | None
) -> tuple[GraphRun, Frame]:
    """Return the run so far, and its frame at a moment or at present."""
    if at is not None and not (isinstance(source, Simulation) and isinstance(at, Record | tuple)):
        at = validate.number("at", at, minimum=0, maximum=source.now)
    run = run_of(source, state, edges, nodes, needs_past=at is not None)
    if at is None:
        return run, run.frame(run.now)
    if isinstance(source, Simulation):
        then = source.as_of(at)
        return run, run.frame(then.now, then.trace.next)
    return run, run.frame(at, max((each.seq + 1 for each in run.records if each.time <= at), default=0))


def traced_run(
    title: str,
    now: float,
    custom: CustomNodes,
    records: Sequence[Record],
    nodes: Iterable[Any] | None = None,
    routes: Sequence[Link] = (),
) -> GraphRun:
    """Return what the trace alone tells of a run. `routes` are further links, beside those of the topology."""
    names = list(dict.fromkeys([*custom.factories, *(end for route in routes for end in route)]))
    if nodes is not None:
        given = [nodes] if isinstance(nodes, str) else nodes
        names = known_nodes([vertex_name(getattr(each, "id", each)) for each in given], names)
    graph, notes = _graph(custom, names[:MAX_NODES], routes), []
    if len(names) > MAX_NODES:
        notes.append(f"{plural(len(names) - MAX_NODES, 'node')} hidden: select with nodes=")
    if isinstance(custom.topology, Positioned) and not graph.positions:
        notes.append("pos is not used, because some nodes have none")
    return GraphRun(title, now, graph, records, steps_of(graph, records), notes=notes)


def _graph(custom: CustomNodes, names: Sequence[NodeId], routes: Sequence[Link]) -> Graph:
    topology, system, shown = custom.topology, custom.system, set(names)
    identities = list(dict.fromkeys(map(system.identity, custom.factories)))
    peers = neighbours(topology, identities)
    weights: dict[Link, Any] = dict.fromkeys(routes, "")
    for name in names:
        own = system.identity(name)
        for peer in peers.get(own, ()):
            for twin in system.receivers(name, peer):
                weights[name, twin] = weights_of(topology, own).get(peer, "")
    links = tuple(link for link in weights if len(shown.intersection(link)) == 2)
    labels = tuple(value_label(short(weights[link])) for link in links)
    known = _positions(topology, identities)
    positions = tuple(known[own] for own in map(system.identity, names) if own in known)
    return Graph(
        tuple(names),
        links,
        labels if any(labels) else (),
        positions if len(positions) == len(names) else (),
        tuple(name for name in names if not system.is_correct(name)),
    )


def _positions(topology: Topology, names: Sequence[NodeId]) -> dict[NodeId, Point]:
    """Return the positions that a topology gives: its `pos` attributes, or the rows and columns of a grid."""
    if isinstance(topology, Positioned):
        return dict(topology.positions)
    if topology == "grid":
        cells = {name: divmod(at, grid_columns(len(names))) for at, name in enumerate(names)}
    elif all(re.fullmatch(r"\d+,\d+", name) for name in names):
        cells = {name: (int(name.split(",")[0]), int(name.split(",")[1])) for name in names}
    else:
        return {}
    # On a torus, the long edges would lie hidden behind the short ones.
    if any(
        math.dist(cells[a], cells[b]) >= 2 for a, peers in neighbours(topology, names).items() for b in peers
    ):
        return {}
    return {name: (column, -row) for name, (row, column) in cells.items()}


def _replayed(sim: Simulation, reader: NodeReader) -> tuple[list[Step], Record | None]:
    """Read each node after each of its events. Also return the record at which the replay diverges, if it does."""
    found: list[Step] = []
    trace = sim.observed(
        lambda each, seq: found.append(Step(seq, each.name, reader.read(each.name, each.node)))
    )
    differs = compare(sim.trace.since(0), trace.since(0))
    if differs is None or differs.left is None:
        return found, None
    return [step for step in found if step.seq < differs.left.seq], differs.left


def _present(cluster: ClusterAPI, reader: NodeReader) -> list[Step]:
    deployment = backend_of(cluster).deployment
    return [
        Step(deployment.trace.next, machine.name, reader.read(machine.name, machine.node))
        for machine in map(deployment.host.machine, deployment.custom.factories)
        if isinstance(machine, CallbackMachine)
    ]


def _name_of(selector: Selector, default: str) -> str:
    name = selector if isinstance(selector, str) else getattr(selector, "__name__", default)
    return default if name == "<lambda>" else name
