"""A persistent audit log: every stage of every message, in a SQLite file.

Invariant: rows are written in order and numbered without gaps. The trace is bounded; if it dropped events
before they were read, a `gap` row says how many.
"""

from __future__ import annotations

import hashlib
import os
import sqlite3
import threading
from collections.abc import Callable
from types import TracebackType
from typing import Any, Final

import msgspec

from agentflow._util.rows import ANY, COUNT, INSTANT, SECONDS, TEXT, Column, Schema
from agentflow._util.speed_changes import real_secs
from agentflow._util.system.paths import path_of
from agentflow.agents.bus import Bus
from agentflow.core.agents.audit import STAGES, AuditRow, AuditTrail
from agentflow.core.agents.messages import MessageType
from agentflow.errors import Closed
from agentflow.runtime.trace import canonical

AUDIT: Final = Schema(
    "audit",
    "one row for each step of a message",
    (
        Column("seq", COUNT, "number of the row, without gaps"),
        Column("event_seq", COUNT, "number of the event in the trace"),
        Column("time", INSTANT, "time of the step"),
        Column("time_s", SECONDS, "the same time, in seconds since the start"),
        Column("agent", TEXT, "agent where it happened; empty on the network"),
        Column("event", TEXT, "what happened", STAGES),
        Column("id", TEXT, "id of the message"),
        Column("msg_type", TEXT, "type of the message", tuple(MessageType)),
        Column("from_", TEXT, "agent that sent it"),
        Column("to", TEXT, "agent it was sent to"),
        Column("subject", TEXT, "subject of a request or a published message"),
        Column("correlation_id", TEXT, "conversation it belongs to"),
        Column("reason", TEXT, "why it was lost, not delivered, or failed"),
        Column("content", ANY, "content of the message"),
    ),
)
"""The columns of `frames.audit()`; they are the same in every release."""

_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS agent_audit (
  seq INTEGER PRIMARY KEY, event_seq INTEGER, unix_time REAL NOT NULL, time_s REAL NOT NULL,
  agent TEXT NOT NULL, event TEXT NOT NULL, id TEXT NOT NULL, msg_type TEXT, from_agent TEXT, to_agent TEXT,
  subject TEXT, correlation_id TEXT, reason TEXT, content TEXT, content_sha256 TEXT
);
CREATE INDEX IF NOT EXISTS idx_agent_audit_id ON agent_audit (id);
CREATE INDEX IF NOT EXISTS idx_agent_audit_correlation ON agent_audit (correlation_id);
"""
_INSERT: Final = f"INSERT INTO agent_audit VALUES ({', '.join('?' * 15)})"

POLL_INTERVAL_S: Final = 0.1
"""Seconds between two reads of a live bus's trace."""


class AuditLog:
    """Writes every stage of every message to a SQLite file; created by `agent.audit_to(path)`.

    Parameters
    ----------
    bus : Bus
        The bus whose messages are audited.
    path : str or path
        The file; rows are appended to any that it has.
    redact : callable, optional
        Takes a message's content and returns the version to write. The hash is that of the unredacted content.
    content : bool
        Whether to write the contents, or only their hashes.
    """

    def __init__(
        self,
        bus: Bus,
        path: str | os.PathLike[str],
        *,
        redact: Callable[[Any], Any] | None = None,
        content: bool = True,
    ) -> None:
        self.path = path_of(path)
        self.missed = 0
        self._bus = bus
        self._redact = redact
        self._content = content
        self._trail = AuditTrail()
        self._seen = bus.read(self._catch_up)
        self._guard = threading.Lock()
        self._closed = False
        self._stop = threading.Event()
        self._database = sqlite3.connect(self.path, check_same_thread=False)
        self._database.executescript(_SCHEMA)
        (self._offset,) = self._database.execute("SELECT coalesce(max(seq), 0) FROM agent_audit").fetchone()
        self._thread: threading.Thread | None = None
        self._traces = () if bus.virtual else bus.traces
        for trace in self._traces:
            trace.unread[self] = trace.next
        if not bus.virtual:
            self._thread = threading.Thread(target=self._follow, name="agentflow-audit", daemon=True)
            self._thread.start()

    def _catch_up(self) -> int:
        """Load the messages in flight without logging their earlier stages; return the next record number."""
        last = 0
        for record in self._bus.records():
            self._trail.feed(record)
            last = record.seq + 1
        self._trail.next = 1
        return last

    def flush(self) -> int:
        """Write the events since the last flush, and return the number of rows added."""
        with self._guard:
            if self._closed:
                raise Closed(f"the audit in {self.path} is closed")
            return self._write()

    def close(self) -> None:
        """Write the remaining events and close the file. Closing it again does nothing."""
        self._stop.set()
        if self._thread is not None:
            self._thread.join()
        with self._guard:
            if self._closed:
                return
            self._write()
            self._closed = True
            self._database.close()

    def __enter__(self) -> AuditLog:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _follow(self) -> None:
        """Write until the log is closed. Large messages arrive faster than that, so the traces keep them meanwhile."""
        try:
            is_last = False
            while not is_last:
                is_last = self._stop.wait(POLL_INTERVAL_S)
                ends = {trace: trace.next for trace in self._traces}
                with self._guard:
                    self._write()
                for trace, end in ends.items():
                    trace.unread[self] = end
        finally:
            for trace in self._traces:
                del trace.unread[self]

    def _write(self) -> int:
        records = self._bus.records_since(self._seen)
        rows: list[tuple[Any, ...]] = []
        for record in records:
            if record.seq > self._seen:
                gap = record.seq - self._seen
                self.missed += gap
                self._offset += 1
                rows.append(self._gap(record.seq, record.time, gap))
            self._seen = record.seq + 1
            rows += [self._row(row) for row in self._trail.feed(record)]
        if rows:
            last = rows[-1][0]
            self._database.executemany(_INSERT, rows)
            self._database.commit()
            assert last == self._last_written(), "the audit's numbers have a gap"
        return len(rows)

    def _last_written(self) -> int:
        (last,) = self._database.execute("SELECT max(seq) FROM agent_audit").fetchone()
        return int(last)

    def _row(self, row: AuditRow) -> tuple[Any, ...]:
        seq, record, time, _, agent, event, name, *rest, content = as_row(row)
        text = sha = None
        if row.message is not None:
            sha = _digest(content)
            text = _as_json(content, self._redact) if self._content else None
        return (
            seq + self._offset,
            record,
            self._unix_time(time),
            time,
            agent,
            event,
            name,
            *rest,
            text,
            sha,
        )

    def _unix_time(self, time: float) -> float:
        return self._bus.began + real_secs(self._bus.speed_changes, time)

    def _gap(self, seq: int, time: float, gap: int) -> tuple[Any, ...]:
        # The trail does not count gap rows, so the caller has added this one to the offset.
        number = self._trail.next - 1 + self._offset
        reason = f"{gap} events were dropped from the trace before they were read"
        nothing = (None,) * 5
        return (number, seq, self._unix_time(time), time, "", "gap", "", *nothing, reason, None, None)


def as_row(row: AuditRow) -> tuple[Any, ...]:
    """Return a row with the columns of `AUDIT`."""
    message = row.message
    head = (row.seq, row.record, row.time, row.time, row.agent, row.event, row.id)
    if message is None:
        return (*head, None, None, None, None, None, row.reason or None, None)
    return (
        *head,
        message.type,
        message.from_,
        message.to,
        message.subject or None,
        message.correlation_id,
        row.reason or None,
        message.content,
    )


def _digest(content: Any) -> str:
    """Return the SHA-256 of a message's content, which identifies it without revealing it."""
    return hashlib.sha256(canonical(content)).hexdigest()


def _as_json(content: Any, redact: Callable[[Any], Any] | None) -> str:
    """Redact content and return it as JSON."""
    if redact is not None:
        content = redact(content)
    return msgspec.json.encode(content, enc_hook=repr).decode()
