"""The runs of a cluster that several programs share, and whose object store can lose files.

The local copy of the masters' tables may be behind the leader. So a run is reported as missing only after a round trip to
the leader.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Collection, Mapping
from itertools import takewhile
from typing import Final

import msgspec

from agentflow._util.text import plural
from agentflow.cluster.commands import Commands
from agentflow.cluster.freeing.pruning import Pruner
from agentflow.cluster.freeing.retention import Retention
from agentflow.cluster.runs.run import Run, progress_of
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.commands import SubmitRun, Tick
from agentflow.core.control.runs import RunState
from agentflow.core.nodes.messages import sendable
from agentflow.core.scheduling import MapHandle, Workflow
from agentflow.core.task_ids import ParsedId, item_id
from agentflow.errors import AgentflowError, NoSuchTask, ObjectLost, Unpicklable
from agentflow.execution.submission.compile import CallTable, task_id_of
from agentflow.execution.submission.stored_flow import unpack_flow
from agentflow.execution.worker.slot_lending import order_here
from agentflow.ids import AttemptId, RunId, TaskId, in_order
from agentflow.introspection.cells import program_path
from agentflow.objects import ObjectStore
from agentflow.observe.tables.rows import Source
from agentflow.remote.backend import RemoteBackend
from agentflow.remote.homes.home_clients import AttachedRuns
from agentflow.runtime.wait import wait_until

_log = logging.getLogger("agentflow")

FIRST_UPDATE_SECS: Final = 2.0
"""How long attaching or listing runs waits for the states of their tasks."""


class SharedRunManager(RunManager):
    """A run manager that also finds the runs of other programs, and recomputes lost values.

    It has the threads of `RunManager`: a caller unpickles a foreign run, and the loop registers it.
    """

    backend: RemoteBackend
    retention: Retention

    def __init__(
        self, cluster: Source, backend: RemoteBackend, commands: Commands, keep_bytes: int, keep_runs: int
    ) -> None:
        stored, home = backend.site.keep_bytes, backend.site.home
        attached = None if home is None else AttachedRuns(home, backend.process)
        retention = Retention(backend, keep_bytes if stored is None else stored, keep_runs, attached)
        super().__init__(cluster, backend, commands, retention)
        self._discarded: set[AttemptId] = set()
        self._program = sendable(program_path())
        backend.on_gone = self.abandon_all

    def _finalize(self, command: SubmitRun, tick: Tick | None) -> SubmitRun:
        return super()._finalize(msgspec.structs.replace(command, program=self._program_here()), tick)

    def _program_here(self) -> str:
        """Return the program for which the caller works: in a task of this cluster, that of the task's run."""
        backend = self.backend
        if (order := order_here(backend.calls)) is None:
            return self._program
        self._sync_with_leader()
        run = backend.read(lambda: backend.plane().runs.get(order.run))
        return self._program if run is None else run.program

    # --- The runs of other programs -------------------------------------------------------------------------

    def attach(self, run_id: RunId) -> Run:
        """Return the run with this id. Raises `NoQuorum` if it is unknown here and there is no leader to ask."""
        if not self.backend.closed:
            if (known := self.registry.get(run_id)) is not None:
                self._follow_if_retried(known)
            else:
                self._load(run_id)
                if run_id not in self.registry:
                    self._sync_with_leader()
                    self._load(run_id)
        run = super().attach(run_id)
        self._publish_attached()
        self._await_updates([progress_of(run)])
        return run

    def _known_ids(self) -> list[RunId]:
        backend = self.backend
        # The registry has only those runs of other programs that were asked for.
        others = [] if backend.closed else backend.read(lambda: list(backend.plane().runs))
        return sorted({*self.registry, *others}, key=in_order)

    def all(self) -> dict[RunId, Run]:
        """Return all runs that the masters know, by id."""
        backend = self.backend
        if not backend.closed:
            new = backend.read(lambda: [name for name in backend.plane().runs if name not in self.registry])
            if new:
                self._load(*new)
                self._await_updates([run for run in map(self.registry.progress, new) if run is not None])
        runs = super().all()
        self._publish_attached()
        return runs

    def _publish_attached(self) -> None:
        if not self.backend.closed:
            self.backend.driver.call(self.retention.publish_attached)

    def count(self) -> int:  # noqa: D102
        return super().count() if self.backend.closed else len({*self.registry, *self.backend.plane().runs})

    def prune(self) -> None:  # noqa: D102
        backend = self.backend
        if backend.driver.is_on_loop or backend.site.keep_bytes is None or backend.leader() is None:
            return
        try:
            Pruner(backend).enforce(backend.site.keep_bytes, self.retention.max_runs, self.registry.is_held)
        except (AgentflowError, OSError) as error:  # it must not keep the home from being opened or closed
            _log.warning("%s may exceed its keep_bytes until it is opened again: %s", backend.called, error)

    def _load(self, *run_ids: RunId) -> None:
        backend = self.backend
        states = backend.read(lambda: list(map(backend.plane().runs.get, run_ids)))
        runs = [
            read_run(backend.calls.objects, state, self)
            for state in states
            if state and state.id not in self.registry
        ]
        backend.driver.call(self._register_foreign, runs)

    def _register_foreign(self, runs: list[Run]) -> None:
        for run in runs:
            if run.id not in self.registry:  # another thread may have loaded or submitted it meanwhile
                self.retention.exempt(run.id)
                self.register(run)

    def _await_updates(self, runs: list[RunProgress]) -> None:
        """Wait until newly followed runs have caught up with the masters' tables."""
        backend = self.backend
        if backend.closed or backend.driver.is_on_loop:
            return

        def read_versions() -> list[tuple[RunProgress, float]]:
            states = ((run, backend.plane().runs.get(run.id)) for run in runs if not run.done)
            return [
                (run, math.inf if state.done else len(state.changes))
                for run, state in states
                if state is not None
            ]

        due = backend.read(read_versions)
        wait_until(
            None, lambda: all(run.done or run.version >= version for run, version in due), FIRST_UPDATE_SECS
        )

    def _follow_if_retried(self, run: Run) -> None:
        """Follow a finished run again if another program has retried it."""

        def resume() -> None:
            if (state := self.backend.plane().runs.get(run.id)) is not None:
                self._resume(run.id, len(state.changes))

        if progress_of(run).done:
            self.backend.read(resume)

    def why_no_retry(self, run: RunId) -> str:  # noqa: D102
        backend = self.backend
        if (why := backend.why_superseded() or super().why_no_retry(run)) or backend.closed:
            return why
        leader, state = backend.read(lambda: (backend.deployment.leader(), backend.plane().runs.get(run)))
        if state is None:
            return "" if leader is None else "another program has released the run; submit the workflow again"
        if not self._has_calls(state.payload):
            return "the run's functions and arguments are no longer in the store; submit the workflow again"
        return ""

    def check_can_run_again(self, run: RunProgress) -> None:  # noqa: D102
        super().check_can_run_again(run)
        backend = self.backend
        if not backend.closed and backend.read(
            lambda: backend.deployment.leader() and not self._is_in_tables(run.id)
        ):
            self._sync_with_leader()
            if not backend.read(lambda: self._is_in_tables(run.id)):
                raise NoSuchTask(
                    f"{run.id} was released by another program; submit the work again", task=run.id
                )

    # --- Lost files -----------------------------------------------------------------------------------------

    def _are_calls_stale(self, key: str) -> bool:
        # A power cut can tear a write, or undo a deletion and leave calls that belong to no run.
        backend = self.backend

        def has_run() -> bool:
            return backend.read(lambda: key in backend.plane().run_of_key)

        if not has_run():
            self._sync_with_leader()
            if not has_run():
                return True
        return not backend.calls.objects.is_intact(("payload", key))

    def discard(self, attempt: AttemptId) -> None:  # noqa: D102
        self._discarded.add(attempt)
        super().discard(attempt)

    def recompute(self, run: RunProgress, values: Mapping[TaskId, AttemptId]) -> Collection[TaskId]:
        """Recompute those values that the store has lost, and return their tasks.

        Values that this program deleted are not recomputed, and none are if the caller cannot wait for the masters.

        Raises
        ------
        ObjectLost
            If the run's functions and arguments are lost too.
        """
        backend = self.backend
        if backend.closed or backend.driver.is_on_loop or run.id not in self.registry:
            return ()
        objects = backend.calls.objects
        lost = {
            task: attempt
            for task, attempt in values.items()
            if attempt not in self._discarded
            and not self.is_freed(run.id, attempt)
            and (not objects.is_intact(("value", attempt)) or self._is_lost(attempt))
        }
        if not lost:
            return ()
        if not objects.is_intact(("payload", run.key)):
            if not backend.read(lambda: self._is_in_tables(run.id)):
                return ()  # another program has released it
            raise ObjectLost(
                "cannot be computed again: the run's functions and arguments are gone too; submit the work again"
            )
        try:
            count = self._run_again(run, lost)
        except NoSuchTask:
            return ()
        if count and self._unreadable.isdisjoint(lost.values()):
            fact = "%s has lost %s, as after a power cut; computing again, beginning with %r"
            _log.warning(fact, run.id, plural(count, "result"), next(iter(lost)))
        return lost


def read_run(objects: ObjectStore, state: RunState, manager: RunManager) -> Run:
    """Rebuild another program's run from the masters' tables and the stored workflow. It is not registered yet.

    If the workflow is gone or cannot be unpickled here, the run has no functions, but its states and results can be read.
    """
    try:
        table: CallTable = objects.get(("payload", state.payload))
        if not isinstance(table.about, bytes):
            return _run_without_calls(state, manager)
        flow, marks = unpack_flow(table.about, table.call_of, manager.cluster)
    except (ObjectLost, Unpicklable):
        return _run_without_calls(state, manager)
    run = Run(state.id, flow, tuple(table.position), state.key, manager, tuple(table.ends))
    run.marks = marks
    progress_of(run).cache_hits = None if table.cache is None else {}
    return run


def _run_without_calls(state: RunState, manager: RunManager) -> Run:
    # Tasks that were added during the run come last, and arrive with its updates.
    ids = state.ids[: min([len(state.ids), *state.item_of, *(first for first, _, _ in state.within)])]
    dependencies = [
        [ids[need] for need in needs if need < len(ids)] for needs in state.dependencies[: len(ids)]
    ]
    flow = Workflow(state.name, zip(ids, dependencies, strict=True))
    flow.origin = state.origin
    # The masters know a map only by the ids of its tasks: `name[0]`, `name[1]` and so on.
    for name in [task.stem for task in map(ParsedId, ids) if task.is_item_at(0)]:
        if name is not None and name not in flow:
            items = takewhile(flow.__contains__, (item_id(name, index) for index in range(len(ids))))
            flow.maps[name] = MapHandle(flow, name, list(items))
    return Run(state.id, flow, tuple(ids), state.key, manager, tuple(map(task_id_of, flow.ends())))
