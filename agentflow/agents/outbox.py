"""Validates an agent's outgoing messages and passes them to its state machine.

Invariant: an agent sends only in its own name. Messages leave in the order of the calls, whichever method sent them and
whether or not the call was awaited.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Any, Final, TypeAlias

import msgspec

from agentflow._util.numeric import number, seconds
from agentflow.agents.call import Call
from agentflow.agents.consumer import current
from agentflow.agents.node import AgentNode
from agentflow.core.agents import handle_messages
from agentflow.core.agents.dead_letters import Reason
from agentflow.core.agents.handle_messages import OneWay, Post, Refuse
from agentflow.core.agents.messages import AgentMessage, MessageType, as_type
from agentflow.core.machine import Local
from agentflow.errors import InvalidConfig, Refused
from agentflow.execution.telemetry.tracing import spans_here
from agentflow.ids import NodeId

Query: TypeAlias = tuple[Any, Callable[[Any, bool], None]]
"""A request to the agent's own state machine, and the callback for its replies."""

_ACKNOWLEDGE_EVERY: Final = 256
"""Backpressure: one call in this many completes only when the state machine has taken its message."""


class Outbox:
    """The ordered queue from an agent's methods, in any thread, to its state machine."""

    def __init__(self, node: AgentNode) -> None:
        self._node = node
        self._id = node.id
        self._bus = node.bus
        self._queue: deque[OneWay | Query] = deque()
        self._flush_scheduled = False
        self._posted = 0

    def prepare(self, message: AgentMessage, targets: tuple[NodeId, ...], subject: str | None = None) -> Post:
        """Validate a message, and return a `Post` with an id and a copy of the content."""
        if message.__class__ is not AgentMessage:
            raise InvalidConfig(f"a message must be an AgentMessage, not {message!r}", field="message")
        if message.from_ and message.from_ != self._id:
            self.send(Refuse(message, Reason.FORGED))
            raise Refused(
                f"{self._id} can send only in its own name, not as {message.from_!r}; leave from_ out",
                agent=self._id,
                claimed=message.from_,
            )
        if message.ttl is not None and (ttl := milliseconds("ttl", message.ttl)) is not message.ttl:
            message = msgspec.structs.replace(message, ttl=ttl)
        correlation = message.correlation_id
        if correlation is None and (handling := current.get()) is not None and handling.agent == self._id:
            correlation = handling.message.conversation
        spans = None if self._bus.virtual else spans_here()
        if spans is not None:
            message = spans.stamped(message)
        msg_type = message.msg_type
        return Post(
            message,
            msg_type if msg_type.__class__ is MessageType else as_type(msg_type),
            self._bus.copy_content(message.content),
            message.id or self._node.next_id(),
            targets,
            message.subject if subject is None else subject,
            correlation,
        )

    def post(self, post: Post, value: Any) -> Call[Any]:
        """Send a prepared message, and return a call whose result is `value`."""
        error = self._node.unavailable()
        if error is not None:
            return Call.failed(self._bus, error)
        self._posted += 1
        if self._posted % _ACKNOWLEDGE_EVERY:
            self.send(post)
            return Call.ended(self._bus, value)
        call: Call[Any] = Call(self._bus)

        def on_answer(result: Any, final: bool) -> None:
            if isinstance(result, BaseException):
                call.settle(error=self._node.translate(result))
            else:
                call.settle(value)

        self.send((post, on_answer))
        return call

    def drain(self) -> Call[None]:
        """Return a call that completes when the state machine has taken everything queued so far."""
        drained: Call[None] = Call(self._bus)

        def on_answer(result: Any, final: bool) -> None:
            drained.settle(None)

        # A post without targets sends nothing, but is acknowledged in order.
        empty = AgentMessage(MessageType.NOTIFICATION)
        self.send_now((Post(empty, empty.msg_type, None, "", ()), on_answer))
        return drained

    def send(self, item: OneWay | Query) -> None:
        """Queue an item for the next batch."""
        self._bus.check_process()
        self._queue.append(item)
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._bus.soon(self._flush)

    def send_now(self, item: OneWay | Query) -> None:
        """Queue an item and, on the bus's loop, flush at once; for callers that wait for a reply."""
        if self._bus.here:
            self._queue.append(item)
            self._flush()
        else:
            self.send(item)

    def _flush(self) -> None:
        # Cleared first: an item queued from here on schedules another flush, so none is left behind.
        self._flush_scheduled = False
        queue, host = self._queue, self._bus.host
        batch: list[Any] = []
        while queue:
            item = queue.popleft()
            if item.__class__ is tuple:
                if batch:
                    host.post(self._id, Local(0, handle_messages.Outbox(tuple(batch))))
                    batch = []
                request, callback = item
                host.ask(self._id, request, callback)
            else:
                batch.append(item)
        if batch:
            host.post(self._id, Local(0, handle_messages.Outbox(tuple(batch))))


def milliseconds(field: str, value: float) -> float:
    """Convert a number of milliseconds or a duration to a positive, finite number of milliseconds."""
    found = number(value)
    if found is None and (span := seconds(value)) is not None:
        found = span * 1000
    if found is None or not 0 < found < math.inf:
        raise InvalidConfig(f"{field}={value!r} must be a number of milliseconds > 0", field=field)
    return found
