"""The trace of a node's process, packed for the clients that ask for it.

Law: each record is packed once, however many ask; and what is kept is bounded in records and in bytes, however large the
commands and the tables of the cluster are.
"""

from __future__ import annotations

from collections import deque
from itertools import takewhile
from typing import Final, NamedTuple

from agentflow.remote.record_codec import join_records, pack_records
from agentflow.runtime.trace import Trace

__all__ = ["News", "PackedTrace"]

RECORDS_A_PAGE: Final = 1_000

RECORDS_AT_ONCE: Final = 20_000
BYTES_AT_ONCE: Final = 4 << 20
"""What one answer holds at most, unless it is a single page."""

KEPT_BYTES: Final = 32 << 20
"""So much is kept, beside what was packed last."""


class _Page(NamedTuple):
    first: int
    size: int
    """How many records it has."""
    records: bytes


class News(NamedTuple):
    """Packed records: how many they are, the number of the one after them, and whether that is there already."""

    records: bytes
    size: int
    next: int
    has_more: bool


class PackedTrace:
    """Takes the records out of a trace, and keeps them as bytes.

    Parameters
    ----------
    trace : Trace
        Where they come from. Its limit is the number of records that are kept here.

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
        """Take what the trace has; to be called between two turns."""
        pages, limit = self._pages, self._trace.limit
        while pages and (
            self._bytes > KEPT_BYTES or (limit is not None and self._size - pages[0].size >= limit)
        ):
            gone = pages.popleft()
            self._size -= gone.size
            self._bytes -= len(gone.records)
        while news := self._trace.held(self._next, RECORDS_A_PAGE):
            pages.append(_Page(news[0].seq, len(news), pack_records(news)))
            self._next = news[-1].seq + 1
            self._size += len(news)
            self._bytes += len(pages[-1].records)
        self._trace.forget()

    def since(self, seq: int) -> News:
        """Return what follows an earlier answer, given its `next`; for -1 the newest that fit into one."""
        newest = list(takewhile(lambda page: page.first >= seq, reversed(self._pages)))
        pages = _fitting(newest)[::-1] if seq < 0 else _fitting(newest[::-1])
        after = pages[-1].first + pages[-1].size if pages else self._next
        records = join_records([page.records for page in pages])
        return News(records, sum(page.size for page in pages), after, after < self._next)


def _fitting(pages: list[_Page]) -> list[_Page]:
    """Return as many of the first pages as one answer holds."""
    size = length = 0
    for at, page in enumerate(pages):
        size, length = size + page.size, length + len(page.records)
        if at and (size > RECORDS_AT_ONCE or length > BYTES_AT_ONCE):
            return pages[:at]
    return pages
