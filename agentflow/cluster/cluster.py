"""The live cluster: real masters, workers and locks in this process, on a loop and threads of their own.

Law: what is left behind after `close` is nothing: no thread of ours, no port, no file. Only a user's
function that will not end keeps its thread, and is reported by name.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import time
import warnings
import weakref
from collections.abc import Mapping, Sequence
from datetime import timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any

from agentflow._util.forks import Birthplace, in_children
from agentflow._util.numeric import whole
from agentflow._util.other_names import unexpected
from agentflow._util.short_tracebacks import errors_end_at_caller
from agentflow._util.text import plural
from agentflow._util.views import ended
from agentflow.cluster.autoscale import Adaptive
from agentflow.cluster.measured import Measured
from agentflow.cluster.names_elsewhere import ARGUMENTS_OF_CLUSTER
from agentflow.cluster.on_loop import OnLoop
from agentflow.cluster.one_per_cell import Reusing
from agentflow.cluster.run_news import News
from agentflow.cluster.run_retention import KEPT_BYTES, KEPT_RUNS
from agentflow.cluster.scheduled import Scheduled
from agentflow.cluster.served import Served
from agentflow.cluster.work_here import WorkHere
from agentflow.core.control.commands import SubmitRun
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.core.topology import checked_topology
from agentflow.deploy.checks import (
    check_led,
    check_parts,
    checked_bytes,
    checked_masters,
    checked_seed,
    checked_speed,
    checked_type,
    worker_specs,
)
from agentflow.deploy.deployment import Deployment
from agentflow.deploy.makers import Maker, checked_nodes
from agentflow.deploy.masters import nobody
from agentflow.deploy.worker_spec import MAX_TASKS, WORKERS
from agentflow.errors import InvalidConfig, TimedOut, Unpicklable
from agentflow.execution.call_runner import CallRunner
from agentflow.execution.launcher import RunnerLauncher
from agentflow.execution.locks import ClusterLocks
from agentflow.executors.choose import stays_in_process
from agentflow.executors.packing import pack
from agentflow.ids import CLIENT, NodeId, RunId
from agentflow.objects import DividedStore, FileStore, MemoryStore, ObjectStore
from agentflow.objects.memory_limit import MemoryLimit
from agentflow.runtime.host import Host
from agentflow.runtime.realtime import RealtimeDriver
from agentflow.runtime.trace import Trace
from agentflow.transport.codec import CheckingCodec
from agentflow.transport.network import Network

if TYPE_CHECKING:
    from agentflow.agents.bus import Bus

ELECTION_SECS = 30.0
"""How long the first leader may take; on a quiet machine it takes half a second."""

FOLLOWERS_WAIT_SECS = 0.5
"""For how long the masters that do not lead leave commands unapplied while more come."""

GOODBYE_SECS = 1.0
"""How long `close` waits for functions that still run."""


def store_at(place: str | os.PathLike[str] | None, memory_limit: int | str | None) -> ObjectStore:
    """Where a cluster keeps its values: in memory, or as files in a folder or under a URL."""
    url = os.fspath(place) if isinstance(place, os.PathLike) else place
    checked_type("objects", url, str, '"file:///scratch"')
    if url is None:
        return MemoryStore(MemoryLimit(memory_limit))
    if memory_limit not in ("auto", None):
        raise InvalidConfig(
            "memory_limit= cannot be combined with objects=: all results are files there, so there is nothing to "
            "spill; leave out one of them",
            field="memory_limit",
        )
    return DividedStore(FileStore(url, dumps=lambda value: pack(value, "the result")), MemoryStore())


class LeftRunning(UserWarning):
    """A closed cluster could not end a user's function; its thread ends when the function does."""


@errors_end_at_caller(but=["close"])
class Cluster(OnLoop, WorkHere, Served, Measured, Scheduled, metaclass=Reusing):
    """A cluster you can hold in a notebook: it starts, elects a leader and returns.

    Parameters
    ----------
    masters : int
        How many masters; 3 survive the loss of one, 5 of two. Without masters there are no workers and no keys;
        where there are `nodes` of your own, there are none unless you ask for them.
    workers : int or mapping
        How many workers, or how many per group. A group may name an executor in the place of a number:
        `{"default": 4, "gpu": client.get_executor()}`.
    max_tasks : int
        How many tasks each of them runs at once. With `executor="processes"`, the defaults of these two give one process
        for each core.
    config : RaftConfig, optional
        Settings of the masters; by default `RaftConfig.fast()`.
    executor : str, Executor or callable
        What runs the tasks: "threads", "processes", any `concurrent.futures.Executor`, or a function that
        gives one for a worker's id.
    name : str, optional
        A name to be known by. Without one, a cluster made in a notebook is known by its cell.
    health : HealthCheckConfig, optional
        How often workers beat, and when silence means death.
    network : Network, optional
        The wires between the nodes.
    seed : int
        Fixes the election time-outs and the network's chance; the order of real events it cannot fix.
    trace_limit : int
        How many of the newest events the trace keeps.
    speed : float
        Cluster seconds in one of the wall's: 0.05 slows it for an audience, 0 stops it.
    max_result_bytes : int, optional
        A task whose value is larger fails with `ResultTooLarge`.
    objects : str or path, optional
        Where values are kept: a folder, or a URL for fsspec ("file:///scratch", "s3://bucket/results"). By default in this
        process, by reference. Files can be larger than memory, and processes read them without this one; they go
        when the cluster is closed. They are pickles: whoever may write there can run code here.
    codec_check : bool
        Send every message through its bytes and back.
    locks : str, optional
        The database of the locks, to share them with others: "sqlite:///locks.db",
        "postgresql+psycopg://...", "mysql+pymysql://..."; by default a file of the cluster's own.
    lock_ttl_secs : timedelta or float
        How long a lock outlives its holder: a worker that was killed, a kernel that died.
    keep_bytes, keep_runs : int
        What stays of runs that have ended and that no variable holds: so many bytes of values and
        arguments, and the tables of so many runs, the newest. A run that you hold keeps all its values.
    replace : bool
        Close a busy cluster of the same name or cell, and take its place.
    nodes : mapping, sequence or class, optional
        Nodes of your own, by name: classes with callbacks; see `add_node`. As in `Simulation`, a list of classes makes
        nodes `n1`, `n2` and so on, and one class stands on every node of a graph.
    topology : str, graph or mapping
        Which of these nodes are neighbours; see `Simulation`.
    home : str or path, optional
        A folder. Each node is then a process of this machine, and the cluster outlives this one: `close` leaves it
        running, the same `home` finds it again from another kernel, and `shutdown` ends it. Opening it with another
        `health`, `executor`, `config`, `linger_secs`, `max_result_bytes` or `lock_ttl_secs` changes that setting and
        restarts its processes; this is refused while they have an unfinished run.
    linger_secs : float, optional
        After how long without a client or a run a cluster at a home ends by itself; by default a day.
    memory_limit : int, str or None
        The memory that this process may use: bytes, or a size such as "4 GB". Above half of it, results are spilled to
        temporary files. By default it is what the machine, a container or `ulimit` allows; None never spills.
        A size cannot be combined with `objects`, where all results are files.

    Examples
    --------
    >>> with Cluster(masters=3, workers=2) as cluster:
    ...     run = cluster.submit(pow, 2, 10)
    ...     run.result(timeout=60)
    1024
    """

    def __init__(
        self,
        masters: int = 3,
        workers: int | dict[str, Any] = WORKERS,
        *,
        max_tasks: int = MAX_TASKS,
        config: RaftConfig | None = None,
        executor: Any = "threads",
        name: str | None = None,
        health: HealthCheckConfig | None = None,
        network: Network | None = None,
        seed: int = 0,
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
        nodes: Mapping[NodeId, Maker] | Sequence[Maker] | Maker | None = None,
        topology: Any = "complete",
        home: str | os.PathLike[str] | None = None,
        linger_secs: float | None = None,
        memory_limit: int | str | None = "auto",
    ) -> None:
        if linger_secs is not None:
            raise InvalidConfig(
                "linger_secs is for a cluster that outlives this process: give it a home= too",
                field="linger_secs",
            )
        assert home is None, "`_kind_for` makes clusters at a home"
        neighbours = checked_topology(topology)
        own = checked_nodes(nodes, neighbours)
        masters = checked_masters(masters, may_be_none=nodes is not None)
        seed, speed = checked_seed(seed), checked_speed(speed)
        specs = worker_specs(workers, max_tasks=max_tasks, executor=executor, engines=True)
        check_led(masters, specs)
        check_parts(config=config, health=health, network=network, name=name)
        self._setup()
        self._max_tasks = specs[0].max_tasks if specs and executor == "processes" else int(max_tasks)
        self.name = name
        self._bus: Bus | None = None
        self.began = time.time()
        network = Network() if network is None else network
        network.unless_told(0)
        host = Host(
            trace=Trace(trace_limit),
            network=network,
            codec=CheckingCodec() if codec_check else None,
        )
        self._bench = CallRunner(
            store_at(objects, memory_limit),
            checked_bytes("max_result_bytes", max_result_bytes),
            clock=lambda: self._driver.now,
            speed=lambda: self._driver.speed,
        )
        self._remember(keep_bytes, keep_runs)
        self._adapting: list[Adaptive] = []
        self._locks = ClusterLocks(locks, lock_ttl_secs)
        self._launcher = RunnerLauncher(
            self._bench,
            self._make_runner,
            self._locks,
            tell=lambda worker, wait: self._ask(worker, wait, nobody),
        )
        host.launcher = self._launcher
        # An audience need not wait for the first election at its own speed.
        self._driver = RealtimeDriver(
            host,
            seed=seed,
            birthplace=Birthplace(
                self.called,
                "make a cluster of this process's own with af.Cluster(...)",
            ),
        )
        try:
            for each in (executor, *(spec.executor for spec in specs if spec.executor is not None)):
                self._check_executor(each)
            self._deployment = self._driver.call(
                Deployment,
                host,
                raft=config or RaftConfig.fast(),
                health=health
                or HealthCheckConfig(
                    heartbeat_interval_secs=0.2, suspect_after_secs=0.6, offline_after_secs=1.0
                ),
                masters=masters,
                seed=seed,
                executor=executor,
                patience=FOLLOWERS_WAIT_SECS,
            )
            self._deployment.own.topology = neighbours
            self._deployment.own.guard.inspect_all(own.values())
            self._driver.call(self._populate, specs, own)
            if masters:
                self._await_leader()
            if speed != 1.0:
                self._driver.speed = speed
        except BaseException:
            self._closed = True
            self._driver.close()
            if isinstance(self._bench.objects, DividedStore):
                self._bench.objects.close()
            raise
        self._opened()

    def _opened(self) -> None:
        """Note that it is open: it is closed with the interpreter at the latest."""
        _open.add(self)

    _has_locks = True
    _for_a_new_one = "add replace=True"

    def _sends_functions(self) -> bool:
        deployment = self._deployment
        executors = map(deployment.executor_of, list(deployment.worker_specs.values()))
        return not all(map(stays_in_process, executors))

    def _goes_on(self) -> bool:
        """Whether it can be handed back when its cell runs again."""
        return not self._closed

    def _open_again(self) -> None:
        """Do what is due when it is handed back."""

    @classmethod
    def _kind_for(cls, arguments: Mapping[str, Any]) -> type:
        if arguments.get("home") is None:
            return cls
        from agentflow.remote.home_cluster import HomeCluster

        return HomeCluster

    @classmethod
    def _settled(cls, args: tuple[Any, ...], arguments: dict[str, Any]) -> dict[str, Any]:
        for name in arguments.keys() & ARGUMENTS_OF_CLUSTER.keys():
            raise unexpected("Cluster", name, ARGUMENTS_OF_CLUSTER)
        positional = dict(zip(("masters", "workers"), args, strict=False))
        given = {**positional, **arguments}
        if given.get("nodes"):
            given.setdefault("masters", 0)
        if whole(given.get("masters")) == 0:
            given.setdefault("workers", 0)
        return {name: value for name, value in given.items() if name in arguments or name not in positional}

    def _populate(self, specs: list[Any], own: Mapping[NodeId, Maker]) -> None:
        deployment = self._deployment
        if deployment.master_ids:
            deployment.add_client(CLIENT)
        for spec in specs:
            deployment.add_worker(spec)
        for node_id, make in own.items():
            deployment.own.add(node_id, make, start=False)
        for node_id in own:  # each knows all the others when it starts
            deployment.host.restart(node_id)

    def adapt(
        self, least: int = 0, most: int = 8, *, group: str = "default", idle_secs: float = 5.0
    ) -> Adaptive:
        """Let workers of a group come when tasks wait and go when they are idle.

        Parameters
        ----------
        least, most : int
            Limits to their number; 0 to 8 by default.
        group : str
            Of which group.
        idle_secs : float
            How long a worker is idle before it goes.

        Returns
        -------
        Adaptive
            Its `stop()` leaves the workers as they are then.
        """
        self._check_open()
        self._deployment.check_led("workers would have nobody to work for")
        for other in self._adapting:
            if other.group == group:
                other.stop()
        self._adapting = [other for other in self._adapting if other.group != group]
        self._adapting.append(made := Adaptive(self, least, most, group, idle_secs))
        return made

    def _await_leader(self) -> None:
        limit = time.monotonic() + 4 * self._deployment.raft.election_timeout_ms / 1000 + ELECTION_SECS
        while self.leader is None:
            if time.monotonic() > limit:
                raise TimedOut(f"no leader was elected; {self.diagnose()}")
            time.sleep(0.002)

    @property
    def called(self) -> str:
        """What sentences call it."""
        return "the cluster" if self.name is None else f"cluster {self.name!r}"

    def _hand_over(self, command: SubmitRun, timeout: float | None) -> tuple[RunId, News | None]:
        news = News()
        run_id = self._command(CLIENT, command, timeout, news=news)
        return run_id, None if news.ended else news

    def _lay_bus(self) -> Bus:
        from agentflow.agents.live import LiveBus

        def lay() -> Bus:
            if self._bus is None:
                self._bus = LiveBus(self._driver, self.began, self.called)
            return self._bus

        return self._bus or self.read(lay)

    # --- the end ------------------------------------------------------------------------------------------

    def close(self) -> None:
        """End every node, thread and timer; runs that are not done stay as they are.

        A second time does nothing, nor does it in a forked child: the cluster is the parent's. A function of yours
        that is still running is waited for a moment, then reported by name in a `LeftRunning` warning.
        """
        self._close(stacklevel=3)

    def shutdown(self) -> None:
        """End every node, as `close` does; a cluster at a home goes on after `close`, and ends with this."""
        self._close(stacklevel=3)

    def _close(self, stacklevel: int) -> None:
        if self._closed or not self._driver.birthplace.is_here:
            return
        for adaptive in self._adapting:
            adaptive.stop()
        self._end_schedules()
        self._freeze()
        self._closed = True
        _open.discard(self)
        left = self._leave()
        self._locks.close()
        if isinstance(self._bench.objects, DividedStore | MemoryStore):
            self._bench.objects.close()
        for run in self._runs.values():
            run._end()
        ended(self)
        if left:
            warnings.warn(
                f"{self.called} was closed while {plural(len(left), 'function')} went on, which cannot be stopped from "
                f"outside: {', '.join(left[:8])}",
                LeftRunning,
                stacklevel=stacklevel,
            )

    def _leave(self) -> list[str]:
        """End the nodes; name the functions that go on."""
        self._launcher.is_closing = True
        self._driver.close()
        return self._launcher.close(GOODBYE_SECS)

    def __reduce__(self) -> str:
        raise Unpicklable(
            "a cluster stays in the process that made it, so a task in another one cannot submit to it. Let the task "
            "return a Workflow, whose tasks then run in its place, or use executor='threads'",
            culprit="a Cluster",
        )

    def __enter__(self) -> Cluster:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._close(stacklevel=3)

    def _count_runs(self) -> int:
        return len(self._runs)

    def __repr__(self) -> str:
        name = f" {self.name!r}" if self.name else ""
        runs = plural(self._count_runs(), "run")
        if self._closed:
            return f"<Cluster{name} closed, {runs}>"
        if not self._driver.birthplace.is_here:
            return f"<Cluster{name} of process {self._driver.birthplace.pid}, not of this one>"
        deployment, parts = self._deployment, []
        own = plural(len(deployment.own.makers), "node of your own", "nodes of your own")
        if deployment.own.makers or not deployment.master_ids:
            parts.append(own)
        if deployment.master_ids:
            leader = self.leader
            parts += [
                plural(len(self.masters), "master"),
                plural(len(deployment.worker_specs), "worker"),
                f"leader {leader}" if leader else "no leader",
                runs,
            ]
        return f"<Cluster{name} {', '.join(parts)}>"


_open: weakref.WeakSet[Cluster] = weakref.WeakSet()


def open_clusters() -> list[Cluster]:
    """The clusters of this process that are not closed, oldest first."""
    return sorted(_open, key=lambda cluster: cluster.began)


def _close_all() -> None:
    """At the interpreter's end: leave nothing that would keep it."""
    for cluster in list(_open):
        with contextlib.suppress(Exception), warnings.catch_warnings():
            warnings.simplefilter("ignore")
            cluster.close()


atexit.register(_close_all)
in_children(_open.clear)
