"""One node's copy of the replicated log, held in memory from the last compaction on.

Invariant: applied <= applying <= commit <= last. The commit index never decreases, and committed entries
are never replaced. An entry is truncated only if it conflicts with one of another term (Raft paper, 5.3).

Entries up to `stable` are on disk, and those up to `persisting` are being written. A write that completes
after its entries were truncated must not count, so `stable_to` checks the term as well as the index. The
same index and term can reappear (the ABA problem), so its caller also checks that the node's term has not
changed.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from dataclasses import dataclass, field
from operator import attrgetter

from agentflow.core.raft.events import (
    ConflictFound,
    RaftEvent,
    TailReplaced,
    TailTruncated,
    WriteOvertaken,
)
from agentflow.core.raft.messages import NORMAL, Entry, Snapshot
from agentflow.ids import Index, Term

ENTRY_OVERHEAD = 16
"""The bytes counted for an entry in addition to its data: index, term, kind and framing."""

_term_of, _data_of = attrgetter("term"), attrgetter("data")


def payload_size(entries: tuple[Entry, ...]) -> int:
    """Return the total bytes of data in these entries; a no-op has none."""
    return sum(map(len, map(_data_of, entries)))


@dataclass(slots=True, init=False, repr=False)
class RaftLog:
    """The entries, and the indexes up to which they are stable, committed and applied.

    Parameters
    ----------
    snapshot : Snapshot
        The snapshot that precedes the entries.
    entries : tuple of Entry
        The entries that are on disk.
    max_applying_bytes : int or None
        The maximum size of the entries that were taken for applying and are not yet reported as applied.
    """

    snapshot: Snapshot
    """The newest snapshot of this node's state, which is sent to followers that are far behind."""
    base: Index
    """The index of the entry before the first one. Its term, `base_term`, is still known."""
    base_term: Term
    last: Index
    last_term: Term
    stable: Index
    persisting: Index
    commit: Index
    applying: Index
    """The last entry that the caller was given to apply. `applied` is the last one that it has reported."""
    applied: Index
    incoming: Snapshot | None
    """A snapshot from the leader that is being installed."""
    is_persisting_incoming: bool
    max_applying_bytes: int | None
    events: list[RaftEvent] = field(compare=False)
    _entries: list[Entry]
    _applying_batches: deque[tuple[Index, int]]
    """The last index and the size of each batch that is being applied."""
    _applying_bytes: int
    _applying_paused: bool

    def __init__(
        self, snapshot: Snapshot, entries: tuple[Entry, ...], max_applying_bytes: int | None = None
    ) -> None:
        self.snapshot = snapshot
        self.base, self.base_term = snapshot.index, snapshot.term
        self.last = self.base + len(entries)
        self.last_term = entries[-1].term if entries else self.base_term
        self.stable = self.persisting = self.last
        self.commit = self.applying = self.applied = self.base
        self.incoming = None
        self.is_persisting_incoming = False
        self.max_applying_bytes = max_applying_bytes
        self.events = []
        self._entries = list(entries)
        self._applying_batches = deque()
        self._applying_bytes = 0
        self._applying_paused = False

    @property
    def first(self) -> Index:
        """The index of the first entry, even if the log is empty."""
        return self.base + 1

    # --- reading ------------------------------------------------------------------------------------------

    def term(self, index: Index) -> Term | None:
        """Return the term of an entry, or None if it was compacted or does not exist."""
        if self.base < index <= self.last:
            return self._entries[index - self.base - 1].term
        return self.base_term if index == self.base else None

    def entries(self, lo: Index, hi: Index | None = None, max_bytes: int | None = None) -> tuple[Entry, ...]:
        """Return the entries from `lo` up to but not including `hi`.

        Parameters
        ----------
        lo, hi : int
            The range; by default `hi` is the end of the log.
        max_bytes : int or None
            A limit on the total size. The first entry is returned even if it exceeds the limit.
        """
        if hi is None:
            hi = self.last + 1
        base = self.base
        assert base < lo <= hi <= self.last + 1, f"[{lo}, {hi}) is not within [{base + 1}, {self.last + 1})"
        entries = self._entries[lo - base - 1 : hi - base - 1]
        if max_bytes is not None and len(entries) > 1:
            size = 0
            for position, entry in enumerate(entries):
                size += len(entry.data) + ENTRY_OVERHEAD
                if size > max_bytes and position > 0:
                    return tuple(entries[:position])
        return tuple(entries)

    def is_up_to_date(self, index: Index, term: Term) -> bool:
        """Return whether a log with this last entry is at least as up-to-date as ours (Raft paper, 5.4.1)."""
        return term > self.last_term or (term == self.last_term and index >= self.last)

    def matches(self, index: Index, term: Term) -> bool:
        """Return whether the entry at `index` has this term."""
        return self.term(index) == term

    def conflict_by_term(self, index: Index, term: Term) -> tuple[Index, Term]:
        """Return the last entry that could match another log, which has `term` at `index`.

        That is the highest index up to `index` whose term is not above `term`. Terms never decrease
        within a log, so the entries after it cannot match. The returned term is 0 if it is unknown.
        """
        base = self.base
        if index > self.last or index < base:
            return index, 0
        candidate = base + bisect_right(self._entries, term, hi=index - base, key=_term_of)
        if candidate > base:
            return candidate, self._entries[candidate - base - 1].term
        if self.base_term <= term:
            return base, self.base_term
        return base - 1, 0

    def has_unapplied_change(self) -> bool:
        """Return whether a committed membership change has not been applied yet."""
        applied, commit = self.applied, self.commit
        if applied >= commit or self.incoming is not None:
            return False
        start = max(applied - self.base, 0)
        return any(entry.kind is not NORMAL for entry in self._entries[start : commit - self.base])

    # --- appending ----------------------------------------------------------------------------------------

    def append(self, entries: tuple[Entry, ...]) -> None:
        """Append entries, replacing any existing ones from the first one's index on."""
        if not entries:
            return
        start = entries[0].index
        assert start > self.commit, f"entry {start} is committed (up to {self.commit}) and cannot be replaced"
        if start != self.last + 1:
            self._truncate(start)
        self._entries.extend(entries)
        self.last = entries[-1].index
        self.last_term = entries[-1].term

    def _truncate(self, start: Index) -> None:
        if start <= self.stable + 1:
            self.events.append(TailReplaced(start))
            self.stable = self.persisting = start - 1
        else:
            self.events.append(TailTruncated(start))
            self.persisting = min(self.persisting, start - 1)
        del self._entries[start - self.base - 1 :]

    def maybe_append(
        self, prev_index: Index, prev_term: Term, entries: tuple[Entry, ...], commit: Index
    ) -> Index | None:
        """Append the leader's entries if the log matches at `prev_index`. Return the last matching index, or None.

        The commit index advances to the leader's, but not past the last entry of this message: later
        entries may be from another leader (Raft paper, figure 2).
        """
        if self.term(prev_index) != prev_term:
            return None
        last_match = prev_index + len(entries)
        if entries:
            if prev_index == self.last:
                self.append(entries)
            else:
                # A delayed message must not truncate the matching entries that arrived after it.
                first_new = self._find_conflict(entries)
                if first_new is not None:
                    self.append(entries[first_new:])
        if commit > last_match:
            commit = last_match
        if commit > self.commit:
            self.commit = commit
        return last_match

    def _find_conflict(self, entries: tuple[Entry, ...]) -> int | None:
        """Return the position of the first entry that the log lacks or has with another term."""
        for position, entry in enumerate(entries):
            stored_term = self.term(entry.index)
            if stored_term != entry.term:
                if stored_term is not None:
                    self.events.append(ConflictFound(entry.index, stored_term, entry.term))
                return position
        return None

    # --- persisting ---------------------------------------------------------------------------------------

    def take_to_persist(self) -> tuple[Entry, ...]:
        """Return the entries that are not being written yet, and mark them as being written."""
        entries = tuple(self._entries[self.persisting - self.base :])
        self.persisting = self.last
        return entries

    def stable_to(self, index: Index, term: Term) -> None:
        """Mark the entries up to `index` as on disk, if the entry there still has this term."""
        if index <= self.stable or index > self.last:
            incoming = self.incoming
            if incoming is not None and incoming.index == index:
                self.events.append(WriteOvertaken(index, term, "snapshot"))
            else:
                self.events.append(WriteOvertaken(index, term, "missing"))
            return
        stored_term = self.term(index)
        assert stored_term is not None
        if stored_term != term:
            self.events.append(WriteOvertaken(index, term, "mismatch", found=stored_term))
            return
        self.stable = index
        self.persisting = max(self.persisting, index)

    # --- committing and applying --------------------------------------------------------------------------

    def commit_to(self, index: Index) -> bool:
        """Advance the commit index, and return whether it changed."""
        if index <= self.commit:
            return False
        assert index <= self.last, f"commit {index} is beyond the last entry, {self.last}: was its disk lost?"
        self.commit = index
        return True

    def has_appliable(self, allow_unstable: bool) -> bool:
        """Return whether `take_appliable` would return any entries."""
        if self._applying_paused or self.incoming is not None:
            return False
        return self.applying < self.commit and (allow_unstable or self.applying < self.stable)

    def take_appliable(self, allow_unstable: bool) -> tuple[Entry, ...]:
        """Return the next committed entries to apply, within the size limit.

        Parameters
        ----------
        allow_unstable : bool
            Whether to include entries that are not yet on this node's disk. A quorum has stored them.
        """
        if not self.has_appliable(allow_unstable):
            return ()
        limit = self.commit if allow_unstable else min(self.commit, self.stable)
        quota = self.max_applying_bytes
        if quota is None:
            entries = self.entries(self.applying + 1, limit + 1)
            self.applying = limit
            return entries
        entries = self.entries(self.applying + 1, limit + 1, quota - self._applying_bytes)
        self.applying = entries[-1].index
        size = payload_size(entries) + ENTRY_OVERHEAD * len(entries)
        self._applying_batches.append((self.applying, size))
        self._applying_bytes += size
        # Also pause if the next entry did not fit, until the applied index advances.
        self._applying_paused = self._applying_bytes >= quota or self.applying < limit
        return entries

    def applied_to(self, index: Index) -> None:
        """Record that all entries up to `index` have been applied."""
        assert self.applied <= index <= self.commit, (
            f"applied {index} is not between {self.applied} and {self.commit}"
        )
        quota = self.max_applying_bytes
        if quota is not None:
            batches = self._applying_batches
            while batches and batches[0][0] <= index:
                self._applying_bytes -= batches.popleft()[1]
            self._applying_paused = self._applying_bytes >= quota
        self.applied = index
        if self.applying < index:
            self.applying = index

    # --- snapshots ----------------------------------------------------------------------------------------

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the log with a snapshot from the leader, which still has to be stored and installed."""
        self._entries.clear()
        self.base = self.last = snapshot.index
        self.base_term = self.last_term = snapshot.term
        self.stable = self.persisting = self.commit = snapshot.index
        self.incoming, self.is_persisting_incoming = snapshot, False

    def take_incoming(self) -> Snapshot | None:
        """Return the incoming snapshot, but only the first time."""
        if self.incoming is None or self.is_persisting_incoming:
            return None
        self.is_persisting_incoming = True
        return self.incoming

    def installed(self, index: Index) -> None:
        """Record that the snapshot at `index` has been stored and installed."""
        if self.incoming is not None and self.incoming.index == index:
            self.snapshot, self.incoming, self.is_persisting_incoming = self.incoming, None, False

    def compact(self, index: Index) -> None:
        """Drop the entries up to `index` that are on disk, keeping the term of the last one."""
        assert index <= self.applied, f"entry {index} was not applied yet (up to {self.applied})"
        index = min(index, self.stable)
        if index <= self.base:
            return
        term = self.term(index)
        assert term is not None
        del self._entries[: index - self.base]
        self.base, self.base_term = index, term

    # --- copying and checking -----------------------------------------------------------------------------

    def copy(self, events: list[RaftEvent]) -> RaftLog:
        """Return an independent copy that appends its events to `events`. The immutable entries are shared."""
        clone = RaftLog.__new__(RaftLog)
        for name in RaftLog.__slots__:
            setattr(clone, name, getattr(self, name))
        clone._entries = self._entries.copy()
        clone._applying_batches = self._applying_batches.copy()
        clone.events = events
        return clone

    def check_invariants(self) -> None:
        """Assert the invariants of the log."""
        assert self.last == self.base + len(self._entries), "entries are contiguous"
        assert self.base <= self.commit <= self.last, "base <= commit <= last"
        assert self.applied <= self.applying or self.incoming is not None, "applied <= applying"
        assert self.applying <= self.commit, "applying <= commit"
        assert self.base <= self.stable <= self.persisting <= self.last, "entries are stored in order"
        if self._entries:
            tail = self._entries[-1]
            assert (tail.index, tail.term) == (self.last, self.last_term), "last matches the entries"
