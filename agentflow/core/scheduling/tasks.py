"""A task and its settings.

Law: every setting is stored in one form. A bad setting is refused when the task is made, before any graph, queue or cluster has seen it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec

from agentflow._util.numeric import own
from agentflow.core.policy import BASE_SCORE
from agentflow.core.scheduling.check_settings import (
    check_id,
    check_name,
    count,
    duration,
    names,
    real,
    refuse,
)
from agentflow.core.scheduling.setting_types import (
    Backoff,
    PriorityLike,
    TaskPriority,
    TaskState,
    TriggerRule,
)
from agentflow.errors import InvalidConfig
from agentflow.ids import TaskId

__all__ = [
    "BASE_SCORE",
    "Attribute",
    "Backoff",
    "PriorityLike",
    "RetryOn",
    "TaskNode",
    "TaskPriority",
    "TaskState",
    "TriggerRule",
    "check_id",
    "check_name",
]

DEFAULT_DURATION_SECS: Final = 1.0
"""The estimate of a task that has none: a critical path then counts tasks."""

RetryOn: TypeAlias = type[BaseException] | tuple[type[BaseException], ...] | Callable[[BaseException], bool]
"""The exceptions after which a task is tried again: types, or a function that decides."""

Attribute: TypeAlias = str | float | bool
"""An attribute of a worker, which a task may require."""


class TaskNode(msgspec.Struct):
    """A task: a node of a workflow.

    Parameters
    ----------
    id : str
        Its name within the workflow.
    name : str, optional
        Its display name; the id by default.
    priority : TaskPriority, int or str
        MEDIUM by default; `3` and `"high"` mean `TaskPriority.HIGH`.
    dependencies : iterable of str
        Ids of the tasks it waits for; each counts once.
    estimated_duration_secs : float
        For the critical path, and how long it takes in virtual time.
    group : str, optional
        The only worker group in which it may run.
    resources : dict
        What it uses of its worker while it runs: `{"gpu": 1, "cpu": 0.5}`.
    requires : dict
        Attributes that its worker must have: `{"arch": "x86_64"}`.
    retries : int
        How many times it is tried again.
    timeout_secs : float, optional
        How long one try may take.
    backoff : Backoff, optional
        How long to wait between two tries; not at all by default.
    when : TriggerRule or str
        When it may run, given how its dependencies ended.
    locks : iterable of str
        Keys of the locks that it holds during each try. One task at a time holds a key, in all clusters with the
        same lock database. The task finds its fencing token in `af.current_task().token`.
    retry_on : exception type, tuple of types, or callable, optional
        The exceptions after which it is tried again; every `Exception` by default. A try that takes too long
        counts as `TimedOut`; a function is called with one when the work is submitted.
    retry_count : int
        How many times it has been tried again so far.
    state : TaskState
        Its state.
    metadata : dict
        Anything that you want to keep with it.

    Raises
    ------
    InvalidConfig
        With the offending `field`.

    Examples
    --------
    >>> task = TaskNode("build", priority="high", dependencies=["fetch"], estimated_duration_secs=300)
    >>> task.name, task.priority.name, task.dependencies, task.state.name
    ('build', 'HIGH', ('fetch',), 'PENDING')
    """

    id: TaskId
    name: str = ""
    priority: TaskPriority = TaskPriority.MEDIUM
    dependencies: tuple[TaskId, ...] = ()
    estimated_duration_secs: float = DEFAULT_DURATION_SECS
    group: str | None = None
    resources: dict[str, float] = {}
    requires: dict[str, Attribute] = {}
    retries: int = 0
    timeout_secs: float | None = None
    backoff: Backoff | None = None
    when: TriggerRule = TriggerRule.ALL_SUCCESS
    locks: tuple[str, ...] = ()
    retry_on: RetryOn | None = None
    retry_count: int = 0
    state: TaskState = TaskState.PENDING
    metadata: dict[str, Any] = {}

    if TYPE_CHECKING:
        # More types are accepted than stored.
        def __init__(
            self,
            id: TaskId,  # noqa: A002
            name: str = "",
            priority: PriorityLike = TaskPriority.MEDIUM,
            dependencies: Iterable[TaskId] = (),
            estimated_duration_secs: float = DEFAULT_DURATION_SECS,
            group: str | None = None,
            resources: Mapping[str, float] = ...,
            requires: Mapping[str, Attribute] = ...,
            retries: int = 0,
            timeout_secs: float | None = None,
            backoff: Backoff | None = None,
            when: TriggerRule | str = TriggerRule.ALL_SUCCESS,
            locks: Iterable[str] = (),
            retry_on: RetryOn | None = None,
            retry_count: int = 0,
            state: TaskState | str = TaskState.PENDING,
            metadata: Mapping[str, Any] = ...,
        ) -> None: ...

    def __post_init__(self) -> None:
        if type(self.id) is not str or not self.id:
            self.id = check_id(self.id)
        try:
            self._settle()
        except InvalidConfig as error:
            facts = {**vars(error), "task": self.id}
            raise InvalidConfig(f"task {self.id!r}: {error}", **facts) from None

    def _settle(self) -> None:
        """Bring every given setting into the form that is stored."""
        if not self.name:
            self.name = self.id
        elif type(self.name) is not str:
            self.name = check_name("a task's name", self.name)
        if type(self.priority) is not TaskPriority:
            self.priority = TaskPriority.of(self.priority)
        if self.dependencies != ():
            self.dependencies = names("dependencies", self.dependencies)
        if self.locks != ():
            self.locks = names("locks", self.locks)
        if type(self.when) is not TriggerRule:
            self.when = TriggerRule.of(self.when)
        if type(self.state) is not TaskState:
            self.state = TaskState.of(self.state)
        if self.estimated_duration_secs is not DEFAULT_DURATION_SECS:
            self.estimated_duration_secs = duration(
                "estimated_duration_secs", self.estimated_duration_secs, "a duration is never negative"
            )
        if self.group is not None:
            self.group = check_name("a task's group", self.group, field="group")
        wanted, needed = self.resources, self.requires
        if type(wanted) is not dict or type(needed) is not dict or wanted or needed:
            self._settle_demands()
        if (
            self.timeout_secs is not None
            or type(self.retries) is not int
            or self.retries != 0
            or type(self.retry_count) is not int
            or self.retry_count != 0
            or self.backoff is not None
            or self.retry_on is not None
        ):
            self._settle_retries()
        if type(self.metadata) is not dict and not isinstance(self.metadata, Mapping):
            refuse("metadata", self.metadata, "must be a dict")

    def _settle_demands(self) -> None:
        for field, example in (("resources", {"gpu": 1}), ("requires", {"arch": "x86_64"})):
            asked = getattr(self, field)
            if asked is None:
                setattr(self, field, asked := {})
            if not isinstance(asked, Mapping):
                refuse(field, asked, f"must be a dict, as in {field}={example}")
            for name in asked:
                check_name(f"a name in {field}=", name, field=field)
        self.resources = {
            resource: real(f"resources[{resource!r}]", amount, "an amount is never negative")
            for resource, amount in self.resources.items()
        }
        self.requires = {name: _attribute(name, value) for name, value in self.requires.items()}

    def _settle_retries(self) -> None:
        if self.timeout_secs is not None:
            self.timeout_secs = duration("timeout_secs", self.timeout_secs, "leave it out for no limit")
            if not self.timeout_secs:
                refuse("timeout_secs", self.timeout_secs, "must be > 0; leave it out for no limit")
        self.retries = count("retries", self.retries)
        self.retry_count = count("retry_count", self.retry_count)
        if self.backoff is not None and not isinstance(self.backoff, Backoff):
            refuse("backoff", self.backoff, "must be a Backoff, as in Backoff(base_secs=1, factor=2)")
        if isinstance(self.retry_on, list):
            self.retry_on = tuple(self.retry_on)
        wanted = self.retry_on
        types = wanted if isinstance(wanted, tuple) else (wanted,)
        if wanted is not None and not (
            all(isinstance(each, type) and issubclass(each, BaseException) for each in types)
            or (callable(wanted) and not isinstance(wanted, type))
        ):
            refuse("retry_on", wanted, "must be exception types, or a function of the exception")


def _attribute(name: str, value: Any) -> Attribute:
    """Read an attribute that a worker must have: text, a number or a boolean."""
    found = value if isinstance(value, str | bool) else own(value)
    if not isinstance(found, str | int | float):
        refuse(f"requires[{name!r}]", value, "must be text, a number or a boolean")
    return found
