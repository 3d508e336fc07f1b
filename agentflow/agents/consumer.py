"""Runs an agent's handlers on the messages from its mailbox, up to `parallel` at a time.

Invariant: handlers start in the order of their messages, and at most `parallel` run at once. Coroutines
run on the bus's loop. Synchronous functions run in the agent's threads, so that one that blocks cannot
delay an election; in a simulation they are called directly. If a handler raises, only its message fails.

A single asyncio task reads the mail and awaits the handlers, because a task per message would cost more
than most handlers do. When a handler suspends and `parallel` allows another, its batch is *set aside*:
the task stays with that handler, and a new task continues with the mail.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import math
import time
from collections.abc import AsyncGenerator, Callable, Generator
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from agentflow._util.masked_logs import masked_logger
from agentflow.agents.bus import Bus
from agentflow.agents.handlers import Handler, Handlers
from agentflow.agents.thread import HandlerThread
from agentflow.core.agents.handle_messages import Done, Mail, Outcome, Part, Wish
from agentflow.core.agents.messages import SCALAR, AgentMessage, as_type, copied
from agentflow.errors import Closed, RequestTimeout
from agentflow.execution.telemetry.tracing import spans_here
from agentflow.execution.worker.failures import report_of
from agentflow.runtime.loops import current_agent

READER_TIMEOUT_SECS: Final = 600.0
"""A streaming handler fails if its reader asks for no more parts for this many seconds."""

_log = masked_logger("agentflow")
_HANDLED = Outcome("handled")
_EXPIRED = Outcome("expired")
_UNHANDLED = Outcome("unhandled")
_CANCELLED = Outcome("cancelled")
_END = object()
_set = msgspec.structs.force_setattr


class Handling(msgspec.Struct, frozen=True):
    """The message being handled. Messages that its handler sends inherit its conversation and deadline.

    Parameters
    ----------
    agent : str
        The agent whose handler is running.
    message : AgentMessage
        The message.
    expires : float
        The deadline of the message.
    """

    agent: str
    message: AgentMessage
    expires: float


current: contextvars.ContextVar[Handling | None] = contextvars.ContextVar("agentflow.handling", default=None)


class _Window:
    """Flow control for a streamed reply: the number of parts that the handler may send in total.

    Parameters
    ----------
    parts : int
        The initial size of the window.
    """

    def __init__(self, parts: int) -> None:
        self._parts = parts
        self._grown = asyncio.Event()

    def grow(self, parts: int) -> None:
        """Allow the first `parts` parts to be sent."""
        self._parts = max(self._parts, parts)
        self._grown.set()

    async def wait_for(self, number: int) -> None:
        """Wait until part `number` may be sent."""
        while number > self._parts:
            self._grown.clear()
            try:
                async with asyncio.timeout(READER_TIMEOUT_SECS):
                    await self._grown.wait()
            except TimeoutError:
                raise RequestTimeout(
                    f"the reader has not asked for more than {self._parts} parts in {READER_TIMEOUT_SECS:g} s"
                ) from None


@dataclass(slots=True, eq=False)
class _Batch:
    """Messages taken from the mailbox, and the state of the handler that is running on one of them.

    Attributes
    ----------
    task : Task
        The task that runs the handlers.
    at : int
        The index of the message being handled.
    ids, outcomes : list
        The results that have not been reported yet.
    is_slow, in_thread, is_cancelled : bool
        Whether the handler has suspended, is in a thread (where it cannot be interrupted), or was cancelled.
    aside : int
        The number under which the batch was set aside, or 0.
    window : _Window or None
        The flow control of a streamed reply.
    """

    task: asyncio.Task[None]
    life: int
    messages: list[AgentMessage]
    expires: tuple[float, ...]
    at: int = 0
    ids: list[str] = field(default_factory=list)
    outcomes: list[Outcome] = field(default_factory=list)
    is_slow: bool = False
    in_thread: bool = False
    is_cancelled: bool = False
    aside: int = 0
    window: _Window | None = None


class Consumer:
    """Runs an agent's handlers from a start until the agent crashes or is closed.

    Parameters
    ----------
    agent_id : str
        The agent.
    bus : Bus
        Its bus.
    handlers : Handlers
        Its handlers.
    report : callable
        Called with `Done` when messages have been handled, and with each `Part` of a streamed reply.
    parallel : int
        Maximum number of handlers that run at once.
    """

    def __init__(
        self,
        agent_id: str,
        bus: Bus,
        handlers: Handlers,
        report: Callable[[Done | Part], None],
        parallel: int,
    ) -> None:
        self._id = agent_id
        self._bus = bus
        self._handlers = handlers
        self._report = report
        self._mail: Mail | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._task: asyncio.Task[None] | None = None
        self._batch: _Batch | None = None
        self._parallel = parallel
        self._hidden: dict[int, _Batch] = {}
        self._last_aside = 0
        self._threads: list[HandlerThread] = []
        self._idle: list[HandlerThread] = []
        self._stopped = False

    def feed(self, mail: Mail) -> None:
        """Accept a batch of messages. Called on the loop, and not again until the batch is done or set aside."""
        if self._stopped:
            return
        self._mail = mail
        if self._task is None or self._task.done():
            self._task = self._bus.loop.create_task(self._read(), name=f"agentflow-agent-{self._id}")
        elif self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def control(self, wish: Wish) -> None:
        """Apply a requester's control message: cancel its handler, or widen the stream's window."""
        # Deferred: the handler itself may have caused this, and a task cannot interrupt itself.
        self._bus.loop.call_soon(self._control, wish)

    def _control(self, wish: Wish) -> None:
        for batch in (self._batch, *self._hidden.values()):
            if batch is None or batch.at == len(batch.messages):
                continue
            message = batch.messages[batch.at]
            if message.id != wish.id or message.from_ != wish.source:
                continue
            if wish.parts:
                if batch.window is not None:
                    batch.window.grow(wish.parts)
            elif not batch.is_cancelled:
                batch.is_cancelled = True
                if not batch.in_thread:
                    batch.task.cancel()

    def stop(self) -> None:
        """Cancel all handlers. A running synchronous handler completes, but its result is ignored."""
        self._stopped = True
        if self._task is not None:
            self._task.cancel()
        for batch in self._hidden.values():
            batch.task.cancel()
        for thread in self._threads:
            thread.close()

    def join(self, limit_s: float) -> None:
        """Block until the handler threads have exited, for at most `limit_s` seconds."""
        end = time.monotonic() + limit_s
        for thread in self._threads:
            thread.join(max(0.0, end - time.monotonic()))

    # --- reading ----------------------------------------------------------------------------------------------

    async def _read(self) -> None:
        current_agent.set(self._id)
        loop = self._bus.loop
        while not self._stopped:
            mail, self._mail = self._mail, None
            if mail is None:
                self._waiter = loop.create_future()
                await self._waiter
                self._waiter = None
                continue
            assert self._task is not None
            self._batch = batch = _Batch(self._task, mail.life, list(mail.messages), mail.expires)
            if len(batch.messages) > 1 or self._parallel > 1:
                loop.call_soon(self._on_first_wait, batch)
            while batch.at < len(batch.messages):
                message = batch.messages[batch.at]
                outcome = await self._handle(batch, message, batch.expires[batch.at])
                if batch.is_cancelled:
                    batch.is_cancelled = False
                    batch.task.uncancel()
                batch.ids.append(message.id)
                batch.outcomes.append(outcome)
                batch.at += 1
            done = Done(batch.life, tuple(batch.ids), tuple(batch.outcomes), aside=batch.aside)
            if batch.aside:
                del self._hidden[batch.aside]
                self._report(done)
                if self._batch is not None and self._batch.is_slow:
                    self._report_slow(self._batch)
                return  # another task reads the mail
            self._batch = None
            self._report(done)

    def _on_first_wait(self, batch: _Batch) -> None:
        """Return the unstarted messages to the mailbox, because a handler has suspended.

        This is scheduled before the first handler of a batch starts, so it runs as soon as any handler suspends.
        """
        if self._batch is not batch:
            return
        batch.is_slow = True
        del batch.messages[batch.at + 1 :]
        self._report_slow(batch)

    def _report_slow(self, batch: _Batch) -> None:
        """Report that a handler has suspended, and set its batch aside if another handler may start."""
        if len(self._hidden) + 1 < self._parallel:
            self._last_aside += 1
            batch.aside = self._last_aside
            self._hidden[batch.aside] = batch
            self._batch = self._task = None
        self._report(Done(batch.life, tuple(batch.ids), tuple(batch.outcomes), busy=True, aside=batch.aside))
        batch.ids, batch.outcomes = [], []

    async def _handle(self, batch: _Batch, message: AgentMessage, expires: float) -> Outcome:
        found = self._handlers.find(message)
        if expires != math.inf and expires <= self._bus.now:
            return _EXPIRED
        if found is None:
            return _UNHANDLED
        fn, is_plain = found
        content = message.content
        if content.__class__ not in SCALAR:
            # Copied, so that neither other receivers nor the trace see changes that the handler makes.
            message = message.__copy__()  # type: ignore[attr-defined]
            _set(message, "content", copied(content))
        # Never reset: only handlers read it in this task, and it is set again for each. A reset would fail in
        # a coroutine that is garbage-collected, because that is finalized in another context.
        current.set(Handling(self._id, message, expires))
        spans = None if self._bus.virtual else spans_here()
        span = None if spans is None else spans.handling(self._id, message)
        failure: BaseException | None = None
        try:
            if is_plain:
                result = await self._call(batch, fn, message)
            else:
                result = await fn(message)
            if result is None:
                return _HANDLED
            if isinstance(result, AsyncGenerator | Generator):
                return await self._stream_parts(batch, message, result)
            return _outcome_of(result, self._bus)
        except asyncio.CancelledError as error:
            failure = error
            if self._stopped:
                raise
            if batch.is_cancelled:
                return _CANCELLED
            return self._failed(message, error)
        except (Exception, SystemExit, KeyboardInterrupt) as error:
            failure = error
            return self._failed(message, error)
        finally:
            if spans is not None and span is not None:
                spans.end(span, failure)

    async def _stream_parts(
        self, batch: _Batch, message: AgentMessage, made: AsyncGenerator[Any] | Generator[Any]
    ) -> Outcome:
        """Reply with the values of a generator: as parts for `stream`, or as one list for `request`."""
        whole: list[Any] = []
        number = 0
        window = batch.window = _Window(message.part)
        question = msgspec.structs.replace(message, content=None)
        ttl = math.inf if message.ttl is None else message.ttl / 1000
        parts = made if isinstance(made, AsyncGenerator) else self._iterate(batch, made)
        async with contextlib.aclosing(parts):
            async for part in parts:
                content = self._bus.copy_content(part, "a part of an answer")
                if not message.part:
                    whole.append(content)
                    continue
                number += 1
                await window.wait_for(number)
                self._report(Part(batch.life, question, content, number))
                # The requester's timeout restarts with each part, so the handler's deadline does too.
                current.set(Handling(self._id, message, self._bus.now + ttl))
        if batch.is_cancelled:
            return _CANCELLED
        if message.part:
            return Outcome("handled", part=number + 1)
        return Outcome("handled", self._bus.copy_content(whole, "the list of a handler's parts"))

    async def _iterate(self, batch: _Batch, made: Generator[Any]) -> AsyncGenerator[Any]:
        """Iterate over a synchronous generator in the agent's thread, until it ends or is cancelled."""
        ended = False
        try:
            while not ended:
                part = await self._run(batch, next, made, _END)
                if batch.is_cancelled:
                    return
                ended = part is _END
                if not ended:
                    yield part
        finally:
            if self._stopped:
                with contextlib.suppress(ValueError):  # it may still be running in its thread
                    made.close()
            elif not ended:
                await self._run(batch, made.close)

    async def _call(self, batch: _Batch, fn: Handler, message: AgentMessage) -> Any:
        result = await self._run(batch, fn, message)
        if not inspect.isawaitable(result):
            return result
        if batch.is_cancelled:  # while in the thread; the awaitable is cancelled when it first suspends
            batch.task.cancel()
        return await result

    async def _run(self, batch: _Batch, fn: Callable[..., Any], *args: Any) -> Any:
        """Call a synchronous function: in a thread in real time, directly in a simulation."""
        if self._bus.virtual:
            return fn(*args)
        thread = self._idle.pop() if self._idle else self._new_thread()
        batch.in_thread = True
        try:
            return await thread.run(contextvars.copy_context().run, fn, *args)
        finally:
            batch.in_thread = False
            self._idle.append(thread)

    def _new_thread(self) -> HandlerThread:
        thread = HandlerThread(f"agentflow-agent-{self._id}", self._bus.loop)
        self._threads.append(thread)
        return thread

    def _is_closed(self) -> bool:
        agent = self._bus.agents.get(self._id)
        return agent is None or agent.closed

    def _failed(self, message: AgentMessage, error: BaseException) -> Outcome:
        report = report_of(error)
        facts = {
            "error": f"{report.type}: {report.message}",
            "type": report.type,
            "message": report.message,
            "traceback": report.traceback,
        }
        if message.requires_response:
            self._bus.keep_cause(message.id, error)
        elif not (isinstance(error, Closed) and self._is_closed()):  # closing a busy agent is not a fault
            _log.error(
                "the handler of %s raised on %s from %s",
                self._id,
                message.msg_type,
                message.from_ or "an unnamed sender",
                exc_info=error,
                extra={"node": self._id},
            )
        return Outcome("failed", facts)


def _outcome_of(result: Any, bus: Bus) -> Outcome:
    """Turn a handler's return value into the outcome of its message."""
    if isinstance(result, AgentMessage):
        draft = AgentMessage(as_type(result.msg_type))
        return Outcome("handled", bus.copy_content(result.content), draft)
    return Outcome("handled", bus.copy_content(result, "a handler's return value"))
