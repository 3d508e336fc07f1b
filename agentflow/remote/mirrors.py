"""Read-only local copies of the state of nodes that run in other processes.

A mirror has the same interface as the node's state machine, so views and explanations work unchanged. After
`Mirrors.refresh` returns, the mirror of every node that replied is at least as recent as the call.

A client does not download the masters' tables on each read. Like a follower, it applies the committed log to
its own replica of the control plane.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from functools import cached_property
from typing import Any, Final, Protocol

import msgspec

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
from agentflow.execution.telemetry.losses import Losses
from agentflow.ids import Index, NodeId, RunId, Term
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.operations import (
    MasterReport,
    NodeReport,
    Operation,
    StatusRequest,
    pack,
    unpack_answer,
)
from agentflow.task_output.live_output import KEPT_CHARS, RecentOutputs

REPORT_SECS: Final = 0.5
"""How long a reader waits for a node's report. A node that is late is not waited for again until it replies."""

IMAGE_SECS: Final = 10.0
"""How long a reader waits for a snapshot of the masters' tables, without which it would find no runs."""

ANSWER_SECS: Final = 60.0
"""The timeout of the request itself. Retrying after `REPORT_SECS` would never get a reply from a slow node."""

MAX_PAGES: Final = 50
"""The most consecutive reports that are requested from a node in one refresh."""


MIN_OUTPUT_CHARS: Final = 1 << 20
"""The workers share `KEPT_CHARS` equally, but each may keep at least this much."""


class Requester(Protocol):
    """Sends a request to a node's process. See `Links.request`."""

    async def request(self, peer: NodeId, body: bytes, timeout_s: float) -> bytes:
        """Send `body` to `peer`, and return the reply."""


class MasterMirror(Master):
    """A master's state according to its last report."""

    def __init__(self, node_id: NodeId, config: MasterConfig, plane: Plane) -> None:
        self.id = node_id
        self.config = config
        self.plane = plane
        self.lead = None
        self.clock = PlaneClock(is_shared=False)
        self._backlog = Backlog(patience=0.0)  # the replica has applied everything already
        self._entries: tuple[Entry, ...] = ()

    @property
    def last(self) -> Entry:
        """The last entry of its log that has been received."""
        return self._entries[-1] if self._entries else Entry(0, 0)

    @cached_property
    def raft(self) -> RaftMachine:  # type: ignore[override]
        """A copy of its Raft state machine, built on first access."""
        return copy_of(self.report, self._entries, self.config.raft)

    def applied_after(self, index: Index) -> tuple[Entry, ...]:
        """Return the entries that it has applied after an index; none if its log starts later."""
        base = self.report.base
        return self._entries[index - base : max(0, self.report.applied - base)] if index >= base else ()

    def update(self, report: MasterReport, plane: Plane, skew: float = 0.0) -> bool:
        """Apply a report from a master whose clock is `skew` ahead; return whether it has more entries to send."""
        self.clock.ahead = skew + report.tables_ahead
        base = report.raft.base
        entries = (*self._entries, *report.entries) if report.follows else report.entries
        if entries and entries[0].index <= base:
            entries = entries[base + 1 - entries[0].index :]
        self._entries, self.plane = entries, plane
        self.report, self.tables_bytes = report.raft, report.tables_bytes
        self.__dict__.pop("raft", None)
        self.lead = None
        if report.heard or report.serving:
            self.lead = Leadership(report.raft.term)
            self.lead.serving = report.serving
            self.lead.heard = {worker: at + report.tables_ahead for worker, at in report.heard.items()}
        return bool(report.entries) and self.last.index < report.last


class PlaneReplica:
    """A replica of the control plane, built from the masters' log."""

    def __init__(self) -> None:
        self.plane = Plane()
        self.plane.directing = False
        self.applied: Index = 0
        self.term: Term = 0
        """The highest term that a master has reported."""

    def install(self, image: bytes, index: Index) -> None:
        """Replace the plane with a snapshot taken at `index`."""
        self.plane, self.applied = load(image), index
        self.plane.directing = False

    def follow(self, master: MasterMirror) -> None:
        """Apply the entries that a master has applied and the replica has not."""
        self.term = max(self.term, master.report.term)
        for entry in master.applied_after(self.applied):
            if entry.data and not entry.kind:
                self.plane.apply(decode(entry.data))
            self.applied = entry.index


class _NodeView:
    """The last report of one node, and the request in flight to it."""

    def __init__(self) -> None:
        self.report: NodeReport | None = None
        self.next_record = -1
        self.output_seen = 0
        self.skew = 0.0
        """The node's clock minus this process's."""
        self.mirror: MasterMirror | None = None
        self.is_late = False
        self.answers = 0
        self.request: asyncio.Task[None] | None = None


class Mirrors:
    """Polls the nodes and keeps a mirror of each.

    Parameters
    ----------
    links : Requester
        Sends the requests.
    trace : MergedTrace
        Receives the nodes' trace records.
    config : MasterConfig
        The masters' settings.
    now : callable, optional
        Returns this process's time. Without it, all clocks are assumed to agree.
    refuses : callable, optional
        Returns whether a node has turned out to be a master of another history. Its reports are dropped.
    """

    def __init__(
        self,
        links: Requester,
        trace: MergedTrace,
        config: MasterConfig,
        now: Callable[[], float] | None = None,
        refuses: Callable[[NodeId], bool] = lambda node: False,
    ) -> None:
        self._now = now
        self._refuses = refuses
        self._links = links
        self._trace = trace
        self._config = config
        self._views: dict[NodeId, _NodeView] = {}
        self.replica = PlaneReplica()
        self._running: asyncio.Task[None] | None = None
        self._queued: asyncio.Task[None] | None = None
        self.tables_bytes = 0
        """The last measured size of the masters' tables."""
        self.outputs: dict[NodeId, RecentOutputs] = {}
        """The live output that each worker has reported, kept after it exits. No worker can change another's."""
        self.losses: dict[NodeId, dict[RunId, Losses]] = {}
        """The lost time that each worker reported last, kept after the cluster is closed."""
        self.held: dict[NodeId, dict[RunId, str]] = {}
        """The same for what limited its recent runs; see `Telemetry.held`."""

    def report(self, node_id: NodeId) -> NodeReport | None:
        """Return a node's last report, or None if it has not reported since it started."""
        found = self._views.get(node_id)
        return None if found is None else found.report

    def master(self, node_id: NodeId) -> MasterMirror | None:
        """Return a master's mirror, or None if it has not reported since it started."""
        found = self._views.get(node_id)
        return None if found is None or found.report is None else found.mirror

    def is_late(self, node_id: NodeId) -> bool:
        """Return whether a node failed to reply to the last request in time."""
        found = self._views.get(node_id)
        return found is not None and found.is_late

    def forget(self, node_id: NodeId) -> None:
        """Discard a node's mirror, because its process has exited or is being restarted."""
        self._views.pop(node_id, None)

    def forget_all(self) -> None:
        """Discard all mirrors and the replica, because they belong to another history."""
        self._views.clear()
        self.outputs, self.losses, self.held = {}, {}, {}
        self.replica = PlaneReplica()

    # --- polling --------------------------------------------------------------------------------------------

    async def refresh(self, nodes: tuple[NodeId, ...]) -> None:
        """Request a report from each of these nodes, and wait for those that reply in time.

        Concurrent callers share one round of requests. They never join a round that started before their call.
        """
        if self._queued is None:
            self._queued = asyncio.ensure_future(self._poll_all_after(self._running, nodes))
        await asyncio.shield(self._queued)

    async def _poll_all_after(self, before: asyncio.Task[None] | None, nodes: tuple[NodeId, ...]) -> None:
        if before is not None:
            await asyncio.wait([before])
        self._running, self._queued = self._queued, None
        late = {node for node in nodes if node in self._views and self._views[node].is_late}
        for node in late:
            self._ensure_request(node)
        await asyncio.gather(*(self._poll(node) for node in nodes if node not in late))
        asked: set[NodeId] = set()
        while donors := [node for node in self._advance_replica() if node not in asked]:
            asked.add(donors[0])
            await self._poll(donors[0], for_image=True)
        # Nodes that are paused or down are left out. Their records are merged when they report again.
        views = [self._views.get(node) for node in nodes]
        answered = [
            each.report.now - each.skew for each in views if each and each.report and not each.is_late
        ]
        until = min(answered, default=math.inf)
        mirrors = [each.mirror for each in views if each and each.mirror and not each.is_late]
        if leaders := [each for each in mirrors if each.is_serving]:
            self._trace.set_offset(until, max(leaders, key=lambda each: each.report.term).clock.ahead)
        self._trace.mark_complete(until)

    async def _poll(self, node: NodeId, *, for_image: bool = False) -> None:
        """Request a node's reports, and wait until it has sent all of them or is late."""
        view = self._ensure_request(node, for_image=for_image)
        request, answers = view.request, -1
        assert request is not None
        while not request.done() and answers != view.answers:
            answers = view.answers
            await asyncio.wait([request], timeout=IMAGE_SECS if for_image else REPORT_SECS)
        if request.done():
            request.result()
        else:
            view.is_late = True  # readers see its last mirror

    def _ensure_request(self, node: NodeId, *, for_image: bool = False) -> _NodeView:
        """Start requesting a node's reports, unless a request is in flight."""
        view = self._views.setdefault(node, _NodeView())
        if view.request is None or view.request.done():
            view.request = asyncio.ensure_future(self._request_reports(node, view, for_image))
        return view

    async def _request_reports(self, node: NodeId, view: _NodeView, for_image: bool) -> None:
        """Request reports from a node until it has nothing more to send."""
        for _ in range(MAX_PAGES):
            last = Entry(0, 0) if view.mirror is None else view.mirror.last
            asked = StatusRequest(
                last.index,
                last.term,
                self.replica.applied if for_image else -1,
                view.next_record,
                view.output_seen,
            )
            sent_at = 0.0 if self._now is None else self._now()
            try:
                answer = unpack_answer(await self._links.request(node, pack(asked), ANSWER_SECS))
            except (AgentflowError, msgspec.MsgspecError):  # an invalid reply counts as none
                view.is_late = True
                return
            view.is_late = False
            view.answers += 1
            assert isinstance(answer, NodeReport)
            # A queued round chose its nodes earlier, perhaps before this one had said which history it has.
            if self._views.get(node) is not view or self._refuses(node):
                return
            if view.report is not None and view.report.life != answer.life:
                # The node has restarted, so the positions in the request refer to its previous process.
                request, view = view.request, _NodeView()
                view.request, self._views[node] = request, view
                continue
            if self._now is not None:
                # The node read its clock between the request and the reply.
                view.skew = min(max(view.skew, answer.now - self._now()), answer.now - sent_at)
            if not self._apply_report(node, view, answer):
                return

    def _apply_report(self, node: NodeId, view: _NodeView, report: NodeReport) -> bool:
        """Update a node's mirror; return whether the node has more to send."""
        count = self._trace.add(node, report.records, view.skew)
        had = view.next_record
        view.report, view.next_record = report, report.next_record
        more = count >= report.page and had >= 0
        if report.master is not None:
            if report.master.image and report.master.image_at > self.replica.applied:
                self.replica.install(report.master.image, report.master.image_at)
            if view.mirror is None:
                view.mirror = MasterMirror(node, self._config, self.replica.plane)
            more = view.mirror.update(report.master, self.replica.plane, view.skew) or more
        if report.worker is not None:
            self.losses[node], self.held[node] = report.worker.losses, report.worker.held
            recent = self.outputs.setdefault(node, RecentOutputs())
            for output in report.worker.outputs:
                recent.put(output, max(KEPT_CHARS // len(self.outputs), MIN_OUTPUT_CHARS))
            view.output_seen = report.worker.output_seen
            more = report.worker.has_more_output or more
        return more

    def _advance_replica(self) -> list[NodeId]:
        """Bring the replica up to the master that has applied the most.

        If that master's log starts too late, return the masters that could send a snapshot. Followers come
        first, because a master does nothing else while it takes one.
        """
        there = [each.mirror for each in self._views.values() if each.mirror is not None and not each.is_late]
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


async def ask(links: Requester, node: NodeId, operation: Operation, timeout_s: float) -> Any:
    """Send a request to a node's process and return the reply."""
    return unpack_answer(await links.request(node, pack(operation), timeout_s))
