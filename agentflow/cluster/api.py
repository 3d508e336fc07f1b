"""The public methods that `Cluster` and `Simulation` share."""

from __future__ import annotations

import contextlib
import copy
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from agentflow._util.result_type import Result_co
from agentflow._util.speed_changes import SpeedChange
from agentflow._util.suggestions import SuggestsNames, suggests_arguments
from agentflow._util.views import Watchable
from agentflow.backends.backend import Backend, BackendView
from agentflow.backends.checks import check_readable, checked_timeout
from agentflow.backends.custom_nodes import check_factory
from agentflow.backends.telemetry import Telemetry
from agentflow.cluster.commands import Commands
from agentflow.cluster.membership import Membership
from agentflow.cluster.runs.like_futures import went_to_function
from agentflow.cluster.runs.run import Cancelled, Run, draw, progress_of
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.submitting.jobs import Job, job_of_apply, job_of_map, job_of_starmap, job_of_submit
from agentflow.cluster.submitting.submit import take_own_options
from agentflow.cluster.suggestions import OF_CLUSTER
from agentflow.core.control.commands import KeySet
from agentflow.core.control.plane import Plane
from agentflow.core.nodes.master import Master
from agentflow.core.raft import Stored
from agentflow.core.record import Record
from agentflow.core.scheduling import MapHandle, TaskHandle, Workflow
from agentflow.core.scheduling.task_options import implemented_by
from agentflow.core.scheduling.tasks import PriorityLike, TaskPriority
from agentflow.core.scheduling.workflow import TaskFunction
from agentflow.errors import InvalidConfig, TimedOut
from agentflow.errors.tracebacks import level_of_caller
from agentflow.execution.submission.compile import Keep
from agentflow.execution.task_context.current_task import current_task
from agentflow.execution.worker.slot_lending import order_here
from agentflow.ids import CLIENT, AttemptId, NodeId, RunId, TaskId
from agentflow.locks.suggestions import ARGUMENTS_OF_CLUSTER_LOCK
from agentflow.runtime.loops import current_agent
from agentflow.runtime.ports import load
from agentflow.runtime.wait import Waitable
from agentflow.transport.network import Network

if TYPE_CHECKING:
    import pandas as pd

    from agentflow.agents.agent import AgentCommunication
    from agentflow.check import History
    from agentflow.cluster.handles import MasterHandle, Request, WorkerHandle
    from agentflow.cluster.integrations.as_dask import DaskScheduler
    from agentflow.cluster.keyvalue import KeyValueClient
    from agentflow.cluster.streams.stream import Stream
    from agentflow.core.agents.messages import AgentMessage
    from agentflow.core.scheduling import QueueStats
    from agentflow.locks import BlockingLock, LockInfo
    from agentflow.observe.explaining import Explanation
    from agentflow.observe.tables.frames import ClusterFrames
    from agentflow.transport.tcp import Tally


_T = TypeVar("_T")

STEPS: Final = 300_000
"""The default step limit of the search for a linearization."""

MEMBERSHIP_SECS: Final = 10.0
"""The default timeout for adding or removing a master."""


class ClusterAPI(Watchable, SuggestsNames):
    """The methods of every cluster, in real or virtual time. Each checks its arguments and calls a collaborator."""

    _suggestions = OF_CLUSTER

    _hidden = frozenset(
        "began called cancel discard forget has_pace heartbeat_ages is_moving lock_rows masters_up moves_time names_of "  # noqa: SIM905
        "own_nodes plane read records reprioritize retry speed_changes stored telemetry wait".split()
    )

    def __init__(self, backend: Backend, commands: Commands, runs: RunManager) -> None:
        self._backend = backend
        self._commands = commands
        self._runs = runs
        self._membership = Membership(backend, commands)

    @property
    def now(self) -> float:
        """Seconds since the cluster started; virtual seconds in a simulation. The time stops when the cluster is closed."""
        return self._backend.now

    @property
    def closed(self) -> bool:
        """Whether the cluster has been closed."""
        return self._backend.closed

    # --- Runs -----------------------------------------------------------------------------------------------

    def _start_job(self, make: Callable[..., Job], work: Any, inputs: Any, keywords: dict[str, Any]) -> Run:
        """Build a job with `make`, and submit it. `make` removes the options that it uses from `keywords`."""
        self._backend.check_open()
        job = make(work, inputs, keywords)
        # Processes that start here load while the calls are copied, compiled and committed. But if the results
        # exist already, no call will need them.
        may_have_results = self._runs.cache is not None or job.reuse is not None
        if not may_have_results:
            self._backend.start_processes(job.flow)

        def submit() -> Run:
            run = self._runs.submit(
                job.flow, job.idempotency_key, job.commit_timeout, keep=job.keep, reuse=job.reuse
            )
            caller = progress_of(run).caller
            if (order := order_here(self._backend.calls)) is not None:  # a task of this cluster is submitting
                caller.parent = order.run
            caller.is_owner = True
            caller.can_look_up = job.idempotency_key is not None
            caller.expects_no_error = went_to_function(keywords)
            return run

        if not self._backend.must_await:
            return submit()
        # An agent's coroutine runs on the same loop as the masters, so it must not block until they reply.
        from agentflow.cluster.submitting.pending_run import PendingRun

        return cast("Run", PendingRun(submit))

    # `implemented_by` makes these the bodies of `submit`, `map` and `apply`, which only declare the signatures. They get
    # just the keywords that were passed, because an omitted option must not clash with a parameter of the function.

    def _submit(self, work: Any, *args: Any, **keywords: Any) -> Run:
        return self._start_job(job_of_submit, work, args, keywords)

    def _map(self, fn: Any, *iterables: Any, **keywords: Any) -> Run:
        return self._start_job(job_of_map, fn, iterables, keywords)

    def _apply(self, fn: Any, rows: Any, **keywords: Any) -> Run:
        return self._start_job(job_of_apply, fn, rows, keywords)

    @implemented_by(_submit)
    def submit(
        self,
        work: Workflow | TaskHandle[Result_co] | MapHandle | TaskFunction[Result_co],
        *args: Any,
        retries: int = 0,
        timeout: float | None = None,
        max_running: Any = None,
        rate_limit: Any = None,
        task_seed: Any = None,
        executor: Any = None,
        return_exceptions: Any = False,
        idempotency_key: str | None = None,
        commit_timeout: float | None = None,
        keep: Keep = None,
        reuse: Run | None = None,
        **kwargs: Any,
    ) -> Run[Result_co]:
        """Submit a workflow or a function call. Return once a majority of the masters has stored it.

        A task that runs on a thread may itself submit work and wait for it. Other tasks use its slot and resources
        meanwhile, so its worker may briefly exceed its slots when the task resumes. On other executors, a task returns
        a `Workflow` instead, whose tasks replace it.

        Parameters
        ----------
        work : Workflow, handle or callable
            A workflow, or a function to call once with the remaining arguments. Keywords that `Workflow.add` defines
            (`priority`, `group`, ...) are options of that task. A handle, such as `flow["daily"]`, runs only that task
            or map and its dependencies, and the run's result is its result.
        retries, timeout, max_running, rate_limit : optional
            How often a failed call is repeated; the seconds after which a call fails; the most calls of the function at
            once; and the most per unit of time, such as "10/s".
        task_seed : int, optional
            Makes the draws from `random` and `np.random` repeatable; see `Workflow.add`.
        executor : {"threads", "processes", "auto"}, optional
            Where the function runs, in place of the cluster's choice; see `Workflow.add`.
        return_exceptions : bool
            As for `map`.
        idempotency_key : str, optional
            Submitting again with the same key returns the same run, which makes it safe to retry after `Unknown`.
            Using the key for other tasks, functions or arguments is an error.
        commit_timeout : float, optional
            Seconds to wait for the majority; by default the masters' `replication_timeout_ms`, and one more for every
            20,000 tasks. A simulation without a leader waits one election timeout longer.
        keep : bool, task, or list of tasks, optional
            Which results to keep once no task needs them: all (True), only those of the final tasks (False), or those
            and the given ones. By default up to 1 GiB of intermediate results are kept, less on a small machine. Beyond
            that the largest are freed, and reading one takes it from the cache or recomputes it with a warning.
        reuse : Run, optional
            An earlier run whose results are reused for tasks with the same code, arguments and inputs. The comparison
            includes what the code refers to: helpers, globals, closures, classes and your own modules, and installed
            packages by version. In doubt a task is recomputed, and a warning says why. Without `cache=`, a cluster records
            its tasks' files only from its first `reuse=` on, so that one recomputes the tasks that may use any.

        Returns
        -------
        Run
            The handle to wait on and read results from. In an agent's coroutine, write
            `run = await cluster.submit(...)`, which returns the finished run.

        Raises
        ------
        Refused
            Nothing was started: the workflow is invalid, or no majority of masters is reachable (`NoQuorum`).
        Unknown
            The run may have started. To find out, submit again with the idempotency key in the error's `key`.
        StorageFailed
            Nothing was started: the functions and arguments could not be stored, for example on a full disk.

        Examples
        --------
        >>> import agentflow as af
        >>> cluster = af.Simulation(masters=1, workers=2)
        >>> cluster.submit(pow, 2, 10, retries=3).result()
        1024
        >>> flow = af.Workflow("total")
        >>> total = flow.add(sum, flow.map(len, ["a", "bb", "ccc"]))
        >>> cluster.submit(flow).result(total)
        6
        """
        raise NotImplementedError

    @implemented_by(_map)
    def map(
        self,
        fn: TaskFunction[Result_co],
        *iterables: Iterable[Any],
        chunksize: int | None = None,
        batch_size: Any = None,
        retries: int = 0,
        timeout: float | None = None,
        max_running: Any = None,
        rate_limit: Any = None,
        task_seed: Any = None,
        executor: Any = None,
        return_exceptions: Any = False,
        idempotency_key: str | None = None,
        commit_timeout: float | None = None,
        keep: Keep = None,
        reuse: Run | None = None,
        **options: Any,
    ) -> Run[list[Result_co]]:
        """Call a function on each item, with one task per item. `run.result()` returns the list of results.

        Parameters
        ----------
        fn : callable
            The function.
        *iterables : iterable
            The items. With several iterables, the function gets one item of each, as with the built-in `map`.
        chunksize : int, optional
            The number of items per task. Short tasks are batched anyway, so this helps only for calls of less than a
            millisecond. If one call raises, its whole chunk fails, and the error names its item.
        batch_size : int, optional
            For a function that takes a list of items and returns one result for each, such as a model: the most items in
            one call. Each item keeps its own task, result, error and entry in the cache; see `Workflow.map`. If the
            function accepts this keyword, it gets it; write `af.Option(32)` then.
        retries, timeout, max_running, rate_limit : optional
            How often a failed call is repeated; the seconds after which a call fails; the most calls of the function at
            once; and the most per unit of time, such as "10/s".
        task_seed : int, optional
            Makes the draws from `random` and `np.random` repeatable; see `Workflow.add`.
        executor : {"threads", "processes", "auto"}, optional
            Where the function runs, in place of the cluster's choice; see `Workflow.add`.
        return_exceptions : bool
            Return the exception of a failed call in place of its result, after its retries. Each item is then a task,
            whatever `chunksize` is. If the function accepts this keyword, it gets it; write `af.Option(True)` then.
        idempotency_key, commit_timeout, keep, reuse
            As for `submit`. If the function has a parameter of the same name, the value goes to the function instead.
        **options
            Options of the tasks, as for `Workflow.map`.

        Examples
        --------
        >>> import agentflow as af
        >>> af.Simulation(masters=1, workers=2).map(pow, [2, 3, 4], [3, 2, 1]).result()
        [8, 9, 4]
        """
        raise NotImplementedError

    def starmap(
        self,
        fn: TaskFunction[Result_co],
        iterable: Iterable[Iterable[Any]],
        chunksize: int | None = None,
        **options: Any,
    ) -> Run[list[Result_co]]:
        """Call `fn(*row)` for each row of an iterable. The options and the run are those of `map`.

        Examples
        --------
        >>> import agentflow as af
        >>> af.Simulation(masters=1, workers=2).starmap(pow, [(2, 3), (3, 2)]).result()
        [8, 9]
        """
        return self._start_job(job_of_starmap, fn, iterable, {**options, "chunksize": chunksize})

    @implemented_by(_apply)
    def apply(
        self,
        fn: TaskFunction[Result_co],
        rows: Any,
        *,
        chunksize: int | None = None,
        batch_size: Any = None,
        retries: int = 0,
        timeout: float | None = None,
        max_running: Any = None,
        rate_limit: Any = None,
        task_seed: Any = None,
        executor: Any = None,
        return_exceptions: Any = False,
        idempotency_key: str | None = None,
        commit_timeout: float | None = None,
        keep: Keep = None,
        reuse: Run | None = None,
        **options: Any,
    ) -> Run[list[Result_co]]:
        """Call a function on each row of a DataFrame, each value of a Series, or each group of a groupby.

        `run.table()` returns the rows with their results and errors, and `run.result()` the list of results.

        Parameters
        ----------
        fn : callable
            A function of one row, value or group, as for pandas' `apply`; or one whose parameters name columns. Each of
            those gets the column, or else the level of the index, of its name; if there is none, a keyword from
            `options` or its default. `**kwargs` gets all other columns.
        rows : DataFrame, Series or groupby
            The rows, for example from `grid`. They are copied. A dict of columns, a list of dicts, and a DataFrame or
            Series of Polars are converted to pandas. Their nulls reach the function as None.
        chunksize : int, optional
            The number of rows per task, for calls of less than a millisecond. If a call raises, the other rows of its
            chunk are still computed and appear in the table. Retries and timeouts apply to whole chunks. By default each
            row is a task.
        batch_size : int, optional
            As for `map`. The function gets a list for each column that it names, or with `axis=1` a DataFrame.
        retries, timeout, max_running, rate_limit : optional
            How often a failed call is repeated; the seconds after which a call fails; the most calls of the function at
            once; and the most per unit of time, such as "10/s".
        task_seed : int, optional
            Makes the draws from `random` and `np.random` repeatable; see `Workflow.add`.
        executor : {"threads", "processes", "auto"}, optional
            Where the function runs, in place of the cluster's choice; see `Workflow.add`.
        return_exceptions, idempotency_key, commit_timeout, keep, reuse
            As for `map`.
        **options
            Options of the tasks, as for `Workflow.map`, and keyword arguments that are the same for all rows. `axis=1`,
            `args=`, `result_type="expand"` and `include_groups=` work as in pandas.

        Raises
        ------
        InvalidConfig
            If a parameter has no column, keyword or default, or has both a column and a keyword. Nothing was started.

        Examples
        --------
        >>> import agentflow as af
        >>> def area(width, height): return width * height
        >>> cluster = af.Simulation(masters=1, workers=2)
        >>> cluster.apply(area, af.grid(width=[2, 3], height=[10])).table()
           width  height  result error
        0      2      10      20  <NA>
        1      3      10      30  <NA>
        """
        raise NotImplementedError

    def imap(
        self,
        fn: TaskFunction[Result_co],
        /,
        *iterables: Iterable[Any],
        buffersize: int | None = None,
        ordered: bool | None = None,
        progress: bool | None = None,
        **options: Any,
    ) -> Stream[Result_co]:
        """Call a function on each item and yield the results in order, reading only a bounded number of items ahead.

        The iterable may be endless. The items are submitted in batches, each a run that is released once its results have
        been read. A generator is read on a separate thread, so results arrive even while it waits for its next item.

        Parameters
        ----------
        fn : callable
            The function.
        *iterables : iterable
            The items. With several iterables, the function gets one item of each, as with the built-in `map`.
        buffersize : int, optional
            The most items that are read ahead of the results. By default four per slot and at least 16; for short calls it
            grows, up to 4,096. With `batch_size` it is two batches for each call that may run at once.
        ordered : bool, optional
            If false, yield each result as soon as it exists, so that a slow call does not delay the others.
        progress : bool, optional
            If false, show no progress line.
        **options
            Options of the tasks, `batch_size` and `return_exceptions`, as for `map`. If the function has a parameter
            `buffersize`, `ordered` or `progress`, that value goes to the function instead.

        Returns
        -------
        iterator
            The results. A call that failed raises `TaskFailed` at its position, and the next `next()` continues with the
            following item. An error of the iterable is raised after the results before it. Calling `close()`, dropping
            the iterator, as `break` does, or interrupting it cancels the remaining calls.

        Examples
        --------
        >>> import itertools, agentflow as af
        >>> cluster = af.Simulation(masters=1, workers=2)
        >>> squares = cluster.imap(lambda n: n * n, itertools.count(), buffersize=8)
        >>> list(itertools.islice(squares, 5))
        [0, 1, 4, 9, 16]
        >>> squares.close()
        """
        from agentflow.cluster.streams.stream import start_stream

        self._backend.check_open()
        own = take_own_options(fn, options, buffersize=buffersize, ordered=ordered, progress=progress)
        return start_stream(self._runs, fn, iterables, options, **own)

    def as_joblib(self, *, n_jobs: int | None = -1, **options: Any) -> AbstractContextManager[Any]:
        """Make this cluster joblib's backend in the calling thread, and thus scikit-learn's.

        Parameters
        ----------
        n_jobs : int or None
            The default for code that gives no `n_jobs`; -1 means all slots. With None, such code runs in the caller.
        **options
            Options for every call's task, as for `Workflow.add`: `retries`, `timeout`, `group`, `cache`, ...

        Returns
        -------
        joblib.parallel_config
            Leaving its `with` block restores the previous backend, and leaves the cluster running.

        Raises
        ------
        MissingExtra
            If joblib is not installed.

        Examples
        --------
        >>> import agentflow as af
        >>> from joblib import Parallel, delayed
        >>> with af.Cluster(masters=1, workers=1) as cluster, cluster.as_joblib():
        ...     Parallel(n_jobs=-1)(delayed(pow)(2, n) for n in range(4))
        [1, 2, 4, 8]
        """
        from agentflow.cluster.integrations.as_joblib import joblib_config

        return joblib_config(self._runs, n_jobs, options)

    def as_dask(self, **options: Any) -> DaskScheduler:
        """Return a Dask scheduler that runs each computation as one run of this cluster.

        It serves `dask.dataframe`, `dask.array`, `dask.bag`, `dask.delayed` and xarray.

        Parameters
        ----------
        **options
            Options for every task, as for `Workflow.add`: `retries`, `timeout`, `group`, `cache`, ...

        Returns
        -------
        callable
            Pass it as `scheduler=`, or use it in a `with` statement to make it Dask's default.

        Raises
        ------
        MissingExtra
            If Dask 2025.1 or later is not installed.

        Examples
        --------
        >>> import agentflow as af
        >>> import dask.array as da
        >>> with af.Cluster(masters=1, workers=1) as cluster, cluster.as_dask():
        ...     print(da.arange(10, chunks=5).sum().compute())
        45
        """
        from agentflow.cluster.integrations.as_dask import DaskScheduler

        return DaskScheduler(self._runs, options)

    def attach(self, run_id: RunId) -> Run:
        """Return an existing run. At a home or on several machines, another program may have submitted it.

        Raises
        ------
        NoSuchTask
            If there is no run with that id.
        NoQuorum
            If another program may have submitted it, and there is no leader to ask.

        Examples
        --------
        >>> import agentflow as af
        >>> cluster = af.Simulation(masters=1, workers=1)
        >>> run_id = cluster.submit(pow, 2, 10).id
        >>> cluster.attach(run_id).result()
        1024
        """
        run = self._runs.attach(run_id)
        progress_of(run).caller.can_look_up = True
        return run

    @property
    def runs(self) -> dict[RunId, Run]:
        """All runs by id, including those of other programs that share the cluster."""
        runs = self._runs.all()
        if level_of_caller() == 2:  # the program itself, and not a view
            for run in runs.values():
                progress_of(run).caller.can_look_up = True
        return runs

    # --- Keys, locks and agents -----------------------------------------------------------------------------

    def client(self, name: str) -> KeyValueClient:
        """Return a client of the replicated key-value store. Each name has its own session.

        Examples
        --------
        >>> import agentflow as af
        >>> client = af.Simulation(masters=3).client("me")
        >>> client.set("x", 1)
        >>> client.cas("x", 1, 2), client.get("x")
        (True, 2)
        """
        from agentflow.cluster.keyvalue import KeyValueClient

        backend = self._backend
        backend.check_open()
        if not isinstance(name, str) or not name:
            raise InvalidConfig(f"a client's name must be a non-empty string, not {name!r}", field="name")
        check_readable(KeySet(name, None))
        backend.read(lambda: backend.deployment.add_client(name))
        return KeyValueClient(self._commands, name)

    @suggests_arguments(ARGUMENTS_OF_CLUSTER_LOCK)
    def lock(
        self,
        key: str,
        metadata: Any = None,
        *,
        max_duration: timedelta | float | None = 0.0,
        on_lost: Callable[[str], None] | None = None,
        holders: int = 1,
        keep_secs: timedelta | float = 0.0,
    ) -> BlockingLock:
        """Return a distributed lock to use in a `with` statement. Its lease is renewed while it is held.

        Parameters
        ----------
        key : str
            The lock's name. It excludes tasks with `locks=[key]` and other users of the same database.
        metadata : Any
            Any JSON value; it is shown in `frames.locks()`.
        max_duration : timedelta or float, optional
            How long to wait if the lock is taken; None waits indefinitely.
        on_lost : callable, optional
            Called with the reason, on another thread, if the lease is lost.
        holders, keep_secs
            The number of simultaneous holders, and the minimum time for which the lock stays taken; see `BlockingLock`.

        Raises
        ------
        LockHeld
            On entering, if the lock is still taken after `max_duration`.
        LockLost
            On leaving, if the lease was lost and the body raised nothing.

        Examples
        --------
        >>> import agentflow as af
        >>> with af.Cluster(masters=1, workers=0) as cluster, cluster.lock("report"):
        ...     print("only one program at a time gets here")
        only one program at a time gets here
        """
        self._backend.check_open()
        task = current_task()
        owner = current_agent.get() if task is None else task.worker
        return self._backend.locks.hold(
            owner or CLIENT,
            key,
            metadata,
            backend=self._backend,
            max_duration=max_duration,
            on_lost=on_lost,
            holders=holders,
            keep_secs=keep_secs,
        )

    def force_release(self, key: str, reason: str | None = None) -> bool:
        """Release a stuck lock regardless of its holder, and make the holder's token stale.

        The holder gets `LockLost`: at once in this process, and in another at its next renewal. The attempt of a task
        that declared the lock fails, and its result is discarded. The task runs again if it has `retries=`.

        Parameters
        ----------
        key : str
            The lock, as in `frames.locks()`.
        reason : str, optional
            Recorded in the trace, and shown with the lease.

        Returns
        -------
        bool
            False if the lock was free. Nothing has changed then.

        Examples
        --------
        >>> import agentflow as af
        >>> sim = af.Simulation(masters=1, workers=1)
        >>> run = sim.submit(print, locks=["etl"], duration=3600)
        >>> sim.run_for(10).force_release("etl", "it hangs"), sim.force_release("etl")
        (True, False)
        """
        from agentflow.locks.checks import checked_key

        self._backend.check_open()
        if not isinstance(reason, str | None):
            raise InvalidConfig(f"reason must be a string, not {reason!r}", field="reason", value=reason)
        return self._backend.locks.force_release(checked_key(key), reason)

    def agent(self, name: str, **settings: int) -> AgentCommunication:
        """Return the agent of that name, starting it if it does not exist.

        An agent is a node, so it can be killed, paused and partitioned like any other.

        Parameters
        ----------
        name : str
            The agent's name.
        **settings : int
            The `capacity` of its mailbox, the length of its `history`, and how many messages it handles in `parallel`;
            see `AgentCommunication`.

        Examples
        --------
        >>> import agentflow as af
        >>> cluster = af.Simulation(masters=0)
        >>> planner, critic = cluster.agent("planner"), cluster.agent("critic")
        >>> cluster.agent("planner") is planner
        True
        """
        from agentflow.agents.agent import agent_of

        self._backend.check_open()
        return agent_of(self._backend.bus(), name, **settings)

    # --- Masters and workers --------------------------------------------------------------------------------

    @property
    def leader(self) -> NodeId | None:
        """The id of the leader, or None while there is none."""
        return self._backend.leader()

    @property
    def masters(self) -> Mapping[NodeId, MasterHandle]:
        """The voting masters by id. A master that is still joining is not included."""
        from agentflow.cluster.handles import MasterHandle, Nodes

        return Nodes(self._backend.voters(), lambda node: MasterHandle(self._backend, self, node))

    @property
    def workers(self) -> Mapping[NodeId, WorkerHandle]:
        """The workers by id."""
        from agentflow.cluster.handles import Nodes, WorkerHandle

        return Nodes(self._backend.workers(), lambda node: WorkerHandle(self._backend, self, node))

    def add_master(self, *, timeout: float | None = MEMBERSHIP_SECS) -> MasterHandle:
        """Start another master. It first catches up with the log as a learner, and then becomes a voter.

        When this returns, any majority of the masters, counting the new one, can elect a leader.

        Parameters
        ----------
        timeout : float, optional
            Seconds to wait until it votes; None waits indefinitely.

        Returns
        -------
        MasterHandle
            The new master.

        Raises
        ------
        Refused
            If there is no leader. No master was started.
        TimedOut
            If it does not become a voter in time. It still joins as soon as it can. Until then, `add_master()` waits for
            it instead of starting another, and `remove_master` cancels it.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.run_until(lambda s: s.leader)
        >>> sim.add_master().id, len(sim.masters)
        ('master-4', 4)
        """
        from agentflow.cluster.handles import MasterHandle

        return MasterHandle(self._backend, self, self._membership.add_master(checked_timeout(timeout)))

    def remove_master(self, master: Any, *, timeout: float | None = MEMBERSHIP_SECS) -> None:
        """Remove a master permanently.

        The master is stopped, and this call returns, once any majority of the others can elect a leader without it.

        Parameters
        ----------
        master : str or handle
            The master, which may be down. A leader transfers its leadership first.
        timeout : float, optional
            Seconds to wait; None waits indefinitely.

        Raises
        ------
        Refused
            If it is the only master, or if too few of the others are up and reachable to form a majority.
        TimedOut
            If it has not left in time. The message says whether it still will; calling again waits again.

        Examples
        --------
        >>> import agentflow as af
        >>> sim = af.Simulation(masters=3, seed=7).run_for(10)
        >>> sim.remove_master("master-3")
        >>> list(sim.masters)
        ['master-1', 'master-2']
        """
        self._membership.remove_master(master, checked_timeout(timeout))

    def transfer_leadership(self, to: Any, *, timeout: float | None = None) -> None:
        """Make another master the leader. Its log is brought up to date first, so the interruption is short.

        Parameters
        ----------
        to : str or handle
            The new leader.
        timeout : float, optional
            Seconds to wait; by default two election timeouts.

        Raises
        ------
        Refused
            If there is no leader, or the master is down.
        TimedOut
            If it does not become the leader in time. The old leader then continues, or another is elected.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.run_until(lambda s: s.leader)
        >>> follower = next(node for node in sim.masters if node != sim.leader)
        >>> sim.transfer_leadership(follower)
        >>> sim.leader == follower
        True
        """
        self._membership.transfer_leadership(to, timeout)

    def add_worker(
        self,
        group: str = "default",
        *,
        max_tasks: int | None = None,
        cpu_cores: float = 4.0,
        gpu_count: int = 0,
        resources: Mapping[str, float] | None = None,
        attributes: Mapping[str, str | float | bool] | None = None,
        executor: Any = None,
        dedicated: bool = False,
    ) -> WorkerHandle:
        """Start another worker.

        Parameters
        ----------
        group : str
            The worker's group. A task with `group=` runs only on the workers of that group, and there before
            the tasks without a group.
        max_tasks : int, optional
            The number of tasks that it runs at once; by default 4, or the size of its executor. If the cluster's executor
            is "processes", the default is the same as for the other workers.
        cpu_cores : float
            The number of cores against which its load is measured.
        gpu_count : int
            The number of GPUs that it offers as the resource `gpu`.
        resources, attributes : mapping, optional
            The values that are matched against the `resources=` and `requires=` of tasks.
        executor : str, Executor or callable, optional
            The executor for its tasks; by default the cluster's.
        dedicated : bool
            Run only the tasks of its group. Otherwise it also takes tasks without a group while it has none of its own.

        Examples
        --------
        >>> import agentflow as af
        >>> cluster = af.Simulation(masters=1, workers=0)
        >>> cluster.add_worker("gpu", gpu_count=1).group
        'gpu'
        >>> cluster.submit(pow, 2, 10, group="gpu").result()
        1024
        """
        from agentflow.cluster.handles import WorkerHandle

        worker_id = self._membership.add_worker(
            group,
            max_tasks=max_tasks,
            cpu_cores=cpu_cores,
            gpu_count=gpu_count,
            resources=resources,
            attributes=attributes,
            executor=executor,
            dedicated=dedicated,
        )
        return WorkerHandle(self._backend, self, worker_id)

    def drain(self, worker: Any) -> bool:
        """Let a worker finish the calls that have begun, and give it no more until `resume`, even if it restarts.

        This does not wait for those calls.

        Returns
        -------
        bool
            False if the worker was already draining.

        Examples
        --------
        >>> import agentflow as af
        >>> cluster = af.Simulation(masters=1, workers=2)
        >>> cluster.drain("worker-1")
        True
        >>> set(cluster.map(abs, range(8)).wait().frames.tasks().worker)
        {'worker-2'}
        >>> cluster.resume("worker-1")
        """
        return self._membership.drain(worker)

    def mark_unhealthy(self, worker: Any, error: object) -> list[TaskId]:
        """Take a worker offline until `resume`. Its tasks restart on other workers, without using up a retry.

        Parameters
        ----------
        worker : str or handle
            The worker.
        error : str or exception
            The reason, which `frames.workers()` and `diagnose()` show.

        Returns
        -------
        list of str
            The ids of the tasks that were taken from it.

        Examples
        --------
        >>> import agentflow as af
        >>> cluster = af.Simulation(masters=1, workers=1)
        >>> cluster.mark_unhealthy("worker-1", "disk full")
        []
        >>> cluster.frames.workers()[["status", "reason"]].values.tolist()
        [['OFFLINE', 'disk full']]
        """
        return self._membership.mark_unhealthy(worker, error)

    def remove_worker(self, worker: Any, *, drain: bool = True, timeout: float | None = None) -> None:
        """Remove a worker.

        Parameters
        ----------
        worker : str or handle
            The worker.
        drain : bool
            Wait for its running tasks to finish. Otherwise they restart on other workers.
        timeout : float, optional
            Seconds to wait for them; those that are left then restart on other workers.

        Examples
        --------
        >>> import agentflow as af
        >>> cluster = af.Simulation(masters=1, workers=2)
        >>> cluster.remove_worker("worker-1")
        >>> list(cluster.workers)
        ['worker-2']
        """
        self._membership.remove_worker(worker, drain=drain, timeout=timeout)

    # --- Custom nodes ---------------------------------------------------------------------------------------

    def add_node(self, node_id: str, make: Callable[[], Any]) -> None:
        """Add a custom node: an instance of your own class with callbacks (see `agentflow.core.custom_nodes.callbacks`).

        The existing custom nodes find it in their `ctx.peers` from then on.

        Parameters
        ----------
        node_id : str
            The node's name.
        make : callable
            The class, or a function that returns an instance. It is called each time the node starts.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> class Echo:
        ...     def on_local(self, msg, ctx): ctx.send(ctx.peers[0], {"type": "PING", "for": ctx.request})
        ...     def on_PING(self, msg, source, ctx): ctx.reply({"type": "PONG", "for": msg["for"]})
        ...     def on_PONG(self, msg, source, ctx): ctx.reply(f"PONG from {source}", to=msg["for"])
        >>> sim = Simulation(masters=0, seed=7)
        >>> sim.add_node("a", Echo); sim.add_node("b", Echo)
        >>> sim.ask("a", "go")
        'PONG from b'
        """
        self._backend.check_open()
        check_factory(make, "", "make")
        self._backend.add_node(node_id, make)

    def tell(self, node: Any, message: Any, *, user: str | None = None) -> Request:
        """Pass a message to the `on_local` callback of a custom node, without waiting for a reply; see `ask`.

        Returns
        -------
        Request
            Its `result` is the value that the node passes to `ctx.reply`.

        Raises
        ------
        Refused
            If the node is a master, a worker or a client, which accept messages only from each other.

        Examples
        --------
        >>> import agentflow as af
        >>> class Doubler:
        ...     def on_local(self, msg, ctx): ctx.reply(2 * msg)
        >>> sim = af.Simulation(nodes={"a": Doubler})
        >>> request = sim.tell("a", 21)
        >>> sim.run_until(lambda s: request.done), request.result
        (True, 42)
        """
        from agentflow.core.custom_nodes.context import plain_copy
        from agentflow.core.machine import FromUser

        node_id = self._membership.custom_node_id(
            node, f"so it cannot take {message!r}; clients ask masters: client(name).set(key, value)"
        )
        # Copied here, so that a message that cannot be sent raises in the caller and not in the node.
        request = plain_copy(message)
        if user is not None:
            if not (isinstance(user, str) and user):
                raise InvalidConfig(f"user must be a name, such as 'ann', not {user!r}", field="user")
            request = FromUser(user, request)
        return self._send_request(node_id, request, f"{message!r} to {node_id}")

    def _send_request(self, node_id: NodeId, message: Any, label: str) -> Request:
        from agentflow.cluster.handles import send_request

        return send_request(self._backend, node_id, message, label)

    def ask(self, node: Any, message: Any, *, timeout: float = 60.0, user: str | None = None) -> Any:
        """Pass a message to the `on_local` callback of a custom node, and return its reply.

        Parameters
        ----------
        node : str
            The node.
        message : plain data
            The message.
        timeout : float
            Seconds to wait; virtual seconds in a simulation.
        user : str, optional
            The process that makes the request in `history()`; by default each node has one user. The node does not see it.

        Raises
        ------
        TimedOut
            If there is no reply in time. One may still come.
        PeerDown
            If the node is down, or goes down before it replies.

        Examples
        --------
        >>> import agentflow as af
        >>> class Doubler:
        ...     def on_local(self, msg, ctx): ctx.reply(2 * msg)
        >>> af.Simulation(nodes={"a": Doubler}).ask("a", 21)
        42
        """
        from agentflow.cluster.handles import await_reply

        self._backend.check_can_wait()
        request = self.tell(node, message, user=user)
        if not await_reply(self._backend, request, timeout):
            raise TimedOut(
                f"{self._membership.node_id(node)} did not reply to {message!r} within {timeout:g} s. Either it "
                "is still waiting for a message or a timer, or it lacks a call of ctx.reply(...) in its "
                "on_local or of ctx.reply(..., to=request) later"
            )
        return request.result

    def node(self, node_id: str) -> Any:
        """Return a copy of a custom node, to inspect its attributes; None while it is down.

        It is a copy because the node itself keeps running on another thread.

        Examples
        --------
        >>> import agentflow as af
        >>> class Recorder:
        ...     def on_local(self, msg, ctx): self.last = msg; ctx.reply("ok")
        >>> with af.Cluster(nodes={"a": Recorder}) as cluster:
        ...     cluster.ask("a", "hello"), cluster.node("a").last
        ('ok', 'hello')
        """
        checked = self._membership.custom_node_id(node_id, "so it has no object to inspect")
        return self._backend.read(lambda: _copy_of_node(self._backend.deployment.host.machine(checked)))

    # --- Faults ---------------------------------------------------------------------------------------------

    @property
    def network(self) -> Network:
        """The network between the nodes. Its `loss`, `latency_ms` and other settings may be changed at any time."""
        return self._backend.network

    def kill(self, node: Any) -> None:
        """Crash a node. Only the contents of its disk survive.

        Examples
        --------
        >>> import agentflow as af
        >>> cluster = af.Simulation(masters=3, workers=1)
        >>> run = cluster.submit(pow, 2, 10)
        >>> cluster.kill(cluster.leader)
        >>> run.result()
        1024
        """
        self._membership.kill(node)

    def restart(self, node: Any) -> None:
        """Start a node again from its disk. A custom node uses the current definition of its class.

        Examples
        --------
        >>> import agentflow as af
        >>> sim = af.Simulation(masters=1)
        >>> sim.client("me").set("x", 1)
        >>> sim.kill("master-1")
        >>> sim.restart("master-1")
        >>> sim.client("me").get("x")
        1
        """
        self._membership.restart(node)

    def pause(self, node: Any) -> None:
        """Suspend a node, like a stopped process. Its incoming messages are queued.

        Examples
        --------
        >>> import agentflow as af
        >>> sim = af.Simulation(masters=3)
        >>> sim.pause("master-1")
        >>> sim.masters["master-1"].state
        'paused'
        """
        self._membership.pause(node)

    def resume(self, node: Any) -> None:
        """Resume a paused node, or a worker after `drain` or `mark_unhealthy`.

        If a worker is both paused and drained, the first call ends only the pause.

        Examples
        --------
        >>> import agentflow as af
        >>> sim = af.Simulation(masters=3)
        >>> sim.pause("master-1")
        >>> sim.resume("master-1")
        >>> sim.masters["master-1"].state
        'up'
        """
        self._membership.resume(node)

    def slow(self, node: Any, ms: float, *, to: Any = None) -> None:
        """Delay every message from or to a node by `ms` milliseconds; 0 removes the delay.

        With `to=`, only the messages that it sends to that node are delayed.

        Examples
        --------
        >>> import agentflow as af
        >>> sim = af.Simulation(masters=1)
        >>> sim.slow("master-1", 200)
        >>> client = sim.client("me")
        >>> client.set("x", 1)
        >>> start = sim.now
        >>> client.get("x"), sim.now - start > 0.4
        (1, True)
        """
        self._membership.slow(node, ms, to)

    def partition(self, *groups: Collection[Any]) -> None:
        """Partition the network into groups of nodes. A node that is in no group keeps all its links.

        Examples
        --------
        >>> import agentflow as af
        >>> sim = af.Simulation(masters=3, seed=7)
        >>> sim.partition({"master-1"}, {"master-2", "master-3"})
        >>> sim.run_for(20).leader in ("master-2", "master-3")
        True
        >>> sim.heal()
        """
        self._membership.partition(groups)

    def heal(self) -> None:
        """Restore every link that was cut.

        Examples
        --------
        >>> import agentflow as af
        >>> sim = af.Simulation(masters=3, seed=7)
        >>> sim.partition({"master-1"}, {"master-2"}, {"master-3"})
        >>> print(sim.run_for(20).leader)
        None
        >>> sim.heal()
        >>> sim.run_until(lambda s: s.leader)
        True
        """
        self._membership.heal()

    # --- Inspection -----------------------------------------------------------------------------------------

    def diagnose(self, message: AgentMessage | str | None = None) -> Explanation:
        """Explain what is wrong with the cluster, if anything, or what happened to an agent's message.

        Parameters
        ----------
        message : AgentMessage or str, optional
            A message, or the id that `send_to_agent` returned.

        Returns
        -------
        Explanation
            A string with one line per finding. Its `causes` names the findings, and the details are attributes.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.run_until(lambda s: s.leader)
        >>> for master in ("master-2", "master-3"):
        ...     sim.kill(master)
        >>> why = sim.run_for(10).diagnose()
        >>> print(why)
        There is no leader: 1 of 3 masters is up, and a majority needs 2. ...
        >>> why.cause, why.down
        ('lost_quorum', ('master-2', 'master-3'))
        """
        from agentflow.observe.diagnosis import diagnose_cluster, diagnose_message

        return (
            diagnose_cluster(self._backend) if message is None else diagnose_message(self._backend, message)
        )

    def history(
        self, request: Callable[[Any], Any] | None = None, answer: Callable[[Any], Any] | None = None
    ) -> History:
        """Return the requests to custom nodes and to the key-value store, with their replies.

        Pass the result to `af.check_history` or `af.check_linearizable`.

        The register and key-value models know `read` and `get`;
        `write`, `put`, `set` and `append` with one value; and `cas` with two, in upper or lower case. A
        request is `"read"` or `("write", 3)`, has a key before its values as in `("cas", "x", 1, 2)`, or is a
        dict or an object such as `{"type": "WRITE", "key": "x", "value": 3}`, where `cas` has `from` and
        `to`, or `old` and `new`. Your own model receives other requests in the same forms, such as
        `("add", 2)`.

        If a reply has a `value`, that is the result. An operation whose reply is an error, such as
        `{"type": "error", "code": 11}`, `{"ok": False}` or `"timeout"`, does not count as completed.

        Where the nodes are processes, some events may not have been reported, so the history is never `whole`.

        Parameters
        ----------
        request : callable, optional
            Translates a request into one of these forms, or returns None to leave it out.
        answer : callable, optional
            Returns the value in a reply; or `af.Refused("...")` if the operation did not take effect, and
            `af.Unknown("...")` if it may have.

        Examples
        --------
        >>> from agentflow import Simulation, check_linearizable
        >>> class Register:
        ...     def on_start(self, ctx): self.value = None
        ...     def on_local(self, msg, ctx):
        ...         if msg != "read": self.value = msg[1]
        ...         ctx.reply(self.value)
        >>> sim = Simulation(seed=1, nodes={"a": Register, "b": Register})
        >>> sim.ask("a", ("write", 3)), sim.ask("b", "read")
        (3, None)
        >>> check_linearizable(sim.history(), "register")
        <Verdict violated: linearizable: ...>
        """
        from agentflow.check.histories.node_history import history_of_trace

        deployment = self._backend.deployment
        history = history_of_trace(self._backend.records(), deployment.custom.factories, request, answer)
        if not deployment.holds_nodes:
            history.whole = False
        return history

    @property
    def frames(self) -> ClusterFrames:
        """The cluster's tables as DataFrames, such as `frames.tasks()` and `frames.workers()`."""
        from agentflow.observe.tables.frames import ClusterFrames

        self._note_outcomes_read()
        return ClusterFrames(self)

    def _note_outcomes_read(self) -> None:
        for run in self._runs.registry.all_progress():
            run.note_outcome_read()

    def queue_stats(self) -> QueueStats:
        """Return statistics of the task queue. `frames.queue()` has its history.

        Returns
        -------
        QueueStats
            The waiting tasks by priority and by group, waiting times and rates. Its `dead_letters` are the tasks that
            failed permanently.

        Examples
        --------
        >>> import agentflow as af
        >>> sim = af.Simulation(masters=1, workers=0)
        >>> run = sim.map(abs, [1, 2, 3])
        >>> sim.queue_stats().depth
        3
        """
        from agentflow.observe.tables.queue_stats import queue_stats
        from agentflow.observe.waits import account_of

        self._note_outcomes_read()
        backend = self._backend
        return backend.read(lambda: queue_stats(account_of(backend), backend.now))

    def memory(self) -> pd.DataFrame:
        """Return a row for each run, with the size and number of its stored values and the number released."""
        import pandas as pd

        from agentflow.observe.tables.rows import MEMORY_COLUMNS, memory_rows

        backend, runs = self._backend, self._runs
        if runs.retention is not None:
            backend.read(runs.retention.sweep)
        rows = backend.read(lambda: list(memory_rows(backend.plane(), runs.is_freed)))
        return pd.DataFrame(rows, columns=list(MEMORY_COLUMNS)).astype(MEMORY_COLUMNS)

    def refusals(self) -> dict[NodeId, tuple[Tally, ...]]:
        """Return the connections that each process has refused; empty if all nodes are in this process."""
        return self._backend.refusals()

    # No return annotation: given `Any`, Jedi offers no completions, and the real type is in a higher layer.
    @property
    def plot(self):  # type: ignore[no-untyped-def]  # noqa: ANN201
        """Pictures with a `.save()` method: `panel()`, `elections(ax=)`, `logs()`, `queue(ax=)`, `topology()` and more."""
        return draw("plot", self)

    def diagram(
        self,
        *,
        start: float | None = None,
        end: float | None = None,
        nodes: Iterable[Any] | None = None,
        kinds: str | Iterable[str] | None = None,
        **look: Any,
    ) -> Any:
        """Return a space-time diagram, with a line per node and an arrow per message. It has a `.save()` method.

        Parameters
        ----------
        start, end : float, optional
            The time range in seconds; by default the whole trace.
        nodes : iterable, optional
            The nodes to show, in order.
        kinds : str or iterable of str, optional
            The messages to show, by family (`election`, `append`, `heartbeat`, `client`, `work`, `agent`, `other`) or by
            type, as in `Simulation.hold`. A `ctx.call` comes with its reply. The default is everything except heartbeats;
            `"all"` includes them.
        **look
            `width` is in pixels. `by="events"` spaces the events evenly and `by="time"` places them by time; the default
            is `"events"` if no message has latency. `label` is the text beside a message: a function of the message, or
            a field name. In a simulation, `state` is the text on a node's line: a function of the node, an attribute
            name, or True for the attributes that each event changed. `conversation` selects the messages of agents by
            the conversation's name or the id of any of its messages, as in `frames.mail()`, and shows their content.

        Examples
        --------
        >>> import agentflow as af
        >>> sim = af.Simulation(masters=3, seed=7).run_for(10)
        >>> sim.diagram(kinds="election").svg().startswith("<svg")
        True
        """
        return draw("diagram", self)(start=start, end=end, nodes=nodes, kinds=kinds, **look)

    def film(
        self,
        start: float | None = None,
        end: float | None = None,
        *,
        nodes: Iterable[Any] | None = None,
        kinds: str | Iterable[str] | None = None,
        state: str | Callable[[Any], Any] | None = None,
        edges: str | Callable[[Any], Any] | None = None,
        **look: Any,
    ) -> Any:
        """Return an animation of the masters with their logs, or of custom nodes on their graph, and of their messages.

        It plays without a kernel and has `.save()`. Playback slows down while messages are in flight and skips idle periods.

        Parameters
        ----------
        start, end : float, optional
            The time range in seconds; by default the whole trace, or as much of it as fits.
        nodes, kinds : optional
            As for `diagram`.
        state : str or callable, optional
            What colours a custom node: the name of an attribute, or a function of the node. By default its decision.
        edges : str or callable, optional
            The edges that a custom node marks: the name of an attribute, or a function of the node. Its value is a
            neighbour, None, a collection of neighbours, or a dict from neighbours to booleans.
        **look
            `width` in pixels.
        """
        return draw("film", self)(
            start=start, end=end, nodes=nodes, kinds=kinds, state=state, edges=edges, **look
        )

    def report(self, path: str | os.PathLike[str]) -> Path:
        """Write a self-contained HTML report on the cluster and its runs, and return its path."""
        written: Path = draw("report", self)(path)
        return written

    # --- Low-level access, hidden from tab completion -------------------------------------------------------

    @property
    def began(self) -> float:
        """The Unix time at which the cluster started."""
        return self._backend.began

    @property
    def speed_changes(self) -> tuple[SpeedChange, ...]:
        """When the speed of its clock changed."""
        return self._backend.speed_changes

    @property
    def called(self) -> str:
        """The name used in messages."""
        return self._backend.called

    @property
    def has_pace(self) -> bool:
        """Whether cluster time can be slowed down or stopped."""
        return self._backend.has_pace

    @property
    def moves_time(self) -> bool:
        """Whether time advances only while the caller waits, as in a simulation."""
        return self._backend.moves_time

    @property
    def is_moving(self) -> bool:
        """Whether the caller is a handler that runs while virtual time advances."""
        return self._backend.is_moving

    def read(self, fn: Callable[[], _T]) -> _T:
        """Call `fn` while no node is handling an event, and return its result."""
        return self._backend.read(fn)

    def wait(self, signal: Waitable | None, done: Callable[[], bool], timeout: float | None) -> bool:
        """Wait until `done()` is true; return False on timeout."""
        return self._backend.wait(signal, done, timeout)

    def plane(self) -> Plane:
        """Return the masters' tables."""
        return self._backend.plane()

    def records(self) -> Iterator[Record]:
        """Iterate over the trace, oldest record first."""
        return self._backend.records()

    def masters_up(self) -> dict[NodeId, Master | None]:
        """Return the state machine of each voting master, or None for one that is down."""
        return self._backend.masters_up()

    def stored(self, master: NodeId) -> Stored | None:
        """Return the contents of a master's disk, or None if it cannot be read."""
        disk = self._backend.deployment.host.disk(master)
        found = None if disk is None else load(disk)
        return found if isinstance(found, Stored) else None

    def heartbeat_ages(self) -> dict[NodeId, float]:
        """Return the seconds since the leader last heard from each worker."""
        return self._backend.heartbeat_ages()

    def telemetry(self) -> Telemetry:
        """Return the source of the workers' live output, progress, CPU and memory."""
        return self._backend.telemetry()

    def own_nodes(self) -> dict[NodeId, bool]:
        """Return whether each custom node is alive."""
        return self._backend.custom_nodes()

    def lock_rows(self) -> list[LockInfo]:
        """Return the locks that are held or, with a warning, what is known while their database is down."""
        return self._backend.lock_rows_or_known()

    def names_of(self, run: RunId) -> Mapping[TaskId, str]:
        """Return the names of those tasks of a run whose names differ from their ids."""
        return self._runs.task_names(run)

    def cancel(self, run: RunId) -> Cancelled:
        """Cancel a run; see `Run.cancel`."""
        return self._runs.cancel(run)

    def reprioritize(
        self, run: RunId, priority: PriorityLike, tasks: tuple[TaskId, ...] | None = None
    ) -> int:
        """Change the priority of a run's tasks; see `Run.reprioritize`."""
        return self._runs.reprioritize(run, TaskPriority.of(priority), tasks)

    def retry(self, run: Run, tasks: tuple[TaskId, ...], everything: bool) -> int:
        """Retry tasks and return their number; see `Run.retry`."""
        return self._runs.retry(run, tasks, everything)

    def forget(self, run: RunId) -> None:
        """Release a run; see `Run.release`."""
        self._runs.forget(run)

    def discard(self, attempt: AttemptId) -> None:
        """Delete the value of an attempt."""
        self._runs.discard(attempt)


def backend_of(cluster: ClusterAPI) -> BackendView:
    """Return what views may read of a cluster or simulation. This is a function so that it stays out of the public API."""
    return cluster._backend


def _copy_of_node(machine: Any) -> Any:
    """Deep-copy a custom node. Attributes that cannot be copied, such as locks, are shared with the original."""
    from agentflow.core.custom_nodes.callbacks import CallbackMachine

    if not isinstance(machine, CallbackMachine):
        return None
    with contextlib.suppress(Exception):
        return copy.deepcopy(machine.node)
    clone = copy.copy(machine.node)
    for name, value in vars(machine.node).items():
        with contextlib.suppress(Exception):
            setattr(clone, name, copy.deepcopy(value))
    return clone
