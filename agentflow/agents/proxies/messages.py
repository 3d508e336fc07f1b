"""What a proxy and its owner send to each other.

The user's values are pickled separately, so one that cannot be read fails its own call and not the connection.
Stored runs refer to `Reference` and `Address` by name.
"""

from __future__ import annotations

from typing import Any, Final, Literal, NamedTuple

from agentflow.agents.proxies.channel import Address
from agentflow.serialization.exceptions import pack_exception, unpack_exception
from agentflow.serialization.pickling import dumps, unpack


class Reference(NamedTuple):
    """Identifies an object in its owner."""

    address: Address | None
    key: int


CLOSED: Final = Reference(None, 0)
"""Stands for an object whose bus was closed before it was pickled."""


class Request(NamedTuple):
    """Calls a method of an object, or reads an attribute if there are no pickled `arguments`."""

    number: int
    target: Reference | int
    """An object, or the number of the request that returned a stream."""
    name: str
    arguments: bytes | None
    blocks: bool
    traceparent: str


class Cancel(NamedTuple):
    """Cancels the call, or closes the stream, that a request returned. It gets no reply."""

    number: int


class Outcome(NamedTuple):
    """A pickled value or exception."""

    data: bytes
    is_error: bool

    @classmethod
    def of_value(cls, value: Any) -> Outcome:
        """Pack a value."""
        return cls(dumps(value), False)

    @classmethod
    def of_error(cls, error: BaseException) -> Outcome:
        """Pack an exception."""
        return cls(pack_exception(error), True)

    def unwrap(self) -> Any:
        """Return the value, or raise the exception."""
        if self.is_error:
            raise unpack_exception(self.data)
        return unpack(self.data)


class Reply(NamedTuple):
    """Says what a request returned. A call that is `pending` gets another reply when it is `settled`."""

    number: int
    kind: Literal["returned", "pending", "settled"]
    outcome: Outcome
    """For a stream its id, and for a settled call its value and its `message`."""
