"""Stores a node's trace in encoded form for the clients that request it.

Each record is encoded once, however many clients ask. Memory is bounded both in records and in bytes,
whatever the size of the cluster's commands and tables.
"""

from __future__ import annotations

from collections import deque
from itertools import takewhile
from typing import Final, NamedTuple

from agentflow.remote.record_codec import join_records, pack_records
from agentflow.runtime.trace import Trace

PAGE_RECORDS: Final = 1_000

REPLY_RECORDS: Final = 20_000
REPLY_BYTES: Final = 4 << 20
"""The limits of one reply, which always holds at least one page."""

KEPT_BYTES: Final = REPLY_BYTES
"""The limit on stored pages, not counting those from the last call of `pack`.

A new client gets only one reply's worth, and a connected one asks at least once a second.
"""


class _Page(NamedTuple):
    first: int
    size: int
    """The number of records."""
    records: bytes


class RecordBatch(NamedTuple):
    """Packed records, with their count, the next sequence number, and whether more are available."""

    records: bytes
    size: int
    next: int
    has_more: bool


class PackedTrace:
    """Moves records out of a trace and stores them as bytes.

    Parameters
    ----------
    trace : Trace
        The source. Its limit is the number of records to keep.

    Examples
    --------
    >>> trace = Trace(limit=100)
    >>> packed = PackedTrace(trace)
    >>> _ = trace.append(0.5, "n1", "start")
    >>> packed.pack()
    >>> len(trace), packed.since(0).size, packed.since(1).size
    (0, 1, 0)
    """

    def __init__(self, trace: Trace) -> None:
        self._trace = trace
        self._pages: deque[_Page] = deque()
        self._next = self._size = self._bytes = 0

    def pack(self) -> None:
        """Encode and remove the trace's records. Call it between two turns of the host."""
        pages, limit = self._pages, self._trace.limit
        while pages and (
            self._bytes > KEPT_BYTES or (limit is not None and self._size - pages[0].size >= limit)
        ):
            gone = pages.popleft()
            self._size -= gone.size
            self._bytes -= len(gone.records)
        while records := self._trace.held(self._next, PAGE_RECORDS):
            pages.append(_Page(records[0].seq, len(records), pack_records(records)))
            self._next = records[-1].seq + 1
            self._size += len(records)
            self._bytes += len(pages[-1].records)
        self._trace.forget()

    def since(self, seq: int) -> RecordBatch:
        """Return the records from `seq`, the `next` of an earlier batch; for -1, the newest that fit in one reply."""
        newest = list(takewhile(lambda page: page.first >= seq, reversed(self._pages)))
        pages = _fitting(newest)[::-1] if seq < 0 else _fitting(newest[::-1])
        after = pages[-1].first + pages[-1].size if pages else self._next
        records = join_records([page.records for page in pages])
        return RecordBatch(records, sum(page.size for page in pages), after, after < self._next)


def _fitting(pages: list[_Page]) -> list[_Page]:
    """Return the longest prefix of the pages that fits in one reply."""
    size = length = 0
    for at, page in enumerate(pages):
        size, length = size + page.size, length + len(page.records)
        if at and (size > REPLY_RECORDS or length > REPLY_BYTES):
            return pages[:at]
    return pages
