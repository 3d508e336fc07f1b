"""Warnings that results may be wrong. Only a filter that is meant for them hides them.

Libraries call `simplefilter("ignore")`, and `catch_warnings` blocks that overlap on threads leave that filter behind.
"""

from __future__ import annotations

import re
import sys
import warnings
from typing import Any

from agentflow.errors.tracebacks import level_of_caller


class SuspectResults(UserWarning):
    """Results may be wrong. The class marks such a warning also on its way from a task to the program."""


def warn_of_results(text: str, category: type[SuspectResults] = SuspectResults, stacklevel: int = 0) -> None:
    """Warn that results may be wrong, by default at the first caller outside agentflow."""
    frame = sys._getframe()
    for _ in range(stacklevel or level_of_caller() - 1):
        frame = frame.f_back or frame
    module, registry = frame.f_globals.get("__name__"), frame.f_globals.setdefault("__warningregistry__", {})
    warn_at(text, category, frame.f_code.co_filename, frame.f_lineno, str(module), registry)


def warn_at(
    message: Warning | str,
    category: type[Warning],
    file: str,
    line: int,
    module: str,
    registry: dict[Any, Any],
) -> None:
    """Call `warnings.warn_explicit`, and show `SuspectResults` once even if a blanket filter ignores it."""
    text = str(message)
    is_hidden = issubclass(category, SuspectResults) and _is_ignored_by_accident(text, category, line, module)
    warnings.warn_explicit(message, category, file, line, module, registry)
    if is_hidden and (text, category, line) not in registry:
        registry[text, category, line] = True
        warnings.showwarning(category(text), category, file, line)


def _is_ignored_by_accident(text: str, category: type[Warning], line: int, module: str) -> bool:
    """Return whether a warning is ignored only by filters that name no message, module or class of ours."""
    is_ignored = False
    # From Python 3.14 on, a context may have its own filters.
    filters = getattr(warnings, "_get_filters", lambda: warnings.filters)()
    for action, message, kind, where, at in list(filters):
        is_here = at in (0, line) and re.match(where or "", module)
        if is_here and issubclass(category, kind) and re.match(message or "", text):
            if action != "ignore":
                break
            if message or where or kind.__module__ != "builtins":
                return False
            is_ignored = True
    return is_ignored
