"""`TaskNode` and the types of its settings: priorities, states, trigger rules and backoff.

Settings are validated and normalized when a task is created, before any graph, queue or cluster sees it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from enum import IntEnum, StrEnum
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec

from agentflow._util.numeric import seconds, to_builtin, whole
from agentflow.core.control.triggers import RULES
from agentflow.core.policy import BASE_SCORE
from agentflow.core.scheduling.call_limits import checked_count, parse_rate
from agentflow.core.scheduling.check_settings import (
    brief,
    check_id,
    check_name,
    count,
    duration,
    hint,
    names,
    parse_number,
    real,
    refuse,
)
from agentflow.core.scheduling.signatures import takes_keyword
from agentflow.errors import InvalidConfig
from agentflow.ids import TaskId

if TYPE_CHECKING:
    from datetime import timedelta
    from random import Random


DEFAULT_DURATION_SECS: Final = 1.0
"""The default estimate. With it, the critical path is the chain with the most tasks."""

RetryOn: TypeAlias = type[BaseException] | tuple[type[BaseException], ...] | Callable[[BaseException], bool]
"""The exceptions that trigger a retry: exception types, or a predicate."""

Attribute: TypeAlias = str | float | bool
"""An attribute of a worker, which a task may require."""


class TaskPriority(IntEnum):
    """The priority of a task. See `PriorityTaskQueue` for its effect on the order.

    Examples
    --------
    >>> TaskPriority.of("high"), TaskPriority.of(4)
    (<TaskPriority.HIGH: 3>, <TaskPriority.URGENT: 4>)
    >>> TaskPriority.LOW.base_score
    250
    """

    LOW = 1
    MEDIUM = 2
    HIGH = 3
    URGENT = 4

    @property
    def base_score(self) -> int:
        """The score with which a task of this priority enters the queue."""
        return BASE_SCORE[self]

    @classmethod
    def of(cls, value: PriorityLike) -> TaskPriority:
        """Convert a priority, its number or its name to a `TaskPriority`.

        Raises
        ------
        InvalidConfig
            If it is none of these.
        """
        if type(value) is cls:
            return value
        if isinstance(value, str) and (found := _PRIORITIES.get(value.strip().lower())) is not None:
            return found
        level = parse_number(value)
        level = int(level) if type(level) is float and level.is_integer() else whole(level)
        if level not in tuple(cls):
            raise InvalidConfig(
                f"{brief(value)} is not a priority{hint(value, _PRIORITIES)} Take one of {', '.join(_PRIORITIES)}, or 1 to 4",
                field="priority",
                value=value,
            )
        return cls(level)


_PRIORITIES: Final = {priority.name.lower(): priority for priority in TaskPriority}

PriorityLike: TypeAlias = TaskPriority | int | str
"""A priority, its number, or its name in any case."""


class TaskState(StrEnum):
    """The state of a task.

    Examples
    --------
    >>> TaskState("completed")
    <TaskState.COMPLETED: 'COMPLETED'>
    >>> TaskState.SKIPPED.is_final, TaskState.RETRYING.is_final
    (True, False)
    """

    PENDING = "PENDING"
    READY = "READY"
    RUNNING = "RUNNING"
    COMPLETED = "COMPLETED"
    FAILED = "FAILED"
    RETRYING = "RETRYING"
    CANCELLED = "CANCELLED"
    SKIPPED = "SKIPPED"

    @property
    def is_final(self) -> bool:
        """Whether a task in this state has finished."""
        return self in FINAL_STATES

    @classmethod
    def _missing_(cls, value: object) -> TaskState | None:
        return cls.__members__.get(value.upper()) if isinstance(value, str) else None

    @classmethod
    def of(cls, value: TaskState | str) -> TaskState:
        """Convert a state or its name to a `TaskState`.

        Raises
        ------
        InvalidConfig
            If there is no such state.
        """
        try:
            return cls(value)
        except ValueError:
            raise InvalidConfig(
                f"{brief(value)} is not a state of a task{hint(value, cls)} There are {', '.join(cls)}",
                field="state",
                value=value,
            ) from None


FINAL_STATES: Final = frozenset(
    {TaskState.COMPLETED, TaskState.FAILED, TaskState.CANCELLED, TaskState.SKIPPED}
)


class TriggerRule(StrEnum):
    """The condition under which a task runs, given the outcomes of its dependencies.

    A task is skipped once its rule can no longer be met. A dependency that was skipped because of an
    upstream failure counts as failed. One that was skipped for any other reason counts as skipped. Each item of a
    map counts as a dependency.
    """

    ALL_SUCCESS = "all_success"
    """Every dependency completed (the default)."""
    ALL_DONE = "all_done"
    """Every dependency has finished, with any outcome."""
    ALL_FAILED = "all_failed"
    """Every dependency failed."""
    ONE_SUCCESS = "one_success"
    """At least one dependency completed. The task does not wait for the others."""
    ONE_FAILED = "one_failed"
    """At least one dependency failed. The task does not wait for the others."""
    NONE_FAILED = "none_failed"
    """Every dependency has finished and none failed. Some may have been skipped."""
    NONE_FAILED_MIN_ONE_SUCCESS = "none_failed_min_one_success"
    """Like NONE_FAILED, and at least one completed. Use it to join conditional branches."""
    ALWAYS = "always"
    """The task runs immediately, without waiting for its dependencies."""

    @classmethod
    def of(cls, value: TriggerRule | str) -> TriggerRule:
        """Convert a rule or its name to a `TriggerRule`.

        Raises
        ------
        InvalidConfig
            If there is no such rule.

        Examples
        --------
        >>> TriggerRule.of("all_done")
        <TriggerRule.ALL_DONE: 'all_done'>
        """
        if type(value) is cls:
            return value
        word = re.sub(r"[\s-]+", "_", value.strip().lower()) if isinstance(value, str) else None
        if word not in tuple(cls):
            raise InvalidConfig(
                f"{brief(value)} is not a trigger rule{hint(value, cls)} `when` is one of {', '.join(cls)}",
                field="when",
                value=value,
            )
        return cls(word)


assert tuple(TriggerRule) == RULES, "the control plane implements exactly these rules"


class Backoff(msgspec.Struct, frozen=True):
    """Exponential backoff: retry n waits `min(max_secs, base_secs * factor**(n - 1))` seconds, minus jitter.

    Parameters
    ----------
    base_secs : float
        The wait before the first retry.
    factor : float
        The factor by which each wait exceeds the previous one; at least 1.
    max_secs : float
        No wait is longer than this.
    jitter : float
        From 0 to 1: the maximum fraction by which a wait is shortened at random, so that tasks that failed together
        do not retry together.

    Examples
    --------
    >>> backoff = Backoff(base_secs=1, factor=2, max_secs=10)
    >>> [backoff.delay(n) for n in (1, 2, 3, 4, 5)]
    [1.0, 2.0, 4.0, 8.0, 10.0]
    """

    base_secs: float = 1.0
    factor: float = 2.0
    max_secs: float = 60.0
    jitter: float = 0.0

    def __post_init__(self) -> None:
        settle = msgspec.structs.force_setattr
        settle(self, "base_secs", duration("base_secs", self.base_secs, "a wait is never negative"))
        settle(
            self, "max_secs", duration("max_secs", self.max_secs, "a wait is never negative", infinite=True)
        )
        settle(self, "factor", real("factor", self.factor, "waits do not get shorter", least=1.0))
        settle(self, "jitter", real("jitter", self.jitter, "it is a share of the wait"))
        if self.jitter > 1:
            refuse("jitter", self.jitter, "must be ≤ 1: it is a share of the wait")

    def delay(self, retry: int, rng: Random | None = None) -> float:
        """Return the seconds to wait before a retry.

        Parameters
        ----------
        retry : int
            The number of the retry, from 1.
        rng : random.Random, optional
            The source of jitter. Without it, there is no jitter.
        """
        if retry < 1:
            raise InvalidConfig(f"retries are numbered from 1, so there is no retry {retry}", field="retry")
        try:
            wait = min(self.max_secs, self.base_secs * self.factor ** (retry - 1))
        except OverflowError:
            wait = self.max_secs if self.base_secs else 0.0
        return wait * (1.0 - self.jitter * rng.random()) if rng is not None else float(wait)


class Option(msgspec.Struct, frozen=True):
    """Marks a keyword as an option of the task, where the function would otherwise receive it.

    A keyword such as `cache=` goes to the function if the function can take it: if it has a parameter of that name or
    `**kwargs`, or if its signature is unknown. A value that is wrapped in `Option` never goes to the function.

    Parameters
    ----------
    value : Any
        The value of the option.

    Examples
    --------
    >>> from agentflow import Workflow
    >>> def notify(text, **headers): ...
    >>> flow = Workflow("mail")
    >>> flow.add(notify, "done", cache=Option(False)).node.cache, flow.calls["notify"].kwargs
    (False, {})
    """

    value: Any


YIELDING_OPTIONS: Final = frozenset(
    {"cache", "concurrency", "executor", "max_running", "rate_limit", "task_seed"}
)
"""The options that go to the function if it can take them. Each has the name of its field of `TaskNode`.

Every new option belongs here, because existing programs may pass that keyword to their functions.
"""


def goes_to_function(fn: Any, word: str, kwargs: Any) -> bool:
    """Return whether a yielding option is an argument of the function, which `kwargs=` does not already give it."""
    return fn is not None and not (isinstance(kwargs, Mapping) and word in kwargs) and takes_keyword(fn, word)


class TaskNode(msgspec.Struct):
    """A task of a workflow, with its dependencies and settings.

    Parameters
    ----------
    id : str
        Its name within the workflow.
    name : str, optional
        Its display name; the id by default.
    priority : TaskPriority, int or str
        MEDIUM by default; `3` and `"high"` mean `TaskPriority.HIGH`.
    dependencies : iterable of str
        The ids of the tasks that it depends on. Duplicates are removed.
    estimated_duration_secs : float
        Its estimated duration, used for the critical path and in virtual time.
    group : str, optional
        The only worker group in which it may run.
    resources : dict
        The worker resources that it uses while it runs: `{"gpu": 1, "cpu": 0.5}`.
    requires : dict
        Attributes that its worker must have: `{"arch": "x86_64"}`.
    retries : int
        The maximum number of retries.
    timeout_secs : float, optional
        The timeout of each attempt.
    backoff : Backoff, float or timedelta, optional
        The delay between attempts, which only a `Backoff` increases; none by default.
    when : TriggerRule or str
        Its trigger rule: when it runs, given the outcomes of its dependencies.
    locks : iterable of str
        Keys of the locks that it holds during each attempt. Only one task at a time holds a key, across all
        clusters that share the lock database. The fencing token is `af.current_task().token`.
    retry_on : exception type, tuple of types, or callable, optional
        The exceptions that trigger a retry; every `Exception` by default. A timeout counts as `TimedOut`. A callable is
        called with a `TimedOut` once at submission, to decide whether timeouts are retried.
    retry_count : int
        The number of retries used so far.
    state : TaskState
        Its state.
    metadata : dict
        Arbitrary data to keep with the task.
    cache : bool
        Whether its result may come from the cluster's cache, or from an earlier run with `reuse=`.
    rate_limit : str, optional
        How often its function may be called in the whole cluster: `"10/s"`, `"100/min"`, `"5000/h"`.
    concurrency : int, optional
        How many tasks of its `async def` function run at once in one slot.
    max_running : int, optional
        How many calls of its function run at once in the whole cluster.
    task_seed : int, optional
        The seed of its own streams of `random` and `np.random`; see `Workflow.add`.
    executor : {"threads", "processes", "auto"}, optional
        Where it runs; by default where the cluster runs its tasks.

    Raises
    ------
    InvalidConfig
        If a setting is invalid. The `field` attribute names it.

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
    cache: bool = True
    rate_limit: str | None = None
    concurrency: int | None = None
    max_running: int | None = None
    task_seed: int | None = None
    executor: str | None = None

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
            backoff: Backoff | float | timedelta | None = None,
            when: TriggerRule | str = TriggerRule.ALL_SUCCESS,
            locks: Iterable[str] = (),
            retry_on: RetryOn | None = None,
            retry_count: int = 0,
            state: TaskState | str = TaskState.PENDING,
            metadata: Mapping[str, Any] = ...,
            cache: bool = True,
            rate_limit: str | None = None,
            concurrency: int | None = None,
            max_running: int | None = None,
            task_seed: int | None = None,
            executor: str | None = None,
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
        """Validate and normalize the settings."""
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
        if self.cache is not True and self.cache is not False:
            refuse("cache", self.cache, "must be True or False; the folder is given to af.Cluster(cache=...)")
        if self.rate_limit is not None:
            parse_rate(self.rate_limit)
            self.rate_limit = str.__str__(self.rate_limit)
        if self.concurrency is not None:
            self.concurrency = checked_count("concurrency", self.concurrency)
        if self.max_running is not None:
            self.max_running = checked_count("max_running", self.max_running)
        if self.task_seed is not None:
            self.task_seed = count("task_seed", self.task_seed)
        if self.executor is not None:
            if not (isinstance(self.executor, str) and self.executor in ("threads", "processes", "auto")):
                choices = "'threads', 'processes' or 'auto'; any other is given to af.Cluster(executor=...)"
                refuse("executor", self.executor, f"must be {choices}")
            self.executor = str.__str__(self.executor)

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
            self.backoff = _constant_backoff(self.backoff)
        if isinstance(self.retry_on, list):
            self.retry_on = tuple(self.retry_on)
        wanted = self.retry_on
        types = wanted if isinstance(wanted, tuple) else (wanted,)
        if wanted is not None and not (
            all(isinstance(kind, type) and issubclass(kind, BaseException) for kind in types)
            or (callable(wanted) and not isinstance(wanted, type))
        ):
            refuse("retry_on", wanted, "must be exception types, or a function of the exception")


def _constant_backoff(wait: Any) -> Backoff:
    if seconds(wait) is None:
        refuse(
            "backoff",
            wait,
            "must be seconds, a timedelta, or a Backoff, as in Backoff(base_secs=1, factor=2)",
        )
    secs = duration("backoff", wait, "a wait is never negative")
    return Backoff(base_secs=secs, factor=1.0, max_secs=secs)


def _attribute(name: str, value: Any) -> Attribute:
    """Validate a required worker attribute: text, a number or a boolean."""
    found = value if isinstance(value, str | bool) else to_builtin(value)
    if not isinstance(found, str | int | float):
        refuse(f"requires[{name!r}]", value, "must be text, a number or a boolean")
    return found
