"""The backend that runs in virtual time, and the collaborators that record a simulation's script.

Nothing runs concurrently with the caller. Time advances only in `run_for`, `run_to`, `run_until`, `step` and
in calls that wait, such as `run.wait()`. So the same calls in the same order produce the same trace, byte for
byte.
"""

from __future__ import annotations

import contextlib
import math
import sys
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, Final, NoReturn, TypeVar

from agentflow._util.system.forks import free_in_children
from agentflow.agents.bus import Bus
from agentflow.backends.backend import Backend, Callback
from agentflow.backends.custom_nodes import NodeFactory
from agentflow.backends.deployment import Deployment
from agentflow.cluster.commands import Commands
from agentflow.cluster.runs.run import Cancelled, Run, progress_of
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.core.control.commands import ClientCommand
from agentflow.core.nodes.client import Command, Watch
from agentflow.core.nodes.messages import Progress
from agentflow.core.scheduling.tasks import TaskPriority
from agentflow.errors import InvalidConfig, NoSuchTask
from agentflow.execution.submission.repeats import Repeats
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.ids import CLIENT, NodeId, RunId, TaskId
from agentflow.observe.explaining import arrivals
from agentflow.runtime.wait import Waitable
from agentflow.simulation.deferred_replies import DeferredReplies
from agentflow.simulation.lock_handles import SimulatedLocks
from agentflow.simulation.ports import running
from agentflow.simulation.replaying.recording import Recorder, write_command, write_commands, write_retry
from agentflow.simulation.replaying.script import call_of
from agentflow.simulation.spec import VIRTUAL_EPOCH
from agentflow.simulation.world import World

_T = TypeVar("_T")

MAX_WAIT_SECS: Final = 3600.0
"""The default limit, in virtual seconds, on waiting for an agent or a predicate."""

QUIET_SECS: Final = 600.0
"""A run is considered stuck after this long without progress and with no event scheduled."""


class VirtualBackend(Backend):
    """Runs a `World` in virtual time.

    Attributes
    ----------
    world : World
        The simulated state. A rewind replaces it.
    recorder : Recorder
        The journal and script of the calls made so far. A rewind replaces it too.
    turn : RLock
        Held while the world is read or changed, so that a notebook's player and its cells take turns.
    requests_made : int
        The number of manual requests. A rewind does not reset it, or an old handle would show a new reply.
    replies : DeferredReplies
        The replies to the commands that change runs.
    """

    def __init__(self, world: World) -> None:
        self.name = None
        self.began = VIRTUAL_EPOCH
        self.closed = False
        self.locks = SimulatedLocks(self)
        self.world = world
        self.recorder = Recorder()
        self.turn = free_in_children(threading.RLock())
        self.requests_made = 0
        self.replies = DeferredReplies()

    @property
    def deployment(self) -> Deployment:  # noqa: D102
        return self.world.deployment

    @property
    def calls(self) -> CallRunner:  # noqa: D102
        return self.world.runner

    @contextlib.contextmanager
    def recording(self, write: Callable[[], str]) -> Iterator[None]:
        """Hold the `turn` lock, and record the block in the script as the line that `write()` returns."""
        with self.turn, self.recorder.line(write):
            yield

    # --- Advancing time -------------------------------------------------------------------------------------

    def step(self, count: int) -> bool:
        """Process the next events; return whether there were any."""
        with self.turn:
            driver = self.world.driver
            before = driver.steps
            self._run_while_awaiting(math.inf, before + count)
            driver.run_steps(before + count)
            return driver.steps > before

    def run_for(self, seconds: float) -> None:
        """Advance time by a duration."""
        with self.turn:
            self.run_to(self.now + seconds)

    def run_to(self, time: float) -> None:
        """Advance time to an instant, and process all events at that instant."""
        with self.turn:
            self._run_while_awaiting(time, sys.maxsize)
            self.world.driver.go(time, sys.maxsize)
            self.world.driver.now = time
            self._mark_instant_complete()

    def run_until(self, done: Callable[[], Any], limit: float) -> bool:
        """Advance time until `done()` is true, for at most `limit` seconds; return whether it is."""
        with self.turn:
            driver = self.world.driver
            end = driver.now + limit

            def pass_on_first() -> Any:
                self.replies.pass_on(self.world)
                return done()

            is_done = driver.run_until(pass_on_first if self.replies else done, limit)
            if not is_done and driver.now >= end:
                self._mark_instant_complete()
            return is_done

    def _run_while_awaiting(self, end: float, limit: int) -> None:
        """Process events one by one, until time `end` or step `limit`, for as long as a late reply may come."""
        driver = self.world.driver
        while self.replies:
            self.replies.pass_on(self.world)
            if driver.steps >= limit or not driver.go(end, driver.steps + 1):
                return

    def _mark_instant_complete(self) -> None:
        """Record that no event is left at the current time, so that the script can get here with `run_to`."""
        self.recorder.whole = (self.world.driver.steps, self.world.driver.now)

    def wait_for(self, done: Callable[[], bool], timeout: float | None) -> bool:
        """Advance time until `done()` is true, for at most `timeout` or else `MAX_WAIT_SECS`."""
        return bool(done()) or self.run_until(done, MAX_WAIT_SECS if timeout is None else timeout)

    def wait(self, signal: Waitable | None, done: Callable[[], bool], timeout: float | None) -> bool:
        """Advance time until `done()` is true. Without a timeout, give up once nothing can change any more."""
        if timeout is not None:
            return self.wait_for(done, timeout)
        return bool(done()) or self._run_while_progressing(done)

    def _run_while_progressing(self, done: Callable[[], bool]) -> bool:
        # The event queue never runs empty, because heartbeats continue forever. So progress is measured on the tables.
        with self.turn:
            deployment, driver = self.deployment, self.world.driver
            quiet = max(
                QUIET_SECS, 4 * deployment.health.offline_after_secs, 20 * deployment.raft.election_timeout
            )
            was_due = True
            while True:
                before, planned = deployment.plane().footprint, driver.planned
                declined, performed = self.world.locks.declined, len(self.world.outcomes)
                if self.run_until(done, quiet):
                    return True
                plane = deployment.plane()
                # A task that asks in vain for a lock changes the tables and sets deadlines, but that is no progress.
                is_locked_out = self.world.locks.declined > declined and len(self.world.outcomes) == performed
                has_deadline = driver.now < plane.deadline < math.inf and not is_locked_out
                is_due = driver.is_due(planned) or has_deadline
                if (plane.footprint == before or is_locked_out) and not (is_due or was_due):
                    return False
                was_due = is_due  # the effects of an event may take one more round to show

    # --- The rest of the interface --------------------------------------------------------------------------

    @property
    def title(self) -> str:  # noqa: D102
        return "Simulation"

    @property
    def now(self) -> float:  # noqa: D102
        return self.world.driver.now

    @property
    def moves_time(self) -> bool:  # noqa: D102
        return True

    @property
    def is_moving(self) -> bool:  # noqa: D102
        return running.get() is not None

    def clock(self) -> float:  # noqa: D102
        return self.now

    def read(self, fn: Callable[[], _T]) -> _T:  # noqa: D102
        with self.turn:
            return fn()

    def ask(self, node_id: NodeId, request: Any, callback: Callback) -> None:  # noqa: D102
        requests = self.world.requests
        if isinstance(request, Watch):
            # The updates go to whichever simulation owns the world, so that they also arrive during a replay.
            requests.watch(node_id, request)
        elif isinstance(request, Command):
            requests.command(
                node_id,
                request.command,
                request.timeout,
                callback=callback,
                is_small=request.is_small,
                is_resolved=request.is_resolved,
            )
        else:
            requests.ask(node_id, request, callback=callback)

    def arrivals(self) -> dict[str, float]:  # noqa: D102
        return arrivals(self.world.driver.pending())

    def bus(self) -> Bus:  # noqa: D102
        current = running.get()
        if current is not None and current.spec is self.world.spec:
            return current.ensure_bus()  # in a replay, a handler uses the world that it runs in
        return self.world.ensure_bus()

    def default_timeout(self) -> float:
        """Add an election timeout while there is no leader, as at the start of every simulation."""
        return super().default_timeout() + (0 if self.leader() else self.deployment.raft.election_timeout)

    def new_key(self) -> str:  # noqa: D102
        return f"{CLIENT}/{self.world.requests.submissions + 1}"

    def check_executor(self, executor: Any) -> NoReturn:  # noqa: D102
        raise InvalidConfig(
            "a simulation runs tasks itself, in virtual time; leave out executor=", field="executor"
        )

    def add_node(self, node_id: NodeId, make: NodeFactory) -> None:  # noqa: D102
        self.world.spec.system.check_may_add(node_id)
        self.world.spec.guard.inspect_all([*self.world.nodes.values(), make])
        self.world.add_node(node_id, make)


class RecordedCommands(Commands):
    """Writes the commands of key-value clients into the script."""

    _backend: VirtualBackend

    def send(  # noqa: D102
        self,
        client: NodeId,
        command: ClientCommand,
        timeout: float | None = None,
        *,
        on_reply: Callback | None = None,
        tasks: int = 0,
    ) -> Any:
        backend = self._backend
        with backend.recording(lambda: write_command(client, command, timeout)):
            deferred = on_reply and backend.replies.defer(backend.world, on_reply)
            try:
                return super().send(client, command, timeout, on_reply=deferred, tasks=tasks)
            finally:
                backend.replies.pass_on(backend.world)

    def send_many(  # noqa: D102
        self, client: NodeId, commands: Sequence[ClientCommand], sizes: Sequence[int], timeout: float | None
    ) -> list[Any]:
        with self._backend.recording(lambda: write_commands(client, commands, sizes, timeout)):
            return super().send_many(client, commands, sizes, timeout)


class VirtualRunManager(RunManager):
    """Writes changes to runs into the script, and carries the runs over a rewind or into a branch."""

    backend: VirtualBackend
    is_traced = False

    def submit_map(  # noqa: D102
        self,
        fn: Callable[..., Any],
        columns: Sequence[Sequence[Any]],
        options: dict[str, Any],
        key: str | None,
        repeats: Repeats,
        first_item: int,
    ) -> Run:
        given = options if key is None else {**options, "idempotency_key": key}
        with self.backend.recording(lambda: call_of("map", fn, *columns, **given)):
            return super().submit_map(fn, columns, options, key, repeats, first_item)

    def cancel(self, run: RunId) -> Cancelled:  # noqa: D102
        with self.backend.recording(lambda: call_of("cancel", run)):
            return super().cancel(run)

    def reprioritize(self, run: RunId, priority: TaskPriority, tasks: tuple[TaskId, ...] | None) -> int:  # noqa: D102
        with self.backend.recording(lambda: call_of("reprioritize", run, priority.name.lower(), tasks=tasks)):
            return super().reprioritize(run, priority, tasks)

    def retry(self, run: Run, tasks: tuple[TaskId, ...], everything: bool) -> int:  # noqa: D102
        with self.backend.recording(lambda: write_retry(run, tasks, everything)):
            return super().retry(run, tasks, everything)

    def forget(self, run: RunId) -> None:  # noqa: D102
        with self.backend.recording(lambda: call_of("forget", run)):
            super().forget(run)

    def update(self, run_id: RunId, message: Any) -> None:
        """Pass an update to a run, if it is known."""
        run = self.registry.progress(run_id)
        if run is not None:
            run.update(message)

    def replay_updates(self) -> None:
        """Pass the runs all updates in the trace."""
        if self.registry:
            for record in self.backend.world.trace:
                if record.kind == "answer" and isinstance(record.payload, Progress):
                    self.update(record.payload.run, record.payload)

    def copy_runs(self, origin: VirtualRunManager, run_ids: Collection[RunId]) -> None:
        """Create new handles, without any updates, for some runs of another simulation."""
        for run in map(progress_of, origin.registry.values()):
            if run.id in run_ids:
                self.registry[run.id] = Run(run.id, run.flow, run.submitted, run.key, self, run.ends)

    def reset_runs(self, kept: Collection[RunId]) -> None:
        """Clear the updates of all runs for a rewind. Those that are not `kept` had not been submitted yet."""
        for run in map(progress_of, list(self.registry.values())):
            run.reset()
            if run.id not in kept:
                del self.registry[run.id]
                run.update(
                    NoSuchTask(f"the simulation was rewound to before {run.id} was submitted", task=run.id)
                )
                # A later run will get the same id, and this handle must not show that run.
                run.id = f"{run.id} (undone by rewind)"
