"""Log records as lines: for people, or as JSON for programs.

Law: a record is one line of JSON, whatever is in it; what was given as `extra=` never replaces a field of ours.
"""

from __future__ import annotations

import logging
import sys
import time
from typing import Any, Final

import msgspec

from agentflow._util.text import visible, visible_lines
from agentflow.core.nodes.messages import sendable
from agentflow.execution.current_task import STAMP

__all__ = ["JsonFormatter", "TextFormatter"]

_STANDARD: Final = frozenset(logging.makeLogRecord({}).__dict__) | {"message", "asctime", STAMP}
"""What every record has; the rest came with `extra=`."""


class JsonFormatter(logging.Formatter):
    """Writes a record as one JSON object on one line.

    It has `time` (UTC), `level`, `logger` and `message`; `node`, `term`, `run`, `task`, `attempt` and `worker` where they
    are known; `error` with the traceback; `trace_id` and `span_id` inside a span of OpenTelemetry; and what was given as
    `extra=`.

    Parameters
    ----------
    node : str, optional
        Stands in records that name no node.

    Examples
    --------
    >>> record = logging.makeLogRecord({"msg": "m1 leads", "levelname": "INFO", "created": 0.25, "term": 3})
    >>> JsonFormatter(node="m1").format(record)
    '{"time":"1970-01-01T00:00:00.250Z","level":"INFO","logger":null,"message":"m1 leads","node":"m1","term":3}'
    """

    def __init__(self, node: str = "") -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        """Give the line."""
        fields = self._fields(record)
        try:
            return msgspec.json.encode(fields, enc_hook=_text).decode()
        except (TypeError, ValueError, RecursionError, OverflowError):
            return msgspec.json.encode({_text(name): _text(each) for name, each in fields.items()}).decode()

    def _fields(self, record: logging.LogRecord) -> dict[str, Any]:
        stamp: dict[str, Any] = getattr(record, STAMP, {})
        # Names that begin with "_" are notes of other libraries: Ray puts one into every record of its process.
        given = {
            name: value
            for name, value in record.__dict__.items()
            if name not in _STANDARD and not name.startswith("_")
        }
        node = given.pop("node", "") or self._node or stamp.get("worker", "")
        fields = {
            "time": _utc(record.created),
            "level": record.levelname,
            "logger": record.name,
            "message": _text(record.getMessage()),
            **({"node": node} if node else {}),
            **stamp,
            **_span(),
        }
        if record.exc_info and record.exc_info[0] is not None:
            fields["error"] = _text(self.formatException(record.exc_info))
        if record.stack_info:
            fields["stack"] = record.stack_info
        return {**fields, **{name: value for name, value in given.items() if name not in fields}}


class TextFormatter(logging.Formatter):
    """Writes a record for people: time, level, message, and in brackets the task that logged it.

    Examples
    --------
    >>> record = logging.makeLogRecord({"msg": "3 rows", "levelname": "INFO"})
    >>> record.agentflow = {"run": "run-1", "task": "load", "attempt": 7, "try": 1, "worker": "w1"}
    >>> TextFormatter().format(record).partition("INFO ")[2]
    '3 rows [load of run-1, attempt 7 on w1]'
    """

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)s %(message)s")

    def format(self, record: logging.LogRecord) -> str:
        """Give the line and its traceback, with control characters escaped."""
        return visible_lines(super().format(record))

    def formatMessage(self, record: logging.LogRecord) -> str:
        """Give the line without a traceback."""
        line, stamp = super().formatMessage(record), getattr(record, STAMP, None)
        if stamp is None:
            return line
        return f"{line} [{visible(stamp['task'])} of {stamp['run']}, attempt {stamp['attempt']} on {stamp['worker']}]"


def _utc(created: float) -> str:
    """Spell an instant, to the millisecond."""
    seconds, part = divmod(int(created * 1000), 1000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{part:03}Z"


def _text(value: Any) -> str:
    """Spell a value that JSON has no form for; a `str` that raises must not lose the record."""
    try:
        return sendable(str(value))
    except Exception as error:
        return f"<{type(value).__name__} whose str() raised {type(error).__name__}>"


def _span() -> dict[str, str]:
    """Name the span of OpenTelemetry in which the record was made, if the program uses that."""
    traces = sys.modules.get("opentelemetry.trace")
    context = traces.get_current_span().get_span_context() if traces else None
    if context is None or not context.is_valid:
        return {}
    return {"trace_id": f"{context.trace_id:032x}", "span_id": f"{context.span_id:016x}"}
