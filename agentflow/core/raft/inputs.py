"""The input events of a Raft machine.

It also accepts `Woken`, `Persisted`, `PersistFailed` and `Stalled` from `agentflow.core.machine`. A
request from the caller that cannot be accepted raises an exception and changes nothing. A message from
another member never raises; it may be ignored.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from agentflow.core.machine import Persisted, PersistFailed, Stalled, Woken
from agentflow.core.raft.confchange import ConfigChange
from agentflow.core.raft.messages import Message
from agentflow.ids import Index, NodeId


class Receive(msgspec.Struct, frozen=True, gc=False):
    """A message from another member has arrived. The transport must have verified its source."""

    message: Message


class Propose(msgspec.Struct, frozen=True, gc=False):
    """Append these commands to the log, atomically and in order.

    On a leader they become the last entries of the log; `machine.last_index` and `machine.term` identify
    them. Any other node raises `NotLeader`, or forwards them if `forward` is set and the settings allow
    it. The outcome of a forwarded proposal is not reported.
    """

    data: tuple[bytes, ...]
    forward: bool = False


class ProposeConfig(msgspec.Struct, frozen=True, gc=False):
    """Append a membership change. It takes effect on each node when that node applies it."""

    change: ConfigChange
    forward: bool = False


class Campaign(msgspec.Struct, frozen=True, gc=False):
    """Start an election now, as if the election timeout had elapsed."""


class Read(msgspec.Struct, frozen=True, gc=False):
    """Request the index for a linearizable read (ReadIndex, thesis 6.4).

    The result appears in `Ready.reads` with the same context. Once the state machine has applied that
    index, it reflects every write that was acknowledged before the request. Followers forward the request
    to the leader. `context` must be unique among the pending reads.
    """

    context: bytes


class Transfer(msgspec.Struct, frozen=True, gc=False):
    """Transfer leadership to another voter (thesis 3.10)."""

    to: NodeId


class ForgetLeader(msgspec.Struct, frozen=True, gc=False):
    """Forget the leader, so that the node can vote sooner. The leader's next message undoes this."""


class Applied(msgspec.Struct, frozen=True, gc=False):
    """All entries up to `index` have been applied, including membership changes."""

    index: Index


class ApplyConfig(msgspec.Struct, frozen=True, gc=False):
    """Apply the membership change at `index` now, before the `Applied` that covers it.

    This is for callers that apply entries in the background and need a change to take effect before its
    batch is done.
    """

    index: Index


class UnreachableReported(msgspec.Struct, frozen=True, gc=False):
    """The transport could not reach `peer`, so the appends in flight are probably lost."""

    peer: NodeId


class SnapshotReported(msgspec.Struct, frozen=True, gc=False):
    """The snapshot sent to `peer` was delivered (`ok`) or lost."""

    peer: NodeId
    ok: bool


class Compact(msgspec.Struct, frozen=True, gc=False):
    """Store `data` as the snapshot at `index`, and drop the entries that it covers.

    Parameters
    ----------
    index : int
        An applied index.
    data : bytes
        The state machine's state at that index.
    keep : int
        How many of the covered entries to keep in memory, so that a follower that lags slightly needs no
        snapshot.
    """

    index: Index
    data: bytes
    keep: int = 0


RaftInput: TypeAlias = (
    Receive
    | Woken
    | Propose
    | ProposeConfig
    | Campaign
    | Read
    | Transfer
    | ForgetLeader
    | Applied
    | ApplyConfig
    | UnreachableReported
    | SnapshotReported
    | Compact
    | Persisted
    | PersistFailed
    | Stalled
)
