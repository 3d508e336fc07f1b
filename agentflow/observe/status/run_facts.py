"""The interface through which statuses read a run. The class that implements it is in a higher layer."""

from __future__ import annotations

from typing import Protocol

from agentflow.backends.backend import BackendView
from agentflow.core.nodes.messages import TaskFailure
from agentflow.core.scheduling import Workflow
from agentflow.execution.placement.places import Places
from agentflow.ids import AttemptId, RunId, TaskId


class RunFacts(Protocol):
    """A client's local state of a run; see `agentflow.cluster.runs.run_progress`."""

    id: RunId
    flow: Workflow
    key: str
    attempts: list[AttemptId]
    ids: list[TaskId]
    states: bytearray
    left: int
    done: bool
    retry_note: str
    places: Places | None
    cache_hits: dict[AttemptId, float | None] | None

    @property
    def backend(self) -> BackendView:
        """The run's cluster."""
        ...

    @property
    def counts(self) -> dict[str, int]:
        """The number of tasks in each settled state, and the number that are `unsettled`."""
        ...

    @property
    def failures(self) -> dict[int, TaskFailure]:
        """The error of each failed task, by position."""
        ...

    def find(self, task: TaskId) -> int:
        """Return the position of a task."""
        ...
