"""The half of an agent's machine that speaks: its messages, the questions it asked, and what comes of them.

Law: a question is answered once, by the one it was put to. Who no longer wants an answer says so to those who were asked.

An answer may come in parts. The asker has room for some of them, and says when it has room for more. Its time runs only
while somebody waits for the next part.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Final

import msgspec

from agentflow import errors
from agentflow.core.agents.bounds import AgentConfig
from agentflow.core.agents.dead_letters import DeadLetter, DeadLetters, Reason
from agentflow.core.agents.directory import Directory
from agentflow.core.agents.error_replies import refusal, verdict
from agentflow.core.agents.handle_messages import Ask, Cancel, Post, ReadOn, Refuse
from agentflow.core.agents.messages import MORE, STOP, AgentMessage, MessageType
from agentflow.core.agents.pending_requests import Pending, Requests
from agentflow.core.machine import Answer, Effect, Note, Send
from agentflow.ids import NodeId

__all__ = ["ROOM", "WORDS", "Speaker"]

ROOM: Final = 64
"""How many parts of an answer an asker keeps for whoever reads them."""

WORDS: Final = frozenset((STOP, MORE))
"""What an asker may add to its question; nobody's handlers and no history see it."""

_LIVES = 1 << 40
"""Numbers of messages of one life stay below this."""

_EXPECTED = 10_000
"""Answers that are to come as messages of their own, remembered at most."""


class Speaker:
    """What an agent says.

    Parameters
    ----------
    agent_id, directory, config, life
        As for `AgentMachine`.
    """

    def __init__(self, agent_id: NodeId, directory: Directory, config: AgentConfig, life: int) -> None:
        self.id = agent_id
        self.directory = directory
        self.config = config
        self.life = life
        self.requests = Requests()
        self.letters = DeadLetters(config.dead_letters)
        self.history: deque[AgentMessage] = deque(maxlen=config.history)
        self.sent = 0
        self._seq = life * _LIVES
        self._expected: dict[tuple[str, NodeId], str] = {}
        self._effects: list[Effect] = []
        self._now = 0.0

    @property
    def deadline(self) -> float:
        """When the next request of its own is given up."""
        return self.requests.deadline

    def expire(self, now: float) -> None:
        """Let the request that is due next be due now.

        Raises
        ------
        Refused
            If it waits for no reply.
        """
        if not self.requests.hurry(now):
            raise errors.Refused(f"{self.id} waits for no reply, so no time-out of it runs")

    def _post(self, post: Post, ttl: float | None = None, *, wants: bool = False) -> bool:
        """Send to all targets; return whether all of them are there."""
        draft = post.draft
        reply_wanted = wants or draft.requires_response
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
                if not wants:
                    self._bury(Reason.NO_RESPONDERS, message)
                continue
            if reply_wanted and not wants:
                self._expect(post.id, to, post.correlation_id or post.id)
            self._effects.append(Send(to, message))
            self.sent += 1
        if message is not None and message.subject not in WORDS:
            if len(post.targets) > 1:
                message = msgspec.structs.replace(message, to="")
            self.history.append(message)
        return complete

    def _expect(self, request: str, target: NodeId, conversation: str) -> None:
        """Remember a message whose answer is to come as a message of its own."""
        self._expected[request, target] = conversation
        if len(self._expected) > _EXPECTED:
            del self._expected[next(iter(self._expected))]

    def _refuse(self, item: Refuse) -> None:
        """Count what the handle would not send: a message in somebody else's name."""
        message = msgspec.structs.replace(item.draft, content=None)
        self._bury(item.reason, message)

    def _ask(self, token: int, ask: Ask) -> None:
        post = ask.post
        (target,) = post.targets
        budget = ask.timeout * 1000
        ttl = post.draft.ttl
        if not self._post(post, budget if ttl is None else min(ttl, budget), wants=True):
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
        """Wait no more for the answers to a message, and say so to those who were to answer."""
        question = cancel.id
        pending = self.requests.pop(question)
        if pending is not None:
            asked = {pending.target: pending.conversation}
            self._effects.append(Answer(pending.token, cancel))
        else:
            asked = {who: talk for (name, who), talk in self._expected.items() if name == question}
        for who, conversation in asked.items():
            self._expected.pop((question, who), None)
            self._add_word(question, who, conversation, STOP)

    def _add_word(self, question: str, who: NodeId, conversation: str, word: str, part: int = 0) -> None:
        """Tell an agent something about a question that was put to it."""
        if who in self.directory.present:
            draft = AgentMessage(MessageType.NOTIFICATION, in_reply_to=question, part=part)
            name = f"{question}/{word[1:]}"
            self._post(Post(draft, draft.msg_type, None, name, (who,), word, conversation))

    def _give_up(self, pending: Pending) -> None:
        error = errors.RequestTimeout(
            f"{pending.target} did not answer {pending.id} within {pending.timeout:g} s; "
            "it may have done what was asked. Ask again, or allow more with timeout_ms",
            agent=pending.target,
            request=pending.id,
        )
        self._effects.append(Answer(pending.token, error))
        if pending.room:  # nobody will read the other parts
            self._add_word(pending.id, pending.target, pending.conversation, STOP)

    def _settle(self, source: NodeId, question: str, reply: AgentMessage) -> bool:
        """Take a reply to whoever waits for it; False if it is to go to the mailbox."""
        pending = self.requests.get(question)
        if pending is not None:
            if pending.target != source:
                self._bury(Reason.FORGED, reply)
            elif reply.part:
                self._take_part(pending, reply)
            else:
                self.requests.pop(question)
                self.history.append(reply)
                self._effects.append(Answer(pending.token, verdict(reply)))
            return True
        if (question, source) in self._expected:
            del self._expected[question, source]
            return False
        self._bury(Reason.LATE_REPLY, reply)
        return True

    def _take_part(self, pending: Pending, reply: AgentMessage) -> None:
        """Take a part of an answer; one that overtook others waits for them."""
        early = pending.early
        if reply.part <= pending.parts or reply.part in early:
            self._bury(Reason.STALE, reply)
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
        """Wait for the next part of an answer, and ask for more of them if there is much room."""
        pending = self.requests.get(item.id)
        if pending is None or item.parts < pending.parts:
            return  # it has come meanwhile
        self.requests.set_deadline(pending, self._now + pending.timeout)
        if pending.room - item.parts <= ROOM // 2:
            pending.room = item.parts + ROOM
            self._add_word(pending.id, pending.target, pending.conversation, MORE, pending.room)

    def _bury(self, reason: Reason, message: AgentMessage, actual: NodeId = "") -> None:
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
