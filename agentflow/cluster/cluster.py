"""`Cluster`, the cluster in real time, and `connect`."""

from __future__ import annotations

import atexit
import contextlib
import functools
import importlib
import os
import sys
import threading
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Protocol

from agentflow._util import validate
from agentflow._util.live_handles import USES_CLUSTER
from agentflow._util.short_tracebacks import ends_at_caller, errors_end_at_caller
from agentflow._util.suggestions import suggests_arguments
from agentflow._util.system.forks import in_children
from agentflow._util.system.paths import path_of
from agentflow._util.text import plural
from agentflow._util.views import ended
from agentflow.backends.checks import checked_timeout, checked_type
from agentflow.backends.custom_nodes import ONLY_IN_THIS_PROCESS, NodeFactory
from agentflow.backends.realtime_backend import LeftRunning, RealtimeBackend
from agentflow.backends.worker_spec import MASTERS, MAX_TASKS, SEED, WORKERS
from agentflow.cluster.api import STEPS, ClusterAPI
from agentflow.cluster.commands import Commands
from agentflow.cluster.freeing.retention import (
    KEPT_BYTES,
    KEPT_BYTES_ON_DISK,
    KEPT_RUNS,
    Retention,
    checked_limit,
)
from agentflow.cluster.integrations.open_executors import count_unfinished, finish_executors
from agentflow.cluster.leaving import finish_work, raise_unread
from agentflow.cluster.local_backend import LocalBackend
from agentflow.cluster.membership import Adaptive
from agentflow.cluster.one_per_cell import OnePerCell
from agentflow.cluster.runs.run import progress_of
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.cluster.runs.unattended import report_dropped, report_dropped_futures
from agentflow.cluster.runs.unread_failures import report_unread, report_unread_later, show_after_cells
from agentflow.cluster.script_cleanup import keep_user_modules
from agentflow.cluster.script_end import leave_all
from agentflow.cluster.suggestions import ARGUMENTS_OF_SHUTDOWN
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig, Workflow
from agentflow.core.scheduling.handles import Handle
from agentflow.core.scheduling.subgraphs import resolve_handle
from agentflow.errors import InvalidConfig, Refused
from agentflow.errors.tracebacks import level_of_caller
from agentflow.execution.global_state.calls import note_handle_use
from agentflow.execution.task_context.initializer import initializer_of
from agentflow.executors.processes import call_before_pools_close
from agentflow.ids import NodeId
from agentflow.introspection.cells import current_kernel
from agentflow.introspection.late_annotations import signature_of
from agentflow.runtime.wait import within
from agentflow.transport.network import Network

if TYPE_CHECKING:
    import pandas as pd

    from agentflow.check import Verdict
    from agentflow.cluster.cache import Cache
    from agentflow.cluster.integrations.as_executor import ClusterExecutor
    from agentflow.cluster.schedule import Schedule
    from agentflow.remote.backend import RemoteBackend
    from agentflow.remote.homes.home import Home


# These modules are in higher layers. They are imported by name on first use, so a cluster that is never served or
# measured loads neither Tornado nor the Prometheus client.
PAGE_MODULE: Final = "agentflow.web.page"
METRICS_MODULE: Final = "agentflow.monitoring.cluster_metrics"

SUBMISSION_SECS: Final = 1.0
"""How long the end of a `with` block waits for a schedule that is just submitting its run."""


class HttpServer(Protocol):
    """A web server that a cluster has started."""

    @property
    def url(self) -> str:
        """The address to open or scrape."""

    def close(self) -> None:
        """Stop the server. The cluster keeps running."""


@errors_end_at_caller
class Cluster(ClusterAPI, metaclass=OnePerCell):
    """A cluster of masters and workers that runs in real time. The constructor returns once a leader is elected.

    Any thread may use it, also a task's.

    The end of its `with` block, or of the script, waits for the unfinished runs, except for those that you have cancelled
    or stopped reading. It raises `TimedOut` if they lack a quorum or a worker or `speed` is 0, and `TaskFailed` for a
    failure that you have not read, unless a variable holds the run. An exception and `close` leave at once.

    Parameters
    ----------
    masters : int
        The number of masters: 3 tolerate the loss of one, 5 of two. Workers and the key-value store need masters. If
        `nodes` is given, the default is 0.
    workers : int or mapping
        The number of workers, in total or per group. A group may name an executor in place of a number:
        `{"default": 4, "gpu": client.get_executor()}`.
    max_tasks : int
        The number of tasks that each worker runs at once. With `executor="processes"`, the defaults of `workers` and
        `max_tasks` give one process per core. On threads they give 16 slots, or one per core if that is more.
    max_workers : int, optional
        The number of threads or processes, as in `concurrent.futures`. It stands for `workers=1, max_tasks=max_workers`.
    initializer, initargs : optional
        Each thread or process calls `initializer(*initargs)` once, before its first task from this object. If that raises,
        its tasks fail with `BrokenExecutor`. Results are not cached; `once_per_process` works with a cache.
    config : RaftConfig, optional
        The masters' Raft settings; by default `RaftConfig.fast()`.
    executor : str, Executor or callable
        What runs the tasks: "threads", "processes", any `concurrent.futures.Executor`, or a function that returns one
        for a worker's id. "auto" chooses between threads and processes for each function; see `Workflow.add`.
    name : str, optional
        Creating a cluster again with the same name and arguments returns the existing one. In a notebook, a cluster
        without a name is identified by its cell.
    health : HealthCheckConfig, optional
        The workers' heartbeat interval, and the timeouts after which a worker is suspected or declared offline.
    network : Network, optional
        The network between the nodes, with its latency and faults.
    seed : int
        Seeds the election timeouts and the network. Real-time events can still occur in any order.
    trace_limit : int
        The number of recent events that the trace keeps; fewer if they list many tasks.
    speed : float
        Cluster seconds per real second: 0.05 is slow motion for a lecture, and 0 stops time. In slow motion, at 0.2
        and below, a message takes 20 ms of cluster time unless you have set a latency.
    max_result_bytes : int, optional
        A task whose result is larger fails with `ResultTooLarge`.
    objects : str or path, optional
        Where results are stored: a folder, or an fsspec URL ("file:///scratch", "s3://bucket/results"). By default they
        stay in this process, by reference. Files can exceed memory, and worker processes read them directly; they are
        deleted on `close`. They are pickles, so anyone who can write there can run code in this process.
    codec_check : bool
        Encode and decode every message, as if it crossed a network.
    locks : str, optional
        The URL of a lock database to share with other programs: "sqlite:///locks.db", "postgresql+psycopg://...",
        "mysql+pymysql://...". By default the cluster has a private file.
    lock_ttl_secs : timedelta or float
        How long a lock stays taken after its holder has died.
    keep_bytes, keep_runs : int
        Limits for finished runs that no variable references. The newest keep their results, arguments and tables up to
        `keep_bytes` in total. With a `keep_runs` other than the default, that many keep their tables, whatever their
        size. A run that you hold is not affected. A `home` stores an explicit `keep_bytes`, and from then on also
        applies it to the runs of programs that have ended.
    replace : bool
        Close an existing cluster of the same name or cell, even if it is busy, and create a new one.
    nodes : mapping, sequence or class, optional
        Custom nodes by name, as classes with callbacks; see `add_node`. As in `Simulation`, a list of classes creates the
        nodes `n1`, `n2` and so on, and a single class is used for every node of a graph.
    topology : str, graph or mapping
        Which custom nodes are neighbours; see `Simulation`.
    home : str or path, optional
        A folder. Each node then runs as a process on this machine, and the cluster outlives this program:
        `close` leaves it running, another kernel can open the same `home`, and `shutdown` stops it. Opening
        it with a different `health`, `executor`, `config`, `linger_secs`, `max_result_bytes` or
        `lock_ttl_secs` changes that setting and restarts the processes, which is refused while a run is
        unfinished. The attribute `home` describes the folder.
    linger_secs : float, optional
        A cluster at a home stops after this long without clients or runs; by default after a day.
    memory_limit : int, str or None
        The memory that this process may use, in bytes or as a size such as "4 GB". Above half of it, results spill to
        temporary files. The default is the limit of the machine, the container or `ulimit`; None never spills. A size
        cannot be combined with `objects`, where all results are files.
    cache : str, path or Cache, optional
        A folder in which results are kept by the fingerprint of their code and inputs, so that they outlive this program
        and are not computed again; see `outdated`. A `Cache` also limits their size and age. Give tasks with effects
        `cache=False`. At a home, it applies to the runs that this object submits.

    Examples
    --------
    >>> with Cluster(masters=3, workers=2) as cluster:
    ...     run = cluster.submit(pow, 2, 10)
    ...     run.result(timeout=60)
    1024
    """

    _backend: RealtimeBackend
    home: Home
    told_to_end: Sequence[NodeId]
    """The nodes that `shutdown` reached. Only a cluster from `connect` has this attribute."""

    def __init__(
        self,
        masters: int = MASTERS,
        workers: int | dict[str, Any] = WORKERS,
        *,
        max_tasks: int = MAX_TASKS,
        max_workers: int | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        config: RaftConfig | None = None,
        executor: Any = "threads",
        name: str | None = None,
        health: HealthCheckConfig | None = None,
        network: Network | None = None,
        seed: int = SEED,
        trace_limit: int | None = 250_000,
        speed: float = 1.0,
        max_result_bytes: int | None = None,
        objects: str | os.PathLike[str] | None = None,
        codec_check: bool = False,
        locks: str | None = None,
        lock_ttl_secs: timedelta | float = 10.0,
        keep_bytes: int = KEPT_BYTES,
        keep_runs: int = KEPT_RUNS,
        replace: bool = False,
        nodes: Mapping[NodeId, NodeFactory] | Sequence[NodeFactory] | NodeFactory | None = None,
        topology: Any = "complete",
        home: str | os.PathLike[str] | None = None,
        linger_secs: float | None = None,
        memory_limit: int | str | None = "auto",
        cache: str | os.PathLike[str] | Cache | None = None,
    ) -> None:
        if max_workers is not None:
            workers, max_tasks = 1, _checked_max_workers(max_workers, workers, max_tasks)
        setup = initializer_of(initializer, initargs)
        opened = None
        if cache is not None:
            from agentflow.cluster.cache import cache_of

            opened = cache_of(cache)
        limits = checked_limit("keep_bytes", keep_bytes), checked_limit("keep_runs", keep_runs)
        common: dict[str, Any] = {
            "masters": masters,
            "workers": workers,
            "max_tasks": max_tasks,
            "config": config,
            "executor": executor,
            "name": name,
            "health": health,
            "network": network,
            "seed": seed,
            "trace_limit": trace_limit,
            "max_result_bytes": max_result_bytes,
            "locks": locks,
            "lock_ttl_secs": lock_ttl_secs,
        }
        local_only: dict[str, Any] = {
            "nodes": nodes,
            "topology": topology,
            "speed": speed,
            "objects": objects,
            "codec_check": codec_check,
            "memory_limit": memory_limit,
        }
        note_handle_use(USES_CLUSTER)  # a call that starts a cluster does not see the files of its tasks
        backend: RealtimeBackend
        if home is None:
            if linger_secs is not None:
                raise InvalidConfig(
                    "linger_secs is for a cluster that outlives this process: give it a home= too",
                    field="linger_secs",
                )
            backend = LocalBackend(**common, **local_only)
            commands = Commands(backend)
            runs = RunManager(self, backend, commands, Retention(backend, *limits))
        else:
            from agentflow.cluster.runs.shared_runs import SharedRunManager

            _check_unused(local_only)
            common["keep_bytes"] = None if keep_bytes is KEPT_BYTES_ON_DISK else limits[0]
            backend = _open_remote(home, linger_secs, common)
            commands = Commands(backend)
            runs = SharedRunManager(self, backend, commands, *limits)
            if backend.site.home is not None:
                self.home = backend.site.home
            else:
                self.told_to_end = backend.site.stopped
        runs.initializer = setup
        runs.cache = opened
        super().__init__(backend, commands, runs)
        self._autoscalers: dict[str, Adaptive] = {}
        self._schedules: list[Schedule] = []
        self._replacing = threading.RLock()
        """Guards the replacement of schedules and autoscalers."""
        self._closing = threading.Lock()
        """Held by the one thread that closes the cluster."""
        _open[self] = None
        try:
            if max_workers is not None and home is not None:
                _check_slots(backend, max_tasks)
            if opened is not None:
                runs.start_caching()
            # Not only at `close`: earlier programs may have been killed, or left their runs unfinished.
            runs.prune()
            if current_kernel() is not None:
                from agentflow.cluster.kernel_activity import report_activity

                report_activity(backend, runs.registry)
            show_after_cells(runs)
            call_before_pools_close(_end_script)
        except BaseException:  # the caller gets no cluster to close
            self._release(shut_down=False)
            raise

    @property
    def name(self) -> str | None:
        """The cluster's name, if it has one."""
        return self._backend.name

    @name.setter
    def name(self, name: str | None) -> None:
        self._backend.name = name

    @property
    def speed(self) -> float:
        """Cluster seconds per real second. It can be set, and 0 stops time; where the nodes are processes, it is always 1."""
        return self._backend.driver.speed

    @speed.setter
    def speed(self, value: float) -> None:
        self._backend.set_speed(value)

    # --- The cache ------------------------------------------------------------------------------------------

    @property
    def cache(self) -> Cache | None:
        """The cluster's cache, which can list and clear its results; None if it has none."""
        return self._runs.cache

    def outdated(
        self, flow: Workflow | Handle | Callable[..., Any], *args: Any, **options: Any
    ) -> pd.DataFrame:
        """Return the tasks that a submission would not find in the cache, and why. Nothing is run or loaded.

        Parameters
        ----------
        flow : Workflow, handle or method
            A workflow, the handle of one of its tasks, or one of `cluster.map`, `cluster.apply` and `cluster.submit`.
        *args, **options
            The arguments of that method, as in `cluster.outdated(cluster.map, fetch, urls)`.

        Returns
        -------
        DataFrame
            One row for each such `task`, after its dependencies. Its `reason` names the function, variable, argument or file
            that changed since the task's last result. `certain` is false if it runs only in case an earlier task gives
            another result.

        Raises
        ------
        InvalidConfig
            If the cluster has no cache.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> def flow(number):
        ...     made = af.Workflow("sums")
        ...     made.add(str, made.add(round, number))
        ...     return made
        >>> with tempfile.TemporaryDirectory() as folder, af.Cluster(masters=1, workers=1, cache=folder) as cluster:
        ...     _ = cluster.submit(flow(1)).wait()
        ...     cluster.outdated(flow(1.2))
            task                                    reason  certain
        0  round             the argument `number` changed     True
        1    str  it runs if the result of 'round' changes    False
        """
        from agentflow.cluster.cache import flow_meant, outdated_frame

        flow = flow_meant(self, resolve_handle(flow), args, options)
        if self.cache is None:
            raise InvalidConfig(
                "this cluster has no cache, so every task would run; af.Cluster(cache='folder') has one",
                field="cache",
            )
        return outdated_frame(self.cache, flow, self._runs.settings_for_tasks())

    # --- More ways to submit work ---------------------------------------------------------------------------

    def as_executor(self, **options: Any) -> ClusterExecutor:
        """Return a `concurrent.futures.Executor` that runs its calls on this cluster.

        Parameters
        ----------
        **options
            Options for every call's task, as for `Workflow.add`: `retries`, `timeout`, `group`, ...

        Returns
        -------
        ClusterExecutor
            Its futures raise the functions' own exceptions. Leaving its `with` block waits for them, and leaves the
            cluster running.

        Examples
        --------
        >>> import agentflow as af
        >>> with af.Cluster(masters=1, workers=1) as cluster, cluster.as_executor(retries=2) as pool:
        ...     future = pool.submit(pow, 2, 10)
        ...     print(future.result(), list(pool.map(abs, [-1, 2])))
        1024 [1, 2]
        """
        from agentflow.cluster.integrations.as_executor import ClusterExecutor

        self._backend.check_open()
        return ClusterExecutor(self._runs, options, is_autoscaled=lambda: bool(self._autoscalers))

    def schedule(
        self,
        work: Workflow | Handle | Callable[[], Any],
        *,
        every: timedelta | float | None = None,
        cron: str | None = None,
        name: str | None = None,
        timezone: str | None = None,
    ) -> Schedule:
        """Submit work periodically, for as long as this program keeps the cluster open.

        Each due time gets one run, even if several programs keep the same schedule on a shared cluster. A due time is
        skipped if the previous run is unfinished, or if no program was running. After the machine has slept, only the
        last of the missed times gets a run.

        Parameters
        ----------
        work : Workflow, handle or callable
            A workflow, or a function without arguments. If the function returns a workflow, that runs too. A handle
            stands for its task and the dependencies that it has now.
        every : timedelta or float, optional
            The interval in seconds. Intervals are counted from 1970, so `every=3600` means on the hour.
        cron : str, optional
            A cron expression instead: `"30 6 * * mon-fri"` is 6:30 on weekdays.
        name : str, optional
            A new schedule replaces an earlier one of the same name. The default is the name of the work, followed by a
            digest of the code and arguments for a lambda or a partial. If a default name replaces a schedule with other
            work or other times, a warning is issued, unless the notebook cell that created that schedule is being rerun.
        timezone : str, optional
            The time zone of `cron`, such as `"Europe/Berlin"`; by default this machine's.

        Returns
        -------
        Schedule
            Its `next` is the next due time, `last` is the latest run, and `stop()` ends it. A program that has nothing
            else to do calls its `wait()`.

        Examples
        --------
        >>> import agentflow as af
        >>> with af.Cluster(masters=1, workers=1) as cluster:
        ...     nightly = cluster.schedule(lambda: print("report"), cron="0 2 * * *", name="nightly")
        ...     print(nightly.next.hour)
        2
        """
        from agentflow.cluster.schedule import Schedule, replace_schedules

        self._backend.check_open()
        schedule = Schedule(
            self._runs, resolve_handle(work), every=every, cron=cron, name=name, timezone=timezone
        )
        with self._replacing:
            self._schedules = replace_schedules(self._schedules, schedule)
        return schedule

    def adapt(
        self, least: int = 0, most: int = 8, *, group: str = "default", idle_secs: float = 5.0
    ) -> Adaptive:
        """Add workers to a group while tasks are waiting, and remove them when they are idle.

        Drained and unhealthy workers are neither counted nor removed. If the group has a dedicated worker, the new
        ones are dedicated too.

        Parameters
        ----------
        least, most : int
            The minimum and maximum number of workers.
        group : str
            The group to scale. An earlier `adapt` for the same group is stopped.
        idle_secs : float
            How long a worker must be idle before it is removed.

        Returns
        -------
        Adaptive
            Its `stop()` ends the scaling and keeps the current workers.

        Examples
        --------
        >>> import agentflow as af
        >>> with af.Cluster(masters=1, workers=0) as cluster:
        ...     scaling = cluster.adapt(0, 2)
        ...     cluster.submit(pow, 2, 10).result(timeout=60)
        1024
        """
        backend = self._backend
        backend.check_open()
        backend.deployment.check_starts_workers()
        backend.deployment.check_has_masters("workers would get no tasks")
        with self._replacing:
            if (earlier := self._autoscalers.pop(group, None)) is not None:
                earlier.stop()
            scaler = self._autoscalers[group] = Adaptive(backend, self, least, most, group, idle_secs)
        return scaler

    # --- Monitoring -----------------------------------------------------------------------------------------

    def check(self, *properties: Any, decisions: Iterable[str] | None = None, steps: int = STEPS) -> Verdict:
        """Check the cluster's guarantees against everything that has happened so far.

        The checks are: Raft's safety properties; that the key-value history is linearizable and each command took effect
        once; that masters which have applied the same entries hold the same tables; that each task completed once, after
        its dependencies; and that agents handled each message at most once, in order. Custom nodes must not raise, and
        must send only to nodes that exist.

        The trace keeps only the last `trace_limit` events. A check that would need older ones reports `unknown`.

        Parameters
        ----------
        *properties
            Not supported here. Your own properties are evaluated on every state, which only a simulation can revisit.
        decisions : iterable of str, optional
            The checks on values passed to `ctx.decide`: `agreement` (no two differ) and `validity` (each was first passed
            to some node by its user). `()` disables both.
        steps : int
            The step limit of the search for a linearization.

        Examples
        --------
        >>> from agentflow import Cluster
        >>> with Cluster(masters=3, workers=2) as cluster:
        ...     run = cluster.submit(pow, 2, 10)
        ...     cluster.kill(cluster.leader)
        ...     run.result(), cluster.check()
        (1024, <Verdict ok: cluster>)
        """
        from agentflow.check.decisions import checked_decisions
        from agentflow.cluster.checking import check_cluster

        if properties:
            raise Refused(
                "a live cluster cannot revisit its past states to check your own properties; "
                "af.Simulation.replay(cluster).check(...) can"
            )
        return check_cluster(self._backend, checked_decisions(decisions), steps, type(self))

    def serve(
        self,
        listen: str | int | None = None,
        *,
        control: bool = False,
        values: bool = False,
        token: str | None = None,
        public_host: str | None = None,
    ) -> HttpServer:
        """Serve the live views as a web page. The address is the result's `url`.

        Parameters
        ----------
        listen : str or int, optional
            `PORT`, which is reachable only from this machine, or `HOST:PORT`. The default is port 6768, or any free port
            if that is taken.
        control : bool
            Allow visitors to change the cluster, for example to kill nodes or cancel runs.
        values : bool
            Show visitors the arguments and results of tasks, and the contents of agents' messages.
        token : str, optional
            The secret that the URL must contain on a browser's first visit; by default a random one.
        public_host : str, optional
            The host name under which others reach the page, such as that of a proxy: "af.lab" or "af.lab:8443".

        Returns
        -------
        HttpServer
            It is served until its `close()` is called or the cluster is closed. Calling `serve` again with the same
            arguments returns the same page.

        Raises
        ------
        InvalidConfig
            If it cannot listen there, the token is too short, or `public_host` is not a host name.

        Examples
        --------
        >>> from agentflow import Cluster
        >>> with Cluster(masters=1, workers=1) as cluster:
        ...     print(cluster.serve(0).url)
        http://127.0.0.1:.../?token=...
        """
        self._backend.check_open()
        page: HttpServer = importlib.import_module(PAGE_MODULE).serve(
            self, listen, control=control, values=values, token=token, public_host=public_host
        )
        return page

    def metrics(self) -> str:
        """Return the metrics of all nodes in the Prometheus text format.

        Counters start from the events that are still in the trace at the first call, and miss nothing after that.

        Examples
        --------
        >>> from agentflow import Cluster
        >>> with Cluster(masters=1, workers=1) as cluster:
        ...     print(next(line for line in cluster.metrics().splitlines() if line.startswith("agentflow_raft")))
        agentflow_raft_is_leader{node="master-1"} 1.0
        """
        self._backend.check_open()
        text: str = importlib.import_module(METRICS_MODULE).metrics_of(self._backend)
        return text

    def serve_metrics(self, listen: str | int = 9464) -> HttpServer:
        """Serve the metrics for Prometheus at `/metrics`.

        Parameters
        ----------
        listen : str or int
            `PORT`, which is reachable only from this machine, or `HOST:PORT`. Port 0 picks a free one.

        Returns
        -------
        HttpServer
            Its `url` is the address to scrape. It runs until its `close()` is called or the cluster is closed. Calling
            `serve_metrics` again with the same address returns the same server.

        Raises
        ------
        InvalidConfig
            If it cannot listen there.

        Examples
        --------
        >>> from agentflow import Cluster
        >>> with Cluster(masters=1, workers=1) as cluster:
        ...     cluster.serve_metrics(0)
        <metrics at http://127.0.0.1:.../metrics>
        """
        self._backend.check_open()
        server: HttpServer = importlib.import_module(METRICS_MODULE).serve(self._backend, listen)
        return server

    # --- Closing --------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Stop all nodes, threads and timers in this process. Unfinished runs raise `Closed` from then on.

        Unlike the end of a `with` block, it does not wait for runs. It logs a warning if that drops calls, or if a task's failure was never read.

        Nodes at a home or on other machines keep running. A task function that is still running is given a moment to
        finish, and is then named in a `LeftRunning` warning. Closing twice, or in a forked child, does nothing.

        Examples
        --------
        >>> cluster = Cluster(masters=1, workers=0)
        >>> cluster.close()
        >>> cluster.closed
        True
        """
        self._close(shut_down=False)

    @suggests_arguments(ARGUMENTS_OF_SHUTDOWN)
    def shutdown(self) -> None:
        """Close the cluster, and also stop the nodes that are separate processes.

        A home keeps its runs and results. On several machines, a `LeftRunning` warning names the nodes that could not
        be reached.

        Raises
        ------
        Closed
            If the nodes are processes, and this connection to them is closed or their disks were wiped or restored since
            it was opened. Nothing was stopped.
        """
        self._backend.check_can_shut_down()
        self._close(shut_down=True)

    def _close(
        self,
        *,
        shut_down: bool,
        is_quiet: bool = False,
        report: Callable[[list[RunProgress]], None] = report_unread,
    ) -> None:
        # A second caller does not wait: it may be a task or the loop, for which the first one is waiting.
        if self._backend.is_forked or not self._closing.acquire(blocking=False):
            return
        try:
            if not self._backend.closed:
                if not (is_quiet or _is_failing()):
                    self._report_unattended(report)
                self._stop_all(shut_down=shut_down)
        finally:
            self._closing.release()

    def _report_unattended(self, report: Callable[[list[RunProgress]], None]) -> None:
        report_dropped_futures(count_unfinished(self._runs))
        runs = self._runs.registry.all_progress()
        if self._backend.deployment.holds_nodes:
            report_dropped(runs)
            report(runs)
        else:  # an unfinished run continues, and a later program reads it
            report([run for run in runs if run.done])

    def _leave(self) -> None:
        """Finish the work, and raise a failure that the program can no longer read."""
        if not (self._backend.closed or self._backend.is_forked):
            finish_work(self._runs, [progress_of(each.last) for each in self._schedules if each.last])
            raise_unread(self._runs)

    def _stop_all(self, *, shut_down: bool) -> None:
        for scaler in self._autoscalers.copy().values():
            scaler.stop()
        for schedule in self._schedules:
            schedule.end()  # not `stop`: without a quorum, waiting for its submission would delay the closing
        self._runs.prune()
        if warning := self._release(shut_down=shut_down):
            warnings.warn(warning, LeftRunning, stacklevel=level_of_caller())

    def _release(self, *, shut_down: bool) -> str:
        """Free what the cluster has in this process, and return the text of a `LeftRunning` warning, if any."""
        _open.pop(self, None)
        try:
            return self._backend.close(shut_down=shut_down)
        finally:  # the user may interrupt the wait for running tasks
            self._runs.abandon_all()
            ended(self)
            ended(self._backend)

    def __enter__(self) -> Cluster:
        return self

    @ends_at_caller
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if not _is_failure(error):
                for schedule in self._schedules:
                    within(SUBMISSION_SECS, schedule.stop)
                self._leave()
        finally:
            self._close(shut_down=False, report=functools.partial(report_unread_later, self._runs))

    def __reduce__(self) -> str:
        return self._backend.__reduce__()

    def __repr__(self) -> str:
        backend, deployment = self._backend, self._backend.deployment
        name = f" {self.name!r}" if self.name else ""
        runs = plural(self._runs.count(), "run")
        if backend.closed:
            return f"<Cluster{name} closed, {runs}>"
        if backend.is_forked:
            return f"<Cluster{name} of process {backend.driver.fork_guard.pid}, not of this one>"
        parts = []
        if deployment.custom.factories or not deployment.master_ids:
            parts.append(plural(len(deployment.custom.factories), "custom node"))
        if deployment.master_ids:
            leader = self.leader
            parts += [
                plural(len(self.masters), "master"),
                plural(len(deployment.worker_specs), "worker"),
                f"leader {leader}" if leader else "no leader",
                runs,
            ]
        return f"<Cluster{name} {', '.join(parts)}>"


# --- Clusters of processes --------------------------------------------------------------------------------


def connect(
    masters: str | Iterable[str],
    *,
    tls: str | os.PathLike[str],
    name: str | None = None,
    objects: str | None = None,
    locks: str | None = None,
    lock_ttl_secs: timedelta | float = 10.0,
    keep_bytes: int = KEPT_BYTES_ON_DISK,
    keep_runs: int = KEPT_RUNS,
    trace_limit: int = 250_000,
    timeout: float = 15.0,
    replace: bool = False,
    cache: str | os.PathLike[str] | Cache | None = None,
) -> Cluster:
    """Connect to a cluster whose nodes were started with `agentflow master` and `agentflow worker`.

    Parameters
    ----------
    masters : str or iterable of str
        The masters' addresses: "m1.lab:6767,m2.lab:6767,m3.lab:6767". One that replies is enough.
    tls : str or path
        The folder with your certificate, as created by `agentflow certs`.
    name : str, optional
        The cluster's name in messages; by default the name in its certificates.
    objects : str, optional
        The URL of the object store; by default the one that the workers report.
    locks : str, optional
        The URL of the lock database, which must be the same as the workers'; by default `AGENTFLOW_LOCKS`.
    lock_ttl_secs, keep_bytes, keep_runs, trace_limit
        As for `Cluster`.
    timeout : float
        Seconds to wait for a leader.
    replace : bool
        Close an existing connection of the same name or cell, and open a new one. Otherwise the same arguments return
        the existing connection.
    cache : str, path or Cache, optional
        As for `Cluster`. Only workers that see the folder under the same path, as the same user, store results in it.

    Returns
    -------
    Cluster
        Its `close()` leaves the nodes running, and `shutdown()` stops them. Operations that need access to a node's
        machine, such as `kill`, are refused.

    Raises
    ------
    InvalidConfig
        If an address or the certificate is invalid.
    NoResponders
        If no master replies.
    Refused
        If the peer is not a master of this cluster, or does not accept your certificate.
    TimedOut
        If there is no leader in time.
    """
    from agentflow.remote.connected_site import Contact
    from agentflow.transport.tcp.addresses import read_addresses

    checked_type("name", name, str, '"etl"')
    checked_type("objects", objects, str, '"s3://bucket/values"')
    if locks is None:
        locks = os.environ.get("AGENTFLOW_LOCKS") or None
    contact: Any = Contact(read_addresses(masters), path_of(tls, "tls"), objects, checked_timeout(timeout))
    return Cluster(
        home=contact,
        name=name,
        locks=locks,
        lock_ttl_secs=lock_ttl_secs,
        keep_bytes=keep_bytes,
        keep_runs=keep_runs,
        trace_limit=trace_limit,
        replace=replace,
        cache=cache,
    )


def reach(masters: str, tls: str | os.PathLike[str]) -> Cluster:
    """Connect even if there is no leader, in order to diagnose the cluster or shut it down."""
    from agentflow.remote.connected_site import Contact
    from agentflow.transport.tcp.addresses import read_addresses

    contact: Any = Contact(read_addresses(masters), path_of(tls, "tls"), needs_leader=False)
    return Cluster(home=contact)


def observe_home(folder: str | os.PathLike[str], *, starts_masters: bool = False) -> Cluster:
    """Open a home as it is, without starting the nodes that are down; or start only its masters."""
    from agentflow.remote.homes.home_site import ObservedFolder

    return Cluster(home=ObservedFolder(folder, starts_masters))


def _open_remote(location: Any, linger_secs: float | None, settings: dict[str, Any]) -> RemoteBackend:
    """Connect to the nodes at a location: the folder of a home, or the `Contact` that `connect` passes as `home=`."""
    from agentflow.remote.connected_site import Contact, open_connection
    from agentflow.remote.homes.home_site import open_home

    if isinstance(location, Contact):
        return open_connection(
            location,
            name=settings["name"],
            locks=settings["locks"],
            trace_limit=settings["trace_limit"],
            lock_ttl_secs=settings["lock_ttl_secs"],
        )
    return open_home(location, linger_secs=linger_secs, **settings)


def _checked_max_workers(max_workers: Any, workers: Any, max_tasks: Any) -> int:
    if workers is not WORKERS or max_tasks is not MAX_TASKS:
        raise InvalidConfig(
            "max_workers= sets the number of calls at once, and so do workers= and max_tasks=; leave out one or the other",
            field="max_workers",
        )
    return validate.integer("max_workers", max_workers, minimum=1)


def _check_slots(backend: RealtimeBackend, wanted: int) -> None:
    """Raise if an existing home runs another number of calls at once than `max_workers` asks for."""
    slots = sum(spec.max_tasks for spec in backend.deployment.worker_specs.copy().values())
    if slots != wanted:
        raise InvalidConfig(
            f"{backend.called} runs {plural(slots, 'call')} at once, not {wanted}; leave out max_workers=, or name another home",
            field="max_workers",
        )


def _check_unused(local_only: Mapping[str, Any]) -> None:
    """Raise if an argument that applies only to a cluster in this process differs from its default."""
    parameters = signature_of(Cluster).parameters
    for name, value in local_only.items():
        if value != parameters[name].default:
            why = (
                ONLY_IN_THIS_PROCESS
                if name == "nodes"
                else "its nodes are processes that keep their values in the home, talk over TCP and use the machine's clock"
            )
            raise InvalidConfig(f"{name}= cannot be combined with home=: {why}", field=name)


# --- Open clusters ----------------------------------------------------------------------------------------

_open: dict[Cluster, None] = {}
"""Strong references: a cluster that no variable holds keeps running, and must be closed at exit.

Any thread adds and removes clusters, so readers take a copy.
"""


def open_clusters() -> list[Cluster]:
    """Return the open clusters of this process, oldest first."""
    return list(_open)


def _is_failing() -> bool:
    """Return whether the caller is leaving because of an exception, which explains any unfinished work."""
    return _is_failure(sys.exception())


def _is_failure(error: BaseException | None) -> bool:
    return bool(error.code) if isinstance(error, SystemExit) else error is not None


def _ends_abruptly() -> bool:
    """Return whether the program ends without having asked for the rest of its work."""
    # Python sets `last_value` when it prints the traceback that ends a script. A kernel ends when its user says so.
    return hasattr(sys, "last_value") or current_kernel() is not None or _is_failing()


@functools.cache  # it may be called twice
def _end_script() -> None:
    if not _ends_abruptly():
        leave_all(open_clusters())
    finish_executors()


def close_all() -> None:
    """Close every open cluster, because the program ends."""
    is_quiet = _ends_abruptly()
    for cluster in list(_open):
        # One cluster's failure must not keep the others open, and warnings are of no use at exit.
        with contextlib.suppress(Exception), warnings.catch_warnings():
            warnings.simplefilter("ignore")
            cluster._close(shut_down=False, is_quiet=is_quiet)


atexit.register(keep_user_modules)  # handlers run in reverse order
atexit.register(close_all)
atexit.register(_end_script)  # for a cluster that a thread has created after the main thread ended
in_children(_open.clear)
in_children(_end_script.cache_clear)
