"""The state machine of an agent: it sends messages, tracks its requests, keeps a mailbox and sends replies.

Invariants:

- Delivery is at most once, and in order from each sender. A message is handed to the handlers once or
  becomes a dead letter. A handler that raises fails only its own message.
- A request is answered once, and only by the agent that it was sent to. A requester that cancels notifies
  the responders.

The machine does not run handlers: it emits `Mail` to its handle, which reports `Done`.

A reply may be streamed in parts. The requester grants a window of parts and widens it as they are read.
Its timeout runs only while the reader is waiting for the next part.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Any, Final

import msgspec

from agentflow import errors
from agentflow.core.agents.dead_letters import DeadLetter, DeadLetters, Reason
from agentflow.core.agents.directory import Directory
from agentflow.core.agents.error_replies import busy_timeout, failure, refusal, reply_or_error
from agentflow.core.agents.handle_messages import (
    Ask,
    Attend,
    Cancel,
    Done,
    Inject,
    Mail,
    Outbox,
    Outcome,
    Part,
    Post,
    ReadOn,
    Refuse,
    Wish,
)
from agentflow.core.agents.mailbox import Item, Mailbox
from agentflow.core.agents.messages import MORE, REPLY_TYPE, STOP, AgentMessage, MessageType, Reset
from agentflow.core.agents.pending_requests import Pending, PendingRequests
from agentflow.core.machine import (
    Answer,
    Effect,
    Event,
    Local,
    Note,
    Received,
    Send,
    Stalled,
    Unreachable,
    Woken,
)
from agentflow.ids import NodeId

STREAM_WINDOW: Final = 64
"""Maximum number of unread parts of a streamed reply."""

CONTROL_SUBJECTS: Final = frozenset((STOP, MORE))
"""The subjects of control messages about a request. They reach neither handlers nor the history."""

_SEQS_PER_LIFE = 1 << 40
"""The range of sequence numbers that each life of an agent has."""

_MAX_EXPECTED = 10_000
"""Maximum number of remembered messages whose response is to be delivered to the mailbox."""


class AgentConfig(msgspec.Struct, frozen=True):
    """The limits of an agent.

    Parameters
    ----------
    capacity : int
        Maximum number of messages waiting in the mailbox.
    history : int
        Number of recent messages, sent and received, to keep.
    dead_letters : int
        Number of recent dead letters to keep; all are counted.
    batch : int
        Maximum number of messages handed over at once.
    epoch : float
        The Unix time at which the run began, for timestamps.
    parallel : int
        Maximum number of messages handled concurrently.
    """

    capacity: int = 1000
    history: int = 1000
    dead_letters: int = 1000
    batch: int = 1000
    epoch: float = 0.0
    parallel: int = 1


class AgentStats(msgspec.Struct, frozen=True):
    """An agent's message counts since it last started.

    Parameters
    ----------
    sent, received : int
        Messages sent, counting each copy, and messages accepted into the mailbox.
    handled, failed : int
        Messages whose handler returned, and whose handler raised.
    pending_requests : int
        The agent's requests that are waiting for a reply.
    mailbox : int
        Messages waiting to be handled.
    dead_letters : dict
        Undelivered messages, by reason.
    handling : int
        Messages whose handlers are running.
    """

    sent: int
    received: int
    handled: int
    failed: int
    pending_requests: int
    mailbox: int
    dead_letters: dict[str, int]
    handling: int = 0


class AgentMachine:
    """The state machine of one agent.

    Parameters
    ----------
    agent_id : str
        Its name on the network.
    directory : Directory
        The members of the bus; shared by all its agents.
    config : AgentConfig
        Its limits.
    life : int
        How often an agent of this name has started, including this time. Later lives use higher sequence numbers.
    """

    def __init__(self, agent_id: NodeId, directory: Directory, config: AgentConfig, life: int) -> None:
        self.id = agent_id
        self.directory = directory
        self.config = config
        self.life = life
        self.requests = PendingRequests()
        self.letters = DeadLetters(config.dead_letters)
        self.history: deque[AgentMessage] = deque(maxlen=config.history)
        self.sent = 0
        self._seq = life * _SEQS_PER_LIFE
        self._expected: dict[tuple[str, NodeId], str] = {}
        self._effects: list[Effect] = []
        self._now = 0.0
        self.mailbox = Mailbox(config.capacity)
        self.received = self.handled = self.failed = 0
        self._last_seqs = directory.last_seqs(agent_id)
        self._consumer_token = -1
        self._handed_over: deque[Item] = deque()
        self._hidden: dict[int, Item] = {}

    def handle(self, event: Event, now: float) -> None:
        """Process one event."""
        self._now = now
        kind = event.__class__
        if kind is Received:
            self._receive(event.source, event.message)  # type: ignore[union-attr]
        elif kind is Local:
            self._local(event.token, event.request)  # type: ignore[union-attr]
        elif isinstance(event, Woken):
            for pending in self.requests.due(now):
                self._time_out(pending)
        elif isinstance(event, Unreachable):
            self._unreachable(event.peer, event.message)
        elif isinstance(event, Stalled):
            self.requests.postpone(event.seconds)

    def ready(self) -> list[Effect]:
        """Return the pending effects, and clear them."""
        if self._consumer_token >= 0 and not self._handed_over and len(self.mailbox):
            self._hand_over()
        effects, self._effects = self._effects, []
        return effects

    @property
    def deadline(self) -> float:
        """The time at which the next request times out."""
        return self.requests.deadline

    def expire(self, now: float) -> None:
        """Make the request with the earliest deadline time out now.

        Raises
        ------
        Refused
            If no request is pending.
        """
        if not self.requests.expire_next(now):
            raise errors.Refused(f"{self.id} waits for no reply, so it has no timeout to expire")

    def stats(self) -> AgentStats:
        """Return the message counts."""
        return AgentStats(
            self.sent,
            self.received,
            self.handled,
            self.failed,
            len(self.requests),
            len(self.mailbox) + max(0, len(self._handed_over) - 1),
            dict(self.letters.counts),
            len(self._hidden) + bool(self._handed_over),
        )

    def awaits(self, agent_id: NodeId) -> bool:
        """Return whether this agent waits for a reply from the given agent, or is streaming a reply to it."""
        return self.requests.awaits(agent_id) or any(
            item.message.part and item.message.from_ == agent_id for item in self._in_progress()
        )

    def explain_timeout(self, error: errors.RequestTimeout, requester: NodeId) -> errors.RequestTimeout:
        """Return the error for a timed-out request; if it is still in the mailbox, name what blocks it."""
        waiting = self.mailbox.find(requester, error.request)
        in_progress = [item.message for item in self._in_progress()]
        if waiting is None or not in_progress:
            return error
        conversation = waiting.message.conversation
        return busy_timeout(
            error, waiting.message, min(in_progress, key=lambda message: message.conversation != conversation)
        )

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two turns."""
        assert len(self.mailbox) <= self.config.capacity, "more messages wait than the mailbox holds"
        assert len(self._handed_over) <= self.config.batch, "more messages were handed over than a batch"
        assert self._consumer_token >= 0 or not self._handed_over, (
            "messages were handed over without a consumer"
        )
        assert len(self._hidden) < self.config.parallel, (
            "more messages are being handled than `parallel` allows"
        )
        assert self.requests.deadline < math.inf or self.requests.all_paused, "a request has no deadline"
        assert len(self.history) <= self.config.history, "the history is longer than its bound"

    # --- requests from the handle -------------------------------------------------------------------------

    def _local(self, token: int, request: Any) -> None:
        kind = request.__class__
        if kind is Outbox:
            for item in request.items:
                if item.__class__ is Post:
                    self._post(item)
                elif item.__class__ is Done:
                    self._done(item)
                elif item.__class__ is Cancel:
                    self._cancel(item)
                elif item.__class__ is Part:
                    self._send_part(item)
                elif item.__class__ is ReadOn:
                    self._read_on(item)
                else:
                    self._refuse(item)
        elif kind is Ask:
            self._ask(token, request)
        elif kind is Post:
            self._post(request)
            self._effects.append(Answer(token, None))
        elif isinstance(request, Inject):
            self._accept(request.message, token)
        else:
            assert isinstance(request, Attend), request
            self._consumer_token = token

    # --- sending ------------------------------------------------------------------------------------------

    def _post(self, post: Post, ttl: float | None = None, *, is_request: bool = False) -> bool:
        """Send a message to each target; return whether all targets are on the bus."""
        draft = post.draft
        reply_wanted = is_request or draft.requires_response
        if ttl is None:
            ttl = draft.ttl
        present = self.directory.present
        complete = True
        message = None
        for to in post.targets:
            self._seq = seq = self._seq + 1
            message = AgentMessage(
                post.msg_type,
                post.content,
                post.id,
                self.id,
                to,
                self.config.epoch + self._now,
                reply_wanted,
                post.correlation_id or (post.id if reply_wanted else None),
                ttl,
                post.subject,
                draft.in_reply_to,
                seq,
                draft.traceparent,
                draft.part,
                draft.more,
                draft.tracestate,
            )
            if to not in present:
                complete = False
                if not is_request:
                    self._dead_letter(Reason.NO_RESPONDERS, message)
                continue
            if reply_wanted and not is_request:
                self._expect(post.id, to, post.correlation_id or post.id)
            self._effects.append(Send(to, message))
            self.sent += 1
        if message is not None and message.subject not in CONTROL_SUBJECTS:
            if len(post.targets) > 1:
                message = msgspec.structs.replace(message, to="")
            self.history.append(message)
        return complete

    def _expect(self, request: str, target: NodeId, conversation: str) -> None:
        """Remember a message whose response is to be delivered to the mailbox."""
        self._expected[request, target] = conversation
        if len(self._expected) > _MAX_EXPECTED:
            del self._expected[next(iter(self._expected))]

    def _refuse(self, item: Refuse) -> None:
        """Record a dead letter for a message that the handle refused because its sender was forged."""
        message = msgspec.structs.replace(item.draft, content=None)
        self._dead_letter(item.reason, message)

    def _ask(self, token: int, ask: Ask) -> None:
        post = ask.post
        (target,) = post.targets
        budget = ask.timeout * 1000
        ttl = post.draft.ttl
        if not self._post(post, budget if ttl is None else min(ttl, budget), is_request=True):
            self._effects.append(Answer(token, refusal("no responders", target, post.id)))
            return
        self.requests.add(
            Pending(
                post.id,
                token,
                target,
                self._now + ask.timeout,
                ask.timeout,
                post.correlation_id or post.id,
                post.draft.part,
            )
        )

    def _cancel(self, cancel: Cancel) -> None:
        """Stop waiting for the replies to a message, and notify the responders."""
        question = cancel.id
        pending = self.requests.pop(question)
        if pending is not None:
            asked = {pending.target: pending.conversation}
            self._effects.append(Answer(pending.token, cancel))
        else:
            asked = {
                who: conversation for (name, who), conversation in self._expected.items() if name == question
            }
        for who, conversation in asked.items():
            self._expected.pop((question, who), None)
            self._send_control(question, who, conversation, STOP)

    def _send_control(self, question: str, who: NodeId, conversation: str, word: str, part: int = 0) -> None:
        """Send a responder a control message about a request."""
        if who in self.directory.present:
            draft = AgentMessage(MessageType.NOTIFICATION, in_reply_to=question, part=part)
            name = f"{question}/{word[1:]}"
            self._post(Post(draft, draft.msg_type, None, name, (who,), word, conversation))

    def _time_out(self, pending: Pending) -> None:
        error = errors.RequestTimeout(
            f"{pending.target} did not answer {pending.id} within {pending.timeout:g} s; "
            "it may have done what was asked. Ask again, or allow more with timeout_ms",
            agent=pending.target,
            request=pending.id,
        )
        self._effects.append(Answer(pending.token, error))
        if pending.window:  # a stream: its remaining parts will never be read
            self._send_control(pending.id, pending.target, pending.conversation, STOP)

    def _take_reply(self, source: NodeId, question: str, reply: AgentMessage) -> bool:
        """Pass a reply to its pending request; return False if it belongs in the mailbox instead."""
        pending = self.requests.get(question)
        if pending is not None:
            if pending.target != source:
                self._dead_letter(Reason.FORGED, reply)
            elif reply.part:
                self._take_part(pending, reply)
            else:
                self.requests.pop(question)
                self.history.append(reply)
                self._effects.append(Answer(pending.token, reply_or_error(reply)))
            return True
        if (question, source) in self._expected:
            del self._expected[question, source]
            return False
        self._dead_letter(Reason.LATE_REPLY, reply)
        return True

    def _take_part(self, pending: Pending, reply: AgentMessage) -> None:
        """Accept a part of a streamed reply; parts that arrive early are buffered until it is their turn."""
        early = pending.early
        if reply.part <= pending.parts or reply.part in early:
            self._dead_letter(Reason.STALE, reply)
            return
        early[reply.part] = reply
        while pending.parts + 1 in early:
            pending.parts += 1
            reply = early.pop(pending.parts)
            self.history.append(reply)
            if reply.more:
                self.requests.set_deadline(pending, math.inf)
            else:
                self.requests.pop(pending.id)
            self._effects.append(Answer(pending.token, reply, final=not reply.more))

    def _read_on(self, item: ReadOn) -> None:
        """Restart a stream's timeout, and widen its window if at least half of it has been read."""
        pending = self.requests.get(item.id)
        if pending is None or item.parts < pending.parts:
            return  # the next part arrived in the meantime
        self.requests.set_deadline(pending, self._now + pending.timeout)
        if pending.window - item.parts <= STREAM_WINDOW // 2:
            pending.window = item.parts + STREAM_WINDOW
            self._send_control(pending.id, pending.target, pending.conversation, MORE, pending.window)

    # --- receiving ----------------------------------------------------------------------------------------

    def _receive(self, source: NodeId, message: Any) -> None:
        if message.__class__ is not AgentMessage:
            self._effects.append(Note("foreign", {"from": source, "type": type(message).__name__}))
            return
        if message.from_ != source:
            # The dead letter records the actual sender as well as the claimed one.
            self._dead_letter(Reason.FORGED, message, actual=source)
            return
        question = message.in_reply_to
        if question is not None:
            if message.subject in CONTROL_SUBJECTS:
                self._take_control(source, question, message.part)
                return
            if self._take_reply(source, question, message):
                return
        last_seqs = self._last_seqs
        if message.seq <= last_seqs.get(source, -1):
            self._dead_letter(Reason.STALE, message)
            return
        last_seqs[source] = message.seq
        self._accept(message)

    def _accept(self, message: AgentMessage, token: int = -1) -> None:
        now = self._now
        ttl = message.ttl
        item = Item(message, math.inf if ttl is None else now + ttl / 1000, token)
        handed_over = len(self._handed_over)
        lost = self.mailbox.put(item, now, handed_over - 1 if handed_over else 0)
        if lost:
            for reason, gone in lost:
                self._discard(reason, gone)
            if lost[-1][1] is item:
                return
        self.received += 1
        self.history.append(message)

    def _dead_letter(self, reason: Reason, message: AgentMessage, actual: NodeId = "") -> None:
        self.letters.add(DeadLetter(self._now, reason, message))
        facts = {
            "reason": str(reason),
            "id": message.id,
            "from": message.from_,
            "to": message.to,
            "type": str(message.msg_type),
        }
        if actual:
            facts["actual"] = actual
        self._effects.append(Note("dead_letter", facts))

    def _discard(self, reason: Reason, item: Item) -> None:
        """Turn a waiting message into a dead letter, and send a refusal if its outcome is awaited."""
        self._dead_letter(reason, item.message)
        word = "expired" if reason is Reason.EXPIRED else "mailbox full"
        if item.token >= 0:
            self._effects.append(Answer(item.token, refusal(word, self.id, item.message.id)))
        elif item.message.requires_response:
            self._reply(item.message, MessageType.ERROR, failure(word, self.id))

    def _take_control(self, source: NodeId, question: str, parts: int) -> None:
        """Apply a requester's control message: widen the window to `parts`, or cancel if it is 0."""
        waiting = None if parts else self.mailbox.withdraw(source, question)
        if waiting is not None:
            self._dead_letter(Reason.CANCELLED, waiting.message)
            return
        for item in self._in_progress():
            if item.message.id == question and item.message.from_ == source:
                item.cancelled = not parts
                self._forward_control(item.message, parts)

    def _forward_control(self, question: AgentMessage, parts: int = 0) -> None:
        """Pass a control message on to the consumer."""
        wish = Wish(question.from_, question.id, parts)
        self._effects.append(Answer(self._consumer_token, wish, final=False))

    def _in_progress(self) -> tuple[Item, ...]:
        """Return the messages that were handed over and are not finished."""
        return (*self._handed_over, *self._hidden.values())

    def _unreachable(self, peer: NodeId, message: Any) -> None:
        if message.__class__ is Reset:
            for item in self._in_progress():
                if item.message.part and item.message.from_ == peer:
                    self._forward_control(item.message)
            for pending in self.requests.pop_all_to(peer):
                error = errors.PeerDown(
                    f"{peer} went down before it answered {pending.id}; it may have done what was asked",
                    node=peer,
                    request=pending.id,
                )
                self._effects.append(Answer(pending.token, error))
        elif message.__class__ is AgentMessage:
            asked = self.requests.pop(message.id)
            if message.subject in CONTROL_SUBJECTS:
                return  # a responder that is down needs no control message
            if asked is None:
                self._dead_letter(Reason.UNREACHABLE, message)
            else:
                self._effects.append(Answer(asked.token, refusal("no responders", peer, message.id)))

    # --- handlers -----------------------------------------------------------------------------------------

    def _hand_over(self) -> None:
        now = self._now
        for item in self.mailbox.take(self.config.batch):
            if item.cancelled:
                self._dead_letter(Reason.CANCELLED, item.message)
            elif item.expires <= now:
                self._discard(Reason.EXPIRED, item)
            else:
                self._handed_over.append(item)
        if self._handed_over:
            messages = tuple(item.message for item in self._handed_over)
            expires = tuple(item.expires for item in self._handed_over)
            self._effects.append(
                Answer(self._consumer_token, Mail(self.life, messages, expires), final=False)
            )

    def _done(self, done: Done) -> None:
        if done.life != self.life:
            return  # from a handler of an earlier life
        if done.aside and not done.busy:
            (outcome,) = done.outcomes
            self._finish(self._hidden.pop(done.aside), outcome)
            return
        for outcome in done.outcomes:
            self._finish(self._handed_over.popleft(), outcome)
        if not done.busy:
            return
        current = self._handed_over.popleft()
        if self._handed_over:
            self.mailbox.put_back(list(self._handed_over))
            self._handed_over.clear()
        if done.aside:
            self._hidden[done.aside] = current
        else:
            self._handed_over.append(current)

    def _finish(self, item: Item, outcome: Outcome) -> None:
        message, kind = item.message, outcome.kind
        if kind == "expired":
            self._discard(Reason.EXPIRED, item)
            return
        if kind == "cancelled":
            self._dead_letter(Reason.CANCELLED, message)
            return
        if kind == "handled":
            self.handled += 1
        elif kind == "failed":
            self.failed += 1
        else:
            self._dead_letter(Reason.UNHANDLED, message)
        if item.token >= 0:
            result: Any = outcome
            if kind == "unhandled":
                result = refusal("unhandled", self.id, message.id, message.subject or message.msg_type)
            self._effects.append(Answer(item.token, result))
        elif not message.requires_response:
            return
        elif kind == "handled":
            reply_type = REPLY_TYPE.get(message.msg_type, message.msg_type)
            draft = outcome.draft
            if draft is not None:
                reply_type = draft.msg_type
            self._reply(message, reply_type, outcome.value, outcome.part)
        elif kind == "failed":
            self._reply(message, MessageType.ERROR, failure("failed", self.id, outcome.value))
        else:
            self._reply(
                message, MessageType.ERROR, failure("unhandled", self.id, message.subject or message.msg_type)
            )

    def _send_part(self, part: Part) -> None:
        """Send a part of a reply, or cancel the handler if the requester has left."""
        question = part.question
        if part.life == self.life:
            reply_type = REPLY_TYPE.get(question.msg_type, question.msg_type)
            if not self._reply(question, reply_type, part.content, part.number, more=True):
                self._forward_control(question)

    def _reply(
        self,
        question: AgentMessage,
        msg_type: MessageType,
        content: Any,
        part: int = 0,
        *,
        more: bool = False,
    ) -> bool:
        """Send a reply; return whether the requester is still on the bus."""
        draft = AgentMessage(msg_type, in_reply_to=question.id, part=part, more=more)
        name = f"{question.id}/part/{part}" if more else f"{question.id}/reply"
        return self._post(Post(draft, msg_type, content, name, (question.from_,), "", question.conversation))
