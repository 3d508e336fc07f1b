"""The settings of a Raft node, with the checks that refuse those that cannot work."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from agentflow._util.numeric import number, whole
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId

_FLAGS = (
    "pre_vote",
    "check_quorum",
    "lease_reads",
    "disable_proposal_forwarding",
    "disable_config_validation",
    "step_down_on_removal",
    "commit_by_votes",
    "seal_changes",
    "apply_before_durable",
    "join",
    "thrifty",
)
_LIMITS = ("max_inflight_bytes", "max_uncommitted_bytes", "max_committed_bytes_per_ready")


@dataclass(frozen=True, init=True)
class RaftConfig:
    """How a node elects, replicates and limits itself.

    Parameters
    ----------
    election_timeout_ms : float
        T. A follower that hears nothing campaigns after a random time from [T/2, T). A leader steps down after T
        without a quorum, and gives up a transfer after T.
    heartbeat_interval_ms : float
        How often an idle leader sends a heartbeat. Must be below T/2, or followers would campaign between two of
        them.
    replication_timeout_ms : float
        How long a proposer waits before it calls the outcome unknown.
    peers : iterable of str
        The founding members, the same list on every node, with or without the node itself. A stored snapshot
        that names other members takes precedence.
    pre_vote : bool
        Ask whether a vote could be won before raising the term (thesis 9.6).
    check_quorum : bool
        A leader without a quorum steps down, and a node that has heard from a leader lately ignores candidates
        (thesis 4.2.3, 6.2).
    lease_reads : bool
        Serve linearizable reads without a round trip while a lease holds (thesis 6.4.1). Needs
        `check_quorum`, and clocks whose speeds differ by no more than `max_clock_drift`.
    max_clock_drift : float
        The largest relative difference in speed between two members' clocks.
    max_size_per_message : int
        Bytes of entries in one append; a single entry may exceed it.
    max_inflight_messages, max_inflight_bytes
        The window of unacknowledged appends to one follower.
    max_uncommitted_bytes : int or None
        Bytes of uncommitted commands that a leader holds before it refuses proposals.
    max_committed_bytes_per_ready : int or None
        Bytes of committed entries that may be handed out and not yet reported applied.
    commit_notice_ms : float
        How long a new commit index may wait for an append that can carry it. 0 sends it at once, as etcd does.
        With more, followers apply up to that much later, and a busy leader sends half as many messages. It does
        not wait while a membership change is under way.
    snapshot_timeout_ms : float or None
        How long a leader waits for an answer to a snapshot before it sends another; by default four election
        time-outs. Give more than a snapshot takes to arrive: a second copy is ignored, but costs traffic.
    disable_proposal_forwarding : bool
        A follower refuses proposals instead of passing them to its leader.
    disable_config_validation : bool
        Do not check membership changes against the configuration in force when they are proposed.
    step_down_on_removal : bool
        A leader that leaves the voters becomes a follower (thesis 4.2.2).
    commit_by_votes : bool
        Candidates and voters tell one another how far the log is committed. Without it an election may wait
        for ever for the vote of a member whose removal is committed, but not yet known to be.
    apply_before_durable : bool
        Hand out committed entries before they are on this node's own disk; a quorum has stored them.
    join : bool
        This node is not a founding member: no configuration names it until a leader adds it.
    election_spread : tuple of float
        The bounds of the draw in units of T.
    seal_changes : bool
        A leader follows each membership change with an empty entry. Once that is committed, `status().is_settled` is
        True, and any majority of the members can elect a leader without those that left.
    thrifty : bool
        Send new entries at first only to as many members as a majority needs: those that were quickest last time. The
        others get them up to `commit_notice_ms` later, many at once; or they help out, if the first do not answer by
        then. This pays where the members share processors: with three of them a write costs a fifth less.

    Raises
    ------
    InvalidConfig
        With the offending `field`.

    Examples
    --------
    >>> RaftConfig(peers=["a", "b", "c"]).peers
    ('a', 'b', 'c')
    >>> RaftConfig(election_timeout_ms=100, heartbeat_interval_ms=100)
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: heartbeat_interval_ms=100 is not below the shortest election time-out,
    50.0 ms; lower it or raise election_timeout_ms=100
    """

    election_timeout_ms: float = 5000
    heartbeat_interval_ms: float = 2000
    replication_timeout_ms: float = 3000
    peers: tuple[NodeId, ...] = ()
    pre_vote: bool = True
    check_quorum: bool = True
    lease_reads: bool = False
    max_clock_drift: float = 0.1
    max_size_per_message: int = 1 << 20
    max_inflight_messages: int = 256
    max_inflight_bytes: int | None = None
    max_uncommitted_bytes: int | None = None
    max_committed_bytes_per_ready: int | None = None
    commit_notice_ms: float = 0
    snapshot_timeout_ms: float | None = None
    disable_proposal_forwarding: bool = False
    disable_config_validation: bool = False
    step_down_on_removal: bool = True
    commit_by_votes: bool = True
    apply_before_durable: bool = False
    join: bool = False
    election_spread: tuple[float, float] = (0.5, 1.0)
    seal_changes: bool = True
    thrifty: bool = False

    def __post_init__(self) -> None:
        object.__setattr__(self, "peers", _check_peers(self.peers))
        for field in ("election_timeout_ms", "heartbeat_interval_ms", "replication_timeout_ms"):
            self._take(field, _duration)
        if self.commit_notice_ms != 0:
            self._take("commit_notice_ms", _duration)
        if self.snapshot_timeout_ms is not None:
            self._take("snapshot_timeout_ms", _duration)
        for field in _FLAGS:
            if not isinstance(getattr(self, field), bool):
                raise _invalid(field, getattr(self, field), "is neither True nor False", "use one of them")
        for field in ("max_size_per_message", "max_inflight_messages"):
            self._take(field, _limit)
        for field in _LIMITS:
            if getattr(self, field) is not None:
                self._take(field, _limit)
        self._check_spread()
        self._check_heartbeat()
        self._check_lease()
        if self.thrifty and not self.commit_notice_ms:
            raise _invalid(
                "thrifty", True, "needs a time after which the others hear too", "set commit_notice_ms"
            )
        inflight = self.max_inflight_bytes
        if inflight is not None and inflight < self.max_size_per_message:
            raise _invalid(
                "max_inflight_bytes",
                inflight,
                f"is less than one message, max_size_per_message={self.max_size_per_message}",
                "raise it",
            )

    @classmethod
    def fast(cls, **overrides: Any) -> RaftConfig:
        """Return settings for members in one process.

        Elections after 300 ms, heartbeats every 50 ms, and word of commits within 5 ms.

        Parameters
        ----------
        **overrides
            Any field of `RaftConfig`.

        Examples
        --------
        >>> RaftConfig.fast(pre_vote=False).election_timeout_ms
        300
        """
        fast = {"election_timeout_ms": 300, "heartbeat_interval_ms": 50, "commit_notice_ms": 5}
        return cls(**{**fast, **overrides})

    def replace(self, **changes: Any) -> RaftConfig:
        """Return these settings with some fields changed.

        Examples
        --------
        >>> RaftConfig.fast().replace(peers=["a"]).peers
        ('a',)
        """
        return dataclasses.replace(self, **changes)

    @cached_property
    def election_timeout(self) -> float:
        """T in seconds."""
        return self.election_timeout_ms / 1000

    @cached_property
    def shortest_election_timeout(self) -> float:
        """The least time without a leader after which a follower campaigns, in seconds."""
        return self.election_timeout * self.election_spread[0]

    @cached_property
    def heartbeat_interval(self) -> float:
        """Seconds between two heartbeats."""
        return self.heartbeat_interval_ms / 1000

    @cached_property
    def quorum_interval(self) -> float:
        """Seconds after which a leader looks at its quorum with the next heartbeat: T, less half of the time between two."""
        return self.election_timeout - self.heartbeat_interval / 2

    @cached_property
    def commit_notice(self) -> float:
        """How many seconds a new commit index may wait for an append."""
        return self.commit_notice_ms / 1000

    @cached_property
    def snapshot_timeout(self) -> float:
        """Seconds after which a snapshot without an answer is taken for lost."""
        given = self.snapshot_timeout_ms
        return 4 * self.election_timeout if given is None else given / 1000

    @cached_property
    def lease(self) -> float:
        """How many seconds an acknowledged heartbeat protects reads, from when it was sent."""
        return self.shortest_election_timeout * (1 - self.max_clock_drift)

    def _take(self, field: str, read: Callable[[str, object], float]) -> None:
        object.__setattr__(self, field, read(field, getattr(self, field)))

    def _check_spread(self) -> None:
        spread: object = self.election_spread
        ends = [number(end) for end in spread] if isinstance(spread, tuple | list) else []
        match ends:
            case [int() | float() as low, int() | float() as high] if 0 < low < high < math.inf:
                object.__setattr__(self, "election_spread", (low, high))
            case _:
                raise _invalid(
                    "election_spread", spread, "is not an interval", "give (low, high) with 0 < low < high"
                )

    def _check_heartbeat(self) -> None:
        shortest = self.election_timeout_ms * self.election_spread[0]
        if self.heartbeat_interval_ms >= shortest:
            raise _invalid(
                "heartbeat_interval_ms",
                self.heartbeat_interval_ms,
                f"is not below the shortest election time-out, {shortest} ms",
                f"lower it or raise election_timeout_ms={self.election_timeout_ms}",
            )

    def _check_lease(self) -> None:
        drift: object = self.max_clock_drift
        share = number(drift)
        if share is None or not 0 <= share < 1:
            raise _invalid("max_clock_drift", drift, "is not a fraction", "use 0 <= drift < 1")
        if self.lease_reads and not self.check_quorum:
            raise _invalid("lease_reads", True, "needs check_quorum=True", "set both")


def _check_peers(peers: object) -> tuple[NodeId, ...]:
    if isinstance(peers, str) or not isinstance(peers, Iterable):
        raise _invalid("peers", peers, "is not a list of names", "pass a list of node ids")
    names = tuple(peers)
    for name in names:
        if not isinstance(name, str) or not name:
            raise _invalid("peers", names, f"contains {name!r}", "node ids are non-empty strings")
    doubled = sorted({name for name in names if names.count(name) > 1})
    if doubled:
        raise _invalid("peers", names, f"names {', '.join(doubled)} twice", "name each member once")
    return names


def _duration(field: str, value: object) -> float:
    found = number(value)
    if found is None or not math.isfinite(found):
        raise _invalid(field, value, "is not a number of milliseconds", "use a positive number")
    if found <= 0:
        raise _invalid(field, value, "is not positive", "use a positive number of milliseconds")
    return found


def _limit(field: str, value: object) -> int:
    found = whole(value)
    if found is None:
        raise _invalid(field, value, "is not a whole number", "use a positive integer")
    if found <= 0:
        raise _invalid(field, value, "is not positive", "use a positive integer")
    return found


def _invalid(field: str, value: object, fact: str, advice: str) -> InvalidConfig:
    return InvalidConfig(f"{field}={value!r} {fact}; {advice}", field=field, value=value)
