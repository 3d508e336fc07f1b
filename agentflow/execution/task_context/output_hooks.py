"""Patches `logging` and tqdm, so that log records and bars are attributed to the current task."""

from __future__ import annotations

import logging
from typing import Any, Final

from agentflow._util.patching import FOR_TASKS, Patches
from agentflow.execution.task_context.current_task import current_buffer, current_task
from agentflow.task_output import captured_output
from agentflow.task_output.inline_charts import follow_inline_backend
from agentflow.task_output.log_records import route_records
from agentflow.task_output.tqdm_bars import TQDM_MODULES, patch_tqdm


def follow_sent_calls() -> None:
    """Install the hooks for the output of calls that were sent to this process."""
    stamp_records()
    follow_libraries()
    follow_inline_backend()


def follow_libraries() -> None:
    """Make the log records and tqdm bars of this process's tasks part of their output and progress."""
    route_records()
    captured_output.follow_redirections()
    FOR_TASKS.patch_modules(TQDM_MODULES, _patch_tqdm)


def _patch_tqdm(modules: list[str]) -> None:
    patch_tqdm(current_buffer, modules)


STAMP: Final = "agentflow"
"""The log record attribute that identifies the task: a dict with the keys run, task, attempt, try and worker."""


def stamp_records(patches: Patches = FOR_TASKS) -> None:
    """Add the `STAMP` attribute to all records that tasks log in this process.

    Loggers and handlers are not changed.
    """
    patches.wrap(_RECORDS, "factory", _stamped)


class _Records:
    """Presents the factory of log records as an attribute."""

    factory = property(
        lambda _: logging.getLogRecordFactory(), lambda _, new: logging.setLogRecordFactory(new)
    )


_RECORDS: Final = _Records()


def _stamped(make: Any, *args: Any, **kwargs: Any) -> logging.LogRecord:
    record: logging.LogRecord = make(*args, **kwargs)
    here = current_task()
    if here is not None:
        stamp = {"run": here.run, "task": here.task, "attempt": here.attempt, "try": here.number}
        setattr(record, STAMP, {**stamp, "worker": here.worker})
    return record
