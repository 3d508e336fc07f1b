"""The host, driver, deployment and task runner of a simulated world.

The first three record calls from outside in the journal.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import math
from collections.abc import Callable, Sequence
from typing import Any, cast

from agentflow.backends.deployment import Deployment
from agentflow.core.control.commands import Completion, Ended
from agentflow.core.machine import Machine
from agentflow.core.nodes.messages import Order
from agentflow.errors import InvariantViolated
from agentflow.execution.task_context.current_task import CurrentTask, enter
from agentflow.execution.worker.batch_run import BatchRun, time_limit_secs
from agentflow.execution.worker.call_arguments import HeldInputs
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.executors import perform
from agentflow.executors.base import CallOutcome
from agentflow.executors.timeouts import CallTimedOut
from agentflow.ids import AttemptId, NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.hosted_node import HostedNode
from agentflow.runtime.ports import Disk
from agentflow.runtime.virtual import BatchOutcome, VirtualDriver
from agentflow.simulation.locks import VirtualLocks
from agentflow.simulation.ports import WorldPort, running
from agentflow.simulation.replaying.journal import Journal, noted
from agentflow.storage.faulty import FaultyDisk

CHECK_EVERY_STEPS = 64
"""The number of steps between two checks of a run that is checked as it proceeds."""


def starting_first(act: Callable[..., None]) -> Callable[..., None]:
    """Decorate a fault so that it first starts a node that is waiting to start: only a running node can fail."""

    @functools.wraps(act)
    def done(self: SimulatedHost, node_id: NodeId, *args: Any, **kwargs: Any) -> None:
        world = cast("SimulatedDriver", self.driver).world
        if node_id in world.unstarted:
            world.start_nodes()
        world.edits.run("world", lambda: act(self, node_id, *args, **kwargs))  # it may call `on_crash`

    return done


class SimulatedHost(Host):
    """A host that records calls from outside in the journal.

    Attributes
    ----------
    latest : dict
        The machine that each node started last. Properties read it after a crash.
    writing : dict
        The number of each node's latest write, until it is durable.
    lost_write : str
        The last node that has restarted although its latest write was not durable, or "".
    """

    journal: Journal
    observer = None  # simulated events are not logged

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.latest: dict[NodeId, Machine | None] = {}
        self.writing: dict[NodeId, int] = {}
        self.lost_write = ""

    def loaded(self, node_id: NodeId, incarnation: int, stored: Any) -> None:
        """Start a node's machine, and remember it."""
        if self.writing.pop(node_id, None) is not None:
            self.lost_write = node_id
        super().loaded(node_id, incarnation, stored)
        if node_id in self.hosted:
            self.latest[node_id] = self.machine(node_id)

    def saved(self, node_id: NodeId, incarnation: int, number: int, reason: str = "") -> None:
        """Report the end of a write."""
        if not reason and self.writing.get(node_id) == number:
            del self.writing[node_id]
        super().saved(node_id, incarnation, number, reason)

    crash = noted("host")(starting_first(Host.crash))
    restart = noted("host")(starting_first(Host.restart))
    pause = noted("host")(starting_first(Host.pause))
    resume = noted("host")(Host.resume)
    skew = noted("host")(Host.skew)
    record_network = noted("host")(Host.record_network)

    @noted("host")
    def remove(self, node_id: NodeId) -> None:
        """Remove a node, whose callbacks may run as it stops."""
        cast("SimulatedDriver", self.driver).world.edits.run("world", super().remove, node_id)


def lose_unsynced_writes(seat: HostedNode) -> None:
    """Discard the unsynced writes on the disk of a node that went down."""
    if isinstance(seat.disk, FaultyDisk):
        seat.disk.crash()


class SimulatedDriver(VirtualDriver):
    """A driver that records calls from outside in the journal, and runs the checkers between events."""

    journal: Journal
    world: WorldPort
    _acts = 0

    slow_disk = noted("driver")(VirtualDriver.slow_disk)
    hold = noted("driver")(VirtualDriver.hold)
    release = noted("driver")(VirtualDriver.release)

    def save(self, node_id: NodeId, incarnation: int, number: int, disk: Disk, write: Any) -> None:
        """Start a write."""
        cast("SimulatedHost", self.host).writing[node_id] = number
        super().save(node_id, incarnation, number, disk, write)

    def run_until(self, predicate: Callable[[], Any], limit: float = math.inf) -> bool:
        """Process events until `predicate()` is true, for at most `limit` seconds."""
        return self.world.edits.run("run_until", super().run_until, predicate, limit)

    def _run(self, end: float, limit: int = 1 << 62) -> bool:
        return self.world.edits.run("world", self._run_checked, end, limit)

    def _run_checked(self, end: float, limit: int) -> bool:
        journal = self.journal
        if not journal.quiet:
            journal.record_network()
        if self.world.unstarted and self.steps < limit:
            self.world.start_nodes()
        acts = max(len(journal.acts), self.world.acted)
        if acts != self._acts:
            self._acts, self.last_input = acts, self.host.trace.next
        is_first = not journal.quiet
        journal.quiet += 1
        outside = running.set(self.world)
        sim, watch = self.world.sim, self.world.watch
        is_judged = sim is not None and sim.judged
        try:
            if not is_judged and watch is None:
                return super()._run(end, limit)
            before = self.steps
            if watch is not None:
                watch()  # the user's actions since the last event may have produced a new state
            while True:
                stop = min(limit, self.steps + (CHECK_EVERY_STEPS if watch is None else 1))
                super()._run(end, stop)
                if watch is not None:
                    watch()
                if sim is not None and is_judged:
                    sim.judge_on()
                if self.steps < stop or stop == limit:
                    return self.steps > before
        except InvariantViolated:
            raise
        except AssertionError as error:
            # An assertion that fails during a replay was already reported in the original run.
            if sim is not None and is_first:
                sim.accuse(error)
            raise
        finally:
            running.reset(outside)
            journal.quiet -= 1
            journal.accept_network()

    def go(self, end: float, limit: int) -> bool:
        """Process events until time `end`, or until the step count reaches `limit`."""
        return self._run(end, limit)


class SimulatedDeployment(Deployment):
    """A deployment that records membership changes from outside in the journal."""

    journal: Journal
    calls_at_once = True

    add_master = noted("deployment")(Deployment.add_master)
    remove_master = noted("deployment")(Deployment.remove_master)
    stop_waiting = noted("deployment")(Deployment.stop_waiting)
    add_worker = noted("deployment")(Deployment.add_worker)
    remove_worker = noted("deployment")(Deployment.remove_worker)
    add_client = noted("deployment")(Deployment.add_client)
    remake = noted("deployment")(Deployment.remake)
    transfer = noted("deployment")(Deployment.transfer)


class VirtualTasks:
    """Runs tasks for a virtual driver, on its thread, at the end of their virtual duration.

    A task takes its estimated duration. One that only sleeps takes as long as it would sleep, and no real time.

    Parameters
    ----------
    runner : CallRunner
        Converts task assignments to calls.
    driver : VirtualDriver
        The driver that advances time.
    locks : VirtualLocks
        Has the leases of the tasks.
    """

    def __init__(self, runner: CallRunner, driver: VirtualDriver, locks: VirtualLocks) -> None:
        self._locks = locks
        self._runner = runner
        self._driver = driver

    def duration_of(self, work: Order | Sequence[Order]) -> float:
        """Return the virtual seconds until a task ends or times out, or until a batch ends or is cut short."""
        if not isinstance(work, Order):
            return min(sum(map(self.duration_of, work)), time_limit_secs(work))
        slept = self._runner.sleeps(work)
        secs = work.duration if slept is None else slept
        return secs if work.timeout is None else min(secs, work.timeout)

    def perform(
        self, node_id: NodeId, attempt: AttemptId, work: Order | Sequence[Order]
    ) -> Completion | BatchOutcome:
        """Run a task or a batch whose virtual duration has elapsed."""
        now = self._driver.now
        if isinstance(work, Order):
            return self._runner.complete(
                work, self._outcome(node_id, work, None, now - self.duration_of(work), now)
            )
        return self._perform_batch(node_id, work)

    def _perform_batch(self, node_id: NodeId, orders: Sequence[Order]) -> BatchOutcome:
        """Run a whole batch now. If it is cut short, the task that was running reports its end separately, later."""
        now = self._driver.now
        began = clock = now - self.duration_of(orders)
        parts: list[tuple[float, list[Ended]]] = []

        def perform_one(at: int, given: HeldInputs | None) -> CallOutcome:
            nonlocal clock
            order = orders[at]
            started, clock = clock, clock + self.duration_of(order)
            if clock > began + time_limit_secs(orders):
                batch.cut()
            return self._outcome(node_id, order, given, started, clock)

        def finish(order: Order, outcome: CallOutcome) -> tuple[Ended, bool]:
            completion = self._runner.complete(order, outcome)
            return completion, completion.has_value

        batch = BatchRun(
            orders,
            finish,
            self._runner.give_back,
            lambda ends: parts.append((0.0, ends)),
            self._runner.max_result_bytes,
        )
        rest = batch.run(perform_one)
        parts.append((max(clock - now, 0.0), rest))
        return BatchOutcome(
            tuple((delay, tuple((each.attempt, each) for each in ends)) for delay, ends in parts if ends)
        )

    def _outcome(
        self, node_id: NodeId, order: Order, given: HeldInputs | None, started: float, finished: float
    ) -> CallOutcome:
        if order.timeout is not None and self.duration_of(order) >= order.timeout:
            return CallOutcome(None, CallTimedOut(), started, finished)
        # The real duration does not follow from the seed, so only the result is kept.
        call = functools.partial(contextvars.copy_context().run, self._perform, node_id, order, given)
        table = self._runner.table_in_memory(order)
        with (
            self._runner.cache.hooks(order, table) if table and table.uses_cache else contextlib.nullcontext()
        ):
            done = perform(call, clock=lambda: self._driver.now)
        return CallOutcome(done.value, done.error, started, finished)

    def _perform(self, node_id: NodeId, order: Order, given: HeldInputs | None) -> Any:
        locked = CurrentTask(order, node_id, self._locks.held_by(order.attempt)) if order.locks else None
        enter(order, node_id, locked=locked)
        return None if self._runner.sleeps(order) is not None else self._runner.perform(order, given)
