"""The protocols between a simulated world, its parts and its simulation.

Law: nothing in a world knows more of the simulation than `Owner` says, so a world can be copied and played alone.
"""

from __future__ import annotations

import contextvars
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Any, Protocol

from agentflow.agents.agent import AgentCommunication
from agentflow.agents.bus import Bus
from agentflow.ids import NodeId, RunId
from agentflow.runtime.host import Host
from agentflow.runtime.virtual import VirtualDriver
from agentflow.simulation.journal import Journal
from agentflow.simulation.spec import Spec


class Owner(Protocol):
    """The simulation that a world belongs to; see `agentflow.simulation.simulation`."""

    judged: bool

    def judge_on(self) -> None:
        """Judge what happened since the last time, and raise if a promise is broken."""
        ...

    def accuse(self, error: AssertionError) -> None:
        """Raise a machine's failed assertion as a broken promise."""
        ...

    def hear(self, run: RunId, message: Any, final: bool) -> None:
        """Pass on news of a run."""
        ...

    def spoken(
        self, agent: NodeId, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> AbstractContextManager[None]:
        """Write down what is done to an agent meanwhile."""
        ...

    def wait_for(self, done: Callable[[], bool], timeout: float | None) -> bool:
        """Move time until `done()`."""
        ...


class WorldPort(Protocol):
    """The world, as its driver, agents and requests know it; see `agentflow.simulation.world`."""

    sim: Owner | None
    acted: int
    """How many of the journal's acts it has seen, while it is being brought to an instant."""
    unstarted: list[NodeId]
    """Nodes that start together when time first moves."""
    watch: Callable[[], None] | None
    """Called after every event, if there is somebody who wants to see every state."""

    @property
    def spec(self) -> Spec:
        """What the world was made from: a world that is made again has the same one."""
        ...

    @property
    def journal(self) -> Journal:
        """Where everything done from outside is noted."""
        ...

    @property
    def host(self) -> Host:
        """The host of its nodes."""
        ...

    @property
    def driver(self) -> VirtualDriver:
        """What moves its time."""
        ...

    @property
    def bus(self) -> Bus | None:
        """What carries its agents; None while there are none."""
        ...

    def lay_bus(self) -> Bus:
        """Return what carries its agents, made for the first of them."""
        ...

    def add_agent(self, name: NodeId, settings: Mapping[str, Any]) -> AgentCommunication:
        """Add an agent."""
        ...

    def start_nodes(self) -> None:
        """Start the nodes that are not started yet."""
        ...


running: contextvars.ContextVar[WorldPort | None] = contextvars.ContextVar("agentflow.world", default=None)
"""The world that is at work, for code of the user's that runs in it and knows it by handles of another."""
