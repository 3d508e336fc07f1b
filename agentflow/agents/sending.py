"""The part of an agent that sends: to one agent, to all, to subscribers.

Law: an agent sends only in its own name. Messages leave in the order of the calls, whichever method sent them and
whether it was awaited or not.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Any, Final, TypeAlias

import msgspec

from agentflow._util.numeric import number, seconds
from agentflow.agents.bus import Bus, outward
from agentflow.agents.call import Call
from agentflow.agents.consumer import current
from agentflow.agents.content import as_content
from agentflow.agents.hosted import HostedAgent
from agentflow.agents.serials import Serials
from agentflow.core.agents.dead_letters import Reason
from agentflow.core.agents.error_replies import refusal
from agentflow.core.agents.handle_messages import Outbox, Post, Refuse, Say
from agentflow.core.agents.messages import AgentMessage, MessageType, as_type
from agentflow.core.agents.subjects import as_subject
from agentflow.core.machine import Local
from agentflow.errors import Closed, InvalidConfig, NoSuchNode, PeerDown, Refused
from agentflow.execution.tracing.here import spans_here
from agentflow.ids import NodeId

__all__ = ["AgentSender", "Question", "milliseconds"]

Question: TypeAlias = tuple[Any, Callable[[Any, bool], None]]
"""A request to the agent's own machine, and the function that takes the answers."""

_ACKNOWLEDGED: Final = 256
"""After this many messages, sending waits until the bus has caught up."""

_TYPES: Final = frozenset(MessageType)


class AgentSender:
    """The part of `AgentCommunication` that sends.

    Parameters
    ----------
    agent_id : str
        Its name.
    bus : Bus
        The bus that carries its messages.
    """

    def __init__(self, agent_id: NodeId, bus: Bus) -> None:
        self.id = agent_id
        self._bus = bus
        self._closed = False
        self._machine: HostedAgent | None = None
        self._outgoing: deque[Say | Question] = deque()
        self._signalled = False
        self._numbers = Serials(1)
        self._prefix = f"{agent_id}/"
        self._posted = 0

    # --- sending ------------------------------------------------------------------------------------------

    @outward
    def send_to_agent(self, message: AgentMessage) -> Call[str]:
        """Send a message to the agent that its `to` names.

        It arrives once or not at all, and after earlier messages to the same agent. Awaiting the call waits until the
        bus has taken the message, not until it is handled; use `request` for an answer.

        Parameters
        ----------
        message : AgentMessage
            What to send. With `requires_response` the answer arrives as a separate message.

        Returns
        -------
        Call of str
            The message's id.

        Raises
        ------
        NoResponders
            If there is no such agent.
        """
        to = getattr(message, "to", None)
        post = self._draft(message, (to,))  # type: ignore[arg-type]
        if not to or not isinstance(to, str):
            raise InvalidConfig("the message has no receiver; set to=", field="to")
        if to not in self._bus.directory.present:
            return Call.failed(self._bus, refusal("no responders", to, post.id))
        return self._post(post, post.id)

    @outward
    def broadcast(self, message: AgentMessage) -> Call[tuple[NodeId, ...]]:
        """Send one copy of a message to every other agent on the bus.

        Returns
        -------
        Call of tuple of str
            The agents to which it was sent.
        """
        post = self._draft(message, self._bus.directory.others(self.id))
        if message.to:
            raise InvalidConfig(
                f"a broadcast goes to every agent, not only to {message.to!r}; use send_to_agent", field="to"
            )
        return self._post(post, post.targets)

    @outward
    def publish(
        self,
        subject: str,
        content: Any = None,
        *,
        msg_type: MessageType | str | None = None,
        ttl: float | None = None,
        echo: bool = True,
    ) -> Call[tuple[NodeId, ...]]:
        """Send a message to all agents that subscribed to the subject or to the type.

        Parameters
        ----------
        subject : str
            Words between dots, such as `sensors.room1`; or the name of a message type.
        content : plain data or AgentMessage
            The content.
        msg_type : MessageType or str, optional
            Its type; by default a notification, or the type that the subject names.
        ttl : float, optional
            Milliseconds within which a handler must start on it.
        echo : bool
            Whether this agent gets it too if it is subscribed, as in NATS.

        Returns
        -------
        Call of tuple of str
            The agents to which it was sent: each once, however many of its subscriptions match.
        """
        as_subject(subject)
        message = content if isinstance(content, AgentMessage) else None
        if message is None:
            named = subject if msg_type is None and subject in _TYPES else msg_type
            message = AgentMessage(as_type(named or MessageType.NOTIFICATION), content, ttl=ttl)
        if message.to:
            raise InvalidConfig(
                f"a published message goes to all subscribers, so leave out to={message.to!r}", field="to"
            )
        targets = self._bus.directory.route(subject, as_type(message.msg_type))
        if not echo:
            targets = tuple(name for name in targets if name != self.id)
        return self._post(self._draft(message, targets, subject), targets)

    # --- helpers ------------------------------------------------------------------------------------------

    def _new_id(self) -> str:
        return f"{self._prefix}{next(self._numbers)}"

    def _draft(
        self, message: AgentMessage, targets: tuple[NodeId, ...] = (), subject: str | None = None
    ) -> Post:
        """Check a message, and give it an id and a copy of its content."""
        if message.__class__ is not AgentMessage:
            raise InvalidConfig(f"a message must be an AgentMessage, not {message!r}", field="message")
        if message.from_ and message.from_ != self.id:
            self._send(Refuse(message, Reason.FORGED))
            raise Refused(
                f"{self.id} can send only in its own name, not as {message.from_!r}; leave from_ out",
                agent=self.id,
                claimed=message.from_,
            )
        if message.ttl is not None and (ttl := milliseconds("ttl", message.ttl)) is not message.ttl:
            message = msgspec.structs.replace(message, ttl=ttl)
        correlation = message.correlation_id
        if correlation is None and (handling := current.get()) is not None and handling.agent == self.id:
            correlation = handling.message.conversation
        spans = None if self._bus.virtual else spans_here()
        if spans is not None:
            message = spans.stamped(message)
        msg_type = message.msg_type
        return Post(
            message,
            msg_type if msg_type.__class__ is MessageType else as_type(msg_type),
            as_content(message.content, self._bus),
            message.id or f"{self._prefix}{next(self._numbers)}",
            targets,
            message.subject if subject is None else subject,
            correlation,
        )

    def _unfit(self) -> Exception | None:
        """Say why nothing can be sent now, if so."""
        if self._closed:
            return Closed(f"agent {self.id!r} is closed; make a new one")
        if self._machine is None or self._machine.over:
            return PeerDown(f"{self.id} is down; restart it", node=self.id)
        return None

    def _post(self, post: Post, value: Any) -> Call[Any]:
        error = self._unfit()
        if error is not None:
            return Call.failed(self._bus, error)
        self._posted += 1
        if self._posted % _ACKNOWLEDGED:
            self._send(post)
            return Call.ended(self._bus, value)
        call: Call[Any] = Call(self._bus)

        def taken(result: Any, final: bool) -> None:
            if isinstance(result, BaseException):
                call.settle(error=self._own(result))
            else:
                call.settle(value)

        self._send((post, taken))
        return call

    def _own(self, error: BaseException) -> BaseException:
        """Return `Closed` in place of the host's error that this agent's own node is gone."""
        if self._closed and isinstance(error, PeerDown | NoSuchNode) and error.node == self.id:
            return Closed(f"agent {self.id!r} was closed before it had an answer")
        return error

    def _send(self, item: Say | Question) -> None:
        self._bus.check_process()
        self._outgoing.append(item)
        if not self._signalled:
            self._signalled = True
            self._bus.soon(self._flush)

    def _send_now(self, item: Say | Question) -> None:
        """Send at once instead of in a batch, because the caller waits for the answer."""
        if self._bus.here:
            self._outgoing.append(item)
            self._flush()
        else:
            self._send(item)

    def _flush(self) -> None:
        """Hand everything that was sent since the last flush to the agent's machine, in order."""
        # Cleared first: a message added from here on signals again, so none is left behind.
        self._signalled = False
        outgoing, host = self._outgoing, self._bus.host
        items: list[Any] = []
        while outgoing:
            item = outgoing.popleft()
            if item.__class__ is tuple:
                if items:
                    host.post(self.id, Local(0, Outbox(tuple(items))))
                    items = []
                request, callback = item
                host.ask(self.id, request, callback)
            else:
                items.append(item)
        if items:
            host.post(self.id, Local(0, Outbox(tuple(items))))


def milliseconds(field: str, value: float) -> float:
    """Read a number of milliseconds, or a duration."""
    found = number(value)
    if found is None and (span := seconds(value)) is not None:
        found = span * 1000
    if found is None or not 0 < found < math.inf:
        raise InvalidConfig(f"{field}={value!r} must be a number of milliseconds > 0", field=field)
    return found
