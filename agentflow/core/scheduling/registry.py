"""The worker registry: tracks workers, their health and free resources, and chooses one for each task.

A worker that is suspected, offline, draining or full gets no tasks, and a task with a group runs only in
that group. The least loaded eligible worker is chosen. Ties go to the fewest running tasks, then to the
lowest id. `core.control.placement.least_loaded` makes the same choice in a cluster.

The registry has no timers: health is evaluated when a method is called.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from agentflow._util.clock import Clock, default
from agentflow._util.text import plural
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
    """A registry of workers that tracks their health and load.

    Every method that depends on the time accepts `now=` in seconds, and reads the clock by default.

    Parameters
    ----------
    config : HealthCheckConfig, optional
        The timeouts after which a silent worker is suspected or offline.
    clock : callable, optional
        Returns the time in seconds. The default is a monotonic clock.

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

        Registering an existing id replaces that worker and forgets its tasks.

        Examples
        --------
        >>> WorkerRegistry().register(WorkerInfo("w1"), now=5.0).registered_at
        5.0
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
        """Remove a worker, and return its unfinished tasks so that they can be reassigned.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1"))
        >>> _ = registry.assign("w1", "build")
        >>> registry.unregister("w1")
        ['build']
        """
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
        """Record a worker's heartbeat and the resources that it reports.

        A heartbeat brings an offline worker back online. It does not undo `drain`, and does not restore
        the tasks that `take_lost` or `mark_unhealthy` returned.

        Parameters
        ----------
        worker_id : str
            The worker.
        resources : WorkerResources or dict, optional
            Its current resources: all of them, or a dict of the fields that changed.

        Raises
        ------
        NoSuchNode
            If the worker is not registered.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1"))
        >>> registry.update_heartbeat("w1", {"concurrent_tasks": 4}).status.name
        'BUSY'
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
        """Mark a worker as offline until its next heartbeat, and return its tasks for reassignment.

        Parameters
        ----------
        worker_id : str
            The worker.
        error : Any
            The reason, which is stored as the worker's `error`.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1"))
        >>> registry.mark_unhealthy("w1", "disk full"), registry.get_worker("w1").status.name
        ([], 'OFFLINE')
        """
        worker = self._worker(worker_id)
        worker.info = msgspec.structs.replace(worker.info, error=str(error) or type(error).__name__)
        return worker.give_up()

    def drain(self, worker_id: NodeId, *, now: float | None = None) -> WorkerInfo:
        """Stop giving a worker new tasks, and let it finish its current ones. See `is_drained`.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1"))
        >>> registry.drain("w1").status.name, registry.is_drained("w1"), registry.resume("w1").status.name
        ('DRAINING', True, 'ACTIVE')
        """
        worker = self._worker(worker_id)
        worker.draining = True
        return worker.describe(self._now(now), self.config)

    def resume(self, worker_id: NodeId, *, now: float | None = None) -> WorkerInfo:
        """Undo a `drain`."""
        worker = self._worker(worker_id)
        worker.draining = False
        return worker.describe(self._now(now), self.config)

    def is_drained(self, worker_id: NodeId) -> bool:
        """Return whether a draining worker has finished its tasks and can be unregistered."""
        worker = self._worker(worker_id)
        return worker.draining and not worker.count()

    def take_lost(self, *, now: float | None = None) -> dict[NodeId, list[TaskId]]:
        """Return the workers that have timed out since the last call, each with the tasks to reassign.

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
        """Remove the offline workers that have been silent for `timeout_secs`, and return their ids.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1"), now=0.0)
        >>> registry.cleanup_offline(60, now=30.0), registry.cleanup_offline(60, now=90.0)
        ([], ['w1'])
        """
        if not timeout_secs >= 0:
            raise InvalidConfig(f"timeout_secs={timeout_secs!r}: it must be ≥ 0", field="timeout_secs")
        at = self._now(now)
        removed = [
            worker_id
            for worker_id, worker in self._workers.items()
            if worker.is_down(at, self.config) and at - worker.heard_at >= timeout_secs
        ]
        for worker_id in removed:
            del self._workers[worker_id]
        return removed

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
            Resources that it must have free: `cpu`, `gpu`, `memory_mb`, or a custom attribute that is a number.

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
        has_constraints = group_name is not None or bool(requires)
        for worker_id, worker in self._workers.items():
            if not worker.takes_tasks(at, self.config):
                continue
            if has_constraints and not worker.meets(group_name, requires or {}):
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
        """Return the least loaded worker that meets a task's group, `requires` and `resources`, or None.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1", group_name="gpu"))
        >>> registry.find_worker(TaskNode("train", group="gpu")).id
        'w1'
        """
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
        """Record that a worker has been given a task. The task's resources stay in use until `release`.

        Parameters
        ----------
        worker_id : str
            The worker.
        task : TaskNode or str
            The task, or its id.
        resources : dict, optional
            The resources that the task uses. The default is those of its `TaskNode`, or none for an id.

        Raises
        ------
        Refused
            If the worker cannot accept the task now.
        DuplicateTask
            If the worker is already running it.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1"))
        >>> _ = registry.assign("w1", "build", {"cpu": 1})
        >>> registry.running("w1")
        ['build']
        """
        worker, at = self._worker(worker_id), self._now(now)
        task_id = task.id if isinstance(task, TaskNode) else task
        if resources is None and isinstance(task, TaskNode):
            resources = task.resources
        wanted = dict(resources or {})
        if task_id in worker.running:
            raise DuplicateTask(f"{worker_id} runs {task_id!r} already", task=task_id)
        if not worker.takes_tasks(at, self.config):
            raise Refused(
                f"{worker_id} takes no task now: it is {worker.status(at, self.config).name}", node=worker_id
            )
        for resource, amount in wanted.items():
            if not 0 <= amount <= worker.free(resource) + TOLERANCE:
                raise Refused(
                    f"{worker_id} has {worker.free(resource):g} of {resource!r} free, and {task_id!r} takes {amount:g}",
                    node=worker_id,
                    resource=resource,
                )
        worker.running[task_id] = wanted
        return worker.describe(at, self.config)

    def release(self, worker_id: NodeId, task_id: TaskId, *, now: float | None = None) -> WorkerInfo:
        """Record that a worker has finished a task, and free the task's resources.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1"))
        >>> _ = registry.assign("w1", "build")
        >>> registry.release("w1", "build").resources.concurrent_tasks
        0
        """
        worker = self._worker(worker_id)
        if task_id not in worker.running:
            raise NoSuchTask(f"{worker_id} does not run {task_id!r}", task=task_id)
        worker.release(task_id)
        return worker.describe(self._now(now), self.config)

    def running(self, worker_id: NodeId) -> list[TaskId]:
        """Return a worker's unfinished tasks, in order of assignment."""
        return list(self._worker(worker_id).running)

    # --- inspection -----------------------------------------------------------------------------------------

    def get_worker(self, worker_id: NodeId, *, now: float | None = None) -> WorkerInfo:
        """Return a worker with its current status.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1"), now=0.0)
        >>> registry.get_worker("w1", now=60.0).status.name
        'OFFLINE'
        """
        return self._worker(worker_id).describe(self._now(now), self.config)

    def get_workers(self, group_name: str | None = None, *, now: float | None = None) -> list[WorkerInfo]:
        """Return all workers, or those of one group, in order of registration.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1"))
        >>> _ = registry.register(WorkerInfo("w2", group_name="gpu"))
        >>> [worker.id for worker in registry.get_workers("gpu")], registry.groups()
        (['w2'], ['default', 'gpu'])
        """
        at = self._now(now)
        return [worker.describe(at, self.config) for worker in self._in_group(group_name)]

    def get_healthy_workers(
        self, group_name: str | None = None, *, now: float | None = None
    ) -> list[WorkerInfo]:
        """Return the ACTIVE and BUSY workers that are not suspected, optionally only those of one group.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1"), now=0.0)
        >>> _ = registry.register(WorkerInfo("w2"), now=4.0)
        >>> [worker.id for worker in registry.get_healthy_workers(now=5.0)]
        ['w2']
        """
        at = self._now(now)
        return [
            worker.describe(at, self.config)
            for worker in self._in_group(group_name)
            if worker.is_healthy(at, self.config)
        ]

    def groups(self) -> list[str]:
        """Return the names of the groups that have workers."""
        return list(dict.fromkeys(worker.info.group_name for worker in self._workers.values()))

    def health(self, worker_id: NodeId, *, now: float | None = None) -> WorkerHealth:
        """Return a worker's health, which follows from the age of its last heartbeat.

        Examples
        --------
        >>> registry = WorkerRegistry()
        >>> _ = registry.register(WorkerInfo("w1"), now=0.0)
        >>> registry.health("w1", now=4.0).name, registry.heartbeat_age("w1", now=4.0)
        ('SUSPECTED', 4.0)
        """
        return self._worker(worker_id).health(self._now(now), self.config)

    def heartbeat_age(self, worker_id: NodeId, *, now: float | None = None) -> float:
        """Return the seconds since a worker's last heartbeat."""
        return max(0.0, self._now(now) - self._worker(worker_id).heard_at)

    def __len__(self) -> int:
        return len(self._workers)

    def __bool__(self) -> bool:
        return True

    def __contains__(self, worker_id: object) -> bool:
        return worker_id in self._workers

    def __repr__(self) -> str:
        return f"<WorkerRegistry: {plural(len(self), 'worker')} in {len(self.groups())} groups>"

    # --- helpers ------------------------------------------------------------------------------------------

    def _now(self, now: float | None) -> float:
        return self._clock() if now is None else now

    def _worker(self, worker_id: NodeId) -> RegisteredWorker:
        worker = self._workers.get(worker_id)
        if worker is None:
            raise NoSuchNode(f"no worker {worker_id!r} is registered", node=worker_id)
        return worker

    def _in_group(self, group_name: str | None) -> Iterable[RegisteredWorker]:
        return (
            worker
            for worker in self._workers.values()
            if group_name is None or worker.info.group_name == group_name
        )

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two calls."""
        for worker_id, worker in self._workers.items():
            assert worker.info.id == worker_id, "a worker is listed under its id"
            assert not (worker.given_up and worker.running), "a lost worker has no tasks"
            for resource in {name for taken in worker.running.values() for name in taken} - {"memory_mb"}:
                assert worker.free(resource) >= -1e-6 or resource not in ("cpu", "gpu"), (
                    "no resource is given twice"
                )


class RegisteredWorker(msgspec.Struct):
    """A worker's own report, and the registry's bookkeeping for it.

    Invariant: a task's resources stay in use until it is released, whatever the worker reports in the meantime.
    """

    info: WorkerInfo
    heard_at: float
    draining: bool = False
    down: bool = False
    given_up: bool = False
    """Whether its loss and its tasks have been reported to the registry's caller."""
    running: dict[TaskId, dict[str, float]] = {}

    # --- health and status ----------------------------------------------------------------------------------

    def health(self, at: float, config: HealthCheckConfig) -> WorkerHealth:
        """Return its health at a given time."""
        return WorkerHealth.OFFLINE if self.down else config.health_of(at - self.heard_at)

    def is_down(self, at: float, config: HealthCheckConfig) -> bool:
        """Return whether it was marked as offline or has timed out."""
        return self.down or at - self.heard_at > config.offline_after_secs

    def is_healthy(self, at: float, config: HealthCheckConfig) -> bool:
        """Return whether its heartbeats are recent and it is not draining."""
        is_suspect = at - self.heard_at > config.suspect_after_secs
        return not (self.down or self.draining or is_suspect)

    def takes_tasks(self, at: float, config: HealthCheckConfig) -> bool:
        """Return whether it can accept another task."""
        return self.is_healthy(at, config) and self.count() < self.info.resources.max_tasks

    def status(self, at: float, config: HealthCheckConfig) -> WorkerStatus:
        """Return its status at a given time."""
        if self.is_down(at, config):
            return WorkerStatus.OFFLINE
        if self.draining:
            return WorkerStatus.DRAINING
        return WorkerStatus.BUSY if self.count() >= self.info.resources.max_tasks else WorkerStatus.ACTIVE

    def describe(self, at: float, config: HealthCheckConfig) -> WorkerInfo:
        """Return its `WorkerInfo` with the current status and number of tasks."""
        info, running = self.info, self.count()
        if running != info.resources.concurrent_tasks:
            info = self._info_with_tasks(running)
        return msgspec.structs.replace(info, status=self.status(at, config))

    # --- tasks and resources --------------------------------------------------------------------------------

    def count(self) -> int:
        """Return its number of tasks: the number assigned or the number it reports, whichever is larger."""
        return max(len(self.running), self.info.resources.concurrent_tasks)

    def total(self, resource: str) -> float:
        """Return its total amount of a resource."""
        resources = self.info.resources
        match resource:
            case "cpu":
                return float(resources.cpu_cores)
            case "gpu":
                return float(resources.gpu_count)
            case "memory_mb":
                return float(resources.total_memory_mb)
        value = resources.custom_attributes.get(resource, 0.0)
        return 0.0 if isinstance(value, str | bool) else float(value)

    def free(self, resource: str) -> float:
        """Return its unused amount of a resource."""
        left = self.total(resource) - sum(taken.get(resource, 0.0) for taken in self.running.values())
        return min(left, self.info.resources.available_memory_mb) if resource == "memory_mb" else left

    def meets(self, group: str | None, requires: Mapping[str, Attribute]) -> bool:
        """Return whether it is in the group and has every required attribute."""
        if group is not None and group != self.info.group_name:
            return False
        attributes = self.info.resources.custom_attributes
        capabilities = self.info.capabilities
        for name, wanted in requires.items():
            value = attributes.get(name, name in capabilities)
            # In Python True equals 1, but a flag must not match a number.
            if value != wanted or isinstance(value, bool) != isinstance(wanted, bool):
                return False
        return True

    def release(self, task: TaskId) -> None:
        """Free a task's resources."""
        del self.running[task]
        reported = self.info.resources.concurrent_tasks
        if reported > len(self.running):  # its last report counted this task too
            self.info = self._info_with_tasks(reported - 1)

    def give_up(self) -> list[TaskId]:
        """Mark it as offline and return its tasks."""
        tasks = list(self.running)
        self.down = self.given_up = True
        self.running = {}
        self.info = self._info_with_tasks(0)
        return tasks

    def _info_with_tasks(self, count: int) -> WorkerInfo:
        resources = msgspec.structs.replace(self.info.resources, concurrent_tasks=count)
        return msgspec.structs.replace(self.info, resources=resources)


def updated(old: WorkerResources, new: WorkerResources | Mapping[str, Any]) -> WorkerResources:
    """Return a worker's resources after a report, which holds either all fields or the changed ones."""
    if isinstance(new, WorkerResources):
        return new
    unknown = [name for name in new if name not in WorkerResources.__struct_fields__]
    if unknown:
        raise InvalidConfig(f"a worker's resources have no field {unknown[0]!r}", field=unknown[0])
    # Call the constructor, because `msgspec.structs.replace` runs validation only from msgspec 0.21 on.
    return WorkerResources(**{**msgspec.structs.asdict(old), **new})
