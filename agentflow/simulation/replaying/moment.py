"""A snapshot of all nodes at one instant of a run. Later events do not change it."""

from __future__ import annotations

import contextlib
import copy
from typing import TYPE_CHECKING, Any

from agentflow._util.rows import Rows
from agentflow._util.views import Viewable
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.raft import RaftStatus
from agentflow.errors import NoSuchNode
from agentflow.ids import NodeId
from agentflow.observe.tables.rows import Source, node_rows
from agentflow.observe.tables.schemas import NODES
from agentflow.simulation.world import World

if TYPE_CHECKING:
    import pandas as pd


class Moment(Viewable):
    """The state of a simulation at an instant; returned by `Simulation.state_at`.

    Attributes
    ----------
    now : float
        The virtual time.
    events : int
        The number of events in the trace at that time.
    leader : str or None
        The leader.
    up : dict
        The state of each node: `up`, `paused`, `starting` or `down`.
    masters : dict
        The Raft status of each master that was up.
    network : dict
        The network's settings and faults.
    faults : list
        The planned faults that were active.
    keys : dict
        The replicated keys, according to the leader or else the most up-to-date master.
    """

    def __init__(self, world: World, sim: Source) -> None:
        deployment = world.deployment
        host = deployment.host
        self.now = sim.now
        self.events = world.trace.next
        self.leader = deployment.leader()
        self.up = {node_id: host.state(node_id) for node_id in host.nodes}
        machines = sim.masters_up()
        self.masters: dict[NodeId, RaftStatus] = {
            node_id: machine.raft.status() for node_id, machine in machines.items() if machine is not None
        }
        self.network = host.network.describe()
        self.faults = world.injector.active
        self.keys = dict(sim.plane().keys)
        self._rows = list(node_rows(sim))
        self._began = sim.began
        self._machines = {node_id: host.machine(node_id) for node_id in host.nodes}
        for node_id in self._machines:
            # A node that cannot be copied is shared, so it keeps changing with the simulation.
            with contextlib.suppress(Exception):
                self._machines[node_id] = copy.deepcopy(self[node_id])

    def __getitem__(self, node_id: NodeId) -> Any:
        """Return a node as it was: the user's object or the state machine, or None if it was down."""
        if node_id not in self._machines:
            raise NoSuchNode(
                f"there was no node {node_id!r}; there were: {', '.join(self._machines)}", node=node_id
            )
        machine = self._machines[node_id]
        return machine.node if isinstance(machine, CallbackMachine) else machine

    def nodes(self) -> pd.DataFrame:
        """Return the masters and custom nodes as a table, with the columns of `frames.nodes()`."""
        return Rows(NODES, self._rows, self._began).to_pandas()

    def __repr__(self) -> str:
        terms = ", ".join(
            f"{node_id} {status.role} of term {status.term}" for node_id, status in self.masters.items()
        )
        down = ", ".join(node_id for node_id, state in self.up.items() if state != "up")
        shown = terms or f"{len(self.up)} nodes"
        return f"<t={self.now:.3f} s: {shown}{f'; not up: {down}' if down else ''}>"
