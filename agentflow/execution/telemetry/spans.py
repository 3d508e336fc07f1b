"""OpenTelemetry spans for runs, attempts and agent messages. Import it through `tracing.spans_here`.

A run is a span, its attempts are child spans, and messages carry the trace context. Unless the program has
set a tracer provider, no span is created and no context is sent. A span that was started is always ended.

Message attributes follow OpenTelemetry's semantic conventions for messaging.
"""

from __future__ import annotations

import copy
import time
import traceback
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import Any, Final, NamedTuple, Protocol, TypeVar

import msgspec
from opentelemetry import context, trace
from opentelemetry.context import Context
from opentelemetry.trace import NonRecordingSpan, Span, SpanContext, SpanKind, Status, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from agentflow.core.agents.messages import AgentMessage
from agentflow.core.nodes.messages import Order
from agentflow.errors import NotYet, TaskSkipped
from agentflow.errors.text_secrets import mask_secrets
from agentflow.ids import NodeId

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


def end(span: Span, error: BaseException | None = None, at_ns: int | None = None) -> None:
    """End a span, recording the error if there is one.

    `NotYet` and `TaskSkipped` are recorded as events, not failures.
    """
    if isinstance(error, NotYet | TaskSkipped):
        span.add_event(type(error).__name__, {"message": mask_secrets(str(error))}, at_ns)
    elif error is not None:
        message = mask_secrets(str(error))
        stacktrace = mask_secrets("".join(traceback.format_exception(error)))
        masked = {"exception.message": message, "exception.stacktrace": stacktrace}
        span.record_exception(error, masked, timestamp=at_ns)
        span.set_status(Status(StatusCode.ERROR, f"{type(error).__name__}: {message}"))
    span.end(at_ns)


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


def _begin_attempt(
    tracer: trace.Tracer, parent: str, order: Order, worker: NodeId, at_ns: int | None = None
) -> Span:
    return tracer.start_span(
        f"task {order.id}",
        context=_context(parent),
        start_time=at_ns,
        attributes={
            "agentflow.run": order.run,
            "agentflow.task": order.id,
            "agentflow.attempt": order.attempt,
            "agentflow.try": order.number,
            "agentflow.worker": worker,
        },
    )


def enter_attempt(parent: str, order: Order, worker: NodeId) -> Span:
    """Start the span of an attempt, and make it current. Each task has its own context, so nothing is restored."""
    span = _begin_attempt(_tracer(), parent, order, worker)
    context.attach(trace.set_span_in_context(span))
    return span


def attach(parent: str) -> None:
    """Make a span of another process the parent of the current task's spans."""
    context.attach(_context(parent))


def reserve(parent: str) -> str:
    """Return the context of a child span that `record_attempt` may create later.

    A call in another process needs the id of its span before the worker knows when, or whether, it starts. A tracer
    without the SDK's `id_generator` cannot be given an id, so the call gets the parent's context.
    """
    if (ids := getattr(_tracer(), "id_generator", None)) is None:
        return parent
    run = _span_context(parent)
    child = SpanContext(run.trace_id, ids.generate_span_id(), False, run.trace_flags, run.trace_state)
    return traceparent(NonRecordingSpan(child))


def record_attempt(
    parent: str,
    reserved: str,
    order: Order,
    worker: NodeId,
    error: BaseException | None,
    ago_secs: Iterable[float],
) -> None:
    """Create the span of an attempt that ran in another process, given how long ago its call began and ended."""
    tracer: Any = _tracer()
    if reserved != parent:
        tracer = copy.copy(tracer)  # other threads use the original
        tracer.id_generator = _ReservedId(_span_context(reserved).span_id)
    now = time.time_ns()
    began, ended = (now - int(each * 1e9) for each in ago_secs)
    end(_begin_attempt(tracer, parent, order, worker, began), error, ended)


class _ReservedId(NamedTuple):
    """The `IdGenerator` of one span. It has a parent, and so needs no trace id."""

    span_id: int

    def generate_span_id(self) -> int:
        return self.span_id


def _span_context(name: str) -> SpanContext:
    return trace.get_current_span(_context(name)).get_span_context()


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
