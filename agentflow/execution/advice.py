"""Tells the user of time that is lost to a choice which only the user can make.

Each piece of advice is logged once per function, and only after the loss was measured. It is not a Python warning, since
the program is correct, and `-W error` should not make it fail on a slow day.
"""

from __future__ import annotations

import logging
import sys
import threading
from typing import Final

from agentflow.core.nodes.messages import Order
from agentflow.objects.shared_memory import MANY_READERS

__all__ = ["Advisor", "TurnAdvisor"]

SERIAL_SECS: Final = 2.0
"""How long tasks hold the GIL before the user hears of it. Starting processes can take a second."""

WORTH_SENDING_SECS: Final = 5e-4
"""Shorter calls gain too little in another process."""

COPY_SECS: Final = 0.25
"""How much time is lost on copies before the user hears of it."""

SLOW_COPY_SECS: Final = 5e-4
"""An argument that is copied faster is not a large one."""

TURN_SECS: Final = 0.5
"""How long a task waits for its turn at global state before the user hears of it."""

_log = logging.getLogger("agentflow")


class Advisor:
    """Collects the measured losses of one cluster. Its lock guards the copies, and the gate's watcher owns the rest."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._copies: dict[str, tuple[int, float, float]] = {}
        self._advised: set[str] = set()
        self._serial_since: dict[str, tuple[float, float]] = {}
        """For each function that is using only one core, its `serial_secs` and the machine's idle time at that moment."""

    def note_serial(self, name: str, serial_secs: float, call_secs: float | None, cores: int) -> None:
        """Record for how long a function's tasks have shared one core."""
        if serial_secs < SERIAL_SECS / 4:
            self._serial_since.pop(name, None)
            return
        if name in self._advised or cores == 1 or not getattr(sys, "_is_gil_enabled", lambda: True)():
            return
        if name in self._copies:  # the copies hold the GIL, and they have a better remedy
            return
        if name not in self._serial_since:
            self._serial_since[name] = serial_secs, _idle_secs()
        began, idle_secs = self._serial_since[name]
        if serial_secs < SERIAL_SECS or serial_secs - began < SERIAL_SECS / 2:
            return
        del self._serial_since[name]
        idle_cores = min((_idle_secs() - idle_secs) / (serial_secs - began), cores - 1)
        # Without idle cores the cause is other programs, and processes would not help.
        if idle_cores > 0.5 and (call_secs is None or call_secs > WORTH_SENDING_SECS):
            self._advised.add(name)
            _advise(
                "The tasks of %s hold the GIL: they have used one of %d cores for %.1f s, and processes could have "
                'saved up to %.1f s of that. To use every core: af.Cluster(executor="processes")',
                name,
                cores,
                serial_secs,
                serial_secs * idle_cores / (1 + idle_cores),
            )

    def note_copies(self, name: str, count: int, copy_secs: float, call_secs: float) -> None:
        """Record the time that calls of a function spent on copying shared arguments, and on the calls themselves."""
        with self._lock:
            if name in self._advised:
                return
            calls, copying, calling = self._copies.pop(name, (0, 0.0, 0.0))
            calls, copying, calling = calls + count, copying + copy_secs, calling + call_secs
            if copying < max(calling, calls * SLOW_COPY_SECS):
                return
            # Only the first readers of a large array copy it; later ones map it.
            if copying < COPY_SECS or calls <= 2 * MANY_READERS:
                self._copies[name] = calls, copying, calling
                return
            self._advised.add(name)
        _advise(
            "%d tasks of %s have spent %.2f s on copying their arguments, and %.2f s on running. Each gets a copy so that it "
            "may change them. If they only read a large argument, let the function refer to it instead of receiving it: "
            "cluster.map(lambda item: %s(item, data), items)",
            calls,
            name,
            copying,
            calling,
            "f" if name == "lambda" else name,
        )


class TurnAdvisor:
    """Tells once per process and library that tasks take turns. The turn's lock guards it."""

    def __init__(self) -> None:
        self._advised: set[str] = set()

    def note_wait(self, holder: Order, use: str, remedy: str, waited_secs: float) -> None:
        """Record for how long a task has been waiting for the turn."""
        if waited_secs >= TURN_SECS and use not in self._advised:
            self._advised.add(use)
            _start_logging(
                "Task %r %s, whose state all threads share, so such tasks run one at a time. To run them in parallel, "
                'write %s, or use af.Cluster(executor="processes")',
                holder.id,
                use,
                remedy,
            )

    def note_overlap(self, holder: Order, use: str) -> str:
        """Report that a task has lost the turn and may still draw. Return that as a reason not to cache results."""
        fact = (
            f"{holder.id!r} of {holder.run} {use} and was given up or is blocked, so other tasks use that generator "
            'while it still runs, and their numbers may not be reproducible; use af.Cluster(executor="processes")'
        )
        _start_logging("%s", fact)
        return fact


def _advise(text: str, *args: object) -> None:
    _start_logging(text, *args).join()


def _start_logging(text: str, *args: object) -> threading.Thread:
    """Log from a new thread. On a task's thread, the text would go to the task's output instead of the user's."""
    thread = threading.Thread(target=_log.warning, args=(text, *args), name="agentflow-advice", daemon=True)
    thread.start()
    return thread


def _idle_secs() -> float:
    import psutil

    return psutil.cpu_times().idle
