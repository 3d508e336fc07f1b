"""Checkers for Raft's guarantees to clients: durable acknowledgements, fresh reads, and liveness after faults.

These properties are checked only if the trace records the clients' operations or lasts long enough. If it
ends too early, the verdict is unknown.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable
from typing import Any

from agentflow.check.histories.history import field_of
from agentflow.check.masters.judge import Judge
from agentflow.check.masters.raft_view import NodeView, RaftView
from agentflow.core.raft.events import LEADER
from agentflow.core.record import Record
from agentflow.ids import Index, Term


class AcknowledgedKept(Judge):
    """A command that was acknowledged to a client is committed, and is never lost.

    Acknowledgements are `return` or `answer` records whose result has an index and a term, such as
    `Committed`. Report others with `acknowledge`.
    """

    promise = "no acknowledged command lost"
    facts = frozenset({"return", "role", "apply"})

    def __init__(self, view: RaftView | None = None) -> None:
        super().__init__(view)
        self._acknowledged: dict[Index, tuple[Term, Record]] = {}
        self._highest: Index = 0

    def acknowledge(self, index: Index, term: Term, record: Record) -> None:
        """Record that this entry was reported to a client as committed."""
        agreed = self.view.committed.get(index)
        unseen = agreed is None and self.view.begins is not None
        if not unseen and (agreed is None or agreed.term != term):
            who = (
                "nothing was committed" if agreed is None else f"an entry of term {agreed.term} is committed"
            )
            text = f"entry {index} of term {term} was acknowledged, where {who}"
            self.blame(text, record, agreed.record if agreed else None, index=index, term=term)
            return
        self._acknowledged[index] = term, record
        self._highest = max(self._highest, index)

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Record an acknowledgement, or check the acknowledged entries against a new leader's log or an apply."""
        if fact == "return":
            result = _result(record)
            index, term = field_of(result, "index"), field_of(result, "term")
            if isinstance(index, int) and isinstance(term, int):
                self.acknowledge(index, term, record)
            return
        assert node is not None
        if fact == "apply":
            for entry in record.payload.entries:
                acknowledged = self._acknowledged.get(entry.index)
                if acknowledged is not None and acknowledged[0] != entry.term:
                    text = f"entry {entry.index} of term {acknowledged[0]} was acknowledged, and {node.id} applied"
                    self.blame(
                        f"{text} one of term {entry.term} there", record, acknowledged[1], index=entry.index
                    )
                    return
        elif record.payload.role is LEADER and self._highest > node.log.base and not node.log.open:
            term, source = self._acknowledged[self._highest]
            if term < record.payload.term and node.log.term(self._highest) != term:
                text = f"{node.id} leads term {record.payload.term} without entry {self._highest} of term"
                self.blame(f"{text} {term}, which was acknowledged", record, source, index=self._highest)


class ReadsFresh(Judge):
    """A read reflects every entry that was committed before the read began.

    ReadIndex guarantees this, and so do lease reads while clock drift stays within its bound (thesis,
    section 6.4). Reads are `invoke` records of the functions `read` or `get`, and the `index` of their
    `return` is the applied index at which they were served. Reads without an index are left to the
    linearizability checker.
    """

    promise = "no stale read"
    facts = frozenset({"invoke", "return"})

    def __init__(self, view: RaftView | None = None) -> None:
        super().__init__(view)
        self._asked: dict[Hashable, tuple[Index, Record]] = {}

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Compare the index at which a read was served with the commit index when it began."""
        payload = record.payload
        process = field_of(payload, "process")
        question = (record.node if process is None else process, field_of(payload, "op"))
        if fact == "invoke":
            if field_of(payload, "function") in ("read", "get"):
                committed = self.view.commit
                self._asked[question] = (committed.index if committed else 0), record
            return
        asked = self._asked.pop(question, None)
        index = field_of(payload, "index")
        if asked is not None and isinstance(index, int) and index < asked[0]:
            self.blame(
                f"a read that began at commit index {asked[0]} was served at index {index}",
                record,
                asked[1],
                self.view.committed[asked[0]].record,
                index=index,
            )


class LivesAfterHealing(Judge):
    """Soon after all faults are healed, a leader commits an entry of its term and all followers catch up.

    This must hold at some time in the second half of the allowed period. It need not hold at the very
    end, because a lossy network can cause a brief election at any time.

    Parameters
    ----------
    view : RaftView, optional
        A shared view.
    healed : iterable of float
        The times at which all faults were healed. Pass only those that are followed by `within` seconds
        without a fault.
    within : float
        The allowed period, in seconds.
    """

    promise = "liveness after healing"
    facts = frozenset({"start", "down", "persisted", "role", "commit", "apply", "snapshot", "promise"})

    def __init__(
        self, view: RaftView | None = None, *, healed: Iterable[float] = (), within: float = 10.0
    ) -> None:
        super().__init__(view)
        self._due = sorted((at + within, at) for at in healed)
        self._goals: dict[float, Index] = {}
        self._recovered: set[float] = set()
        """The healing times from which the cluster has recovered, as of the last fact."""
        self._next = -math.inf
        """The earliest time at which `look` has work to do."""
        self.within = within

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Update the state of each recovery, and check the deadlines that have passed."""
        if record.time < self._next:
            return
        for end, at in [each for each in self._due if each[1] in self._recovered]:
            # Nothing changes between two facts.
            if record.time > at + self.within / 2:
                self._due.remove((end, at))
                self._goals.pop(at)
        for _, at in self._due:
            if at <= record.time and at not in self._goals:
                self._goals[at] = self._committed()
        while self._due and record.time > self._due[0][0]:
            self._check_deadline(record)
        self._recovered = {at for at, goal in self._goals.items() if not self._problem(goal)}
        self._next = record.time if self._goals else min((at for _, at in self._due), default=math.inf)

    def finish(self, now: float) -> Any:
        """Check the deadlines up to `now`. A later one is unknown, unless the cluster has already recovered."""
        last = Record(-1, now, "", "end")
        while self._due and now >= self._due[0][0] and not self.verdict.is_violated:
            self._check_deadline(last)
        if not self.verdict.is_violated:
            early = [at for _, at in self._due if at > now or self._problem(self._goals.get(at, 0))]
            if early:
                self.unknown(f"the trace ends at {now:g} s, less than {self.within:g} s after {early[0]:g} s")
        return super().finish(now)

    def _committed(self) -> Index:
        return self.view.commit.index if self.view.commit else 0

    def _check_deadline(self, record: Record) -> None:
        _, at = self._due.pop(0)
        problem = self._problem(self._goals.pop(at, self._committed()))
        begins = self.view.begins
        if problem and begins is not None and (at < begins or self.view.blind):
            text = (
                f"the trace begins at {begins:g} s, its oldest records are missing, and as far as it shows,"
            )
            self.unknown(f"{text} {self.within:g} s after everything was healed at {at:g} s {problem}")
        elif problem:
            text = f"{self.within:g} s after everything was healed at {at:g} s, {problem}"
            states = {name: _describe_node(node) for name, node in self.view.nodes.items()}
            roles = [node.role_record for node in self.view.nodes.values()]
            self.blame(text, record, *roles, healed=at, nodes=states)

    def _problem(self, goal: Index) -> str:
        """Describe why the cluster has not recovered; return "" if it has."""
        up = [node for node in self.view.nodes.values() if node.is_serving]
        leaders = [node for node in up if node.leading is not None]
        if not leaders:
            return "there is no leader: " + "; ".join(_describe_node(node) for node in up)
        leader = max(leaders, key=lambda node: node.leading or 0)
        last = leader.log.term(leader.commit)
        if last != leader.leading:
            return f"{leader.id} leads term {leader.leading} and has committed no entry of that term"
        members = {member for half in self.view.halves(leader) for member in half}
        for node in up:
            if node.id in members and node.commit < goal:
                return f"{node.id} has commit index {node.commit}, but entry {goal} was committed earlier"
        return ""


def _describe_node(node: NodeView) -> str:
    state = node.role.value if node.alive else "down"
    return f"{node.id} {state} in term {node.hard.term}, log to {node.log.last}, commit {node.commit}"


def _result(record: Record) -> Any:
    if record.kind == "answer":
        return record.payload
    return field_of(record.payload, "result")
