"""One node's copy of the replicated log, held in memory from the last compaction on.

Invariant: applied <= applying <= commit <= last. The commit index never decreases, and committed entries
are never replaced. An entry is truncated only if it conflicts with one of another term (Raft paper, 5.3).

Entries up to `stable` are on disk, and those up to `handed` are being written. A write that completes
after its entries were truncated must not count, so `stable_to` checks the term as well as the index. The
same index and term can reappear (the ABA problem), so its caller also checks that the node's term has not
changed.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from operator import attrgetter
from typing import Any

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


def entry_size(entry: Entry) -> int:
    """Return the approximate encoded size of an entry."""
    return len(entry.data) + ENTRY_OVERHEAD


def payload_size(entries: tuple[Entry, ...]) -> int:
    """Return the total bytes of data in these entries; a no-op has none."""
    return sum(map(len, map(_data_of, entries)))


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

    __slots__ = (
        "_applying",
        "_applying_bytes",
        "_applying_paused",
        "_entries",
        "applied",
        "applying",
        "base",
        "base_term",
        "commit",
        "events",
        "handed",
        "incoming",
        "incoming_handed",
        "last",
        "last_term",
        "max_applying_bytes",
        "snapshot",
        "stable",
    )

    def __init__(
        self, snapshot: Snapshot, entries: tuple[Entry, ...], max_applying_bytes: int | None = None
    ) -> None:
        self.snapshot = snapshot
        """The newest snapshot of this node's state, which is sent to followers that are far behind."""
        self.base: Index = snapshot.index
        """The index of the entry before the first one; its term is still known."""
        self.base_term: Term = snapshot.term
        self._entries = list(entries)
        self.last: Index = self.base + len(entries)
        self.last_term: Term = entries[-1].term if entries else self.base_term
        self.stable = self.handed = self.last
        self.commit = self.applying = self.applied = self.base
        self.incoming: Snapshot | None = None
        """A snapshot from the leader that is being installed."""
        self.incoming_handed = False
        self.max_applying_bytes = max_applying_bytes
        self._applying: deque[tuple[Index, int]] = deque()
        """The last index and the size of each batch that is being applied."""
        self._applying_bytes = 0
        self._applying_paused = False
        self.events: list[RaftEvent] = []

    @property
    def first(self) -> Index:
        """The index of the first entry, even if the log is empty."""
        return self.base + 1

    # --- reading ------------------------------------------------------------------------------------------

    def term(self, index: Index) -> Term | None:
        """Return the term of an entry, or None if it was compacted or does not exist."""
        position = index - self.base
        if position > 0:
            return self._entries[position - 1].term if index <= self.last else None
        return self.base_term if position == 0 else None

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
        found = self._entries[lo - base - 1 : hi - base - 1]
        if max_bytes is not None and len(found) > 1:
            size = 0
            for position, entry in enumerate(found):
                size += len(entry.data) + ENTRY_OVERHEAD
                if size > max_bytes and position:
                    return tuple(found[:position])
        return tuple(found)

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
        found = base + bisect_right(self._entries, term, hi=index - base, key=_term_of)
        if found > base:
            return found, self._entries[found - base - 1].term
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
            self.stable = self.handed = start - 1
        else:
            self.events.append(TailTruncated(start))
            self.handed = min(self.handed, start - 1)
        del self._entries[start - self.base - 1 :]

    def maybe_append(
        self, prev: Index, prev_term: Term, entries: tuple[Entry, ...], commit: Index
    ) -> Index | None:
        """Append the leader's entries if the log matches at `prev`. Return the last matching index, or None.

        The commit index advances to the leader's, but not past the last entry of this message: later
        entries may be from another leader.
        """
        if self.term(prev) != prev_term:
            return None
        agreed = prev + len(entries)
        if entries:
            if prev == self.last:
                self.append(entries)
            else:
                fresh = self._find_conflict(entries)
                if fresh is not None:
                    self.append(entries[fresh:] if fresh else entries)
        if commit > agreed:
            commit = agreed
        if commit > self.commit:
            self.commit = commit
        return agreed

    def _find_conflict(self, entries: tuple[Entry, ...]) -> int | None:
        """Return the position of the first entry that the log lacks or has with another term."""
        for position, entry in enumerate(entries):
            ours = self.term(entry.index)
            if ours != entry.term:
                if ours is not None:
                    self.events.append(ConflictFound(entry.index, ours, entry.term))
                return position
        return None

    # --- persisting ---------------------------------------------------------------------------------------

    def take_unhanded(self) -> tuple[Entry, ...]:
        """Return the entries that are not being written yet, and mark them as being written."""
        entries = tuple(self._entries[self.handed - self.base :])
        self.handed = self.last
        return entries

    def stable_to(self, index: Index, term: Term) -> None:
        """Mark the entries up to `index` as on disk, if the entry there still has this term."""
        if index <= self.stable or index > self.last:
            pending = self.incoming
            if pending is not None and pending.index == index:
                self.events.append(WriteOvertaken(index, term, "snapshot"))
            else:
                self.events.append(WriteOvertaken(index, term, "missing"))
            return
        ours = self.term(index)
        assert ours is not None
        if ours != term:
            self.events.append(WriteOvertaken(index, term, "mismatch", found=ours))
            return
        self.stable = index
        self.handed = max(self.handed, index)

    # --- committing and applying --------------------------------------------------------------------------

    def commit_to(self, index: Index) -> bool:
        """Advance the commit index, and return whether it changed."""
        if index <= self.commit:
            return False
        assert index <= self.last, f"commit {index} is beyond the last entry, {self.last}: was its disk lost?"
        self.commit = index
        return True

    def has_appliable(self, unstable: bool) -> bool:
        """Return whether `take_appliable` would return any entries."""
        limit = self.commit if unstable or self.commit <= self.stable else self.stable
        return self.applying < limit and not self._applying_paused and self.incoming is None

    def take_appliable(self, unstable: bool) -> tuple[Entry, ...]:
        """Return the next committed entries to apply, within the size limit.

        Parameters
        ----------
        unstable : bool
            Whether to include entries that are not yet on this node's disk. A quorum has stored them.
        """
        if not self.has_appliable(unstable):
            return ()
        limit = self.commit if unstable else min(self.commit, self.stable)
        quota = self.max_applying_bytes
        if quota is None:
            entries = self.entries(self.applying + 1, limit + 1)
            self.applying = limit
            return entries
        entries = self.entries(self.applying + 1, limit + 1, quota - self._applying_bytes)
        self.applying = entries[-1].index
        size = sum(map(entry_size, entries))
        self._applying.append((self.applying, size))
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
            applying = self._applying
            while applying and applying[0][0] <= index:
                self._applying_bytes -= applying.popleft()[1]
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
        self.stable = self.handed = self.commit = snapshot.index
        self.incoming, self.incoming_handed = snapshot, False

    def take_incoming(self) -> Snapshot | None:
        """Return the incoming snapshot, but only the first time."""
        if self.incoming is None or self.incoming_handed:
            return None
        self.incoming_handed = True
        return self.incoming

    def installed(self, index: Index) -> None:
        """Record that the snapshot at `index` has been stored and installed."""
        if self.incoming is not None and self.incoming.index == index:
            self.snapshot, self.incoming, self.incoming_handed = self.incoming, None, False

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
        clone._applying = self._applying.copy()
        clone.events = events
        return clone

    def state(self) -> tuple[Any, ...]:
        """Return the fields that determine equality."""
        return tuple(getattr(self, name) for name in RaftLog.__slots__ if name != "events")

    def check_invariants(self) -> None:
        """Assert the invariants of the log."""
        assert self.last == self.base + len(self._entries), "entries are contiguous"
        assert self.base <= self.commit <= self.last, "base <= commit <= last"
        assert self.applied <= self.applying or self.incoming is not None, "applied <= applying"
        assert self.applying <= self.commit, "applying <= commit"
        assert self.base <= self.stable <= self.handed <= self.last, "base <= stable <= handed <= last"
        tail = self._entries[-1] if self._entries else None
        assert tail is None or (tail.index, tail.term) == (self.last, self.last_term), (
            "last matches the entries"
        )
