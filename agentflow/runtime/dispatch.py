"""A turn of the host: queued events go to the machines they are for, then each machine is asked for its effects.

Law: whatever happens to a node is recorded before its machine hears of it, and reaches only the incarnation
that it was meant for.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from heapq import heappop
from typing import Any, Protocol

from agentflow.core.callbacks import CallbackMachine
from agentflow.core.machine import (
    Event,
    Finished,
    Local,
    Persisted,
    PersistFailed,
    Received,
    Stalled,
    Unreachable,
    Woken,
)
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.runtime.hosted_node import Alarms, HostedNode, down, no_such_node
from agentflow.runtime.perform import Performer, Site, name_of
from agentflow.runtime.standstill import Endless
from agentflow.transport.base import Codec

__all__ = ["Dispatcher"]

_RESTLESS = 10_000
"""Wake-ups at one instant after which a node counts as broken: it would stop time."""


class Clock(Protocol):
    """What counts the steps of a simulation and its seconds."""

    now: float
    steps: int


class DispatchSite(Site, Protocol):
    """What the dispatcher needs of its host; see `Host`."""

    codec: Codec | None
    hosted: dict[NodeId, HostedNode]
    alarms: Alarms
    performer: Performer
    initial_network: dict[str, Any]


class Dispatcher:
    """Takes the events from a host's queue to its machines."""

    def __init__(self, host: DispatchSite) -> None:
        self._host = host
        self._wires_version = host.network.version
        self._wires = host.initial_network

    def turn(self, now: float, most: int = sys.maxsize) -> bool:
        """Handle the events queued at this moment, `most` of them, then perform the effects of the nodes they reached.

        Returns
        -------
        bool
            Whether more is queued: the next wave, for the next turn.
        """
        host = self._host
        queue, fresh, hosted, network, performer = (
            host.queue,
            host.fresh,
            host.hosted,
            host.network,
            host.performer,
        )
        if self._wires_version != network.version:
            self.record_network(now)
        touched: dict[HostedNode, int] = {}
        if fresh:
            touched.update(fresh)
            fresh.clear()
        left = min(len(queue), most)
        while left:
            left -= 1
            item = queue.popleft()
            # The next lines run once a message: they are flat on purpose.
            if type(item) is Record:
                to = item.destination
                seat = hosted.get(to)
                if seat is None or seat.machine is None:
                    self.bounce(item, now, "no such node" if seat is None else "down")
                    continue
                if seat.paused:
                    seat.inbox.append(item)
                    continue
                source, message = item.source, item.payload
                if network.severed and (reason := network.blocked(source, to)):
                    performer.drop(item, now, reason)
                    continue
                cause = host.trace.delivered(now, item)
                if host.codec is not None:
                    message = host.codec.decode(host.codec.encode(message))
                event: Event = Received(source, message)
            else:
                if type(item[2]) is Finished:
                    left, item = self._batch(item, left)
                accepted = self._accept(item, now)
                if accepted is None:
                    continue
                seat, event, cause = accepted
            try:
                seat.machine.handle(event, seat.local(now) if seat.skewed else now)  # type: ignore[union-attr]
            except Exception as error:
                performer.fail(seat, error, cause)
            else:
                touched[seat] = cause
        for seat, cause in touched.items():
            machine = seat.machine
            if machine is None or seat.paused:
                continue
            try:
                effects = machine.ready()
            except Exception as error:
                performer.fail(seat, error, cause)
                continue
            if effects:
                performer.perform(seat, machine, effects, cause, now)
                if seat.machine is not machine:
                    continue
            try:
                deadline = machine.deadline  # not before: a write that is durable at once may have moved it
            except Exception as error:
                performer.fail(seat, error, cause)
                continue
            seat.deadline = deadline = seat.when(deadline) if seat.skewed else deadline
            if deadline < seat.alarm:
                host.alarms.set(seat)
        return bool(queue or fresh)

    def deliver(self, clock: Clock, wires: list[tuple[float, int, int, Any]], end: float, limit: int) -> None:
        """Deliver message after message for as long as nothing else happens: what `turn` would do, and less of it.

        Most of a simulation is this, so it is flat. A message that needs more than this goes through `turn`, and so do all
        where a codec checks them.

        Parameters
        ----------
        clock : Clock
            Set to each message's arrival.
        wires : list
            The heap of all that is to come: time, a tie, the kind (0 for a message) and the record of its sending.
        end, limit : float, int
            Until when, and up to which step.
        """
        host, network, hosted, alarms = self._host, self._host.network, self._host.hosted, self._host.alarms
        if host.codec is not None:
            return
        queue, fresh, marks = host.queue, host.fresh, alarms.heap
        delivered, perform = host.trace.delivered, host.performer.perform
        while wires and clock.steps < limit:
            now, _, kind, sent = wires[0]
            if kind or now > end or queue or fresh or (marks and marks[0][0] < now and alarms.next < now):
                return
            heappop(wires)
            clock.now = now
            clock.steps += 1
            seat = hosted.get(sent.destination)
            if (
                seat is None
                or (machine := seat.machine) is None
                or seat.paused
                or seat.skewed
                or self._wires_version != network.version
                or (network.severed and network.blocked(sent.source, sent.destination))
            ):
                queue.append(sent)
                self.turn(now)
                continue
            cause = delivered(now, sent)
            try:
                machine.handle(Received(sent.source, sent.payload), now)
                if seat.machine is not machine or seat.paused:
                    continue  # a node of the user's own has crashed or paused itself
                effects = machine.ready()
                seat.deadline = deadline = machine.deadline
            except Exception as error:
                host.performer.fail(seat, error, cause)
                continue
            if deadline < seat.alarm:
                alarms.set(seat)
            if effects:
                perform(seat, machine, effects, cause, now)

    def record_network(self, now: float) -> None:
        """Record what the wires are like if somebody has changed them."""
        network = self._host.network
        if self._wires_version != network.version:
            self._wires_version = network.version
            wires = network.describe()
            if wires != self._wires:  # healed where nothing was cut, say
                self._wires = wires
                self._host.trace.append(now, "", "fault", type="network", payload=wires)

    def bounce(self, sent: Record, now: float, reason: str) -> None:
        """Drop a message to a node that is not up, and tell its sender, as a refused connection does."""
        host = self._host
        cause = host.performer.drop(sent, now, reason)
        source, to = sent.source, sent.destination
        heard = not (host.network.blocked(source, to) or host.network.blocked(to, source))
        if heard and sent.kind == "send" and source in host.hosted:
            host.queue.append((source, -1, Unreachable(to, sent.payload), cause))

    def _batch(self, item: tuple[NodeId, int, Finished, int], left: int) -> tuple[int, tuple[Any, ...]]:
        """Join an end of work with those of the same node that follow it: they are one event."""
        node_id, incarnation, end, cause = item
        ends, queue = list(end.ends), self._host.queue
        while left:
            other = queue[0]
            if (
                type(other) is Record
                or type(other[2]) is not Finished
                or other[0] != node_id
                or other[1] != incarnation
            ):
                break
            ends += other[2].ends
            queue.popleft()
            left -= 1
        return left, (node_id, incarnation, Finished(tuple(ends)), cause)

    def _accept(
        self, item: tuple[NodeId, int, Event, int], now: float
    ) -> tuple[HostedNode, Event, int] | None:
        """Record an event that is not a message and return the node it is for; None if it goes no further."""
        node_id, incarnation, event, cause = item
        host = self._host
        performer, seat = host.performer, host.hosted.get(node_id)
        if seat is None or seat.machine is None or incarnation not in (-1, seat.incarnation):
            if seat is not None and seat.starting and incarnation in (-1, seat.incarnation):
                seat.inbox.append(item)
            elif type(event) is Local:
                performer.answer(
                    event.token, no_such_node(node_id, host.hosted) if seat is None else down(seat)
                )
            elif type(event) is not Woken:
                name = type(event).__name__
                host.trace.append(now, "", "drop", cause, -1, "", node_id, name, "stale")
            return None
        if seat.paused:
            seat.inbox.append(item)
            return None
        kind, word, payload = _DESCRIBE[type(event)](event)
        if type(event) is Woken and type(seat.machine) is CallbackMachine:
            word = ", ".join(str(name) for _, name in seat.machine.due(seat.local(now)))
        cause = host.trace.append(now, node_id, kind, cause, type=word, payload=payload).seq
        if type(event) is Persisted:
            performer.persisted(seat, event.id, cause, now)
        elif type(event) is PersistFailed:
            seat.unsay(event.id)
        elif type(event) is Finished:
            for attempt, _ in event.ends:
                seat.running.pop(attempt, None)
        elif type(event) is Woken:
            seat.woken(now)
            if seat.wakes > _RESTLESS:
                waits = getattr(seat.machine, "waits_for", "")
                fact = (
                    f"time stands still at t={now:.6g} s: {node_id} was woken {_RESTLESS:,} times and asks for more"
                    + (f", for {waits}. Give set_timer a longer time" if waits else "")
                )
                performer.fail(seat, Endless(fact), cause)
                return None
        return seat, event, cause


_DESCRIBE: dict[type, Callable[[Any], tuple[str, str, Any]]] = {
    Persisted: lambda event: ("persisted", str(event.id), None),
    Woken: lambda event: ("timer", "", None),
    Local: lambda event: ("ask", str(event.token), event.request),
    Finished: lambda event: ("finish", "", tuple([attempt for attempt, _ in event.ends])),
    Unreachable: lambda event: ("unreachable", name_of(event.message), event.peer),
    PersistFailed: lambda event: ("persist_failed", str(event.id), event.reason),
    Stalled: lambda event: ("stalled", "", event.seconds),
    Received: lambda event: ("deliver", name_of(event.message), event.source),
}
"""The kind, finer word and payload under which an event is recorded."""
