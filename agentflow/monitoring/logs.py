"""Configuring the log.

Law: agentflow logs to the logger `agentflow`, and configures nothing until somebody calls `configure_logging`. That touches
the loggers it is given, never the root.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterable
from typing import Any, Final, TextIO

from agentflow.errors import InvalidConfig
from agentflow.execution.current_task import STAMP, stamp_records
from agentflow.monitoring.log_lines import JsonFormatter, TextFormatter
from agentflow.monitoring.master_log import MasterLog
from agentflow.runtime.host import Host

__all__ = ["LineHandler", "TaskRecords", "configure_logging", "write_with"]

OURS: Final = "agentflow"

_before: Final[dict[logging.Logger, tuple[logging.Handler, int, bool]]] = {}
"""For each logger that writes here: the handler that we gave it, and its level and `propagate` without us."""


class LineHandler(logging.StreamHandler[Any]):
    """Writes records as lines to a stream; without one, to what `sys.stderr` is at the moment.

    Parameters
    ----------
    json : bool
        Whether each line is a JSON object.
    node : str, optional
        The node whose process this is.
    stream : file, optional
        Where to write.
    """

    def __init__(self, *, json: bool, node: str = "", stream: TextIO | None = None) -> None:
        self._given = stream
        super().__init__(stream)
        self.setFormatter(JsonFormatter(node) if json else TextFormatter())

    @property
    def stream(self) -> Any:
        """Where to write: a notebook and a test replace `sys.stderr` now and then."""
        return self._given or sys.stderr

    @stream.setter
    def stream(self, stream: Any) -> None:
        """Take no note of what `sys.stderr` was when the handler was made."""


class TaskRecords(logging.Handler):
    """Writes what other loggers say in a process that only runs tasks; what a task says is printed as well, where it runs.

    Parameters
    ----------
    printed : Handler
        Prints it, so that it stays with the attempt.
    written : Handler
        Writes it to the log.
    """

    writes_rest = True
    """Tells tasks in other processes to send their records here too."""

    def __init__(self, printed: logging.Handler, written: logging.Handler) -> None:
        super().__init__(written.level)
        self._printed, self._written = printed, written

    def emit(self, record: logging.LogRecord) -> None:
        """Hand on a record."""
        if hasattr(record, STAMP) and record.process == os.getpid():
            self._printed.handle(record)
        self._written.handle(record)


def configure_logging(
    *,
    json: bool = False,
    level: int | str | None = "INFO",
    loggers: str | Iterable[str] = (),
    stream: TextIO | None = None,
) -> None:
    """Write agentflow's log: elections, workers that come and go, failed tasks, refused peers.

    Calling it again replaces the settings. Log records of tasks carry their run, task and attempt from then on, as the
    attribute `agentflow`, also for handlers of your own.

    Parameters
    ----------
    json : bool
        Whether each line is a JSON object, for programs that collect logs.
    level : int, str or None
        The least level that is written, such as `"WARNING"`; None to write nothing more and leave the loggers as they
        were.
    loggers : str or list of str
        Loggers of yours that are to write the same way.
    stream : file, optional
        Where to write; by default standard error.

    Examples
    --------
    >>> import sys
    >>> configure_logging(json=True, loggers="etl", stream=sys.stdout)
    >>> logging.getLogger("etl").info("loaded", extra={"rows": 3})
    {"time":"...","level":"INFO","logger":"etl","message":"loaded","rows":3}
    >>> configure_logging(level=None)
    """
    names = list(loggers) if isinstance(loggers, Iterable) and not isinstance(loggers, str) else [loggers]
    for name in names:
        if not isinstance(name, str) or name in ("", "root"):
            raise InvalidConfig(
                f"loggers names loggers of yours, such as 'etl', not {name!r}: the root logger is your program's. Give a "
                "handler of its own the formatter agentflow.monitoring.log_lines.JsonFormatter()",
                field="loggers",
            )
    if level is None:
        _restore()
        return
    handler = LineHandler(json=json, stream=stream)
    try:
        handler.setLevel(level)
    except (TypeError, ValueError):
        raise InvalidConfig(
            f"level must be a level of logging, such as 'INFO' or 'WARNING', not {level!r}", field="level"
        ) from None
    write_with(handler, names)


def write_with(handler: logging.Handler, names: Iterable[str] = ()) -> None:
    """Write the records of agentflow's logger and of these with a handler, and with none that was given before."""
    _restore()
    for logger in map(logging.getLogger, dict.fromkeys([OURS, *names])):
        _before[logger] = handler, logger.level, logger.propagate
        logger.addHandler(handler)
        logger.setLevel(handler.level)
        logger.propagate = False  # handlers of the root would write each record a second time
    stamp_records()
    Host.observer = MasterLog()


def _restore() -> None:
    """Leave the loggers as they were."""
    for logger, (handler, level, propagate) in _before.items():
        logger.removeHandler(handler)
        logger.setLevel(level)
        logger.propagate = propagate
    _before.clear()
    Host.observer = None
