"""The sentences in which films and the player tell what the masters did.

Law: a caption says only what has happened by its own record, and every timeout, vote, win, commit, step down,
overwritten entry and fault has one. `Narrator` reads one record at a time, so it cannot know of later ones.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from agentflow.check.masters.raft_view import RaftView
from agentflow.core.raft.events import CommitAdvanced, Role, RoleChanged, VoteCounted, Voted, VoteIgnored
from agentflow.core.record import Record
from agentflow.ids import Index, NodeId, Term
from agentflow.observe.explaining.findings import listed
from agentflow.observe.status.milestones import WORDS, event_label, sentence
from agentflow.observe.status.spacetime import Cut, NodeLines

HEALED: Final = "the network is healed"

_CUT_SETTINGS: Final = ("partition", "cut", "isolated")

_FAULTS: Final = {
    "timeout": "the timer of {node} is fired manually",
    "slow_disk": "the disk of {node} takes {value:g} ms longer for each write",
    "fail_disk": "the disk of {node} is set to fail: {value}",
    "make_room": "the disk of {node} has room again",
    "skew": "the clock of {node} is off by {value[offset]:g} s, and runs at rate {value[rate]:g}",
    "corrupt": "{value} of {node} is changed manually",
    "reseed": "the network and the disks get the seed {value!r}",
    "speed": "the cluster runs at speed {value:g}",
}

_STEP_DOWNS: Final = {
    "higher-term": ": it has seen term {term}",
    "check-quorum": ": it has not heard from a majority",
    "removed": ": it is not a voter any more",
}


class Caption(msgspec.Struct, frozen=True):
    """A sentence about the record `seq`. `overwritten` has the index and term of each entry that `node` lost by it."""

    time: float
    seq: int
    text: str
    node: NodeId = ""
    overwritten: tuple[tuple[Index, Term], ...] = ()


class Narrator:
    """Reads a trace in order, and has a caption for each record that matters.

    Attributes
    ----------
    view : RaftView
        The masters' logs and disks after the latest record.
    fact : str or None
        What that record meant to `view`.
    """

    def __init__(self) -> None:
        self.view = RaftView()
        self.fact: str | None = None
        self._lines = NodeLines(math.inf, None)
        self._roles: dict[NodeId, Role] = {}
        self._votes: dict[NodeId, VoteCounted] = {}
        self._committed: Index = 0
        self._network: Mapping[str, Any] | None = None

    def read(self, record: Record) -> Caption | None:
        """Read the next record, and return its caption if it has one.

        Examples
        --------
        >>> Narrator().read(Record(0, 1.0, "a", "crash", type="kill")).text
        'a was killed'
        """
        self.view.begin(record)
        self.fact = self.view.update(record)
        self.view.conclude(self.fact, record)
        overwritten = self._overwritten(record.node) if self.fact == "persist" else ()
        text = f"{record.node} {describe_overwrite(overwritten)}" if overwritten else self._text(record)
        return Caption(record.time, record.seq, text, record.node, overwritten) if text else None

    def disk(self, node: NodeId) -> str:
        """Describe the term and the vote on a master's disk, or return "" if the trace leaves them open."""
        master = self.view.nodes.get(node)
        if master is None or not master.vote_told:
            return ""
        durable = master.durable_hard
        # A write that was not confirmed may or may not have reached the disk.
        is_settled = (master.hard.term, master.hard.vote) == (durable.term, durable.vote)
        return describe_disk(durable.term, durable.vote) if is_settled else ""

    def _overwritten(self, node: NodeId) -> tuple[tuple[Index, Term], ...]:
        log = self.view.node(node).log
        return tuple(
            (each.index, each.term) for each in self.view.removed if log.term(each.index) != each.term
        )

    def _text(self, record: Record) -> str:
        node, fact = record.node, record.payload
        if isinstance(fact, VoteCounted):
            self._votes[node] = fact
        elif isinstance(fact, RoleChanged):
            self._lines.take(record)
            before = self._roles.get(node)
            self._roles[node] = fact.role
            return _describe_role(node, fact, before, self._votes.get(node))
        elif isinstance(fact, Voted | VoteIgnored):
            return f"{node} {describe_answer(fact)}"
        elif isinstance(fact, CommitAdvanced):
            return self._commit(node, fact.index)
        elif record.kind in WORDS:
            return self._life_event(record)
        elif record.kind == "fault":
            return self._network_change(record) if record.type == "network" else describe_fault(record)
        return ""

    def _commit(self, node: NodeId, index: Index) -> str:
        before = self._committed
        self._committed = max(before, index)
        if index <= before and self._roles.get(node) is not Role.LEADER:
            return ""  # a follower only learns of a commit
        earlier = ", and so are those before it" if index > before + 1 else ""
        return f"entry {index} is committed{earlier}: a majority has it"

    def _life_event(self, record: Record) -> str:
        text = sentence(record.node, event_label(record))
        if record.kind not in ("pause", "resume"):  # a paused master keeps its role
            self._roles.pop(record.node, None)
        disk = self.disk(record.node) if record.kind == "crash" else ""
        return f"{text}; {disk}" if disk else text

    def _network_change(self, record: Record) -> str:
        before = self._open_cut()
        self._lines.take(record)
        after = self._open_cut()
        parts = [describe_cut(before, after)] if after != before else []
        settings = {name: value for name, value in record.payload.items() if name not in _CUT_SETTINGS}
        # The trace does not begin with the settings, and the latency is always among them.
        earlier = {"latency_ms": settings.get("latency_ms")} if self._network is None else self._network
        self._network = settings
        if settings != earlier or not parts:
            parts.append(
                "the network has " + ", ".join(f"{name}={value!r}" for name, value in settings.items())
            )
        return "; ".join(parts)

    def _open_cut(self) -> Cut | None:
        cuts = self._lines.cuts
        return cuts[-1] if cuts and cuts[-1].end is None else None


def _describe_role(node: NodeId, fact: RoleChanged, before: Role | None, count: VoteCounted | None) -> str:
    if fact.role is Role.PRE_CANDIDATE:
        why = "times out" if fact.cause == "timeout" else "starts an election"
        return f"{node} {why} and requests pre-votes"
    if fact.role is Role.CANDIDATE and fact.cause == "timeout":
        return f"{node} times out and campaigns for term {fact.term}: it requests votes"
    if fact.role is Role.CANDIDATE:
        return f"{node} campaigns for term {fact.term}: the candidate requests votes"
    if fact.role is Role.LEADER:
        votes = f", with {count.votes} of {count.voters} votes" if count and count.term == fact.term else ""
        return f"{node} is the leader in term {fact.term}{votes}"
    if before is Role.LEADER:
        return f"{node} steps down" + _STEP_DOWNS.get(fact.cause, "").format(term=fact.term)
    return f"{node} loses the election" if before is Role.CANDIDATE else ""


def describe_answer(fact: Voted | VoteIgnored) -> str:
    """Say how a master answered a request for its vote, without naming that master."""
    if isinstance(fact, VoteIgnored):
        return f"ignored {fact.candidate}, believing that the leader is alive"
    if fact.granted:
        return f"{'would vote' if fact.pre_vote else 'voted'} for {fact.candidate}"
    if (fact.candidate_log_term, fact.candidate_index) < (fact.log_term, fact.index):
        return f"refused {fact.candidate}, whose log is behind"
    return f"refused {fact.candidate}" + (", having already voted" if fact.vote else "")


def describe_overwrite(entries: Sequence[tuple[Index, Term]]) -> str:
    """Say which consecutive entries a node has lost, without naming that node.

    Examples
    --------
    >>> describe_overwrite([(4, 2), (5, 3)])
    'overwrites its entries 4 to 5'
    """
    first, last = entries[0][0], entries[-1][0]
    if first == last:
        return f"overwrites its entry {first}, of term {entries[0][1]}"
    return f"overwrites its entries {first} to {last}"


def describe_disk(term: Term, vote: NodeId | None) -> str:
    """Say what a crashed node remembers of elections. A `vote` of "" is unknown.

    Examples
    --------
    >>> describe_disk(2, "b"), describe_disk(3, None)
    ('on its disk: term 2, voted for b', 'on its disk: term 3, no vote')
    """
    text = f"on its disk: term {term}"
    if vote is None:
        return f"{text}, no vote"
    return f"{text}, voted for {vote}" if vote else text


def describe_fault(record: Record) -> str:
    """Describe a `fault` record that is not about the network."""
    words = _FAULTS.get(record.type, "{node}: {type}")
    return words.format(node=record.node, type=record.type, value=record.payload)


def describe_cut(before: Cut | None, after: Cut | None) -> str:
    """Describe a change of the partition, including the links that it restores.

    Examples
    --------
    >>> describe_cut(Cut(1.0, 2.0, ("a",), "partition: a | b, c"), Cut(2.0, None, ("b",), "partition: b | a, c"))
    'b is cut off, and a is reconnected'
    """
    if after is None:
        return HEALED
    is_simple = bool(after.apart) and not after.sides and not after.ways
    text = f"{_are(after.apart)} cut off" if is_simple else after.text
    if before is None:
        return text
    freed = [node for node in before.apart if node not in after.apart]
    keeps_other_cuts = before.sides in ((), after.sides) and set(before.ways) <= set(after.ways)
    if freed and is_simple and keeps_other_cuts:
        return f"{text}, and {_are(freed)} reconnected"
    return text if keeps_other_cuts and not freed else f"{text}, in place of the earlier partition"


def _are(nodes: Sequence[NodeId]) -> str:
    return f"{listed(nodes)} {'is' if len(nodes) == 1 else 'are'}"
