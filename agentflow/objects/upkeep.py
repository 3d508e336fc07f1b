"""Runs a store's slow work, which the cluster's loop causes but must not wait for."""

from __future__ import annotations

import threading
from collections.abc import Callable

from agentflow._util.system.forks import free_in_children


class Upkeep:
    """Calls a function on a thread that exists only while a call is due. `_lock` guards its state.

    Every request is followed by a call, and the requests within `delay_secs` share one.
    """

    def __init__(self, name: str, delay_secs: float = 0.0) -> None:
        self._name = name
        self._delay_secs = delay_secs
        self._lock = free_in_children(threading.RLock())  # reentrant: a finalizer in here may delete a value
        self._due: Callable[[], None] | None = None
        self._thread: threading.Thread | None = None
        self._closed = threading.Event()

    def request(self, work: Callable[[], None]) -> None:
        """Have `work` called soon, unless this is closed."""
        with self._lock:
            if self._closed.is_set():
                return
            self._due = work
            if self._thread is None or not self._thread.is_alive():
                self._thread = threading.Thread(target=self._run, name=self._name, daemon=True)
                try:
                    self._thread.start()
                except RuntimeError:  # Python is exiting or out of threads; the next request tries again
                    self._thread = self._due = None

    def close(self) -> None:
        """Make a due call without delay, and wait for it."""
        with self._lock:
            self._closed.set()
            thread = self._thread
        # The garbage collector may close a cluster on any thread.
        if thread is not None and thread.is_alive() and thread is not threading.current_thread():
            thread.join()

    def _run(self) -> None:
        while True:
            self._closed.wait(self._delay_secs)
            with self._lock:
                work, self._due = self._due, None
                if work is None:
                    self._thread = None
                    return
            work()
