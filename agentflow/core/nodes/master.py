"""The master's state machine, which combines Raft, the control plane and the leader's soft state.

Invariant: no decision of the plane is sent to a worker or client before its log entry is committed, and
only a leader that has applied an entry of its own term sends it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import msgspec

from agentflow.core.control.commands import (
    Batch,
    CallsEnded,
    CallsMade,
    ClientOp,
    Denied,
    KeyGet,
    Overdue,
    Report,
    WorkerLost,
)
from agentflow.core.control.identity import BeginEra, DiskSeen
from agentflow.core.control.plane import Plane
from agentflow.core.control.snapshot import load, save
from agentflow.core.machine import (
    Answer,
    Effect,
    Event,
    Local,
    Note,
    Persisted,
    PersistFailed,
    Received,
    Send,
    Stalled,
    Unreachable,
    Woken,
)
from agentflow.core.nodes.backlog import ENTRIES_PER_TURN, Backlog, batches_of
from agentflow.core.nodes.compaction import COMPACT_AFTER, Compaction
from agentflow.core.nodes.leadership import Departed, Leadership
from agentflow.core.nodes.messages import (
    Ask,
    Asks,
    Enrol,
    Follow,
    Greet,
    Leaving,
    Pulse,
    Redirect,
    Tell,
    Tells,
    bundled,
    sendable,
)
from agentflow.core.nodes.pending_requests import KeyReads, OpenCommands
from agentflow.core.nodes.plane_clock import PlaneClock, WallClock
from agentflow.core.nodes.proposals import Proposals
from agentflow.core.nodes.stops import Stops
from agentflow.core.raft import (
    Applied,
    Campaign,
    Compact,
    ConfigChange,
    EntriesApplied,
    Entry,
    Message,
    ProposeConfig,
    RaftConfig,
    RaftMachine,
    Snapshot,
    Stored,
    Transfer,
    UnreachableReported,
)
from agentflow.errors import Refused
from agentflow.ids import NodeId


class MasterConfig(msgspec.Struct, frozen=True):
    """The settings of a master.

    Parameters
    ----------
    raft : RaftConfig
        The settings for elections and replication.
    offline_after : float
        Seconds of silence after which a worker is declared dead.
    departed_after : float
        Seconds after which a worker is declared dead if its connection has ended. After that much silence,
        the leader also enforces the timeouts of its attempts.
    reorder_after : float
        Seconds after which an assignment that is missing from the worker's heartbeat is resent.
    compact_after : int
        The number of applied entries between snapshots.
    patience : float
        Seconds for which a follower may defer committed entries while more arrive; see `backlog.py`.
    saves_members : bool
        Whether to take a snapshot and drop the first log entry as soon as the plane has an identity or
        the membership changes. The log holds only membership changes. If masters may be configured with
        different founding members, each must therefore start from a snapshot, which lists the members.
    sees_connections : bool
        Whether the master is notified when a worker's connection ends, and so can distinguish silence from death.
    shares_clock : bool
        Whether all nodes read one clock that survives their restarts. Separate processes do not; see
        `plane_clock.py`.
    """

    raft: RaftConfig
    offline_after: float = 1.5
    reorder_after: float = 0.5
    compact_after: int = COMPACT_AFTER
    patience: float = 0.0
    departed_after: float = 0.5
    saves_members: bool = False
    sees_connections: bool = False
    shares_clock: bool = True


class Master:
    """The master's state machine.

    Parameters
    ----------
    node_id : str
        The master's name, which must be one of the configured peers.
    config : MasterConfig
        The settings.
    stored : Stored
        The contents of its disk.
    seed : int
        The seed for its election timeouts.
    now : float
        The time at which it starts.
    draw_era : callable, optional
        Creates its first operation as leader. Without it, the history has no identity.
    was_stopped : bool
        Whether its previous process was asked to stop; see `stops.py`.
    """

    def __init__(
        self,
        node_id: NodeId,
        config: MasterConfig,
        *,
        stored: Stored,
        seed: int,
        now: float,
        draw_era: Callable[[], BeginEra] | None = None,
        was_stopped: bool = False,
    ) -> None:
        self.id = node_id
        self.config = config
        self.raft = RaftMachine(node_id, config.raft, stored=stored, seed=seed, now=now)
        self._backlog = Backlog(config.patience)
        self._now = now
        self.clock = PlaneClock(config.shares_clock)
        self.plane = self._install(stored.snapshot)
        self.lead: Leadership | None = None
        self._proposals = Proposals(config.raft.heartbeat_interval_ms / 1000)
        self._commands = OpenCommands()
        self._check_at = math.inf
        self._effects: list[Effect] = []
        self._reads = KeyReads()
        self._draw_era = draw_era
        self._stops = Stops(was_stopped=was_stopped)

    # --- the Machine interface ------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """The earliest timer of Raft, the backlog, the plane, queue sampling, and worker and command timeouts."""
        due, lead = self.raft.due(), self.lead
        if lead is None:
            return due if due < self._backlog.due else self._backlog.due
        if self._check_at < due:
            due = self._check_at
        if lead.sample_due < due:
            due = lead.sample_due
        plane_due = self._plane_due()
        return plane_due if plane_due < due else due

    def _plane_due(self) -> float:
        """Return when an empty batch must advance the plane's time. None is needed while another is in flight."""
        idle = self._proposals.idle_from
        if idle == math.inf or self.lead is None or not self.lead.serving:
            return math.inf
        due = self.clock.due(self.plane)
        return due if due > idle else idle

    @property
    def is_serving(self) -> bool:
        """Whether it is the leader and has applied an entry of its own term."""
        return self.lead is not None and self.lead.serving

    @property
    def _knows_time(self) -> bool:
        """Whether it can timestamp a batch. Without a shared clock, it must first apply earlier leaders' batches."""
        return self.clock.is_shared or self.is_serving

    def handle(self, event: Event, now: float) -> None:
        """Process one event."""
        self._now = now
        if type(event) is Received:
            message = event.message
            if type(message) is Message:
                self.raft.receive(message, now)
            else:
                self._receive(event.source, message)
        elif isinstance(event, (Persisted, PersistFailed)):
            self.raft.handle(event, now)
        elif type(event) is Woken:
            if now >= self._backlog.due:
                self.catch_up(ENTRIES_PER_TURN)
            if now >= self.raft.due():
                self.raft.handle(event, now)
            if now >= self._check_at:
                self._check()
            if now >= self._plane_due():
                self._propose()
        elif type(event) is Unreachable:
            if type(event.message) is Message:
                self.raft.handle(UnreachableReported(event.peer), now)
        elif type(event) is Local:
            self._handle_local(event)
        elif type(event) is Stalled:
            self.raft.handle(event, now)
            self.clock.stall(event.seconds)
            if self.lead is not None:
                self.lead.stall(event.seconds)

    def _handle_local(self, event: Local) -> None:
        """Handle a notification from the host, or an operator's election, transfer or membership change."""
        request = event.request
        try:
            if isinstance(request, Departed):
                if self.lead is not None:
                    self.lead.departed.setdefault(request.worker, self._now)
                    self._check_at = self._now
            elif isinstance(request, WallClock):
                self.clock.wall_ahead = request.ahead
            elif isinstance(request, DiskSeen):
                if self.lead is not None:
                    self._proposals.waiting.append(request)
            elif isinstance(request, ConfigChange):
                self.raft.handle(ProposeConfig(request), self._now)
            else:
                assert isinstance(request, Transfer | Campaign)
                self.raft.handle(request, self._now)
        except Refused as error:
            # The trace retains this reply, and a traceback would keep the host and all its objects alive.
            self._effects.append(Answer(event.token, error.with_traceback(None)))
        else:
            self._effects.append(Answer(event.token, None))

    def ready(self) -> list[Effect]:
        """Return and clear the pending effects: first Raft's, then those of newly applied entries."""
        if self._proposals.waiting and self._proposals.has_room and self.raft.is_leader and self._knows_time:
            self._propose()
        raft = self.raft
        while raft.touched and (ready := raft.ready()) is not None:
            self._perform(ready)
        lead = self.lead
        if lead is not None and lead.serving:
            lead.dispatch(self.plane, self._now, self._effects)
            lead.followers.flush(self._effects)
            if lead.timeout_due < self._check_at:
                self._check_at = lead.timeout_due
        effects, self._effects = self._effects, []
        return effects

    # --- Raft and the log -----------------------------------------------------------------------------------

    def _propose(self) -> None:
        """Propose the queued operations, and report any that cannot be encoded."""
        waiting = self._proposals.waiting
        if waiting and type(waiting[0]) is BeginEra:
            waiting[0] = msgspec.structs.replace(waiting[0], index=self.raft.last_index + 1)
        for op, error in self._proposals.propose(self.raft, self.plane, self.clock, self._now):
            if isinstance(op, ClientOp):
                self._commands.pop(op.client, op.number)
                denied = Denied("InvalidConfig", f"the command cannot be kept in a log: {sendable(error)}")
                self._effects.append(Send(op.client, _reply(op.number, denied)))
            elif not isinstance(op, CallsMade | CallsEnded | Overdue | BeginEra | DiskSeen):
                self._effects.append(Note("unfit", (op.worker, type(op).__name__)))

    def _perform(self, ready: Any) -> None:
        effects = self._effects
        after: int | None = None
        if ready.persist is not None:
            effects.append(ready.persist)
            after = ready.persist.id
        for message in ready.messages:
            effects.append(Send(message.to, message))
        for message in ready.messages_after:
            effects.append(Send(message.to, message, after))
        for event in ready.events:
            effects.append(Note(event.__struct_config__.tag, event))
        if ready.soft is not None and ready.soft.leader not in (None, self.id):
            self._stops.note_leader(self._now + self.config.offline_after)
        if ready.soft is not None and self.raft.is_leader != (self.lead is not None):
            self._change_leadership()
        if ready.snapshot is not None:
            self._backlog.take()
            self.plane = self._install(ready.snapshot)
        if ready.committed:
            if self.lead is None and self._backlog.may_wait(ready.committed):
                self._backlog.put(ready.committed, self._now)
            else:
                self.catch_up()
                self._apply(ready.committed, batches_of(ready.committed))
        if ready.reads:
            self._reads.confirm(ready.reads)
        if self._reads.due:
            self._reads.answer(self.plane, self.raft.applied, effects)

    def _install(self, snapshot: Snapshot) -> Plane:
        """Return the plane that a snapshot holds, or a new plane if the snapshot is empty."""
        plane = load(snapshot.data) if snapshot.data else Plane()
        plane.directing = False
        self.clock.follow(plane, self._now)
        self.compaction = Compaction(len(snapshot.data))
        return plane

    def _compact(self, entries: tuple[Entry, ...]) -> None:
        """Take a snapshot and truncate the log if it has grown long, or if no snapshot lists the members yet."""
        compaction, after, last = self.compaction, self.config.compact_after, entries[-1].index
        compaction.add(entries)
        if self.raft.leader is None:
            return  # its peers may yet refuse this release, whose snapshot the previous one could not read
        if compaction.is_due(after):  # counting the tasks after every entry would take too long
            compaction.expect(self._count_tasks())
        forgotten = self.plane.tables.tasks_forgotten
        needs_first_snapshot = self.config.saves_members and not self.raft.log.base
        if compaction.is_due(after) or compaction.is_mostly_forgotten(forgotten, self._count_tasks):
            keep = compaction.keep(after)
        elif needs_first_snapshot and (self.plane.identity or any(entry.kind for entry in entries)):
            keep = last - 1
        else:
            return
        image = save(self.plane)
        self.raft.handle(Compact(last, image, keep), self._now)
        self.compaction = Compaction(len(image), forgotten)
        self._effects.append(Note("compact", (last, len(image))))

    def _count_tasks(self) -> int:
        return sum([len(run.ids) for run in self.plane.runs.values()])

    def catch_up(self, most: int | None = None) -> None:
        """Apply the deferred entries, or the first `most` of them. Call this before reading a follower's plane."""
        if self._backlog:
            self._apply(*self._backlog.take(most))

    def _apply(self, entries: tuple[Entry, ...], batches: list[Batch | None]) -> None:
        plane, lead = self.plane, self.lead
        for entry, batch in zip(entries, batches, strict=True):
            if batch is not None:
                if lead is not None and lead.serving:
                    self._note_losses(batch)
                answers = plane.apply(batch)
                if answers and self._commands:
                    self._answer(answers)
                if lead is not None and lead.serving:
                    lead.acknowledge(batch, self._effects)
                    self.clock.applied(batch.step)
                else:
                    self.clock.follow(plane, self._now)
            if lead is not None and not lead.serving and entry.term == self.raft.term:
                self._serve(lead)
        last = entries[-1].index
        self._proposals.applied(last)
        self._effects.append(Note("apply", EntriesApplied(entries)))
        self.raft.handle(Applied(last), self._now)
        self._compact(entries)

    def _answer(self, answers: list[tuple[NodeId, int, Any]]) -> None:
        """Send clients the results of the commands that this master accepted."""
        tells_by_client: dict[NodeId, list[Tell]] = {}
        for client, number, result in answers:
            command = self._commands.pop(client, number)
            if command is None:
                continue
            if command.is_bundled:
                tells_by_client.setdefault(client, []).append(_reply(number, result))
            else:
                self._effects.append(Send(client, _reply(number, result)))
                self._subscribe(client, result, command.follow)
        for client, tells in tells_by_client.items():
            self._effects += [Send(client, bundle) for bundle in bundled(tells, Tells)]

    def _note_losses(self, batch: Batch) -> None:
        """Record in the trace each worker that this batch declares crashed, with its number of attempts."""
        for op in batch.ops:
            if type(op) is not WorkerLost or op.is_excused:
                continue
            worker = self.plane.workers.get(op.worker)
            if worker is not None and worker.alive:
                self._effects.append(Note("lost", (worker.id, len(worker.running))))

    def _change_leadership(self) -> None:
        """Start a term as leader, or end one and answer the requests that are still pending."""
        if self.raft.is_leader:
            self.catch_up()
            self.lead = Leadership(self.raft.term, self._stops)
            self._check_at = self._now
            if self._draw_era is not None:
                # The first op, so that no attempt is numbered in this term before it.
                self._proposals.waiting.append(self._draw_era())
            return
        self.lead = None
        self.clock.resign()
        self.plane.directing = False
        self.plane.take_effects()
        self._check_at = math.inf
        self._commands.give_up(self._proposals.waiting, self.raft.leader, self._effects)
        self._reads.give_up(self.raft.leader, self._effects)
        self._proposals.clear()

    def _serve(self, lead: Leadership) -> None:
        """Start sending assignments. All entries of earlier terms have been applied."""
        lead.serving = True
        if self._proposals.waiting and not self.clock.is_shared:
            self._check_at = self._now  # trigger another turn to propose the queued operations
        if any(live.run.option(live.task).timeout is not None for live in self.plane.live.values()):
            lead.timeout_due = self._now
        self._commands.settle()
        self.plane.directing = True
        self._stops.begin_term(self.plane.workers.values(), self._now)
        self._stops.note_leader(self._now + self.config.offline_after)
        for worker in self.plane.workers.values():
            if worker.alive:
                lead.record_heartbeat(worker.id, self._now)
                self._effects.append(Send(worker.id, Greet(self.raft.term)))
        # Notify the clients with unfinished runs, so that they need not time out to find the new leader.
        for client in {run.client: None for run in self.plane.runs.values() if not run.done}:
            self._effects.append(Send(client, Greet(self.raft.term)))
        self._effects.append(Note("serve", self.raft.term))

    # --- messages from clients and workers ------------------------------------------------------------------

    def _receive(self, source: NodeId, message: Any) -> None:
        if type(message) is Ask:
            self._ask(source, message)
        elif type(message) is Asks:
            for ask in message.asks:
                self._ask(source, ask, is_bundled=True)
        elif type(message) is Follow:
            self._follow(source, message)
        elif type(message) in (Report, Pulse, Enrol):
            self._receive_from_worker(source, message)
        elif type(message) is Leaving:
            self._stops.note_leaving(source, message.epoch)
            if self.lead is not None:
                self.lead.record_heartbeat(source, self._now)

    def _follow(self, source: NodeId, message: Follow) -> None:
        lead = self.lead
        if lead is None or not lead.serving or not self.raft.is_leader:
            self._effects.append(Send(source, Redirect(-1, self.raft.leader)))
            return
        lead.followers.renew(source)
        for position in message.runs:
            if (run := self.plane.runs.get(position.run)) is None:
                self._reads.deny(self.raft, source, position.run, self._now)
            else:
                lead.followers.follow(source, run, position.have, position.known)

    def _receive_from_worker(self, source: NodeId, message: Report | Pulse | Enrol) -> None:
        """Handle a worker's message, unless it claims to come from a different worker."""
        lead = self.lead
        worker = source
        if type(message) is Report:
            worker = message.worker
        elif type(message) is Enrol:
            worker = message.registration.worker
        if worker != source:
            self._effects.append(Note("forged", (source, worker)))
        elif lead is None and type(message) is Enrol:
            self._effects.append(Send(source, Redirect(-1, self.raft.leader)))
        elif lead is not None and lead.serving:
            if type(message) is Report:
                message = self.clock.dated(message, self.plane, self._now)
            lead.receive(
                self.plane,
                source,
                message,
                self._proposals.waiting,
                self._effects,
                now=self._now,
                sent_before=self._now - self.config.reorder_after,
            )

    def _ask(self, source: NodeId, message: Ask, is_bundled: bool = False) -> None:
        if self.lead is None or not self.raft.is_leader:
            self.catch_up()  # a command that took effect must not be reported as having had none
            answer = self._commands.redirect(source, message, self.raft.leader, self.plane.sessions)
            self._effects.append(Send(source, answer))
            return
        if isinstance(message.command, KeyGet):
            self._reads.ask(self.raft, source, message, message.command.key, self._now)
            return
        if (source, message.number) in self._commands:
            return  # a retry of a command that is on its way through the log
        is_duplicate, answer = self.plane.sessions.lookup(source, message.number)
        if is_duplicate and self.lead.serving:
            self._effects.append(Send(source, _reply(message.number, answer)))
            self._subscribe(source, answer, message.follow)
            return
        deadline = self._now + self.config.raft.replication_timeout_ms / 1000
        self._commands.take(source, message, deadline, is_bundled)
        self._check_at = min(self._check_at, deadline)
        self._proposals.waiting.append(ClientOp(source, message.number, message.floor, message.command))

    def _subscribe(self, client: NodeId, answer: Any, known: int) -> None:
        """Subscribe a client to the run that its command started, if it asked for that."""
        lead = self.lead
        if known >= 0 and lead is not None and lead.serving and isinstance(answer, str):
            run = self.plane.runs.get(answer)
            if run is not None:
                lead.followers.join(client, run, known)

    def _check(self) -> None:
        """Time out silent workers, and commands that were not committed in time."""
        lead = self.lead
        assert lead is not None
        now = self._now
        due = now + self.config.offline_after
        if lead.serving:
            self._proposals.waiting.extend(lead.find_overdue(self.plane, now, self.config.departed_after))
            already_lost = {op.worker for op in self._proposals.waiting if type(op) is WorkerLost}
            lost, due = lead.find_lost_workers(
                self.plane.workers.values(),
                now,
                self.config.offline_after,
                self.config.departed_after,
                sees_connections=self.config.sees_connections,
            )
            for loss in lost:
                if loss.worker not in already_lost:
                    self._proposals.waiting.append(loss)
        self._check_at = min([due, *self._commands.expire(now, self._effects)])

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two events."""
        self.raft.check_invariants()
        self.plane.check_invariants()
        assert self.raft.touched or (self.lead is not None) == self.raft.is_leader, "only a leader has `lead`"
        assert self.lead is None or not self._backlog, "a leader has no backlog"


def _reply(number: int, answer: Any) -> Tell:
    """Wrap the plane's reply in a message."""
    return Tell(number, denied=answer) if type(answer) is Denied else Tell(number, answer)
