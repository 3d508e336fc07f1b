"""Requests that are waiting for their replies.

Invariant: a request ends once: with its target's reply, with a transport error for that target, with a
cancellation or with a timeout. A reply that matches no pending request is never passed to another one.
"""

from __future__ import annotations

import math
from heapq import heapify, heappop, heappush

import msgspec

from agentflow.core.agents.messages import AgentMessage
from agentflow.ids import NodeId


class Pending(msgspec.Struct, gc=False):
    """A pending request.

    For a streamed reply, the first `parts` parts have arrived, `early` holds those that arrived out of
    order, and the responder may send the first `window`.
    """

    id: str
    token: int
    target: NodeId
    deadline: float
    timeout: float
    conversation: str = ""
    window: int = 0
    parts: int = 0
    early: dict[int, AgentMessage] = {}


class PendingRequests:
    """The pending requests, indexed by id and by deadline.

    Examples
    --------
    >>> requests = PendingRequests()
    >>> requests.add(Pending("a/1", 7, "b", 5.0, 5.0))
    >>> requests.deadline, requests.due(5.0)[0].token, len(requests)
    (5.0, 7, 0)
    """

    def __init__(self) -> None:
        self._open: dict[str, Pending] = {}
        self._heap: list[tuple[float, str]] = []

    def __len__(self) -> int:
        return len(self._open)

    def get(self, request: str) -> Pending | None:
        """Return a pending request, or None."""
        return self._open.get(request)

    def add(self, pending: Pending) -> None:
        """Add a request."""
        self._open[pending.id] = pending
        heappush(self._heap, (pending.deadline, pending.id))

    def pop(self, request: str) -> Pending | None:
        """Remove and return a request, or return None if it is not pending."""
        pending = self._open.pop(request, None)
        if pending is not None:
            self._compact()
        return pending

    def awaits(self, target: NodeId) -> bool:
        """Return whether any request to the given agent is pending."""
        return any(pending.target == target for pending in self._open.values())

    def pop_all_to(self, target: NodeId) -> list[Pending]:
        """Remove and return all requests to the given agent."""
        found = [pending for pending in self._open.values() if pending.target == target]
        for pending in found:
            del self._open[pending.id]
        return found

    def due(self, now: float) -> list[Pending]:
        """Remove and return the requests that have timed out, in the order of their deadlines."""
        found = []
        while self.deadline <= now:
            _, request = heappop(self._heap)
            found.append(self._open.pop(request))
        return found

    @property
    def deadline(self) -> float:
        """The earliest deadline, or `inf`."""
        heap = self._heap
        while heap:
            at, request = heap[0]
            pending = self._open.get(request)
            if pending is not None and pending.deadline == at:
                return at
            heappop(heap)
        return math.inf

    def set_deadline(self, pending: Pending, deadline: float) -> None:
        """Change a request's deadline; it is `inf` while a stream's reader is not waiting for a part."""
        pending.deadline = deadline
        if deadline < math.inf:
            heappush(self._heap, (deadline, pending.id))
            self._compact()

    @property
    def all_paused(self) -> bool:
        """Whether every request is a stream that has received a part, and so may be without a deadline."""
        return all(pending.parts for pending in self._open.values())

    def postpone(self, seconds: float) -> None:
        """Extend all deadlines."""
        for pending in self._open.values():
            pending.deadline += seconds
        self._rebuild()

    def expire_next(self, now: float) -> bool:
        """Move the earliest deadline to `now`; return False if there is none."""
        if self.deadline == math.inf:
            return False
        self._open[self._heap[0][1]].deadline = now
        self._rebuild()
        return True

    def _compact(self) -> None:
        # Most requests are answered long before their deadline. Without this, the heap would keep seconds'
        # worth of a busy caller's requests, and an entry for every part of a long stream.
        if len(self._heap) > 2 * len(self._open) + 64:
            self._rebuild()

    def _rebuild(self) -> None:
        self._heap = [(pending.deadline, pending.id) for pending in self._open.values()]
        heapify(self._heap)
