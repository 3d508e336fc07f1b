"""The lock of NumPy's global generator while that is hooked. NumPy enters it for each draw.

It is always `LOCK` that is acquired. Python code runs under it only while draws are routed, since a thread may lose the GIL
in such code, and then all others queue for each draw.
"""

from __future__ import annotations

import gc
import sys
import weakref
from collections.abc import Callable
from types import BuiltinMethodType
from typing import Any, ClassVar, Final

from agentflow._util.patching import Patches
from agentflow._util.system.forks import in_children
from agentflow.execution.global_state.calls import LOCK
from agentflow.execution.global_state.early_draws import EarlyDraws

_in_use: Final[list[weakref.ref[Any]]] = []
"""Bound methods of locks, to which only unrouted draws still refer. Each is freed with the last of these draws."""

EARLY_DRAWS: Final = EarlyDraws("np.random", lambda: any(method() for method in _in_use))


class DrawLock:
    """Keeps its state in the class, because `with` looks for `__enter__` there. `LOCK` guards the changes."""

    enter: ClassVar[Any] = LOCK.__enter__
    """Acquires `LOCK`, either natively or by the argument of `start_routing`."""
    is_routed: ClassVar[bool] = False
    watcher: ClassVar[property | None] = None

    __enter__: ClassVar[Any] = enter
    __exit__ = LOCK.__exit__
    release = LOCK.release

    def acquire(self) -> None:
        """Enter it until `release`."""
        self.__enter__()


def watch_draws(patches: Patches, before_draw: Callable[[DrawLock], Any]) -> None:
    """Call a function before each use of the lock, for as long as some patches last. It must return `DrawLock.enter`."""
    patches.undo_later(watch_draws, _set_watcher, None)
    _set_watcher(property(before_draw))


def start_routing(enter: Callable[[], None]) -> None:
    """Make draws enter through a function that acquires `LOCK`. Those that have begun are the `EARLY_DRAWS`."""
    with LOCK:
        if not DrawLock.is_routed:
            # A thread refers to the native method until it has the lock.
            _note_in_use([DrawLock.enter])
            _set_entry(staticmethod(enter))
            DrawLock.is_routed = True


def stop_routing() -> None:
    """Undo `start_routing`."""
    with LOCK:
        DrawLock.is_routed = False
        _set_entry(LOCK.__enter__)


def note_draws_under(bits: Any) -> None:
    """Count the draws that still use the lock of a replaced bit generator among the `EARLY_DRAWS`."""
    # The search is slow, and usually only the bit generator and this argument refer to the lock.
    if sys.getrefcount(bits.lock) > 2:
        methods = (each for each in gc.get_referrers(bits.lock) if type(each) is BuiltinMethodType)
        _note_in_use([each for each in methods if each.__name__ == "__exit__"])


def _note_in_use(methods: list[Any]) -> None:
    with LOCK:
        _in_use[:] = [*(each for each in _in_use if each()), *map(weakref.ref, methods)]
        EARLY_DRAWS.expect()


def _set_watcher(watcher: property | None) -> None:
    with LOCK:
        DrawLock.watcher = watcher
        _set_entry(vars(DrawLock)["enter"])


def _set_entry(enter: Any) -> None:
    DrawLock.enter = enter
    DrawLock.__enter__ = DrawLock.watcher or enter


def _forget_other_threads() -> None:
    """Start afresh in a forked child, in which their references are never dropped."""
    _in_use.clear()
    if not DrawLock.is_routed:
        _set_entry(LOCK.__enter__)


in_children(_forget_other_threads)
