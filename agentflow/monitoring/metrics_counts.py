"""Derives counters and histograms from trace records.

Each record is counted once and in order, so the counters never decrease when the trace drops old records.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from agentflow._util.durations import Durations
from agentflow.core.agents.dead_letters import Reason
from agentflow.core.control.commands import Completion, Report, Settlement
from agentflow.core.raft.events import CommitAdvanced, Role, RoleChanged
from agentflow.core.raft.messages import Write
from agentflow.core.record import NO_NEIGHBOUR, NO_SUCH_NODE, Record
from agentflow.ids import AttemptId, Index, NodeId
from agentflow.monitoring.metrics_catalogue import METRICS
from agentflow.monitoring.metrics_samples import Sample, sample_of
from agentflow.observe.status.message_labels import family_of
from agentflow.observe.tables.elections import candidacies

_DROPS: Final = frozenset({"down", NO_SUCH_NODE, "partition", "cut", "loss", NO_NEIGHBOUR})
"""The known reasons for dropping a message. A custom network's other reasons are counted as `other`."""

COMPLETED, FAILED = Settlement.COMPLETED, Settlement.FAILED
"""Module-level aliases: looking up a member on the enum class is slower than a function call."""

_DEAD: Final = frozenset(map(str, Reason))

_INITIAL: Final = {
    "master": (
        ("elections_total", "won"),
        ("elections_total", "lost"),
        ("disk_failures_total", ""),
        ("workers_lost_total", ""),
        ("stalled_seconds_total", ""),
    ),
    "worker": (("attempts_total", "completed"), ("attempts_total", "failed"), ("stalled_seconds_total", "")),
    "agent": tuple(("dead_letters_total", reason) for reason in sorted(_DEAD)),
}
"""The counters that start at 0 for a node of each role, as (metric, label value)."""


class TraceCounts:
    """Counters and histograms by node.

    Parameters
    ----------
    leading : iterable of str
        The nodes that are leaders at the first record.
    """

    def __init__(self, leading: Iterable[NodeId] = ()) -> None:
        self._counts: defaultdict[tuple[str, NodeId, str], float] = defaultdict(float)
        self._histograms: dict[tuple[str, NodeId], Durations] = {}
        self._leading = set(leading)
        self._writes: defaultdict[NodeId, dict[str, float]] = defaultdict(dict)
        """The start time of each write in progress."""
        self._appended: defaultdict[NodeId, deque[tuple[Index, float]]] = defaultdict(deque)
        """The last index and the time of each of a leader's writes that is not committed yet."""
        self._unreported: defaultdict[NodeId, set[AttemptId]] = defaultdict(set)
        """The finished attempts that no report has included yet. Reports are resent, and must count only once."""
        self._election: list[Record] = []
        """The records of elections that are still undecided."""
        self._readers: dict[str, Callable[[Record], None]] = {
            "send": self._sent,
            "drop": self._dropped,
            "persist": self._writing,
            "persisted": self._written,
            "persist_failed": self._write_failed,
            "commit": self._committed,
            "role": self._changed_role,
            "count": self._election.append,
            "lost": self._lost_worker,
            "finish": self._finished,
            "unwanted": self._unwanted,
            "stalled": self._stalled,
            "dead_letter": self._dead_letter,
            "crash": self._went_down,
            "stop": self._went_down,
            "remove": self._went_down,
        }

    def expect(self, node: NodeId, role: str) -> None:
        """Start a node's counters at 0, because Prometheus sees no increase in the first value of a series."""
        for metric, label in _INITIAL[role]:
            self._counts.setdefault((metric, node, label), 0.0)

    def feed(self, records: Iterable[Record]) -> None:
        """Count more records."""
        readers = self._readers
        for record in records:
            read = readers.get(record.kind)
            if read is not None:
                read(record)
        if self._election:
            self._decide()

    def samples(self) -> Iterator[Sample]:
        """Yield the current values."""
        for (metric, node, label), value in self._counts.items():
            yield Sample(metric, (node, label) if label else (node,), value)
        for (metric, node), histogram in self._histograms.items():
            yield sample_of(metric, (node,), histogram)

    def fold(self, named: Collection[NodeId], rest: NodeId) -> None:
        """Merge the values of all nodes that are not in `named`, including removed ones, into those of `rest`."""
        for key in [key for key in self._counts if key[1] not in named and key[1] != rest]:
            metric, _, label = key
            self._counts[metric, rest, label] += self._counts.pop(key)
        for at in [at for at in self._histograms if at[1] not in named and at[1] != rest]:
            self._histogram(at[0], rest).merge(self._histograms.pop(at))

    def _histogram(self, metric: str, node: NodeId) -> Durations:
        found = self._histograms.get((metric, node))
        if found is None:
            found = self._histograms[metric, node] = Durations(METRICS[metric].buckets)
        return found

    # --- messages -------------------------------------------------------------------------------------------

    def _sent(self, record: Record) -> None:
        self._counts["messages_total", record.node, family_of(record.type)] += 1
        if type(record.payload) is Report:
            self._reported(record.node, record.payload.completions)

    def _dropped(self, record: Record) -> None:
        if record.message < 0:
            return  # a stale event, not a message
        label = record.payload if record.payload in _DROPS else "other"
        self._counts["messages_dropped_total", record.source, label] += 1

    def _dead_letter(self, record: Record) -> None:
        reason = record.payload.get("reason") if isinstance(record.payload, dict) else None
        self._counts["dead_letters_total", record.node, reason if reason in _DEAD else "other"] += 1

    # --- work -----------------------------------------------------------------------------------------------

    def _finished(self, record: Record) -> None:
        self._unreported[record.node].update(record.payload)

    def _unwanted(self, record: Record) -> None:
        self._unreported[record.node].discard(record.payload)

    def _reported(self, node: NodeId, completions: Iterable[Completion]) -> None:
        unreported, durations, completed = (
            self._unreported[node],
            self._histogram("attempt_duration_seconds", node),
            0,
        )
        for each in completions:
            if each.attempt not in unreported:
                continue
            unreported.remove(each.attempt)
            if each.settlement is COMPLETED:
                completed += 1
            elif each.settlement is FAILED:
                self._counts["attempts_total", node, "lost inputs" if each.lost else "failed"] += 1
            else:
                continue  # it never began, or did not run to its end
            durations.add(each.finished - each.started)
        self._counts["attempts_total", node, "completed"] += completed

    def _lost_worker(self, record: Record) -> None:
        self._counts["workers_lost_total", record.node, ""] += 1

    # --- disks and commits ----------------------------------------------------------------------------------

    def _writing(self, record: Record) -> None:
        node, write = record.node, record.payload
        self._writes[node][record.type] = record.time
        if node in self._leading and type(write) is Write and write.entries:
            self._appended[node].append((write.entries[-1].index, record.time))

    def _written(self, record: Record) -> None:
        began = self._writes[record.node].pop(record.type, None)
        if began is not None:
            self._histogram("disk_write_duration_seconds", record.node).add(record.time - began)

    def _write_failed(self, record: Record) -> None:
        self._writes[record.node].pop(record.type, None)
        self._counts["disk_failures_total", record.node, ""] += 1

    def _committed(self, record: Record) -> None:
        if type(record.payload) is CommitAdvanced and record.node in self._leading:
            appended = self._appended[record.node]
            while appended and appended[0][0] <= record.payload.index:
                self._histogram("commit_duration_seconds", record.node).add(
                    record.time - appended.popleft()[1]
                )

    # --- elections ------------------------------------------------------------------------------------------

    def _changed_role(self, record: Record) -> None:
        if type(record.payload) is not RoleChanged:
            return
        self._election.append(record)
        if record.payload.role is Role.LEADER:
            self._leading.add(record.node)
        else:
            self._leading.discard(record.node)
            self._appended.pop(record.node, None)

    def _decide(self) -> None:
        """Count the elections that are decided, and keep the records of the others."""
        began: dict[NodeId, float] = {}
        for each in candidacies(self._election):
            if each.decided is None:
                began[each.candidate] = each.started
                continue
            self._counts["elections_total", each.candidate, each.outcome] += 1
            self._histogram("election_duration_seconds", each.candidate).add(each.decided - each.started)
        self._election[:] = [
            each for each in self._election if each.node in began and each.time >= began[each.node]
        ]

    # --- stalls and crashes -----------------------------------------------------------------------------

    def _stalled(self, record: Record) -> None:
        self._counts["stalled_seconds_total", record.node, ""] += record.payload

    def _went_down(self, record: Record) -> None:
        node = record.node
        self._leading.discard(node)
        for table in (self._writes, self._appended, self._unreported):
            table.pop(node, None)
        if record.kind == "crash":
            self._election.append(record)
