"""An agent's node on the host of its bus.

Invariant: a state machine that has crashed is never started again; a restart creates a new one.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Any, TypeVar

from agentflow.agents.bus import Bus
from agentflow.core.agents.directory import Directory
from agentflow.core.agents.machine import AgentConfig, AgentMachine
from agentflow.errors import Closed, NoResponders, NoSuchNode, PeerDown
from agentflow.execution.global_state.calls import note_handle_use
from agentflow.ids import NodeId

_T = TypeVar("_T")


class HostedAgent(AgentMachine):
    """An agent's state machine that reports its own crash.

    Parameters
    ----------
    agent_id, directory, config, life
        As for `AgentMachine`.
    on_crash : callable
        Called without arguments when the host crashes or removes the node.
    """

    def __init__(
        self,
        agent_id: NodeId,
        directory: Directory,
        config: AgentConfig,
        life: int,
        on_crash: Callable[[], None],
    ) -> None:
        super().__init__(agent_id, directory, config, life)
        self.crashed = False
        self._on_crash = on_crash

    def on_crash(self) -> None:
        """Record the crash and report it. Called by the host."""
        self.crashed = True
        self._on_crash()


class AgentNode:
    """The state of an agent that its collaborators share: whether it is up, down or closed.

    Attributes
    ----------
    machine : HostedAgent or None
        The state machine of the current or last incarnation; None before the first start.
    closed : bool
        Whether the agent was closed. Unlike a crash, this is final.
    """

    def __init__(self, agent_id: NodeId, bus: Bus, config: AgentConfig) -> None:
        self.id = agent_id
        self.bus = bus
        self.config = config
        self.machine: HostedAgent | None = None
        self.closed = False
        self._id_prefix = ""
        self._serials = Serials(1)

    @property
    def is_up(self) -> bool:
        """Whether the state machine is running."""
        return self.machine is not None and not self.machine.crashed

    def start(self, on_crash: Callable[[], None]) -> HostedAgent:
        """Create the state machine for a new incarnation."""
        directory = self.bus.directory
        life = directory.join(self.id)
        if self.machine is None:
            # The incarnation number keeps message ids distinct from those of an earlier agent with the same name.
            parts = (self.id, self.bus.process_tag, str(life) if life > 1 else "")
            self._id_prefix = ".".join(filter(None, parts)) + "/"
        self.machine = HostedAgent(self.id, directory, self.config, life, on_crash)
        return self.machine

    def next_id(self) -> str:
        """Return a new message id. Thread-safe."""
        return f"{self._id_prefix}{next(self._serials)}"

    def note_use(self) -> None:
        """Keep the calling task out of the cache. A simulation is only a computation, so it may be cached."""
        if not self.bus.virtual:
            note_handle_use()

    def read(self, fn: Callable[[AgentMachine], _T], default: _T) -> _T:
        """Return `fn(machine)`, evaluated between two turns of the host, or `default` if there is no machine."""
        self.note_use()
        machine = self.machine
        return default if machine is None else self.bus.call(fn, machine)

    def unavailable(self) -> Exception | None:
        """Return the error to raise if the agent is closed or down, else None."""
        if self.closed:
            return Closed(f"agent {self.id!r} is closed; make a new one")
        if self.machine is None or self.machine.crashed:
            return PeerDown(f"{self.id} is down; restart it", node=self.id)
        return None

    def translate(self, error: BaseException) -> BaseException:
        """Add what the state machine cannot know: that this agent was closed, or that the receiver is on another bus."""
        if self.closed and isinstance(error, PeerDown | NoSuchNode) and error.node == self.id:
            return Closed(f"agent {self.id!r} was closed before it had an answer")
        if isinstance(error, NoResponders) and (
            other := self.bus.other_bus_of(name := vars(error).get("agent"))
        ):
            return NoResponders(
                f"{self.id!r} is on {self.bus.label}, which has no agent {name!r}. The one on {other.label} is on a "
                "separate bus; create both with agent(name) of one cluster",
                **vars(error),
            )
        return error


class Serials(itertools.count):  # type: ignore[type-arg]
    """A thread-safe counter that a simulation can copy; `itertools.count` cannot be copied from Python 3.14 on.

    Examples
    --------
    >>> import copy
    >>> serials = Serials(1)
    >>> next(serials), next(copy.deepcopy(serials)), next(serials)
    (1, 2, 2)
    """

    def __reduce__(self) -> tuple[Any, ...]:
        # The repr is the only way to read the next number without consuming it.
        return Serials, (int(repr(self).removeprefix("Serials(").removesuffix(")")),)
