"""What carries out tasks in the process of a live cluster: its executors, and the locks that tasks and people hold.

Law: an executor that cannot work is refused before a task needs it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from typing import TYPE_CHECKING, Any

import msgspec

from agentflow.cluster.release_runs import Remembering
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.worker import Worker
from agentflow.errors import AgentflowError
from agentflow.execution.current_task import CurrentTask, InTask, current_task
from agentflow.execution.launcher import RunnerLauncher
from agentflow.execution.locks import ClusterLocks
from agentflow.executors import Runner, runner_for
from agentflow.ids import CLIENT, NodeId, RunId
from agentflow.objects import DividedStore
from agentflow.observe.explaining import ClusterSnapshot

if TYPE_CHECKING:
    from agentflow.locks import BlockingLock, LockInfo

__all__ = ["WorkHere"]


class WorkHere(Remembering):
    """The part of `Cluster` that knows how tasks are carried out."""

    _launcher: RunnerLauncher
    _locks: ClusterLocks

    def _check_executor(self, executor: Any) -> None:
        """Refuse an executor that cannot work now, rather than at the first task."""
        if isinstance(executor, str) or not (callable(executor) or isinstance(executor, Runner)):
            runner_for(executor, name="check", slots=1).close(0.0)

    def _make_runner(self, worker_id: NodeId) -> tuple[Runner, bool]:
        spec = self._deployment.worker_specs[worker_id]
        executor = self._deployment.executor_of(spec)
        runner = runner_for(
            executor,
            name=worker_id,
            slots=spec.max_tasks,
            clock=lambda: self._driver.now,
            processes=self._deployment.process_count(),
        )
        return runner, runner is not executor

    def _retire(self, node_id: NodeId) -> None:
        self._launcher.retire(node_id)

    def _scene(self) -> ClusterSnapshot:
        scene = super()._scene()
        if self._closed:
            return scene
        return msgspec.structs.replace(
            scene,
            speed=self._driver.speed,
            threads=self._in_threads(),
            asking=self._launcher.asking,
            overdue=self._launcher.overdue,
            troubles=self._launcher.troubles,
            queued=self._launcher.queued,
            waits=self._launcher.waits,
            unchecked=(
                *(["the store of values"] if isinstance(self._bench.objects, DividedStore) else []),
                *(["the database of locks"] if self._locks.is_external else []),
            ),
        )

    def _leases(self, locks: Collection[str]) -> dict[str, LockInfo]:
        if self._closed:
            return {}
        with contextlib.suppress(AgentflowError):  # what the database cannot tell is left out
            return {row.key: row for row in self._locks.rows() if row.key in locks}
        return {}

    def _in_threads(self) -> frozenset[NodeId]:
        """The workers whose tasks run in threads of this process."""
        specs = self._deployment.worker_specs.items()
        using = ((worker, self._deployment.executor_of(spec)) for worker, spec in specs)
        return frozenset(
            worker for worker, each in using if each == "threads" or isinstance(each, ThreadPoolExecutor)
        )

    def _overdue_of(self, run: RunId) -> list[str]:
        # The workers are told while the answer is on its way here.
        self.wait(None, lambda: not self.read(lambda: self._is_run_by_workers(run)), 2.0)
        return self._launcher.overdue_of(run)

    def _is_run_by_workers(self, run: RunId) -> bool:
        machines = map(self._deployment.host.machine, self._deployment.worker_specs)
        up = [machine for machine in machines if isinstance(machine, Worker)]
        return any(order.run == run for worker in up for order in worker.running.values())

    # --- locks --------------------------------------------------------------------------------------------

    def _hold(self, key: str, metadata: Any, **settings: Any) -> BlockingLock:
        task = current_task()
        return self._locks.hold(CLIENT if task is None else task.worker, key, metadata, home=self, **settings)

    def _with_locks(self, order: Order, call: Callable[[], Any]) -> Callable[[], Any]:
        def held_call() -> Any:
            with self._locks.hold_all(CLIENT, order) as held:
                context = Context()
                value = context.run(InTask(CurrentTask(order, CLIENT, held), call))
                return context.run(asyncio.run, value) if asyncio.iscoroutine(value) else value

        return held_call

    def lock_rows(self) -> list[LockInfo]:
        """The locks that are held now; of a closed cluster, those that it left behind are not looked for."""
        return [] if self._closed else self._locks.rows()
