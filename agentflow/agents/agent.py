"""`AgentCommunication`: the handle through which a program uses an agent.

Invariant: the handle survives crashes of its agent. Handlers, subscriptions and message ids belong to the handle; the
mailbox, the history and pending requests are lost in a crash.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Coroutine, Iterable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar, overload

from agentflow._util.live_handles import LiveHandle, register_handle
from agentflow._util.suggestions import SuggestsNames, suggestion_table
from agentflow._util.validate import integer
from agentflow._util.views import Viewable
from agentflow.agents.activities import Activities
from agentflow.agents.bus import Bus, journaled
from agentflow.agents.call import Call
from agentflow.agents.consumer import Consumer
from agentflow.agents.definition import definition_of
from agentflow.agents.handlers import MESSAGE_TYPES, Handler, Handlers, as_topic
from agentflow.agents.live import LiveBus, kernel_bus
from agentflow.agents.node import AgentNode, HostedAgent
from agentflow.agents.outbox import Outbox
from agentflow.agents.proxies.agent import agent_at
from agentflow.agents.requests import Requests, type_of_request
from agentflow.agents.stream import Stream
from agentflow.core.agents.dead_letters import DeadLetter, Reason
from agentflow.core.agents.error_replies import refusal
from agentflow.core.agents.handle_messages import Attend, Cancel, Mail, ReadOn, Refuse, Wish
from agentflow.core.agents.machine import STREAM_WINDOW, AgentConfig, AgentStats
from agentflow.core.agents.messages import AgentMessage, MessageType, as_type
from agentflow.core.agents.subjects import as_subject
from agentflow.errors import Closed, InvalidConfig, Refused
from agentflow.ids import NodeId
from agentflow.introspection.cells import current_cell
from agentflow.serialization.pickling import REDUCERS_BY_TYPE

if TYPE_CHECKING:
    import pandas as pd

    from agentflow.agents.audit import AuditLog
    from agentflow.agents.frames import AgentFrames
    from agentflow.observe.explaining import Explanation
    from agentflow.observe.status.details import MailStatus


P = ParamSpec("P")
T = TypeVar("T")
_H = TypeVar("_H", bound=Handler)

CLOSE_TIMEOUT_SECS: Final = 1.0
"""How long `close` waits for queued messages to be sent, and then for a running handler."""

OF_AGENT: Final = suggestion_table(
    {
        "close()": "leave shutdown stop",
        "frames.mail()": "conversation conversations messages transcript",
        "get_history()": "history inbox outbox",
        "on(topic)": "handler listen on_message receive register",
        "peers": "agents members others",
        "request(to, content)": "ask call invoke query rpc",
        "send_to_agent(message)": "cast post send send_message tell",
        "start(fn)": "create_task run schedule spawn",
        "stream(to, content)": "iterate stream_request",
    }
)
"""The names that other libraries use for an agent's methods, for hints in an `AttributeError`."""


class AgentCommunication(Viewable, SuggestsNames, LiveHandle):
    """An agent: a node with a mailbox, and handlers for the messages that arrive.

    The agent runs until `close()` is called or its `with` or `async with` block ends. Every method may be called from
    any thread and any event loop. A task in another process of this machine gets a proxy, which sends through this agent.

    Parameters
    ----------
    agent_id : str
        The name to which other agents send; available as `id`.
    bus : Bus, optional
        The bus that carries its messages; by default the kernel's. On a cluster, use `cluster.agent(name)`.
    capacity : int
        Maximum number of messages waiting in its mailbox.
    history : int
        Number of recent messages, sent and received, to keep for `get_history`.
    parallel : int
        Maximum number of messages handled concurrently. Handlers start in the order of their messages. With 1, a
        handler starts when the previous one has finished, so an agent whose handler waits for a reply serves no
        requests in the meantime.
    replace : bool
        Close an existing agent of the same name first.

    Examples
    --------
    >>> with AgentCommunication("doc-1") as one, AgentCommunication("doc-2") as two:
    ...     @two.on("task_request")
    ...     async def double(message):
    ...         return 2 * message.content["x"]
    ...     one.request("doc-2", {"x": 21}).result(timeout=60)
    42
    """

    _hidden = frozenset({"awaits", "has", "leave_behind"})
    _suggestions = OF_AGENT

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
        capacity = integer("capacity", capacity, minimum=1)
        history = integer("history", history, minimum=1)
        parallel = integer("parallel", parallel, minimum=1)
        self.id = agent_id
        self._cell = _current_cell_id()
        self._bus = bus = kernel_bus() if bus is None else bus
        config = AgentConfig(capacity=capacity, history=history, epoch=bus.began, parallel=parallel)
        self._node = AgentNode(agent_id, bus, config)
        self._outbox = Outbox(self._node)
        self._requests = Requests(self._node, self._outbox)
        self._handlers = Handlers()
        self._activities = Activities(self._node)
        self._consumer: Consumer | None = None  # each incarnation has its own
        try:
            _free_name(bus, agent_id, self._cell, replace)
            bus.reserve(agent_id)
            bus.change(self._join)
        except BaseException:
            self._node.closed = True
            bus.left(self)
            raise
        if not bus.virtual:
            register_handle(self)
        self._node.note_use()

    # --- sending ------------------------------------------------------------------------------------------

    @journaled
    def send_to_agent(self, message: AgentMessage) -> Call[str]:
        """Send a message to the agent named by its `to` field.

        The message arrives at most once, and after earlier messages to the same agent. Awaiting the call waits until
        the bus has accepted the message, not until it is handled; use `request` to get a reply.

        Parameters
        ----------
        message : AgentMessage
            The message. With `requires_response`, the reply arrives as a separate message.

        Returns
        -------
        Call of str
            The message's id.

        Raises
        ------
        NoResponders
            If there is no such agent.

        Examples
        --------
        >>> from agentflow import AgentMessage, Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> a, b = sim.agent("a"), sim.agent("b")
        >>> a.send_to_agent(AgentMessage("notification", "hello", to="b")).result()
        'a/1'
        """
        to = getattr(message, "to", None)
        post = self._outbox.prepare(message, (to,))  # type: ignore[arg-type]
        if not to or not isinstance(to, str):
            raise InvalidConfig("the message has no receiver; set to=", field="to")
        if to not in self._bus.directory.present:
            return Call.failed(self._bus, self._node.translate(refusal("no responders", to, post.id)))
        return self._outbox.post(post, post.id)

    @journaled
    def broadcast(self, message: AgentMessage) -> Call[tuple[NodeId, ...]]:
        """Send a copy of a message to every other agent on the bus.

        Returns
        -------
        Call of tuple of str
            The agents to which it was sent.

        Examples
        --------
        >>> from agentflow import AgentMessage, Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> a, b, c = sim.agent("a"), sim.agent("b"), sim.agent("c")
        >>> a.broadcast(AgentMessage("heartbeat")).result()
        ('b', 'c')
        """
        post = self._outbox.prepare(message, self._bus.directory.others(self.id))
        if message.to:
            raise InvalidConfig(
                f"a broadcast goes to every agent, not only to {message.to!r}; use send_to_agent", field="to"
            )
        return self._outbox.post(post, post.targets)

    @journaled
    def publish(
        self,
        subject: str,
        content: Any = None,
        *,
        msg_type: MessageType | str | None = None,
        ttl: float | None = None,
        echo: bool = True,
    ) -> Call[tuple[NodeId, ...]]:
        """Send a message to all agents that are subscribed to its subject or its type.

        Parameters
        ----------
        subject : str
            Dot-separated words, such as `sensors.room1`, or the name of a message type.
        content : plain data or AgentMessage
            The content.
        msg_type : MessageType or str, optional
            The message type; by default the type that the subject names, or else a notification.
        ttl : float, optional
            Milliseconds within which a handler must start on the message.
        echo : bool
            Whether this agent receives the message too if it is subscribed, as in NATS.

        Returns
        -------
        Call of tuple of str
            The agents to which it was sent. Each gets one copy, however many of its subscriptions match.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> sensor, display = sim.agent("sensor"), sim.agent("display")
        >>> _ = display.subscribe("sensors.*")
        >>> sensor.publish("sensors.room1", 21.5).result()
        ('display',)
        """
        as_subject(subject)
        message = content if isinstance(content, AgentMessage) else None
        if message is None:
            named = subject if msg_type is None and subject in MESSAGE_TYPES else msg_type
            message = AgentMessage(as_type(named or MessageType.NOTIFICATION), content, ttl=ttl)
        if message.to:
            raise InvalidConfig(
                f"a published message goes to all subscribers, so leave out to={message.to!r}", field="to"
            )
        targets = self._bus.directory.route(subject, as_type(message.msg_type))
        if not echo:
            targets = tuple(name for name in targets if name != self.id)
        return self._outbox.post(self._outbox.prepare(message, targets, subject), targets)

    # --- requests -----------------------------------------------------------------------------------------

    @journaled
    def request(
        self,
        to: NodeId,
        content: Any = None,
        timeout_ms: float | None = None,
        *,
        subject: str | None = None,
        msg_type: MessageType | str = MessageType.TASK_REQUEST,
        ttl: float | None = None,
        correlation_id: str | None = None,
        patient: bool = False,
    ) -> Call[Any]:
        """Send a request to an agent; the return value of its handler is the reply.

        A request made inside a handler joins the conversation of the message being handled, and inherits its deadline.

        Parameters
        ----------
        to : str
            The agent to ask.
        content : plain data
            The content of the request.
        timeout_ms : float, optional
            Milliseconds to wait for the reply. The default is the time left until an inherited deadline, or else 5,000.
        subject : str, optional
            Selects the handler that was registered with `on(subject)`, or with a pattern that matches it. If there is
            none, the handler for `msg_type` receives the request.
        msg_type : MessageType or str
            The type of the request.
        ttl : float, optional
            Milliseconds within which the handler must start; never more than `timeout_ms`.
        correlation_id : str, optional
            The conversation that the request belongs to; by default a new one.
        patient : bool
            Retry until the timeout while there is no responder or its mailbox is full. No handler has seen the request
            in those cases, so it is never handled twice. Useful when agents start in any order, restart, or are busy.

        Returns
        -------
        Call
            The handler's return value. `call.message` is the reply that carried it.

        Raises
        ------
        NoResponders
            Immediately, if there is no such agent, it is down, or it has no handler for this type. Nothing was done.
        MailboxFull
            The agent's mailbox is full, so the request was rejected. Nothing was done.
        Expired
            The request waited in the agent's mailbox for longer than its ttl. Nothing was done.
        RemoteError
            The handler raised. Its exception is the cause if the agent is in this process; `report` has its traceback.
        PeerDown
            The agent went down before it replied; it may have carried out the request.
        RequestTimeout
            There was no reply in time; the agent may have carried out the request.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> client, server = sim.agent("client"), sim.agent("server")
        >>> @server.on("task_request")
        ... def shout(message):
        ...     return message.content.upper()
        >>> client.request("server", "hello").result()
        'HELLO'
        """
        msg_type = type_of_request(subject, msg_type)
        request = self._requests.prepare(
            to, content, timeout_ms, msg_type, ttl, correlation_id, subject=subject, patient=patient
        )
        return self._requests.send(request, self.cancel)

    @journaled
    def stream(
        self,
        to: NodeId,
        content: Any = None,
        timeout_ms: float | None = None,
        *,
        subject: str | None = None,
        msg_type: MessageType | str = MessageType.TASK_REQUEST,
        ttl: float | None = None,
        correlation_id: str | None = None,
        patient: bool = False,
    ) -> Stream:
        """Send a request to an agent, and iterate over the parts of its reply as they arrive.

        Each value that the handler yields is one part; a handler that returns a value sends one part. The handler
        runs at most 64 parts ahead of the reader. Leaving the loop early cancels the handler.

        Parameters
        ----------
        to, content, subject, msg_type, ttl, correlation_id, patient
            As for `request`.
        timeout_ms : float, optional
            Milliseconds to wait for each part, with the same default as for `request`.

        Returns
        -------
        Stream
            An iterator over the parts, for both `async for` and `for`. It raises the same errors as `request`, after
            the parts that arrived before the error.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> reader, writer = sim.agent("reader"), sim.agent("writer")
        >>> @writer.on("task_request")
        ... async def write(message):
        ...     for word in message.content.split():
        ...         yield word
        >>> for word in reader.stream("writer", "it was a dark night"):
        ...     print(word, end=" | ")
        it | was | a | dark | night |
        """
        msg_type = type_of_request(subject, msg_type)
        request = self._requests.prepare(
            to,
            content,
            timeout_ms,
            msg_type,
            ttl,
            correlation_id,
            subject=subject,
            patient=patient,
            window=STREAM_WINDOW,
        )
        return self._requests.stream(request, self.cancel, self._read_on)

    @journaled
    def request_all(
        self,
        who: str | Iterable[NodeId],
        content: Any = None,
        timeout_ms: float | None = None,
        *,
        subject: str | None = None,
        msg_type: MessageType | str = MessageType.TASK_REQUEST,
        correlation_id: str | None = None,
    ) -> Call[dict[NodeId, Any]]:
        """Send a request to several agents at once, and gather their replies.

        Parameters
        ----------
        who : str or iterable of str
            A subject, to ask all other agents that are subscribed to it; or the names of the agents.
        content, timeout_ms, subject, msg_type, correlation_id
            As for `request`. Without `subject`, a subject in `who` is sent along, but does not set the type.

        Returns
        -------
        Call of dict
            Each agent's reply, by name. If an agent did not reply, the value is the error that `request` would raise.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> author, ann, bob = sim.agent("author"), sim.agent("ann"), sim.agent("bob")
        >>> for critic, verdict in ((ann, "too long"), (bob, "fine")):
        ...     _ = critic.on("review.*")(lambda message, verdict=verdict: verdict)
        >>> author.request_all("review.text", "It was a dark night.").result()
        {'ann': 'too long', 'bob': 'fine'}
        """
        msg_type = type_of_request(subject, msg_type)
        if isinstance(who, str):
            subject = subject or who
            subscribers = self._bus.directory.route(as_subject(who), msg_type)
            names = tuple(name for name in subscribers if name != self.id)
        else:
            names = tuple(dict.fromkeys(who))
        conversation = correlation_id or self._node.next_id()
        calls = {}
        for to in names:
            request = self._requests.prepare(
                to, content, timeout_ms, msg_type, None, conversation, subject=subject
            )
            calls[to] = self._requests.send(request, self.cancel)
        return self._requests.gather(calls)

    @journaled
    def cancel(self, message_id: str) -> None:
        """Cancel a request, or any other message that requires a response.

        The message is removed from every mailbox in which it still waits. If its handler is a running coroutine,
        `asyncio.CancelledError` is raised in it; a synchronous handler runs to completion. Cancelling the call that
        `request` returned, or the asyncio task that awaits it, has the same effect.

        Parameters
        ----------
        message_id : str
            The id of a message that this agent sent.
        """
        self._outbox.send(Cancel(message_id))

    @journaled
    def _read_on(self, request_id: str, parts: int) -> None:
        """Report that a stream's reader has consumed `parts` parts and is waiting for the next one."""
        self._outbox.send(ReadOn(request_id, parts))

    # --- receiving ----------------------------------------------------------------------------------------

    @overload
    def on(self, topic: _H, /) -> _H: ...
    @overload
    def on(self, *topics: str) -> Callable[[_H], _H]: ...
    def on(self, *topics: Any) -> Any:
        """Register a handler; use as a decorator.

        The handler is called with an `AgentMessage`, and its return value is the reply. It may be a coroutine
        function or a synchronous function; the latter runs in a thread of the agent. A generator sends its reply in
        parts: `stream` iterates over them, and `request` returns them as a list.

        Parameters
        ----------
        *topics : str
            Message types and subject patterns; the agent also subscribes to the patterns. Without topics, the handler
            receives every message that no other handler matches.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> sensor, display = sim.agent("sensor"), sim.agent("display")
        >>> @display.on("sensors.*")
        ... def show(message):
        ...     print(message.subject, message.content)
        >>> _ = sensor.publish("sensors.room1", 21.5)
        >>> _ = sim.run_for(1)
        sensors.room1 21.5
        """
        if len(topics) == 1 and callable(topics[0]):
            self._register(topics[0])
            return topics[0]
        checked = tuple(as_topic(topic) for topic in topics)

        def register(fn: _H) -> _H:
            if not callable(fn):
                raise InvalidConfig(f"a handler must be a function, not {fn!r}", field="handler")
            self._register(fn, *checked)
            return fn

        return register

    @journaled
    def _register(self, fn: Handler, *topics: str) -> None:
        patterns = self._handlers.add(fn, topics)
        if patterns:
            self._bus.change(self._bus.directory.subscribe, self.id, patterns)

    def replay(self, mail: pd.DataFrame) -> None:
        """Use this agent's recorded replies for the messages that have no other handler.

        Use this to rerun or change the other agents in a simulation without the model or service behind this one. The
        same request gets the same reply or error, after the same delay. A request that was not recorded fails.

        Parameters
        ----------
        mail : DataFrame
            The result of `frames.mail()`, from a cluster or a simulation.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> then, now = Simulation(masters=0, seed=1), Simulation(masters=0, seed=2)
        >>> then.agent("model").on("task_request")(lambda message: len(message.content))
        <function <lambda> at ...>
        >>> then.agent("user").request("model", "otters").result()
        6
        >>> now.agent("model").replay(then.frames.mail())
        >>> now.agent("user").request("model", "otters").result()
        6
        """
        from agentflow.agents.recorded import RecordedAnswers

        self.on(RecordedAnswers(self.id, mail))

    @journaled
    def handle_message(self, message: AgentMessage) -> Call[Any]:
        """Handle a message that did not arrive over the bus, in order with those that did.

        Returns
        -------
        Call
            The handler's return value.
        """
        if not isinstance(message, AgentMessage):
            raise InvalidConfig(f"a message must be an AgentMessage, not {message!r}", field="message")
        return self._requests.inject(message)

    @journaled
    def subscribe(
        self, agent_id: NodeId | Iterable[str], topics: str | Iterable[str] | None = None
    ) -> Call[tuple[str, ...]]:
        """Subscribe this agent to message types and subjects.

        Parameters
        ----------
        agent_id : str
            This agent's own name. It may be omitted: `subscribe(["sensors.*"])`.
        topics : str or iterable of str
            Types (`"status_update"`) and subject patterns. In a pattern, `*` matches one word, and a final `>` matches
            one or more.

        Returns
        -------
        Call of tuple of str
            All subscriptions of the agent.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> agent = Simulation(masters=0, seed=7).agent("a")
        >>> agent.subscribe(["heartbeat", "sensors.>"]).result()
        ('heartbeat', 'sensors.>')
        >>> agent.unsubscribe("heartbeat").result()
        ('sensors.>',)
        """
        return self._change_subscriptions(self._bus.directory.subscribe, self._topics(agent_id, topics))

    @journaled
    def unsubscribe(
        self, agent_id: NodeId | Iterable[str] | None = None, topics: str | Iterable[str] | None = None
    ) -> Call[tuple[str, ...]]:
        """Remove the given subscriptions, or all of them if no topics are given.

        Parameters
        ----------
        agent_id, topics
            As for `subscribe`.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> agent = Simulation(masters=0).agent("a")
        >>> _ = agent.subscribe(["sensors.*", "alarms.*"])
        >>> agent.unsubscribe("alarms.*").result()
        ('sensors.*',)
        """
        everything = agent_id is None or (
            topics is None and isinstance(agent_id, str) and agent_id == self.id
        )
        checked = None if everything else self._topics(agent_id, topics)
        return self._change_subscriptions(self._bus.directory.unsubscribe, checked)

    @property
    def subscriptions(self) -> tuple[str, ...]:
        """The message types and subject patterns that the agent is subscribed to."""
        self._node.note_use()
        return self._bus.directory.subscriptions(self.id)

    def _change_subscriptions(self, change: Callable[[NodeId, T], None], topics: T) -> Call[tuple[str, ...]]:
        if self.closed:
            return Call.failed(self._bus, Closed(f"agent {self.id!r} is closed; make a new one"))
        self._bus.change(change, self.id, topics)
        return Call.ended(self._bus, self.subscriptions)

    def _topics(self, agent_id: Any, topics: Any) -> tuple[str, ...]:
        """Validate the arguments of either `subscribe(name, topics)` or `subscribe(topics)`."""
        if topics is None:
            agent_id, topics = self.id, agent_id
        if agent_id != self.id:
            self._outbox.send(Refuse(AgentMessage(MessageType.ERROR, from_=str(agent_id)), Reason.FORGED))
            raise Refused(
                f"{self.id} can subscribe only itself, not {agent_id!r}", agent=self.id, claimed=agent_id
            )
        names = (topics,) if isinstance(topics, str) else tuple(topics)
        if not names:
            raise InvalidConfig("name at least one type or subject to subscribe to", field="topics")
        return tuple(as_topic(name) for name in names)

    # --- background coroutines ----------------------------------------------------------------------------

    @journaled
    def start(self, fn: Callable[P, Coroutine[Any, Any, T]], /, *args: P.args, **kwargs: P.kwargs) -> Call[T]:
        """Run a coroutine function in the background until it returns or the agent is closed.

        In a simulation, its `asyncio.sleep` calls and timeouts use virtual time, so long scenarios run quickly. If the
        agent goes down, the coroutine is cancelled; it runs again from the beginning when the agent restarts. If it
        raises while nothing awaits it, the exception is logged.

        One function may run several times at once. Starting a function that was defined again, as by an edited cell,
        cancels this agent's coroutines of the earlier definition.

        Parameters
        ----------
        fn : coroutine function
            The function itself, not the coroutine that it returns.
        *args, **kwargs
            Its arguments.

        Returns
        -------
        Call
            The coroutine's return value. Cancelling the call cancels the coroutine.

        Examples
        --------
        >>> import asyncio
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> cook, guest = sim.agent("cook"), sim.agent("guest")
        >>> @cook.on("task_request")
        ... async def bake(message):
        ...     await asyncio.sleep(1800)
        ...     return "a cake"
        >>> async def visit():
        ...     await asyncio.sleep(60)
        ...     return await guest.request("cook", timeout_ms=2_000_000)
        >>> guest.start(visit).result(), round(sim.now)
        ('a cake', 1860)
        """
        if not inspect.iscoroutinefunction(fn):
            name = getattr(fn, "__name__", "fn")
            if inspect.iscoroutine(fn):
                fn.close()
            raise InvalidConfig(
                f"start() takes a coroutine function, which it can restart, not {fn!r}; write start({name}) with "
                f"the function itself, and its arguments after it",
                field="fn",
            )
        name = getattr(fn, "__name__", type(fn).__name__)
        return self._activities.start(name, lambda: fn(*args, **kwargs), self._end, definition_of(fn))

    @journaled
    def _end(self, activity: int) -> None:
        """Cancel a coroutine of `start`."""
        self._activities.cancel(activity)

    # --- inspection ---------------------------------------------------------------------------------------

    def get_history(self, limit: int | None = None) -> list[AgentMessage]:
        """Return the most recent messages sent and received, oldest first. A crash clears the history.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> agent = Simulation(masters=0, seed=7).agent("a")
        >>> _ = agent.on("task_request")(lambda message: "pong")
        >>> _ = agent.request("a", "ping").result()
        >>> agent.get_history(limit=1)[0].content
        'pong'
        """
        empty: list[AgentMessage] = []
        found = self._node.read(lambda machine: list(machine.history), empty)
        if limit is None:
            return found
        return found[max(0, len(found) - integer("limit", limit, minimum=0)) :]

    @property
    def dead_letters(self) -> list[DeadLetter]:
        """The most recent messages that were not delivered, each with the reason."""
        return self._node.read(lambda machine: list(machine.letters.kept), [])

    def stats(self) -> AgentStats:
        """Return the agent's message counts. A restart resets them.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=0)
        >>> client, server = sim.agent("client"), sim.agent("server")
        >>> @server.on("task_request")
        ... def echo(message):
        ...     return message.content
        >>> client.request("server", "hello").result()
        'hello'
        >>> client.stats().sent, server.stats().handled
        (1, 1)
        """
        return self._node.read(lambda machine: machine.stats(), AgentStats(0, 0, 0, 0, 0, 0, {}))

    @property
    def peers(self) -> tuple[NodeId, ...]:
        """The names of the other agents on the bus."""
        self._node.note_use()
        return self._bus.directory.others(self.id)

    @property
    def closed(self) -> bool:
        """Whether the agent was closed."""
        return self._node.closed

    def explain(self, message: AgentMessage | str) -> Explanation:
        """Explain in plain words where a message is, or what happened to it.

        Parameters
        ----------
        message : AgentMessage or str
            A message of any agent on the bus, or its id, which `send_to_agent` returns.

        Returns
        -------
        Explanation
            The explanation as text. Its `cause` is a short code for what happened, and the facts are attributes.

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
        return explain_message(records, message, self._bus.arrival_times())

    @property
    def frames(self) -> AgentFrames:
        """Tables of the bus's messages: `mail()`, `messages()`, `audit()`, `dead_letters()`."""
        from agentflow.agents.frames import AgentFrames

        return AgentFrames(self._bus)

    def audit_to(
        self,
        path: str | os.PathLike[str],
        *,
        redact: Callable[[Any], Any] | None = None,
        content: bool = True,
    ) -> AuditLog:
        """Log every event of every message on the bus to a SQLite file, until the returned log is closed.

        Parameters
        ----------
        path : str or path
            The file.
        redact : callable, optional
            Takes a message's content and returns the version to write.
        content : bool
            Whether to write the contents, or only their hashes.
        """
        from agentflow.agents.audit import AuditLog

        return AuditLog(self._bus, path, redact=redact, content=content)

    def has(
        self, *, capacity: int | None = None, history: int | None = None, parallel: int | None = None
    ) -> bool:
        """Return whether the agent has the given settings."""
        config = self._node.config
        return (
            capacity in (None, config.capacity)
            and history in (None, config.history)
            and parallel in (None, config.parallel)
        )

    def awaits(self, agent_id: NodeId) -> bool:
        """Return whether this agent must be notified if the given agent goes down."""
        machine = self._node.machine
        return machine is not None and not machine.crashed and machine.awaits(agent_id)

    def _status(self) -> MailStatus:
        from agentflow.observe.status.details import mail_status

        node = self._node
        return mail_status(
            self, is_up=node.is_up, capacity=node.config.capacity, topics=self._handlers.topics()
        )

    def __repr__(self) -> str:
        if self.closed:
            return f"<agent {self.id!r} closed>"
        if self._bus.is_inherited:
            return f"<agent {self.id!r} of this process's parent>"
        state = "" if self._node.is_up else ", down"
        topics = ", ".join(self._handlers.topics()) or "nothing"
        runs = ", ".join(self._activities.names())
        runs = f", runs {runs}" if runs else ""
        return f"<agent {self.id!r} on {self._bus.label}, handles {topics}{runs}{state}>"

    # --- lifecycle ----------------------------------------------------------------------------------------

    @journaled
    def close(self) -> None:
        """Leave the bus. Messages already sent still go out; messages waiting in the mailbox are not handled.

        Closing a closed agent does nothing.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=0)
        >>> a, b = sim.agent("a"), sim.agent("b")
        >>> b.close()
        >>> b.closed, "b" in a.peers
        (True, False)
        """
        if self.closed or self._bus.is_inherited:
            return
        drained = self._outbox.drain()
        self._node.closed = True
        if self._bus.here:
            # Waiting here would block the loop that sends the last messages.
            drained.add_done_callback(self._leave_soon)
            return
        consumer = self._consumer
        self._bus.wait(drained, CLOSE_TIMEOUT_SECS)
        self._leave()
        if consumer is not None:
            consumer.join(CLOSE_TIMEOUT_SECS)

    def leave_behind(self) -> None:
        """Mark the handle as closed, because the simulation was rewound to before the agent existed."""
        self._node.closed = True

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

    def _join(self) -> None:
        self._bus.host.add(self.id, self._on_start)
        self._bus.joined(self, self._status)

    def _leave_soon(self, drained: Call[None]) -> None:
        self._bus.loop.call_soon(self._leave)

    def _leave(self) -> None:
        self._bus.change(self._remove_node)
        self._bus.left(self)

    def _remove_node(self) -> None:
        self._bus.directory.leave(self.id)
        if self._bus.agents.get(self.id) is self and self.id in self._bus.host.nodes:
            self._bus.host.remove(self.id)

    def _on_start(self, node_id: NodeId, stored: Any, incarnation: int, now: float) -> HostedAgent:
        """Create the state machine and the consumer. The host calls this at every start and restart."""
        node = self._node
        machine = node.start(self._on_crash)
        self._consumer = Consumer(
            node_id, self._bus, self._handlers, self._outbox.send_now, node.config.parallel
        )
        self._bus.host.ask(node_id, Attend(), self._on_mail)
        self._activities.restart()
        return machine

    def _on_mail(self, answer: Any, final: bool) -> None:
        assert self._consumer is not None
        if isinstance(answer, Mail):
            self._consumer.feed(answer)
        elif isinstance(answer, Wish):
            self._consumer.control(answer)
        elif isinstance(answer, Closed) and not self.closed:
            # The cluster was closed, which closes its agents.
            self._node.closed = True
            self._interrupt()
            self._bus.left(self)

    def _on_crash(self) -> None:
        if self._consumer is not None:
            self._consumer.stop()
        self._interrupt()
        self._bus.notify_down(self.id)

    def _interrupt(self) -> None:
        """Cancel the background coroutines; if the agent is closed, also fail all calls that are still open."""
        self._activities.interrupt()
        if self.closed:
            self._requests.close()
            self._activities.close()


def agent_of(bus: Bus, name: NodeId, **settings: Any) -> AgentCommunication:
    """Return the bus's agent of this name, creating it if necessary."""
    existing = _find(bus, name)
    if existing is None:
        created: AgentCommunication = (
            bus.add_agent(name, settings) if bus.virtual else AgentCommunication(name, bus=bus, **settings)
        )
        return created
    if settings and not existing.has(**settings):
        raise InvalidConfig(
            f"an agent {name!r} exists already with other settings; close it first, or leave the settings out",
            field="name",
        )
    return existing


def status_of(agent: AgentCommunication) -> MailStatus:
    """Return an agent's status for a view. If it is closed or its loop is busy, only the name and state are set."""
    return agent._bus.mailbox(agent)


def _reduce(agent: AgentCommunication) -> Any:
    """Pickle an agent as a proxy. Copying, measuring and hashing use `__reduce__`, and must not open a socket."""
    if isinstance(agent._bus, LiveBus):
        return agent_at, (agent._bus.export(agent), agent.id)
    return agent.__reduce_ex__(5)


REDUCERS_BY_TYPE[AgentCommunication] = _reduce


def _find(bus: Bus, name: NodeId) -> AgentCommunication | None:
    """Return the bus's open agent of this name, or None."""
    agent = bus.agents.get(name) if isinstance(name, str) else None
    return agent if isinstance(agent, AgentCommunication) and not agent.closed else None


def _free_name(bus: Bus, agent_id: NodeId, cell: str | None, replace: bool) -> None:
    """Close the agent of this name if `replace` is set or an earlier run of the same notebook cell created it."""
    existing = _find(bus, agent_id)
    if existing is None:
        return
    if not replace and (cell is None or existing._cell != cell):
        raise InvalidConfig(
            f"an agent {agent_id!r} exists already; close it, choose another name, or pass replace=True",
            field="agent_id",
        )
    existing.close()


def _current_cell_id() -> str | None:
    cell = current_cell()
    return None if cell is None else cell[0]
