"""Stops callbacks that do not return, and warns about mistakes in node classes.

Each thread records the callback that it is running. The watchdog sets `is_idle` at every poll and the
next callback clears it, so a call in progress while the flag is set has been running since the last poll.
Only then is its stack sampled.

Replays are deterministic: with the same guard, a callback that was stopped is stopped again immediately,
with the same traceback, and a slow one that returned is allowed to take as long again.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import sys
import threading
import time
import warnings
import weakref
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from types import FrameType
from typing import Any, Final, NamedTuple, Self, TypeAlias

from agentflow._util.context_variables import setting
from agentflow._util.system.forks import free_in_children
from agentflow.core.custom_nodes.callback_guard import CallbackStopped, Guard, Interrupt
from agentflow.errors.tracebacks import Place, traceback_of
from agentflow.runtime.class_warnings import ClassWarning, never_called, wait_warning, waits_of
from agentflow.runtime.slow_call import LIMIT_BYTES, LIMIT_S, Loop, SlowCall
from agentflow.runtime.watchdog import WATCHDOG, Interruption, stack_of, variables_in

_INTERVAL_S: Final = 0.05
_SHORT_INTERVAL_S: Final = 0.005
"""The polling interval after a callback was stopped, because replays will run into it again."""

_MIN_SHARE: Final = 0.05
"""The smallest fraction of the limit that a loop gets, however often it was stopped in other events."""

_NOTABLE_WAIT_S: Final = 0.2

_log = logging.getLogger("agentflow")
_shared: Final[ContextVar[CallbackGuard | None]] = ContextVar("agentflow.guard", default=None)
_stopping: Final = free_in_children(threading.Lock())
"""Held while sending an interrupt and while ending one, so that none is sent after its call has returned."""
_clean_classes: Final[weakref.WeakSet[type]] = weakref.WeakSet()
"""Classes that need not be inspected again."""


class _Stop(NamedTuple):
    """The message and traceback for a callback that was stopped."""

    text: str
    places: tuple[Place, ...]


_Call: TypeAlias = "tuple[CallbackGuard, Callable[..., Any], tuple[Any, ...], _Call | None]"
"""The guard, function and arguments of a call, and the enclosing call. Tables keyed by its `id` keep it alive."""


class _Thread:
    """The stack of guarded calls in the thread that created this object."""

    __slots__ = ("id", "innermost")

    def __init__(self) -> None:
        self.id = threading.get_ident()
        self.innermost: _Call | None = None

    def calls(self) -> list[_Call]:
        """Return the calls in progress, the outermost first."""
        calls, call = [], self.innermost
        while call is not None:
            calls.append(call)
            call = call[-1]
        return calls[::-1]

    def stack_below(self, call: _Call) -> list[FrameType]:
        """Return the frames of a call, outermost first, or none if a call began or ended during the read."""
        innermost, calls = self.innermost, self.calls()
        stack = stack_of(self.id)
        starts = [at for at, frame in enumerate(stack, 1) if frame.f_code is CallbackGuard.call.__code__]
        if self.innermost is not innermost or len(starts) != len(calls):
            return []
        return next((stack[at:] for at, each in zip(starts, calls, strict=True) if each is call), [])


_threads: Final[dict[int, _Thread]] = {}
_local: Final = threading.local()


class CallbackGuard(Guard):
    """Guards the callbacks of one cluster, one simulation and its replays, or one exploration.

    Parameters
    ----------
    is_live : bool
        Whether the nodes run in real time. If so, nothing is replayed and blocking callbacks cause no warning.

    Attributes
    ----------
    is_idle : bool
        Whether no call has begun since the watchdog's last poll.
    has_waits : bool
        Whether a callback is known to block in real time, which a CPU time budget would not count.
    """

    def __init__(self, *, is_live: bool = False) -> None:
        self.is_idle = True
        self.has_waits = False
        self._is_live = is_live
        self._is_stopping = False
        self._stops: dict[tuple[str, int], dict[str, _Stop]] = {}
        """The calls that were stopped, by loop and by event."""
        self._returned_s: dict[str, float] = {}
        """The duration of slow calls that returned, by event."""
        self._inspected: set[type] = set()
        self._warned: set[tuple[str, int]] = set()
        self._slow: dict[int, tuple[_Call, SlowCall]] = {}
        self._interrupted: dict[int, tuple[_Call, Interruption, _Stop]] = {}
        self._cpu_clock: dict[int, int] = {}

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        known = {"_stops": self._stops, "_returned_s": self._returned_s, "_warned": self._warned}
        return functools.partial(CallbackGuard, is_live=self._is_live), (), known

    def shared(self) -> contextlib.AbstractContextManager[None]:
        """Make the simulations created in this block use this guard, because they replay the same events."""
        return setting(_shared, self)

    # --- warnings -------------------------------------------------------------------------------------

    def inspect_all(self, factories: Iterable[Callable[[], Any]]) -> None:
        """Warn about mistakes in node classes that are used together. Factory functions are skipped."""
        given = (make.func if isinstance(make, functools.partial) else make for make in factories)
        kinds = dict.fromkeys(make for make in given if isinstance(make, type))
        for kind in kinds:
            self.inspect(kind, kinds)

    def inspect(self, kind: type, others: Iterable[type] = ()) -> None:
        """Warn once about mistakes in a class; `others` are classes that may send it messages."""
        if kind in self._inspected or kind in _clean_classes:
            return
        unused, waits = never_called(kind, tuple(others)), waits_of(kind)
        self.has_waits |= bool(waits)
        if not unused and not waits:
            _clean_classes.add(kind)
        for warning in unused if self._is_live else unused + waits:
            self._warn(warning)
        self._inspected.add(kind)

    def _warn(self, warning: ClassWarning) -> None:
        text, file, line, module = warning
        if (file, line) not in self._warned:
            self._warned.add((file, line))
            registry = module.setdefault("__warningregistry__", {})
            warnings.warn_explicit(text, UserWarning, file, line, str(module.get("__name__")), registry)

    # --- in the thread of the callback ----------------------------------------------------------------

    def call(self, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        """Return `function(*args)`, or raise `CallbackStopped` if it does not return in time."""
        try:
            thread = _local.thread
        except AttributeError:
            thread = _local.thread = _threads[threading.get_ident()] = _Thread()
        outer = thread.innermost
        thread.innermost = call = (self, function, args, outer)
        try:
            if self.is_idle:
                self._wake()
            return function(*args)
        finally:
            thread.innermost = outer  # first, because an interrupt can be raised at any function call
            if self._is_stopping:
                try:
                    stopped = self._finish_stop(call)
                except Interrupt:  # one that was still pending when the function ended
                    stopped = self._finish_stop(call)
                if stopped is not None:
                    try:
                        raise stopped from None
                    finally:
                        # A reference cycle through this frame would keep the callback's allocations alive.
                        del stopped

    def resume(self, step: Callable[[], Any]) -> Any:
        """Run a step without the event loop of a notebook or a live cluster, so that asyncio fails everywhere alike.

        Otherwise `asyncio.create_task` would run its coroutine outside the node, in real time.
        """
        loop = asyncio._get_running_loop()
        try:
            asyncio._set_running_loop(None)
            return self.call(step, ())
        finally:
            asyncio._set_running_loop(loop)

    def _wake(self) -> None:
        """Ask the watchdog to watch the call that is about to begin."""
        # Pyodide has the function, but it always fails.
        if sys.platform != "emscripten" and hasattr(time, "pthread_getcpuclockid"):
            # The thread gets its own clock id: doing that for a thread that has ended can crash the process.
            thread = threading.get_ident()
            self._cpu_clock[thread] = time.pthread_getcpuclockid(thread)
        WATCHDOG.watch(self)

    def _finish_stop(self, call: _Call) -> CallbackStopped | None:
        """Return the exception to raise if the call that just ended was interrupted."""
        with _stopping:
            if id(call) not in self._interrupted:
                return None
            _, interruption, stop = self._interrupted[id(call)]
            interruption.end()
            del self._interrupted[id(call)]
            self._is_stopping = bool(self._interrupted)
        return CallbackStopped(stop.text).with_traceback(traceback_of(stop.places))

    # --- in the watchdog's thread ---------------------------------------------------------------------

    @property
    def interval_s(self) -> float:
        """Seconds between two polls."""
        return _SHORT_INTERVAL_S if self._stops else _INTERVAL_S

    def poll(self) -> bool:
        """Sample slow calls and interrupt endless ones. Return whether to keep polling."""
        running = [(thread, call) for thread in _threads.copy().values() for call in thread.calls()]
        was_idle, self.is_idle = self.is_idle, True
        before, self._slow = self._slow, {}
        for thread, call in running:
            guard, function, args, _ = call
            if guard is self and (was_idle or id(call) in before):
                if id(call) in before:
                    _, slow = before.pop(id(call))
                else:
                    slow = SlowCall(function, args, self._cpu_of(thread.id))
                self._slow[id(call)] = (call, slow)
                self._examine(thread, call, slow)
        for _, slow in before.values():
            if not self._is_live and not any(slow.event in events for events in self._stops.values()):
                self._returned_s[slow.event] = max(slow.spent_s, self._returned_s.get(slow.event, 0.0))
        return not was_idle or bool(self._slow)

    def _cpu_of(self, thread: int) -> Callable[[], float]:
        """Return the CPU clock of a thread, or that of the process where threads have none, as on Windows."""
        clock = self._cpu_clock.get(thread)

        def read() -> float:
            if sys.platform == "win32" or clock is None:
                return time.process_time()
            try:
                return time.clock_gettime(clock)
            except OSError:  # the thread has ended, and with it the call
                return 0.0

        return read

    def _examine(self, thread: _Thread, call: _Call, slow: SlowCall) -> None:
        if id(call) in self._interrupted:
            self._interrupt(thread, call, None)
            return
        stack = thread.stack_below(call)
        if not stack:
            return
        slow.sample(stack)
        if slow.wait and slow.waited_s >= _NOTABLE_WAIT_S and not self._is_live:
            self._warn_of_wait(slow)
        loop = slow.endless(functools.partial(self._share, slow))
        if loop is not None:
            stop = _Stop(_explanation(slow), slow.places(loop))
            if not self._is_live:
                stop = self._stops.setdefault(loop.source, {}).setdefault(slow.event, stop)
            self._interrupt(thread, call, stop)

    def _share(self, call: SlowCall, loop: Loop) -> float:
        """Return the fraction of the limit that a loop may use.

        It shrinks each time the loop is stopped, because every node may run into the same loop.
        """
        stopped = self._stops.get(loop.source, {})
        share = 0.0 if call.event in stopped else max(0.25 ** len(stopped), _MIN_SHARE)
        return max(share, 2 * self._returned_s.get(call.event, 0.0) / call.limit_s)

    def _interrupt(self, thread: _Thread, call: _Call, stop: _Stop | None) -> None:
        """Interrupt a call if it is still running. `stop` is passed only the first time."""
        interruption = Interruption(thread.id)
        with _stopping:
            # From here on a call that ends waits for the lock, so the interrupt cannot be raised in its caller.
            self._is_stopping = True
            if any(each is call for each in thread.calls()):
                if stop is not None:
                    self._interrupted[id(call)] = (call, interruption, stop)
                self._interrupted[id(call)][1].send()
                _wake_up(thread.stack_below(call))
            self._is_stopping = bool(self._interrupted)

    def _warn_of_wait(self, call: SlowCall) -> None:
        self.has_waits = True
        frame = call.own[-1]
        code = frame.f_code
        try:
            self._warn(
                wait_warning(code.co_qualname, call.wait, code.co_filename, frame.f_lineno, frame.f_globals)
            )
        except UserWarning as warning:  # warnings are errors, and this thread has no caller to raise them to
            _log.warning("%s", warning)


def _wake_up(stack: list[FrameType]) -> None:
    """Wake a thread that is blocked on an event, queue or future, where it would not see an interrupt."""
    if stack and stack[-1].f_code is threading.Condition.wait.__code__:
        waiter = variables_in(stack[-1]).get("waiter")
        if waiter is not None and waiter.locked():
            waiter.release()


def _explanation(call: SlowCall) -> str:
    """Return the error message. It names both the time and the memory limit, since either may be hit first."""
    memory = f" and {LIMIT_BYTES / 1e9:g} GB" if call.limit_s == LIMIT_S else ""
    return (
        f"{call.name} did not return (an endless loop? No message arrives while a callback runs, so await "
        f"ctx.sleep, or return and wait with ctx.set_timer. callback_seconds in the class raises the limit of {call.limit_s:g} s{memory})"
    )


def simulation_guard() -> CallbackGuard:
    """Return the guard for a new simulation: the shared one if there is one, otherwise a new one."""
    return _shared.get() or CallbackGuard()
