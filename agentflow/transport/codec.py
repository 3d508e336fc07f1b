"""Messages as bytes, in one versioned format for every transport.

A message is three parts: a byte for the version, a byte for its type, and MessagePack. A type's
number is its place in `TYPES`, so new types go to the end. Malformed bytes are refused.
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

VERSION: Final = 1

PLAIN: Final = 0
"""The type byte of plain data: dictionaries, lists, numbers, strings."""

TYPES: Final = (
    Message,
    messages.Ask,
    messages.Tell,
    messages.Redirect,
    messages.Unsure,
    messages.Follow,
    messages.Unfollow,
    messages.Progress,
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
)


class Undecodable(Refused):
    """The bytes are not a message of this version; they were ignored."""


class MessageCodec:
    r"""Turns messages into bytes and back.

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
        """Turn a message into bytes."""
        number = self._number.get(type(message), PLAIN)
        return bytes((VERSION, number)) + self._encoder.encode(message)

    def type_of(self, data: bytes) -> type:
        """Return the type of the message that these bytes should be, without reading it; `object` for plain data.

        A message may hold hundreds of times the memory of its bytes: who may not say it should be stopped here.

        Raises
        ------
        Undecodable
            If this version has no such message.
        """
        number = self._number_in(data)
        return TYPES[number - 1] if number else object

    def decode(self, data: bytes) -> Any:
        """Turn bytes into a message.

        Raises
        ------
        Undecodable
            If they are not a message of this version.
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
    """Sends agentflow's own messages through their bytes; nodes of the user's own speak in values, not in bytes."""

    def encode(self, message: Any) -> Any:
        """Turn a message into bytes if it is one of agentflow's."""
        return super().encode(message) if type(message) in TYPES else (message,)

    def decode(self, data: Any) -> Any:
        """Turn what `encode` gave into a message."""
        return data[0] if type(data) is tuple else super().decode(data)
