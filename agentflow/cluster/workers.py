"""A cluster that grows and shrinks while it works."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from agentflow.cluster.faults import Faults
from agentflow.cluster.handles import Nodes, WorkerHandle
from agentflow.core.control.commands import DrainWorker, RemoveWorker
from agentflow.deploy.checks import checked_spec, checked_type, places_of
from agentflow.deploy.worker_spec import WorkerSpec
from agentflow.errors import AgentflowError, NoSuchNode
from agentflow.ids import CLIENT, NodeId


class Workers(Faults):
    """The part of a cluster that its workers are added to and taken from."""

    def _check_executor(self, executor: Any) -> None:
        """Refuse an executor that cannot work here, rather than at the first task."""
        raise NotImplementedError

    @property
    def workers(self) -> Mapping[NodeId, WorkerHandle]:
        """The workers on this host, by id."""
        return Nodes(tuple(self._deployment.worker_specs), lambda node: WorkerHandle(self, node))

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
    ) -> WorkerHandle:
        """Start one more worker.

        Parameters
        ----------
        group : str
            Its group: tasks of a group run only there.
        max_tasks : int, optional
            Attempts it runs at once; by default 4, or as many as its executor says it has places. Where the cluster's
            executor is "processes", as many as its other workers.
        cpu_cores : float
            Cores that its load is counted against.
        gpu_count : int
            GPUs it offers, as the resource `gpu`.
        resources, attributes : mapping, optional
            What `resources=` and `requires=` of tasks may ask for.
        executor : str, Executor or callable, optional
            What runs its tasks, if not what runs those of the cluster.

        Examples
        --------
        >>> from concurrent.futures import ThreadPoolExecutor
        >>> from agentflow import Cluster
        >>> with Cluster(masters=1, workers=0) as cluster, ThreadPoolExecutor(2) as pool:
        ...     worker = cluster.add_worker("pool", executor=pool)
        ...     cluster.submit(pow, 2, 10, group="pool").result(timeout=60)
        1024
        """
        self._check_open()
        if executor is not None:
            self._check_executor(executor)
        checked_type("resources", resources, Mapping, "{'gpu': 1}")
        checked_type("attributes", attributes, Mapping, "{'arch': 'x86_64'}")
        slots = self._default_slots(executor) if max_tasks is None else max_tasks
        spec = WorkerSpec(
            group, slots, cpu_cores, gpu_count, dict(resources or {}), dict(attributes or {}), executor
        )
        checked_spec(spec)
        return WorkerHandle(self, self.read(lambda: self._deployment.add_worker(spec)))

    def _default_slots(self, executor: Any) -> int:
        """Return the slots of a new worker. In a cluster of processes it is like the others, which share the cores."""
        deployment = self._deployment
        if executor is not None or deployment.executor != "processes":
            return places_of(executor)
        alike = [spec.max_tasks for spec in list(deployment.worker_specs.values()) if spec.executor is None]
        return min(alike, default=places_of("processes"))

    def remove_worker(self, worker: Any, *, drain: bool = True, timeout: float | None = None) -> None:
        """Take a worker away.

        Parameters
        ----------
        worker : str or handle
            Which one.
        drain : bool
            Let it finish what it runs; otherwise that starts elsewhere.
        timeout : float, optional
            Seconds to let it finish; what is left then starts elsewhere.
        """
        worker_id = self._node(worker)
        if worker_id not in self._deployment.worker_specs:
            raise NoSuchNode(
                f"{worker_id!r} is not a worker; the workers are {', '.join(self._deployment.worker_specs)}",
                node=worker_id,
            )
        registered = self.read(lambda: worker_id in self._deployment.plane().workers)
        if registered and drain:
            self._command(CLIENT, DrainWorker(worker_id))
            self.wait(None, lambda: self.read(lambda: self._is_idle(worker_id)), timeout)
        if registered:
            self._strike_off(worker_id)

        def remove() -> None:
            self._retire(worker_id)
            self._deployment.remove_worker(worker_id)

        self.read(remove)

    def _strike_off(self, worker_id: NodeId) -> None:
        """Have the masters forget a worker, which must not hear of it: it would register again."""
        host = self._deployment.host
        was_up = self.read(lambda: host.state(worker_id)) == "up"
        self.read(lambda: host.pause(worker_id))
        try:
            self._command(CLIENT, RemoveWorker(worker_id))
        except AgentflowError:
            if was_up:
                self.read(lambda: host.resume(worker_id))
            raise

    def _is_idle(self, worker_id: NodeId) -> bool:
        worker = self._deployment.plane().workers.get(worker_id)
        return worker is None or not worker.alive or not worker.running
