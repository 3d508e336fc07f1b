"""The messages that agents exchange.

Invariant: the host, not the message, determines the sender. The sender's state machine sets `from_`,
`timestamp` and `seq`, and the receiver's compares `from_` with the source that the transport reports.
"""

from __future__ import annotations

from enum import StrEnum
from operator import attrgetter
from typing import Any, Final

import msgspec

from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId


class MessageType(StrEnum):
    """The type of a message. It also determines how a full mailbox treats the message.

    Examples
    --------
    >>> MessageType("task_request") is MessageType.TASK_REQUEST
    True
    """

    TASK_REQUEST = "task_request"
    TASK_RESPONSE = "task_response"
    STATUS_UPDATE = "status_update"
    RESOURCE_QUERY = "resource_query"
    RESOURCE_RESPONSE = "resource_response"
    COLLABORATION_REQUEST = "collaboration_request"
    COLLABORATION_RESPONSE = "collaboration_response"
    NOTIFICATION = "notification"
    HEARTBEAT = "heartbeat"
    ERROR = "error"


REPLY_TYPE: Final = {
    MessageType.TASK_REQUEST: MessageType.TASK_RESPONSE,
    MessageType.RESOURCE_QUERY: MessageType.RESOURCE_RESPONSE,
    MessageType.COLLABORATION_REQUEST: MessageType.COLLABORATION_RESPONSE,
}
"""The reply type for each request type. A reply to any other type has the type of its request."""


STOP: Final = "$stop"
"""The subject of the control message that cancels a request."""

MORE: Final = "$more"
"""The subject of the control message that widens a stream's window; see `AgentMessage.part`."""


class AgentMessage(msgspec.Struct, frozen=True, gc=False):
    """A message from one agent to another.

    Parameters
    ----------
    msg_type : MessageType or str
        The type of the message.
    content : plain data
        Numbers, strings, lists and dictionaries. Each receiver gets its own copy.
    id : str
        The message's id; generated when it is sent, unless you set one.
    from_ : str
        The sender; set when the message is sent. Naming another agent is refused.
    to : str
        The recipient.
    timestamp : float
        The Unix time at which it was sent. For display and audits only; the protocol does not use it.
    requires_response : bool
        Whether the handler's return value is sent back.
    correlation_id : str, optional
        The conversation that it belongs to. A reply inherits that of its request, which defaults to the
        request's id.
    ttl : float, optional
        Milliseconds within which a handler must start. They are counted from the arrival, so that the
        clocks of two nodes are never compared.
    subject : str
        The subject that it was published on, or that a request names; otherwise empty.
    in_reply_to : str, optional
        The id of the request that it answers.
    seq : int
        The sender's sequence number, used to detect duplicates and reordered messages.
    traceparent : str
        The W3C `traceparent` header of the span in which it was sent; empty without tracing.
    part : int
        In a streamed reply, the number of this part, from 1; the last part only marks the end. In a
        request, the initial window in parts, or 0 for a single reply.
    more : bool
        Whether more parts of the reply follow.
    tracestate : str
        The W3C `tracestate` header: vendor data that accompanies `traceparent`.

    Examples
    --------
    >>> AgentMessage(to="agent-2", msg_type=MessageType.HEARTBEAT).type
    'heartbeat'
    """

    msg_type: MessageType
    content: Any = None
    id: str = ""
    from_: NodeId = ""
    to: NodeId = ""
    timestamp: float = 0.0
    requires_response: bool = False
    correlation_id: str | None = None
    ttl: float | None = None
    subject: str = ""
    in_reply_to: str | None = None
    seq: int = 0
    traceparent: str = ""
    part: int = 0
    more: bool = False
    tracestate: str = ""

    _large_fields = attrgetter("content", "subject")  # for `runtime.trace_sizes`

    @property
    def conversation(self) -> str:
        """The id of the conversation that the message belongs to or starts."""
        return self.correlation_id or self.id

    @property
    def type(self) -> str:
        """The message type as a string, as it appears in the trace."""
        kind = self.msg_type
        return kind._value_ if kind.__class__ is MessageType else str(kind)


class Reset(msgspec.Struct, frozen=True, array_like=True):
    """The connection to an agent broke because its node went down."""

    type: str = "reset"


class Presence(msgspec.Struct, frozen=True, array_like=True):
    """Announces an agent and its subscriptions to another process; `topics` is None if the agent has left.

    If `agent` is empty, `topics` lists all agents of the sending process.
    """

    agent: NodeId
    topics: tuple[str, ...] | None = None


def as_type(value: Any) -> MessageType:
    """Convert a message type or its name to a `MessageType`.

    Examples
    --------
    >>> as_type("heartbeat")
    <MessageType.HEARTBEAT: 'heartbeat'>
    """
    try:
        return MessageType(value)
    except ValueError:
        names = ", ".join(MessageType)
        raise InvalidConfig(
            f"there is no message type {value!r}; use one of {names}. A custom name is a subject: write "
            f"request(to, content, subject={value!r}) or publish({value!r}, content)",
            field="msg_type",
        ) from None


def plain(content: Any, what: str = "a message's content") -> Any:
    """Return a copy of plain data; raise if it cannot be serialized.

    Dataclasses and pydantic models become dictionaries; NumPy numbers and arrays become Python numbers and lists.

    Examples
    --------
    >>> plain({"a": (1, 2)})
    {'a': (1, 2)}
    """
    try:
        return msgspec.to_builtins(content, builtin_types=_KEPT, enc_hook=_as_builtin)
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidConfig(
            f"{what} must be plain data (numbers, strings, lists, dictionaries), not {type(content).__name__}: {error}",
            field="content",
        ) from None


def _as_builtin(value: Any) -> Any:
    """Convert a pydantic or NumPy object to plain data, without importing either library."""
    if not isinstance(value, type):
        _check_list_loses_nothing(value)
        for name in ("model_dump", "tolist"):
            turn = getattr(value, name, None)
            if callable(turn):
                return turn()
    raise TypeError(f"a {type(value).__name__} cannot be sent; send its data, or a reference to it")


def _check_list_loses_nothing(value: Any) -> None:
    """Raise if `tolist` would drop the labels of a Series or an array, or turn its times into integers."""
    labels = getattr(getattr(value, "index", None), "tolist", None)
    if labels is not None and hasattr(value, "tolist") and labels() != list(range(len(value))):
        raise TypeError(
            "a Series would lose its index; send series.to_dict(), or series.tolist() for its values"
        )
    dtype = getattr(value, "dtype", None)
    if getattr(dtype, "names", None):
        raise TypeError(
            "an array would lose its field names; send {name: array[name] for name in array.dtype.names}"
        )
    if getattr(dtype, "kind", None) in ("m", "M") and str(dtype).endswith("[ns]"):
        raise TypeError(f"values of {dtype} would lose their unit; send values.astype(str)")


def copied(content: Any) -> Any:
    """Copy content that is known to be plain."""
    return content if content.__class__ in SCALAR else msgspec.to_builtins(content, builtin_types=_KEPT)


SCALAR: Final = frozenset((str, int, float, bool, type(None), bytes))
_KEPT: Final = (bytes, bytearray)
