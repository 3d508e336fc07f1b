"""A master: Raft below, the control plane on top, and the leader's soft state between them.

Law: what the plane decided is told to nobody before the entry that decided it is committed; only the
leader that has applied an entry of its own term tells it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import msgspec

from agentflow.core.control.commands import (
    Batch,
    ClientOp,
    Denied,
    KeyGet,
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
from agentflow.core.nodes.backlog import AT_ONCE, Backlog, batches_of
from agentflow.core.nodes.compaction import COMPACT_AFTER, Compaction
from agentflow.core.nodes.leadership import Departed, Leadership
from agentflow.core.nodes.messages import (
    Ask,
    Asks,
    Enrol,
    Follow,
    Greet,
    Pulse,
    Redirect,
    Tell,
    Tells,
    Unfollow,
    bundled,
    sendable,
)
from agentflow.core.nodes.pending_requests import KeyReads, OpenCommands
from agentflow.core.nodes.plane_clock import PlaneClock, WallClock
from agentflow.core.nodes.proposals import Proposals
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
    """What a master needs to know beside Raft's own settings.

    Parameters
    ----------
    raft : RaftConfig
        Elections and replication.
    offline_after : float
        Seconds of silence after which a worker is declared dead.
    departed_after : float
        Seconds after which a worker is declared dead if its connection has ended.
    reorder_after : float
        Seconds after which an order that the worker does not report is sent again.
    compact_after : int
        Applied entries after which the plane is saved and the log before it dropped.
    patience : float
        Seconds for which a follower may leave committed commands unapplied while more come; see `backlog.py`.
    saves_members : bool
        Whether the plane is saved as soon as it has an identity or the members change, and the log's first entry dropped. The
        log holds only changes: where masters may be told different founders, each must begin from a snapshot, which names them.
    sees_connections : bool
        Whether the master is told of each worker whose connection has ended, and so can tell silence from death.
    shares_clock : bool
        Whether all nodes read one clock that outlives them. Processes do not; see `plane_clock.py`.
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
    """The master's machine.

    Parameters
    ----------
    node_id : str
        Its name; one of the configuration's peers.
    config : MasterConfig
        Settings.
    stored : Stored
        What its disk held.
    seed : int
        Seed of its election time-outs.
    now : float
        The instant it comes to life.
    draw_era : callable, optional
        Makes the op with which it begins to lead. Without it the history has no identity.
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

    # --- the doors ----------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """The earliest of Raft's, the plane's, the next sample's and the watch over workers and pending commands."""
        due, lead = self.raft.due(), self.lead
        if lead is None:
            return due if due < self._backlog.due else self._backlog.due
        if self._check_at < due:
            due = self._check_at
        if lead.sample_due < due:
            due = lead.sample_due
        plane = self._plane_due()
        return plane if plane < due else due

    def _plane_due(self) -> float:
        """When to let the plane know the time: a batch that is under way tells it by itself."""
        idle = self._proposals.idle_from
        if idle == math.inf or self.lead is None or not self.lead.serving:
            return math.inf
        due = self.clock.due(self.plane)
        return due if due > idle else idle

    @property
    def is_serving(self) -> bool:
        """Whether it leads and has applied an entry of its own term."""
        return self.lead is not None and self.lead.serving

    @property
    def _knows_time(self) -> bool:
        """Whether it can date a batch. With a clock of its own, it must have applied those of earlier leaders."""
        return self.clock.is_shared or self.is_serving

    def handle(self, event: Event, now: float) -> None:
        """Take one event."""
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
                self.catch_up(AT_ONCE)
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
            self._manage(event)
        elif type(event) is Stalled:
            self.raft.handle(event, now)
            self.clock.stall(event.seconds)
            if self.lead is not None:
                self.lead.stall(event.seconds)

    def _manage(self, event: Local) -> None:
        """Do what an operator asks (stand for election, hand leadership over, change who the masters are), or take note of a fact."""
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
            # A traceback would keep the host, and all it holds, alive for as long as the trace has the answer.
            self._effects.append(Answer(event.token, error.with_traceback(None)))
        else:
            self._effects.append(Answer(event.token, None))

    def ready(self) -> list[Effect]:
        """Hand out what must be done: Raft's effects, then what was newly applied asks for."""
        if self._proposals.waiting and self._proposals.has_room and self.raft.is_leader and self._knows_time:
            self._propose()
        raft = self.raft
        while raft.touched and (ready := raft.ready()) is not None:
            self._perform(ready)
        lead = self.lead
        if lead is not None and lead.serving:
            lead.direct(self.plane, self._now, self._effects)
        effects, self._effects = self._effects, []
        return effects

    # --- Raft below ---------------------------------------------------------------------------------------

    def _propose(self) -> None:
        """Propose what waits; the sender of an op that cannot be put into the log is told."""
        waiting = self._proposals.waiting
        if waiting and type(waiting[0]) is BeginEra:
            waiting[0] = msgspec.structs.replace(waiting[0], index=self.raft.last_index + 1)
        for op, flaw in self._proposals.propose(self.raft, self.plane, self.clock, self._now):
            if isinstance(op, ClientOp):
                self._commands.pop(op.client, op.number)
                denied = Denied("InvalidConfig", f"the command cannot be kept in a log: {sendable(flaw)}")
                self._effects.append(Send(op.client, tell(op.number, denied)))
            elif not isinstance(op, BeginEra | DiskSeen):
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
            self._reads.proved(ready.reads)
        if self._reads.due:
            self._reads.answer(self.plane, self.raft.applied, effects)

    def _install(self, snapshot: Snapshot) -> Plane:
        """Give the plane that a snapshot holds; an empty one holds a new plane."""
        plane = load(snapshot.data) if snapshot.data else Plane()
        plane.directing = False
        self.clock.follow(plane, self._now)
        self.compaction = Compaction(len(snapshot.data))
        return plane

    def _compact(self, entries: tuple[Entry, ...]) -> None:
        """Save the plane, and drop the log behind it, when that has grown long or no snapshot names the members yet."""
        since, after, last = self.compaction, self.config.compact_after, entries[-1].index
        since.add(entries)
        if since.is_due(after):
            keep = since.keep(after)
        elif (
            self.config.saves_members
            and not self.raft.log.base
            and (self.plane.identity or any(entry.kind for entry in entries))
        ):
            keep = last - 1
        else:
            return
        image = save(self.plane)
        self.raft.handle(Compact(last, image, keep), self._now)
        self.compaction = Compaction(len(image))
        self._effects.append(Note("compact", (last, len(image))))

    def catch_up(self, most: int | None = None) -> None:
        """Apply what it left for later, or the first so many entries; do so before you read its plane."""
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
        """Tell clients what came of the commands that this master took."""
        together: dict[NodeId, list[Tell]] = {}
        for client, number, result in answers:
            taken = self._commands.pop(client, number)
            if taken is None:
                continue
            if taken.is_bundled:
                together.setdefault(client, []).append(tell(number, result))
            else:
                self._effects.append(Send(client, tell(number, result)))
                self._let_follow(client, result, taken.follow)
        for client, tells in together.items():
            self._effects += [Send(client, each) for each in bundled(tells, Tells)]

    def _note_losses(self, batch: Batch) -> None:
        """Tell the trace which workers this batch buries, and how much they ran."""
        for op in batch.ops:
            worker = self.plane.workers.get(op.worker) if type(op) is WorkerLost else None
            if worker is not None and worker.alive:
                self._effects.append(Note("lost", (worker.id, len(worker.running))))

    def _change_leadership(self) -> None:
        """Begin a leadership, or answer for what the old one left undecided."""
        if self.raft.is_leader:
            self.catch_up()
            self.lead = Leadership(self.raft.term)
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
        """Begin to direct the workers: everything that earlier leaders committed is applied now."""
        lead.serving = True
        if self._proposals.waiting and not self.clock.is_shared:
            self._check_at = self._now  # for another turn, which proposes what has waited
        self._commands.settle()
        self.plane.directing = True
        for worker in self.plane.workers.values():
            if worker.alive:
                lead.hear(worker.id, self._now)
                self._effects.append(Send(worker.id, Greet(self.raft.term)))
        # Clients with work under way need not find out by waiting in vain.
        for client in {run.client: None for run in self.plane.runs.values() if not run.done}:
            self._effects.append(Send(client, Greet(self.raft.term)))
        self._effects.append(Note("serve", self.raft.term))

    # --- what others say ----------------------------------------------------------------------------------

    def _receive(self, source: NodeId, message: Any) -> None:
        lead = self.lead
        if type(message) is Ask:
            self._ask(source, message)
        elif type(message) is Asks:
            for each in message.asks:
                self._ask(source, each, is_bundled=True)
        elif type(message) is Follow:
            if lead is None or not lead.serving or not self.raft.is_leader:
                self._effects.append(Send(source, Redirect(-1, self.raft.leader)))
            elif (run := self.plane.runs.get(message.run)) is None:
                self._reads.deny(self.raft, source, message.run, self._now)
            else:
                lead.followers.follow(source, run, message, self._effects)
        elif type(message) is Unfollow:
            if lead is not None:
                lead.followers.unfollow(source, message.run)
        elif type(message) in (Report, Pulse, Enrol):
            self._listen(source, message)

    def _listen(self, source: NodeId, message: Report | Pulse | Enrol) -> None:
        """Take what a worker says, if it speaks for itself."""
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
            old = self._now - self.config.reorder_after
            lead.listen(
                self.plane,
                source,
                message,
                self._proposals.waiting,
                self._effects,
                now=self._now,
                sent_before=old,
            )

    def _ask(self, source: NodeId, message: Ask, is_bundled: bool = False) -> None:
        if self.lead is None or not self.raft.is_leader:
            self.catch_up()  # what took effect must not be denied
            answer = self._commands.elsewhere(source, message, self.raft.leader, self.plane.sessions)
            self._effects.append(Send(source, answer))
            return
        if isinstance(message.command, KeyGet):
            self._reads.ask(self.raft, source, message, message.command.key, self._now)
            return
        if (source, message.number) in self._commands:
            return
        known, answer = self.plane.sessions.lookup(source, message.number)
        if known and self.lead.serving:
            self._effects.append(Send(source, tell(message.number, answer)))
            self._let_follow(source, answer, message.follow)
            return
        limit = self._now + self.config.raft.replication_timeout_ms / 1000
        self._commands.take(source, message, limit, is_bundled)
        self._check_at = min(self._check_at, limit)
        self._proposals.waiting.append(ClientOp(source, message.number, message.floor, message.command))

    def _let_follow(self, client: NodeId, answer: Any, known: int) -> None:
        """Tell a client how its run goes on, if it asked for that with the command that starts it."""
        lead = self.lead
        if known >= 0 and lead is not None and lead.serving and isinstance(answer, str):
            run = self.plane.runs.get(answer)
            if run is not None:
                lead.followers.join(client, run, known, self._effects)

    def _check(self) -> None:
        """Look for silent workers and for commands that could not be committed in time."""
        lead = self.lead
        assert lead is not None
        now = self._now
        due = now + self.config.offline_after
        if lead.serving:
            buried = {op.worker for op in self._proposals.waiting if type(op) is WorkerLost}
            lost, due = lead.silent(
                self.plane.workers.values(),
                now,
                self.config.offline_after,
                self.config.departed_after,
                sees_connections=self.config.sees_connections,
            )
            self._proposals.waiting.extend(each for each in lost if each.worker not in buried)
        self._check_at = min([due, *self._commands.expire(now, self._effects)])

    def check_invariants(self) -> None:
        """Assert what must hold between any two events."""
        self.raft.check_invariants()
        self.plane.check_invariants()
        assert self.raft.touched or (self.lead is not None) == self.raft.is_leader, "who leads has that state"
        assert self.lead is None or not self._backlog, "who leads has applied what is committed"


def tell(number: int, answer: Any) -> Tell:
    """Put the plane's answer into a message."""
    return Tell(number, denied=answer) if type(answer) is Denied else Tell(number, answer)
