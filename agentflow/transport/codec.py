"""The versioned binary format of messages.

A message is a version byte, a type byte and a MessagePack body. A type's number is its position in `TYPES`,
so new types must be appended. Malformed input raises `Undecodable`.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from agentflow.core.agents import relayed
from agentflow.core.agents.messages import AgentMessage, Presence, Reset
from agentflow.core.control.commands import Report
from agentflow.core.nodes import messages
from agentflow.core.raft.messages import Message
from agentflow.errors import Refused

VERSION: Final = 3

PLAIN: Final = 0
"""The type byte of plain data: dictionaries, lists, numbers, strings."""

TYPES: Final = (
    Message,
    messages.Ask,
    messages.Tell,
    messages.Redirect,
    messages.Unsure,
    messages.Follow,
    messages.Updates,
    messages.Gone,
    messages.Enrol,
    messages.Pulse,
    Report,
    messages.Orders,
    messages.Greet,
    messages.Stranger,
    AgentMessage,
    Presence,
    Reset,
    relayed.Attending,
    relayed.Neighbour,
    relayed.Question,
    relayed.Answered,
    messages.Asks,
    messages.Tells,
    messages.Leaving,
)


class Undecodable(Refused):
    """The data is not a valid message of this version, and was ignored."""


class MessageCodec:
    r"""Encodes messages to bytes and decodes them.

    Examples
    --------
    >>> codec = MessageCodec()
    >>> codec.decode(codec.encode(messages.Greet(3)))
    Greet(term=3)
    >>> codec.decode(b"\xff")
    Traceback (most recent call last):
        ...
    agentflow.transport.codec.Undecodable: a message of 1 bytes is too short to have a version and a type
    """

    def __init__(self) -> None:
        self._encoder = msgspec.msgpack.Encoder()
        kinds: tuple[Any, ...] = (Any, *TYPES)
        self._number: dict[type, int] = {kind: i for i, kind in enumerate(kinds) if i}
        self._decoders: list[msgspec.msgpack.Decoder[Any]] = [msgspec.msgpack.Decoder(kind) for kind in kinds]

    def encode(self, message: Any) -> bytes:
        """Encode a message."""
        number = self._number.get(type(message), PLAIN)
        return bytes((VERSION, number)) + self._encoder.encode(message)

    def type_of(self, data: bytes) -> type:
        """Return an encoded message's type without decoding its body; `object` for plain data.

        A decoded message can be hundreds of times as large as its encoding, so check the sender's
        permissions first.

        Raises
        ------
        Undecodable
            If the version or the type is unknown.
        """
        number = self._number_in(data)
        return TYPES[number - 1] if number else object

    def decode(self, data: bytes) -> Any:
        """Decode a message.

        Raises
        ------
        Undecodable
            If the data is not a valid message of this version.
        """
        number = self._number_in(data)
        try:
            return self._decoders[number].decode(memoryview(data)[2:])
        except (msgspec.DecodeError, ValueError, TypeError, RecursionError) as error:
            raise Undecodable(f"a message of type {number} is damaged: {error}") from None

    def _number_in(self, data: bytes) -> int:
        if len(data) < 3:
            raise Undecodable(f"a message of {len(data)} bytes is too short to have a version and a type")
        if data[0] != VERSION:
            raise Undecodable(
                f"a message has version {data[0]}, and this agentflow reads version {VERSION}; "
                "use one release on all nodes"
            )
        if data[1] >= len(self._decoders):
            raise Undecodable(
                f"a message has the unknown type {data[1]}; version {VERSION} has {len(TYPES)} types"
            )
        return data[1]


class CheckingCodec(MessageCodec):
    """Round-trips agentflow's own messages through bytes, and passes those of custom nodes through unchanged."""

    def encode(self, message: Any) -> Any:
        """Encode a message if it is one of agentflow's; otherwise wrap it."""
        return super().encode(message) if type(message) in TYPES else (message,)

    def decode(self, data: Any) -> Any:
        """Reverse `encode`."""
        return data[0] if type(data) is tuple else super().decode(data)
