"""What the frames of each kind hold.

Law: names are told as the sender knows them, and the receiver makes of them what the certificate allows.
"""

from __future__ import annotations

from typing import Final

import msgspec

from agentflow.ids import Index, NodeId
from agentflow.transport.tcp.peer import Address

__all__ = ["PROTOCOL", "Failure", "Hello", "Letter", "Roster", "Version"]

PROTOCOL: Final = 3
"""The version of this protocol; both ends must have the same.

It also covers the rules by which tasks are placed. Masters and clients derive placements from the log, and would
diverge without an error if their rules differed.
"""


class Version(msgspec.Struct, frozen=True, array_like=True):
    """How a hello begins in every version; what follows may differ."""

    protocol: int


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The first frame in both directions.

    `life` names this life of the process: a second connection in the same life is one that crossed or replaces the first.
    """

    protocol: int
    cluster: str
    id: NodeId
    life: str
    versions: dict[str, str] = {}
    """Those of Python and of libraries; see `agentflow._util.versions`."""


class Roster(msgspec.Struct, frozen=True, array_like=True):
    """A master's word on who the masters are at an index of the log, and where they listen as far as it knows."""

    index: Index
    members: dict[NodeId, Address | None]


class Letter(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message between nodes. Empty names mean the processes at the two ends themselves."""

    source: NodeId
    destination: NodeId
    message: int
    lamport: int
    payload: bytes


class Failure(msgspec.Struct, frozen=True, array_like=True):
    """Why a request was not answered; `refused` says that nothing took place."""

    refused: bool
    words: str
