"""Messages that were not delivered: the most recent are kept, and all are counted by reason.

Invariant: a running agent never drops an outgoing or incoming message without recording it here.
"""

from __future__ import annotations

from collections import deque
from enum import StrEnum

import msgspec

from agentflow.core.agents.messages import AgentMessage


class Reason(StrEnum):
    """Why a message became a dead letter."""

    NO_RESPONDERS = "no responders"
    UNREACHABLE = "unreachable"
    MAILBOX_FULL = "mailbox full"
    DISPLACED = "displaced"
    SUPERSEDED = "superseded"
    EXPIRED = "expired"
    UNHANDLED = "unhandled"
    LATE_REPLY = "late reply"
    FORGED = "forged"
    STALE = "stale"
    CANCELLED = "cancelled"


class DeadLetter(msgspec.Struct, frozen=True):
    """A message that was not delivered to a handler.

    Parameters
    ----------
    time : float
        Seconds since the run began.
    reason : Reason
        - `no responders`: there is no such agent.
        - `unreachable`: the agent was down.
        - `mailbox full`: the message was rejected.
        - `displaced`, `superseded`: a newer message replaced it in a full mailbox.
        - `expired`: its time to live ran out.
        - `unhandled`: the agent has no handler for it.
        - `late reply`: its request was no longer pending.
        - `forged`: it was not sent by the agent that it names.
        - `stale`: it is a duplicate, or a later message overtook it.
        - `cancelled`: its sender cancelled it, so it was removed from the mailbox or its handler was stopped.
    message : AgentMessage
        The message.
    """

    time: float
    reason: Reason
    message: AgentMessage


class DeadLetters:
    """A ring buffer of dead letters, with counts by reason.

    Examples
    --------
    >>> letters = DeadLetters(1)
    >>> for word in ("one", "two"):
    ...     letters.add(DeadLetter(0.0, Reason.EXPIRED, AgentMessage("notification", word)))
    >>> [letter.message.content for letter in letters.kept], letters.counts
    (['two'], {'expired': 2})
    """

    def __init__(self, limit: int) -> None:
        self.kept: deque[DeadLetter] = deque(maxlen=limit)
        self.counts: dict[str, int] = {}

    def add(self, letter: DeadLetter) -> None:
        """Record a dead letter."""
        reason = str(letter.reason)
        self.counts[reason] = self.counts.get(reason, 0) + 1
        self.kept.append(letter)
