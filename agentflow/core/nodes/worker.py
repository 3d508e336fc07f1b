"""A worker: takes orders from the leader, runs them, and reports until it is heard.

Law: an attempt starts once. Orders may come twice (a leader that does not know whether the first arrived
sends again); what is running, finished or already acknowledged is not started again.

Law: a batch starts once and as a whole, and the leader learns of its attempts' ends in their order.

Law: orders are for one of its lives. What comes late for an earlier one is not carried out in this.

Law: a worker obeys its masters alone, of them the highest term it has seen, and no lower one.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable
from itertools import groupby
from typing import Any

import msgspec

from agentflow.core.control.commands import Completion, ErrorReport, RegisterWorker, Report, Settlement
from agentflow.core.machine import (
    Abandon,
    Answer,
    Effect,
    Event,
    Execute,
    Finished,
    Local,
    Note,
    Received,
    Send,
    Stalled,
    Woken,
)
from agentflow.core.nodes.messages import Enrol, Greet, Order, Orders, Pulse, Redirect, Stranger, sendable
from agentflow.errors import LockHeld
from agentflow.ids import AttemptId, NodeId, RunId

REMEMBERED = 4096
"""Acknowledged attempts and batches kept, so that an order that was delayed on the way is not carried out again."""

_OF_A_LEADER = frozenset({Orders, Greet, Stranger})
"""What is said in the name of a term."""


class Wait(msgspec.Struct, frozen=True):
    """An attempt's function waits for a run, or goes on: then `run` is empty."""

    attempt: AttemptId
    run: RunId = ""


class Worker:
    """The worker's machine.

    Parameters
    ----------
    registration : RegisterWorker
        What it offers. Its epoch must grow from life to life.
    masters : tuple of str
        Whom to enrol with.
    heartbeat : float
        Seconds between two heartbeats.
    now : float
        The instant it comes to life.
    """

    def __init__(
        self, registration: RegisterWorker, masters: tuple[NodeId, ...], heartbeat: float, now: float
    ) -> None:
        self.id = registration.worker
        self.registration = registration
        self.masters = masters
        self.heartbeat = heartbeat
        self.term = 0
        self.leader: NodeId | None = None
        self.running: dict[AttemptId, Order] = {}
        self.finished: dict[AttemptId, Completion] = {}
        self.waits: dict[AttemptId, RunId] = {}
        self._has_news = False
        self._unreported: list[Completion] = []
        self._batch_of: dict[AttemptId, AttemptId] = {}
        """The batch of each finished attempt that has one."""
        self._settled: dict[AttemptId, None] = {}
        self._settled_order: deque[AttemptId] = deque()
        self._next_master = 0
        self._heard_at = now
        self._beat_at = now
        self._effects: list[Effect] = []

    @property
    def deadline(self) -> float:
        """The next heartbeat, or the next try to enrol."""
        return self._beat_at

    @property
    def slack(self) -> float:
        """A heartbeat may be this late if the process then wakes once instead of twice."""
        return self.heartbeat / 4

    @property
    def epoch(self) -> int:
        """Which of its lives this is."""
        return self.registration.epoch

    def handle(self, event: Event, now: float) -> None:
        """Take one event."""
        if type(event) is Finished:
            self._finish(event, now)
        elif type(event) is Received:
            self._receive(event, now)
        elif type(event) is Woken:
            if now >= self._beat_at:
                self._beat(now)
        elif type(event) is Local:
            assert isinstance(event.request, Wait)
            self._note(event.request)
            self._effects.append(Answer(event.token, None))
        elif type(event) is Stalled:
            self._heard_at += event.seconds

    def ready(self) -> list[Effect]:
        """Hand out what must be done; completions of one turn leave as one report."""
        if self._unreported and self.leader is not None:
            self._effects.append(Send(self.leader, self._report(tuple(self._unreported))))
            self._unreported.clear()
        if self._has_news and self.leader is not None:
            self._effects.append(Send(self.leader, self._pulse()))
        self._has_news = False  # without a leader, the next beat says it
        effects, self._effects = self._effects, []
        return effects

    # --- orders -------------------------------------------------------------------------------------------

    def _receive(self, event: Received, now: float) -> None:
        message = event.message
        if event.source not in self.masters:
            self._effects.append(Note("forged", (event.source, type(message).__name__)))
            return
        if type(message) in _OF_A_LEADER:
            if message.term < self.term:
                self._effects.append(Note("stale-term", (event.source, message.term, self.term)))
                return
            if message.term == self.term and self.leader not in (None, event.source):
                # A term has one leader: whoever else speaks in its name is not to be believed.
                self._effects.append(Note("forged", (event.source, type(message).__name__)))
                return
            self._heard_at = now
            if message.term > self.term or self.leader != event.source:
                self.term, self.leader = message.term, event.source
                self._unreported = list(self.finished.values())
        if type(message) is Orders:
            if message.epoch == self.epoch:
                self._obey(message)
            else:
                self._effects.append(Note("stale-epoch", (message.epoch, self.epoch)))
        elif type(message) is Greet:
            self._beat(now)
        elif type(message) is Stranger:
            self._start_over(message, now)
        elif type(message) is Redirect and self.leader is None and message.leader in self.masters:
            self._effects.append(Send(message.leader, Enrol(self.registration)))

    def _obey(self, orders: Orders) -> None:
        running, finished, settled = self.running, self.finished, self._settled
        if orders.acknowledge:
            self._forget([each for each in orders.acknowledge if each in finished])
        for attempt in orders.stop:
            if (order := running.pop(attempt, None)) is not None:
                self.waits.pop(attempt, None)
                self._effects.append(Abandon(attempt))
                self._remember((order.batch or attempt,))
            elif attempt in finished:
                self._forget([attempt])
        if not orders.start:
            return
        works: list[tuple[AttemptId, Order | tuple[Order, ...]]] = []
        along: list[AttemptId] = []
        for name, group in groupby(orders.start, lambda order: order.batch or order.attempt):
            first, *rest = group
            # What remains of a batch may be sent again without its first attempt, which was acknowledged.
            if first.attempt != name or name in running or name in finished or name in settled:
                continue
            running[name] = first
            running.update({order.attempt: order for order in rest})
            works.append((name, (first, *rest) if first.batch else first))
            along += [order.attempt for order in rest]
        if works:
            self._effects.append(Execute(tuple(works), tuple(along)))

    def _forget(self, attempts: list[AttemptId]) -> None:
        """Drop the completions of finished attempts, and remember that these were started."""
        finished, batch_of = self.finished, self._batch_of
        for attempt in attempts:
            finished.pop(attempt, None)
        self._remember(dict.fromkeys([batch_of.pop(attempt, attempt) for attempt in attempts]))

    def _remember(self, names: Iterable[AttemptId]) -> None:
        settled, order = self._settled, self._settled_order
        for name in names:
            if name not in settled:
                settled[name] = None
                order.append(name)
        while len(order) > REMEMBERED:
            del settled[order.popleft()]

    def _finish(self, event: Finished, now: float) -> None:
        running, finished, unreported, batch_of = (
            self.running,
            self.finished,
            self._unreported,
            self._batch_of,
        )
        batch = 0
        for attempt, outcome in event.ends:
            order = running.pop(attempt, None)
            if order is None:
                self._effects.append(Note("unwanted", attempt))
                continue
            if order.batch:
                if order.batch != batch:
                    batch = order.batch
                    self._repeat(batch)
                batch_of[attempt] = batch
            if self.waits:
                self.waits.pop(attempt, None)
            completion = outcome if type(outcome) is Completion else never_ran(attempt, outcome, now)
            finished[attempt] = completion
            unreported.append(completion)

    def _repeat(self, batch: AttemptId) -> None:
        """Report the unacknowledged ends of a batch again: the report that has them may be lost or overtaken."""
        earlier = [attempt for attempt, its in self._batch_of.items() if its == batch]
        if earlier:
            waiting = {each.attempt for each in self._unreported}
            self._unreported += [self.finished[attempt] for attempt in earlier if attempt not in waiting]

    def _report(self, completions: tuple[Completion, ...]) -> Report:
        return Report(self.id, self.epoch, completions)

    def _note(self, wait: Wait) -> None:
        """Tell the leader at once who waits: its place may be what it waits for."""
        if wait.attempt in self.running:
            if wait.run:
                self.waits[wait.attempt] = wait.run
            else:
                self.waits.pop(wait.attempt, None)
            self._has_news = True

    def _pulse(self) -> Pulse:
        return Pulse(self.epoch, (*self.running, *self.finished), tuple(self.waits.items()))

    # --- being known --------------------------------------------------------------------------------------

    def _beat(self, now: float) -> None:
        self._beat_at = now + self.heartbeat
        if self.leader is not None and now - self._heard_at > 8 * self.heartbeat:
            # Nobody answered for long: whoever leads now may not know this worker at all.
            self.leader = None
        if self.leader is None:
            target = self.masters[self._next_master % len(self.masters)]
            self._next_master += 1
            self._effects.append(Send(target, Enrol(self.registration)))
            return
        self._effects.append(Send(self.leader, self._pulse()))
        # A report may have been lost on the way; until it is acknowledged it goes out with every beat.
        waiting = {each.attempt for each in self._unreported}
        reported = [each for each in self.finished.values() if each.attempt not in waiting]
        if reported:
            self._effects.append(Send(self.leader, self._report(tuple(reported))))

    def _start_over(self, message: Stranger, now: float) -> None:
        """Begin a new life: what the old one ran has been given to others."""
        if message.epoch != self.epoch:
            return
        for attempt in self.running:
            self._effects.append(Abandon(attempt))
        self._remember([order.batch or order.attempt for order in self.running.values()])
        self._forget(list(self.finished))
        self.running.clear()
        self.waits.clear()
        self._unreported.clear()
        epoch = max(self.epoch, message.newest) + 1
        self.registration = msgspec.structs.replace(self.registration, epoch=epoch)
        self._beat_at = now + self.heartbeat
        assert self.leader is not None
        self._effects.append(Send(self.leader, Enrol(self.registration)))

    def check_invariants(self) -> None:
        """Assert what must hold between any two events."""
        assert not self.running.keys() & self.finished.keys(), "an attempt runs or has finished, not both"
        assert self.waits.keys() <= self.running.keys(), "only what runs can wait"
        assert len(self._settled) <= REMEMBERED
        assert math.isfinite(self._beat_at)


def never_ran(attempt: AttemptId, error: Any, now: float) -> Completion:
    """What to report of an attempt that did not begin: a lock it wants is another's, or the executor refused it."""
    if isinstance(error, LockHeld):
        report = ErrorReport(type(error).__name__, sendable(str(error)))
        return Completion(attempt, Settlement.DECLINED, now, now, error=report)
    report = ErrorReport(type(error).__name__, sendable(f"the attempt could not be started: {error}"))
    return Completion(attempt, Settlement.FAILED, now, now, error=report)
