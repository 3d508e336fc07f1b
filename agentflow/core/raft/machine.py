"""`RaftMachine`: one Raft node, which takes events through `handle` and returns work through `ready`.

`handle` only changes the node's state; all output goes through `ready`. Votes and acknowledgements are
never sent before the `Persist` that they depend on (thesis 3.8). The protocol follows etcd-io/raft, so
that its test transcripts apply.

The package docstring lists the handler of each message, and `HANDLERS` below has the handler of each event.
"""

from __future__ import annotations

import math
import random
from collections import deque
from collections.abc import Callable
from typing import Any

from agentflow.core.machine import Persisted, PersistFailed, Stalled, Woken
from agentflow.core.raft import (
    durability,
    elections,
    inputs,
    membership,
    proposals,
    reads,
    replication,
    steps,
)
from agentflow.core.raft.config import RaftConfig
from agentflow.core.raft.events import CANDIDATE, FOLLOWER, LEADER, Started
from agentflow.core.raft.inputs import RaftInput
from agentflow.core.raft.log import RaftLog
from agentflow.core.raft.messages import NORMAL, ConfState, HardState, Snapshot, Stored
from agentflow.core.raft.readqueue import ReadQueue
from agentflow.core.raft.ready import take_ready
from agentflow.core.raft.state import RaftState, SoftState, comparable, copy_state
from agentflow.core.raft.status import RaftStatus, status_of
from agentflow.core.raft.tracker import Tracker
from agentflow.errors import InvalidConfig, NotLeader
from agentflow.ids import Index, NodeId, Term

_NO_STORED = Stored()


class RaftMachine(RaftState):
    """One member of a Raft cluster.

    Parameters
    ----------
    node_id : str
        The name of the node.
    config : RaftConfig
        The settings. The voters are `config.peers`, unless the stored snapshot has a configuration.
    stored : Stored
        The contents of its disk; omit it for a new node.
    seed : int
        Together with the name, the seed of its randomized election timeouts.
    now : float
        The start time, in seconds on the clock that is passed to `handle`.
    applied : int or None
        The last index that the state machine has already applied; by default the index of the stored snapshot.

    Raises
    ------
    InvalidConfig
        If the stored state is inconsistent.

    Examples
    --------
    A cluster of one elects itself as soon as its vote is on disk:

    >>> from agentflow.core.raft import Campaign, Persisted
    >>> node = RaftMachine("a", RaftConfig(peers=["a"], pre_vote=False))
    >>> node.handle(Campaign(), now=0.0)
    >>> write = node.ready().persist
    >>> write.write.hard_state
    HardState(term=1, vote='a', commit=0)
    >>> node.handle(Persisted(write.id), now=0.01)
    >>> node.is_leader, node.term
    (True, 1)
    """

    __slots__ = ()

    def __init__(
        self,
        node_id: NodeId,
        config: RaftConfig,
        *,
        stored: Stored = _NO_STORED,
        seed: int = 0,
        now: float = 0.0,
        applied: Index | None = None,
    ) -> None:
        if not node_id:
            raise InvalidConfig("node_id is empty; use a name", field="node_id")
        hard_state = stored.hard_state
        log = RaftLog(stored.snapshot, stored.entries, config.max_committed_bytes_per_ready)
        start = log.base if applied is None else applied
        if not log.base <= start <= log.last or hard_state.commit > log.last:
            raise InvalidConfig(
                f"{node_id} holds entries {log.first} to {log.last}, which do not reach applied={start} and "
                f"commit={hard_state.commit}; the disk is incomplete",
                field="stored",
            )
        log.commit = max(hard_state.commit, start)
        log.applied = log.applying = start
        self.id, self.config, self.log, self.events = node_id, config, log, log.events
        self.now = self.election_base = now
        self.random = random.Random(f"{seed}/{node_id}")
        self.tracker = Tracker(config.max_inflight_messages, config.max_inflight_bytes)
        self.term, self.vote = hard_state.term, hard_state.vote
        self.role = FOLLOWER
        self.leader = self.transferee = None
        # A leader's lease may still depend on what this node acknowledged before its restart.
        self.heard_at = now if config.lease_reads and hard_state.term else -math.inf
        self.heartbeat_due = self.notice_due = self.election_timeout = math.inf
        self.pending_config_index = self.seal = self.uncommitted_bytes = 0
        self.conf_history = []
        self.reads = ReadQueue(config.lease_reads)
        self.lease_forfeited = False
        self.outbox, self.outbox_after, self.read_states, self.lost_reads = [], [], [], []
        self.writes, self.next_write_id = deque(), 1
        self.pending_snapshot = None
        self.failure = None
        self.touched = True
        self._start_as_follower(stored.snapshot, start)
        self.prev_hard_state = HardState(hard_state.term, hard_state.vote, log.commit)
        self.prev_soft_state = SoftState(None, FOLLOWER)

    def _start_as_follower(self, snapshot: Snapshot, start: Index) -> None:
        conf = snapshot.conf
        if conf == ConfState():  # no snapshot lists the members yet
            names = set(self.config.peers)
            if not self.config.join:
                names.add(self.id)
            conf = ConfState(voters=tuple(sorted(names)))
        membership.restore(self, conf, snapshot.index)
        for entry in self.log.entries(self.log.first, start + 1):
            if entry.kind is not NORMAL:
                membership.apply_entry(self, entry)
        elections.become_follower(self, self.term, None, cause="start")
        log = self.log
        voters = self.tracker.voters
        self.events.append(Started(voters, self.term, log.commit, log.applied, log.last, log.last_term))

    # --- state --------------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """When to call `handle(Woken(), now)` if nothing else happens; `inf` if never."""
        return self.due()

    def due(self) -> float:
        """Return `deadline`. This is for callers that read it after every event: the property takes twice as long."""
        if self.failure is not None:
            return math.inf
        progress = self.tracker.progress
        if self.role is LEADER:
            is_only_member = len(progress) == 1 and self.id in progress
            if is_only_member and self.seal:
                return math.inf  # a single member needs no heartbeats
            return self.notice_due if self.notice_due < self.heartbeat_due else self.heartbeat_due
        own_progress = progress.get(self.id)
        if own_progress is None or own_progress.is_learner or self.log.incoming is not None:
            return math.inf  # it is not promotable
        return self.election_base + self.election_timeout

    @property
    def commit(self) -> Index:
        """The commit index, as far as the node knows."""
        return self.log.commit

    @property
    def applied(self) -> Index:
        """The last index that was reported applied."""
        return self.log.applied

    @property
    def last_index(self) -> Index:
        """The index of the last entry."""
        return self.log.last

    @property
    def last_term(self) -> Term:
        """The term of the last entry."""
        return self.log.last_term

    @property
    def conf(self) -> ConfState:
        """The configuration in effect on this node."""
        return self.tracker.conf

    @property
    def is_settled(self) -> bool:
        """Whether this node is leader and any majority of the current members can work without removed ones."""
        return membership.is_settled(self)

    def status(self) -> RaftStatus:
        """Return a snapshot of the node's role, term, indexes and membership.

        Examples
        --------
        >>> status = RaftMachine("a", RaftConfig(peers=["a", "b", "c"])).status()
        >>> status.role.value, status.term, status.conf.voters
        ('follower', 0, ('a', 'b', 'c'))
        """
        return status_of(self)

    def __repr__(self) -> str:
        return (
            f"<RaftMachine {self.id}: {self.role.value}, term {self.term}, leader {self.leader}, "
            f"commit {self.log.commit} of {self.log.last}>"
        )

    # --- input --------------------------------------------------------------------------------------------

    def handle(self, event: RaftInput, now: float) -> None:
        """Process one event at time `now`.

        Raises
        ------
        Refused
            If a request from the caller cannot be accepted. Nothing has changed in that case.
        """
        self.now = now
        kind = type(event)
        # Most reports lead to no work, so their handlers set `touched` themselves.
        if kind is not Persisted and kind is not inputs.Applied:
            self.touched = True
        if self.failure is not None:
            _refuse(self, event)
        else:
            HANDLERS[kind](self, event)

    receive = steps.receive
    """A faster equivalent of `handle(Receive(message), now)`, for callers that handle thousands per second."""

    # --- output -------------------------------------------------------------------------------------------

    ready = take_ready
    """Return the pending work, or None if there is none. Each piece of work is returned only once."""

    # --- copying and checking -----------------------------------------------------------------------------

    def copy(self) -> RaftMachine:
        """Return an independent copy; frozen values are shared."""
        clone = RaftMachine.__new__(RaftMachine)
        copy_state(self, clone)
        return clone

    __copy__ = copy

    def __deepcopy__(self, memo: dict[int, Any]) -> RaftMachine:
        return self.copy()

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, RaftMachine):
            return NotImplemented
        return comparable(self) == comparable(other)

    __hash__ = object.__hash__

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two events."""
        log, role = self.log, self.role
        log.check_invariants()
        self.tracker.check_invariants()
        assert role is not LEADER or self.leader == self.id, "a leader follows itself"
        assert role is LEADER or self.leader != self.id, "only a leader follows itself"
        assert role is not CANDIDATE or self.vote == self.id, "a candidate voted for itself"
        assert role is LEADER or self.transferee is None, "only a leader transfers leadership"
        assert log.last == log.base or log.last_term <= self.term, "no entry is of a later term"
        assert self.prev_hard_state.term <= self.term, "the term never decreases"
        assert self.prev_hard_state.commit <= log.commit, "the commit index never decreases"
        ids = [write.id for write in self.writes]
        assert ids == sorted(ids), "writes keep their order"
        if role is LEADER and self.id in self.tracker.progress:
            assert self.tracker.progress[self.id].match <= log.last, "a leader acks what its log holds"


def _refuse(raft: RaftState, event: RaftInput) -> None:
    """After a disk failure, reject the caller's requests and ignore all other events."""
    if isinstance(event, inputs.Propose | inputs.ProposeConfig | inputs.Read | inputs.Transfer):
        raise NotLeader(
            f"{raft.id} stopped because its disk failed ({raft.failure}); ask another node", leader=None
        )


def _receive(raft: RaftState, event: inputs.Receive) -> None:
    steps.receive(raft, event.message, raft.now)


def _wake(raft: RaftState, event: Woken) -> None:
    elections.wake(raft)
    if raft.tracker.conf.auto_leave:
        # Retry: a leadership transfer, since aborted, may have blocked this.
        membership.leave_joint_if_due(raft)
    elif raft.seal == 0:
        membership.seal_if_due(raft)


HANDLERS: dict[type, Callable[[RaftState, Any], None]] = {
    inputs.Receive: _receive,
    Persisted: durability.persisted,
    inputs.Applied: durability.applied,
    Woken: _wake,
    inputs.Propose: proposals.propose,
    inputs.ProposeConfig: proposals.propose_config,
    inputs.Read: reads.request_read,
    inputs.Campaign: elections.campaign_on_request,
    inputs.Transfer: elections.transfer_on_request,
    inputs.ForgetLeader: elections.forget_leader,
    inputs.UnreachableReported: replication.handle_unreachable,
    inputs.SnapshotReported: replication.handle_snapshot_report,
    inputs.Compact: durability.compact,
    inputs.ApplyConfig: durability.apply_config,
    PersistFailed: durability.persist_failed,
    Stalled: elections.stall,
}
"""The handler of each type of event."""
