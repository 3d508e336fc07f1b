"""The kinds of things that a task's settings are: priorities, states, trigger rules, back-off.

Law: each reads what people write for it, and refuses anything else with the list of what there is.
"""

from __future__ import annotations

import re
from enum import IntEnum, StrEnum
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from agentflow._util.numeric import whole
from agentflow.core.control.triggers import RULES
from agentflow.core.policy import BASE_SCORE
from agentflow.core.scheduling.check_settings import brief, duration, hint, real, refuse, spelled
from agentflow.errors import InvalidConfig

if TYPE_CHECKING:
    from random import Random


class TaskPriority(IntEnum):
    """How much a task matters; see `PriorityTaskQueue` for what it does to the order.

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
        """The score of such a task when it enters the queue."""
        return BASE_SCORE[self]

    @classmethod
    def of(cls, value: PriorityLike) -> TaskPriority:
        """Read a priority, its number or its name.

        Raises
        ------
        InvalidConfig
            If it is none of these.
        """
        if type(value) is cls:
            return value
        if isinstance(value, str) and (found := _PRIORITIES.get(value.strip().lower())) is not None:
            return found
        level = spelled(value)
        level = int(level) if type(level) is float and level.is_integer() else whole(level)
        if level not in tuple(cls):
            raise InvalidConfig(
                f"{brief(value)} is not a priority{hint(value, _PRIORITIES)} Take one of {', '.join(_PRIORITIES)}, or 1 to 4",
                field="priority",
                value=value,
            )
        return cls(level)


_PRIORITIES: Final = {each.name.lower(): each for each in TaskPriority}

PriorityLike: TypeAlias = TaskPriority | int | str
"""A priority, its number, or its name in any case."""


class TaskState(StrEnum):
    """The life of a task.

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
        """Whether the task has ended."""
        return self in FINAL_STATES

    @classmethod
    def _missing_(cls, value: object) -> TaskState | None:
        return cls.__members__.get(value.upper()) if isinstance(value, str) else None

    @classmethod
    def of(cls, value: TaskState | str) -> TaskState:
        """Read a state or its name.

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
    """When a task may run, given how its dependencies ended.

    A rule that can no longer be met skips the task. A dependency that never ran because something before
    it failed counts as failed; one that a rule skipped without any failure counts as skipped.
    """

    ALL_SUCCESS = "all_success"
    """Every dependency completed (the default)."""
    ALL_DONE = "all_done"
    """Every dependency has ended, in whatever way."""
    ALL_FAILED = "all_failed"
    """Every dependency failed."""
    ONE_SUCCESS = "one_success"
    """As soon as one completed."""
    ONE_FAILED = "one_failed"
    """As soon as one failed."""
    NONE_FAILED = "none_failed"
    """Every dependency has ended and none failed; some may have been skipped."""
    NONE_FAILED_MIN_ONE_SUCCESS = "none_failed_min_one_success"
    """The same, and at least one completed: for what joins branches of which one may be taken."""
    ALWAYS = "always"
    """At once, without waiting for the dependencies."""

    @classmethod
    def of(cls, value: TriggerRule | str) -> TriggerRule:
        """Read a rule or its name.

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


assert tuple(TriggerRule) == RULES, "the rules offered are the rules that are kept"


class Backoff(msgspec.Struct, frozen=True):
    """Seconds to wait before the n-th retry: `min(max_secs, base_secs * factor**(n - 1))`, less some jitter.

    Parameters
    ----------
    base_secs : float
        The wait before the first retry.
    factor : float
        By how much each further wait is longer; at least 1.
    max_secs : float
        No wait is longer than this.
    jitter : float
        From 0 to 1: the share of the wait that is drawn at random, so that tasks that failed together do
        not come back together.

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
        """Return how long to wait before a retry.

        Parameters
        ----------
        retry : int
            Which one, from 1.
        rng : random.Random, optional
            Where the jitter comes from; without one there is none.
        """
        if retry < 1:
            raise InvalidConfig(f"retries are numbered from 1, so there is no retry {retry}", field="retry")
        try:
            wait = min(self.max_secs, self.base_secs * self.factor ** (retry - 1))
        except OverflowError:
            wait = self.max_secs if self.base_secs else 0.0
        return wait * (1.0 - self.jitter * rng.random()) if rng is not None else float(wait)
