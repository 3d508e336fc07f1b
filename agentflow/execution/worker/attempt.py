"""One attempt at a task, as a picklable record that behaves the same on a thread, in a process and on an engine.

Everything that surrounds the user's call is here, and nowhere else: the caller's settings, the trace context, the
timeout, the rate limit, the cache's observation, its share of global state, and the hints on errors.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import time
from collections.abc import Callable, Coroutine, Mapping
from types import CoroutineType
from typing import Any, NamedTuple

import msgspec

from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.worker import Called
from agentflow.core.scheduling.call_limits import is_async
from agentflow.core.scheduling.tasks import YIELDING_OPTIONS
from agentflow.execution.cache.ambient import doubt_here
from agentflow.execution.cache.observing.observation import BatchObserver, Observation, Observed
from agentflow.execution.cache.serving import Checks
from agentflow.execution.global_state.calls import RunningCall
from agentflow.execution.global_state.hooks import follow_global_state
from agentflow.execution.global_state.rc_params import doubt_about_rc_params, give_rc_params
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.execution.task_context.current_task import CurrentTask, enter, follow_libraries, stamp_records
from agentflow.execution.telemetry.losses import Losses
from agentflow.execution.telemetry.stacks import stack_here
from agentflow.execution.telemetry.tracing import spans_here
from agentflow.execution.worker.async_objects import explain_other_loop, uses_async_objects
from agentflow.executors.base import CPU_OF_CHILDREN, IS_WANTED
from agentflow.executors.child_time import CHILD_TIME, FRESH_SECS
from agentflow.executors.common_loop import on_common_loop
from agentflow.executors.timeouts import Mark, MarkFile
from agentflow.executors.worker_process import on_question
from agentflow.ids import AttemptId, NodeId
from agentflow.introspection.queries import awaits
from agentflow.task_output.inline_charts import follow_inline_backend
from agentflow.task_output.output_buffer import BufferPool

__all__ = ["Attempt", "BatchContext", "LostTime"]

on_question(stack_here)  # a worker process imports this module before its first call


class LostTime(NamedTuple):
    """The time that an attempt has lost."""

    attempt: AttemptId
    losses: Losses


class BatchContext(msgspec.Struct, frozen=True):
    """What a worker gives the attempts of one batch. A single attempt is a batch of one.

    Attributes
    ----------
    worker : str
        The worker's id.
    pool : BufferPool or None
        Where the attempts publish their output.
    locked : CurrentTask or None
        The task with its fencing tokens, if it holds locks.
    mark : callable or None
        Tells the worker's `Stopwatch` when each call begins and ends.
    announce : callable or None
        Tells the worker when a rate-limited call begins; see `core.control.limits.rates`.
    report_loss : callable or None
        Tells the worker of arguments that were slow to copy, and of waits for the turn at global state.
    spans : mapping
        For attempts in another process, which exports no spans, the contexts of those that the worker makes for them.
    checks : mapping
        For the attempts whose results may be cached or reused, what is checked in the process that runs them.
    is_wanted : callable or None
        Asks a worker in this process whether it still waits for the batch.
    observer : BatchObserver or None
        What their observations share. It is added in the process that runs them.
    """

    worker: NodeId = ""
    pool: BufferPool | None = None
    locked: CurrentTask | None = None
    mark: Mark | None = None
    announce: Callable[[Called], None] | None = None
    report_loss: Callable[[LostTime], None] | None = None
    spans: Mapping[AttemptId, str] = {}
    checks: Mapping[AttemptId, Checks] = {}
    is_wanted: Callable[[], bool] | None = None
    observer: BatchObserver | None = None


class Attempt(msgspec.Struct, frozen=True):
    """A call with its arguments resolved. `traceparent` is set if the attempt makes its own span, as a child of that."""

    call: functools.partial[Any]
    order: Order
    context: BatchContext
    settings: CallerSettings = CallerSettings()
    traceparent: str = ""

    @property
    def __wrapped__(self) -> Callable[[], Any]:
        return self.call

    @property
    def mark_file(self) -> MarkFile | None:
        """The file on which its timeout depends; see `SentCall`."""
        return self.context.mark if isinstance(self.context.mark, MarkFile) else None

    def __call__(self) -> Any:
        """Run in a process to which the attempt was sent alone."""
        stamp_records()
        follow_libraries()
        follow_global_state()
        follow_inline_backend()
        enter(self.order, self.context.worker, self.context.pool, self.context.locked)
        return self.settings.call(self.run)

    def call_directly(self) -> Any:
        """Make the call for a reader, outside any worker."""
        seeds = self.settings.seeds
        call = functools.partial(seeds.call, self.call, self.order) if seeds else self.call
        if not self.settings.initializer:
            return self.settings.call(call)
        context = contextvars.copy_context()  # the reader keeps its own settings
        context.run(self.settings.initializer.prepare, self.call)
        return context.run(self.settings.call, call)

    def run(self) -> Any:
        """Make the call, within `settings.call`. Its result may be `Observed`, or a coroutine that completes it."""
        if self.settings.initializer:
            self.settings.initializer.prepare(self.call)
        if self.settings.watch:
            self.settings.watch.before(self.order)
        context, span, seen = self.context, None, None
        if checks := context.checks.get(self.order.attempt) if context.checks else None:
            doubt_here(checks.ambient)  # before the call changes any variable
        if context.spans and (spans := spans_here(imports=True)):
            spans.attach(context.spans[self.order.attempt])
        if context.mark:
            context.mark(self.order.attempt)
        if self.traceparent and (spans := spans_here()):
            span = spans.enter_attempt(self.traceparent, self.order, context.worker)
        if context.announce and not is_async(self.call):
            context.announce(Called(self.order.attempt))
        running = RunningCall(self.call, self.order, context.mark, context.is_wanted or IS_WANTED.get())
        if running.began > CHILD_TIME.fresh_until:
            CHILD_TIME.read(running.began)
        try:
            if self.settings.rc_params and not self.settings.is_local:
                give_rc_params(running, self.settings.rc_params)
            if checks:
                seen = Observation(
                    self.call, checks.hints, is_cached=checks.is_cached, batch=context.observer
                )
            value = seeds.call(self.call, self.order) if (seeds := self.settings.seeds) else self.call()
        except BaseException as error:
            self._end(running, span, seen, error=error)
            raise
        if type(value) is CoroutineType:
            return self._await(value, running, span, seen)
        return self._end(running, span, seen, value)

    async def _announce_and_await(self, coroutine: Coroutine[Any, Any, Any], running: RunningCall) -> Any:
        # Until a coroutine first waits it may block its loop, as with an import, and cannot have reached its service.
        if self.context.announce and is_async(self.call):
            asyncio.get_running_loop().call_soon(self.context.announce, Called(self.order.attempt))
        return await running.follow(coroutine)

    async def _await(
        self,
        coroutine: CoroutineType[Any, Any, Any],
        running: RunningCall,
        span: Any,
        seen: Observation | None,
    ) -> Any:
        if seen:
            seen.resume()
        finish = functools.partial(self._announce_and_await, coroutine, running)
        try:
            # `max_running=` also serves the clients that the search cannot see, such as a library's own.
            if awaits(coroutine.cr_code) and (self.order.is_capped or uses_async_objects(self.call)):
                with contextlib.closing(coroutine):  # it may be cancelled before it begins
                    # Some settings belong to a thread, so they are applied there too.
                    initializer = self.settings.initializer
                    set_up = functools.partial(initializer.prepare, self.call) if initializer else None
                    value = await on_common_loop(functools.partial(self.settings.call, finish), set_up)
            else:
                value = await finish()
        except BaseException as error:
            self._end(running, span, seen, error=error)
            raise
        return self._end(running, span, seen, value)

    def _end(
        self,
        running: RunningCall,
        span: Any,
        seen: Observation | None,
        value: Any = None,
        error: BaseException | None = None,
    ) -> Any:
        context = self.context
        running.mark = None
        try:
            if context.mark:
                context.mark(0)
            if running.waited_secs and context.report_loss and (shares := running.turn_shares):
                losses = Losses(
                    turn_secs=running.waited_secs, turn_use=shares[0].use, turn_remedy=shares[0].remedy
                )
                context.report_loss(LostTime(self.order.attempt, losses))
            findings = seen and seen.close(value)
            is_cached = seen is not None and context.checks[self.order.attempt].is_cached
            doubt = running.find_doubt() if is_cached else ""
            if is_cached and findings and findings.has_chart and self.settings.is_local:
                doubt = doubt or doubt_about_rc_params(self.settings.rc_params)
        finally:
            running.close()
        if self.settings.watch:
            self.settings.watch.after(self.order)
        if time.monotonic() - running.began > FRESH_SECS:
            CPU_OF_CHILDREN.set(CHILD_TIME.claim(running.began))
        if span:
            spans_here().end(span, error)
        if error is not None:
            _add_hints(error, self.call.keywords)
        elif findings and (is_cached or findings.facts or findings.doubt):
            doubt = doubt or doubt_here(context.checks[self.order.attempt].ambient)
            return Observed(value, msgspec.structs.replace(findings, doubt=doubt) if doubt else findings)
        return value


def _add_hints(error: BaseException, keywords: dict[str, Any]) -> None:
    """Explain the errors that a function raises only because it runs as a task."""
    if isinstance(error, RuntimeError):
        explain_other_loop(error)
    elif isinstance(error, TypeError) and "keyword" in str(error):
        for word in sorted(YIELDING_OPTIONS & keywords.keys()):
            error.add_note(
                f"{word}= went to the function; for the task's option, write {word}=af.Option(...)"
            )
