"""The repr of a user's object for a view, which must not wait long for it."""

from __future__ import annotations

import math
import sys
import threading
import time
import weakref
from typing import Any, Final

from agentflow._util.text import short_repr
from agentflow.objects.sizes import size_bytes

PATIENCE_SECS: Final = 0.5
SHARE: Final = 0.02
"""The reprs of one class may take `PATIENCE_SECS` together, and after that this share of the time."""

LARGE_BYTES: Final = 4_000_000
"""The repr of a larger object may hold the GIL for seconds, whichever thread makes it."""

_SCALARS: Final = (type(None), bool, int, float, complex, str, bytes)
_QUICK_PACKAGES: Final = ("datetime", "decimal", "numpy", "pathlib")
_LAZY_PACKAGES: Final = ("duckdb", "_duckdb", "ibis")
"""The reprs of their tables execute queries."""

_paid_at: Final[weakref.WeakKeyDictionary[type, float]] = weakref.WeakKeyDictionary()
"""When the share of each class will have made up for its reprs so far. Any thread reads or sets an entry."""


def guarded_repr(value: Any, chars: int) -> str:
    """Return a short repr, which another thread makes; or the name of the class, if that is slow or the value large."""
    kind = type(value)
    package = kind.__module__.partition(".")[0]
    has_threads = sys.platform != "emscripten"
    if kind in _SCALARS or package in _QUICK_PACKAGES or not has_threads:
        return short_repr(value, chars, keep_end=True)
    if package in _LAZY_PACKAGES or size_bytes(value) > LARGE_BYTES:
        return f"<{kind.__name__}>"
    made: list[str] = []
    paid_at, lock = _paid_at.get(kind, -math.inf), threading.Lock()

    def make() -> None:
        began = time.monotonic()
        text = short_repr(value, chars, keep_end=True)
        with lock:
            made.append(text)
            _paid_at[kind] = max(paid_at, began) + (time.monotonic() - began) / SHARE

    if paid_at - time.monotonic() < PATIENCE_SECS / SHARE:
        thread = threading.Thread(target=make, name="agentflow-repr", daemon=True)
        thread.start()
        thread.join(PATIENCE_SECS)
        with lock:
            if not made:  # a repr that hangs must not take another thread each time
                _paid_at[kind] = math.inf
    return made[0] if made else f"<{kind.__name__}, whose repr is slow>"
