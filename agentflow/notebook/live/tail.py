"""Reads new trace records for all views of a cluster.

Each record is read once, however many views there are, and the retained data is bounded.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from agentflow.backends.backend import BackendView
from agentflow.core.agents.messages import AgentMessage
from agentflow.core.nodes.leadership import QueueSample
from agentflow.core.nodes.messages import Orders
from agentflow.core.raft.events import RoleChanged, VoteCounted
from agentflow.core.record import Record
from agentflow.notebook.pictures.queue_chart import latest_stretch, thinned
from agentflow.observe.status import QueuePoint, RunSummary, queue_of
from agentflow.observe.status.election_log import ElectionLog
from agentflow.observe.status.milestones import WORDS, Milestone, milestones
from agentflow.observe.status.traffic import Traffic
from agentflow.observe.tables.elections import Reign, candidacies, reigns_of
from agentflow.runtime.trace import Trace
from agentflow.simulation.story import MANUAL_KINDS

KEPT: Final = 4000
"""How many role and vote records are retained for reconstructing elections."""

SAMPLES: Final = 600

QUEUE_SECS: Final = 0.5
"""How often the queue's history is extended, and how much of it is then read again, since batches report late."""

RECENT: Final = 200
RECENT_HEARTBEATS: Final = 6
"""How many message records the table of messages has. Those of agents, of other nodes and heartbeats count apart."""

MAX_FLIGHTS: Final = 400
"""How many message records per update are considered for animation.

A busy cluster sends tens of thousands a second.
"""

MAX_PER_LINK: Final = 2
"""How many messages of one kind on one link are animated per update."""

FACTS: Final = (RoleChanged, VoteCounted)
MESSAGE_KINDS: Final = frozenset({"send", "deliver", "drop"})

CATEGORIES: Final = {
    "MsgHeartbeat": "beat",
    "MsgHeartbeatResp": "beat",
    "MsgApp": "append",
    "MsgAppResp": "reply",
    "MsgSnap": "append",
    "MsgVote": "vote",
    "MsgPreVote": "vote",
    "MsgVoteResp": "ballot",
    "MsgPreVoteResp": "ballot",
    "MsgTimeoutNow": "vote",
    "Pulse": "beat",
}
"""The categories by which views draw messages. All other types are `work`."""


class Flight(msgspec.Struct, array_like=True, gc=False):
    """A message between two nodes. `ended` is None while it is in flight; `lost` means that it was dropped."""

    number: int
    source: str
    destination: str
    kind: str
    term: int
    sent: float
    ended: float | None = None
    lost: bool = False


class Tail:
    """A summary of a cluster's recent trace, shared by its views."""

    def __init__(self) -> None:
        self._reset(None)

    def _reset(self, trace: Trace | None) -> None:
        self._trace = trace
        self._seq = 0
        self._kept: deque[Record] = deque(maxlen=KEPT)
        self._samples: deque[Record] = deque(maxlen=SAMPLES)
        self._open: dict[int, Flight] = {}
        self._of_agents: deque[Record] = deque(maxlen=RECENT)
        self._of_nodes: deque[Record] = deque(maxlen=RECENT)
        self._heartbeats: deque[Record] = deque(maxlen=RECENT_HEARTBEATS)
        self.traffic = Traffic()
        self.flights: list[Flight] = []
        self.reigns: Sequence[Reign] = ()
        self.elections = ElectionLog()
        self.candidacies: Sequence[Any] = ()
        self.milestones: Sequence[Milestone] = ()
        self._queue: list[QueuePoint] = []
        self._queue_read_at: float | None = None
        self.rewired_at = 0.0
        """When the network's settings last changed."""
        self.ignored_vote: Record | None = None
        """The first vote request that a master has ignored since the last manual action."""

    def look(self, trace: Trace) -> None:
        """Read the new records; after a `rewind` of the simulation, read from the beginning."""
        if trace is not self._trace or trace.next < self._seq:
            self._reset(trace)
        records = trace.since(self._seq)
        self.flights = []
        if not records:
            return
        self._seq = records[-1].seq + 1
        self.elections.read(records)
        self.traffic.read(records)
        roles = False
        carried = []
        for record in records:
            kind = record.kind
            if kind in MANUAL_KINDS:
                self.ignored_vote = None
            if kind in MESSAGE_KINDS:
                carried.append(record)
                if is_heartbeat(record):
                    self._heartbeats.append(record)
                elif record.payload.__class__ is AgentMessage:
                    self._of_agents.append(record)
                else:
                    self._of_nodes.append(record)
            elif isinstance(record.payload, FACTS) or kind in WORDS:
                self._kept.append(record)
                roles = True
            elif kind == "fault" and record.type == "network":
                self.rewired_at = record.time
            elif kind == "no-vote" and self.ignored_vote is None:
                self.ignored_vote = record
            elif isinstance(record.payload, QueueSample):
                self._samples.append(record)
        if roles:
            self.reigns, self.candidacies = reigns_of(self._kept), candidacies(self._kept)
            # With an infinite `now`, an interval that is still open stays open until the next change.
            self.milestones = milestones(self._kept, math.inf)
        self._track_flights(carried[-MAX_FLIGHTS:])

    @property
    def messages(self) -> list[Record]:
        """The latest sends, deliveries and losses, the newest first."""
        return sorted([*self._of_agents, *self._of_nodes, *self._heartbeats], key=lambda each: -each.seq)

    def queue(
        self, backend: BackendView, present: QueuePoint, runs: Sequence[RunSummary]
    ) -> list[QueuePoint]:
        """Return the recent history of the queue up to the `present`."""
        now, read_at = present.time, self._queue_read_at
        if read_at is None or now < read_at:
            self._queue = backend.read(lambda: queue_of(backend, self._samples))
            self._queue_read_at = now
        elif now >= read_at + QUEUE_SECS or backend.moves_time:
            since, self._queue_read_at = read_at - QUEUE_SECS, now
            if self._samples and self._samples[-1].time >= since:  # or else no task has changed its state
                self._queue = [each for each in self._queue if each.time < since]
                for point in backend.read(lambda: queue_of(backend, self._samples, since)):
                    self._extend_queue(point)
        self._extend_queue(present)
        if len(self._queue) > 2 * SAMPLES:
            *older, last = latest_stretch(self._queue, runs, now)
            self._queue = [*thinned(older, last.time, SAMPLES), last]
        return self._queue

    def _extend_queue(self, point: QueuePoint) -> None:
        last = self._queue[-1] if self._queue else QueuePoint(0.0)
        has_changed = msgspec.structs.replace(last, time=point.time, oldest_s=point.oldest_s) != point
        if has_changed and point.time >= last.time:
            self._queue.append(point)

    def _track_flights(self, carried: Sequence[Record]) -> None:
        per_link: dict[tuple[str, str, str], int] = {}
        for record in carried:
            number = record.message
            if record.kind == "send":
                kind = CATEGORIES.get(record.type, "work")
                link = (record.source, record.destination, kind)
                per_link[link] = per_link.get(link, 0) + 1
                if per_link[link] <= MAX_PER_LINK:
                    term = getattr(record.payload, "term", 0)
                    self._open[number] = Flight(
                        number, record.source, record.destination, kind, int(term or 0), record.time
                    )
            elif (flight := self._open.get(number)) is not None:
                flight.ended, flight.lost = record.time, record.kind == "drop"
        self.flights = list(self._open.values())
        self._open = {number: each for number, each in self._open.items() if each.ended is None}
        while len(self._open) > MAX_FLIGHTS:
            del self._open[next(iter(self._open))]


def is_heartbeat(record: Record) -> bool:
    """Whether a message only shows that its sender is alive."""
    if record.type == "Orders":
        # The leader answers each heartbeat of a worker, with or without work. The record of a loss has no message.
        orders = record.payload
        return not isinstance(orders, Orders) or not (
            orders.start or orders.stop or orders.acknowledge or orders.recall
        )
    return record.type == "heartbeat" or CATEGORIES.get(record.type) == "beat"
