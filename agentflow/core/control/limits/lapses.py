"""When reservations lapse.

Law: an asset that reservations have kept idle for a *delay* in all, while one task waited for it, is not reserved again
until a task has taken it. So no reservation causes a deadlock, whatever the running tasks wait for.

Law: a task that has the reservation starts within four of its longest holder's durations plus a minute. A fixed delay would
let longer holders pass it for ever. So the delay is `Rules.lapse_secs`, or as long as the task had waited when the oldest
holder started. Once that exceeds the holders' durations, they all end before the reservation lapses.
If they take at most 10 s each, the task starts within a minute. A rate limit may add one of its periods, or several behind
long holders.

The reservation is renewed `lapse_secs` after a task has taken the asset. Otherwise a backlog of brief tasks would get only one
start per lapse.

For example, a task waits for a GPU and has reserved the lock "db". A map that needs "db" arrives at 10 s. The reservation
lapses at 35 s, and the map's tasks start until 60 s. If the last of them ends at 61 s, the lock is idle until 86 s.
If the GPU's holder started after the task had waited 600 s, the lock is instead idle for 600 s each time.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import Literal

import msgspec

from agentflow.core.control.attempts import Live
from agentflow.core.control.commands import TaskOptions
from agentflow.core.control.queue.lanes import Ticket
from agentflow.ids import NodeId, RunId


class Asset(msgspec.Struct, frozen=True, order=True, array_like=True, gc=False):
    """What can be reserved: a lock, the last permit of a function's rate limit, or a resource of one worker."""

    kind: Literal["lock", "permit", "resource"]
    name: str
    worker: NodeId = ""


class Lapse(msgspec.Struct, array_like=True, kw_only=True):
    """The interval in which an asset is not reserved.

    Attributes
    ----------
    delay : float
        How much longer the asset may be idle, from when the reservation next holds a task back.
    secs : float
        How long the lapse lasts after a task has taken the asset.
    held_back : int
        The ticket number of the oldest task that the reservation has held back.
    owner : tuple or None
        The run and the task for which a resource was last reserved. It changes no decision.
    begins, ends : float
        They are `inf` until they are known.
    """

    delay: float
    secs: float
    held_back: int
    owner: tuple[RunId, int] | None = None
    begins: float = math.inf
    ends: float = math.inf


def delay_for(owner: Ticket, holders: Iterable[Live]) -> float:
    """Return how long a task's reservation may keep an asset idle, given the attempts that have what it lacks."""
    waited = min((holder.assigned - owner.at for holder in holders), default=0.0)
    return max(owner.run.rules.lapse_secs, waited)


class Lapses:
    """The coming and current lapses of the reservations that have held a task back."""

    __slots__ = ("of",)

    def __init__(self, lapses: Iterable[tuple[Asset, Lapse]] = ()) -> None:
        self.of = dict(lapses)

    def has_lapsed(self, asset: Asset, at: float) -> bool:
        """Return whether reservations of an asset are suspended."""
        lapse = self.of.get(asset)
        return lapse is not None and lapse.begins <= at

    def is_in_use(self, asset: Asset) -> bool:
        """Return whether tasks are passing a lapsed reservation of an asset."""
        lapse = self.of.get(asset)
        return lapse is not None and lapse.ends < math.inf

    def schedule(self, asset: Asset, lapse: Lapse, at: float) -> None:
        """Record that a reservation holds a task back. A lapse that is scheduled earlier keeps its time."""
        known = self.of.setdefault(asset, lapse)
        known.delay = min(known.delay, lapse.delay)
        known.secs = min(known.secs, lapse.secs)
        known.held_back = min(known.held_back, lapse.held_back)
        known.owner = lapse.owner
        known.begins = min(known.begins, at + known.delay)

    def take(self, options: TaskOptions, ticket_number: int, worker: NodeId, at: float) -> None:
        """Record that the task with this ticket number was assigned, so that its assets are no longer idle."""
        for asset in filter(self.of.__contains__, _assets_of(options, worker)):
            lapse = self.of[asset]
            if self.has_lapsed(asset, at):
                lapse.ends = min(lapse.ends, at + lapse.secs)
            elif ticket_number == lapse.held_back:
                del self.of[asset]
            else:
                # The delay only pauses. A stream of urgent tasks would otherwise put the lapse off for ever.
                lapse.delay = min(lapse.delay, lapse.begins - at)
                lapse.begins = math.inf

    def renew(self, at: float, *, is_queue_empty: bool) -> None:
        """Drop the lapses that have ended. With an empty queue drop all: some remain when their tasks are cancelled."""
        if is_queue_empty:
            self.of = {}
        else:
            self.of = {asset: lapse for asset, lapse in self.of.items() if at < lapse.ends}

    def due(self, at: float) -> list[float]:
        """Return the times at which reservations will lapse."""
        return [lapse.begins for lapse in self.of.values() if lapse.begins > at]

    def move(self, seconds: float) -> None:
        """Shift all times after a clock step."""
        for lapse in self.of.values():
            lapse.begins += seconds
            lapse.ends += seconds


def _assets_of(options: TaskOptions, worker: NodeId) -> Iterator[Asset]:
    for key in options.locks:
        yield Asset("lock", key)
    if options.rate is not None:
        yield Asset("permit", options.rate.function)
    for name, _ in options.resources:
        yield Asset("resource", name, worker)
