"""Stops callbacks that do not return, and warns of mistakes in the classes of nodes.

A callback costs two tests of a flag. The watchdog sets `is_idle` at every look and the next callback clears it, so the
stacks are read only when no callback has begun since the last look.

Law: when a run is repeated with the same guard, a callback that was stopped is stopped again, at once and with the same
traceback, and one that took long and returned may take as long again.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import sys
import threading
import time
import warnings
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from types import FrameType
from typing import Any, Final, NamedTuple, Self

from agentflow.core.callback_guard import CallbackStopped, Guard
from agentflow.forks import free_in_children
from agentflow.runtime.class_warnings import Mistake, never_called, waiting, waits_of
from agentflow.runtime.slow_call import LIMIT_BYTES, LIMIT_S, Loop, SlowCall
from agentflow.runtime.watchdog import WATCHDOG, Interruption, stacks_of_threads
from agentflow.tracebacks import Place, traceback_of

__all__ = ["CallbackGuard", "simulation_guard"]

_INTERVAL_S: Final = 0.05
_SHORT_INTERVAL_S: Final = 0.005
"""Between two looks once a callback was stopped: replays will meet it again."""

_LEAST_SHARE: Final = 0.05
"""The part of the limit that is left to a loop however often it was stopped in other events."""

_NOTABLE_WAIT_S: Final = 0.2

_log = logging.getLogger("agentflow")
_shared: Final[ContextVar[CallbackGuard | None]] = ContextVar("agentflow.guard", default=None)
_stopping: Final = free_in_children(threading.Lock())
"""Held to send an interrupt and to end an interruption: none is sent after its call has ended."""
_faultless: Final[weakref.WeakSet[type]] = weakref.WeakSet()
"""Classes that need not be inspected again."""


class _Stop(NamedTuple):
    """What is reported of a callback that was stopped."""

    text: str
    places: tuple[Place, ...]


class CallbackGuard(Guard):
    """Guards the callbacks of one cluster, of one simulation and its replays, or of one exploration.

    Parameters
    ----------
    is_live : bool
        Whether the nodes run in real time: then nothing is replayed, and a callback that waits gets no warning.

    Attributes
    ----------
    has_waits : bool
        Whether a callback is known to wait in real time, which a budget of processor time does not count.
    """

    def __init__(self, *, is_live: bool = False) -> None:
        super().__init__()
        self.is_idle = True
        self.has_waits = False
        self._is_live = is_live
        self._stops: dict[tuple[str, int], dict[str, _Stop]] = {}
        """By loop and event, the calls that were stopped."""
        self._returned_s: dict[str, float] = {}
        """By event, the time of slow calls that returned."""
        self._inspected: set[type] = set()
        self._warned: set[tuple[str, int]] = set()
        self._slow: dict[FrameType, SlowCall] = {}
        self._interrupted: dict[FrameType, tuple[Interruption, _Stop]] = {}
        self._cpu_clock: dict[int, int] = {}

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        known = {"_stops": self._stops, "_returned_s": self._returned_s, "_warned": self._warned}
        return functools.partial(CallbackGuard, is_live=self._is_live), (), known

    @contextlib.contextmanager
    def shared(self) -> Iterator[None]:
        """Give this guard to the simulations that are made meanwhile, because they repeat what it has seen."""
        token = _shared.set(self)
        try:
            yield
        finally:
            _shared.reset(token)

    # --- warnings -------------------------------------------------------------------------------------

    def inspect_all(self, makers: Iterable[Callable[[], Any]]) -> None:
        """Warn of mistakes in the classes of nodes that are given together. A function's class is not known yet."""
        given = (make.func if isinstance(make, functools.partial) else make for make in makers)
        kinds = dict.fromkeys(make for make in given if isinstance(make, type))
        for kind in kinds:
            self.inspect(kind, kinds)

    def inspect(self, kind: type, others: Iterable[type] = ()) -> None:
        """Warn of mistakes in a class, once; `others` are classes that may send it messages."""
        if kind in self._inspected or kind in _faultless:
            return
        unused, waits = never_called(kind, tuple(others)), waits_of(kind)
        self.has_waits |= bool(waits)
        if not unused and not waits:
            _faultless.add(kind)
        for mistake in unused if self._is_live else unused + waits:
            self._warn(mistake)
        self._inspected.add(kind)

    def _warn(self, mistake: Mistake) -> None:
        text, file, line, module = mistake
        if (file, line) not in self._warned:
            self._warned.add((file, line))
            registry = module.setdefault("__warningregistry__", {})
            warnings.warn_explicit(text, UserWarning, file, line, str(module.get("__name__")), registry)

    # --- in the thread of the callback ----------------------------------------------------------------

    def wake(self) -> None:
        """Have the watchdog look at the call that is about to begin."""
        if hasattr(time, "pthread_getcpuclockid"):
            # Asked by the thread itself: to ask for the clock of one that has ended may crash the process.
            thread = threading.get_ident()
            self._cpu_clock[thread] = time.pthread_getcpuclockid(thread)
        WATCHDOG.watch(self)

    def finish_stop(self) -> CallbackStopped | None:
        """Return the exception for the call that has just ended, if it is an interrupted one."""
        frame = sys._getframe(1)
        with _stopping:
            if frame not in self._interrupted:
                return None
            interruption, stop = self._interrupted[frame]
            interruption.end()
            del self._interrupted[frame]
            self.is_stopping = bool(self._interrupted)
        return CallbackStopped(stop.text).with_traceback(traceback_of(stop.places))

    # --- in the watchdog's thread ---------------------------------------------------------------------

    @property
    def interval_s(self) -> float:
        """The time between two looks."""
        return _SHORT_INTERVAL_S if self._stops else _INTERVAL_S

    def look(self, stacks: Callable[[], Mapping[int, FrameType]]) -> bool:
        """Sample the calls that take long, and interrupt those that are endless; return whether to look again."""
        was_idle, self.is_idle = self.is_idle, True
        before, self._slow = self._slow, {}
        for thread, innermost in stacks().items() if was_idle or before else ():
            for frame, stack in self._calls(innermost):
                call = before.pop(frame) if frame in before else SlowCall(frame, self._cpu_of(thread))
                self._slow[frame] = call
                if stack:
                    self._examine(thread, frame, call, stack)
        for call in before.values():
            if not self._is_live and not any(call.event in events for events in self._stops.values()):
                self._returned_s[call.event] = max(call.spent_s, self._returned_s.get(call.event, 0.0))
        return not was_idle or bool(self._slow)

    def _calls(self, frame: FrameType | None) -> Iterator[tuple[FrameType, list[FrameType]]]:
        """Yield this guard's calls in a stack, each with the frames of the called function, the outermost first."""
        inner: list[FrameType] = []
        while frame is not None:
            if frame.f_code is Guard.call.__code__ and frame.f_locals["self"] is self:
                is_over = bool(inner) and inner[-1].f_code is CallbackGuard.finish_stop.__code__
                yield frame, [] if is_over else inner[::-1]
            inner.append(frame)
            frame = frame.f_back

    def _cpu_of(self, thread: int) -> Callable[[], float]:
        """Return the processor clock of a thread; that of the process where threads have none, as on Windows."""
        clock = self._cpu_clock.get(thread)

        def read() -> float:
            try:
                return time.process_time() if clock is None else time.clock_gettime(clock)
            except OSError:  # the thread has ended, and with it the call
                return 0.0

        return read

    def _examine(self, thread: int, frame: FrameType, call: SlowCall, stack: list[FrameType]) -> None:
        if frame in self._interrupted:
            self._interrupt(thread, frame, stack[0], None)
            return
        call.sample(stack)
        if call.wait and call.waited_s >= _NOTABLE_WAIT_S and not self._is_live:
            self._warn_of_wait(call)
        loop = call.endless(functools.partial(self._share, call))
        if loop is not None:
            stop = _Stop(_explanation(call), call.places(loop))
            if not self._is_live:
                stop = self._stops.setdefault(loop.source, {}).setdefault(call.event, stop)
            self._interrupt(thread, frame, stack[0], stop)

    def _share(self, call: SlowCall, loop: Loop) -> float:
        """Return the part of the limit that a loop may use: less each time it was stopped, for all nodes may be in it."""
        stopped = self._stops.get(loop.source, {})
        share = 0.0 if call.event in stopped else max(0.25 ** len(stopped), _LEAST_SHARE)
        return max(share, 2 * self._returned_s.get(call.event, 0.0) / call.limit_s)

    def _interrupt(self, thread: int, frame: FrameType, callback: FrameType, stop: _Stop | None) -> None:
        """Interrupt a call if it still runs; `stop` is given the first time."""
        interruption = Interruption(thread)
        with _stopping:
            # From here on a call that ends waits for the lock, so the interrupt cannot be raised in its caller.
            self.is_stopping = True
            innermost = stacks_of_threads().get(thread)
            if any(stack[:1] == [callback] for _, stack in self._calls(innermost)):
                if stop is not None:
                    self._interrupted[frame] = (interruption, stop)
                self._interrupted[frame][0].send()
                _wake_up(innermost)
            self.is_stopping = bool(self._interrupted)

    def _warn_of_wait(self, call: SlowCall) -> None:
        self.has_waits = True
        frame = call.own[-1]
        code = frame.f_code
        try:
            self._warn(
                waiting(code.co_qualname, call.wait, code.co_filename, frame.f_lineno, frame.f_globals)
            )
        except UserWarning as warning:  # warnings are errors, and this thread has no caller to raise them to
            _log.warning("%s", warning)


def _wake_up(frame: FrameType | None) -> None:
    """End a wait for an event, a queue or a future, in which a thread would not notice an interrupt."""
    if frame is not None and frame.f_code is threading.Condition.wait.__code__:
        waiter = frame.f_locals.get("waiter")
        if waiter is not None and waiter.locked():
            waiter.release()


def _explanation(call: SlowCall) -> str:
    """One text for time and memory: which limit an endless loop reaches first differs from run to run."""
    memory = f" and {LIMIT_BYTES / 1e9:g} GB" if call.limit_s == LIMIT_S else ""
    return (
        f"{call.name} did not return (an endless loop? No message arrives while a callback runs, so return and wait with "
        f"ctx.set_timer. callback_seconds in the class raises the limit of {call.limit_s:g} s{memory})"
    )


def simulation_guard() -> CallbackGuard:
    """Return the guard for a new simulation: the one that is being shared, or else a new one."""
    return _shared.get() or CallbackGuard()
