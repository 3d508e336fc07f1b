"""Runs the coroutines of a node's `async def` callbacks, without an event loop.

A coroutine advances only while the node handles an event, and coroutines run in the order in which they
became runnable, so a run is as deterministic as one with plain callbacks. Sleeps and timeouts are ordinary
timers of the node. Those that are due at the same instant fire in the order of their names.

Invariant: a call ends once, by its first reply or by its timeout, and its number is never used again.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator
from types import FrameType, TracebackType
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow._util.text import short_repr
from agentflow.core.custom_nodes.callback_guard import CallbackStopped, Guard
from agentflow.core.custom_nodes.callback_waits import Gather, RemoteCall, Sleep, Wait
from agentflow.core.custom_nodes.context import Context, Request, state_of
from agentflow.core.machine import Send
from agentflow.ids import NodeId

MAX_STEPS: Final = 100_000
"""How often coroutines may be resumed in one event. Only a `gather` that never waits can reach this."""

_FOREIGN: Final = (
    "a callback can await only ctx.call, ctx.sleep, ctx.gather and coroutines that use them, because it runs "
    "without an event loop; replace asyncio.sleep by ctx.sleep, and asyncio.gather and tasks by ctx.gather"
)


class Invocation(NamedTuple):
    """One call of a callback: its kind, function and arguments, and where `ctx.reply` sends to."""

    name: str
    handler: Callable[..., Any]
    args: tuple[Any, ...]
    source: NodeId | None
    request: Request | None


class _Task:
    """A coroutine: that of a callback, or one that was passed to `gather` and has a `parent`."""

    __slots__ = ("coroutine", "invocation", "parent")

    def __init__(self, coroutine: Any, invocation: Invocation, parent: _Part | None) -> None:
        self.coroutine, self.invocation, self.parent = coroutine, invocation, parent


class _Gathering:
    """A `gather` in progress. `waiter` is None once it has ended; its other coroutines still run to their end."""

    __slots__ = ("count", "invocation", "results", "returns_exceptions", "spare", "waiter")

    def __init__(self, wait: Gather, waiter: _Waiter, invocation: Invocation) -> None:
        self.waiter: _Waiter | None = waiter
        self.invocation = invocation
        self.returns_exceptions = wait.returns_exceptions
        self.count = wait.count
        self.spare = len(wait.parts) - wait.count
        """How many more parts may time out."""
        self.results: dict[int, Any] = {}


class _Part(NamedTuple):
    gathering: _Gathering
    position: int


_Waiter: TypeAlias = _Task | _Part


class Tasks:
    """The suspended callbacks of one incarnation of a node.

    `start`, `receive` and `fire` run coroutines until all are suspended. They raise what a callback raises.

    Attributes
    ----------
    invocation : Invocation
        The callback that ran last, to which an exception belongs.
    timers : dict
        By the name of a timer: what waits for it, and the number of its call, or 0 for a sleep.
    """

    def __init__(self, ctx: Context, guard: Guard, invocation: Invocation) -> None:
        self.invocation = invocation
        self.timers: dict[str, tuple[_Waiter, int]] = {}
        self._ctx, self._state, self._guard = ctx, state_of(ctx), guard
        self._calls: dict[int, tuple[_Waiter, str | None, RemoteCall]] = {}
        self._live: dict[_Task, None] = {}
        self._runnable: deque[tuple[_Task, Any, Exception | None]] = deque()

    @property
    def is_waiting(self) -> bool:
        """Whether a coroutine, call or sleep has not ended yet."""
        return bool(self._live or self._calls or self.timers)

    def start(self, coroutine: Coroutine[Any, Any, Any], invocation: Invocation) -> None:
        """Run the coroutine that a callback has returned."""
        self._spawn(coroutine, invocation, None)
        self._run()

    def receive(self, number: int, reply: Any) -> None:
        """End a call with its reply. A late or duplicated reply, or one to an earlier incarnation, is ignored."""
        if number in self._calls:
            waiter, timer, _ = self._calls.pop(number)
            if timer is not None:
                del self.timers[timer]
                self._ctx.cancel_timer(timer)
            self._settle(waiter, reply, None)
            self._run()

    def fire(self, timer: str) -> None:
        """End the sleep or the call that one of `timers` belongs to."""
        waiter, number = self.timers.pop(timer)
        error = None
        if number:
            call = self._calls.pop(number)[2]
            error = TimeoutError(
                f"{call.to} did not reply to {short_repr(call.message)} in time, and may or may not have handled "
                "it; catch TimeoutError to retry or give up"
            )
        self._settle(waiter, None, error)
        self._run()

    def drop(self) -> None:
        """Discard the coroutines of a node that has crashed.

        Python runs their `finally` blocks, here rather than in some later garbage collection. Nobody collects
        the effects of these blocks, and their exceptions have no node left to crash.
        """
        tasks, self._live = self._live, {}
        for task in tasks:
            with contextlib.suppress(Exception):
                self._guard.call(task.coroutine.close, ())

    # --- running ----------------------------------------------------------------------------------------

    def _spawn(self, coroutine: Any, invocation: Invocation, parent: _Part | None) -> None:
        task = _Task(coroutine, invocation, parent)
        self._live[task] = None
        self._runnable.append((task, None, None))

    def _run(self) -> None:
        try:
            for _ in range(MAX_STEPS):
                if not self._runnable:
                    return
                self._step(*self._runnable.popleft())
            # The oldest coroutine of the callback is the same wherever the limit has cut the loop.
            own = (task.coroutine for task in self._live if task.invocation is self.invocation)
            raise RuntimeError(
                f"the callback was resumed {MAX_STEPS:,} times without waiting for a reply or a timer (an endless "
                "loop?); await ctx.sleep in it, so that time can pass"
            ).with_traceback(_traceback(_suspended_at(next(own, None))))
        finally:
            self._ctx.request = self._state.source = None
            # After an exception, Python would warn about each coroutine that has not begun.
            for task, _, _ in self._runnable:
                if not getattr(task.coroutine, "cr_suspended", True):
                    task.coroutine.close()

    def _step(self, task: _Task, value: Any, error: Exception | None) -> None:
        """Run a coroutine up to its next wait, or its end."""
        coroutine, state = task.coroutine, self._state
        self.invocation = invocation = task.invocation
        self._ctx.request, state.source = invocation.request, invocation.source
        step: Any = (
            functools.partial(coroutine.send, value)
            if error is None
            else functools.partial(coroutine.throw, error)
        )
        # The guard reports a step by the first name, and recognizes it in a replay by the second.
        step.__name__ = getattr(coroutine, "__name__", invocation.name)
        step.__qualname__ = f"{step.__name__} of {self._ctx.id} at {state.now}"
        try:
            wait = self._guard.resume(step)
        except StopIteration as end:
            value, error = end.value, None
        except CallbackStopped:
            raise
        except Exception as raised:
            if _needs_event_loop(raised):
                raise TypeError(_FOREIGN).with_traceback(_traceback(_raised_at(raised))) from None
            if task.parent is None:
                raise
            value, error = None, raised
        else:
            if not isinstance(wait, Wait):
                raise TypeError(_FOREIGN).with_traceback(_traceback(_suspended_at(coroutine)))
            self._begin(wait, task, invocation)
            return
        del self._live[task]
        if task.parent is not None:
            self._settle(task.parent, value, error)

    def _begin(self, wait: Wait, waiter: _Waiter, invocation: Invocation) -> None:
        """Send the message and set the timer of something that is awaited."""
        state = self._state
        state.unawaited.pop(wait, None)
        if type(wait) is RemoteCall:
            state.calls = number = state.calls + 1
            state.effects.append(Send(wait.to, wait.message, None, number))
            timer = None
            if wait.timeout is not None:
                timer = self._set_timer(f"await call to {wait.to}", wait.timeout, waiter, number)
            self._calls[number] = (waiter, timer, wait)
        elif type(wait) is Sleep:
            self._set_timer("await sleep", wait.seconds, waiter, 0)
        else:
            assert type(wait) is Gather
            gathering = _Gathering(wait, waiter, invocation)
            for position, part in enumerate(wait.parts):
                if isinstance(part, Wait):
                    self._begin(part, _Part(gathering, position), invocation)
                else:
                    self._spawn(part, invocation, _Part(gathering, position))
            self._end_if_complete(gathering)

    def _set_timer(self, label: str, seconds: float, waiter: _Waiter, number: int) -> str:
        # The name does not contain the call's number, which differs between `explore` and its counterexample.
        name, others = label, itertools.count(len(self.timers) + 1)
        while name in self.timers:
            name = f"{label} ({next(others)})"
        self._ctx.set_timer(name, seconds)
        self.timers[name] = (waiter, number)
        return name

    def _settle(self, waiter: _Waiter, value: Any, error: Exception | None) -> None:
        """Pass the result of a wait or a coroutine to what waits for it."""
        if isinstance(waiter, _Task):
            self._runnable.append((waiter, value, error))
            return
        gathering, position = waiter
        if gathering.waiter is None:
            if error is not None and not isinstance(error, TimeoutError):
                self.invocation = gathering.invocation
                raise error  # nothing is left that could catch it
        elif error is None or gathering.returns_exceptions:
            gathering.results[position] = value if error is None else error
            self._end_if_complete(gathering)
        elif gathering.spare and isinstance(error, TimeoutError):
            gathering.spare -= 1
        else:
            outer, gathering.waiter = gathering.waiter, None
            self._settle(outer, None, error)

    def _end_if_complete(self, gathering: _Gathering) -> None:
        """Pass on the results of a `gather` that has enough of them."""
        if gathering.waiter is None or len(gathering.results) < gathering.count:
            return
        outer, gathering.waiter = gathering.waiter, None
        if gathering.spare:
            self._abandon(gathering)
        self._settle(outer, [gathering.results[position] for position in sorted(gathering.results)], None)

    def _abandon(self, gathering: _Gathering) -> None:
        """End the calls and sleeps that a `gather` does not need. A call to a crashed node would wait forever."""

        def is_part(waiter: _Waiter) -> bool:
            return isinstance(waiter, _Part) and waiter.gathering is gathering

        self._calls = {number: call for number, call in self._calls.items() if not is_part(call[0])}
        for timer in [name for name, (waiter, _) in self.timers.items() if is_part(waiter)]:
            del self.timers[timer]
            self._ctx.cancel_timer(timer)


def _needs_event_loop(error: Exception) -> bool:
    """Return whether an exception means that asyncio has found no event loop."""
    if not isinstance(error, RuntimeError | AttributeError):
        return False
    *_, (innermost, _, _) = _raised_at(error)
    return _is_in_asyncio(innermost) or (isinstance(error, RuntimeError) and "event loop" in str(error))


def _is_in_asyncio(frame: FrameType) -> bool:
    return frame.f_globals.get("__package__") == "asyncio"


def _suspended_at(coroutine: Any) -> Iterator[tuple[FrameType, int, int]]:
    """Yield the frame, instruction and line of a suspended coroutine and of those that it awaits."""
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame, frame.f_lasti, frame.f_lineno
        coroutine = coroutine.cr_await


def _raised_at(error: BaseException) -> Iterator[tuple[FrameType, int, int]]:
    """Yield the frame, instruction and line of each entry of an exception's traceback."""
    entry = error.__traceback__
    while entry is not None:
        yield entry.tb_frame, entry.tb_lasti, entry.tb_lineno
        entry = entry.tb_next


def _traceback(places: Iterable[tuple[FrameType, int, int]]) -> TracebackType | None:
    """Return a traceback through some frames, which ends where they enter asyncio."""
    own = itertools.takewhile(lambda place: not _is_in_asyncio(place[0]), places)
    entry = None
    for place in reversed(list(own)):
        entry = TracebackType(entry, *place)
    return entry
