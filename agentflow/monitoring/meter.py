"""What one process has to tell of its nodes, whenever somebody asks.

Law: a record of the trace is counted before the trace forgets it. Nothing is counted, and nothing costs anything, before the
first meter of a process is made.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, TypeVar

from agentflow._util.forks import free_in_children
from agentflow.core.agents.machine import AgentMachine
from agentflow.core.nodes.master import Master
from agentflow.core.nodes.worker import Worker
from agentflow.ids import NodeId
from agentflow.locks.tally import LockTally
from agentflow.monitoring.metrics_counts import TraceCounts
from agentflow.monitoring.metrics_samples import Reading, Sample, sample_of
from agentflow.monitoring.metrics_state import agent_samples, master_samples, plane_samples, worker_samples
from agentflow.runtime.host import Host
from agentflow.transport.tcp import Reason as Refused
from agentflow.transport.tcp import Tally

__all__ = ["Meter"]

_M = TypeVar("_M")

_log = logging.getLogger("agentflow")

AT_ONCE: Final = 5_000
"""So many records are counted before whoever else wants to count gets a turn: the loop may wait for it."""


class Meter:
    """Reads the metrics of the nodes of one host.

    Parameters
    ----------
    host : Host
        The nodes.
    roles : callable
        Says which nodes are masters and workers.
    rest : str
        The value of the label `node` for all others together.
    locks : LockTally, optional
        The locks that are taken here.
    refused : callable, optional
        Gives whom this process refused, if others connect to it.
    expires : callable, optional
        Gives the Unix time at which this process's certificate expires, if it has one.
    """

    def __init__(
        self,
        host: Host,
        roles: Callable[[], Mapping[NodeId, str]],
        rest: NodeId,
        *,
        locks: LockTally | None = None,
        refused: Callable[[], Iterable[Tally]] | None = None,
        expires: Callable[[], float] | None = None,
    ) -> None:
        self._host = host
        self._roles = roles
        self._rest = rest
        self._locks = locks
        self._refused = refused
        self._expires = expires
        self._named: set[NodeId] = set()
        """Those whose counts have begun."""
        self._counted = 0
        self._guard = free_in_children(threading.Lock())
        self._counts = TraceCounts(each.id for each in self._machines(Master) if each.raft.is_leader)
        host.trace.on_trim = self._forget

    def catch_up(self) -> None:
        """Count what has happened since the last time; from any thread."""
        trace = self._host.trace
        goal = trace.next
        while self._counted < goal:
            with self._guard:
                news = trace.held(self._counted, AT_ONCE)
                self._counted = news[-1].seq + 1 if news else goal
                self._counts.feed(news)

    def read(self) -> Reading:
        """Give all that is known now; to be called between two turns."""
        self.catch_up()
        serving = [each for each in self._machines(Master) if each.is_serving]
        leader = max(serving, key=lambda each: each.raft.term, default=None)
        samples = [*self._of_nodes(), *self._of_process()]
        if leader is not None:
            samples += plane_samples(leader.plane, self._host.driver.now + leader.clock.ahead)
        return Reading(tuple(samples), 0 if leader is None else leader.raft.term)

    def _forget(self) -> None:
        """Count what the trace is about to forget; an error here must not reach whoever appends to it."""
        try:
            self.catch_up()
        except Exception:
            _log.exception("the metrics missed part of what happened")

    def _machines(self, kind: type[_M]) -> list[_M]:
        return [seat.machine for seat in self._host.hosted.values() if isinstance(seat.machine, kind)]

    def _of_nodes(self) -> Iterator[Sample]:
        for master in self._machines(Master):
            yield from master_samples(master)
        for worker in self._machines(Worker):
            yield from worker_samples(worker)
        roles = {node: role for node, role in self._roles().items() if node in self._host.hosted}
        for node, role in roles.items():
            yield Sample("node_up", (node, role), float(self._host.state(node) == "up"))
        with self._guard:
            for node in roles.keys() - self._named:
                self._counts.expect(node, roles[node])
            if self._machines(AgentMachine):
                self._counts.expect(self._rest, "agent")
            self._named = set(roles)
            self._counts.fold(self._named, self._rest)
            yield from self._counts.samples()

    def _of_process(self) -> Iterator[Sample]:
        here, locks = (self._rest,), self._locks
        if self._rest not in self._named:
            yield from agent_samples(self._machines(AgentMachine), self._rest)
        if self._refused is not None:
            refused = {each.reason: each.count for each in self._refused()}
            for reason in map(str, Refused):
                yield Sample("peers_refused_total", (*here, reason), refused.get(reason, 0))
        if self._expires is not None:
            yield Sample("certificate_expiry_timestamp_seconds", here, self._expires())
        if locks is None:
            return
        yield Sample("locks_held", here, locks.held)
        yield Sample("lock_requests_total", (*here, "granted"), locks.granted)
        yield Sample("lock_requests_total", (*here, "refused"), locks.refused)
        yield Sample("locks_lost_total", here, locks.lost)
        yield sample_of("lock_wait_seconds", here, locks.waits)
