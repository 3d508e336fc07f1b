"""What a client asks of a node's process itself, beside the messages between the nodes.

Law: whoever asks is a client of the cluster; the transport lets nobody else ask. An operation is answered once.
"""

from __future__ import annotations

import math
from typing import Any, Final, TypeAlias

import msgspec

from agentflow.core.nodes.messages import Order
from agentflow.core.raft import ConfigChange, Entry, Transfer
from agentflow.core.raft.report import RaftReport
from agentflow.ids import AttemptId, Index, NodeId, RunId, Term
from agentflow.transport.tcp import Tally

__all__ = [
    "FIRST_FAULTS_VERSION",
    "Ack",
    "ChangeMembership",
    "ClusterInfo",
    "ClusterInfoRequest",
    "FaultsVersion",
    "MasterReport",
    "MetricsReport",
    "MetricsRequest",
    "NodeReport",
    "Operation",
    "SetFaults",
    "SetMasters",
    "Shutdown",
    "StatusRequest",
    "WorkerReport",
]


class StatusRequest(msgspec.Struct, frozen=True, tag="look", array_like=True):
    """Tell what you are, and what happened since I asked last.

    Parameters
    ----------
    last, last_term : int
        The last entry of this master's log that the asker has.
    applied : int
        Up to where the asker's own control plane has applied the log; -1 if it wants none from this master.
    seen : int
        The number of the first record of the trace that the asker has not seen; -1 for the newest page.
    """

    last: Index = 0
    last_term: Term = 0
    applied: Index = -1
    seen: int = -1


FaultsVersion: TypeAlias = tuple[int, str]
"""Orders the changes of the wires: how many there were, and which client made the last."""

FIRST_FAULTS_VERSION: Final[FaultsVersion] = (0, "")
"""The edition that a process begins with."""


class SetFaults(msgspec.Struct, frozen=True, tag="rewire", array_like=True):
    """Give the wires from your node these faults, unless you have a later edition; see `Network.describe`."""

    faults: dict[str, Any]
    edition: FaultsVersion | None = None
    """None from a client of an older release, whose faults are always taken."""


class SetMasters(msgspec.Struct, frozen=True, tag="meet", array_like=True):
    """These are the masters from now on; `addresses` says where they listen, if the nodes cannot know."""

    masters: tuple[NodeId, ...]
    addresses: dict[NodeId, tuple[str, int]] = {}


class ChangeMembership(msgspec.Struct, frozen=True, tag="change", array_like=True):
    """Change who the members are, or hand leadership on."""

    change: ConfigChange | None = None
    transfer: Transfer | None = None


class Shutdown(msgspec.Struct, frozen=True, tag="end", array_like=True):
    """End your process."""


class ClusterInfoRequest(msgspec.Struct, frozen=True, tag="introduce", array_like=True):
    """Tell what a client needs to know that has nothing but your address."""


class MetricsRequest(msgspec.Struct, frozen=True, tag="measure", array_like=True):
    """Tell your metrics."""


Operation: TypeAlias = (
    StatusRequest | SetFaults | SetMasters | ChangeMembership | Shutdown | ClusterInfoRequest | MetricsRequest
)


class MasterReport(msgspec.Struct, frozen=True, array_like=True):
    """A master's state.

    `last` is the end of its log. `entries` follow what the asker has, or `raft.base` if that did not fit. `image` is the
    control plane as it was at `image_at`, if the log does not reach back to where the asker's own is.
    """

    raft: RaftReport
    last: Index
    entries: tuple[Entry, ...]
    follows: bool
    serving: bool
    heard: dict[NodeId, float]
    image: bytes = b""
    image_at: Index = 0
    tables_bytes: int = 0
    """The size of its last image."""
    reads_asks: bool = False
    """Whether it reads several commands in one message; a master of an older release does not say so."""
    tables_ahead: float = 0.0
    """The time of the tables minus the master's own."""


class WorkerReport(msgspec.Struct, frozen=True, array_like=True):
    """What a worker's tasks wait for; see `ClusterSnapshot`."""

    running: tuple[Order, ...] = ()
    asking: dict[AttemptId, tuple[str, ...]] = {}
    overdue: dict[AttemptId, str] = {}
    trouble: str = ""
    queued: tuple[AttemptId, ...] = ()
    waits: dict[AttemptId, tuple[RunId, bool]] = {}


class NodeReport(msgspec.Struct, frozen=True, tag="sight", array_like=True):
    """The answer to a `StatusRequest`; where `records` holds `page` of them, there may be more. Each process has its own `life`."""

    now: float
    life: int
    faults: dict[str, Any]
    records: bytes
    next_record: int
    page: int
    master: MasterReport | None = None
    worker: WorkerReport | None = None
    refused: tuple[Tally, ...] = ()
    """Whom it did not let in, and what it did not hear."""
    expires: float = math.inf
    """Unix time at which its certificate expires."""
    edition: FaultsVersion | None = None
    """That of `faults`; a node of an older release does not say it."""
    is_out_of_files: bool = False
    """Whether it has reached the limit of open files."""
    free_bytes: int | None = None
    """The free space on a master's disk, if that is known."""


class ClusterInfo(msgspec.Struct, frozen=True, tag="introduction", array_like=True):
    """The answer to `ClusterInfoRequest`: where the masters listen, and the settings of `RaftConfig` and `HealthCheckConfig`."""

    masters: dict[NodeId, tuple[str, int]]
    raft: dict[str, Any]
    health: dict[str, float]


class MetricsReport(msgspec.Struct, frozen=True, tag="measures", array_like=True):
    """The answer to `MetricsRequest`; `agentflow.monitoring` reads it."""

    reading: bytes


class Ack(msgspec.Struct, frozen=True, tag="done", array_like=True):
    """The answer to any other operation; `refused` says why nothing was done."""

    refused: str = ""


Answer: TypeAlias = NodeReport | ClusterInfo | MetricsReport | Ack

_encoder = msgspec.msgpack.Encoder()
_operations: msgspec.msgpack.Decoder[Operation] = msgspec.msgpack.Decoder(Operation)
_answers: msgspec.msgpack.Decoder[Answer] = msgspec.msgpack.Decoder(Answer)


def pack(message: Operation | Answer) -> bytes:
    """Turn an operation or its answer into bytes."""
    return _encoder.encode(message)


def unpack_operation(data: bytes) -> Operation:
    """Return the operation that was packed; `msgspec.MsgspecError` if there is none."""
    return _operations.decode(data)


def unpack_answer(data: bytes) -> Answer:
    """Return the answer that was packed."""
    return _answers.decode(data)
