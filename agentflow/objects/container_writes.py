"""Tells whether the writes that some code makes to a value certainly change it, and nothing outside it."""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from typing import Any, Final

from agentflow.core.values.plain_data import PlainScan
from agentflow.core.values.value_copies import library_of
from agentflow.introspection.parameter_writes import FRAME_WRITES, Write
from agentflow.objects.arrays import is_file
from agentflow.objects.copying import is_scalar

_CONTAINERS: Final = frozenset({Counter, OrderedDict, bytearray, defaultdict, deque, dict, list, set})
"""Types that hold their data themselves, unlike a proxy or a client."""


def change_container(writes: set[Write], value: Any) -> bool:
    """Return whether a value is a container, an array or a table that these writes change, with no other effect."""
    kind, is_nested = type(value), any(write.is_nested for write in writes)
    if kind in _CONTAINERS:
        if not is_nested:
            return True
        # An item may be a client, whose `update` has an effect elsewhere.
        return kind in (dict, defaultdict, list) and PlainScan(is_scalar).is_plain(value)
    match library_of(kind), kind.__name__:
        case "numpy", "ndarray":
            return not is_file(value) and not (is_nested and value.dtype.hasobject)
        case "pandas", "DataFrame" | "Series":  # whose `add` returns a sum
            return not is_nested and all(write.operation in FRAME_WRITES for write in writes)
    return False
