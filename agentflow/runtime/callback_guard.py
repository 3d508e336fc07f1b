"""Stops callbacks that do not return, and warns of mistakes in the classes of nodes.

A thread records the callback that it is in. The watchdog sets `is_idle` at every look and the next callback clears
it, so a call that is in progress while the flag is set has run since the last look. Only then is a stack read.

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
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from types import FrameType
from typing import Any, Final, NamedTuple, Self, TypeAlias

from agentflow._util.forks import free_in_children
from agentflow._util.tracebacks import Place, traceback_of
from agentflow.core.callback_guard import CallbackStopped, Guard, Interrupt
from agentflow.runtime.class_warnings import Mistake, never_called, waiting, waits_of
from agentflow.runtime.slow_call import LIMIT_BYTES, LIMIT_S, Loop, SlowCall
from agentflow.runtime.thread_stacks import stack_of, variables_in
from agentflow.runtime.watchdog import WATCHDOG, Interruption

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


_Call: TypeAlias = "tuple[CallbackGuard, Callable[..., Any], tuple[Any, ...], _Call | None]"
"""The guard, function and arguments of a call, and the call within which it is made. Tables keyed by its `id` also hold it."""


class _Thread:
    """The calls that the thread which made this object is in."""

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
        """Return the frames of a call, the outermost first; none if a call begins or ends meanwhile."""
        innermost, calls = self.innermost, self.calls()
        stack = stack_of(self.id)
        starts = [at for at, frame in enumerate(stack, 1) if frame.f_code is CallbackGuard.call.__code__]
        if self.innermost is not innermost or len(starts) != len(calls):
            return []
        return next((stack[at:] for at, each in zip(starts, calls, strict=True) if each is call), [])


_threads: Final[dict[int, _Thread]] = {}
_local: Final = threading.local()


class CallbackGuard(Guard):
    """Guards the callbacks of one cluster, of one simulation and its replays, or of one exploration.

    Parameters
    ----------
    is_live : bool
        Whether the nodes run in real time: then nothing is replayed, and a callback that waits gets no warning.

    Attributes
    ----------
    is_idle : bool
        Whether no call has begun since the watchdog's last look.
    has_waits : bool
        Whether a callback is known to wait in real time, which a budget of processor time does not count.
    """

    def __init__(self, *, is_live: bool = False) -> None:
        self.is_idle = True
        self.has_waits = False
        self._is_live = is_live
        self._is_stopping = False
        self._stops: dict[tuple[str, int], dict[str, _Stop]] = {}
        """By loop and event, the calls that were stopped."""
        self._returned_s: dict[str, float] = {}
        """By event, the time of slow calls that returned."""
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

    def call(self, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        """Return `function(*args)`, or raise `CallbackStopped` if it is endless."""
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
                        # A cycle through this frame would keep all that the callback has allocated.
                        del stopped

    def _wake(self) -> None:
        """Have the watchdog look at the call that is about to begin."""
        if hasattr(time, "pthread_getcpuclockid"):
            # Asked by the thread itself: to ask for the clock of one that has ended may crash the process.
            thread = threading.get_ident()
            self._cpu_clock[thread] = time.pthread_getcpuclockid(thread)
        WATCHDOG.watch(self)

    def _finish_stop(self, call: _Call) -> CallbackStopped | None:
        """Return the exception for the call that has just ended, if it is an interrupted one."""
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
        """The time between two looks."""
        return _SHORT_INTERVAL_S if self._stops else _INTERVAL_S

    def look(self) -> bool:
        """Sample the calls that take long, and interrupt those that are endless; return whether to look again."""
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
        """Return the processor clock of a thread; that of the process where threads have none, as on Windows."""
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
        """Return the part of the limit that a loop may use: less each time it was stopped, for all nodes may be in it."""
        stopped = self._stops.get(loop.source, {})
        share = 0.0 if call.event in stopped else max(0.25 ** len(stopped), _LEAST_SHARE)
        return max(share, 2 * self._returned_s.get(call.event, 0.0) / call.limit_s)

    def _interrupt(self, thread: _Thread, call: _Call, stop: _Stop | None) -> None:
        """Interrupt a call if it still runs; `stop` is given the first time."""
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
                waiting(code.co_qualname, call.wait, code.co_filename, frame.f_lineno, frame.f_globals)
            )
        except UserWarning as warning:  # warnings are errors, and this thread has no caller to raise them to
            _log.warning("%s", warning)


def _wake_up(stack: list[FrameType]) -> None:
    """End a wait for an event, a queue or a future, in which a thread would not notice an interrupt."""
    if stack and stack[-1].f_code is threading.Condition.wait.__code__:
        waiter = variables_in(stack[-1]).get("waiter")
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
