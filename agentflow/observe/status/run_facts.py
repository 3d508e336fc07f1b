"""The interface through which statuses read a run. The class that implements it is in a higher layer."""

from __future__ import annotations

from collections.abc import Callable, MutableSequence, Sequence
from typing import NamedTuple, Protocol

from agentflow.backends.backend import BackendView
from agentflow.core.nodes.messages import TaskFailure
from agentflow.core.scheduling import Workflow
from agentflow.execution.placement.function_placement import Placements
from agentflow.ids import AttemptId, RunId, TaskId


class Edit(NamedTuple):
    """An edited function, the `tasks` that reach it, and those of them whose `results` it may change."""

    name: str
    tasks: list[int]
    results: list[int]
    old_attempts: set[AttemptId]
    """The attempts of the run that began with another definition."""


class Revision(NamedTuple):
    """What the latest retry found. It could not replace the `held` functions. `variable` names the run in code."""

    number: int = 0
    edits: Sequence[Edit] = ()
    held: Sequence[str] = ()
    variable: str = "run"
    inputs: str = ""
    """What to say of the stale results that it has taken from other runs."""


class RunFacts(Protocol):
    """A client's local state of a run; see `agentflow.cluster.runs.run_progress`."""

    id: RunId
    flow: Workflow
    key: str
    attempts: MutableSequence[AttemptId]
    ids: list[TaskId]
    states: bytearray
    left: int
    done: bool
    doubtful_retries: set[object]
    errors: dict[int, TaskFailure]
    roots: dict[int, int]
    revision: Revision
    placements: Placements | None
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

    @property
    def position(self) -> dict[TaskId, int]:
        """The position of each task."""
        ...

    @property
    def find_run(self) -> Callable[[RunId], RunFacts | None]:
        """Returns another run of the cluster, or None if it was released."""
        ...

    def why_mixed(self) -> str:
        """Return why some completed tasks have wrong results, or ""."""
        ...

    def find(self, task: TaskId) -> int:
        """Return the position of a task."""
        ...
