"""Keeps the proxies that agentflow puts into `sys.stdout` and `sys.stderr` alive.

`print` in CPython 3.11 only borrows its reference to `sys.stdout`. If another thread replaces the object there and frees
it, the interpreter crashes.

Invariant: a proxy lives as long as anything else refers to it or to its stream.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final

from agentflow._util.system.forks import free_in_children
from agentflow.core.values.references import other_references


class _Proxies:
    """A stream and its proxies by class. Each is in a list of its own, for `other_references`."""

    def __init__(self, stream: Any) -> None:
        self.stream = [stream]
        self.by_kind: dict[object, list[Any]] = {}

    @property
    def is_used(self) -> bool:
        is_stream_used = other_references(self.stream) > len(self.by_kind)
        return is_stream_used or any(map(other_references, self.by_kind.values()))


_lock: Final = free_in_children(threading.RLock())
_by_stream: Final[dict[int, _Proxies]] = {}
"""Guarded by `_lock`. The keys are ids, because a stream need not be hashable."""


def proxy_for(stream: Any, kind: Callable[[Any], Any]) -> Any:
    """Return the same `kind(stream)` every time. It must hold exactly one reference to the stream."""
    with _lock:
        for key, each in _by_stream.copy().items():
            if not each.is_used:
                del _by_stream[key]
        proxies = _by_stream.setdefault(id(stream), _Proxies(stream))
        return proxies.by_kind.setdefault(kind, [kind(stream)])[0]
