"""Sends an agent's requests, and turns the replies into results or errors.

Invariant: a request is retried only after a refusal, which guarantees that no handler saw it, and never after its
deadline. A caller that stops waiting cancels the handler, unless it stopped because of a timeout.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Any, Final, TypeAlias

import msgspec

from agentflow.agents.call import Call
from agentflow.agents.consumer import current
from agentflow.agents.handlers import MESSAGE_TYPES
from agentflow.agents.node import AgentNode
from agentflow.agents.outbox import Outbox, milliseconds
from agentflow.agents.stream import PartBuffer, Stream
from agentflow.core.agents.handle_messages import Ask, Cancel, Inject, Outcome, Post
from agentflow.core.agents.machine import AgentMachine
from agentflow.core.agents.messages import AgentMessage, MessageType, as_type
from agentflow.core.agents.subjects import as_subject
from agentflow.errors import Expired, InvalidConfig, MailboxFull, NoResponders, RemoteError, RequestTimeout
from agentflow.ids import NodeId
from agentflow.introspection.cells import with_cell_names

_OnReply: TypeAlias = Callable[[AgentMessage | BaseException], None]
"""Receives each reply to a request, or the error that ends it."""

DEFAULT_TIMEOUT_SECS: Final = 5.0
FIRST_BACKOFF_SECS: Final = 0.05
MAX_BACKOFF_SECS: Final = 1.0


class Request:
    """A request, with its deadline and retry state.

    Parameters
    ----------
    post : Post
        The message to send.
    timeout : float
        Seconds allowed, counted from the first attempt.
    patient : bool
        Whether to retry after a refusal.
    """

    def __init__(self, post: Post, timeout: float, patient: bool) -> None:
        self.post = post
        self.last_refusal: BaseException | None = None
        self._timeout = timeout
        self._deadline = math.inf
        self._patient = patient
        self._backoff = FIRST_BACKOFF_SECS

    @property
    def id(self) -> str:
        """The message id of the latest attempt."""
        return self.post.id

    def time_left(self, now: float) -> float:
        """Return the seconds until the deadline; the first call sets the deadline."""
        if self._deadline == math.inf:
            self._deadline = now + self._timeout
            return self._timeout
        return self._deadline - now

    def should_retry(self, result: Any, now: float) -> bool:
        """Return whether the result is a refusal and there is time for another attempt."""
        return (
            self._patient
            and isinstance(result, NoResponders | MailboxFull)
            and now + self._backoff < self._deadline
        )

    def next_backoff(self) -> float:
        """Return the delay before the next attempt, and double it for the one after."""
        backoff, self._backoff = self._backoff, min(2 * self._backoff, MAX_BACKOFF_SECS)
        return backoff


class Requests:
    """The requests of one agent.

    Methods take `cancel` and `read_on` as arguments because a simulation must journal these actions, so they have to
    go through the methods of `AgentCommunication`.

    Attributes
    ----------
    backing_off : dict
        Refused requests that wait for their next attempt, with the other arguments of `_attempt`.
    """

    def __init__(self, node: AgentNode, outbox: Outbox) -> None:
        self._node = node
        self._bus = node.bus
        self._outbox = outbox
        self.backing_off: dict[Request, tuple[_OnReply, Callable[[], bool]]] = {}

    def prepare(
        self,
        to: NodeId,
        content: Any,
        timeout_ms: float | None,
        msg_type: MessageType | str,
        ttl: float | None,
        correlation_id: str | None,
        *,
        patient: bool = False,
        window: int = 0,
        subject: str | None = None,
    ) -> Request:
        """Validate a request."""
        timeout = self._timeout_secs(timeout_ms)
        subject = "" if subject is None else as_subject(subject)
        draft = AgentMessage(
            as_type(msg_type), content, to=to, ttl=ttl, correlation_id=correlation_id, part=window
        )
        post = self._outbox.prepare(draft, (to,), subject)
        if not isinstance(to, str) or not to:
            raise InvalidConfig(f"an agent's name must be a non-empty string, not {to!r}", field="to")
        return Request(post, timeout, patient)

    def _timeout_secs(self, timeout_ms: float | None) -> float:
        """Return a request's timeout. The time that the calling handler has left is both its default and its limit."""
        handling = current.get()
        left = math.inf if handling is None else handling.expires - self._bus.now
        if timeout_ms is not None:
            return min(milliseconds("timeout_ms", timeout_ms) / 1000, left)
        return DEFAULT_TIMEOUT_SECS if left == math.inf else left

    def send(self, request: Request, cancel: Callable[[str], None]) -> Call[Any]:
        """Send a request that gets a single reply."""
        call: Call[Any] = Call(self._bus, forget=lambda: cancel(request.id))

        def on_reply(reply: AgentMessage | BaseException) -> None:
            if isinstance(reply, AgentMessage):
                call.message = reply
                call.settle(reply.content)
            else:
                call.settle(error=reply)

        self._attempt(request, on_reply, lambda: call.done)
        return call

    def stream(
        self, request: Request, cancel: Callable[[str], None], read_on: Callable[[str, int], None]
    ) -> Stream:
        """Send a request whose reply is streamed in parts."""
        parts = PartBuffer(self._bus, lambda read: read_on(request.id, read), lambda: cancel(request.id))
        self._attempt(request, parts.put, lambda: parts.ended)
        return Stream(parts, request.id)

    def gather(self, calls: dict[NodeId, Call[Any]]) -> Call[dict[NodeId, Any]]:
        """Combine calls into one whose result has the value or error of each."""

        def cancel_all() -> None:
            for call in calls.values():
                call.cancel()

        combined: Call[dict[NodeId, Any]] = Call(self._bus, forget=cancel_all)

        def settle_if_done(_: Any = None) -> None:
            if all(call.done for call in calls.values()):
                combined.settle({to: call.outcome() for to, call in calls.items()})

        settle_if_done()  # there may be no calls at all
        for call in calls.values():
            call.ignore()
            call.add_done_callback(settle_if_done)
        return combined

    def inject(self, message: AgentMessage) -> Call[Any]:
        """Put a message into the agent's own mailbox, and return a call for the handler's result."""
        node = self._node
        message = msgspec.structs.replace(
            message,
            msg_type=as_type(message.msg_type),
            content=self._bus.copy_content(message.content),
            id=message.id or node.next_id(),
            to=node.id,
            requires_response=True,  # the caller waits for the result
        )
        error = node.unavailable()
        if error is not None:
            return Call.failed(self._bus, error)
        call: Call[Any] = Call(self._bus)

        def on_answer(result: Any, final: bool) -> None:
            if isinstance(result, Outcome) and result.kind == "failed":
                result = RemoteError(
                    f"the handler of {node.id} failed on {message.id}: {result.value['error']}",
                    report=result.value,
                    agent=node.id,
                    request=message.id,
                )
                self._add_origin(result, message.id)
            if isinstance(result, BaseException):
                call.settle(error=node.translate(result))
            else:
                call.settle(result.value)

        self._outbox.send_now((Inject(message), on_answer))
        return call

    def close(self) -> None:
        """Fail the requests that are backing off: the agent is closed, and its loop may stop before they are due."""
        for request in list(self.backing_off):
            self._retry(request)

    def _attempt(self, request: Request, on_reply: _OnReply, is_done: Callable[[], bool]) -> None:
        """Send a request once, and schedule a retry if it is refused and `patient` is set."""
        seconds = request.time_left(self._bus.now)
        error = self._node.unavailable() if seconds > 0 else request.last_refusal or _handler_expired()
        if error is not None:
            on_reply(error)
            return

        def on_answer(result: Any, final: bool) -> None:
            if isinstance(result, AgentMessage):
                on_reply(result)
            elif request.should_retry(result, self._bus.now):
                request.last_refusal = result
                self.backing_off[request] = on_reply, is_done
                self._bus.loop.call_later(request.next_backoff(), self._retry, request)
            else:
                on_reply(self._as_error(request.id, result))

        self._outbox.send_now((Ask(request.post, seconds), on_answer))

    def _retry(self, request: Request) -> None:
        if request not in self.backing_off:
            return  # `close` has failed it already
        on_reply, is_done = self.backing_off.pop(request)
        if not is_done():
            request.post = msgspec.structs.replace(request.post, id=self._node.next_id())
            self._attempt(request, on_reply, is_done)

    def _as_error(self, request_id: str, result: Any) -> BaseException:
        """Return the exception for a request that ended without a reply."""
        if isinstance(result, Cancel):
            return asyncio.CancelledError()
        if isinstance(result, RemoteError):
            self._add_origin(result, request_id)
        host = self._bus.host
        if isinstance(result, RequestTimeout) and result.agent in host.nodes:
            other = host.machine(result.agent)
            return other.explain_timeout(result, self._node.id) if isinstance(other, AgentMachine) else result
        return self._node.translate(result)

    def _add_origin(self, error: RemoteError, request_id: str) -> None:
        """Attach the handler's exception, and its traceback as text, since the handler may be in another program."""
        error.__cause__ = self._bus.pop_cause(request_id)
        # A handler that replies with an error message of its own chooses the report.
        if isinstance(error.report, dict) and (traceback := error.report.get("traceback")):
            error.add_note(f"\nIn the handler:\n{with_cell_names(str(traceback)).rstrip()}")


def type_of_request(subject: str | None, msg_type: MessageType | str) -> MessageType:
    """Return a request's type. A subject that names a type replaces the default, since `on` takes it for that type."""
    given = as_type(msg_type)
    names_a_type = isinstance(subject, str) and subject in MESSAGE_TYPES
    return as_type(subject) if names_a_type and given is MessageType.TASK_REQUEST else given


def _handler_expired() -> Expired:
    handling = current.get()
    assert handling is not None
    return Expired(
        f"the time allowed for {handling.message.id}, which is being handled, is over; "
        "its handler can make no more requests",
        request=handling.message.id,
    )
