"""Makes warnings that point at the definition of a task's function."""

from __future__ import annotations

import inspect
from typing import Any

from agentflow.core.control.commands import TaskWarning
from agentflow.core.nodes.messages import sendable
from agentflow.core.scheduling.signatures import name_of
from agentflow.execution.reach.wrappers import function_in


def warning_at(fn: Any, text: str, classes: tuple[tuple[str, str], ...]) -> TaskWarning:
    """Return a warning at the definition of a task's function."""
    file, line, module = definition_of(fn)
    return TaskWarning(sendable(text), classes, sendable(file), line, module)


def definition_of(fn: Any) -> tuple[str, int, str]:
    """Return the file, the line and the module of a task's function."""
    inner = inspect.unwrap(function_in(fn))
    module = str(getattr(inner, "__module__", ""))
    if (code := getattr(inner, "__code__", None)) is None:
        return f"<{name_of(fn)}>", 0, module
    return code.co_filename, code.co_firstlineno, module
