"""One trace of what happened in several processes.

Law: every event is in it once, and after what caused it. Events are added in the order of their times, up to the instant
until which every process that answers has told what happened there.

Times are put in order by this process's clock, and shown as the masters' tables have them.

What processes tell is unpacked when somebody reads the trace: most of it nobody ever reads.
"""

from __future__ import annotations

import math
import threading
from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Any, Final

from agentflow._util.forks import free_in_children
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.remote.record_codec import count_records, unpack_records
from agentflow.runtime.trace import Trace

__all__ = ["MergedTrace"]

REMEMBERED: Final = 100_000
"""How many of the newest events and messages of a process can still be named as causes."""

PACKED_BYTES: Final = 64 << 20
"""How much of what nobody has read yet is kept; a busy cluster tells as much in some minutes."""

SAME_SECS: Final = 0.01
"""A smaller change of the difference between two clocks is an error of measurement."""


class MergedTrace:
    """Puts the traces of processes together.

    Parameters
    ----------
    limit : int
        How many of the newest events to keep.
    called_here : callable
        Gives the name that a node has in this process: others call it by its process too.
    """

    def __init__(self, limit: int, called_here: Callable[[NodeId], NodeId]) -> None:
        self._trace = Trace(limit)
        self._limit = limit
        self._called_here = called_here
        self._told: deque[tuple[str, int, bytes | list[Record], float]] = deque()
        """What processes told that is not unpacked yet, with the number of records and the skew of their times."""
        self._told_count = self._told_bytes = 0
        self._until = 0.0
        self._dates: list[tuple[float, float]] = []
        """From which time of this process the tables are how far ahead of it."""
        self._lock = free_in_children(threading.Lock())
        self._waiting: list[tuple[float, int, str, Record]] = []
        self._tie = self._messages = 0
        self._place: dict[tuple[str, int], int] = {}
        """The number here of an event of a process."""
        self._number: dict[tuple[NodeId, int], int] = {}
        """The number here of a message, by its sender and the number it had there."""
        self._sent: dict[int, tuple[int, int]] = {}
        """Where a message's sending stands, and its Lamport time, by the message's number here."""

    def add(self, process: str, records: bytes | list[Record], skew: float = 0.0) -> int:
        """Take the records, packed or not, of a process whose clock is `skew` ahead of this one's; return their number."""
        count = count_records(records) if isinstance(records, bytes) else len(records)
        with self._lock:
            self._told.append((process, count, records, skew))
            self._told_count += count
            self._told_bytes += _size(records)
            while self._told_count - self._told[0][1] > self._limit or (
                self._told_bytes > PACKED_BYTES and len(self._told) > 1
            ):
                _, gone, packed, _ = self._told.popleft()
                self._told_count -= gone
                self._told_bytes -= _size(packed)
        return count

    @property
    def ahead(self) -> float:
        """The time of the masters' tables minus that of this process."""
        return self._dates[-1][1] if self._dates else 0.0

    def date(self, since: float, ahead: float) -> None:
        """Take note that the masters' tables are `ahead` of this process's clock from an instant on."""
        if not self._dates:
            self._dates.append((-math.inf, ahead if abs(ahead) > SAME_SECS else 0.0))
        elif abs(ahead - self.ahead) > SAME_SECS:
            self._dates.append((max(since, self._dates[-1][0]), ahead))

    def complete(self, until: float) -> None:
        """Take note that everything up to this instant has been told."""
        self._until = until

    @property
    def trace(self) -> Trace:
        """What happened, as far as it is complete."""
        with self._lock:
            self._merge()
        return self._trace

    def _merge(self) -> None:
        while self._told:
            process, _, told, skew = self._told.popleft()
            for record in unpack_records(told) if isinstance(told, bytes) else told:
                self._tie += 1
                self._waiting.append((record.time - skew, self._tie, process, record))
        self._told_count = self._told_bytes = 0
        self._waiting.sort()
        count = 0
        for at, _, process, record in self._waiting:
            if at > self._until:
                break
            ahead = self._dates[bisect_right(self._dates, (at, math.inf)) - 1][1] if self._dates else 0.0
            self._append(process, record, at + ahead)
            count += 1
        del self._waiting[:count]
        for known in (self._place, self._number, self._sent):
            _trim(known)

    def _append(self, process: str, record: Record, time: float) -> None:
        name = self._called_here
        source, destination = name(record.source), name(record.destination)
        cause = self._place.get((process, record.cause), -1)
        message, seen = -1, 0
        if record.message >= 0:
            known = self._number.get((source, record.message))
            if known is None:
                self._messages += 1
                known = self._number[source, record.message] = self._messages
            message = known
            if record.kind == "send" and message in self._sent:
                # Whoever heard it has told of its sending already.
                self._place[process, record.seq] = self._sent[message][0]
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
        self._place[process, record.seq] = made.seq
        if record.kind == "send":
            self._sent[message] = (made.seq, made.lamport)


def _size(records: bytes | list[Record]) -> int:
    return len(records) if isinstance(records, bytes) else 0


def _trim(known: dict[Any, Any]) -> None:
    """Forget the oldest."""
    if len(known) > 2 * REMEMBERED:
        for key in list(islice(known, len(known) - REMEMBERED)):
            del known[key]
