"""The trace: one ordered stream of records of what each node did, when, and why.

One thread appends and any thread may read. Records are immutable. A trace with a limit keeps the newest
records and counts the dropped ones. One record can list thousands of tasks, so their size is limited too.

Lamport clocks (Lamport 1978) are maintained while recording. Vector clocks (Fidge 1988, Mattern 1989) are
computed on demand, which keeps them off the hot path.
"""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec

from agentflow._util.data_repr import public_fields
from agentflow._util.numeric import whole
from agentflow.core.record import Record
from agentflow.core.values.value_copies import ATOMS
from agentflow.errors import InvalidConfig
from agentflow.runtime.trace_sizes import payload_bytes

MIN_BYTES: Final = 32_000_000
BYTES_PER_RECORD: Final = 128
"""The payloads may take this much for each record of the limit, and at least `MIN_BYTES` in all."""

PAGE_RECORDS: Final = 256
"""Records are measured in pages of this many, which keeps the cost out of `append`."""

MIN_PAGE_RECORDS: Final = 8
"""Pages of large records are shorter, because the trace exceeds its limit by up to two pages."""


class Trace:
    """A bounded list of records with a Lamport clock for each node.

    Parameters
    ----------
    limit : int, optional
        How many of the newest records to keep, or fewer if they are large; None keeps all.

    Examples
    --------
    >>> trace = Trace(limit=2)
    >>> for kind in ("start", "note", "crash"):
    ...     _ = trace.append(0.5, "n1", kind)
    >>> [record.kind for record in trace], trace.dropped
    (['note', 'crash'], 1)
    """

    __slots__ = (
        "_bytes",
        "_clocks",
        "_first",
        "_next",
        "_page_end",
        "_page_records",
        "_pages",
        "_records",
        "limit",
        "on_trim",
        "unread",
    )

    def __init__(self, limit: int | None = None) -> None:
        found = None if limit is None else whole(limit)
        if limit is not None and (found is None or found < 1):
            raise InvalidConfig(
                f"the limit of a trace must be a whole number ≥ 1, or None to keep every record, not {limit!r}",
                field="limit",
            )
        self.limit = limit = found
        self._page_end = -1 if limit is None else PAGE_RECORDS - 1
        """The sequence number of the record that completes the current page."""
        self._page_records = PAGE_RECORDS
        self._pages: deque[tuple[int, int]] = deque()
        """For each complete page, the sequence number after its last record, and the size of its payloads."""
        self._bytes = 0
        self._records: list[Record] = []
        self._first = 0
        self._next = 0
        self._clocks: dict[str, int] = {}
        self.on_trim: Callable[[], None] | None = None
        """Called in the appending thread before records are dropped. It must not raise."""
        self.unread: dict[object, int] = {}
        """By reader, the first record that may not be dropped for its size. Readers change it in single operations."""

    def append(
        self,
        time: float,
        node: str,
        kind: str,
        cause: int = -1,
        message: int = -1,
        source: str = "",
        destination: str = "",
        type: str = "",  # noqa: A002 - the name of the field
        payload: Any = None,
        seen: int = 0,
    ) -> Record:
        """Add one record and return it.

        Parameters
        ----------
        time, node, kind, cause, message, source, destination, type, payload
            As in `agentflow.core.record.Record`.
        seen : int
            The Lamport clock that came with the event, such as that of a message's sender.
        """
        clocks = self._clocks
        lamport = clocks.get(node, 0)
        if seen > lamport:
            lamport = seen
        lamport += 1
        if node:
            clocks[node] = lamport
        seq = self._next
        self._next = seq + 1
        record = Record(seq, time, node, kind, lamport, cause, message, source, destination, type, payload)
        self._records.append(record)
        if seq == self._page_end:
            self._end_page()
        return record

    def sent(
        self,
        time: float,
        source: str,
        cause: int,
        message: int,
        destination: str,
        type: str,  # noqa: A002 - the name of the field
        payload: Any,
        call: int = 0,
    ) -> Record:
        """Append a send record. This is a faster `append` for a kind that makes up half of all records."""
        clocks = self._clocks
        clocks[source] = lamport = clocks.get(source, 0) + 1
        seq = self._next
        self._next = seq + 1
        record = Record(
            seq, time, source, "send", lamport, cause, message, source, destination, type, payload, call
        )
        self._records.append(record)
        if seq == self._page_end:
            self._end_page()
        return record

    def delivered(self, time: float, sent: Record) -> int:
        """Append the delivery record for a send record, and return its sequence number."""
        clocks = self._clocks
        node, seen = sent.destination, sent.lamport
        lamport = clocks.get(node, 0)
        clocks[node] = lamport = (seen if seen > lamport else lamport) + 1
        seq = self._next
        self._next = seq + 1
        self._records.append(
            Record(
                seq,
                time,
                node,
                "deliver",
                lamport,
                sent.seq,
                sent.message,
                sent.source,
                node,
                sent.type,
                sent.payload,
                sent.call,
            )
        )
        if seq == self._page_end:
            self._end_page()
        return seq

    def _end_page(self) -> None:
        """Measure the newest records, and drop the oldest if a limit is exceeded."""
        limit, pages = self.limit, self._pages
        assert limit is not None
        size = payload_bytes(self._records[-self._page_records :])
        pages.append((self._next, size))
        self._bytes += size
        max_bytes = max(MIN_BYTES, BYTES_PER_RECORD * limit)
        fitting = self._page_records * (max_bytes // 2) // max(size, 1)
        self._page_records = min(max(fitting, MIN_PAGE_RECORDS), 2 * self._page_records, PAGE_RECORDS)
        self._page_end += self._page_records
        # The newest page stays whatever its size, since its readers have not seen it yet.
        unread = min([self._next - 1, *self.unread.copy().values()])
        # Dropping moves the whole list, so an eighth goes at a time.
        if self._bytes > max_bytes and pages[0][0] <= unread:
            first = self._first
            while self._bytes > max_bytes - max_bytes // 8 and pages[0][0] <= unread:
                first, size = pages.popleft()
                self._bytes -= size
            self.forget(keep=min(limit, self._next - first))
        elif len(self._records) > limit + limit // 8:
            self.forget(keep=limit)

    def forget(self, keep: int = 0) -> None:
        """Drop all but the newest `keep` records. Only the appending thread may call this."""
        if self.on_trim is not None:
            self.on_trim()
        surplus = max(0, len(self._records) - keep)
        # Readers compare `_first` before and after slicing, so it must change before the list does.
        self._first += surplus
        del self._records[:surplus]
        while self._pages and self._pages[0][0] <= self._first:
            self._bytes -= self._pages.popleft()[1]

    def since(self, seq: int) -> list[Record]:
        """Return the retained records from sequence number `seq` on.

        Examples
        --------
        >>> trace = Trace()
        >>> for kind in ("start", "note", "crash"):
        ...     _ = trace.append(0.0, "n1", kind)
        >>> [record.kind for record in trace.since(1)]
        ['note', 'crash']
        """
        return self.held(max(seq, self.dropped))

    def held(self, seq: int, most: int | None = None) -> list[Record]:
        """Return up to `most` records from `seq` on, including those beyond the limit that are not yet trimmed."""
        while True:
            first = self._first
            start = max(0, seq - first)
            tail = self._records[start : None if most is None else start + most]
            # If another thread trimmed the list in between, the slice starts too late: retry.
            if first == self._first and (not tail or tail[0].seq == max(seq, first)):
                return tail

    def at(self, seq: int) -> Record | None:
        """Return the record with a sequence number, or None if it was dropped or does not exist yet.

        Examples
        --------
        >>> trace = Trace()
        >>> _ = trace.append(0.0, "n1", "start")
        >>> trace.at(0).kind, trace.at(1)
        ('start', None)
        """
        place = seq - self._first
        return self._records[place] if self.dropped <= seq < self._next and place >= 0 else None

    @property
    def dropped(self) -> int:
        """The number of old records that have been dropped."""
        return self._first if self.limit is None else max(self._first, self._next - self.limit)

    @property
    def next(self) -> int:
        """The sequence number of the next record, which is also the number of records ever appended."""
        return self._next

    @property
    def last(self) -> Record | None:
        """The newest record, or None."""
        records = self._records
        return records[-1] if records else None

    def lamport(self, node: str) -> int:
        """Return a node's Lamport clock, which is 0 before its first event."""
        return self._clocks.get(node, 0)

    def __iter__(self) -> Iterator[Record]:
        return iter(self.since(0))

    def __len__(self) -> int:
        return self._next - self.dropped

    def __deepcopy__(self, memo: dict[int, Any]) -> Trace:
        clone = Trace(self.limit)
        clone._records = self._records.copy()  # the records are frozen
        clone._first, clone._next, clone._clocks = self._first, self._next, dict(self._clocks)
        clone._page_end, clone._pages, clone._bytes = self._page_end, self._pages.copy(), self._bytes
        clone._page_records = self._page_records
        return clone

    def __repr__(self) -> str:
        dropped = f", {self.dropped} dropped" if self.dropped else ""
        return f"Trace({len(self)} records{dropped})"

    def vector_clocks(self) -> list[dict[str, int]]:
        """Return the vector clock of each retained record; see the function `vector_clocks`."""
        return vector_clocks(self.since(0))

    def digest(self) -> str:
        """Return the SHA-256 of the retained records. The same run has the same digest in every process."""
        digest = hashlib.sha256()
        for record in self.since(0):
            digest.update(canonical(record))
        return digest.hexdigest()


def vector_clocks(records: Sequence[Record]) -> list[dict[str, int]]:
    """Return the vector clock of each record. One happened before another if and only if its clock is smaller.

    Parameters
    ----------
    records : sequence of Record
        In trace order. A delivery whose send record is not among them gets nothing from the sender's clock.

    Examples
    --------
    >>> trace = Trace()
    >>> sent = trace.append(0.0, "a", "send", message=0)
    >>> _ = trace.append(0.1, "b", "start")
    >>> _ = trace.append(0.2, "b", "deliver", cause=sent.seq, message=0, seen=sent.lamport)
    >>> vector_clocks(list(trace))[-1]
    {'b': 2, 'a': 1}
    """
    current: dict[str, dict[str, int]] = {}
    in_flight: dict[int, dict[str, int]] = {}
    clocks = []
    for record in records:
        clock = dict(current.get(record.node, {}))
        if record.kind == "deliver":
            for node, count in in_flight.get(record.cause, {}).items():
                if count > clock.get(node, 0):
                    clock[node] = count
        if record.node:
            clock[record.node] = clock.get(record.node, 0) + 1
            current[record.node] = clock
        if record.kind == "send":
            in_flight[record.seq] = clock
        clocks.append(clock)
    return clocks


# --- the canonical encoding ---------------------------------------------------------------------------

_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+")


def canonical(value: Any) -> bytes:
    """Encode a value so that equal runs produce equal bytes, in any process and with any hash seed.

    Values that msgspec supports are encoded with sets and mappings sorted. Other values are encoded by
    their type and fields or, failing that, by their `repr` without memory addresses.

    Examples
    --------
    >>> canonical({"b", "a"}) == canonical({"a", "b"})
    True
    >>> canonical(print) == canonical(print)
    True
    """
    with contextlib.suppress(TypeError, ValueError, OverflowError, RecursionError):
        # msgspec sorts the members of a set with `<`, which between two sets only means "is a subset".
        if not _has_nested_set(value.payload if type(value) is Record else value):
            return _encoder.encode(value)
    return _encoder.encode(_plain(value, 0))


def _has_nested_set(value: Any, is_in_set: bool = False) -> bool:
    """Return whether a user's value has a set within a set."""
    parts: Iterable[Any]
    if isinstance(value, set | frozenset):
        if is_in_set:
            return True
        parts, is_in_set = value, True
    elif isinstance(value, dict):
        parts = value.values()
    elif isinstance(value, list | tuple):
        parts = value
    elif type(value).__module__.partition(".")[0] in ("builtins", "agentflow"):
        return False
    else:
        parts = public_fields(value).values()
    return any(type(part) not in ATOMS and _has_nested_set(part, is_in_set) for part in parts)


def _unknown(value: Any) -> Any:
    """Describe a value that msgspec has no encoding for."""
    kind = type(value)
    name = f"{kind.__module__}.{kind.__qualname__}"
    if isinstance(value, BaseException):
        return [name, list(value.args)]
    if isinstance(value, type) or (callable(value) and hasattr(value, "__qualname__")):
        return [name, getattr(value, "__module__", ""), value.__qualname__]
    if isinstance(value, complex | range | slice) or not hasattr(value, "__dict__"):
        return [name, _ADDRESS.sub("", repr(value))]
    fields = {key: item for key, item in vars(value).items() if not key.startswith("_")}
    return [name, fields or _ADDRESS.sub("", repr(value))]


_encoder = msgspec.msgpack.Encoder(enc_hook=_unknown, order="deterministic")


def _plain(value: Any, depth: int) -> Any:
    """Convert a value that msgspec cannot encode canonically: it has huge integers, unsortable keys or deep nesting."""
    if depth > 50:
        return "..."
    if isinstance(value, int) and not isinstance(value, bool):
        return value if -(2**63) <= value < 2**64 else ["int", str(value)]
    if value is None or isinstance(value, bool | float | str | bytes):
        return value
    if isinstance(value, msgspec.Struct):
        fields = [_plain(getattr(value, name), depth + 1) for name in value.__struct_fields__]
        return [type(value).__qualname__, fields]
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        fields = [_plain(getattr(value, field.name), depth + 1) for field in dataclasses.fields(value)]
        return [type(value).__qualname__, fields]
    if isinstance(value, dict):
        pairs = [(_plain(key, depth + 1), _plain(item, depth + 1)) for key, item in value.items()]
        return ["dict", sorted(pairs, key=_encoder.encode)]
    if isinstance(value, set | frozenset):
        return ["set", sorted((_plain(item, depth + 1) for item in value), key=_encoder.encode)]
    if isinstance(value, list | tuple):
        return [_plain(item, depth + 1) for item in value]
    return _plain(_unknown(value), depth + 1)
