"""Configures logging.

agentflow logs to the `agentflow` logger and configures nothing until `configure_logging` is called. That
changes only the loggers that it is given, never the root logger.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterable
from typing import Any, Final, TextIO

from agentflow._util.patching import Patches
from agentflow.errors import InvalidConfig
from agentflow.execution.task_context.output_hooks import STAMP, stamp_records
from agentflow.monitoring.log_lines import JsonFormatter, TextFormatter
from agentflow.monitoring.master_log import MasterLog
from agentflow.runtime.host import Host

OURS: Final = "agentflow"

_stamping: Final = Patches()
_before: Final[dict[logging.Logger, tuple[logging.Handler, int, bool]]] = {}
"""For each configured logger, the handler that was added and its previous level and `propagate`."""


class LineHandler(logging.StreamHandler[Any]):
    """Writes records as lines to a stream, by default to the current `sys.stderr`.

    Parameters
    ----------
    json : bool
        Whether each line is a JSON object.
    node : str, optional
        The node that this process runs.
    stream : file, optional
        The stream to write to.
    """

    def __init__(self, *, json: bool, node: str = "", stream: TextIO | None = None) -> None:
        self._given = stream
        super().__init__(stream)
        self.setFormatter(JsonFormatter(node) if json else TextFormatter())

    @property
    def stream(self) -> Any:
        """The stream. `sys.stderr` is looked up each time, because notebooks and tests replace it."""
        return self._given or sys.stderr

    @stream.setter
    def stream(self, stream: Any) -> None:
        """Ignore the stream that the base class stores."""


class TaskRecords(logging.Handler):
    """The last-resort handler of a worker process: it logs the records of loggers that have no handler.

    A record from a task in this process is also printed, so that it is captured with the attempt's output.

    Parameters
    ----------
    printed : Handler
        Prints a task's record.
    written : Handler
        Writes a record to the node's log.
    """

    writes_rest = True
    """Makes tasks in other processes forward such records to this one."""

    def __init__(self, printed: logging.Handler, written: logging.Handler) -> None:
        super().__init__(written.level)
        self._printed, self._written = printed, written

    def emit(self, record: logging.LogRecord) -> None:
        """Pass a record to the handlers."""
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
    """Enable agentflow's log of elections, joining and lost workers, failed tasks and refused peers.

    Calling it again replaces the settings. From then on, the log records of tasks have an `agentflow`
    attribute with their run, task and attempt, which your own handlers can read too.

    Parameters
    ----------
    json : bool
        Whether each line is a JSON object, for log collectors.
    level : int, str or None
        The minimum level, such as `"WARNING"`. None turns the log off and restores the loggers' previous
        settings.
    loggers : str or list of str
        The names of your own loggers that should write in the same format.
    stream : file, optional
        The stream to write to; by default standard error.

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
                f"loggers must be names of your own loggers, such as 'etl', not {name!r}. To format the root logger's "
                "records, give one of its handlers the formatter agentflow.monitoring.log_lines.JsonFormatter()",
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
            f"level must be a logging level, such as 'INFO' or 'WARNING', not {level!r}", field="level"
        ) from None
    write_with(handler, names)


def write_with(handler: logging.Handler, names: Iterable[str] = ()) -> None:
    """Send the records of agentflow's logger and of `names` to `handler`, replacing the previous configuration."""
    _restore()
    for logger in map(logging.getLogger, dict.fromkeys([OURS, *names])):
        _before[logger] = handler, logger.level, logger.propagate
        logger.addHandler(handler)
        logger.setLevel(handler.level)
        logger.propagate = False  # handlers of the root would write each record a second time
    _stamping.hold(write_with)
    stamp_records(_stamping)
    Host.observer = MasterLog()


def _restore() -> None:
    """Restore the loggers' previous settings."""
    for logger, (handler, level, propagate) in _before.items():
        logger.removeHandler(handler)
        logger.setLevel(level)
        logger.propagate = propagate
    _before.clear()
    _stamping.release(write_with)
    Host.observer = None
