"""Detects simulations that would never end: endless chains of messages at one instant, and floods of messages.

A large but finite burst of messages must not be mistaken for either. A *chain* grows only when a message arrives that was
sent after the previous one had arrived, with no time passing. A *flood* is a number of messages in flight that keeps growing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from agentflow.core.agents.messages import AgentMessage
from agentflow.core.record import Record
from agentflow.errors import AgentflowError
from agentflow.ids import NodeId
from agentflow.runtime.trace import Trace
from agentflow.transport.codec import TYPES

MAX_CHAIN = 10_000
"""The length at which a chain of messages without time passing counts as endless."""

MIN_FLOOD = 50_000
"""The number of messages in flight from which further growth counts as a flood."""

GROWING_CHECKS = 3
"""The number of consecutive checks in which that number must have grown."""

_BUILT_IN = frozenset(TYPES) - {AgentMessage}
"""The messages of masters, workers and clients are exempt: their chains can be long, but always end."""


class Endless(AgentflowError, RuntimeError):
    """A node would keep the simulation from ever advancing."""


class ChainDetector:
    """Checks the trace periodically for an endless chain of messages at one instant."""

    def __init__(self) -> None:
        self._time = -1.0
        self._seen = 0
        self._length = 0
        self._last = -1
        self._links: Counter[tuple[NodeId, NodeId, str]] = Counter()

    def check(self, trace: Trace, now: float, since: int) -> tuple[NodeId, str] | None:
        """Return the node to stop and the reason, or None if there is no endless chain.

        `since` is the first record after the last input from outside the run, which starts a new chain.
        """
        if now != self._time or since > self._seen:
            self._time, self._seen, self._length, self._last = now, max(since, trace.next), 0, -1
            self._links.clear()
            return None
        for record in trace.since(self._seen):
            if (
                record.kind == "deliver"
                and record.cause > self._last
                and type(record.payload) not in _BUILT_IN
            ):
                self._length += 1
                self._last = record.seq
                self._links[record.source, record.destination, record.type] += 1
        self._seen = trace.next
        return self._blame() if self._length >= MAX_CHAIN else None

    def _blame(self) -> tuple[NodeId, str]:
        links = [link for link, _ in self._links.most_common()]
        culprit = links[0][1]
        shown = [
            f"{kind!r} from {source} to {'itself' if source == to else to}" for source, to, kind in links[:3]
        ]
        more = f" and {len(links) - 3} more" if len(links) > 3 else ""
        latency = "" if all(source == to for source, to, _ in links) else ", or give messages a latency_ms"
        return culprit, (
            f"time stands still at t={self._time:.6g} s: {self._length:,} messages in a row took no time, "
            f"{', '.join(shown)}{more}. Make {culprit} continue from a timer{latency}"
        )


class FloodDetector:
    """Checks periodically whether the number of messages in flight grows without bound."""

    def __init__(self) -> None:
        self._since = 0
        self._pending = 0
        self._growing = 0

    def check(
        self, pending: int, messages: Iterable[Record], now: float, since: int
    ) -> tuple[NodeId, str] | None:
        """Return the node to stop and the reason, or None if there is no flood.

        Parameters
        ----------
        pending : int
            The number of scheduled events, which is cheap to get and bounds the number of messages.
        messages : iterable of Record
            The messages in flight. They are read only if `pending` suggests a flood.
        now : float
            The current time.
        since : int
            The first record after the last input from outside the run. Growth after new input does not count.
        """
        has_grown = since == self._since and pending > self._pending
        self._growing = self._growing + 1 if has_grown else 0
        self._since, self._pending = since, pending
        if self._growing < GROWING_CHECKS or pending < MIN_FLOOD:
            return None
        links = Counter(
            (record.source, record.destination, record.type)
            for record in messages
            if type(record.payload) not in _BUILT_IN
        )
        if links.total() < MIN_FLOOD:
            return None
        (source, to, kind), _ = links.most_common(1)[0]
        return source, (
            f"messages multiply without end: {links.total():,} are in flight at t={now:.6g} s, most of them {kind!r} from "
            f"{source} to {to}. Make each node forward only what is new to it"
        )
