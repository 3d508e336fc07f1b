"""The messages between an agent's handle and its state machine.

Everything from the handle goes through one ordered queue, which keeps messages FIFO whichever method sent
them. These classes appear in trace records, so their names and fields are fixed.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Any, TypeAlias

import msgspec

from agentflow.core.agents.dead_letters import Reason
from agentflow.core.agents.messages import AgentMessage, MessageType
from agentflow.ids import NodeId


class Post(msgspec.Struct, frozen=True, gc=False, tag=True):
    """Send a message to each of `targets`.

    Parameters
    ----------
    draft : AgentMessage
        The user's message. It supplies the fields that are not listed here, such as `requires_response`
        and `ttl`.
    msg_type, content, id, subject, correlation_id
        The values that the handle has validated or filled in.
    targets : tuple of str
        The recipients.
    """

    draft: AgentMessage
    msg_type: MessageType
    content: Any
    id: str
    targets: tuple[NodeId, ...]
    subject: str = ""
    correlation_id: str | None = None

    _large_fields = attrgetter("content", "draft.content")  # for `runtime.trace_sizes`


class Refuse(msgspec.Struct, frozen=True, tag=True):
    """Record a dead letter for a message that the handle refused to send."""

    draft: AgentMessage
    reason: Reason


class Ask(msgspec.Struct, frozen=True, gc=False):
    """Send a request. The machine returns its reply, or an error, within `timeout` seconds."""

    post: Post
    timeout: float


class Cancel(msgspec.Struct, frozen=True, tag=True):
    """Stop waiting for the replies to a message, and cancel its handlers.

    If the message was sent by an `Ask`, this object is also the reply to that `Ask`.
    """

    id: str


class Attend(msgspec.Struct, frozen=True):
    """Register the handle as the consumer. It receives `Mail` whenever messages wait and the last batch is done."""


class Inject(msgspec.Struct, frozen=True):
    """Handle a message that did not arrive over the bus; the machine replies with the `Outcome`."""

    message: AgentMessage


class Mail(msgspec.Struct, frozen=True):
    """A batch of messages to handle in order, with their deadlines."""

    life: int
    messages: tuple[AgentMessage, ...]
    expires: tuple[float, ...]


class Wish(msgspec.Struct, frozen=True):
    """A requester's control message for a running handler: send up to `parts` parts in total, or stop if it is 0."""

    source: NodeId
    id: str
    parts: int = 0


class ReadOn(msgspec.Struct, frozen=True, tag=True):
    """The reader of a stream has consumed `parts` parts and is waiting for the next one."""

    id: str
    parts: int


class Part(msgspec.Struct, frozen=True, tag=True):
    """Send one part of the reply to a message that is being handled.

    Parameters
    ----------
    life : int
        The life of the agent in which the message was handed over.
    question : AgentMessage
        The request.
    content : plain data
        The part.
    number : int
        Its number, from 1.
    """

    life: int
    question: AgentMessage
    content: Any
    number: int


class Outcome(msgspec.Struct, frozen=True, gc=False):
    """The result of handling a message.

    Parameters
    ----------
    kind : str
        `handled`, `failed` (the handler raised), `unhandled` (there is no handler), `expired` or `cancelled`.
    value : plain data
        The handler's return value, or the report of its exception.
    draft : AgentMessage, optional
        The handler's return value, if that was a message.
    part : int
        For a streamed reply, the number of the part that ends it; otherwise 0.
    """

    kind: str
    value: Any = None
    draft: AgentMessage | None = None
    part: int = 0


class Done(msgspec.Struct, frozen=True, tag=True):
    """Reports the outcomes of the first messages of the current batch.

    With `aside` and without `busy`, it reports the message that was set aside under that number instead.

    Parameters
    ----------
    life : int
        The life of the agent in which the messages were handed over.
    ids : tuple of str
        Their ids, for the trace.
    outcomes : tuple of Outcome
        One for each message.
    busy : bool
        The handler of the next message has suspended; the messages after it return to the mailbox.
    aside : int
        With `busy`, the number under which that next message is set aside so that others can be handed
        over; 0 if it is not set aside.
    """

    life: int
    ids: tuple[str, ...]
    outcomes: tuple[Outcome, ...]
    busy: bool = False
    aside: int = 0


OneWay: TypeAlias = Post | Refuse | Done | Cancel | ReadOn | Part
"""The messages from a handle that need no reply."""


class Outbox(msgspec.Struct, frozen=True, gc=False):
    """A batch of one-way messages from a handle, in order."""

    items: tuple[OneWay, ...]
