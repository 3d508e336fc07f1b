"""Builds the launcher with which a worker's process runs tasks.

Tasks are run by the same classes as in a notebook's process. Functions and arguments come from the shared store.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

from agentflow.backends.worker_spec import MAX_TASKS
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.worker import Notice
from agentflow.execution.admission.gate import AdmissionGate
from agentflow.execution.launching.launcher import RunnerLauncher
from agentflow.execution.processes.importer import IMPORTER
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.placer import fixed_executor
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.execution.worker.locks import ClusterLocks, UnsharedLocks
from agentflow.executors import ExecutorSpec, ProcessRunner, Runner, runner_for
from agentflow.executors.nested_processes import pickle_main_by_value
from agentflow.executors.run_folder import RUN_FOLDER
from agentflow.ids import AttemptId, NodeId
from agentflow.monitoring.traces import begin_traces
from agentflow.objects.files import RemoteFiles
from agentflow.objects.shared_files import SharedFiles
from agentflow.remote.homes.home import Home
from agentflow.remote.values import home_values
from agentflow.runtime.ports import ReportEnds
from agentflow.server.guest_process import GuestProcess
from agentflow.server.lifecycle import log_to_stderr
from agentflow.server.projects import Projects
from agentflow.task_output.live_output import OutputBoard
from agentflow.task_output.log_levels import LevelFollower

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
    report_wait: Callable[[NodeId, Notice], None],
    max_result_bytes: int | None = None,
    processes: int | None = None,
    home: Home | None = None,
    is_guest: bool = False,
) -> RunnerLauncher:
    """Create the launcher for the host of a worker's process.

    Parameters
    ----------
    objects : SharedFiles or RemoteFiles
        The store shared with the clients; see `execution.submission.shared_values`.
    name : str
        The worker's id.
    slots : int
        How many tasks it runs at once.
    executor : str or other
        Runs the tasks' functions, and is closed with the worker; see `executors.runner_for`.
    locks_url : str, optional
        The already validated URL of the lock database. Without one, tasks that declare locks fail.
    lock_ttl_secs : float or timedelta
        How long a lease outlives its holder.
    clock : callable
        Returns the cluster's time in seconds.
    report_wait : callable
        `report_wait(worker_id, notice)` reports that an attempt waits for a run, or begins a rate-limited call.
        Must be thread-safe.
    max_result_bytes : int, optional
        A task with a larger result fails.
    processes : int, optional
        The total number of task processes on this machine, if other workers have some too.
    home : Home, optional
        The worker's home, whose runs carry their own modules. Without one, modules are imported from `sys.path`.
    is_guest : bool
        Whether this is an additional process of the worker; see `guest_process`.

    Raises
    ------
    InvalidConfig, MissingExtra
        If the executor is invalid or not installed.
    """
    pickle_main_by_value()
    # Fail now rather than at the first task if the executor cannot work.
    runner_for(executor, name=name, slots=slots).close(0.0)

    def make(worker: NodeId) -> tuple[Runner, bool]:
        if home is not None:
            _mark_working(home, worker)
        runner = runner_for(executor, name=worker, slots=slots, clock=clock, processes=processes)
        if projects is not None and isinstance(runner, ProcessRunner):
            runner.setup = projects.pool_setup
        return runner, True

    IMPORTER.install()

    def renew() -> None:
        if home is None and (names := IMPORTER.unload_edited()):
            objects.forget_values()
            _log.info("%s reloads its program's modules: %s was edited", name, ", ".join(names))

    def place(grown: object, table: CallTable, parent: object) -> None:
        for asked in table.executors:
            if asked and asked != executor:
                raise fixed_executor(asked)

    levels = LevelFollower()
    call_runner = CallRunner(
        objects,
        max_result_bytes,
        clock=clock,
        is_store_shared=True,
        prepare=renew,
        place=place,
        on_read=lambda table: levels.follow(table.settings.log_levels),
    )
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
        start_guest = functools.partial(GuestProcess, as_guest, clock, report_wait)
        projects = Projects(home, objects, start_guest, call_runner.forget, is_guest=is_guest)
    locks = ClusterLocks(locks_url, lock_ttl_secs, is_checked=True) if locks_url else UnsharedLocks()
    locks.record = functools.partial(report_wait, name)
    board = OutputBoard("" if home is None else _output_folder(home, name), deletes=not is_guest)
    RUN_FOLDER.begin()
    enter_run = RUN_FOLDER.enter_run
    if executor == "threads":
        # A home stores only the number of slots, and not whether the user chose it.
        sharers = 1 if home is None else len(home.settings().workers) or 1
        gate = AdmissionGate(adapts=lambda _: home is not None and slots == MAX_TASKS, sharers=sharers)
        return RunnerLauncher(
            call_runner, make, locks, report_wait, projects, board, gate, enter_run=enter_run
        )
    return _ThreadedLauncher(call_runner, make, locks, report_wait, projects, board, enter_run=enter_run)


def _mark_working(home: Home, name: NodeId) -> None:
    """Tell the supervisor that a crash from here on is no failure to start. A runner is made for the first task."""
    try:
        home.mark_working(name)
    except OSError as error:
        _log.warning("%s may be restarted slowly if a task crashes it: %s", name, error)


def _output_folder(home: Home, name: NodeId) -> str:
    """Create the folder in which the output of a worker's tasks outlives it; return "" if that fails."""
    try:
        for folder in (home.output_folder, home.output_folder / name):
            folder.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        _log.warning("%s keeps the output of running tasks in memory only: %s", name, error)
        return ""
    return str(home.output_folder / name)


def _guest_launcher(home: Home, *, name: NodeId, **settings: Any) -> RunnerLauncher:
    log_to_stderr(name)
    begin_traces(name)
    return worker_launcher(home_values(home), name=name, home=home, is_guest=True, **settings)


class _ThreadedLauncher(RunnerLauncher):
    """Prepares calls one at a time on a separate thread.

    A call is unpickled before it is passed to another process. That can spend seconds on imports, and a
    worker that sent no heartbeats meanwhile would be declared dead.
    """

    def __init__(self, *settings: Any, **options: Any) -> None:
        super().__init__(*settings, **options)
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="agentflow-launch")

    def launch(
        self,
        node_id: NodeId,
        incarnation: int,
        attempt: AttemptId,
        work: Order | Sequence[Order],
        done: ReportEnds,
    ) -> None:
        """Queue an attempt for launching."""
        launch = super().launch

        def try_launch() -> None:
            try:
                launch(node_id, incarnation, attempt, work, done)
            except Exception as error:
                _log.exception("%s could not start attempt %s", node_id, attempt, extra={"node": node_id})
                done([(attempt, error)])

        self._thread.submit(try_launch)

    def recall(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Recall work, after its queued launch has run."""
        self._thread.submit(super().recall, node_id, incarnation, attempt)

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Abandon an attempt, after its queued launch has run."""
        if not self.is_closing:  # the thread may have ended
            self._thread.submit(super().abandon, node_id, incarnation, attempt)

    def close(self, timeout_secs: float) -> list[str]:
        """Close all runners; return the names of the tasks that are still running."""
        self._thread.shutdown(wait=False, cancel_futures=True)
        return super().close(timeout_secs)
