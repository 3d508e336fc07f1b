"""What the nodes of other processes told of themselves last, in the shape that a cluster's readers know.

Law: a mirror is for reading: nothing done to it reaches the node. What is read after `Mirrors.refresh` is at least as new as
the call.

A client does not ask for tables: it applies the committed log to a control plane of its own, as a follower does.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from functools import cached_property
from typing import Any, Final, Protocol

from agentflow.core.control.commands import decode
from agentflow.core.control.plane import Plane
from agentflow.core.control.snapshot import load
from agentflow.core.nodes.backlog import Backlog
from agentflow.core.nodes.leadership import Leadership
from agentflow.core.nodes.master import Master, MasterConfig
from agentflow.core.nodes.plane_clock import PlaneClock
from agentflow.core.raft import Entry, RaftMachine
from agentflow.core.raft.report import copy_of
from agentflow.errors import AgentflowError
from agentflow.ids import Index, NodeId
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.operations import (
    MasterReport,
    NodeReport,
    Operation,
    StatusRequest,
    pack,
    unpack_answer,
)

__all__ = ["MasterMirror", "Mirrors", "PlaneReplica"]

LOOK_SECS: Final = 0.5
"""How long a reader waits for a node's answer; a node that is later is not waited for again until it has answered."""

IMAGE_SECS: Final = 10.0
"""The same for the masters' tables, without which a reader would find no runs."""

ANSWER_SECS: Final = 60.0
"""How long the answer may take. Whoever asked anew after each `LOOK_SECS` would never learn what takes a busy node longer to tell."""

PAGES: Final = 50
"""How many answers in a row a node may need to tell all that is new."""


class Asking(Protocol):
    """How an operation reaches a node's process; see `Links.request`."""

    async def request(self, peer: NodeId, body: bytes, timeout_s: float) -> bytes: ...


class MasterMirror(Master):
    """A master as it last described itself."""

    def __init__(self, node_id: NodeId, config: MasterConfig, plane: Plane) -> None:
        self.id = node_id
        self.config = config
        self.plane = plane
        self.lead = None
        self.clock = PlaneClock(is_shared=False)
        self._backlog = Backlog(patience=0.0)  # the plane is complete as it comes
        self._held: tuple[Entry, ...] = ()

    @property
    def last(self) -> Entry:
        """The last entry of its log that is known here."""
        return self._held[-1] if self._held else Entry(0, 0)

    @cached_property
    def raft(self) -> RaftMachine:  # type: ignore[override]
        """A copy of its machine, made when somebody looks at it."""
        return copy_of(self.report, self._held, self.config.raft)

    def applied_after(self, index: Index) -> tuple[Entry, ...]:
        """Return what it has applied after an index; nothing if its log begins later."""
        base = self.report.base
        return self._held[index - base : max(0, self.report.applied - base)] if index >= base else ()

    def take(self, report: MasterReport, plane: Plane, skew: float = 0.0) -> bool:
        """Show what a master told whose clock is `skew` ahead of this process's; return whether it has more log."""
        self.clock.ahead = skew + report.tables_ahead
        base = report.raft.base
        held = (*self._held, *report.entries) if report.follows else report.entries
        if held and held[0].index <= base:
            held = held[base + 1 - held[0].index :]
        self._held, self.plane = held, plane
        self.report, self.tables_bytes = report.raft, report.tables_bytes
        self.__dict__.pop("raft", None)
        self.lead = None
        if report.heard or report.serving:
            self.lead = Leadership(report.raft.term)
            self.lead.serving = report.serving
            self.lead.heard = {worker: at + report.tables_ahead for worker, at in report.heard.items()}
        return bool(report.entries) and self.last.index < report.last


class PlaneReplica:
    """The control plane of the masters, from their log."""

    def __init__(self) -> None:
        self.plane = Plane()
        self.plane.directing = False
        self.applied: Index = 0

    def install(self, image: bytes, index: Index) -> None:
        """Begin with the plane as it was at an index."""
        self.plane, self.applied = load(image), index
        self.plane.directing = False

    def follow(self, master: MasterMirror) -> None:
        """Apply what a master has applied."""
        for entry in master.applied_after(self.applied):
            if entry.data and not entry.kind:
                self.plane.apply(decode(entry.data))
            self.applied = entry.index


class _Seen:
    """What is known of one node."""

    def __init__(self) -> None:
        self.report: NodeReport | None = None
        self.next_record = -1
        self.skew = 0.0
        """Its clock minus that of this process."""
        self.mirror: MasterMirror | None = None
        self.is_late = False
        self.answers = 0
        self.asking: asyncio.Task[None] | None = None


class Mirrors:
    """Keeps a mirror of each node of other processes.

    Parameters
    ----------
    links : Asking
        The way to the nodes.
    trace : MergedTrace
        Gets what happened there.
    config : MasterConfig
        The masters' settings.
    now : callable, optional
        Reads this process's clock; without it all clocks are taken to agree.
    """

    def __init__(
        self, links: Asking, trace: MergedTrace, config: MasterConfig, now: Callable[[], float] | None = None
    ) -> None:
        self._now = now
        self._links = links
        self._trace = trace
        self._config = config
        self._seen: dict[NodeId, _Seen] = {}
        self.replica = PlaneReplica()
        self._running: asyncio.Task[None] | None = None
        self._queued: asyncio.Task[None] | None = None
        self.tables_bytes = 0
        """How large the masters' tables were when they were last measured."""

    def report(self, node_id: NodeId) -> NodeReport | None:
        """Return what a node told last; None if it has told nothing since it began."""
        found = self._seen.get(node_id)
        return None if found is None else found.report

    def master(self, node_id: NodeId) -> MasterMirror | None:
        """Return the mirror of a master; None if it has told nothing since it began."""
        found = self._seen.get(node_id)
        return None if found is None or found.report is None else found.mirror

    def is_late(self, node_id: NodeId) -> bool:
        """Whether a node has not answered the last question in time."""
        found = self._seen.get(node_id)
        return found is not None and found.is_late

    def forget(self, node_id: NodeId) -> None:
        """Show a node no more: its process has ended, or another one begins."""
        self._seen.pop(node_id, None)

    def forget_all(self) -> None:
        """Begin again with empty tables: what was read is of another history."""
        self._seen.clear()
        self.replica = PlaneReplica()

    # --- asking ---------------------------------------------------------------------------------------------

    async def refresh(self, nodes: tuple[NodeId, ...]) -> None:
        """Ask these nodes what they are now; callers at one time share the answers, and none gets older ones."""
        if self._queued is None:
            self._queued = asyncio.ensure_future(self._round_after(self._running, nodes))
        await asyncio.shield(self._queued)

    async def _round_after(self, before: asyncio.Task[None] | None, nodes: tuple[NodeId, ...]) -> None:
        if before is not None:
            await asyncio.wait([before])
        self._running, self._queued = self._queued, None
        late = {node for node in nodes if node in self._seen and self._seen[node].is_late}
        for node in late:
            self._begin(node)
        await asyncio.gather(*(self._look(node) for node in nodes if node not in late))
        asked: set[NodeId] = set()
        while donors := [node for node in self._follow() if node not in asked]:
            asked.add(donors[0])
            await self._look(donors[0], for_image=True)
        # What stands still or is down tells nothing more; what it did is put in its place when it goes on.
        seen = [self._seen.get(node) for node in nodes]
        answered = [each.report.now - each.skew for each in seen if each and each.report and not each.is_late]
        until = min(answered, default=math.inf)
        mirrors = [each.mirror for each in seen if each and each.mirror and not each.is_late]
        if leaders := [each for each in mirrors if each.is_serving]:
            self._trace.date(until, max(leaders, key=lambda each: each.report.term).clock.ahead)
        self._trace.complete(until)

    async def _look(self, node: NodeId, *, for_image: bool = False) -> None:
        """Ask one node, and wait until it has told all that is new or is late."""
        seen = self._begin(node, for_image=for_image)
        asking, heard = seen.asking, -1
        assert asking is not None
        while not asking.done() and heard != seen.answers:
            heard = seen.answers
            await asyncio.wait([asking], timeout=IMAGE_SECS if for_image else LOOK_SECS)
        if asking.done():
            asking.result()
        else:
            seen.is_late = True  # whoever reads sees its last mirror, and its state says how it is

    def _begin(self, node: NodeId, *, for_image: bool = False) -> _Seen:
        """Ask one node, unless it is being asked."""
        seen = self._seen.setdefault(node, _Seen())
        if seen.asking is None or seen.asking.done():
            seen.asking = asyncio.ensure_future(self._ask(node, seen, for_image))
        return seen

    async def _ask(self, node: NodeId, seen: _Seen, for_image: bool) -> None:
        """Ask one node until it has told all that is new."""
        for _ in range(PAGES):
            last = Entry(0, 0) if seen.mirror is None else seen.mirror.last
            asked = StatusRequest(
                last.index, last.term, self.replica.applied if for_image else -1, seen.next_record
            )
            asked_at = 0.0 if self._now is None else self._now()
            try:
                answer = unpack_answer(await self._links.request(node, pack(asked), ANSWER_SECS))
            except AgentflowError:
                seen.is_late = True
                return
            seen.is_late = False
            seen.answers += 1
            assert isinstance(answer, NodeReport)
            if self._seen.get(node) is not seen:
                return
            if seen.report is not None and seen.report.life != answer.life:
                # Another process: what was asked of it is of the one before.
                asking, seen = seen.asking, _Seen()
                seen.asking, self._seen[node] = asking, seen
                continue
            if self._now is not None:
                # The node read its clock between the question and the answer.
                seen.skew = min(max(seen.skew, answer.now - self._now()), answer.now - asked_at)
            if not self._take(node, seen, answer):
                return

    def _take(self, node: NodeId, seen: _Seen, report: NodeReport) -> bool:
        """Show what a node told; return whether it has more to tell."""
        count = self._trace.add(node, report.records, seen.skew)
        had = seen.next_record
        seen.report, seen.next_record = report, report.next_record
        more = count >= report.page and had >= 0
        if report.master is not None:
            if report.master.image and report.master.image_at > self.replica.applied:
                self.replica.install(report.master.image, report.master.image_at)
            if seen.mirror is None:
                seen.mirror = MasterMirror(node, self._config, self.replica.plane)
            more = seen.mirror.take(report.master, self.replica.plane, seen.skew) or more
        return more

    def _follow(self) -> list[NodeId]:
        """Bring the replica up to the master that has applied most.

        If its log begins too late for that, name the masters whose image would do. Followers come first: to make an image
        keeps a master from all else.
        """
        there = [each.mirror for each in self._seen.values() if each.mirror is not None and not each.is_late]
        if not there:
            return []
        there.sort(key=lambda each: each.report.applied)
        for mirror in there:
            self.replica.follow(mirror)
            mirror.plane = self.replica.plane
        self.tables_bytes = there[-1].tables_bytes
        begins = there[-1].report.base
        if self.replica.applied >= begins:
            return []
        donors = [each for each in there if each.report.applied >= begins]
        return [each.id for each in sorted(donors, key=lambda each: each.lead is not None)]


async def ask(links: Asking, node: NodeId, operation: Operation, timeout_s: float) -> Any:
    """Have a node's process do something; return its answer."""
    return unpack_answer(await links.request(node, pack(operation), timeout_s))
