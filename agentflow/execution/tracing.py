"""The entry point to OpenTelemetry support, which is implemented in `spans`.

A program that does not use OpenTelemetry imports none of it, and pays for one dictionary lookup.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from typing import Any

__all__ = ["InContext", "spans_here"]


def spans_here() -> Any:
    """Return the `spans` module, or None if this process has not imported OpenTelemetry."""
    if "opentelemetry.trace" not in sys.modules:
        return None
    return importlib.import_module("agentflow.execution.spans")


class InContext:
    """Wraps a call so that its spans are children of a given span, in any process.

    Parameters
    ----------
    call : callable
        The call.
    traceparent : str
        The parent span's serialized context.
    """

    def __init__(self, call: Callable[[], Any], traceparent: str) -> None:
        self.__wrapped__ = call
        self._traceparent = traceparent
        self.__name__ = getattr(call, "__name__", None) or "task"

    def __call__(self) -> Any:
        """Run the call in the parent span's context."""
        try:
            importlib.import_module("opentelemetry.trace")
        except ImportError:  # the sender traces, and this process cannot
            return self.__wrapped__()
        return spans_here().within(self._traceparent, self.__wrapped__)
