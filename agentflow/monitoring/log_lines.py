"""Formats log records as text for people, or as JSON for log collectors.

A JSON record is always one line, whatever it contains. Fields passed as `extra=` never replace the standard ones.
Both formats mask secrets.
"""

from __future__ import annotations

import logging
import sys
import time
from typing import Any, Final

import msgspec

from agentflow._util.text import visible, visible_lines
from agentflow.core.nodes.messages import sendable
from agentflow.errors.text_secrets import mask_secrets
from agentflow.execution.task_context.output_hooks import STAMP

__all__ = ["JsonFormatter", "TextFormatter"]

_STANDARD: Final = frozenset(logging.makeLogRecord({}).__dict__) | {"message", "asctime", STAMP}
"""The attributes that every record has; all others were passed as `extra=`."""


class JsonFormatter(logging.Formatter):
    """Formats a record as one JSON object on one line.

    The object always has `time` (UTC), `level`, `logger` and `message`. It has `node`, `term`, `run`,
    `task`, `attempt` and `worker` if they are known, `error` if there is a traceback, `trace_id` and
    `span_id` inside an OpenTelemetry span, and all fields passed as `extra=`.

    Parameters
    ----------
    node : str, optional
        The `node` field of records that have none.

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
        """Return the record as a line of JSON."""
        fields = {
            name: mask_secrets(value) if isinstance(value, str) else value
            for name, value in self._fields(record).items()
        }
        try:
            return msgspec.json.encode(fields, enc_hook=_text).decode()
        except (TypeError, ValueError, RecursionError, OverflowError):
            return msgspec.json.encode({_text(name): _text(each) for name, each in fields.items()}).decode()

    def _fields(self, record: logging.LogRecord) -> dict[str, Any]:
        stamp: dict[str, Any] = getattr(record, STAMP, {})
        # Names that begin with "_" are private to other libraries; Ray adds one to every record.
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
    """Formats a record as text: the time, the level, the message and, in brackets, the task that logged it.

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
        """Return the line and its traceback, with control characters escaped."""
        return visible_lines(mask_secrets(super().format(record)))

    def formatMessage(self, record: logging.LogRecord) -> str:
        """Return the line without a traceback."""
        line, stamp = super().formatMessage(record), getattr(record, STAMP, None)
        if stamp is None:
            return line
        return f"{line} [{visible(stamp['task'])} of {stamp['run']}, attempt {stamp['attempt']} on {stamp['worker']}]"


def _utc(created: float) -> str:
    """Format a Unix time in ISO 8601, to the millisecond."""
    seconds, part = divmod(int(created * 1000), 1000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{part:03}Z"


def _text(value: Any) -> str:
    """Convert a value to text that JSON can encode. A failing `__str__` must not lose the record."""
    try:
        return sendable(str(value))
    except Exception as error:
        return f"<{type(value).__name__} whose str() raised {type(error).__name__}>"


def _span() -> dict[str, str]:
    """Return the ids of the current OpenTelemetry span, if there is one."""
    traces = sys.modules.get("opentelemetry.trace")
    context = traces.get_current_span().get_span_context() if traces else None
    if context is None or not context.is_valid:
        return {}
    return {"trace_id": f"{context.trace_id:032x}", "span_id": f"{context.span_id:016x}"}
