"""The workers: which are there, what they have left, and which should get the next task.

Law: a worker that is suspected, offline, draining or full gets nothing. Of the workers that can take a task the
least loaded gets it, ties to the one with the fewest running, then by id. Groups isolate: a task with a
group goes nowhere else. `core.control.placement.least_loaded` chooses alike among the workers of a cluster.

Law: silence is only judged when the registry is asked; between two calls nothing happens by itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from agentflow._util.clock import Clock, default
from agentflow._util.views import Viewable
from agentflow.core.control.placement import TOLERANCE
from agentflow.core.scheduling.tasks import Attribute, TaskNode
from agentflow.core.scheduling.workers import (
    HealthCheckConfig,
    WorkerHealth,
    WorkerInfo,
    WorkerResources,
    WorkerStatus,
)
from agentflow.errors import DuplicateTask, InvalidConfig, NoSuchNode, NoSuchTask, Refused
from agentflow.ids import NodeId, TaskId


class WorkerRegistry(Viewable):
    """Workers by id.

    Every method that depends on the time takes `now=`, an instant in seconds; by default it reads the clock.

    Parameters
    ----------
    config : HealthCheckConfig, optional
        After how much silence a worker is suspected, and given up.
    clock : callable, optional
        Gives the time; agentflow's monotonic clock by default.

    Examples
    --------
    >>> registry = WorkerRegistry(HealthCheckConfig(1, 3, 10), clock=lambda: 0.0)
    >>> for name, busy in [("w1", 3), ("w2", 1)]:
    ...     resources = WorkerResources(cpu_cores=4, concurrent_tasks=busy)
    ...     _ = registry.register(WorkerInfo(name, resources=resources))
    >>> registry.get_least_loaded_worker().id
    'w2'
    >>> registry.drain("w2").status.name, registry.get_least_loaded_worker().id
    ('DRAINING', 'w1')
    >>> [worker.id for worker in registry.get_healthy_workers(now=4.0)]
    []
    """

    def __init__(self, config: HealthCheckConfig | None = None, *, clock: Clock | None = None) -> None:
        given: Any = HealthCheckConfig() if config is None else config
        if not isinstance(given, HealthCheckConfig):
            raise InvalidConfig(f"config={given!r} is not a HealthCheckConfig", field="config")
        self.config = given
        self._clock = default if clock is None else clock
        self._workers: dict[NodeId, RegisteredWorker] = {}

    # --- registering, heartbeats, leaving -----------------------------------------------------------------

    def register(self, worker: WorkerInfo, *, now: float | None = None) -> WorkerInfo:
        """Add a worker, and return it as registered.

        A worker that registers again under its id starts anew, without its tasks.
        """
        if not isinstance(worker, WorkerInfo):
            raise InvalidConfig(f"a worker registers with its WorkerInfo, not {worker!r}", field="worker")
        at = self._now(now)
        self._workers[worker.id] = registered = RegisteredWorker(
            msgspec.structs.replace(worker, registered_at=at),
            at,
            draining=worker.status is WorkerStatus.DRAINING,
            down=worker.status is WorkerStatus.OFFLINE,
        )
        return registered.describe(at, self.config)

    def unregister(self, worker_id: NodeId) -> list[TaskId]:
        """Forget a worker; return the tasks it still ran, which must go elsewhere."""
        worker = self._worker(worker_id)
        del self._workers[worker_id]
        return list(worker.running)

    def update_heartbeat(
        self,
        worker_id: NodeId,
        resources: WorkerResources | Mapping[str, Any] | None = None,
        *,
        now: float | None = None,
    ) -> WorkerInfo:
        """Note that a worker was heard, and which resources it reports.

        An offline worker is back with its first heartbeat, unless it drains. If `take_lost` or
        `mark_unhealthy` gave it up, its tasks have gone elsewhere.

        Parameters
        ----------
        worker_id : str
            The worker.
        resources : WorkerResources or dict, optional
            Its present resources: all of them, or the fields that changed.

        Raises
        ------
        NoSuchNode
            If it is not registered; it must register first.
        """
        worker = self._worker(worker_id)
        info = worker.info
        if resources is not None:
            info = msgspec.structs.replace(info, resources=updated(info.resources, resources))
        at = self._now(now)
        if worker.is_down(at, self.config):
            worker.down = worker.given_up = False
            info = msgspec.structs.replace(info, error="")
        worker.info = info
        worker.heard_at = max(worker.heard_at, at)
        return worker.describe(at, self.config)

    def mark_unhealthy(self, worker_id: NodeId, error: Any) -> list[TaskId]:
        """Treat a worker as offline until its next heartbeat; return the tasks it ran, which must go elsewhere.

        Parameters
        ----------
        worker_id : str
            The worker.
        error : Any
            The reason, kept as the worker's `error`.
        """
        worker = self._worker(worker_id)
        worker.info = msgspec.structs.replace(worker.info, error=str(error) or type(error).__name__)
        return worker.give_up()

    def drain(self, worker_id: NodeId, *, now: float | None = None) -> WorkerInfo:
        """Let a worker finish its tasks and give it no new ones; see `is_drained`."""
        worker = self._worker(worker_id)
        worker.draining = True
        return worker.describe(self._now(now), self.config)

    def resume(self, worker_id: NodeId, *, now: float | None = None) -> WorkerInfo:
        """Undo a `drain`."""
        worker = self._worker(worker_id)
        worker.draining = False
        return worker.describe(self._now(now), self.config)

    def is_drained(self, worker_id: NodeId) -> bool:
        """Whether a draining worker has finished its tasks: it can be unregistered."""
        worker = self._worker(worker_id)
        return worker.draining and not worker.count()

    def take_lost(self, *, now: float | None = None) -> dict[NodeId, list[TaskId]]:
        """Give up workers that have been silent for too long; return each once, with the tasks it ran.

        Examples
        --------
        >>> registry = WorkerRegistry(HealthCheckConfig(1, 3, 10), clock=lambda: 0.0)
        >>> _ = registry.register(WorkerInfo("w1"))
        >>> _ = registry.assign("w1", "build")
        >>> registry.take_lost(now=10.5), registry.take_lost(now=11.0)
        ({'w1': ['build']}, {})
        """
        at = self._now(now)
        return {
            worker_id: worker.give_up()
            for worker_id, worker in self._workers.items()
            if not worker.given_up and worker.is_down(at, self.config)
        }

    def cleanup_offline(self, timeout_secs: float, *, now: float | None = None) -> list[NodeId]:
        """Forget workers that are offline and have been silent for so many seconds; return their ids."""
        if not timeout_secs >= 0:
            raise InvalidConfig(f"timeout_secs={timeout_secs!r}: it must be ≥ 0", field="timeout_secs")
        at = self._now(now)
        gone = [
            worker_id
            for worker_id, worker in self._workers.items()
            if worker.is_down(at, self.config) and at - worker.heard_at >= timeout_secs
        ]
        for worker_id in gone:
            del self._workers[worker_id]
        return gone

    # --- placing tasks ------------------------------------------------------------------------------------

    def get_least_loaded_worker(
        self,
        group_name: str | None = None,
        *,
        requires: Mapping[str, Attribute] | None = None,
        resources: Mapping[str, float] | None = None,
        now: float | None = None,
    ) -> WorkerInfo | None:
        """Return the worker that should get the next task, or None if no worker can take it.

        Parameters
        ----------
        group_name : str, optional
            Only workers of this group; any by default.
        requires : dict, optional
            Attributes that the worker must have: custom ones, or capabilities as `{"cuda": True}`.
        resources : dict, optional
            What it must have free: `cpu`, `gpu`, `memory_mb`, or a custom attribute that is a number.

        Examples
        --------
        >>> registry = WorkerRegistry(clock=lambda: 0.0)
        >>> _ = registry.register(WorkerInfo("plain"))
        >>> _ = registry.register(WorkerInfo("gpu", resources=WorkerResources(gpu_count=1)))
        >>> registry.assign("gpu", "train", {"gpu": 0.5}).id
        'gpu'
        >>> registry.get_least_loaded_worker(resources={"gpu": 0.5}).id
        'gpu'
        >>> registry.get_least_loaded_worker(resources={"gpu": 0.75})
        """
        at = self._now(now)
        best: tuple[float, int, NodeId] | None = None
        picky = group_name is not None or bool(requires)
        for worker_id, worker in self._workers.items():
            if not worker.takes_tasks(at, self.config):
                continue
            if picky and not worker.meets(group_name, requires or {}):
                continue
            if resources and any(
                amount > worker.free(name) + TOLERANCE for name, amount in resources.items()
            ):
                continue
            running = worker.count()
            rank = (worker.info.resources.load_with(running), running, worker_id)
            if best is None or rank < best:
                best = rank
        return None if best is None else self._workers[best[2]].describe(at, self.config)

    def find_worker(self, task: TaskNode, *, now: float | None = None) -> WorkerInfo | None:
        """Return the worker that should get this task, by its group, `requires` and `resources`; None if none can."""
        return self.get_least_loaded_worker(
            task.group, requires=task.requires, resources=task.resources, now=now
        )

    def assign(
        self,
        worker_id: NodeId,
        task: TaskNode | TaskId,
        resources: Mapping[str, float] | None = None,
        *,
        now: float | None = None,
    ) -> WorkerInfo:
        """Note that a worker got a task; the resources it takes are not free until its `release`.

        Parameters
        ----------
        worker_id : str
            The worker.
        task : TaskNode or str
            The task, or its id.
        resources : dict, optional
            What the task takes; by default the resources of its node, and nothing for an id alone.

        Raises
        ------
        Refused
            If the worker cannot take it now.
        DuplicateTask
            If it runs it already.
        """
        worker, at = self._worker(worker_id), self._now(now)
        name = task.id if isinstance(task, TaskNode) else task
        wanted = dict(task.resources if isinstance(task, TaskNode) and resources is None else resources or {})
        if name in worker.running:
            raise DuplicateTask(f"{worker_id} runs {name!r} already", task=name)
        if not worker.takes_tasks(at, self.config):
            raise Refused(
                f"{worker_id} takes no task now: it is {worker.status(at, self.config).name}", node=worker_id
            )
        for resource, amount in wanted.items():
            if not 0 <= amount <= worker.free(resource) + TOLERANCE:
                raise Refused(
                    f"{worker_id} has {worker.free(resource):g} of {resource!r} free, and {name!r} takes {amount:g}",
                    node=worker_id,
                    resource=resource,
                )
        worker.running[name] = wanted
        return worker.describe(at, self.config)

    def release(self, worker_id: NodeId, task_id: TaskId, *, now: float | None = None) -> WorkerInfo:
        """Note that a worker has finished a task."""
        worker = self._worker(worker_id)
        if task_id not in worker.running:
            raise NoSuchTask(f"{worker_id} does not run {task_id!r}", task=task_id)
        worker.release(task_id)
        return worker.describe(self._now(now), self.config)

    def running(self, worker_id: NodeId) -> list[TaskId]:
        """Tasks that a worker was given and has not finished, in that order."""
        return list(self._worker(worker_id).running)

    # --- looking ------------------------------------------------------------------------------------------

    def get_worker(self, worker_id: NodeId, *, now: float | None = None) -> WorkerInfo:
        """Return a worker with its present status."""
        return self._worker(worker_id).describe(self._now(now), self.config)

    def get_workers(self, group_name: str | None = None, *, now: float | None = None) -> list[WorkerInfo]:
        """Return all workers, or those of a group, in order of registration."""
        at = self._now(now)
        return [worker.describe(at, self.config) for worker in self._of(group_name)]

    def get_healthy_workers(
        self, group_name: str | None = None, *, now: float | None = None
    ) -> list[WorkerInfo]:
        """Return the ACTIVE and BUSY workers, all or those of a group, without any that is suspected."""
        at = self._now(now)
        return [
            worker.describe(at, self.config)
            for worker in self._of(group_name)
            if worker.is_healthy(at, self.config)
        ]

    def groups(self) -> list[str]:
        """Names of the groups that have workers."""
        return list(dict.fromkeys(worker.info.group_name for worker in self._workers.values()))

    def health(self, worker_id: NodeId, *, now: float | None = None) -> WorkerHealth:
        """Say how long ago a worker was heard, in words."""
        return self._worker(worker_id).health(self._now(now), self.config)

    def heartbeat_age(self, worker_id: NodeId, *, now: float | None = None) -> float:
        """Seconds since a worker was heard."""
        return max(0.0, self._now(now) - self._worker(worker_id).heard_at)

    def __len__(self) -> int:
        return len(self._workers)

    def __bool__(self) -> bool:
        return True

    def __contains__(self, worker_id: object) -> bool:
        return worker_id in self._workers

    def __repr__(self) -> str:
        count = len(self._workers)
        return f"<WorkerRegistry: {count} worker{'' if count == 1 else 's'} in {len(self.groups())} groups>"

    # --- helpers ------------------------------------------------------------------------------------------

    def _now(self, now: float | None) -> float:
        return self._clock() if now is None else now

    def _worker(self, worker_id: NodeId) -> RegisteredWorker:
        worker = self._workers.get(worker_id)
        if worker is None:
            raise NoSuchNode(f"no worker {worker_id!r} is registered", node=worker_id)
        return worker

    def _of(self, group_name: str | None) -> Iterable[RegisteredWorker]:
        return (
            worker
            for worker in self._workers.values()
            if group_name is None or worker.info.group_name == group_name
        )

    def check_invariants(self) -> None:
        """Assert what must hold between any two calls."""
        for worker_id, worker in self._workers.items():
            assert worker.info.id == worker_id, "a worker is listed under its id"
            assert not (worker.given_up and worker.running), "a worker that is given up runs nothing"
            for resource in {name for taken in worker.running.values() for name in taken} - {"memory_mb"}:
                assert worker.free(resource) >= -1e-6 or resource not in ("cpu", "gpu"), (
                    "no resource is given twice"
                )


class RegisteredWorker(msgspec.Struct):
    """A worker's own report, and what the registry has noted beside it."""

    info: WorkerInfo
    heard_at: float
    draining: bool = False
    down: bool = False
    given_up: bool = False
    """Whether the registry's caller was told that it is offline, and which tasks it ran."""
    running: dict[TaskId, dict[str, float]] = {}

    # --- how it stands at an instant ----------------------------------------------------------------------

    def health(self, at: float, config: HealthCheckConfig) -> WorkerHealth:
        """How long ago it was heard, in words."""
        return WorkerHealth.OFFLINE if self.down else config.health_of(at - self.heard_at)

    def is_down(self, at: float, config: HealthCheckConfig) -> bool:
        """Whether it is offline: reported so, or silent for too long."""
        return self.down or at - self.heard_at > config.offline_after_secs

    def is_healthy(self, at: float, config: HealthCheckConfig) -> bool:
        """Whether it is heard of and is not draining."""
        is_suspect = at - self.heard_at > config.suspect_after_secs
        return not (self.down or self.draining or is_suspect)

    def takes_tasks(self, at: float, config: HealthCheckConfig) -> bool:
        """Whether it may get another task."""
        return self.is_healthy(at, config) and self.count() < self.info.resources.max_tasks

    def status(self, at: float, config: HealthCheckConfig) -> WorkerStatus:
        """Its status."""
        if self.is_down(at, config):
            return WorkerStatus.OFFLINE
        if self.draining:
            return WorkerStatus.DRAINING
        return WorkerStatus.BUSY if self.count() >= self.info.resources.max_tasks else WorkerStatus.ACTIVE

    def describe(self, at: float, config: HealthCheckConfig) -> WorkerInfo:
        """Everything known of it, with its present status and number of tasks."""
        info, running = self.info, self.count()
        if running != info.resources.concurrent_tasks:
            resources = msgspec.structs.replace(info.resources, concurrent_tasks=running)
            info = msgspec.structs.replace(info, resources=resources)
        return msgspec.structs.replace(info, status=self.status(at, config))

    # --- what it runs -------------------------------------------------------------------------------------

    def count(self) -> int:
        """Tasks it runs: as many as it was given or reports, whichever is more."""
        return max(len(self.running), self.info.resources.concurrent_tasks)

    def total(self, resource: str) -> float:
        """How much it has of a resource when it is idle."""
        has = self.info.resources
        match resource:
            case "cpu":
                return float(has.cpu_cores)
            case "gpu":
                return float(has.gpu_count)
            case "memory_mb":
                return float(has.total_memory_mb)
        value = has.custom_attributes.get(resource, 0.0)
        return 0.0 if isinstance(value, str | bool) else float(value)

    def free(self, resource: str) -> float:
        """How much of a resource its tasks have left."""
        left = self.total(resource) - sum(taken.get(resource, 0.0) for taken in self.running.values())
        return min(left, self.info.resources.available_memory_mb) if resource == "memory_mb" else left

    def meets(self, group: str | None, requires: Mapping[str, Attribute]) -> bool:
        """Whether it is in the group and has every attribute that a task requires."""
        if group is not None and group != self.info.group_name:
            return False
        has = self.info.resources.custom_attributes
        able = self.info.capabilities
        for name, wanted in requires.items():
            value = has.get(name, name in able)
            if value != wanted or isinstance(value, bool) != isinstance(wanted, bool):
                return False
        return True

    def release(self, task: TaskId) -> None:
        """Free what a task took."""
        del self.running[task]
        has = self.info.resources
        if has.concurrent_tasks > len(self.running):
            # Its last report counted this task too.
            self._set_resources(msgspec.structs.replace(has, concurrent_tasks=has.concurrent_tasks - 1))

    def give_up(self) -> list[TaskId]:
        """Mark it as offline; return the tasks it ran."""
        tasks = list(self.running)
        self.down = self.given_up = True
        self.running = {}
        self._set_resources(msgspec.structs.replace(self.info.resources, concurrent_tasks=0))
        return tasks

    def _set_resources(self, resources: WorkerResources) -> None:
        self.info = msgspec.structs.replace(self.info, resources=resources)


def updated(old: WorkerResources, new: WorkerResources | Mapping[str, Any]) -> WorkerResources:
    """Give a worker's resources after its report: all of them, or the fields that changed."""
    if isinstance(new, WorkerResources):
        return new
    unknown = [name for name in new if name not in WorkerResources.__struct_fields__]
    if unknown:
        raise InvalidConfig(f"a worker's resources have no field {unknown[0]!r}", field=unknown[0])
    # Made anew, because `msgspec.structs.replace` checks its arguments only from 0.21 on.
    return WorkerResources(**{**msgspec.structs.asdict(old), **new})
