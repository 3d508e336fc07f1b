"""Captures Matplotlib's `rcParams`. Each value is pickled on its own, so that receiving them imports nothing."""

from __future__ import annotations

import operator
import sys
from collections.abc import Mapping
from typing import Any, Final

from agentflow.serialization.pickling import dumps, is_picklable

_OF_THE_PROCESS: Final = ("backend", "backend_fallback", "interactive")

_latest: tuple[list[Any], Mapping[str, bytes]] = ([], {})
"""All values at the last capture, and its result. Any thread replaces it in one assignment."""


def changed_rc_params() -> Mapping[str, bytes]:
    """Return the settings that have changed since Matplotlib was imported, apart from the backend."""
    global _latest
    matplotlib: Any = sys.modules.get("matplotlib")
    if not hasattr(matplotlib, "rcParamsOrig"):  # another thread may be importing it
        return {}
    # The methods of `RcParams` are slow, and choose a backend.
    values, (before, changed) = list(dict.values(matplotlib.rcParams)), _latest
    if not before or any(map(operator.is_not, values, before)):
        changed = {
            key: dumps(value)
            for key, value in zip(dict.keys(matplotlib.rcParams), values, strict=False)
            if key not in _OF_THE_PROCESS
            and repr(value) != repr(dict.get(matplotlib.rcParamsOrig, key))  # a cycler may hold arrays
            and is_picklable(value)
        }
        _latest = values, changed
    return changed
