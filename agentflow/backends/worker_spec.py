"""The slots, resources and attributes of a worker."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any, Final

from agentflow._util import validate
from agentflow._util.numeric import number
from agentflow.core.control.commands import EngineOffer, RegisterWorker, TaskOptions
from agentflow.core.control.placement import new_worker_state
from agentflow.core.control.queue.demand import demand_of
from agentflow.core.scheduling.workers import DEFAULT_GROUP
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId


class Default(int):
    """An integer that is a default and not the user's choice, so it yields to the machine or to a home's setting."""


MAX_TASKS: Final = Default(4)
"""The default number of tasks that a worker runs at once."""

WORKERS: Final = Default(4)
"""The default number of workers."""

MASTERS: Final = Default(3)
SEED: Final = Default(0)


@dataclasses.dataclass(frozen=True)
class WorkerSpec:
    """The capacity of a worker.

    Parameters
    ----------
    group : str
        Its group.
    max_tasks : int
        The number of attempts that it runs at once.
    cpu_cores : float
        The number of cores against which its load is measured.
    gpu_count : int
        The number of GPUs that it offers as the resource `gpu`.
    resources : mapping
        Other resources, by name.
    attributes : mapping
        The values that are matched against a task's `requires=`.
    executor : optional
        The executor for its tasks; by default the cluster's.
    follows_engine : bool
        Whether `max_tasks` changes with the capacity of that executor, which is Dask or Ray.
    engine : EngineOffer, optional
        Its share of such an executor, as last seen.
    dedicated : bool
        Whether it runs only the tasks of its group.
    """

    group: str = "default"
    max_tasks: int = int(MAX_TASKS)
    cpu_cores: float = 4.0
    gpu_count: int = 0
    resources: Mapping[str, float] = dataclasses.field(default_factory=dict)
    attributes: Mapping[str, str | float | bool] = dataclasses.field(default_factory=dict)
    executor: Any = None
    follows_engine: bool = False
    engine: EngineOffer | None = None
    dedicated: bool = False

    def __post_init__(self) -> None:
        if not isinstance(self.group, str) or not self.group:
            raise InvalidConfig(
                f"a worker's group must be a non-empty string, not {self.group!r}", field="group"
            )
        if not isinstance(self.dedicated, bool):
            raise InvalidConfig(f"dedicated must be True or False, not {self.dedicated!r}", field="dedicated")
        if self.dedicated and self.group == DEFAULT_GROUP:
            raise InvalidConfig(
                "a dedicated worker runs only the tasks of its group, so it needs one: add_worker('api', dedicated=True), "
                "or --group api",
                field="dedicated",
            )
        slots, cores = validate.integer("max_tasks", self.max_tasks, minimum=1), number(self.cpu_cores)
        if cores is None or not cores > 0:
            raise InvalidConfig(
                f"cpu_cores must be a positive number, not {self.cpu_cores!r}", field="cpu_cores"
            )
        gpus = validate.integer("gpu_count", self.gpu_count, minimum=0)
        for field, value in (("max_tasks", slots), ("cpu_cores", cores), ("gpu_count", gpus)):
            object.__setattr__(self, field, value)
        for name, amount in self.resources.items():
            found = number(amount)
            if found is None or not found >= 0:
                raise InvalidConfig(f"resource {name!r} must be ≥ 0, not {amount!r}", field="resources")

    @property
    def own_resources(self) -> dict[str, float]:
        """The resources that the user gave it, apart from `cpu`."""
        return {**self.resources, "gpu": float(self.gpu_count)} if self.gpu_count else dict(self.resources)

    def serves(self, group: str | None) -> bool:
        """Return whether it takes the tasks of a group, or with None those without a group."""
        return new_worker_state(self.registration("", 0), 0.0).serves(group)

    def can_take(self, options: TaskOptions) -> bool:
        """Return whether it has the group, the resources and the attributes that a task asks for."""
        return new_worker_state(self.registration("", 0), 0.0).meets(demand_of(options))

    def registration(self, worker_id: NodeId, epoch: int, executor: Any = None) -> RegisterWorker:
        """Return the command with which such a worker registers. `executor` is the cluster's."""
        executor = executor if self.executor is None else self.executor
        return RegisterWorker(
            worker=worker_id,
            epoch=epoch,
            group=self.group,
            slots=self.max_tasks,
            cpu_cores=float(self.cpu_cores),
            resources=tuple(sorted((name, float(amount)) for name, amount in self.own_resources.items())),
            attributes=tuple(sorted(self.attributes.items())),
            engine=self.engine,
            # Other executors cannot return the tasks of a batch that they have not begun.
            takes_batches=isinstance(executor, str) and executor in ("threads", "processes"),
            # Tasks without a group are the default group's own.
            prefers_group=self.group != DEFAULT_GROUP,
            is_dedicated=self.dedicated,
        )
