"""Whether this process uses OpenTelemetry; and calls that take a span along to another process."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from typing import Any

__all__ = ["InContext", "spans_here"]


def spans_here() -> Any:
    """Give the module `spans` beside this one, or None if this process does not use OpenTelemetry."""
    if "opentelemetry.trace" not in sys.modules:
        return None
    return importlib.import_module("agentflow.execution.spans")


class InContext:
    """A call that belongs to a span, wherever it is carried out.

    Parameters
    ----------
    call : callable
        The call.
    traceparent : str
        The span.
    """

    def __init__(self, call: Callable[[], Any], traceparent: str) -> None:
        self.__wrapped__ = call
        self._traceparent = traceparent
        self.__name__ = getattr(call, "__name__", None) or "task"

    def __call__(self) -> Any:
        """Call it; the spans that it begins are children."""
        try:
            importlib.import_module("opentelemetry.trace")
        except ImportError:  # the sender traces, and this process cannot
            return self.__wrapped__()
        return spans_here().within(self._traceparent, self.__wrapped__)
