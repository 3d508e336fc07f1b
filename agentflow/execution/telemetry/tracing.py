"""The entry point to OpenTelemetry support, which is implemented in `spans`.

A program that does not use OpenTelemetry imports none of it, and pays for one dictionary lookup.
"""

from __future__ import annotations

import importlib
import sys
from typing import Any


def spans_here(*, imports: bool = False) -> Any:
    """Return the `spans` module, or None if this process has not imported OpenTelemetry (or, if it `imports`, cannot)."""
    if not imports and "opentelemetry.trace" not in sys.modules:
        return None
    try:
        return importlib.import_module("agentflow.execution.telemetry.spans")
    except ModuleNotFoundError:  # the sender traces, and this process cannot
        return None
