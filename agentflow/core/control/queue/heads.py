"""The heads of lanes, and how tasks of different lanes are compared.

`ReadyQueue.heads` finds the heads. `turns`, `assigning` and the reservations in `limits` choose among them.

All tasks age at the same rate, so comparing two scores does not need the current time. For example, a medium task enters
at 0 s with 500 points and a high one at 30 s with 750. By then the first has 800, and it stays 50 points ahead.
`score_key` therefore compares the scores that they would have had at 0 s, which are 500 and 450.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, TypeAlias

from agentflow.core.control.limits.lapses import Asset
from agentflow.core.control.queue.demand import Demand
from agentflow.core.control.queue.lanes import Lane, Ticket
from agentflow.core.policy import AGEING_PER_SECOND

ScoreKey: TypeAlias = tuple[float, float, int]
"""The negated score at time 0, the negated rank, and the ticket number. The lowest key goes first."""


class Head(NamedTuple):
    """The first task of a lane. `run.explain` also makes one for a task further back, to compare it with the heads."""

    ticket: Ticket
    """It names its task, even if it is pooled in the lane."""
    demand: Demand
    lane: Lane

    def run_order_key(self) -> tuple[int, int]:
        """Return its sort key among the tasks of its run that have an ordinal."""
        return self.ticket.run.ordinal(self.ticket.task), self.ticket.task

    def reservable(self) -> list[Asset]:
        """Return the locks and the rate limit's permit that may be kept free for it while it waits for the rest.

        Only a task that needs a lock and something else reserves them; see `limits.reservations`.
        """
        demand = self.demand
        if not demand.locks:
            return []
        assets = []
        if len(demand.locks) > 1 or demand.resources or demand.cap:
            assets += [Asset("lock", key) for key in set(demand.locks)]
        if demand.rate and self.ticket.run.rules.has_lapses:
            assets.append(Asset("permit", demand.rate.function))
        return assets


def score_key(head: Head, ages_from: float | None = None) -> ScoreKey:
    """Return a task's sort key across lanes: the highest score first, then the highest rank, then the lowest ticket number.

    The task ages from the time of its ticket, unless `turns` passes a later one as `ages_from`.
    """
    ticket, _, lane = head
    since = ticket.at if ages_from is None else ages_from
    return AGEING_PER_SECOND * since - lane.base_score, -ticket.rank, ticket.number


def first_by_priority(heads: Iterable[Head]) -> dict[int, Head]:
    """Return the task that goes first within each priority."""
    firsts: dict[int, Head] = {}
    for head in sorted(heads, key=score_key):
        firsts.setdefault(head.lane.priority, head)
    return firsts
