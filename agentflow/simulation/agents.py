"""The bus for agents in virtual time.

Invariant: every call to an agent from outside is recorded in the journal; calls from handlers are not,
because a replay repeats them by itself. A world with agents can therefore be replayed like any other, and
the user's handles stay valid after a rewind.
"""

from __future__ import annotations

import contextvars
from collections.abc import Callable
from typing import Any, TypeVar

from agentflow.agents.agent import AgentCommunication
from agentflow.agents.bus import Bus, BusMember
from agentflow.agents.call import Call, would_block
from agentflow.errors import Closed
from agentflow.ids import NodeId
from agentflow.observe.explaining.messages import arrivals
from agentflow.observe.status.details import MailStatus
from agentflow.simulation.agent_loop import VirtualLoop
from agentflow.simulation.ports import WorldPort, running

_T = TypeVar("_T")


class VirtualBus(Bus):
    """The bus of a simulated world.

    Parameters
    ----------
    world : World
        The world in which the agents run.
    epoch : float
        As for `Bus`.
    """

    virtual = True

    def __init__(self, world: WorldPort, epoch: float) -> None:
        super().__init__(world.host, epoch, "the simulation")
        self.world = world
        self.loop = VirtualLoop(world.driver)  # type: ignore[abstract]
        self._handles: dict[NodeId, BusMember] = {}
        self._left_behind = False

    def add_agent(self, name: NodeId, settings: dict[str, Any]) -> AgentCommunication:
        """Create an agent, and record that in the journal."""
        return self.world.add_agent(name, settings)

    def arrival_times(self) -> dict[str, float]:
        """Return the arrival times of the messages in flight, by id; `inf` for a message that is held."""
        return arrivals(self.world.driver.pending())

    def joined(self, agent: BusMember, read_status: Callable[[], MailStatus]) -> None:
        """Add a new agent."""
        super().joined(agent, read_status)
        self._handles[agent.id] = agent

    def do(self, agent: BusMember, method: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        """Call a method of an agent, on behalf of either the user or a handler.

        A call from outside is journaled, and takes effect before this returns. A handler's closure holds
        the user's handles; during a replay these belong to another world, so the call is redirected to
        the replayed agent of that name.
        """
        world, journal = running.get(), self.world.journal
        if world is not None and world is not self.world and world.spec is self.world.spec:
            twin = None if world.bus is None else world.bus.agents.get(agent.id)
            if twin is None:
                raise Closed(f"there is no agent {agent.id!r} at this time of the simulation")
            return method(twin, *args, **kwargs)
        if journal.quiet:
            return method(agent, *args, **kwargs)
        sim = self.world.sim
        assert sim is not None
        with sim.spoken(agent.id, method.__name__, args, kwargs):
            journal.note("world", "speak", (agent.id, method.__name__, args, kwargs), {})
            journal.quiet += 1
            try:
                return method(agent, *args, **kwargs)
            finally:
                self.world.driver.settle()
                journal.quiet -= 1
                journal.accept_network()

    def hand_over(self, heir: VirtualBus | None) -> None:
        """Point the user's handles at the agents of another world, after a rewind has switched to it."""
        self._left_behind = True
        for name, handle in self._handles.items():
            twin = None if heir is None else heir._handles.get(name)
            if heir is None or twin is None:
                handle.leave_behind()
                continue
            handle.__dict__ = twin.__dict__
            heir._handles[name] = handle
            if heir.agents.get(name) is twin:
                heir.agents[name] = handle

    @property
    def here(self) -> bool:
        """Whether the caller is a handler, or other code that the simulation is running."""
        return running.get() is not None

    @property
    def cancels_on_gc(self) -> bool:
        """Whether this world is running. A collection at any other time would not be repeated in a replay."""
        return running.get() is self.world

    def call(self, fn: Callable[..., _T], *args: Any) -> _T:
        """Call `fn` directly: nothing changes unless time advances."""
        return fn(*args)

    def context(self) -> contextvars.Context:
        """Return a context bound to this world, in which waiting suspends instead of advancing time."""
        context = super().context()
        context.run(running.set, self.world)
        return context

    def soon(self, fn: Callable[[], Any]) -> None:
        """Call `fn` immediately."""
        fn()

    def wait(self, call: Call[Any], timeout: float | None) -> bool:
        """Advance time until a call is done, by at most `timeout` seconds or else one hour."""
        if self.here:
            raise would_block()
        if self._left_behind:
            gone = "the simulation was rewound to before this was answered; ask again"
            return call.settle(error=Closed(gone))
        sim = self.world.sim
        assert sim is not None
        call.add_done_callback(lambda _: None)  # so that it counts as awaited
        return sim.wait_for(lambda: call.done, timeout)
