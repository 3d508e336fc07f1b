"""Masks the secrets in the log records that are ours to show: agentflow's own, and a task's that have no handler."""

from __future__ import annotations

import logging
from typing import Final

from agentflow.errors.text_secrets import mask_secrets

_FORMATTER: Final = logging.Formatter()


def masked_logger(name: str) -> logging.Logger:
    """Return one of agentflow's loggers, for a module that logs the exceptions of the user's code."""
    logger = logging.getLogger(name)
    logger.addFilter(mask_record)
    return logger


def mask_record(record: logging.LogRecord) -> bool:
    """Mask a record's message and the text of its traceback, but not the exception. As a filter, accept the record."""
    try:
        message = record.getMessage()
    except Exception:  # a wrong format string must not fail the caller; the handler reports it
        return True
    if (masked := mask_secrets(message)) != message:
        record.msg = masked
        record.args = None
    if record.exc_info:  # formatters prefer `exc_text`
        record.exc_text = mask_secrets(record.exc_text or _FORMATTER.formatException(record.exc_info))
    return True
