"""Checks the delivery of messages between agents.

Messages from one sender to one receiver are handled in the order of sending, and at most once. Concurrent
handlers start in that order but may finish in any. A reply reaches the agent that sent the request, and
only while it is still waiting.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable

import msgspec

from agentflow.check.facts import check_kind, record_violation, summarize
from agentflow.check.verdict import Verdict
from agentflow.ids import NodeId


class MailFact(msgspec.Struct, frozen=True):
    """An event that concerns one message.

    Parameters
    ----------
    time : float
        When it happened. Facts must be given in order.
    kind : str
        For any message: `sent`, `handled`, or `handled aside` (concurrently with others). For a request:
        `asked` (it was sent), `answered` (the caller received a reply) or `gave up` (the caller stopped
        waiting).
    id : hashable
        The id of the message or the request.
    source, destination : str
        The sender and the receiver; for `answered`, those of the reply.
    """

    time: float
    kind: str
    id: Hashable
    source: NodeId = ""
    destination: NodeId = ""


class MessagingJudge:
    """Checks facts about messages incrementally, and keeps the first violation of each property.

    Parameters
    ----------
    whole : bool
        Whether the facts are complete from the start; see `SchedulingJudge`.
    """

    subject = "messages"
    kinds = frozenset({"sent", "handled", "handled aside", "asked", "answered", "gave up"})
    promises = ("sent before handled", "fifo per pair", "at most once", "answers to their own caller")

    def __init__(self, *, whole: bool = True) -> None:
        self.whole = whole
        self.bad: dict[str, Verdict] = {}
        """The first violation of each property."""
        self._sent: dict[tuple[Hashable, NodeId, NodeId], tuple[int, MailFact]] = {}
        self._count: dict[tuple[NodeId, NodeId], int] = {}
        self._handled: dict[tuple[Hashable, NodeId, NodeId], MailFact] = {}
        self._last: dict[tuple[NodeId, NodeId], tuple[int, MailFact]] = {}
        self._asked: dict[Hashable, MailFact] = {}
        self._closed: dict[Hashable, MailFact] = {}

    def feed(self, fact: MailFact) -> None:
        """Process the next fact."""
        check_kind(fact.kind, self.kinds, self.subject)
        if fact.kind == "sent":
            pair = fact.source, fact.destination
            self._count[pair] = number = self._count.get(pair, 0) + 1
            self._sent.setdefault((fact.id, *pair), (number, fact))
        elif fact.kind in ("handled", "handled aside"):
            self._handle(fact)
        elif fact.kind == "asked":
            self._asked[fact.id] = fact
        elif fact.kind == "answered":
            self._answer(fact)
        else:
            self._closed.setdefault(fact.id, fact)

    def finish(self) -> Verdict:
        """Return the verdict on all facts."""
        return summarize(self.bad, self.promises, self.subject, whole=self.whole)

    def _handle(self, fact: MailFact) -> None:
        pair = fact.source, fact.destination
        name = f"{fact.id} from {fact.source} to {fact.destination}"
        number, sent = self._sent.get((fact.id, *pair), (0, None))
        if sent is None and self.whole:
            record_violation(self.bad, "sent before handled", fact, f"{name} was handled and never sent")
            return
        seen = () if sent is None else (sent,)
        before = self._handled.setdefault((fact.id, *pair), fact)
        if before is not fact:
            record_violation(self.bad, "at most once", fact, f"{name} was handled twice", *seen, before)
            return
        if fact.kind == "handled aside":
            return
        last, overtaken_by = self._last.get(pair, (0, None))
        if number < last and overtaken_by is not None:
            # A message sent before the first fact has number 0, so it precedes all known ones.
            text = f"{name} was handled after {overtaken_by.id}, which was sent later"
            record_violation(self.bad, "fifo per pair", fact, text, *seen, overtaken_by)
        else:
            self._last[pair] = number, fact

    def _answer(self, fact: MailFact) -> None:
        promise = "answers to their own caller"
        asked, closed = self._asked.get(fact.id), self._closed.get(fact.id)
        if asked is None and not self.whole:
            return
        if asked is None:
            record_violation(
                self.bad, promise, fact, f"{fact.destination} got a reply to {fact.id}, which no agent asked"
            )
        elif asked.source != fact.destination:
            text = f"{asked.source} asked {fact.id}, but {fact.destination} got the reply"
            record_violation(self.bad, promise, fact, text, asked)
        elif asked.destination not in ("", fact.source):
            text = f"{fact.destination} asked {asked.destination}, but got a reply from {fact.source}"
            record_violation(self.bad, promise, fact, f"{text} to {fact.id}", asked)
        elif closed is not None:
            why = "had given up" if closed.kind == "gave up" else "had an answer already"
            record_violation(
                self.bad,
                promise,
                fact,
                f"{fact.destination} {why} when {fact.id} was answered",
                asked,
                closed,
            )
        else:
            self._closed[fact.id] = fact


def judge_messaging(facts: Iterable[MailFact], *, whole: bool = True) -> Verdict:
    """Check the facts about the messages of some agents.

    Parameters
    ----------
    facts : iterable of MailFact
        In order.
    whole : bool
        Whether they are complete; not if they come from a trace whose oldest records are missing.

    Examples
    --------
    >>> judge_messaging([
    ...     MailFact(0, "sent", 1, "a", "b"),
    ...     MailFact(0, "sent", 2, "a", "b"),
    ...     MailFact(1, "handled", 2, "a", "b"),
    ...     MailFact(2, "handled", 1, "a", "b"),
    ... ])
    <Verdict violated: fifo per pair: 1 from a to b was handled after 2, which was sent later (t=2 s)>
    """
    judge = MessagingJudge(whole=whole)
    for fact in facts:
        judge.feed(fact)
    return judge.finish()
