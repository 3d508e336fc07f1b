"""Reconstructs the state of all Raft masters from a trace: their logs, disks and roles, and the committed entries.

The views only follow the records and check nothing. If the start of the trace is missing, the earlier
state is treated as unknown, not as empty; see `NodeView.partial`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container
from typing import Any, NamedTuple

from agentflow.core.raft.events import (
    FOLLOWER,
    LEADER,
    CommitAdvanced,
    ConfigChanged,
    EntriesApplied,
    RoleChanged,
    SnapshotInstalled,
    Started,
    Voted,
)
from agentflow.core.raft.messages import ConfState, Entry, HardState, Message, RaftMessageType, Stored, Write
from agentflow.core.record import Record
from agentflow.ids import Index, NodeId, Term

PROMISES = frozenset({RaftMessageType.APP_RESP.value, RaftMessageType.VOTE_RESP.value})
"""The types of the messages that must be backed by the sender's disk: votes and acknowledgements."""

CONCLUDED = frozenset({"commit", "apply", "snapshot"})
"""The facts that `RaftView.conclude` handles."""


class Commitment:
    """A committed entry, with the first record that reported its commit."""

    __slots__ = ("index", "record", "term", "told_in")

    def __init__(self, index: Index, term: Term, told_in: Term, record: Record) -> None:
        self.index = index
        self.term = term
        self.told_in = told_in
        """The term of the reporting node: an upper bound on the term in which the entry was committed."""
        self.record = record


class RaftView:
    """The state of every master, and the entries that are known to be committed.

    `update` processes a record and classifies it as one of these facts: `start`, `down`, `persist`,
    `persisted`, `role`, `vote`, `commit`, `apply`, `snapshot`, `config`, `promise` (a vote or an
    acknowledgement is sent), `invoke`, `return`.

    Parameters
    ----------
    voters : tuple of str, optional
        The voting members, if the trace does not record them.
    """

    def __init__(self, voters: tuple[NodeId, ...] = ()) -> None:
        self.voters = voters
        self.begins: float | None = None
        """The time of the first record if older ones are missing; None for a complete trace."""
        self.begun = False
        """Whether the first record has been processed."""
        self.nodes: dict[NodeId, NodeView] = {}
        self.committed: dict[Index, Commitment] = {}
        self.commit: Commitment | None = None
        """The highest committed entry."""
        self.best_by_term: dict[Term, Commitment] = {}
        self.removed: list[Entry] = []
        """The entries that the latest write removed from its node's log."""
        self.last_before: Index = 0
        self.hard_before = HardState()
        """The node's hard state before that write; `last_before` is its last index."""
        self._on: dict[str, Callable[[Record], str | None]] = {
            "start": self._start,
            "restart": self._start,
            "started": self._started,
            "crash": self._down,
            "stop": self._down,
            "remove": self._down,
            "pause": self._pause,
            "resume": self._pause,
            "persist": self._persist,
            "persisted": self._persisted,
            "persist_failed": self._persist_failed,
            "role": self._role,
            "vote": self._vote,
            "commit": self._commit,
            "apply": self._apply,
            "snapshot": self._snapshot,
            "config": self._config,
            "send": self._send,
            "invoke": self._question,
            "return": self._answer,
            "answer": self._answer,
        }

    @property
    def relevant(self) -> Container[str]:
        """The kinds of record that can concern Raft. A `send` does only if its type is in `PROMISES`."""
        return self._on

    @property
    def blind(self) -> bool:
        """Whether the state of some master is unknown, because the start of the trace is missing."""
        if self.begins is None:
            return False
        members = {
            *self.voters,
            *(each for node in self.nodes.values() if node.conf for each in node.conf.voters),
        }
        unheard = not members or any(name not in self.nodes for name in members)
        return unheard or any(node.partial for node in self.nodes.values())

    def begin(self, record: Record) -> None:
        """Process the first record. Records are numbered from 0, so it shows whether any are missing."""
        if not self.begun:
            self.begun = True
            self.begins = record.time if record.seq > 0 else None

    def update(self, record: Record) -> str | None:
        """Process the next record; return its fact, or None if it does not concern Raft."""
        on = self._on.get(record.kind)
        return on(record) if on is not None else None

    def node(self, node_id: NodeId) -> NodeView:
        """Return the view of a master, creating it on first use."""
        found = self.nodes.get(node_id)
        if found is None:
            found = self.nodes[node_id] = NodeView(node_id, partial=self.begins is not None)
        return found

    def halves(self, node: NodeView) -> list[tuple[NodeId, ...]]:
        """Return the voter sets that each need a majority in this node's configuration: two during joint consensus."""
        conf = node.conf
        if conf is not None and conf.voters:
            return [conf.voters, conf.voters_outgoing] if conf.voters_outgoing else [conf.voters]
        return [self.voters or tuple(self.nodes)]

    def committed_before(self, term: Term) -> Commitment | None:
        """Return the highest entry known to be committed by leaders of earlier terms."""
        if self.commit is not None and self.commit.told_in < term:
            return self.commit
        earlier = (each for told_in, each in self.best_by_term.items() if told_in < term)
        return max(earlier, key=lambda each: each.index, default=None)

    def conclude(self, fact: str | None, record: Record) -> None:
        """Apply a commit, an apply or a snapshot.

        This runs after the checkers have compared it with the previous state.
        """
        if fact == "commit":
            self._commit_to(self.node(record.node), record)
        elif fact == "apply":
            node, entries = self.node(record.node), record.payload.entries
            if entries:
                node.applied = entries[-1].index
                node.fresh, node.state_told = False, True
                node.highest_applied = max(node.highest_applied, node.applied)
        elif fact == "snapshot":
            node, index = self.node(record.node), record.payload.index
            node.commit = max(node.commit, index)
            node.applied = index
            node.highest_applied = max(node.highest_applied, index)

    def _commit_to(self, node: NodeView, record: Record) -> None:
        index = record.payload.index
        if index > node.commit:
            node.commit = index
        told_in = max(node.hard.term, record.payload.term)
        node.commit_told = True
        known = self.commit.index if self.commit is not None else 0
        for each in range(max(known + 1, node.log.base), min(index, node.log.last) + 1):
            term = node.log.term(each)
            if term is not None:
                self.committed[each] = Commitment(each, term, told_in, record)
        latest = self.committed.get(index)
        if latest is not None and index > known:
            self.commit = latest
            best = self.best_by_term.get(told_in)
            if best is None or best.index < index:
                self.best_by_term[told_in] = latest

    # --- disks --------------------------------------------------------------------------------------------

    def _start(self, record: Record) -> str | None:
        if record.node in self.nodes and self.nodes[record.node].departed:
            # A new node reuses the name. The removed node's disk counted towards quorums until here.
            self.nodes[record.node] = NodeView(record.node)
        if isinstance(record.payload, Stored):
            self.node(record.node).restart_from(record.payload)
        elif record.node in self.nodes:
            self.nodes[record.node].restart()
        else:
            return None
        return "start"

    def _started(self, record: Record) -> str | None:
        if not isinstance(record.payload, Started):
            return None
        self.node(record.node).match_disk(record.payload)
        return "start"

    def _down(self, record: Record) -> str | None:
        node = self.nodes.get(record.node)
        if node is None:
            return None
        node.alive, node.paused, node.leading = False, False, None
        if record.kind == "remove":
            node.departed = True
        return "down"

    def _pause(self, record: Record) -> str | None:
        if record.node in self.nodes:
            self.nodes[record.node].paused = record.kind == "pause"
        return None

    def _persist(self, record: Record) -> str | None:
        write = record.payload
        if not isinstance(write, Write):
            return None
        node = self.node(record.node)
        node.has_run = True
        node.writes.append((record.type, write))
        self.last_before, self.hard_before = node.log.last, node.hard
        self.removed = node.log.write(write)
        if write.hard_state is not None:
            node.hard = write.hard_state
            if node.leading is not None and node.leading != node.hard.term:
                # A turn's writes are recorded before its notes, so the change of role is still to come.
                node.leading = None
        return "persist"

    def _persisted(self, record: Record) -> str | None:
        node = self.nodes.get(record.node)
        if node is None or not node.writes:
            return None
        if node.partial and all(number != record.type for number, _ in node.writes):
            # The write was started before the trace begins.
            return None
        while node.writes:
            number, write = node.writes.popleft()
            node.confirm(write)
            if number == record.type:
                break
        return "persisted"

    def _persist_failed(self, record: Record) -> str | None:
        node = self.nodes.get(record.node)
        if node is not None:
            node.failed.extend(each for each in node.writes if each[0] == record.type)
            node.writes = deque(each for each in node.writes if each[0] != record.type)
        return None

    # --- notes --------------------------------------------------------------------------------------------

    def _role(self, record: Record) -> str | None:
        payload = record.payload
        if not isinstance(payload, RoleChanged):
            return None
        node = self.node(record.node)
        node.role, node.role_record = payload.role, record
        node.leading = payload.term if payload.role is LEADER else None
        return "role"

    def _note(self, fact: str, record: Record) -> str:
        """Return `fact`, after creating the master's view if this is its first record."""
        self.node(record.node)
        return fact

    def _vote(self, record: Record) -> str | None:
        return self._note("vote", record) if isinstance(record.payload, Voted) else None

    def _commit(self, record: Record) -> str | None:
        return self._note("commit", record) if isinstance(record.payload, CommitAdvanced) else None

    def _send(self, record: Record) -> str | None:
        return "promise" if record.type in PROMISES and isinstance(record.payload, Message) else None

    def _question(self, record: Record) -> str:
        return "invoke"

    def _answer(self, record: Record) -> str:
        return "return"

    def _apply(self, record: Record) -> str | None:
        if not isinstance(record.payload, EntriesApplied):
            return None
        node, entries = self.node(record.node), record.payload.entries
        if entries and not (node.state_told and node.commit_told):
            # In a partial trace, this is the first evidence of its applied and commit indexes.
            if not node.state_told:
                node.applied = node.highest_applied = max(node.applied, entries[0].index - 1)
            if not node.commit_told:
                node.commit = max(node.commit, entries[-1].index)
        return "apply"

    def _snapshot(self, record: Record) -> str | None:
        return self._note("snapshot", record) if isinstance(record.payload, SnapshotInstalled) else None

    def _config(self, record: Record) -> str | None:
        payload: Any = record.payload
        if not isinstance(payload, ConfigChanged):
            return None
        node = self.node(record.node)
        node.conf = payload.conf
        if node.first_conf is None:
            node.first_conf = payload.conf
        return "config"


# --- one master ---------------------------------------------------------------------------------------------


class _FirstTurn(NamedTuple):
    """What a master's disk had confirmed when it restarted, and the writes that it has confirmed since."""

    durable: LogView
    durable_hard: HardState
    vote_told: bool
    writes: list[Write]


class NodeView:
    """The state of one master.

    `log` and `hard` include pending writes; `durable` and `durable_hard` hold what the disk has
    confirmed. A crash resets the former to the latter.
    """

    __slots__ = (
        "alive",
        "applied",
        "commit",
        "commit_told",
        "conf",
        "departed",
        "durable",
        "durable_hard",
        "failed",
        "first_conf",
        "first_turn",
        "fresh",
        "hard",
        "has_run",
        "highest_applied",
        "id",
        "leading",
        "log",
        "lost",
        "orphans",
        "partial",
        "paused",
        "role",
        "role_record",
        "state_told",
        "vote_told",
        "writes",
    )

    def __init__(self, node_id: NodeId, *, partial: bool = False) -> None:
        self.id = node_id
        self.partial = partial
        """Whether the master ran before the trace begins, and has not restarted since."""
        self.vote_told = not partial
        """Whether `durable_hard` is known exactly, including the vote."""
        self.commit_told = not partial
        """Whether `commit` is known exactly, and is not only a lower bound."""
        self.state_told = not partial
        """Whether `highest_applied` is known exactly."""
        self.alive = True
        self.paused = False
        self.has_run = False
        self.departed = False
        """Whether the master was removed together with its disk."""
        self.log = LogView(vague=partial, open=partial)
        self.durable = LogView(vague=partial, open=partial)
        self.hard = HardState()
        self.durable_hard = HardState()
        self.writes: deque[tuple[str, Write]] = deque()
        """The pending writes."""
        self.failed: deque[tuple[str, Write]] = deque()
        """Writes that failed since the last start. They may have reached the disk just before a power loss."""
        self.orphans: deque[tuple[str, Write]] = deque()
        """Writes that were pending at a crash. They may have reached the disk."""
        self.role = FOLLOWER
        self.role_record: Record | None = None
        self.leading: Term | None = None
        """The term in which it is leader, or None."""
        self.conf: ConfState | None = None
        self.first_conf: ConfState | None = None
        self.commit: Index = 0
        self.applied: Index = 0
        self.highest_applied: Index = 0
        self.fresh = True
        """Whether it has applied nothing since its last start."""
        self.first_turn: _FirstTurn | None = None
        """Set from a restart until `Started`."""
        self.lost: str = ""
        """A description of confirmed data that was missing from its disk at the last restart; empty if none was."""

    @property
    def is_serving(self) -> bool:
        """Whether it is up and not paused."""
        return self.alive and not self.paused

    def stores(self, index: Index, term: Term) -> bool:
        """Return whether its disk has confirmed this entry or a covering snapshot, or may have done so unseen."""
        disk = self.durable
        return index <= disk.base or disk.open or disk.term(index) == term

    def confirm(self, write: Write) -> None:
        """Record that its disk has confirmed a write."""
        self.durable.write(write)
        if write.hard_state is not None:
            self.durable_hard, self.vote_told = write.hard_state, True
        if self.first_turn is not None:
            self.first_turn.writes.append(write)

    def restart(self) -> None:
        """Restart from the state that the disk has confirmed."""
        self.alive, self.paused = True, False
        self.role, self.leading = FOLLOWER, None
        self.conf = self.first_conf
        self.lost = ""
        # Keep the older orphans: the node may have crashed again before it reported its disk.
        self.orphans += self.failed + self.writes
        self.writes, self.failed = deque(), deque()
        self.first_turn = _FirstTurn(self.durable.copy(), self.durable_hard, self.vote_told, [])
        self._reload()

    def restart_from(self, found: Stored) -> None:
        """Restart from the recorded content of the disk."""
        self.restart()
        self.lost = self._missing(found) if self.has_run else ""
        self.has_run = True
        self.partial, self.vote_told, self.commit_told = False, True, True
        snapshot = found.snapshot
        self.durable = LogView(snapshot.index, snapshot.term, found.entries)
        self.durable_hard = found.hard_state
        self.orphans.clear()
        if snapshot.conf.voters:
            self.conf = snapshot.conf
        self.first_turn = _FirstTurn(self.durable.copy(), self.durable_hard, self.vote_told, [])
        self._reload()

    def match_disk(self, told: Started) -> None:
        """Reconcile the state that a restarted node reports with the writes that it made before the crash.

        A write may have reached the disk without being confirmed. The node reports its state at the start, but only
        after its first turn, whose writes a disk in memory has already confirmed.
        """
        first_turn, self.first_turn, since = self.first_turn, None, list[Write]()
        if first_turn is not None:
            self.durable, self.durable_hard, self.vote_told, since = first_turn
        self._match(told)
        for write in since:
            self.confirm(write)
        if since:
            commit, applied = self.commit, self.applied
            self._reload()
            self.commit, self.applied = max(commit, self.commit), applied

    def _match(self, told: Started) -> None:
        found = (told.term, told.last_index, told.last_term)
        disk, hard = self.durable.copy(), self.durable_hard
        orphans, self.orphans = self.orphans, deque()
        blind = not self.vote_told or self.durable.open
        while (
            orphans
            and not blind
            and (found != _position(hard, disk) or told.commit > max(hard.commit, disk.base))
        ):
            _, write = orphans.popleft()
            disk.write(write)
            hard = write.hard_state or hard
        if found != _position(hard, disk):
            if self.has_run and not blind and (told.last_index or told.term):
                confirmed = _position(self.durable_hard, self.durable)
                self.lost = "it had confirmed term {}, entries to {} of term {}".format(*confirmed)
                self.lost += ", and holds term {}, entries to {} of term {}".format(*found)
                return
            # The disk predates the trace, or was replaced on purpose.
            disk = LogView(told.last_index, told.last_term, vague=told.last_index > 0)
            hard = HardState(told.term, None, told.commit)
            self.vote_told = told.term == 0
        self.has_run = True
        self.partial, self.commit_told = False, True
        self.durable, self.durable_hard = disk, hard
        self._reload()
        if self.log.vague:
            self.commit, self.applied = max(self.commit, told.commit), told.applied

    def _reload(self) -> None:
        self.log, self.hard = self.durable.copy(), self.durable_hard
        self.applied = 0 if self.log.vague else self.log.base
        self.commit = max(self.hard.commit, self.applied)
        self.fresh = True
        # The writes of a turn are recorded before its notes, so that of the first turn comes before `Started`.
        for _, write in self.writes:
            self.log.write(write)
            self.hard = write.hard_state or self.hard

    def _missing(self, found: Stored) -> str:
        """Describe the confirmed data that the disk has lost; return "" if it lost none."""
        disk, hard = self.durable, self.durable_hard
        if found == Stored():
            # The disk was wiped on purpose.
            return ""
        if found.hard_state.term < hard.term:
            return f"it had confirmed term {hard.term} and holds term {found.hard_state.term}"
        if found.hard_state.term == hard.term and hard.vote not in (None, found.hard_state.vote):
            return f"it had confirmed a vote for {hard.vote} in term {hard.term} and holds {found.hard_state.vote}"
        now = LogView(found.snapshot.index, found.snapshot.term, found.entries)
        if now.last < disk.last and found.hard_state.term == hard.term:
            return f"it had confirmed entries to {disk.last} and holds them to {now.last}"
        return ""


def _position(hard: HardState, log: LogView) -> tuple[Term, Index, Term | None]:
    return hard.term, log.last, log.term(log.last)


# --- one log ------------------------------------------------------------------------------------------------


class LogView:
    """A log, rebuilt from its writes: the entries after the snapshot at `base`.

    If the first writes are missing from the trace, the view holds no entry that the disk lacks, and ends
    no earlier.

    Parameters
    ----------
    base, base_term : int
        The index and term of the snapshot's last entry. The term is None if it is unknown.
    entries : tuple of Entry
        The entries after it.
    vague : bool
        Whether the part up to `base` is unknown, and may consist of entries instead of a snapshot.
    open : bool
        Whether no write has been seen, so that there may be unknown entries after `base` too.
    """

    __slots__ = ("base", "base_term", "entries", "open", "vague")

    def __init__(
        self,
        base: Index = 0,
        base_term: Term | None = 0,
        entries: tuple[Entry, ...] = (),
        *,
        vague: bool = False,
        open: bool = False,  # noqa: A002 - named after the attribute
    ) -> None:
        self.base = base
        self.base_term = base_term
        self.entries = list(entries)
        self.vague = vague
        self.open = open

    @property
    def last(self) -> Index:
        """The index of the last entry."""
        return self.base + len(self.entries)

    def term(self, index: Index) -> Term | None:
        """Return the term of an entry, or None if it is missing or compacted."""
        at = index - self.base
        if at <= 0:
            return self.base_term if at == 0 else None
        return self.entries[at - 1].term if at <= len(self.entries) else None

    def write(self, write: Write) -> list[Entry]:
        """Apply a write as the storage does, and return the entries that it removed or overwrote."""
        removed: list[Entry] = []
        if write.snapshot is not None:
            removed = self._install(write.snapshot.index, write.snapshot.term)
        if write.entries:
            if self.vague:
                removed += self._place(write.entries[0].index - 1)
            first = write.entries[0].index - self.base - 1
            # Skip the entries that the snapshot covers.
            entries = write.entries if first >= 0 else write.entries[-first:]
            first = max(first, 0)
            if first < len(self.entries):
                removed += self.entries[first:]
                del self.entries[first:]
            self.entries.extend(entries)
        if write.compact_to > self.base:
            term = self.term(write.compact_to)
            if term is not None:
                del self.entries[: write.compact_to - self.base]
                self.base, self.base_term, self.vague = write.compact_to, term, False
        return removed

    def _place(self, before: Index) -> list[Entry]:
        """Move `base` for a write that follows unknown entries, which must exist whatever they are."""
        removed: list[Entry] = []
        if before < self.base:
            removed, self.entries = self.entries, []
        if before < self.base or (self.open and before > self.base):
            self.base, self.base_term = before, None
        elif self.open:
            self.vague = False
        self.open = False
        return removed

    def _install(self, index: Index, term: Term) -> list[Entry]:
        if index <= self.base:
            if self.term(index) == term and not self.open:
                self.vague = False
            elif self.vague:
                # Whether the entries after it stay depends on one that was not seen.
                self.base, self.base_term, self.open = index, term, True
                self.entries.clear()
            return []
        if self.term(index) == term:
            del self.entries[: index - self.base]
            removed = []
        else:
            removed = [entry for entry in self.entries if entry.index > index]
            self.entries.clear()
        self.base, self.base_term = index, term
        self.vague = self.open
        return removed

    def copy(self) -> LogView:
        """Return an independent copy."""
        entries = tuple(self.entries)
        return LogView(self.base, self.base_term, entries, vague=self.vague, open=self.open)
