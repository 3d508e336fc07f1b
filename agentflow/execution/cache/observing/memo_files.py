"""The files that memoized helpers have read. Their later callers depend on these without opening them.

A hook finds the helper on the stack. The watch of folders has no stack, so what it reports during a call counts for each
helper that has run meanwhile and may use native code.

Invariant: a file is recorded before any call that got the helper's value ends, even if the call that ran the helper is still
running.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable
from typing import Final

from agentflow._util.system.forks import free_in_children, in_children
from agentflow.execution.file_facts.facts import FILE, Aspect, Fact, current_fact, is_unchanged, state_of
from agentflow.execution.file_facts.folder_watch import WATCH, Window

_files: Final[dict[str, dict[tuple[Aspect, str], Fact | None]]] = {}
_forgetting: Final = free_in_children(threading.RLock())


def files_of_memo(name: str) -> dict[tuple[Aspect, str], Fact | None]:
    """Return the inputs of the helper with this `memo_name`. Any thread adds to them, and readers take a copy.

    What it has made itself, as by a download, counts as it left it, and is None until its caller ends.
    """
    return _files.setdefault(name, {})


def outdated_in(name: str) -> list[tuple[Aspect, str]]:
    """List the inputs of a helper that have changed since it read them."""
    return [key for key, fact in files_of_memo(name).copy().items() if fact and not is_unchanged(fact)]


def forget_outdated(name: str) -> None:
    """Drop the changed inputs of a helper whose cache is empty. It need not read them again."""
    # Without the lock, another call could drop an input and read it again, and this one would drop the new record.
    with _forgetting:
        for key in outdated_in(name):
            files_of_memo(name).pop(key, None)


class Loads:
    """The windows of the running calls that can reach a memoized helper. Its methods are thread-safe."""

    def __init__(self) -> None:
        self._lock = free_in_children(threading.RLock())
        self._open: dict[Window, tuple[Callable[[], Iterable[str]], set[tuple[str, str]]]] = {}
        in_children(self._open.clear)

    def add(self, window: Window, have_run: Callable[[], Iterable[str]]) -> None:
        """Add a call's window, and a function that names the helpers that have run since the call began."""
        with self._lock:
            self._open[window] = have_run, set()

    def record(self, aspect_of: Callable[[str], Aspect | None]) -> None:
        """Count the files in all windows for their helpers. `aspect_of` says how a path counts, if it does."""
        with self._lock:
            for window, (have_run, recorded) in self._open.items():
                names = list(have_run())
                for path in _read_in(window) if names else ():
                    new = [name for name in names if (name, path) not in recorded]
                    if new and (aspect := aspect_of(path)) is not None:
                        fact = current_fact(aspect, path)
                        for name in new:
                            files_of_memo(name)[aspect, path] = fact
                            recorded.add((name, path))

    def remove(self, window: Window) -> None:
        """Remove the window of a call that has ended."""
        with self._lock:
            self._open.pop(window, None)


def _read_in(window: Window) -> list[str]:
    """List the files that a call may have read natively, apart from those that it was given, which are its own."""
    return [
        path
        for path, use in WATCH.uses_in(window)
        if path not in window.given and state_of(Aspect.EXISTENCE, path) == FILE
        # A file that is new and has not been read is an output.
        if use.read_at is not None or os.stat(path).st_ctime_ns <= window.opened_ns
    ]


LOADS: Final = Loads()
