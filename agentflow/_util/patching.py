"""Changes to Python and to libraries that last only while something needs them.

Invariant: when the last holder has released a `Patches`, its changes are undone, latest first. What another library has put on
top of one stays, and keeps working.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import sys
import threading
import weakref
from collections.abc import Callable, Collection, Hashable
from types import FunctionType, MethodType
from typing import Any, Final

from agentflow._util.after_import import AfterImport
from agentflow._util.system.forks import free_in_children

LINGER_SECS: Final = 0.5
"""Unused patches stay for this long, and at most twice as long, since applying them takes milliseconds."""

LINGERING_THREAD: Final = "agentflow-unpatch"

_MISSING: Final = object()

_lock: Final = free_in_children(threading.RLock())
"""It is never held while waiting for an import, so an importing thread may take it."""

_wrappers: Final[weakref.WeakKeyDictionary[Any, tuple[Patches, Any]]] = weakref.WeakKeyDictionary()
"""Who made each wrapper, and what it replaced."""


class Patches:
    """Changes with a common lifetime. Its methods are thread-safe.

    Examples
    --------
    >>> import string
    >>> patches = Patches()
    >>> patches.hold("me")
    >>> patches.set_attribute(string, "digits", "01")
    >>> patches.release("me")
    >>> string.digits
    '0123456789'
    """

    def __init__(self) -> None:
        self.holders: set[Hashable] = set()
        self._undo: dict[Hashable, Callable[[], object]] = {}
        self._applied: set[Hashable] = set()
        self._lingering: dict[Hashable, _Lingering] = {}
        self._renewed: set[Hashable] = set()

    def hold(self, holder: Hashable) -> None:
        """Keep the changes until `release`. Call it before making one."""
        with _lock:
            self.holders.add(holder)

    def release(self, holder: Hashable) -> None:
        """Undo the changes, unless something else holds them."""
        with _lock:
            self.holders.discard(holder)
            self._renewed.discard(holder)
            if holder in self._lingering:
                self._lingering.pop(holder).end()
            if not self.holders:
                self._applied.clear()
                self._undo_all()

    def linger(self, holder: Hashable, is_busy: Callable[[], bool] = bool) -> None:
        """Hold the changes until `release`, or until the holder has neither called this nor been busy for a while."""
        with _lock:
            self.holders.add(holder)
            self._renewed.add(holder)
            if holder in self._lingering and self._lingering[holder].is_alive():  # a fork ends the thread
                return
            thread = _Lingering(functools.partial(self._release_if_idle, holder, is_busy))
            self._lingering[holder] = thread
            with contextlib.suppress(RuntimeError):  # the interpreter is exiting, so the changes may stay
                thread.start()

    def _release_if_idle(self, holder: Hashable, is_busy: Callable[[], bool]) -> None:
        if is_busy():
            self._renewed.add(holder)
        elif holder in self._renewed:
            self._renewed.remove(holder)
        else:
            self.release(holder)

    def include(self, other: Patches) -> None:
        """Hold other patches for as long as these last."""
        if self not in other.holders:
            self.undo_later(other, other.release, self)
            other.hold(self)

    def _undo_all(self) -> None:
        try:
            while self._undo:
                self._undo.popitem()[1]()
        finally:
            if self._undo:  # one has raised, or was interrupted
                self._undo_all()

    def undo_later(self, what: Hashable, undo: Callable[..., object], *args: Any) -> None:
        """Register `undo(*args)` before a change. Only the first change of `what` counts."""
        if what not in self._undo:
            self._undo.setdefault(what, functools.partial(undo, *args))

    def once(self, what: Hashable, patch: Callable[..., object], *args: Any) -> None:
        """Call `patch(*args)`, unless `what` is patched already."""
        if what not in self._applied:
            with _lock:
                if what not in self._applied:
                    patch(*args)
                    self._applied.add(what)

    def set_attribute(self, owner: Any, name: str, value: Any) -> None:
        """Set an attribute. It is restored only if it still has this value."""
        if vars(owner).get(name, _MISSING) is not value:
            with _lock:
                before = vars(owner).get(name, _MISSING)
                self.undo_later((owner, name, id(value)), _restore, owner, name, value, before)
                setattr(owner, name, value)

    def wrap(self, owner: Any, name: str, around: Callable[..., Any]) -> None:
        """Make a function or method call `around(original, *args, **kwargs)`, unless our wrapper is there already.

        A wrapper that another library has wrapped in turn cannot be removed. It then only calls the original.
        """
        with _lock:
            if type(found := getattr(owner, name)) is not FunctionType or found not in self._undo:
                self._wrap(owner, name, found, MethodType(around, found))

    def _wrap(self, owner: Any, name: str, original: Any, call: Callable[..., Any]) -> None:
        @functools.wraps(original, updated=())
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            return call(*args, **kwargs)

        def undo() -> None:
            nonlocal call
            call = original
            # This also removes earlier wrappers of ours, which were covered when they were undone.
            while (made := _origin(top := getattr(owner, name))) and top not in made[0]._undo:
                setattr(owner, name, made[1])

        _wrappers[wrapper] = self, vars(owner).get(name, original)
        self._undo[wrapper] = undo
        setattr(owner, name, wrapper)

    def add_finder(self, finder: Any) -> None:
        """Put a finder first in `sys.meta_path`."""
        self.undo_later(finder, _remove_finder, finder)
        self.once(finder, lambda: sys.meta_path.insert(0, finder))

    def patch_modules(self, names: Collection[str], patch: Callable[[list[str]], None]) -> None:
        """Call `patch` with the modules that are imported, and with each of the others when it is. It may get one twice."""
        if patch in self._applied:
            return

        def patch_late(name: str) -> None:
            with _lock:
                if finder in self._applied:  # the import may have outlasted the last holder
                    patch([name])

        finder = AfterImport(names, patch_late)
        self.once((patch, AfterImport), self.add_finder, finder)
        loaded = [name for name in names if sys.modules.get(name)]
        for name in loaded:
            importlib.import_module(name)  # it waits if another thread is in the middle of that
        self.once(patch, patch, loaded)


class _Lingering(threading.Thread):
    """Calls `check` at intervals, under the lock."""

    def __init__(self, check: Callable[[], None]) -> None:
        super().__init__(name=LINGERING_THREAD, daemon=True)
        self._check: Callable[[], None] | None = check
        self._ended = threading.Event()

    def end(self) -> None:
        """Stop the calls. The caller has the lock."""
        # Python may exit before this thread wakes, and would not clean up what it still refers to.
        self._check = None
        self._ended.set()

    def run(self) -> None:
        while not self._ended.wait(LINGER_SECS):
            with _lock:
                if self._check is not None:
                    self._check()


FOR_TASKS: Final = Patches()
"""Connects threads, log records and progress bars with their tasks. It is held while tasks run in this process."""

BORROWED: Final = Patches()
"""The program's settings in another process. Our calls hold it where others work too, as in a worker of Dask or Ray.

Nothing releases it in our own processes, so there the settings stay.
"""


def _origin(function: Any) -> tuple[Patches, Any] | None:
    return _wrappers.get(function) if type(function) is FunctionType else None


def _restore(owner: Any, name: str, ours: Any, before: Any) -> None:
    if vars(owner).get(name, _MISSING) is not ours:
        return
    if before is _MISSING:
        delattr(owner, name)
    else:
        setattr(owner, name, before)


def _remove_finder(finder: Any) -> None:
    # A new list, or an import that is going through the old one on another thread would skip a finder.
    sys.meta_path = [each for each in sys.meta_path if each is not finder]
