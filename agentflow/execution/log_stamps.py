"""Log records of tasks say whose they are, whichever logger and handler they pass.

Law: a record gets one attribute, and only inside a task; loggers, levels and handlers stay as they are.
"""

from __future__ import annotations

import functools
import logging
from typing import Any, Final

from agentflow.execution.current_task import current_task

__all__ = ["STAMP", "stamp_records"]

STAMP: Final = "agentflow"
"""The attribute of a record that names its task: a dictionary with run, task, attempt, try and worker."""


def stamp_records() -> None:
    """Have each record that a task logs in this process carry its stamp from here on."""
    make = logging.getLogRecordFactory()
    if not (isinstance(make, functools.partial) and make.func is _stamped):
        logging.setLogRecordFactory(functools.partial(_stamped, make))


def _stamped(make: Any, *args: Any, **kwargs: Any) -> logging.LogRecord:
    record: logging.LogRecord = make(*args, **kwargs)
    here = current_task()
    if here is not None:
        stamp = {"run": here.run, "task": here.task, "attempt": here.attempt, "try": here.number}
        setattr(record, STAMP, {**stamp, "worker": here.worker})
    return record
