"""Reads an agent's mailbox and runs its handlers: one message after the other, or up to `parallel` at the same time.

Law: handlers start in the order of their messages, and never more than `parallel` are at work. Coroutines run on the
loop of the bus. Plain functions run in threads of the agent's own, so that one that blocks does not delay an election;
on a simulation they are simply called. If a handler raises, its message has failed.

One asyncio task reads the mail and runs the handlers in it, because a task for each message would cost more than most
handlers do. When a handler waits and others may run beside it, the task that it is in goes aside with it, and another
task reads on.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import logging
import math
import time
from collections.abc import AsyncGenerator, Callable, Generator
from typing import TYPE_CHECKING, Any

import msgspec

from agentflow.agents.content import SCALAR, as_content
from agentflow.agents.handlers import Handler, Handlers
from agentflow.agents.room import Room
from agentflow.agents.serials import Serials
from agentflow.agents.thread import HandlerThread
from agentflow.core.agents.handle_messages import Done, Mail, Outcome, Part, Wish
from agentflow.core.agents.messages import AgentMessage, as_type, copied
from agentflow.execution.failures import report_of
from agentflow.execution.tracing.here import spans_here

if TYPE_CHECKING:
    from agentflow.agents.bus import Bus

__all__ = ["Consumer", "Handling", "current"]

_log = logging.getLogger("agentflow")
_HANDLED = Outcome("handled")
_EXPIRED = Outcome("expired")
_UNHANDLED = Outcome("unhandled")
_CANCELLED = Outcome("cancelled")
_END = object()
_set = msgspec.structs.force_setattr


class Handling(msgspec.Struct, frozen=True):
    """The message being handled: what its handler sends belongs to the same conversation and time limit.

    Parameters
    ----------
    agent : str
        The agent whose handler runs.
    message : AgentMessage
        The message.
    expires : float
        When the time allowed for the message is over.
    """

    agent: str
    message: AgentMessage
    expires: float


current: contextvars.ContextVar[Handling | None] = contextvars.ContextVar("agentflow.handling", default=None)


class _MailInHand:
    """Messages taken from the mailbox; `at` is the one being handled, and `outcomes` are not reported yet.

    `task` runs the handlers. Of the one at work, `is_slow` says that it waits, `in_thread` that it cannot be stopped, and
    `is_cancelled` that it was; `aside` is the number under which it went aside, or 0; `room` is that of its asker, if it
    answers in parts.
    """

    __slots__ = (
        "aside",
        "at",
        "expires",
        "ids",
        "in_thread",
        "is_cancelled",
        "is_slow",
        "life",
        "messages",
        "outcomes",
        "room",
        "task",
    )

    def __init__(self, mail: Mail, task: asyncio.Task[None]) -> None:
        self.task = task
        self.life = mail.life
        self.messages = list(mail.messages)
        self.expires = mail.expires
        self.at = 0
        self.ids: list[str] = []
        self.outcomes: list[Outcome] = []
        self.is_slow = False
        self.aside = 0
        self.in_thread = self.is_cancelled = False
        self.room: Room | None = None


class Consumer:
    """Runs an agent's handlers, from its start until it stops or crashes.

    Parameters
    ----------
    agent_id : str
        The agent.
    bus : Bus
        The bus that it is on.
    handlers : Handlers
        Its handlers.
    report : callable
        Called with `Done` when messages have been handled, and with each `Part` of an answer.
    parallel : int
        How many handlers may be at work at the same time.
    """

    def __init__(
        self,
        agent_id: str,
        bus: Bus,
        handlers: Handlers,
        report: Callable[[Done | Part], None],
        parallel: int = 1,
    ) -> None:
        self._id = agent_id
        self._bus = bus
        self._handlers = handlers
        self._report = report
        self._mail: Mail | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._task: asyncio.Task[None] | None = None
        self._batch: _MailInHand | None = None
        self._parallel = parallel
        self._aside: dict[int, _MailInHand] = {}
        self._numbers = Serials(1)
        self._threads: list[HandlerThread] = []
        self._idle: list[HandlerThread] = []
        self._stopped = False

    def feed(self, mail: Mail) -> None:
        """Take messages to handle; called on the loop, and not again before these are done."""
        if self._stopped:
            return
        self._mail = mail
        if self._task is None or self._task.done():
            self._task = self._bus.loop.create_task(self._read(), name=f"agentflow-agent-{self._id}")
        elif self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def heed(self, wish: Wish) -> None:
        """Hear what the sender of a message that is being handled wants of the answer."""
        # Not at once: a handler itself may be the cause of this, and a task cannot interrupt itself.
        self._bus.loop.call_soon(self._heed, wish)

    def _heed(self, wish: Wish) -> None:
        for batch in (self._batch, *self._aside.values()):
            if batch is None or batch.at == len(batch.messages):
                continue
            message = batch.messages[batch.at]
            if message.id != wish.id or message.from_ != wish.source:
                continue
            if wish.parts:
                if batch.room is not None:
                    batch.room.grow(wish.parts)
            elif not batch.is_cancelled:
                batch.is_cancelled = True
                if not batch.in_thread:
                    batch.task.cancel()

    def stop(self) -> None:
        """Stop at once; a plain function that is running goes on to its end, and its result is ignored."""
        self._stopped = True
        if self._task is not None:
            self._task.cancel()
        for batch in self._aside.values():
            batch.task.cancel()
        for thread in self._threads:
            thread.close()

    def join(self, limit_s: float) -> None:
        """Block until no handler runs in a thread, for `limit_s` seconds at most."""
        end = time.monotonic() + limit_s
        for thread in self._threads:
            thread.join(max(0.0, end - time.monotonic()))

    # --- reading ----------------------------------------------------------------------------------------------

    async def _read(self) -> None:
        loop = self._bus.loop
        while not self._stopped:
            mail, self._mail = self._mail, None
            if mail is None:
                self._waiter = loop.create_future()
                await self._waiter
                self._waiter = None
                continue
            assert self._task is not None
            self._batch = batch = _MailInHand(mail, self._task)
            if len(batch.messages) > 1 or self._parallel > 1:
                loop.call_soon(self._yielded, batch)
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
                del self._aside[batch.aside]
                self._report(done)
                if self._batch is not None and self._batch.is_slow:
                    self._make_way(self._batch)
                return  # another task reads the mail
            self._batch = None
            self._report(done)

    def _yielded(self, batch: _MailInHand) -> None:
        """Return the messages that no handler has started on, because one is taking long.

        It was scheduled before the first handler ran, so it runs as soon as a handler waits.
        """
        if self._batch is not batch:
            return
        batch.is_slow = True
        del batch.messages[batch.at + 1 :]
        self._make_way(batch)

    def _make_way(self, batch: _MailInHand) -> None:
        """Report that a handler takes long, and let it go aside if another one may start meanwhile."""
        if len(self._aside) + 1 < self._parallel:
            batch.aside = next(self._numbers)
            self._aside[batch.aside] = batch
            self._batch = self._task = None
        self._report(Done(batch.life, tuple(batch.ids), tuple(batch.outcomes), busy=True, aside=batch.aside))
        batch.ids, batch.outcomes = [], []

    async def _handle(self, batch: _MailInHand, message: AgentMessage, expires: float) -> Outcome:
        found = self._handlers.find(message)
        if expires != math.inf and expires <= self._bus.now:
            return _EXPIRED
        if found is None:
            return _UNHANDLED
        fn, is_plain = found
        content = message.content
        if content.__class__ not in SCALAR:
            # A copy of its own: neither other receivers nor the trace see what the handler does to it.
            message = message.__copy__()  # type: ignore[attr-defined]
            _set(message, "content", copied(content))
        # Never reset: in this asyncio task only handlers read it, and it is set anew for each. A reset would fail in
        # a coroutine that is thrown away, because that ends in another context.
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
                return await self._in_parts(batch, message, result)
            return outcome_of(result, self._bus)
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

    async def _in_parts(
        self, batch: _MailInHand, message: AgentMessage, made: AsyncGenerator[Any] | Generator[Any]
    ) -> Outcome:
        """Answer with what a generator yields: part by part, or in a list if the answer is to come whole."""
        whole: list[Any] = []
        number = 0
        room = batch.room = Room(message.part)
        question = msgspec.structs.replace(message, content=None)
        ttl = math.inf if message.ttl is None else message.ttl / 1000
        parts = made if isinstance(made, AsyncGenerator) else self._drawn(batch, made)
        async with contextlib.aclosing(parts):
            async for part in parts:
                content = as_content(part, self._bus, "a part of an answer")
                if not message.part:
                    whole.append(content)
                    continue
                number += 1
                await room.reach(number)
                self._report(Part(batch.life, question, content, number))
                # Its asker waits anew for the next part, so what that needs has as much time again.
                current.set(Handling(self._id, message, self._bus.now + ttl))
        if batch.is_cancelled:
            return _CANCELLED
        return Outcome("handled", part=number + 1) if message.part else Outcome("handled", whole)

    async def _drawn(self, batch: _MailInHand, made: Generator[Any]) -> AsyncGenerator[Any]:
        """Draw from a plain generator in the agent's thread, until it ends or nobody wants the next part."""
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
                with contextlib.suppress(ValueError):  # it may still be at work in its thread
                    made.close()
            elif not ended:
                await self._run(batch, made.close)

    async def _call(self, batch: _MailInHand, fn: Handler, message: AgentMessage) -> Any:
        result = await self._run(batch, fn, message)
        if not inspect.isawaitable(result):
            return result
        if batch.is_cancelled:  # meanwhile; it ends where it first waits
            batch.task.cancel()
        return await result

    async def _run(self, batch: _MailInHand, fn: Callable[..., Any], *args: Any) -> Any:
        """Call a plain function, in a thread if time is real."""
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
        else:
            _log.error(
                "the handler of %s raised on %s from %s",
                self._id,
                message.msg_type,
                message.from_ or "nobody",
                exc_info=error,
                extra={"node": self._id},
            )
        return Outcome("failed", facts)


def outcome_of(result: Any, bus: Bus) -> Outcome:
    """Turn a handler's return value into the outcome of its message."""
    if isinstance(result, AgentMessage):
        draft = AgentMessage(as_type(result.msg_type))
        return Outcome("handled", as_content(result.content, bus), draft)
    return Outcome("handled", as_content(result, bus, "a handler's return value"))
