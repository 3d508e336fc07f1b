"""The requests that a client sends to a node's process, and their replies.

They use the same connections as the nodes' messages, but are handled by the process and not by its state
machine. The transport accepts them only from clients of the cluster, and each request gets one reply. Tags
and the order of fields are the wire format: a change needs a new `PROTOCOL` in `transport.tcp.frames`.
"""

from __future__ import annotations

import math
from typing import Any, Final, TypeAlias

import msgspec

from agentflow.core.nodes.messages import Order
from agentflow.core.raft import ConfigChange, Entry, Transfer
from agentflow.core.raft.report import RaftReport
from agentflow.execution.telemetry.losses import Losses
from agentflow.execution.telemetry.stacks import Stack
from agentflow.execution.telemetry.usage import Usage
from agentflow.ids import AttemptId, Index, NodeId, RunId, Term
from agentflow.task_output.live_output import LiveOutput
from agentflow.transport.tcp import Tally


class StatusRequest(msgspec.Struct, frozen=True, tag="look", array_like=True):
    """Request a node's state and its new events. The reply is a `NodeReport`.

    Parameters
    ----------
    last, last_term : int
        The index and term of the last entry that the client has of this master's log.
    applied : int
        The index up to which the client's replica has applied the log, or -1 if it needs no snapshot from
        this master.
    seen : int
        The sequence number of the first trace record that the client lacks, or -1 for the newest page.
    output_seen : int
        The `output_seen` of this worker's last report, or 0 for all the output that it has.
    """

    last: Index = 0
    last_term: Term = 0
    applied: Index = -1
    seen: int = -1
    output_seen: int = 0


FaultsVersion: TypeAlias = tuple[int, str]
"""Orders changes to the network faults: a counter, and the client that made the change."""

FIRST_FAULTS_VERSION: Final[FaultsVersion] = (0, "")
"""The version with which a process starts."""


class SetFaults(msgspec.Struct, frozen=True, tag="rewire", array_like=True):
    """Set the faults of a node's outgoing links, unless it has a later version. See `Network.describe`."""

    faults: dict[str, Any]
    version: FaultsVersion


class SetMasters(msgspec.Struct, frozen=True, tag="meet", array_like=True):
    """Set the list of masters. `addresses` is needed if the nodes cannot look them up in a home."""

    masters: tuple[NodeId, ...]
    addresses: dict[NodeId, tuple[str, int]] = {}


class ChangeMembership(msgspec.Struct, frozen=True, tag="change", array_like=True):
    """Ask a master to change the membership or to transfer leadership."""

    change: ConfigChange | None = None
    transfer: Transfer | None = None


class Shutdown(msgspec.Struct, frozen=True, tag="end", array_like=True):
    """Ask a node's process to exit."""


class ClusterInfoRequest(msgspec.Struct, frozen=True, tag="introduce", array_like=True):
    """Request the cluster's settings, for a client that knows only this node's address."""


class MetricsRequest(msgspec.Struct, frozen=True, tag="measure", array_like=True):
    """Request a node's metrics."""


class StackRequest(msgspec.Struct, frozen=True, tag="where", array_like=True):
    """Ask a worker where one of its attempts is."""

    attempt: AttemptId


Operation: TypeAlias = (
    StatusRequest
    | SetFaults
    | SetMasters
    | ChangeMembership
    | Shutdown
    | ClusterInfoRequest
    | MetricsRequest
    | StackRequest
)


class MasterReport(msgspec.Struct, frozen=True, array_like=True):
    """A master's state.

    `last` is the last index of its log. If `follows` is true, `entries` continue the client's copy of the
    log; otherwise they start after `raft.base`. `image` is a snapshot of the control plane at index
    `image_at`. It is sent only if the log has been compacted past the client's replica.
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
    """The size of its last snapshot."""
    tables_ahead: float = 0.0
    """The control plane's time minus the master's own."""


class WorkerReport(msgspec.Struct, frozen=True, array_like=True):
    """The tasks of a worker and what they are waiting for. See `ClusterSnapshot`.

    `outputs` is a page of the live output that has changed; see `RecentOutputs.since`.
    """

    running: tuple[Order, ...] = ()
    asking: dict[AttemptId, tuple[str, ...]] = {}
    overdue: dict[AttemptId, str] = {}
    trouble: str = ""
    queued: tuple[AttemptId, ...] = ()
    waits: dict[AttemptId, tuple[RunId, bool]] = {}
    outputs: tuple[LiveOutput, ...] = ()
    output_seen: int = 0
    has_more_output: bool = False
    usage: Usage | None = None
    losses: dict[RunId, Losses] = {}
    held: dict[RunId, str] = {}


class NodeReport(msgspec.Struct, frozen=True, tag="sight", array_like=True):
    """The reply to a `StatusRequest`.

    If `records` holds `page` records, more may be available. `life` identifies the process, and changes
    on a restart.
    """

    now: float
    life: int
    faults: dict[str, Any]
    records: bytes
    next_record: int
    page: int
    master: MasterReport | None = None
    worker: WorkerReport | None = None
    refused: tuple[Tally, ...] = ()
    """The connections and messages that the node has refused."""
    expires: float = math.inf
    """Unix time at which its certificate expires."""
    faults_version: FaultsVersion = FIRST_FAULTS_VERSION
    is_out_of_files: bool = False
    """Whether the process has reached its limit of open files."""
    free_bytes: int | None = None
    """The free space on a master's disk, if known."""


class ClusterInfo(msgspec.Struct, frozen=True, tag="introduction", array_like=True):
    """The reply to a `ClusterInfoRequest`: the masters' addresses, `RaftConfig` and `HealthCheckConfig`."""

    masters: dict[NodeId, tuple[str, int]]
    raft: dict[str, Any]
    health: dict[str, float]


class MetricsReport(msgspec.Struct, frozen=True, tag="measures", array_like=True):
    """The reply to a `MetricsRequest`, in the format of `agentflow.monitoring`."""

    reading: bytes


class StackReport(msgspec.Struct, frozen=True, tag="stack", array_like=True):
    """The reply to a `StackRequest`."""

    stack: Stack


class Ack(msgspec.Struct, frozen=True, tag="done", array_like=True):
    """The reply to any other request. `refused` is the reason if the request was not carried out."""

    refused: str = ""


Answer: TypeAlias = NodeReport | ClusterInfo | MetricsReport | StackReport | Ack

_encoder = msgspec.msgpack.Encoder()
_operations: msgspec.msgpack.Decoder[Operation] = msgspec.msgpack.Decoder(Operation)
_answers: msgspec.msgpack.Decoder[Answer] = msgspec.msgpack.Decoder(Answer)


def pack(message: Operation | Answer) -> bytes:
    """Encode a request or a reply."""
    return _encoder.encode(message)


def unpack_operation(data: bytes) -> Operation:
    """Decode a request; raise `msgspec.MsgspecError` if the data is not one."""
    return _operations.decode(data)


def unpack_answer(data: bytes) -> Answer:
    """Decode a reply."""
    return _answers.decode(data)
