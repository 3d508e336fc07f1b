"""How an order becomes work on a worker's runner.

Law: every order that was launched comes back as one completion, whatever fails on the way; and a worker's
life ends with its runner, so that what a dead worker's threads still do is kept by nobody.
"""

from __future__ import annotations

import functools
import logging
import threading
from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from agentflow.core.control.commands import Completion
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.worker import Wait
from agentflow.errors import LockHeld
from agentflow.execution.call_runner import CallRunner
from agentflow.execution.locks import ClusterLocks
from agentflow.execution.worker_runner import WorkerRunner
from agentflow.executors import Runner
from agentflow.ids import AttemptId, NodeId, RunId
from agentflow.runtime.ports import ReportEnds

_log = logging.getLogger("agentflow")

_NO_LIFE: tuple[int, WorkerRunner | None] = (0, None)

__all__ = ["Activity", "Guests", "RunnerLauncher"]


class Activity(NamedTuple):
    """What the attempts of a launcher wait for; see the properties of `RunnerLauncher`."""

    asking: dict[AttemptId, tuple[str, ...]] = {}  # noqa: RUF012
    overdue: dict[AttemptId, str] = {}  # noqa: RUF012
    waits: dict[AttemptId, tuple[RunId, bool]] = {}  # noqa: RUF012


class Guests(Protocol):
    """Other processes, which run the orders whose modules this one cannot import."""

    def launch(
        self,
        node_id: NodeId,
        incarnation: int,
        attempt: AttemptId,
        work: Order | Sequence[Order],
        done: ReportEnds,
        *,
        is_idle: Callable[[], bool],
    ) -> bool:
        """Take the work, or return False; `is_idle` tells whether this process runs no task."""
        ...

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> bool:
        """Abandon an attempt, or return False if it was not taken."""
        ...

    def activities(self) -> list[Activity]:
        """Return what the attempts of each process wait for."""
        ...

    def close(self, timeout_secs: float) -> None:
        """End the processes."""
        ...


class RunnerLauncher:
    """Gives each life of a worker a runner of its own.

    Parameters
    ----------
    bench : CallRunner
        Turns orders into calls.
    make : callable
        `make(worker id)` gives a runner, and whether it ends with that life of the worker.
    locks : ClusterLocks, optional
        Where the locks are that tasks declare.
    tell : callable, optional
        `tell(worker id, wait)` tells a worker which attempt waits for a run; without it no place is lent.
    guests : Guests, optional
        They are offered every order first.
    """

    def __init__(
        self,
        bench: CallRunner,
        make: Callable[[NodeId], tuple[Runner, bool]],
        locks: ClusterLocks | None = None,
        tell: Callable[[NodeId, Wait], None] | None = None,
        guests: Guests | None = None,
    ) -> None:
        self._tell = tell
        self._guests = guests
        self._bench = bench
        self._make = make
        self.locks = locks
        self._lives: dict[NodeId, tuple[int, WorkerRunner]] = {}
        self._retired: list[tuple[threading.Thread, WorkerRunner]] = []
        self._overdue: dict[AttemptId, tuple[NodeId, str]] = {}
        self.is_closing = False
        """Set before everything stops: what is abandoned from then on needs no substitute."""

    @property
    def overdue(self) -> dict[AttemptId, str]:
        """Attempts that were given up and still run, in words: a thread cannot be stopped from outside."""
        return {attempt: said for attempt, (_, said) in list(self._overdue.items())}

    def overdue_of(self, run: RunId) -> list[str]:
        """Tasks of one run that were given up and still run."""
        return [said for _, said in list(self._overdue.values()) if f" of {run} (" in said]

    @property
    def troubles(self) -> dict[NodeId, str]:
        """Workers whose executors cannot work at the moment, and why."""
        runners = {node: life.runner for node, (_, life) in list(self._lives.items())}
        return {node: said for node, runner in runners.items() if (said := getattr(runner, "trouble", ""))}

    @property
    def asking(self) -> dict[AttemptId, tuple[str, ...]]:
        """Attempts that have not begun because their worker asks for their locks, with these."""
        lives = [life for _, life in list(self._lives.values())]
        works = [each for life in lives for each in list(life.locked.values()) if not each.has_begun]
        return {each.order.attempt: each.order.locks for each in works}

    @property
    def waits(self) -> dict[AttemptId, tuple[RunId, bool]]:
        """Attempts whose functions wait for runs, with these, and whether their slots are lent meanwhile."""
        lives = [life for _, life in list(self._lives.values())]
        return {
            attempt: (runs[0], life.lends)
            for life in lives
            for attempt, runs in list(life.waits.items())
            if runs
        }

    @property
    def queued(self) -> set[AttemptId]:
        """Attempts that a pool of threads has and has not begun."""
        lives = [life for _, life in list(self._lives.values()) if life.in_threads]
        return {attempt for life in lives for attempt in list(life.orders) if attempt not in life.begun}

    def activity(self) -> Activity:
        """Return what the attempts wait for, with those that guests run."""
        found = Activity(self.asking, self.overdue, self.waits)
        for each in self._guests.activities() if self._guests else ():
            found = Activity(
                found.asking | each.asking, found.overdue | each.overdue, found.waits | each.waits
            )
        return found

    def _is_idle(self) -> bool:
        return all(life.is_idle for _, life in self._lives.values())

    def launch(
        self,
        node_id: NodeId,
        incarnation: int,
        attempt: AttemptId,
        work: Order | Sequence[Order],
        done: ReportEnds,
    ) -> None:
        """Start an order, or those of a batch, on its worker's runner."""
        if self._guests and self._guests.launch(
            node_id, incarnation, attempt, work, done, is_idle=self._is_idle
        ):
            return
        born, life = self._lives.get(node_id, _NO_LIFE)
        if life is None or born != incarnation:
            life = self._begin(node_id, incarnation, done)
        life.start(work)

    def _ended(self, done: ReportEnds, ends: Sequence[tuple[AttemptId, Completion | LockHeld]]) -> None:
        if self._overdue:
            for attempt, _ in ends:
                self._overdue.pop(attempt, None)
        done(ends)

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Take an attempt out of its runner's queue, or want its result no more."""
        if self._guests and self._guests.abandon(node_id, incarnation, attempt):
            return
        born, life = self._lives.get(node_id, (0, None))
        if self.is_closing or life is None or born != incarnation:
            return
        order = life.orders.get(attempt)
        if order is None:
            return
        # Noted first: the work may end, and take the note away, while this goes on.
        self._overdue[attempt] = (node_id, f"{order.id!r} of {order.run} (try {order.number} on {node_id})")
        left = life.abandon(attempt)
        if left is None:
            self._overdue.pop(attempt, None)
        else:
            fact = "%r of %s was given up but still runs in %s; other work gets its slot. cluster.diagnose() names all such"
            # A cancelled map would say it for every slot, and a slow server for every address.
            level = logging.WARNING if len(self.overdue_of(order.run)) == 1 else logging.DEBUG
            _log.log(level, fact, order.id, order.run, left, extra={"node": node_id, "attempt": attempt})

    def _begin(self, node_id: NodeId, incarnation: int, done: ReportEnds) -> WorkerRunner:
        self.retire(node_id)
        ended = functools.partial(self._ended, done)
        tell = None if self._tell is None else functools.partial(self._tell, node_id)
        life = WorkerRunner(
            *self._make(node_id), self._bench, worker=node_id, done=ended, locks=self.locks, tell=tell
        )
        self._lives[node_id] = (incarnation, life)
        return life

    def retire(self, node_id: NodeId) -> None:
        """End the life of a worker that is gone, without waiting for what it still does."""
        _, life = self._lives.pop(node_id, (0, None))
        if life is None:
            return
        for attempt in [each for each, (node, _) in list(self._overdue.items()) if node == node_id]:
            self._overdue.pop(attempt, None)
        life.forsake()
        # Ending processes takes a while, and the caller may be the loop.
        thread = threading.Thread(
            target=life.end, args=(0.0,), name=f"agentflow-retire-{node_id}", daemon=True
        )
        thread.start()
        self._retired.append((thread, life))

    def close(self, timeout_secs: float) -> list[str]:
        """End every runner; give the names of work that still runs."""
        if self._guests:
            self._guests.close(timeout_secs)
        for thread, _ in self._retired:
            thread.join(timeout_secs + 5.0)
        lives = [*(life for _, life in self._retired), *(life for _, life in self._lives.values())]
        self._lives, self._retired = {}, []
        left: list[str] = []

        def end(life: WorkerRunner) -> None:
            left.extend(life.end(timeout_secs))

        # Side by side, so that all of them together get the time once.
        threads = [threading.Thread(target=end, args=(life,), daemon=True) for life in lives[1:]]
        for thread, life in zip(threads, lives[1:], strict=True):
            try:
                thread.start()
            except RuntimeError:  # the interpreter is ending and takes no new threads
                left += life.end(0.1)
        for life in lives[:1]:
            end(life)
        for thread in threads:
            if thread.ident is not None:
                thread.join()
        return left
