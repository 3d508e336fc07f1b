"""OpenTelemetry spans for runs, attempts and agent messages. Import it through `tracing.spans_here`.

A run is a span, its attempts are child spans, and messages carry the trace context. Unless the program has
set a tracer provider, no span is created and no context is sent. A span that was started is always ended.

Message attributes follow OpenTelemetry's semantic conventions for messaging.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final, Protocol, TypeVar

import msgspec
from opentelemetry import context, trace
from opentelemetry.context import Context
from opentelemetry.trace import Span, SpanKind, Status, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from agentflow.core.agents.messages import AgentMessage
from agentflow.errors import NotYet, TaskSkipped
from agentflow.execution.current_task import CurrentTask, current_task

__all__ = ["attempt", "begin_attempt", "end", "handling", "stamped", "submit", "traceparent", "within"]

_Run = TypeVar("_Run")

_carrier: Final = TraceContextTextMapPropagator()


def _tracer() -> trace.Tracer:
    return trace.get_tracer("agentflow")


def traceparent(span: Span | None = None) -> str:
    """Serialize a span's context, by default the current one, as `traceparent`, a space and `tracestate`."""
    return " ".join(_headers(span)).rstrip()


def _headers(span: Span | None = None) -> tuple[str, str]:
    headers: dict[str, str] = {}
    _carrier.inject(headers, None if span is None else trace.set_span_in_context(span))
    return headers.get("traceparent", ""), headers.get("tracestate", "")


def _context(name: str) -> Context:
    parent, _, state = name.partition(" ")
    return _carrier.extract({"traceparent": parent, "tracestate": state}, Context())


def end(span: Span, error: BaseException | None = None) -> None:
    """End a span, recording the error if there is one.

    `NotYet` and `TaskSkipped` are recorded as events, not failures.
    """
    if isinstance(error, NotYet | TaskSkipped):
        span.add_event(type(error).__name__, {"message": str(error)})
    elif error is not None:
        span.record_exception(error)
        span.set_status(Status(StatusCode.ERROR, f"{type(error).__name__}: {error}"))
    span.end()


# --- runs -------------------------------------------------------------------------------------------------


class _Progress(Protocol):
    id: str

    @property
    def counts(self) -> dict[str, int]: ...
    @property
    def ok(self) -> bool: ...
    def when_done(self) -> Future[None]: ...


def submit(name: str, begin: Callable[[str], _Run], progress_of: Callable[[_Run], _Progress]) -> _Run:
    """Submit a run by calling `begin(traceparent)`, in a span that ends when the run does or its cluster closes."""
    span = _tracer().start_span(f"run {name}")
    try:
        handle = begin(traceparent(span))
    except BaseException as error:
        end(span, error)
        raise
    run = progress_of(handle)
    span.set_attribute("agentflow.run", run.id)

    def ended(_: Any) -> None:
        counts = {state.lower(): count for state, count in run.counts.items() if count}
        span.set_attributes({f"agentflow.tasks.{state}": count for state, count in counts.items()})
        if not run.ok:
            summary = ", ".join(f"{count} {state}" for state, count in counts.items())
            span.set_status(Status(StatusCode.ERROR, summary))
        span.end()

    run.when_done().add_done_callback(ended)
    return handle


# --- attempts ---------------------------------------------------------------------------------------------


def begin_attempt(parent: str, task: CurrentTask) -> Span:
    """Start the span of an attempt, as a child of its run's span."""
    return _tracer().start_span(
        f"task {task.task}",
        context=_context(parent),
        attributes={
            "agentflow.run": task.run,
            "agentflow.task": task.task,
            "agentflow.attempt": task.attempt,
            "agentflow.try": task.number,
            "agentflow.worker": task.worker,
        },
    )


def attempt(parent: str, call: Callable[[], Any]) -> Any:
    """Run the current task's call in a new span."""
    task = current_task()
    if not parent or task is None:
        return call()
    span = begin_attempt(parent, task)
    with trace.use_span(span, record_exception=False, set_status_on_exception=False):
        try:
            value = call()
        except BaseException as error:
            end(span, error)
            raise
    span.end()
    return value


def within(parent: str, call: Callable[[], Any]) -> Any:
    """Run a call with a remote span as the parent of its spans."""
    token = context.attach(_context(parent))
    try:
        return call()
    finally:
        context.detach(token)


# --- messages ---------------------------------------------------------------------------------------------


def stamped(message: AgentMessage) -> AgentMessage:
    """Return the message with the current trace context attached."""
    if message.traceparent:
        return message
    parent, state = _headers()
    return msgspec.structs.replace(message, traceparent=parent, tracestate=state) if parent else message


def handling(agent: str, message: AgentMessage) -> Span | None:
    """Start the span for handling a message, and make it current. Return None if the message has no trace context.

    The previous context is not restored: it is set again for each message, and a cancelled handler ends in
    another context.
    """
    if not message.traceparent:
        context.attach(Context())
        return None
    parent = _context(f"{message.traceparent} {message.tracestate}")
    span = _tracer().start_span(
        f"process {message.type}",
        context=parent,
        kind=SpanKind.CONSUMER,
        attributes={
            "messaging.system.name": "agentflow",
            "messaging.operation.type": "process",
            "messaging.destination.name": agent,
            "messaging.message.id": message.id,
            "messaging.message.conversation_id": message.conversation,
        },
    )
    context.attach(trace.set_span_in_context(span, parent))
    return span
