"""The protocols between a simulated world, its parts and its simulation.

Invariant: a world uses its simulation only through `Owner`, so it can be copied and replayed on its own.
"""

from __future__ import annotations

import contextvars
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Any, Protocol

from agentflow.agents.agent import AgentCommunication
from agentflow.agents.bus import Bus
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.ids import NodeId, RunId
from agentflow.runtime.host import Host
from agentflow.runtime.virtual import VirtualDriver
from agentflow.simulation.node_edits import NodeEdits
from agentflow.simulation.replaying.journal import Journal
from agentflow.simulation.spec import Spec
from agentflow.transport.network import Network


class Owner(Protocol):
    """The simulation that a world belongs to."""

    judged: bool

    def judge_on(self) -> None:
        """Check the events since the last call, and raise if a property is violated."""
        ...

    def accuse(self, error: AssertionError) -> None:
        """Raise a failed assertion in a state machine as a violation."""
        ...

    def hear(self, run: RunId, message: Any) -> None:
        """Pass on a progress update of a run."""
        ...

    def spoken(
        self, agent: NodeId, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> AbstractContextManager[None]:
        """Return a context manager that records a call to an agent in the script."""
        ...

    def wait_for(self, done: Callable[[], bool], timeout: float | None) -> bool:
        """Advance time until `done()` is true."""
        ...


class WorldPort(Protocol):
    """The interface of a `World` that its driver, bus, locks and requests use."""

    sim: Owner | None
    runner: CallRunner
    edits: NodeEdits
    acted: int
    """During a replay, the number of the journal's actions that have been applied."""
    unstarted: list[NodeId]
    """The nodes that start together when time first advances."""
    watch: Callable[[], None] | None
    """If set, called after every event."""

    @property
    def spec(self) -> Spec:
        """The world's settings. A replayed world shares this object with the original."""
        ...

    @property
    def journal(self) -> Journal:
        """The journal of external actions."""
        ...

    @property
    def host(self) -> Host:
        """The host of its nodes."""
        ...

    @property
    def network(self) -> Network:
        """The network between its nodes."""
        ...

    @property
    def driver(self) -> VirtualDriver:
        """The driver that advances its time."""
        ...

    @property
    def bus(self) -> Bus | None:
        """The bus of its agents, or None if it has had none."""
        ...

    def ensure_bus(self) -> Bus:
        """Return the bus of its agents, creating it if necessary."""
        ...

    def add_agent(self, name: NodeId, settings: Mapping[str, Any]) -> AgentCommunication:
        """Add an agent."""
        ...

    def start_nodes(self) -> None:
        """Start the nodes that have not started yet."""
        ...


running: contextvars.ContextVar[WorldPort | None] = contextvars.ContextVar("agentflow.world", default=None)
"""The world that is currently running. User code inside it may hold handles that belong to another world."""
