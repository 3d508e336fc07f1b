"""The state machine behind a `RaftNode`: Raft, and the callers that wait for its decisions.

Invariant: a proposal is answered once its log index is decided, and a vote request once the vote is on disk.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec

from agentflow.core.machine import (
    Answer,
    Effect,
    Event,
    Local,
    Note,
    Persist,
    Persisted,
    PersistFailed,
    Received,
    Send,
    Unreachable,
)
from agentflow.core.raft import (
    Applied,
    EntryKind,
    Message,
    Propose,
    RaftMachine,
    RaftMessageType,
    Ready,
    UnreachableReported,
)
from agentflow.errors import NotLeader, Refused, TimedOut
from agentflow.ids import Index, NodeId, Term

NORMAL = EntryKind.NORMAL


class VoteRequest(msgspec.Struct, frozen=True):
    """A candidate's request for a vote (Raft paper, section 5.2; for `pre_vote`, thesis section 9.6)."""

    term: Term
    candidate_id: NodeId
    last_log_index: Index
    last_log_term: Term
    pre_vote: bool = False


class VoteResponse(msgspec.Struct, frozen=True):
    """The reply to a `VoteRequest`."""

    term: Term
    vote_granted: bool


class Committed(msgspec.Struct, frozen=True, gc=False):
    """A command that a majority has stored, at log position `index` in `term`."""

    index: Index
    term: Term


class Proposal(msgspec.Struct, frozen=True):
    """One client's commands. The reply is a tuple with the outcome of each, in order."""

    data: tuple[bytes, ...]


class Nudge(msgspec.Struct, frozen=True):
    """Passes Raft an event that has no result, such as starting an election or sending heartbeats."""

    event: Any


class Hello(msgspec.Struct, frozen=True):
    """A request that does nothing. Its reply shows that the machine is running."""


class Vote(msgspec.Struct, frozen=True):
    """A vote request that is passed to this node directly instead of over the network."""

    request: VoteRequest


class Member:
    """The state machine that the host runs for a `RaftNode`."""

    def __init__(self, raft: RaftMachine, apply: Callable[[bytes], Any] | None) -> None:
        self.raft = raft
        self._apply = apply
        self._now = 0.0
        self._proposals: list[tuple[int, tuple[bytes, ...]]] = []
        self._waiting: deque[tuple[int, Index, Index, Term]] = deque()
        """The appended but undecided proposals, as (token, first index, last index, term)."""
        self._asked: dict[NodeId, int] = {}
        self._repeated: list[tuple[int, VoteRequest]] = []
        """Vote requests from candidates whose previous request is still unanswered. They are handled afterwards."""
        self._unsaved_votes: deque[tuple[int, Answer]] = deque()
        self._effects: list[Effect] = []

    @property
    def deadline(self) -> float:
        """The time of Raft's next timer."""
        return self.raft.due()

    def handle(self, event: Event, now: float) -> None:
        """Process one event. The proposals of one turn are appended together at its end."""
        self._now = now
        if type(event) is Received:
            if type(event.message) is Message:
                self.raft.receive(event.message, now)
        elif type(event) is Local:
            self._local(event, now)
        elif type(event) is Unreachable:
            self.raft.handle(UnreachableReported(event.peer), now)
        else:
            self.raft.handle(event, now)  # type: ignore[arg-type]
            if self._unsaved_votes and isinstance(event, Persisted | PersistFailed):
                self._release_votes(event)
            if isinstance(event, PersistFailed):
                self._fail_proposals(event.reason)

    def _local(self, event: Local, now: float) -> None:
        request = event.request
        try:
            if type(request) is Proposal:
                self._proposals.append((event.token, request.data))
                return
            if isinstance(request, Vote):
                self._vote(event.token, request.request, now)
                return
            if isinstance(request, Nudge):
                self.raft.handle(request.event, now)
            else:
                assert isinstance(request, Hello)
        except Refused as error:
            self._effects.append(Answer(event.token, error))
            return
        self._effects.append(Answer(event.token, None))

    def _propose(self) -> None:
        """Append all proposals of this turn in one step."""
        proposals, self._proposals = self._proposals, []
        together = (
            proposals[0][1] if len(proposals) == 1 else tuple(each for _, data in proposals for each in data)
        )
        try:
            self.raft.handle(Propose(together), self._now)
        except Refused as error:
            self._effects += [Answer(token, error) for token, _ in proposals]
            return
        term = self.raft.term
        first = self.raft.last_index + 1 - len(together)
        for token, data in proposals:
            self._waiting.append((token, first, first + len(data) - 1, term))
            first += len(data)

    def _vote(self, token: int, request: VoteRequest, now: float) -> None:
        if request.candidate_id in self._asked:
            self._repeated.append((token, request))
            return
        kind = RaftMessageType.PRE_VOTE if request.pre_vote else RaftMessageType.VOTE
        self._asked[request.candidate_id] = token
        message = Message(
            kind,
            self.raft.id,
            request.candidate_id,
            request.term,
            log_term=request.last_log_term,
            index=request.last_log_index,
        )
        self.raft.receive(message, now)

    def ready(self) -> list[Effect]:
        """Return and clear the pending effects."""
        if self._proposals:
            self._propose()
        if self.raft.touched:
            self._drain()
        if self._asked or self._repeated:
            self._answer_votes()
        effects, self._effects = self._effects, []
        return effects

    def _drain(self) -> None:
        raft = self.raft
        while raft.touched and (ready := raft.ready()) is not None:
            self._perform(ready)

    def _answer_votes(self) -> None:
        """Deny the vote requests that Raft ignored, and then handle the repeated ones."""
        while True:
            for token in self._asked.values():
                # Raft ignores a vote request while it has a live leader, which amounts to a denial.
                self._effects.append(Answer(token, VoteResponse(self.raft.term, False)))
            self._asked.clear()
            if not self._repeated:
                return
            again, self._repeated = self._repeated, []
            for token, request in again:
                self._vote(token, request, self._now)
            self._drain()

    def _perform(self, ready: Ready) -> None:
        effects = self._effects
        if ready.persist is not None:
            effects.append(ready.persist)
        for message in ready.messages:
            effects.append(Send(message.to, message))
        if ready.messages_after:
            assert ready.persist is not None, "deferred messages come with a write"
            for message in ready.messages_after:
                effects.append(Send(message.to, message, ready.persist.id))
        if self._asked:
            for message in ready.messages:
                self._answer_vote(message, None)
            for message in ready.messages_after:
                self._answer_vote(message, ready.persist)
        for event in ready.events:
            effects.append(Note(str(event.__struct_config__.tag), event))
        if ready.committed:
            if (apply := self._apply) is not None:
                for entry in ready.committed:
                    if entry.data and entry.kind is NORMAL:
                        apply(entry.data)
            last = ready.committed[-1].index
            if self._waiting:
                self._settle(last)
            self.raft.handle(Applied(last), self._now)

    def _answer_vote(self, message: Message, persist: Persist | None) -> None:
        """If this message answers a direct vote request, answer the caller once the vote is durable."""
        if (
            message.type in (RaftMessageType.VOTE_RESP, RaftMessageType.PRE_VOTE_RESP)
            and message.to in self._asked
        ):
            token = self._asked.pop(message.to)
            answer = Answer(token, VoteResponse(message.term, not message.reject))
            if persist is None:
                self._effects.append(answer)
            else:
                self._unsaved_votes.append((persist.id, answer))

    def _release_votes(self, event: Persisted | PersistFailed) -> None:
        """Answer the vote requests whose disk write has finished."""
        while self._unsaved_votes and self._unsaved_votes[0][0] <= event.id:
            _, answer = self._unsaved_votes.popleft()
            if isinstance(event, PersistFailed):
                reason = f"{self.raft.id} cast no vote: its disk failed ({event.reason})"
                answer = Answer(answer.token, Refused(reason))
            self._effects.append(answer)

    def _fail_proposals(self, reason: str) -> None:
        """Fail the waiting proposals after a disk failure.

        The node stops until restarted and cannot learn their fate.
        """
        for token, *_ in self._waiting:
            message = (
                f"{self.raft.id}: its disk failed ({reason}); the command may have taken effect, or may yet"
            )
            self._effects.append(Answer(token, TimedOut(message)))
        self._waiting.clear()

    def _settle(self, applied: Index) -> None:
        """Answer the proposals whose log indexes are decided."""
        while self._waiting and self._waiting[0][2] <= applied:
            token, first, last, term = self._waiting.popleft()
            outcome: tuple[Committed | NotLeader, ...]
            if self.raft.log.term(last) == term:
                # One leader appended these entries consecutively, so if the last one survived, all did.
                outcome = tuple([Committed(index, term) for index in range(first, last + 1)])
            else:
                outcome = tuple([self._outcome(index, term) for index in range(first, last + 1)])
            self._effects.append(Answer(token, outcome))

    def _outcome(self, index: Index, term: Term) -> Committed | NotLeader:
        if self.raft.log.term(index) == term:
            return Committed(index, term)
        return NotLeader(
            f"another leader's entry was committed at index {index}; propose again at {self.raft.leader}",
            leader=self.raft.leader,
        )
