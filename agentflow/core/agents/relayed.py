"""The messages through which client processes find each other's agents by way of the masters.

Invariant: a master forwards a message for another client under the name in the sender's certificate, and
does not read it.
"""

from __future__ import annotations

import msgspec

from agentflow.ids import NodeId


class Attending(msgspec.Struct, frozen=True, array_like=True):
    """From a client to a master: this process has agents, or is looking for some."""


class Neighbour(msgspec.Struct, frozen=True, array_like=True):
    """From a master to a client: another client has joined or left.

    The recipient itself is announced last, which marks the end of the initial list.
    """

    process: NodeId
    master: NodeId
    is_here: bool = True


class Question(msgspec.Struct, frozen=True, array_like=True):
    """A request from one client process to another."""

    number: int
    body: bytes


class Answered(msgspec.Struct, frozen=True, array_like=True):
    """The response to a `Question`; `body` is None if it was refused."""

    number: int
    body: bytes | None
