"""A bounded FIFO mailbox with one reader.

Invariant: messages leave in the order of their arrival, and at most `capacity` wait. In a full mailbox, a
message can only evict one with the same policy, so an accepted request is never evicted.
"""

from __future__ import annotations

import itertools
import math
from collections import deque
from collections.abc import Sequence
from enum import Enum
from typing import Final, TypeAlias

import msgspec

from agentflow.core.agents.dead_letters import Reason
from agentflow.core.agents.messages import AgentMessage, MessageType
from agentflow.ids import NodeId


class Policy(Enum):
    """How a full mailbox treats a new message."""

    REJECT = "reject"
    """The message is rejected; a caller gets `MailboxFull`."""
    KEEP_LATEST = "keep latest"
    """The message replaces an earlier one with the same sender, type, subject and conversation."""
    DROP_OLDEST = "drop oldest"
    """The oldest message with this policy is dropped."""


POLICY: Final = {
    MessageType.HEARTBEAT: Policy.KEEP_LATEST,
    MessageType.STATUS_UPDATE: Policy.KEEP_LATEST,
    MessageType.NOTIFICATION: Policy.DROP_OLDEST,
}
"""The policy of each type. Other types, and all messages that require a response, have `REJECT`."""


class Item(msgspec.Struct, gc=False):
    """A waiting message, its deadline, and the token of the `Inject` that waits for its outcome, if any.

    `cancelled` is set if the sender cancels the message after it was handed over.
    """

    message: AgentMessage
    expires: float = math.inf
    token: int = -1
    cancelled: bool = False


Lost: TypeAlias = tuple[Reason, Item]


class Mailbox:
    """A bounded queue of messages.

    Parameters
    ----------
    capacity : int
        Maximum number of waiting messages.

    Examples
    --------
    >>> box = Mailbox(1)
    >>> box.put(Item(AgentMessage("task_request", 1)), 0.0)
    ()
    >>> box.put(Item(AgentMessage("task_request", 2)), 0.0)[0][0]
    <Reason.MAILBOX_FULL: 'mailbox full'>
    """

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self._items: dict[int, Item] = {}
        self._next = 0
        self._droppable: deque[int] = deque()
        self._latest: dict[tuple[str, ...], int] = {}
        self._first_expiry = math.inf

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: Item, now: float, handed_over: int = 0) -> Sequence[Lost]:
        """Add a message; return the messages dropped as a result, which may include this one.

        Parameters
        ----------
        item : Item
            The message.
        now : float
            The current time. Expired messages are dropped first, whatever their policy.
        handed_over : int
            The number of messages taken but not started; they count against the capacity.
        """
        if len(self._items) + handed_over < self.capacity:
            self._add(item)
            return ()
        lost = self._expire(now)
        if len(self._items) + handed_over < self.capacity:
            self._add(item)
            return lost
        message = item.message
        policy = policy_of(message)
        victim = None
        if policy is Policy.KEEP_LATEST:
            victim = self._latest.get(_key(message))
            reason = Reason.SUPERSEDED
        elif policy is Policy.DROP_OLDEST:
            victim = self._oldest()
            reason = Reason.DISPLACED
        if victim is None:
            lost.append((Reason.MAILBOX_FULL, item))
            return lost
        lost.append((reason, self._items.pop(victim)))
        self._add(item)
        return lost

    def take(self, limit: int) -> list[Item]:
        """Remove and return up to `limit` messages, the oldest first."""
        items = self._items
        if len(items) <= limit:
            taken = list(items.values())
            items.clear()
            self._droppable.clear()
            self._latest.clear()
            self._first_expiry = math.inf
            return taken
        taken = [self._remove(number) for number in itertools.islice(list(items), limit)]
        while self._droppable and self._droppable[0] not in items:
            self._droppable.popleft()
        return taken

    def withdraw(self, source: NodeId, name: str) -> Item | None:
        """Remove and return the waiting message with this sender and id, or None."""
        number = self._number_of(source, name)
        return None if number is None else self._remove(number)

    def find(self, source: NodeId, name: str) -> Item | None:
        """Return the waiting message with this sender and id, or None."""
        number = self._number_of(source, name)
        return None if number is None else self._items[number]

    def put_back(self, taken: list[Item]) -> None:
        """Return messages that were taken but not started to the front of the queue."""
        waiting = list(self._items.values())
        self.take(len(waiting))
        for item in (*taken, *waiting):
            self._add(item)

    # --- helpers ----------------------------------------------------------------------------------------

    def _number_of(self, source: NodeId, name: str) -> int | None:
        return next(
            (
                number
                for number, item in self._items.items()
                if item.message.id == name and item.message.from_ == source
            ),
            None,
        )

    def _add(self, item: Item) -> None:
        number = self._next
        self._next = number + 1
        self._items[number] = item
        message = item.message
        if item.expires < self._first_expiry:
            self._first_expiry = item.expires
        policy = POLICY.get(message.msg_type)
        if policy is not None and not message.requires_response:
            if policy is Policy.KEEP_LATEST:
                self._latest[_key(message)] = number
            else:
                self._droppable.append(number)

    def _remove(self, number: int) -> Item:
        item = self._items.pop(number)
        if policy_of(item.message) is Policy.KEEP_LATEST:
            key = _key(item.message)
            if self._latest.get(key) == number:
                del self._latest[key]
        return item

    def _oldest(self) -> int | None:
        while self._droppable:
            number = self._droppable.popleft()
            if number in self._items:
                return number
        return None

    def _expire(self, now: float) -> list[Lost]:
        if self._first_expiry > now:
            return []
        gone = [number for number, item in self._items.items() if item.expires <= now]
        lost = [(Reason.EXPIRED, self._items.pop(number)) for number in gone]
        self._latest = {
            _key(item.message): number
            for number, item in self._items.items()
            if policy_of(item.message) is Policy.KEEP_LATEST
        }
        self._first_expiry = min((item.expires for item in self._items.values()), default=math.inf)
        return lost


def policy_of(message: AgentMessage) -> Policy:
    """Return the policy for a message."""
    if message.requires_response:
        return Policy.REJECT
    return POLICY.get(message.msg_type, Policy.REJECT)


def _key(message: AgentMessage) -> tuple[str, ...]:
    return (message.from_, message.msg_type, message.subject, message.correlation_id or "")
