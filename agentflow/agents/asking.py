"""The part of an agent that asks: requests that wait for an answer, whole or in parts.

Law: who stops waiting for an answer stops the work for it, unless its time was over.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable
from typing import Any, TypeAlias

import msgspec

from agentflow.agents.bus import Bus, outward
from agentflow.agents.call import Call
from agentflow.agents.consumer import current
from agentflow.agents.inquiry import Inquiry
from agentflow.agents.sending import AgentSender, milliseconds
from agentflow.agents.stream import Parts, Stream
from agentflow.core.agents.handle_messages import Ask, Cancel, ReadOn
from agentflow.core.agents.machine import AgentMachine
from agentflow.core.agents.messages import AgentMessage, MessageType, as_type
from agentflow.core.agents.speaking import ROOM
from agentflow.core.agents.subjects import as_subject
from agentflow.errors import Expired, InvalidConfig, RemoteError, RequestTimeout
from agentflow.ids import NodeId

__all__ = ["AgentAsker"]

Take: TypeAlias = Callable[[AgentMessage | BaseException], None]
"""Gets what comes of a question."""


class AgentAsker(AgentSender):
    """The part of `AgentCommunication` that asks.

    Parameters
    ----------
    agent_id, bus
        As for `AgentSender`.
    """

    def __init__(self, agent_id: NodeId, bus: Bus) -> None:
        super().__init__(agent_id, bus)
        self._pausing: dict[Inquiry, tuple[Take, Callable[[], bool]]] = {}
        """Questions that are to be put again after a refusal, with the other arguments of `_put`."""

    @outward
    def request(
        self,
        to: NodeId,
        content: Any = None,
        timeout_ms: float = 5000,
        *,
        msg_type: MessageType | str = MessageType.TASK_REQUEST,
        ttl: float | None = None,
        correlation_id: str | None = None,
        patient: bool = False,
    ) -> Call[Any]:
        """Send a request to an agent; the return value of its handler is the answer.

        A request made inside a handler belongs to the conversation of the message being handled, and must end within
        the time that is left for that message.

        Parameters
        ----------
        to : str
            The agent to ask.
        content : plain data
            The request.
        timeout_ms : float
            Milliseconds to wait for the answer.
        msg_type : MessageType or str
            The type of the request.
        ttl : float, optional
            Milliseconds within which the handler must start; never more than `timeout_ms`.
        correlation_id : str, optional
            The conversation it belongs to; by default a new one.
        patient : bool
            Ask again while nobody is there to answer or the mailbox is full, until the time is over. Nothing was done
            then, so nothing is done twice. It helps where agents start in any order, come back, or are busy.

        Returns
        -------
        Call
            The handler's return value. `call.message` is the message that brought it.

        Raises
        ------
        NoResponders
            At once: there is no such agent, it is down, or it has no handler for this type. Nothing was done.
        MailboxFull
            The agent's mailbox is full, so the request was turned away. Nothing was done.
        Expired
            The request waited in the agent's mailbox for longer than its ttl. Nothing was done.
        RemoteError
            The handler raised. Its exception is the cause if the agent is in this process; `report` has its traceback.
        PeerDown
            The agent went down before it answered; it may have carried out the request.
        RequestTimeout
            There was no answer in time; the agent may have carried out the request.
        """
        return self._ask(
            self._question(to, content, timeout_ms, msg_type, ttl, correlation_id, patient=patient)
        )

    @outward
    def stream(
        self,
        to: NodeId,
        content: Any = None,
        timeout_ms: float = 5000,
        *,
        msg_type: MessageType | str = MessageType.TASK_REQUEST,
        ttl: float | None = None,
        correlation_id: str | None = None,
        patient: bool = False,
    ) -> Stream:
        """Send a request to an agent, and read its answer while it is being given.

        The parts are what the handler yields. A handler that returns gives one part. Not more than some tens of parts
        are given ahead of the reader. Leaving the loop early stops the handler.

        Parameters
        ----------
        to, content, msg_type, ttl, correlation_id, patient
            As for `request`.
        timeout_ms : float
            Milliseconds to wait for each part.

        Returns
        -------
        Stream
            An iterator over the parts, for `async for` and for `for`. It raises the errors that `request` raises, after
            the parts that came before.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> reader, writer = sim.agent("reader"), sim.agent("writer")
        >>> @writer.on("task_request")
        ... async def write(message):
        ...     for word in message.content.split():
        ...         yield word
        >>> for word in reader.stream("writer", "it was a dark night"):
        ...     print(word, end=" | ")
        it | was | a | dark | night |
        """
        question = self._question(
            to, content, timeout_ms, msg_type, ttl, correlation_id, patient=patient, room=ROOM
        )
        parts = Parts(
            self._bus, lambda read: self._read_on(question.id, read), lambda: self.cancel(question.id)
        )
        self._put(question, parts.take, lambda: parts.ended)
        return Stream(parts, question.id)

    @outward
    def request_all(
        self,
        who: str | Iterable[NodeId],
        content: Any = None,
        timeout_ms: float = 5000,
        *,
        msg_type: MessageType | str = MessageType.TASK_REQUEST,
        correlation_id: str | None = None,
    ) -> Call[dict[NodeId, Any]]:
        """Send a request to several agents at once, and gather their answers.

        Parameters
        ----------
        who : str or iterable of str
            A subject: all others that subscribed to it. Or the names of the agents.
        content, timeout_ms, msg_type, correlation_id
            As for `request`.

        Returns
        -------
        Call of dict
            Each agent's answer, by name. For one that gave none, the error that `request` would raise.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=0, seed=7)
        >>> author, ann, bob = sim.agent("author"), sim.agent("ann"), sim.agent("bob")
        >>> for critic, verdict in ((ann, "too long"), (bob, "fine")):
        ...     _ = critic.on("review.*")(lambda message, verdict=verdict: verdict)
        >>> author.request_all("review.text", "It was a dark night.").result()
        {'ann': 'too long', 'bob': 'fine'}
        """
        subject = as_subject(who) if isinstance(who, str) else ""
        if subject:
            found = self._bus.directory.route(subject, as_type(msg_type))
            names = tuple(name for name in found if name != self.id)
        else:
            names = tuple(dict.fromkeys(who))
        name = correlation_id or self._new_id()
        calls = {
            to: self._ask(self._question(to, content, timeout_ms, msg_type, None, name, subject=subject))
            for to in names
        }

        def forget() -> None:
            for call in calls.values():
                call.cancel()

        whole: Call[dict[NodeId, Any]] = Call(self._bus, forget=forget)

        def gather(_: Any = None) -> None:
            if all(call.done for call in calls.values()):
                whole.settle({to: call.outcome() for to, call in calls.items()})

        gather()
        for call in calls.values():
            call.ignore()
            call.add_done_callback(gather)
        return whole

    @outward
    def _read_on(self, question: str, parts: int) -> None:
        """Say that the first parts of an answer have been read, and that the next one is awaited."""
        self._send(ReadOn(question, parts))

    @outward
    def cancel(self, message_id: str) -> None:
        """Say that the answers to a message are not wanted any more.

        Where the message still waits in a mailbox it is taken out. If its handler is a coroutine at work, it is
        cancelled: `asyncio.CancelledError` is raised in it. A plain function runs to its end. To cancel the call that
        `request` returned, or the asyncio task that awaits it, does the same.

        Parameters
        ----------
        message_id : str
            A message of this agent that wants answers: a request, or any with `requires_response`.
        """
        self._send(Cancel(message_id))

    # --- helpers ------------------------------------------------------------------------------------------

    def _question(
        self,
        to: NodeId,
        content: Any,
        timeout_ms: float,
        msg_type: MessageType | str,
        ttl: float | None,
        correlation_id: str | None,
        *,
        patient: bool = False,
        room: int = 0,
        subject: str = "",
    ) -> Inquiry:
        """Check a request; it has 0 seconds or less if it is too late to ask."""
        timeout_ms = milliseconds("timeout_ms", timeout_ms)
        draft = AgentMessage(
            as_type(msg_type), content, to=to, ttl=ttl, correlation_id=correlation_id, part=room
        )
        post = self._draft(draft, (to,), subject)
        if not isinstance(to, str) or not to:
            raise InvalidConfig(f"an agent's name must be a non-empty string, not {to!r}", field="to")
        handling = current.get()
        if handling is not None and handling.expires != math.inf:
            timeout_ms = min(timeout_ms, (handling.expires - self._bus.now) * 1000)
        return Inquiry(post, timeout_ms / 1000, patient)

    def _ask(self, question: Inquiry) -> Call[Any]:
        """Put a question whose answer is to come whole."""
        call: Call[Any] = Call(self._bus, forget=lambda: self.cancel(question.id))

        def take(came: AgentMessage | BaseException) -> None:
            if isinstance(came, AgentMessage):
                call.message = came
                call.settle(came.content)
            else:
                call.settle(error=came)

        self._put(question, take, lambda: call.done)
        return call

    def _too_late(self) -> Expired:
        handling = current.get()
        assert handling is not None
        return Expired(
            f"the time allowed for {handling.message.id}, which is being handled, is over; "
            "its handler can make no more requests",
            request=handling.message.id,
        )

    def _put(
        self,
        question: Inquiry,
        take: Take,
        is_over: Callable[[], bool],
    ) -> None:
        """Put a question, and put it again while it is refused and there is patience; `take` gets what comes of it."""
        seconds = question.left(self._bus.now)
        error = self._unfit() if seconds > 0 else question.refusal or self._too_late()
        if error is not None:
            take(error)
            return

        def heard(result: Any, final: bool) -> None:
            if isinstance(result, AgentMessage):
                take(result)
            elif question.is_worth_repeating(result, self._bus.now):
                question.refusal = result
                self._pausing[question] = take, is_over
                self._bus.loop.call_later(question.pause(), self._put_again, question)
            else:
                take(self._error_of(question.id, result))

        self._send_now((Ask(question.post, seconds), heard))

    def _put_again(self, question: Inquiry) -> None:
        if question not in self._pausing:
            return  # the agent was closed meanwhile
        take, is_over = self._pausing.pop(question)
        if not is_over():
            question.post = msgspec.structs.replace(question.post, id=self._new_id())
            self._put(question, take, is_over)

    def _end_patience(self) -> None:
        """Fail what was to be asked again: the agent was closed, and its loop may end before the pause does."""
        for question in list(self._pausing):
            self._put_again(question)

    def _error_of(self, question: str, result: Any) -> BaseException:
        """Return the error for what came instead of an answer."""
        if isinstance(result, Cancel):
            return asyncio.CancelledError()
        if isinstance(result, RemoteError):
            result.__cause__ = self._bus.cause_of(question)
        host = self._bus.host
        if isinstance(result, RequestTimeout) and result.agent in host.nodes:
            other = host.machine(result.agent)
            return other.why_late(result, self.id) if isinstance(other, AgentMachine) else result
        return self._own(result)
