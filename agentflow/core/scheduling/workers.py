"""Descriptions of workers for `WorkerRegistry`: resources, status, and health check settings.

Invalid numbers are rejected on construction. A worker with zero of everything is valid, but no task fits on it.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from enum import StrEnum
from itertools import pairwise
from typing import Any, Final

import msgspec

from agentflow._util import validate
from agentflow._util.numeric import number, seconds
from agentflow.core.policy import MEMORY_WEIGHT, TASKS_WEIGHT
from agentflow.core.scheduling.check_settings import check_name
from agentflow.core.scheduling.tasks import Attribute
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId

DEFAULT_GROUP: Final = "default"


class WorkerStatus(StrEnum):
    """Whether a worker accepts tasks, and if not, why."""

    ACTIVE = "ACTIVE"
    """It accepts tasks."""
    BUSY = "BUSY"
    """It is running its maximum number of tasks."""
    OFFLINE = "OFFLINE"
    """It has been silent for too long, or was reported unhealthy."""
    DRAINING = "DRAINING"
    """It finishes its tasks and gets no new ones."""

    @classmethod
    def _missing_(cls, value: object) -> WorkerStatus | None:
        return cls.__members__.get(value.upper()) if isinstance(value, str) else None


class WorkerHealth(StrEnum):
    """A worker's health, based on the age of its last heartbeat."""

    ALIVE = "alive"
    LATE = "late"
    """A heartbeat is overdue."""
    SUSPECTED = "suspected"
    """It gets no new tasks until its next heartbeat."""
    OFFLINE = "offline"
    """It is considered lost, and its tasks must be reassigned."""


class WorkerResources(msgspec.Struct, frozen=True):
    """The resources of a worker and their current use.

    Parameters
    ----------
    cpu_cores : float
        The number of cores, which may be fractional.
    total_memory_mb, available_memory_mb : float
        The total and the free memory. By default all memory is free.
    gpu_count : float
        The number of GPUs, which may be fractional.
    concurrent_tasks : int
        The number of tasks that it is running.
    max_tasks : int
        The maximum number of concurrent tasks.
    custom_attributes : dict
        Further attributes. A task can require any of them, and can use numeric ones as resources.

    Raises
    ------
    InvalidConfig
        If a value is invalid. The `field` attribute names it.

    Examples
    --------
    >>> WorkerResources(cpu_cores=4, total_memory_mb=8000, available_memory_mb=4000, concurrent_tasks=2).load
    0.5
    """

    cpu_cores: float = 1.0
    total_memory_mb: float = 0.0
    available_memory_mb: float = -1.0
    gpu_count: float = 0.0
    concurrent_tasks: int = 0
    max_tasks: int = 4
    custom_attributes: dict[str, Attribute] = {}

    def __post_init__(self) -> None:
        if self.available_memory_mb == -1.0:
            msgspec.structs.force_setattr(self, "available_memory_mb", self.total_memory_mb)
        amounts = ("cpu_cores", "total_memory_mb", "available_memory_mb", "gpu_count")
        counts = ("concurrent_tasks", "max_tasks")
        for field in amounts:
            value = getattr(self, field)
            amount = number(value)
            if amount is None or not math.isfinite(amount):
                raise InvalidConfig(f"{field}={value!r}: it must be a finite number", field=field)
            msgspec.structs.force_setattr(self, field, amount)
        for field in counts:
            msgspec.structs.force_setattr(self, field, validate.integer(field, getattr(self, field)))
        for field in amounts + counts:
            if (value := getattr(self, field)) < 0:
                raise InvalidConfig(f"{field}={value!r}: it must be ≥ 0", field=field)
        if self.available_memory_mb > self.total_memory_mb:
            raise InvalidConfig(
                f"available_memory_mb={self.available_memory_mb!r} is more than "
                f"total_memory_mb={self.total_memory_mb!r}",
                field="available_memory_mb",
            )
        given: dict[Any, Any] = self.custom_attributes
        for name, value in given.items():
            is_amount = isinstance(value, int | float) and math.isfinite(value) and value >= 0
            is_valid = is_amount or isinstance(value, str)
            if not isinstance(name, str) or not is_valid:
                raise InvalidConfig(
                    f"custom_attributes[{name!r}]={value!r}: an attribute must be text, a boolean or a "
                    f"number ≥ 0",
                    field="custom_attributes",
                )

    @property
    def load(self) -> float:
        """The load score, where lower is better: 0.6 × fraction of memory used + 0.4 × tasks per core.

        A worker that reports no memory counts as having all of it free. One without cores has infinite
        load once it runs a task.
        """
        return self.load_with(self.concurrent_tasks)

    def load_with(self, running: int) -> float:
        """Return the load score that the worker would have with this many tasks."""
        total, cores = self.total_memory_mb, self.cpu_cores
        memory = 1.0 - self.available_memory_mb / total if total else 0.0
        if cores:
            return MEMORY_WEIGHT * memory + TASKS_WEIGHT * running / cores
        return math.inf if running else MEMORY_WEIGHT * memory


class WorkerInfo(msgspec.Struct, frozen=True):
    """The description of a worker in a `WorkerRegistry`.

    Parameters
    ----------
    id : str
        Its name.
    name : str, optional
        Its display name; the id by default.
    group_name : str
        The group it belongs to.
    status : WorkerStatus
        Its status.
    resources : WorkerResources
        Its resources.
    capabilities : iterable of str
        Its capabilities. A task requires one with `requires={"cuda": True}`.
    registered_at : float, optional
        When it registered; the registry fills it in.
    error : str
        Why it was reported unhealthy.
    """

    id: NodeId
    name: str = ""
    group_name: str = DEFAULT_GROUP
    status: WorkerStatus = WorkerStatus.ACTIVE
    resources: WorkerResources = WorkerResources()
    capabilities: tuple[str, ...] = ()
    registered_at: float | None = None
    error: str = ""

    def __post_init__(self) -> None:
        check_name("a worker's id", self.id, field="id")
        check_name("a worker's group", self.group_name, field="group_name")
        fix = msgspec.structs.force_setattr
        if not self.name:
            fix(self, "name", self.id)
        given: Any = self.resources
        if not isinstance(given, WorkerResources):
            raise InvalidConfig(f"resources={given!r} is not a WorkerResources", field="resources")
        given = self.capabilities
        if isinstance(given, str):
            raise InvalidConfig(
                f"capabilities={given!r}: it must be a list of names; write [{given!r}]", field="capabilities"
            )
        fix(self, "capabilities", tuple(given))
        try:
            fix(self, "status", WorkerStatus(self.status))
        except ValueError:
            raise InvalidConfig(f"status={self.status!r} is not a WorkerStatus", field="status") from None

    @property
    def load(self) -> float:
        """Its load score; see `WorkerResources.load`."""
        return self.resources.load


@dataclass(frozen=True)
class HealthCheckConfig:
    """The heartbeat interval of workers, and the timeouts after which they are suspected or offline.

    Parameters
    ----------
    heartbeat_interval_secs : float
        Time between heartbeats; a worker whose heartbeat is half an interval overdue is late.
    suspect_after_secs : float
        After this much silence a worker gets no new tasks.
    offline_after_secs : float
        After this much silence it is considered lost.

    Raises
    ------
    InvalidConfig
        If a value is not positive, or they are not in ascending order.

    Examples
    --------
    >>> HealthCheckConfig(heartbeat_interval_secs=1, suspect_after_secs=3, offline_after_secs=10).health_of(4)
    <WorkerHealth.SUSPECTED: 'suspected'>
    """

    heartbeat_interval_secs: float = 1.0
    suspect_after_secs: float = 3.0
    offline_after_secs: float = 10.0

    def __post_init__(self) -> None:
        fields = ("heartbeat_interval_secs", "suspect_after_secs", "offline_after_secs")
        for field in fields:
            value = getattr(self, field)
            time = seconds(value)
            if time is None or not 0 < time < math.inf:
                raise InvalidConfig(f"{field}={value!r}: it must be a finite number > 0", field=field)
            object.__setattr__(self, field, time)
        for shorter, longer in pairwise(fields):
            if getattr(self, shorter) > getattr(self, longer):
                raise InvalidConfig(
                    f"{longer}={getattr(self, longer)!r} is shorter than {shorter}={getattr(self, shorter)!r}",
                    field=longer,
                )

    def health_of(self, silence_secs: float) -> WorkerHealth:
        """Return the health of a worker that has been silent for this long."""
        if silence_secs > self.offline_after_secs:
            return WorkerHealth.OFFLINE
        if silence_secs > self.suspect_after_secs:
            return WorkerHealth.SUSPECTED
        if silence_secs > 1.5 * self.heartbeat_interval_secs:
            return WorkerHealth.LATE
        return WorkerHealth.ALIVE
