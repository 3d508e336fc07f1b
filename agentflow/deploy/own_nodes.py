"""The nodes of the user's own classes on one host, whichever clock moves them.

Law: a node knows those to whom it can send, and no others.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

from agentflow.check.shared_state import SharedState
from agentflow.core.callbacks import CallbackMachine, callbacks
from agentflow.core.context import Context
from agentflow.core.fixed_draws import FixedDraws
from agentflow.core.machine import Machine
from agentflow.core.topology import Topology, neighbours
from agentflow.deploy.makers import Maker
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.runtime.callback_guard import CallbackGuard
from agentflow.runtime.host import Host
from agentflow.runtime.stable import StableMemory
from agentflow.transport.network import Network


class OwnNodes:
    """Classes with callbacks as nodes of a host.

    Attributes
    ----------
    makers : dict
        What makes each node.
    topology : str or mapping
        Who can send to whom.
    common : dict
        By class, what all its nodes have in common.
    observer : callable or None
        Called with each node after it was made, and after each of its events.
    guard : CallbackGuard
        Stops callbacks that do not return.
    """

    def __init__(self, host: Host, seed: int) -> None:
        self._host = host
        self._seed = seed
        self._links: dict[NodeId, tuple[NodeId, ...]] = {}
        self._draws: dict[NodeId, deque[float]] = {}
        self.makers: dict[NodeId, Maker] = {}
        self.topology: Topology = "complete"
        self.common: dict[type, SharedState] = {}
        self.observer: Callable[[CallbackMachine], None] | None = None
        self.guard = CallbackGuard(is_live=True)

    def add(self, node_id: NodeId, make: Maker, *, start: bool = True) -> None:
        """Add a node, and have the others know it.

        Those that are to know each other when they start are added with `start=False`, and then started.
        """
        if node_id in self._host.nodes:
            raise InvalidConfig(f"node {node_id!r} exists already; choose another name", field="node_id")
        if self.topology != "complete" and (
            start or (not isinstance(self.topology, str) and node_id not in self.topology)
        ):
            raise InvalidConfig(
                f"node {node_id!r} has no place in the topology; name all nodes at once, with nodes= and topology=",
                field="node_id",
            )
        self._host.add(node_id, self._make, StableMemory(), start=False)
        self.makers[node_id] = make
        for other in self.makers:
            machine = self._host.machine(other)
            if isinstance(machine, CallbackMachine):
                machine.ctx.peers = tuple(each for each in self.peers(other) if each != other)
        if start:
            self._host.restart(node_id)

    def peers(self, node_id: NodeId) -> tuple[NodeId, ...]:
        """Name those to whom a node can send, itself perhaps among them."""
        if self.topology == "complete":
            return tuple(self.makers)
        if len(self._links) != len(self.makers):
            self._links = neighbours(self.topology, tuple(self.makers))
            network = self._host.network
            assert isinstance(network, Network), "the wires of nodes in one process"
            network.lay(self._links)
        return self._links[node_id]

    def fix_draws(self, node_id: NodeId, fractions: Iterable[float]) -> None:
        """Queue the next draws of a node's `ctx.random`; they outlast its crashes."""
        machine = self._host.machine(node_id)
        queue = self._draws.setdefault(node_id, deque())
        queue.extend(fractions)
        if isinstance(machine, CallbackMachine) and not isinstance(machine.ctx.random, FixedDraws):
            machine.ctx.random = FixedDraws(queue, machine.ctx.random)

    def _context(self, node_id: NodeId, peers: tuple[NodeId, ...], rng: random.Random, now: float) -> Context:
        queue = self._draws.get(node_id)
        return Context(node_id, peers, rng if queue is None else FixedDraws(queue, rng), now)

    def _make(self, node_id: NodeId, stored: Any, incarnation: int, now: float) -> Machine:
        factory = callbacks(self.makers[node_id], self.peers(node_id), self._seed, self.guard, self._context)
        self._look_after(self.makers[node_id])
        machine = factory(node_id, stored, incarnation, now)
        self._look_after(type(machine.node))  # where a function makes the nodes, from the first of them on
        if self.observer is not None:
            machine.observer = self.observer
            self.observer(machine)
        return machine

    def _look_after(self, make: Maker) -> None:
        """Take note of what the nodes of a class have in common, before one of them changes it."""
        if isinstance(make, type) and make not in self.common:
            self.common[make] = SharedState(make, has_globals=False)
