"""Merges the traces of several processes into one.

Invariant: every event appears once, and after its cause. Events are appended in time order, up to the instant
that all responsive processes have reported.

Events are ordered by this process's clock and shown with the control plane's time. Records stay packed until
the trace is read, because most of them never are.
"""

from __future__ import annotations

import math
import threading
from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Any, Final

from agentflow._util.system.forks import free_in_children
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.remote.record_codec import count_records, unpack_records
from agentflow.runtime.trace import MIN_PAGE_RECORDS, Trace
from agentflow.runtime.trace_sizes import payload_bytes

MAX_CAUSES: Final = 100_000
"""How many recent events and messages can still be resolved as the cause of a later event."""

PACKED_BYTES: Final = 32 << 20
"""The limit on unread records. A busy cluster produces this much with some 50,000 tasks."""

CLOCK_NOISE_SECS: Final = 0.01
"""A smaller change in the offset between two clocks is treated as measurement error."""


class MergedTrace:
    """The combined trace of all processes of a cluster.

    Parameters
    ----------
    limit : int
        How many of the newest events to keep.
    local_name : callable
        Converts a node's id to the form used in this process, by removing this process's prefix.
    """

    def __init__(self, limit: int, local_name: Callable[[NodeId], NodeId]) -> None:
        self._trace = Trace(limit)
        self._limit = limit
        self._local_name = local_name
        self._packed: deque[tuple[str, int, bytes | list[Record], float, int]] = deque()
        """Batches that have not been unpacked: the process, the number of records, the records, clock skew and bytes."""
        self._packed_count = self._packed_bytes = 0
        self._until = 0.0
        self._offsets: list[tuple[float, float]] = []
        """Pairs of a local time and the control plane's offset from that time on."""
        self._lock = free_in_children(threading.Lock())
        self._waiting: list[tuple[float, int, str, Record]] = []
        self._tie = self._message_count = 0
        self._seqs: dict[tuple[str, int], int] = {}
        """The sequence number in the merged trace, by process and original sequence number."""
        self._message_ids: dict[tuple[NodeId, int], int] = {}
        """The message id in the merged trace, by sender and original id."""
        self._sent: dict[int, tuple[int, int]] = {}
        """The sequence number and Lamport time of each message's send event, by its id in the merged trace."""

    def add(self, process: str, records: bytes | list[Record], skew: float = 0.0) -> int:
        """Add packed or plain records from a process whose clock is `skew` ahead; return their number."""
        count = count_records(records) if isinstance(records, bytes) else len(records)
        size = len(records) if isinstance(records, bytes) else payload_bytes(records)
        if isinstance(records, list) and size > PACKED_BYTES // 2 and count > MIN_PAGE_RECORDS:
            # A batch is dropped as a whole, which would take the newest records too.
            half = count // 2
            return self.add(process, records[:half], skew) + self.add(process, records[half:], skew)
        with self._lock:
            self._packed.append((process, count, records, skew, size))
            self._packed_count += count
            self._packed_bytes += size
            while self._packed_count - self._packed[0][1] > self._limit or (
                self._packed_bytes > PACKED_BYTES and len(self._packed) > 1 and not self._trace.unread
            ):
                _, gone, _, _, size = self._packed.popleft()
                self._packed_count -= gone
                self._packed_bytes -= size
        return count

    @property
    def ahead(self) -> float:
        """The control plane's time minus this process's."""
        return self._offsets[-1][1] if self._offsets else 0.0

    def set_offset(self, since: float, ahead: float) -> None:
        """Record that the control plane's time is `ahead` of this process's clock from `since` on."""
        if not self._offsets:
            self._offsets.append((-math.inf, ahead if abs(ahead) > CLOCK_NOISE_SECS else 0.0))
        elif abs(ahead - self.ahead) > CLOCK_NOISE_SECS:
            self._offsets.append((max(since, self._offsets[-1][0]), ahead))

    def mark_complete(self, until: float) -> None:
        """Record that all events up to `until` have been reported."""
        self._until = until

    @property
    def trace(self) -> Trace:
        """The merged trace, up to the time at which it is complete."""
        with self._lock:
            self._merge()
        return self._trace

    def _merge(self) -> None:
        while self._packed:
            process, _, batch, skew, _ = self._packed.popleft()
            for record in unpack_records(batch) if isinstance(batch, bytes) else batch:
                self._tie += 1
                self._waiting.append((record.time - skew, self._tie, process, record))
        self._packed_count = self._packed_bytes = 0
        self._waiting.sort()
        count = 0
        for at, _, process, record in self._waiting:
            if at > self._until:
                break
            ahead = (
                self._offsets[bisect_right(self._offsets, (at, math.inf)) - 1][1] if self._offsets else 0.0
            )
            self._append(process, record, at + ahead)
            count += 1
        del self._waiting[:count]
        for known in (self._seqs, self._message_ids, self._sent):
            _trim(known)

    def _append(self, process: str, record: Record, time: float) -> None:
        name = self._local_name
        source, destination = name(record.source), name(record.destination)
        cause = self._seqs.get((process, record.cause), -1)
        message, seen = -1, 0
        if record.message >= 0:
            known = self._message_ids.get((source, record.message))
            if known is None:
                self._message_count += 1
                known = self._message_ids[source, record.message] = self._message_count
            message = known
            if record.kind == "send" and message in self._sent:
                # The receiver has already recorded the send event.
                self._seqs[process, record.seq] = self._sent[message][0]
                return
            if record.kind != "send":
                cause, seen = self._sent.get(message, (cause, 0))
        made = self._trace.append(
            time,
            name(record.node),
            record.kind,
            cause,
            message,
            source,
            destination,
            record.type,
            record.payload,
            seen,
        )
        self._seqs[process, record.seq] = made.seq
        if record.kind == "send":
            self._sent[message] = (made.seq, made.lamport)


def _trim(known: dict[Any, Any]) -> None:
    """Drop the oldest items once there are twice as many as needed."""
    if len(known) > 2 * MAX_CAUSES:
        for key in list(islice(known, len(known) - MAX_CAUSES)):
            del known[key]
