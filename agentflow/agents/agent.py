"""`AgentCommunication`: the object through which a program uses an agent.

Law: the object survives crashes of its agent. Handlers, subscriptions and message numbers belong to the object; the
mailbox, the history and open requests are lost in a crash.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, TypeVar

from agentflow._util.cells import current_cell
from agentflow._util.numeric import whole
from agentflow._util.other_names import Advising
from agentflow._util.views import Viewable
from agentflow.agents.acting import AgentActor
from agentflow.agents.bus import Bus, outward
from agentflow.agents.call import Call
from agentflow.agents.consumer import Consumer
from agentflow.agents.hosted import HostedAgent
from agentflow.agents.live import kernel_bus
from agentflow.cluster.names_elsewhere import OF_AGENT
from agentflow.core.agents.dead_letters import DeadLetter
from agentflow.core.agents.handle_messages import (
    Attend,
    Mail,
    Post,
    Wish,
)
from agentflow.core.agents.machine import AgentConfig, AgentMachine, AgentStats
from agentflow.core.agents.messages import AgentMessage, MessageType
from agentflow.errors import Closed, InvalidConfig
from agentflow.ids import NodeId

if TYPE_CHECKING:
    from agentflow.agents.audit import AuditLog
    from agentflow.agents.frames import AgentFrames
    from agentflow.observe.explaining import Explanation

__all__ = ["AgentCommunication"]

_T = TypeVar("_T")

FAREWELL_SECS: Final = 1.0
"""How long closing waits for messages that are still to be sent, and for a running handler."""


class AgentCommunication(AgentActor, Viewable, Advising):
    """An agent: a node with a mailbox, and handlers for the messages that arrive; `id` is its name.

    It lives until `close()`; a `with` or `async with` block closes it. Every method may be called from any thread and
    any event loop.

    Parameters
    ----------
    agent_id : str
        Its name, under which other agents send to it.
    bus : Bus, optional
        The bus that carries its messages. By default the kernel's own; on a cluster use `cluster.agent(name)`.
    capacity : int
        How many messages may wait in its mailbox.
    history : int
        How many of its last messages, sent and received, it keeps for `get_history`.
    parallel : int
        How many messages its handlers may be at work on at the same time. They start in the order of the messages. With
        1, a handler starts when the previous one has ended, so an agent whose handler waits for an answer takes no
        questions meanwhile.
    replace : bool
        Close an agent of the same name first.

    Examples
    --------
    >>> with AgentCommunication("doc-1") as one, AgentCommunication("doc-2") as two:
    ...     @two.on("task_request")
    ...     async def double(message):
    ...         return 2 * message.content["x"]
    ...     one.request("doc-2", {"x": 21}).result(timeout=60)
    42
    """

    _aside = frozenset({"awaits", "has", "leave_behind"})
    _other_names = OF_AGENT

    def __init__(
        self,
        agent_id: NodeId,
        *,
        bus: Bus | None = None,
        capacity: int = 1000,
        history: int = 1000,
        parallel: int = 1,
        replace: bool = False,
    ) -> None:
        if not isinstance(agent_id, str) or not agent_id:
            raise InvalidConfig(
                f"an agent's name must be a non-empty string, not {agent_id!r}", field="agent_id"
            )
        capacity, history = _count("capacity", capacity), _count("history", history)
        parallel = _count("parallel", parallel)
        super().__init__(agent_id, kernel_bus() if bus is None else bus)
        self._config = AgentConfig(
            capacity=capacity, history=history, epoch=self._bus.began, parallel=parallel
        )
        self._consumer: Consumer | None = None
        self._life = 0
        try:
            self._cell = _cell()
            _make_room(self._bus, agent_id, self._cell, replace)
            self._bus.reserve(agent_id)
            self._bus.change(self._join)
            # Ids of an earlier agent of this name are not used again.
            life = str(self._life) if self._life > 1 else ""
            self._prefix = ".".join(filter(None, (agent_id, self._bus.mark, life))) + "/"
        except BaseException:
            self._closed = True
            self._bus.left(self)
            raise

    # --- looking ------------------------------------------------------------------------------------------

    def get_history(self, limit: int | None = None) -> list[AgentMessage]:
        """Return the last messages sent and received, oldest first; a crash clears them."""
        nothing: list[AgentMessage] = []
        found = self._look(lambda machine: list(machine.history), nothing)
        count = whole(limit)
        if limit is not None and (count is None or count < 0):
            raise InvalidConfig(f"limit={limit!r} must be a whole number ≥ 0", field="limit")
        return found if count is None else found[max(0, len(found) - count) :]

    @property
    def dead_letters(self) -> list[DeadLetter]:
        """The last messages that were not delivered, each with the reason."""
        return self._look(lambda machine: list(machine.letters.kept), [])

    def stats(self) -> AgentStats:
        """Return its counts; they are all 0 while it is down."""
        return self._look(lambda machine: machine.stats(), AgentStats(0, 0, 0, 0, 0, 0, {}))

    @property
    def peers(self) -> tuple[NodeId, ...]:
        """The names of the other agents on the bus."""
        return self._bus.directory.others(self.id)

    @property
    def closed(self) -> bool:
        """Whether it was closed."""
        return self._closed

    def explain(self, message: AgentMessage | str) -> Explanation:
        """Explain in plain words where a message is, or what happened to it.

        Parameters
        ----------
        message : AgentMessage or str
            A message of any agent on the bus, or its id, which `send_to_agent` returns.

        Returns
        -------
        Explanation
            A text; `cause` says in one word what happened, and the facts are attributes.

        Examples
        --------
        >>> from agentflow import AgentMessage, Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> a, b = sim.agent("a"), sim.agent("b")
        >>> sent = a.send_to_agent(AgentMessage("notification", to="b"))
        >>> a.explain("a/1").cause
        'on_its_way'
        """
        from agentflow.observe.explaining import explain_message

        records = self._bus.read(lambda: list(self._bus.records()))
        return explain_message(records, message, self._bus.on_wires())

    @property
    def frames(self) -> AgentFrames:
        """Tables of the bus: `mail()`, `messages()`, `audit()`, `dead_letters()`."""
        from agentflow.agents.frames import AgentFrames

        return AgentFrames(self._bus)

    def has(
        self, *, capacity: int | None = None, history: int | None = None, parallel: int | None = None
    ) -> bool:
        """Whether the agent has these settings."""
        mine = self._config
        return (
            capacity in (None, mine.capacity)
            and history in (None, mine.history)
            and parallel in (None, mine.parallel)
        )

    def _look(self, fn: Callable[[AgentMachine], _T], otherwise: _T) -> _T:
        machine = self._machine
        return otherwise if machine is None else self._bus.call(fn, machine)

    def __repr__(self) -> str:
        if self._closed:
            return f"<agent {self.id!r} closed>"
        if self._bus.is_parents:
            return f"<agent {self.id!r} of this process's parent>"
        state = "" if self._machine is not None and not self._machine.over else ", down"
        topics = ", ".join(self._handlers.topics()) or "nothing"
        runs = ", ".join(activity.name for activity in list(self._activities.values()))
        runs = f", runs {runs}" if runs else ""
        return f"<agent {self.id!r} on {self._bus.label}, handles {topics}{runs}{state}>"

    # --- the end ------------------------------------------------------------------------------------------

    @outward
    def close(self) -> None:
        """Leave the bus. Messages already sent still go out; messages waiting in the mailbox are not handled.

        Closing a closed agent does nothing.
        """
        if self._closed or self._bus.is_parents:
            return
        farewell: Call[None] = Call(self._bus)

        def take(result: Any, final: bool) -> None:
            farewell.settle(None)

        nothing = AgentMessage(MessageType.NOTIFICATION)
        self._send_now((Post(nothing, nothing.msg_type, None, "", ()), take))
        self._closed = True
        if self._bus.here:
            # Waiting here would block the loop that sends the last messages.
            farewell.add_done_callback(self._leave_soon)
            return
        consumer = self._consumer
        self._bus.wait(farewell, FAREWELL_SECS)
        self._leave()
        if consumer is not None:
            consumer.join(FAREWELL_SECS)

    def leave_behind(self) -> None:
        """Close the object, because the simulation went back to a time before its agent existed."""
        self._closed = True

    def _leave_soon(self, farewell: Call[None]) -> None:
        self._bus.loop.call_soon(self._leave)

    def _leave(self) -> None:
        self._bus.change(self._remove)
        self._bus.left(self)

    def _remove(self) -> None:
        self._bus.directory.leave(self.id)
        if self._bus.agents.get(self.id) is self and self.id in self._bus.host.nodes:
            self._bus.host.remove(self.id)

    def __enter__(self) -> AgentCommunication:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    async def __aenter__(self) -> AgentCommunication:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    # --- its node -----------------------------------------------------------------------------------------

    def _join(self) -> None:
        self._bus.host.add(self.id, self._make)
        self._bus.joined(self)

    def _make(self, node_id: NodeId, stored: Any, incarnation: int, now: float) -> HostedAgent:
        """Make the agent's node; the host calls this at every start and restart."""
        self._life = life = self._bus.directory.join(node_id)
        self._machine = machine = HostedAgent(
            node_id, self._bus.directory, self._config, life, fell=self._fell
        )
        self._consumer = Consumer(node_id, self._bus, self._handlers, self._send_now, self._config.parallel)
        self._bus.host.ask(node_id, Attend(), self._take_mail)
        self._begin_all()
        return machine

    def _fell(self, machine: HostedAgent) -> None:
        """Stop the handlers after a crash, and tell the agents that wait for an answer."""
        if self._consumer is not None:
            self._consumer.stop()
        self._interrupt_all()
        self._bus.fell(self.id)

    def audit_to(
        self,
        path: str | os.PathLike[str],
        *,
        redact: Callable[[Any], Any] | None = None,
        content: bool = True,
    ) -> AuditLog:
        """Write everything that happens to messages on the bus to a SQLite file, until its `close()`.

        Parameters
        ----------
        path : str or path
            The file.
        redact : callable, optional
            Gets a message's content and returns the version to write.
        content : bool
            Whether to write contents, or only their hashes.
        """
        from agentflow.agents.audit import AuditLog

        return AuditLog(self._bus, path, redact=redact, content=content)

    def awaits(self, agent_id: NodeId) -> bool:
        """Whether it has to hear if that agent goes down."""
        machine = self._machine
        return machine is not None and not machine.over and machine.awaits(agent_id)

    def _take_mail(self, answer: Any, final: bool) -> None:
        if isinstance(answer, Mail):
            assert self._consumer is not None
            self._consumer.feed(answer)
        elif isinstance(answer, Wish):
            assert self._consumer is not None
            self._consumer.heed(answer)
        elif isinstance(answer, Closed) and not self._closed:
            # The cluster was closed, and the agent with it.
            self._closed = True
            self._interrupt_all()
            self._bus.left(self)


def _count(field: str, value: int) -> int:
    found = whole(value)
    if found is None or found < 1:
        raise InvalidConfig(f"{field}={value!r} must be a whole number ≥ 1", field=field)
    return found


def _cell() -> str | None:
    cell = current_cell()
    return None if cell is None else cell[0]


def _find(bus: Bus, name: NodeId) -> AgentCommunication | None:
    """Return a bus's agent of that name, if one is open."""
    known = bus.agents.get(name) if isinstance(name, str) else None
    return known if isinstance(known, AgentCommunication) and not known.closed else None


def _make_room(bus: Bus, agent_id: NodeId, cell: str | None, replace: bool) -> None:
    """Close the agent of this name if an earlier run of the same cell made it, or if it is to be replaced."""
    known = _find(bus, agent_id)
    if known is None:
        return
    if not replace and (cell is None or known._cell != cell):
        raise InvalidConfig(
            f"an agent {agent_id!r} exists already; close it, choose another name, or pass replace=True",
            field="agent_id",
        )
    known.close()


def agent_of(bus: Bus, name: NodeId, **settings: Any) -> AgentCommunication:
    """Return a bus's agent of that name, made if there is none."""
    known = _find(bus, name)
    if known is None:
        made: AgentCommunication = (
            bus.make(name, settings) if bus.virtual else AgentCommunication(name, bus=bus, **settings)
        )
        return made
    if settings and not known.has(**settings):
        raise InvalidConfig(
            f"an agent {name!r} exists already with other settings; close it first, or leave the settings out",
            field="name",
        )
    return known
