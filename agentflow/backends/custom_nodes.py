"""Custom nodes: instances of the user's own classes with callbacks.

A node's peers are exactly the nodes that it can send to. If a class is redefined under the same name, as
happens in a notebook, a node uses the new definition from its next start.
"""

from __future__ import annotations

import functools
import random
import types
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from agentflow.core.custom_nodes.topology import Topology, named_nodes, weights_of
from agentflow.core.machine import Machine
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.introspection.lookup import find_named
from agentflow.runtime.host import Host
from agentflow.transport.network import Network

if TYPE_CHECKING:
    from agentflow.check.shared_state import SharedState
    from agentflow.core.custom_nodes.callback_guard import NodeGuard
    from agentflow.core.custom_nodes.callbacks import CallbackMachine
    from agentflow.core.custom_nodes.context import Context
    from agentflow.core.custom_nodes.system_model import SystemModel
    from agentflow.runtime.callback_guard import CallbackGuard

NodeFactory: TypeAlias = Callable[[], Any]
"""A class with callbacks, or a function that returns an instance of one."""

ONLY_IN_THIS_PROCESS: Final = (
    "classes with callbacks run in the process that defines them, and the nodes of this cluster are other processes; "
    "af.Cluster(nodes=...) without a home runs them"
)


class CustomNodes:
    """The custom nodes on one host.

    Attributes
    ----------
    factories : dict
        The factory of each node.
    topology : str or mapping
        Which nodes can send to which.
    system : SystemModel
        The rounds and the Byzantine nodes of a simulation.
    common : dict
        For each class, the state that its instances share.
    observer : callable or None
        Called with a node's state machine after it is created and after each of its events.
    guard : CallbackGuard
        Interrupts callbacks that do not return.
    node_guard : callable or None
        Wraps `guard` at each start of a node.
    """

    def __init__(self, host: Host, seed: int) -> None:
        self._host = host
        self._seed = seed
        self._links: dict[NodeId, tuple[NodeId, ...]] = {}
        self._draws: dict[NodeId, deque[float]] = {}
        self.factories: dict[NodeId, NodeFactory] = {}
        self.topology: Topology = "complete"
        self.common: dict[type, SharedState] = {}
        self.observer: Callable[[CallbackMachine], None] | None = None
        self.node_guard: NodeGuard | None = None

    @functools.cached_property
    def system(self) -> SystemModel:
        """What the nodes may assume; asynchronous, unless a simulation assigns another model."""
        from agentflow.core.custom_nodes.system_model import ASYNCHRONOUS

        return ASYNCHRONOUS

    @functools.cached_property
    def guard(self) -> CallbackGuard:
        """Stops callbacks that do not return. A simulation assigns its own."""
        from agentflow.runtime.callback_guard import CallbackGuard

        return CallbackGuard(is_live=True)

    def inspect(self, factories: Collection[NodeFactory]) -> None:
        """Warn about mistakes in classes before they are added. Call it outside the loop, since it imports the checkers."""
        self.guard.inspect_all(factories)
        for make in factories:
            self._watch_shared_state(make)

    def add(self, node_id: NodeId, make: NodeFactory, *, start: bool = True) -> None:
        """Add a node, and update the peers of the others.

        Nodes that must know each other when they start are added with `start=False` and started afterwards.
        """
        from agentflow.core.custom_nodes.callbacks import CallbackMachine
        from agentflow.runtime.stable import StableMemory

        if node_id in self._host.nodes:
            raise InvalidConfig(f"node {node_id!r} exists already; choose another name", field="node_id")
        has_place = isinstance(self.topology, str) or self.system.identity(node_id) in self.topology
        if self.topology != "complete" and (start or not has_place):
            raise InvalidConfig(
                f"node {node_id!r} has no place in the topology; name all nodes at once, with nodes= and topology=",
                field="node_id",
            )
        self._host.add(node_id, self._make, StableMemory(), start=False)
        self.factories[node_id] = make
        for other in self.factories:
            machine = self._host.machine(other)
            if isinstance(machine, CallbackMachine):
                machine.ctx.peers = tuple(each for each in self.peers(other) if each != other)
        if start:
            self._host.restart(node_id)

    def peers(self, node_id: NodeId) -> tuple[NodeId, ...]:
        """Return the nodes that a node can send to, which may include itself."""
        if self.topology == "complete":
            return tuple(self.factories)
        if len(self._links) != len(self.factories):
            self._links = self.system.links(self.topology, tuple(self.factories))
            network = self._host.network
            assert isinstance(network, Network), "custom nodes run in one process"
            network.lay(self._links)
        return self._links[node_id]

    def fix_draws(self, node_id: NodeId, fractions: Iterable[float]) -> None:
        """Queue the next results of a node's `ctx.random`. The queue survives crashes."""
        from agentflow.core.custom_nodes.callbacks import CallbackMachine
        from agentflow.core.custom_nodes.fixed_draws import FixedDraws

        machine = self._host.machine(node_id)
        queue = self._draws.setdefault(node_id, deque())
        queue.extend(fractions)
        if isinstance(machine, CallbackMachine) and not isinstance(machine.ctx.random, FixedDraws):
            machine.ctx.random = FixedDraws(queue, machine.ctx.random)

    def _context(self, node_id: NodeId, peers: tuple[NodeId, ...], rng: random.Random, now: float) -> Context:
        from agentflow.core.custom_nodes.context import Context
        from agentflow.core.custom_nodes.fixed_draws import FixedDraws

        queue = self._draws.get(node_id)
        draws = rng if queue is None else FixedDraws(queue, rng)
        return Context(node_id, peers, draws, now, weights_of(self.topology, self.system.identity(node_id)))

    def _make(self, node_id: NodeId, stored: Any, incarnation: int, now: float) -> Machine:
        from agentflow.core.custom_nodes.callbacks import callbacks

        key = f"{self._seed}/{node_id}/{incarnation}"
        factory = callbacks(
            self.factories[node_id],
            self.peers(node_id),
            self._seed,
            self.node_guard(self.guard, key) if self.node_guard else self.guard,
            self._context,
            self.system.build,
        )
        self._watch_shared_state(self.factories[node_id])
        machine = factory(node_id, stored, incarnation, now)
        self._watch_shared_state(machine.kind)  # if the factory is a function, the class is known only now
        if self.observer is not None:
            machine.observer = self.observer
            self.observer(machine)
        return machine

    def _watch_shared_state(self, make: NodeFactory) -> None:
        """Record the state that the instances of a class share, before any of them changes it."""
        from agentflow.check.shared_state import SharedState

        if isinstance(make, type) and make not in self.common:
            self.common[make] = SharedState(make, has_globals=False)


def check_factory(make: Any, where: str, field: str) -> None:
    """Raise unless `make` is callable; the message starts with `where`."""
    if not callable(make):
        kind = type(make).__name__
        if isinstance(make, tuple | list):
            raise InvalidConfig(
                f"{where}{make!r} cannot create nodes; names with classes go into a dict, as in {{'a': Echo, 'b': Echo}}",
                field=field,
            )
        raise InvalidConfig(
            f"{where}{make!r} cannot create nodes; give the class itself, {kind}, or a function without arguments that "
            f"makes one: each start of a node creates a new {kind}",
            field=field,
        )


def checked_nodes(
    nodes: Any, topology: Topology = "complete", *, has_twins: bool = False
) -> dict[NodeId, NodeFactory]:
    """Validate the `nodes` argument and return the factories by name; `named_nodes` lists the accepted forms.

    With `has_twins`, a mapping may also name second twins, which are not in the topology.

    Examples
    --------
    >>> checked_nodes(None), checked_nodes({"a": dict})
    ({}, {'a': <class 'dict'>})
    """
    twins = {}
    if has_twins and isinstance(nodes, Mapping):
        from agentflow.core.custom_nodes.system_model import TWIN

        twins = {name: make for name, make in nodes.items() if str(name).endswith(TWIN)}
        nodes = {name: make for name, make in nodes.items() if name not in twins}
    own = named_nodes({} if nodes is None else nodes, topology) | twins
    for node_id, make in own.items():
        check_factory(make, f"{node_id!r}: ", "nodes")
        if isinstance(node_id, str) and node_id.encode(errors="ignore").decode() != node_id:
            raise InvalidConfig(
                f"the node's name {node_id!r} contains half a surrogate pair, which UTF-8 cannot encode",
                field="nodes",
            )
    return own


def as_defined_now(make: NodeFactory) -> NodeFactory:
    """Return the current definition of a class or function in its module, or `make` itself if there is none.

    Examples
    --------
    >>> as_defined_now(dict), as_defined_now(functools.partial(dict, a=1))
    (<class 'dict'>, functools.partial(<class 'dict'>, a=1))
    >>> as_defined_now({"a": 1}.copy)()
    {'a': 1}
    """
    if isinstance(make, functools.partial):
        inner = as_defined_now(make.func)
        return make if inner is make.func else functools.partial(inner, *make.args, **make.keywords)
    if isinstance(make, types.MethodType):
        return make  # a lookup by name would find the unbound function
    named = _name_of(make)
    found = find_named(str(named[0]), str(named[1]))
    return found if callable(found) and _name_of(found) == named else make


def _name_of(thing: Any) -> tuple[Any, Any]:
    return getattr(thing, "__module__", None), getattr(thing, "__qualname__", None)
