"""How a worker that is a process of its own carries out orders.

Law: a task runs as it does in the notebook's process: the same classes carry out its order. What they need of the notebook
comes from the store that both use.
"""

from __future__ import annotations

import functools
import logging
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.worker import Wait
from agentflow.execution.call_runner import CallRunner
from agentflow.execution.launcher import RunnerLauncher
from agentflow.execution.locks import ClusterLocks, UnsharedLocks
from agentflow.executors import ExecutorSpec, ProcessRunner, Runner, runner_for
from agentflow.executors.nested_processes import hand_on
from agentflow.executors.own_modules import EditedModules
from agentflow.ids import AttemptId, NodeId
from agentflow.monitoring.traces import begin_traces
from agentflow.objects.files import RemoteFiles
from agentflow.objects.shared_files import SharedFiles
from agentflow.remote.home import Home
from agentflow.remote.values import home_values
from agentflow.runtime.ports import ReportEnds
from agentflow.server.guest_process import GuestProcess
from agentflow.server.projects import Projects
from agentflow.server.until_ended import log_to_stderr

__all__ = ["worker_launcher"]

_log = logging.getLogger("agentflow")


def worker_launcher(
    objects: SharedFiles | RemoteFiles,
    *,
    name: NodeId,
    slots: int,
    executor: ExecutorSpec = "threads",
    locks_url: str | None,
    lock_ttl_secs: timedelta | float,
    clock: Callable[[], float],
    tell: Callable[[NodeId, Wait], None],
    max_result_bytes: int | None = None,
    processes: int | None = None,
    home: Home | None = None,
    is_guest: bool = False,
) -> RunnerLauncher:
    """Make what the host of a worker's process launches orders with.

    Parameters
    ----------
    objects : SharedFiles or RemoteFiles
        The store that this process and the notebook's both use; see `execution.shared_values`.
    name : str
        The worker.
    slots : int
        How many tasks it runs at once.
    executor : str or other
        What runs their functions; see `executors.runner_for`. It ends with the worker.
    locks_url : str, optional
        The database of the locks that tasks declare, checked before. Without one, tasks that declare locks fail.
    lock_ttl_secs : float or timedelta
        How long a lease outlives its holder.
    clock : callable
        Gives the cluster's seconds.
    tell : callable
        `tell(worker id, wait)` tells the worker which of its attempts waits for a run; from any thread.
    max_result_bytes : int, optional
        A task whose value is larger fails.
    processes : int, optional
        How many worker processes share this machine's cores, if others do besides this worker's.
    home : Home, optional
        The worker's home, whose runs bring their own modules. Without one, it imports from its own `sys.path`.
    is_guest : bool
        Whether this is a further process of the worker; see `guest_process`.

    Raises
    ------
    InvalidConfig, MissingExtra
        The executor cannot work.
    """
    hand_on()
    runner_for(executor, name=name, slots=slots).close(
        0.0
    )  # what cannot work is refused now, not at the first task

    def make(worker: NodeId) -> tuple[Runner, bool]:
        runner = runner_for(executor, name=worker, slots=slots, clock=clock, processes=processes)
        if projects is not None and isinstance(runner, ProcessRunner):
            runner.setup = projects.pool_setup
        return runner, True

    edited = EditedModules()

    def renew() -> None:
        if home is None and (names := edited.forget()):
            objects.forget_values()
            _log.info("%s imports its program's modules anew: %s was edited", name, ", ".join(names))

    bench = CallRunner(objects, max_result_bytes, clock=clock, is_store_shared=True, prepare=renew)
    projects = None
    if home is not None:
        assert isinstance(objects, SharedFiles), "a home has its values in a folder"
        as_guest = functools.partial(
            _guest_launcher,
            home,
            name=name,
            slots=slots,
            executor=executor,
            locks_url=locks_url,
            lock_ttl_secs=lock_ttl_secs,
            max_result_bytes=max_result_bytes,
            processes=processes,
        )
        start_guest = functools.partial(GuestProcess, as_guest, tuple(sys.path), clock, tell)
        projects = Projects(home, objects, start_guest, bench.forget, is_guest=is_guest)
    locks = ClusterLocks(locks_url, lock_ttl_secs, is_checked=True) if locks_url else UnsharedLocks()
    if executor == "threads":
        return RunnerLauncher(bench, make, locks, tell, projects)
    return _LauncherBesideTheLoop(bench, make, locks, None, projects)


def _guest_launcher(home: Home, *, name: NodeId, **settings: Any) -> RunnerLauncher:
    log_to_stderr(name)
    begin_traces(name)
    return worker_launcher(home_values(home), name=name, home=home, is_guest=True, **settings)


class _LauncherBesideTheLoop(RunnerLauncher):
    """Puts calls together on a thread of its own, one after another.

    What leaves this process is unpickled first. That may import modules for seconds, and a worker that does not beat
    meanwhile is taken for dead.
    """

    def __init__(self, *settings: Any) -> None:
        super().__init__(*settings)
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="agentflow-launch")

    def launch(
        self,
        node_id: NodeId,
        incarnation: int,
        attempt: AttemptId,
        work: Order | Sequence[Order],
        done: ReportEnds,
    ) -> None:
        """Start an order soon."""
        self._thread.submit(self._launch, node_id, incarnation, attempt, work, done)

    def _launch(
        self,
        node_id: NodeId,
        incarnation: int,
        attempt: AttemptId,
        work: Order | Sequence[Order],
        done: ReportEnds,
    ) -> None:
        try:
            super().launch(node_id, incarnation, attempt, work, done)
        except Exception as error:
            _log.exception("%s could not start attempt %s", node_id, attempt, extra={"node": node_id})
            done([(attempt, error)])

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Want an attempt no more, once it has been put together."""
        self._thread.submit(super().abandon, node_id, incarnation, attempt)

    def close(self, timeout_secs: float) -> list[str]:
        """End every runner; give the names of work that still runs."""
        self._thread.shutdown(wait=False, cancel_futures=True)
        return super().close(timeout_secs)
