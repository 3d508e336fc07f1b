"""Decides which priority is served next, so that urgent tasks start soon and low ones do not starve.

Law: a task of the highest waiting priority is overtaken by at most one task of each lower priority and kind of worker.
Law: a lower priority gets a turn once it has gone unserved for 25 s per level longer than the highest one.

The first tasks of the priorities compete by score. If each aged from the time of its ticket, all of an old backlog would
outscore a new urgent task. So a task ages only from when its priority was last served: a lower priority from the *end* of
its latest turn, and the highest waiting priority from the *start* of its latest turn. While a task runs, its turn counts
for at most `Rules.turn_secs` (300 s). Once it has ended, the whole turn counts.

The code compares scores by `score_key`, which negates them: the *lowest* key goes first.

For example, there is one slot. Low tasks of 100 s each have waited since 0 s, and urgent tasks of 10 s each enter at 150 s.
Low tasks enter with 250 points and urgent ones with 1000, and all gain 10 per second.

    time    low ages from   score   urgent ages from   score   starts
    100 s   (no rival)                                         low
    200 s   200 s           250     150 s              1500    urgent
    210 s   200 s           350     200 s              1100    urgent, and so on every 10 s
    280 s   200 s           1050    270 s              1100    urgent
    290 s   200 s           1150    280 s              1100    low
    390 s   390 s           250     280 s              2100    urgent

`assigning` calls `extend` once per log entry. It calls `choose` to pick among the heads of the lanes, unless there is only
one and that needs no locks or resources. It then calls `begin`, once for the task or for its whole batch. A task that
`limits.handover` starts bypasses `choose` and `begin`, and uses no turn.

Runs from older logs lack `Rules.takes_turns`: their tasks age from their tickets, and their turns are not recorded.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from copy import copy

import msgspec

from agentflow.core.control.attempts import Live, LiveAttempts
from agentflow.core.control.queue.demand import Demand
from agentflow.core.control.queue.heads import Head, ScoreKey, first_by_priority, score_key
from agentflow.core.policy import AGEING_PER_SECOND
from agentflow.ids import AttemptId


class TurnKey(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Whose turn it was, and against whom."""

    group: str | None
    requires: tuple[tuple[str, str | float | bool], ...]
    """With `group`, the kind of worker that the task asked for. Each kind has its own turns."""
    priority: int
    highest: int
    """The highest priority that competed for the slot. If that is `priority` itself, the turn was *unopposed*."""


class Turn(msgspec.Struct, array_like=True):
    """The service of one task, or of one batch."""

    demand: Demand
    score_key: ScoreKey
    """The task's key when it was served. A task with a lower key that still waits was skipped."""
    attempt: AttemptId | None
    """The attempt, while it runs."""
    started: float
    served_until: float
    """The end of the turn, which advances while the attempt runs; see `Turns.extend`."""
    overtaken_ticket: int | None
    """The ticket number of the more urgent task that it overtook, if any, until that task wins."""


class Turns:
    """The latest turn for each `TurnKey`."""

    __slots__ = ("latest",)

    def __init__(self, latest: Iterable[tuple[TurnKey, Turn]] = ()) -> None:
        self.latest = dict(latest)

    # --- choosing -------------------------------------------------------------------------------------------

    def choose(self, heads: Sequence[Head]) -> tuple[Head, Head]:
        """Return the *winner*, which goes first, and the *top*: the first head of the highest priority."""
        firsts = first_by_priority(heads)
        highest = max(firsts)
        top = firsts[highest]
        candidates = [head for head in firsts.values() if not self._has_overtaken(head, top)]
        winner = min(candidates, key=lambda head: score_key(head, self.ages_from(head, highest)))
        return winner, top

    def _has_overtaken(self, head: Head, top: Head) -> bool:
        """Return whether a task of this head's priority has overtaken `top` already. The first law allows no second."""
        turn = self.latest.get(_turn_key(head, top.lane.priority))
        return turn is not None and turn.overtaken_ticket == top.ticket.number

    def ages_from(self, head: Head, highest: int) -> float:
        """Return the time from which a task ages while `highest` is the highest waiting priority.

        That is the time of its ticket, or the latest service of its priority if that is later. The times in the comments
        are those of the module's example.
        """
        ticket, demand, lane = head
        since = ticket.at
        if not ticket.run.rules.takes_turns:
            return since
        turn = self.latest.get(_turn_key(head, highest))

        # The highest priority ages from the start of its latest turn: at 210 s, urgent ages from 200 s.
        if lane.priority == highest:
            return since if turn is None else max(since, turn.started)

        # A lower priority ages from the end of its latest turn against the highest: at 390 s, low ages from 390 s.
        if turn is not None and not _keeps_its_age(head, turn):
            since = max(since, turn.served_until)

        # An unopposed turn counts too: at 200 s, low ages from 200 s. But it must have had the same demand. Otherwise a low
        # task that waits for a lock behind urgent ones would never age while low tasks without locks use the other slots.
        unopposed = self.latest.get(_turn_key(head, lane.priority))
        if unopposed is not None and unopposed.demand == demand:
            since = max(since, unopposed.served_until)
        return since

    def due_at(self, head: Head, higher: Head) -> float:
        """Return when a task reaches the score with which one of a higher priority enters: 75 s of age for low and urgent."""
        lead = higher.lane.base_score - head.lane.base_score
        return self.ages_from(head, higher.lane.priority) + lead / AGEING_PER_SECOND

    def yields_to(self, attempt: AttemptId, live: Live, priority: int) -> bool:
        """Return whether an attempt that is assigned but has not started gives way to a task of this priority."""
        if live.run.priority(live.task) >= priority:
            return False
        # An attempt that won its turn against that priority or a higher one keeps it, or its own priority would starve.
        has_won_turn = any(
            turn.attempt == attempt and key.priority < priority <= key.highest
            for key, turn in self.latest.items()
        )
        return not has_won_turn

    # --- recording ------------------------------------------------------------------------------------------

    def begin(self, winner: Head, top: Head, attempt: AttemptId, now: float) -> None:
        """Record that the result of `choose` has led to an attempt.

        For a task with locks, `top` may instead be a more urgent task whose reservation of a lock it overrides; see
        `most_urgent_rival` in `limits.reservations`.
        """
        # Forget that the winner was overtaken. This matters if its ticket stays in the queue, which happens when the
        # run order starts a task of the same run from another lane instead. The winner has had its turn even then, so
        # lower priorities may overtake it again.
        for turn in self.latest.values():
            if turn.overtaken_ticket == winner.ticket.number:
                turn.overtaken_ticket = None
        if winner.ticket.run.rules.takes_turns:
            self.latest[_turn_key(winner, top.lane.priority)] = Turn(
                winner.demand,
                score_key(winner),
                attempt,
                started=now,
                served_until=now,
                overtaken_ticket=None if winner is top else top.ticket.number,
            )

    def extend(self, attempts: LiveAttempts, now: float) -> None:
        """Count the time since the previous log entry as service, for the turns whose attempts were running."""
        for turn in self.latest.values():
            if turn.attempt is None:
                continue
            live = attempts.get(turn.attempt)
            if live is None:
                # The attempt has ended, and `turn_secs` does not apply. Otherwise, on a single slot, the next turn would
                # be due as soon as a long low task ends, and such tasks would run back to back.
                turn.attempt = None
                turn.served_until = now
                continue
            # An attempt that waits for another run *lends* its slot to other tasks. Its turn does not advance meanwhile,
            # because the tasks that it waits for may have its own priority.
            if turn.attempt not in live.worker.lent:
                # Without the limit, one task that never ends would starve the others of its priority.
                turn.served_until = min(now, turn.started + live.run.rules.turn_secs)

    def as_of(self, attempts: LiveAttempts, now: float) -> Turns:
        """Return an extended copy for a status or an explanation, whose time may be later than the last log entry."""
        turns = Turns((key, copy(turn)) for key, turn in self.latest.items())
        turns.extend(attempts, now)
        return turns

    def refund(self, attempt: AttemptId) -> None:
        """Forget the turn of an attempt that could not start. Its task would otherwise waste all turns of its priority."""
        self.latest = {key: turn for key, turn in self.latest.items() if turn.attempt != attempt}

    def move(self, seconds: float) -> None:
        """Shift all times after a clock step."""
        for turn in self.latest.values():
            turn.started += seconds
            turn.served_until += seconds
            negated_score, negated_rank, number = turn.score_key
            turn.score_key = negated_score + AGEING_PER_SECOND * seconds, negated_rank, number


def _keeps_its_age(head: Head, turn: Turn) -> bool:
    """Return whether a turn went to a later task while this one was still collecting its resources or locks.

    That applies to a task that needs resources, or that is `reservable`: it needs a lock and something else, such as a
    second lock. For example, urgent tasks of one core each keep a worker with two cores busy:

        3 s     A large low task enters, which needs both cores.
        4 s     A small low task enters, which needs one.
        later   The low priority gets a turn. Only one core is free, so the small task starts.

    The large task still ages from 3 s. If the small task's turn reset its age, it could lose every turn in this way.
    """
    was_skipped = score_key(head) < turn.score_key
    return was_skipped and bool(head.demand.resources or head.reservable())


def _turn_key(head: Head, highest: int) -> TurnKey:
    return TurnKey(head.demand.group, head.demand.requires, head.lane.priority, highest)
