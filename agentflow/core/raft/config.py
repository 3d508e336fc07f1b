"""`RaftConfig`: the settings of a Raft node, and their validation."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from agentflow._util import validate
from agentflow._util.numeric import number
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
    """The timeouts, limits and optional features of a Raft node.

    Parameters
    ----------
    election_timeout_ms : float
        T. A follower that hears from no leader campaigns after a random time in [T/2, T). A leader steps
        down after T without a quorum, and aborts a leadership transfer after T.
    heartbeat_interval_ms : float
        How often an idle leader sends a heartbeat. It must be below T/2, or followers would campaign
        between heartbeats.
    replication_timeout_ms : float
        How long a proposer waits before it reports the outcome as unknown.
    peers : iterable of str
        The initial members: the same list on every node, with or without the node itself. The members in
        a stored snapshot take precedence.
    pre_vote : bool
        Check that an election could be won before incrementing the term (thesis 9.6).
    check_quorum : bool
        A leader steps down when it loses its quorum, and a node that has recently heard from a leader
        ignores vote requests (thesis 4.2.3, 6.2).
    lease_reads : bool
        Serve linearizable reads without a round trip while the leader holds a lease (thesis 6.4.1). This
        needs `check_quorum`, and clocks whose rates differ by at most `max_clock_drift`.
    max_clock_drift : float
        The largest relative difference between the clock rates of two members.
    max_size_per_message : int
        The maximum bytes of entries in one append message. A single entry may exceed it.
    max_inflight_messages, max_inflight_bytes
        The limits of unacknowledged append messages to one follower.
    max_uncommitted_bytes : int or None
        The bytes of uncommitted commands above which a leader rejects proposals.
    max_committed_bytes_per_ready : int or None
        The maximum bytes of committed entries that `ready` has returned and that are not yet reported as applied.
    commit_notice_ms : float
        How long the leader may delay a new commit index, so that the next append message can carry it. 0
        sends it immediately, as etcd does. With a delay, a busy leader sends half as many messages, and
        followers apply entries up to that much later. There is no delay during a membership change.
    snapshot_timeout_ms : float or None
        How long a leader waits for the response to a snapshot before it sends another; by default four
        election timeouts. Set it above the time that a snapshot takes to arrive: a second copy is
        ignored, but costs traffic.
    disable_proposal_forwarding : bool
        A follower rejects proposals instead of forwarding them to the leader.
    disable_config_validation : bool
        Do not validate proposed membership changes against the current configuration.
    step_down_on_removal : bool
        A leader that is removed from the voters becomes a follower (thesis 4.2.2).
    commit_by_votes : bool
        Vote requests and responses carry the commit index. Without this, a candidate may wait forever for
        the vote of a member whose removal it does not know to be committed.
    apply_before_durable : bool
        Return committed entries from `ready` before they are on this node's disk. A quorum has already
        stored them.
    join : bool
        This node is not an initial member: it is in no configuration until a leader adds it.
    election_spread : tuple of float
        The bounds of the randomized election timeout, in units of T.
    seal_changes : bool
        The leader appends an empty entry after each membership change. Once that is committed,
        `status().is_settled` is True, and any majority of the members can elect a leader without the
        removed ones.
    thrifty : bool
        Send new entries first only to the quorum that responded fastest last time. The other members get
        them in a batch up to `commit_notice_ms` later, and complete the quorum if the first ones have not
        responded. This helps when the members share CPUs: with three members, a write costs a fifth less.

    Raises
    ------
    InvalidConfig
        If a setting is invalid; its `field` names the setting.

    Examples
    --------
    >>> RaftConfig(peers=["a", "b", "c"]).peers
    ('a', 'b', 'c')
    >>> RaftConfig(election_timeout_ms=100, heartbeat_interval_ms=100)
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: heartbeat_interval_ms=100 is not below the shortest election timeout,
    50.0 ms; lower it or raise election_timeout_ms=100
    """

    # A default must not change: the homes of some releases store only the settings that differ from these.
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
            self._validate(field, _duration)
        if self.commit_notice_ms != 0:
            self._validate("commit_notice_ms", _duration)
        if self.snapshot_timeout_ms is not None:
            self._validate("snapshot_timeout_ms", _duration)
        for field in _FLAGS:
            if not isinstance(getattr(self, field), bool):
                raise _invalid(field, getattr(self, field), "is neither True nor False", "use one of them")
        for field in ("max_size_per_message", "max_inflight_messages"):
            self._validate(field, _limit)
        for field in _LIMITS:
            if getattr(self, field) is not None:
                self._validate(field, _limit)
        self._check_spread()
        self._check_heartbeat()
        self._check_lease()
        if self.thrifty and not self.commit_notice_ms:
            raise _invalid(
                "thrifty",
                True,
                "needs a delay after which the other members get the entries",
                "set commit_notice_ms",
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
        """Return settings for members that share one process.

        The election timeout is 300 ms, the heartbeat interval 50 ms, and the commit index is sent within 5 ms.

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
        """Return a copy of these settings with some fields changed.

        Examples
        --------
        >>> RaftConfig.fast().replace(peers=["a"]).peers
        ('a',)
        """
        return dataclasses.replace(self, **changes)

    @cached_property
    def election_timeout(self) -> float:
        """The election timeout T, in seconds."""
        return self.election_timeout_ms / 1000

    @cached_property
    def shortest_election_timeout(self) -> float:
        """The lower bound of the randomized election timeout, in seconds."""
        return self.election_timeout * self.election_spread[0]

    @cached_property
    def heartbeat_interval(self) -> float:
        """Seconds between two heartbeats."""
        return self.heartbeat_interval_ms / 1000

    @cached_property
    def quorum_interval(self) -> float:
        """Seconds after which the next heartbeat also checks the quorum: T minus half a heartbeat interval."""
        return self.election_timeout - self.heartbeat_interval / 2

    @cached_property
    def commit_notice(self) -> float:
        """Seconds for which the leader may delay sending a new commit index."""
        return self.commit_notice_ms / 1000

    @cached_property
    def snapshot_timeout(self) -> float:
        """Seconds after which a snapshot without a response counts as lost."""
        if self.snapshot_timeout_ms is None:
            return 4 * self.election_timeout
        return self.snapshot_timeout_ms / 1000

    @cached_property
    def lease(self) -> float:
        """Seconds for which an acknowledged heartbeat allows lease reads, counted from when it was sent."""
        return self.shortest_election_timeout * (1 - self.max_clock_drift)

    def _validate(self, field: str, read: Callable[[str, object], float]) -> None:
        object.__setattr__(self, field, read(field, getattr(self, field)))

    def _check_spread(self) -> None:
        spread: object = self.election_spread
        bounds = [number(bound) for bound in spread] if isinstance(spread, tuple | list) else []
        match bounds:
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
                f"is not below the shortest election timeout, {shortest} ms",
                f"lower it or raise election_timeout_ms={self.election_timeout_ms}",
            )

    def _check_lease(self) -> None:
        drift: object = self.max_clock_drift
        fraction = number(drift)
        if fraction is None or not 0 <= fraction < 1:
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
    duplicates = sorted({name for name in names if names.count(name) > 1})
    if duplicates:
        raise _invalid("peers", names, f"names {', '.join(duplicates)} twice", "name each member once")
    return names


def _duration(field: str, value: object) -> float:
    checked = validate.number(field, value, positive=True, unit="milliseconds")
    return number(value) or checked  # an integer stays one, for the repr


def _limit(field: str, value: object) -> int:
    return validate.integer(field, value, minimum=1)


def _invalid(field: str, value: object, fact: str, advice: str) -> InvalidConfig:
    return InvalidConfig(f"{field}={value!r} {fact}; {advice}", field=field, value=value)
