"""Checkers for the safety properties of Raft (Raft paper, figure 3; thesis, sections 3.6 and 3.8).

No checker reports a violation on a correct run, whatever crashes, partitions and disk faults occur, as
long as disks keep the writes that they confirmed. Each takes time linear in the length of the trace.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from itertools import pairwise

from agentflow.check.masters.judge import Judge
from agentflow.check.masters.raft_view import NodeView, RaftView
from agentflow.core.raft.events import LEADER
from agentflow.core.raft.messages import Entry, RaftMessageType, Stored
from agentflow.core.record import Record
from agentflow.ids import Index, NodeId, Term


class ElectionSafety(Judge):
    """At most one leader is elected in a term."""

    promise = "election safety"
    facts = frozenset({"role"})

    def __init__(self, view: RaftView | None = None) -> None:
        super().__init__(view)
        self._leaders: dict[Term, Record] = {}

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Compare a new leader with the one known for its term."""
        if record.payload.role is not LEADER:
            return
        term = record.payload.term
        other = self._leaders.setdefault(term, record)
        if other.node != record.node:
            self.blame(f"{other.node} and {record.node} both lead term {term}", record, other, term=term)


class LeaderAppendOnly(Judge):
    """A leader never overwrites or deletes entries in its log; it only appends."""

    promise = "leader append-only"
    facts = frozenset({"persist"})

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Check that a leader's write left its existing entries unchanged."""
        assert node is not None
        if node.leading is None:
            return
        for gone in self.view.removed:
            at = gone.index - node.log.base - 1
            if at < 0:
                continue
            now = node.log.entries[at] if at < len(node.log.entries) else None
            if now != gone:
                what = "deleted" if now is None else f"replaced by one of term {now.term}"
                self.blame(
                    f"{node.id} leads term {node.leading}, and its entry {gone.index} of term {gone.term} "
                    f"was {what}",
                    record,
                    node.role_record,
                    index=gone.index,
                    term=node.leading,
                )
                return


class LogMatching(Judge):
    """If two logs contain an entry with the same index and term, they are identical up to that index.

    By induction, it is enough to check that such entries are equal and follow entries of the same term.
    """

    promise = "log matching"
    facts = frozenset({"persist", "start"})

    def __init__(self, view: RaftView | None = None) -> None:
        super().__init__(view)
        self._known: dict[tuple[Index, Term], tuple[Entry, Term | None, Record]] = {}

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Compare the entries of a write, or on the disk of a starting node, with those seen before."""
        assert node is not None
        payload = record.payload
        if fact == "persist":
            entries: tuple[Entry, ...] = payload.entries
            if (
                entries
                and entries[0].index > self.view.last_before + 1
                and entries[0].index > node.log.base + 1
            ):
                gap = f"its log ended at {self.view.last_before}, and its next entry is {entries[0].index}"
                self.blame(f"{node.id} left a gap: {gap}", record, index=entries[0].index)
                return
        else:
            entries = payload.entries if isinstance(payload, Stored) else ()
        before = node.log.term(entries[0].index - 1) if entries else None
        for entry in entries:
            self._compare(entry, before, record)
            before = entry.term

    def _compare(self, entry: Entry, before: Term | None, record: Record) -> None:
        index, term = entry.index, entry.term
        known, known_before, source = self._known.setdefault((index, term), (entry, before, record))
        if known is not entry and (known.data != entry.data or known.kind != entry.kind):
            self.blame(
                f"{source.node} and {record.node} hold different entries {index} of term {term}",
                record,
                source,
                index=index,
                term=term,
            )
        elif known_before is None:
            self._known[index, term] = entry, before, record
        elif before is not None and before != known_before:
            self.blame(
                f"{source.node} and {record.node} hold entry {index} of term {term}, but before it "
                f"{source.node} has one of term {known_before} and {record.node} one of term {before}",
                record,
                source,
                index=index - 1,
                term=term,
            )


class LeaderCompleteness(Judge):
    """An entry that is committed in a term is in the logs of the leaders of all later terms."""

    promise = "leader completeness"
    facts = frozenset({"role"})

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Look up the highest committed entry in a new leader's log; log matching covers the rest."""
        assert node is not None
        if record.payload.role is not LEADER:
            return
        term = record.payload.term
        needed = self.view.committed_before(term)
        if needed is None or needed.index <= node.log.base or node.log.open:
            return
        found = node.log.term(needed.index)
        if found != needed.term:
            has = f"ends at {node.log.last}" if found is None else f"has one of term {found} there"
            self.blame(
                f"{node.id} leads term {term} without entry {needed.index} of term {needed.term}, committed "
                f"on {needed.record.node} before: its log {has}",
                record,
                needed.record,
                index=needed.index,
                term=term,
            )


class StateMachineSafety(Judge):
    """No two nodes apply different commands at the same index, and each node applies them in order.

    An entry is applied only after it is committed, and is never skipped or undone.
    """

    promise = "state machine safety"
    facts = frozenset({"apply", "snapshot"})

    def __init__(self, view: RaftView | None = None) -> None:
        super().__init__(view)
        self._applied: dict[Index, tuple[Entry, Record]] = {}

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Compare applied entries with those that other nodes applied, and with the committed ones."""
        assert node is not None
        if fact == "snapshot":
            index = record.payload.index
            if index < node.applied:
                text = f"{node.id} had applied {node.applied} and went back to a snapshot at {index}"
                self.blame(text, record, index=index)
            return
        entries = record.payload.entries
        # A durable state machine may resume after a restart where it stopped.
        if entries and entries[0].index > (node.highest_applied if node.fresh else node.applied) + 1:
            text = f"{node.id} applied {entries[0].index} after {node.applied}"
            self.blame(text, record, index=entries[0].index)
        for entry in entries:
            known, source = self._applied.setdefault(entry.index, (entry, record))
            agreed = self.view.committed.get(entry.index)
            if known is not entry and known != entry:
                text = f"{source.node} and {node.id} applied different commands at {entry.index}"
                self.blame(
                    f"{text}, of terms {known.term} and {entry.term}", record, source, index=entry.index
                )
            elif entry.index > node.commit:
                text = f"{node.id} applied {entry.index} but its commit index is only {node.commit}"
                self.blame(text, record, index=entry.index)
            elif agreed is not None and agreed.term != entry.term:
                text = f"{node.id} applied an entry of term {entry.term} at {entry.index}, where one of term"
                self.blame(f"{text} {agreed.term} is committed", record, agreed.record, index=entry.index)
            else:
                continue
            return


class AppliedOnce(Judge):
    """No node applies a command twice between two restarts.

    Parameters
    ----------
    view : RaftView, optional
        A shared view.
    effects : callable, optional
        For state machines that deduplicate retries: returns the ids of the commands that took effect in a
        record, so that a command that takes effect at two indexes is detected.
    """

    promise = "no command applied twice"
    facts = frozenset({"apply", "start"})

    def __init__(
        self,
        view: RaftView | None = None,
        effects: Callable[[Record], Iterable[Hashable]] | None = None,
    ) -> None:
        super().__init__(view)
        self._effects = effects
        self._done: dict[NodeId, dict[Hashable, Record]] = {}

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Compare applied entries with those that the node has applied since its last start."""
        assert node is not None
        if fact == "start":
            self._done.pop(node.id, None)
            return
        entries = record.payload.entries
        if entries and entries[0].index <= node.applied:
            text = f"{node.id} applied {entries[0].index} again, after {node.applied}"
            self.blame(text, record, index=entries[0].index)
            return
        for before, after in pairwise(entries):
            if after.index != before.index + 1:
                text = f"{node.id} applied {after.index} right after {before.index}"
                self.blame(text, record, index=after.index)
                return
        if self._effects is None:
            return
        done = self._done.setdefault(node.id, {})
        for command in self._effects(record):
            other = done.setdefault(command, record)
            if other is not record:
                self.blame(
                    f"command {command} took effect twice on {node.id}", record, other, command=command
                )
                return


class CommitMonotone(Judge):
    """A node's commit index never decreases, and never exceeds the end of its log."""

    promise = "commit monotone"
    facts = frozenset({"commit", "persist"})

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Compare a commit index with the node's last one and with its log."""
        assert node is not None
        if fact == "persist":
            hard = record.payload.hard_state
            before = self.view.hard_before.commit
            if hard is not None and hard.commit < before:
                text = f"{node.id} stores commit index {hard.commit} after {before}"
                self.blame(text, record, index=hard.commit)
            return
        index = record.payload.index
        if index < node.commit:
            self.blame(f"{node.id} went from commit index {node.commit} to {index}", record, index=index)
        elif index > node.log.last and not node.log.open:
            text = f"{node.id} went to commit index {index}, but its log ends at {node.log.last}"
            self.blame(text, record, index=index)


class CommitStored(Judge):
    """A committed entry is on the disks of a majority; during a membership change, of both majorities."""

    promise = "commit stored by a quorum"
    facts = frozenset({"commit"})

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Count the disks that hold a newly committed entry, or compare a known one with its first commit."""
        assert node is not None
        view, index = self.view, record.payload.index
        term = node.log.term(index)
        if term is None:
            return
        agreed = view.committed.get(index)
        if agreed is not None:
            if agreed.term != term:
                text = f"{node.id} committed entry {index} of term {term}, but {agreed.record.node} committed"
                self.blame(f"{text} one of term {agreed.term}", record, agreed.record, index=index)
            return
        if view.commit is not None and index <= view.commit.index:
            return
        if node.conf is None and view.begins is not None:
            # The voters may have changed before the trace begins.
            return
        unheard = view.begins is not None
        for voters in view.halves(node):
            disks = {each: view.nodes.get(each) for each in voters}
            having = [
                each
                for each, disk in disks.items()
                if (unheard if disk is None else disk.stores(index, term))
            ]
            if 2 * len(having) <= len(voters):
                self.blame(
                    f"{node.id} committed {index} of term {term}, which is on the disks of "
                    f"{', '.join(having) or 'no node'} and not of a majority of {', '.join(voters)}",
                    record,
                    index=index,
                    term=term,
                    having=tuple(having),
                )
                return


# --- durability (Raft thesis, section 3.8) ------------------------------------------------------------------

APP_RESP, VOTE_RESP = RaftMessageType.APP_RESP.value, RaftMessageType.VOTE_RESP.value


class OneVote(Judge):
    """A node votes for at most one candidate in a term, even across crashes, and its term never decreases.

    A crash may erase a vote that was neither persisted nor sent.
    """

    promise = "one vote per term"
    facts = frozenset({"start", "down", "persist", "persisted", "vote", "promise"})

    def __init__(self, view: RaftView | None = None) -> None:
        super().__init__(view)
        self._durable: dict[tuple[NodeId, Term], tuple[NodeId, Record]] = {}
        self._tentative: dict[NodeId, dict[Term, tuple[NodeId, Record]]] = {}

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Compare a vote that was granted, persisted or sent with the node's other votes in that term."""
        if node is None:
            return
        payload = record.payload
        if fact == "vote":
            if payload.granted and not payload.pre_vote:
                self._add_tentative(record, payload.term, payload.candidate)
        elif fact == "persist":
            hard, before = payload.hard_state, self.view.hard_before.term
            if hard is not None and hard.term < before:
                text = f"{node.id} stores term {hard.term} after term {before}"
                self.blame(text, record, term=hard.term)
            elif hard is not None:
                self._add_tentative(record, hard.term, hard.vote)
        elif fact == "promise":
            if record.type == VOTE_RESP and not payload.reject:
                self._add_durable(record, payload.term, payload.to)
        elif fact == "down":
            if record.kind == "remove":
                self._tentative.pop(node.id, None)
                self._durable = {key: vote for key, vote in self._durable.items() if key[0] != node.id}
        else:
            if fact == "start":
                self._tentative.pop(node.id, None)
            self._add_durable(record, node.durable_hard.term, node.durable_hard.vote)

    def _add_tentative(self, record: Record, term: Term, candidate: NodeId | None) -> None:
        """Record a vote that a crash may still erase."""
        if candidate is None:
            return
        mine = self._tentative.setdefault(record.node, {})
        for other, source in (
            mine.setdefault(term, (candidate, record)),
            self._durable.get((record.node, term)) or (candidate, record),
        ):
            self._compare(record, term, candidate, other, source)

    def _add_durable(self, record: Record, term: Term, candidate: NodeId | None) -> None:
        """Record a vote that must survive a crash."""
        if candidate is not None:
            other, source = self._durable.setdefault((record.node, term), (candidate, record))
            self._compare(record, term, candidate, other, source)

    def _compare(self, record: Record, term: Term, candidate: NodeId, other: NodeId, source: Record) -> None:
        if other != candidate:
            text = f"{record.node} voted for {other} and for {candidate} in term {term}"
            self.blame(text, record, source, term=term)


class PersistBeforeSpeaking(Judge):
    """A node persists a vote or an entry before it sends the response that confirms it."""

    promise = "persist before you speak"
    facts = frozenset({"promise"})

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Compare a vote or an acknowledgement with the sender's disk at the time of sending."""
        kind, message = record.type, record.payload
        if node is None or not node.vote_told:
            return
        if message.reject or message.term < node.durable_hard.term:
            return
        hard, disk = node.durable_hard, node.durable
        if message.term > hard.term:
            action = f"in term {message.term} while its disk holds term {hard.term}"
        elif kind == VOTE_RESP and hard.vote != message.to:
            action = f"its vote in term {message.term} while its disk holds a vote for {hard.vote}"
        elif kind == APP_RESP and message.index > disk.last and not disk.open:
            action = f"entries to {message.index} while its disk holds them to {disk.last}"
        else:
            return
        word = "granted" if kind == VOTE_RESP else "acknowledged"
        self.blame(f"{node.id} {word} {message.to} {action}", record, term=message.term)


class DiskKeeps(Judge):
    """A restarted node finds all writes that its disk had confirmed."""

    promise = "disks keep what they confirmed"
    facts = frozenset({"start"})

    def look(self, fact: str, record: Record, node: NodeView | None) -> None:
        """Check that a starting node has lost no confirmed write."""
        assert node is not None
        if node.lost:
            self.blame(f"the disk of {node.id} has lost confirmed data: {node.lost}", record)
