"""The states of a graph's tasks, their allowed transitions, and how a finished task affects its dependents.

Invariant: a task leaves PENDING for READY when its trigger rule is met. If the rule can no longer be met,
the task is SKIPPED and records the failure that caused it. A finished task never changes state.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Final

import msgspec

from agentflow.core.control.triggers import Decision, decide
from agentflow.core.scheduling.adjacency import Links
from agentflow.core.scheduling.tasks import TaskState, TriggerRule

STATES: Final = tuple(TaskState)
CODE: Final = {state: code for code, state in enumerate(STATES)}
PENDING, READY, RUNNING, COMPLETED, FAILED, RETRYING, CANCELLED, SKIPPED = range(8)

NEXT_STATES: Final[Mapping[TaskState, frozenset[TaskState]]] = {
    TaskState.PENDING: frozenset({TaskState.CANCELLED, TaskState.SKIPPED}),
    TaskState.READY: frozenset(set(TaskState) - {TaskState.PENDING}),
    TaskState.RUNNING: frozenset(set(TaskState) - {TaskState.PENDING, TaskState.SKIPPED}),
    TaskState.RETRYING: frozenset(
        {TaskState.READY, TaskState.RUNNING, TaskState.FAILED, TaskState.CANCELLED}
    ),
    TaskState.COMPLETED: frozenset(),
    TaskState.FAILED: frozenset(),
    TaskState.CANCELLED: frozenset(),
    TaskState.SKIPPED: frozenset(),
}
"""The states that a caller may report for a task in each state. Only the graph moves PENDING to READY."""

ALLOWED: Final = tuple(frozenset(CODE[after] for after in NEXT_STATES[state]) for state in STATES)
FINAL: Final = frozenset({COMPLETED, FAILED, CANCELLED, SKIPPED})
FAILURES: Final = frozenset({FAILED, CANCELLED})


class Progress(msgspec.Struct, frozen=True):
    """The number of a workflow's tasks in each state.

    Examples
    --------
    >>> Progress(total=4, completed=2, running=2)
    <Progress 2/4 (50 %): 2 completed, 2 running>
    """

    total: int = 0
    pending: int = 0
    ready: int = 0
    running: int = 0
    completed: int = 0
    failed: int = 0
    retrying: int = 0
    cancelled: int = 0
    skipped: int = 0

    @property
    def settled(self) -> int:
        """The number of tasks that have finished, with any outcome."""
        return self.completed + self.failed + self.cancelled + self.skipped

    @property
    def fraction(self) -> float:
        """The fraction of tasks that have finished; 1 for an empty workflow."""
        return self.settled / self.total if self.total else 1.0

    @property
    def percent(self) -> float:
        """The percentage of tasks that have finished."""
        return 100.0 * self.fraction

    def __repr__(self) -> str:
        names = ("completed", "failed", "cancelled", "skipped", "running", "retrying", "ready", "pending")
        parts = [f"{count} {name}" for name in names if (count := getattr(self, name))]
        head = f"{self.settled}/{self.total} ({self.percent:.0f} %)"
        return f"<Progress {head}{': ' if parts else ''}{', '.join(parts)}>"


class SettledCounts(msgspec.Struct):
    """The outcomes of a task's settled dependencies. It is kept only for tasks with a non-default trigger rule."""

    succeeded: int = 0
    failed: int = 0
    skipped: int = 0


class GraphStates:
    """The states of tasks 0 to n - 1, as indexes into `STATES`.

    Parameters
    ----------
    links : Links
        The dependencies of each task.
    rules : dict
        The trigger rules other than ALL_SUCCESS, by position.
    ended : iterable of (int, int)
        Positions and codes of tasks that have already finished.

    Attributes
    ----------
    codes : bytearray
        The state of each task.
    counts : list of int
        How many tasks are in each state.
    ready : set of int
        The READY tasks.
    roots : dict
        For each skipped task, the failed or cancelled task that caused the skip.
    """

    __slots__ = ("_links", "_rules", "_settled", "_waiting", "codes", "counts", "ready", "roots")

    def __init__(
        self, links: Links, rules: dict[int, TriggerRule], ended: Iterable[tuple[int, int]] = ()
    ) -> None:
        self.codes = bytearray(len(links))
        self.counts = [len(links)] + [0] * 7
        self.ready: set[int] = set()
        self.roots: dict[int, int] = {}
        self._links = links
        self._rules = rules
        self._settled = {task: SettledCounts() for task in rules}
        self._waiting = array("i", [hi - lo for lo, hi in pairwise(links.start)])
        for task, code in ended:
            self._move(task, code)
        # In topological order, a task's dependencies already have their states.
        for task in links.order():
            self._set_initial_state(task)

    def append(self, dependencies: Sequence[int], rule: TriggerRule) -> None:
        """Add the task that was appended to the links."""
        task = len(self.codes)
        self.codes.append(PENDING)
        self.counts[PENDING] += 1
        self._waiting.append(len(dependencies))
        if rule is not TriggerRule.ALL_SUCCESS:
            self._rules[task], self._settled[task] = rule, SettledCounts()
        self._set_initial_state(task)

    def change(self, task: int, code: int) -> list[int]:
        """Set the state of a task, and return the tasks that become READY as a result, in order of submission."""
        self._move(task, code)
        if code not in FINAL:
            return []
        stack, ready = [task], []
        while stack:
            settled = stack.pop()
            for dependent in self._links.after(settled):
                self._waiting[dependent] -= 1
                if self.codes[dependent] != PENDING:
                    continue
                self._decide(dependent, settled)
                if self.codes[dependent] == READY:
                    ready.append(dependent)
                elif self.codes[dependent] == SKIPPED:
                    stack.append(dependent)
        return sorted(ready)

    def _set_initial_state(self, task: int) -> None:
        """Set the initial state of a task from the dependencies that have already finished."""
        dependencies = self._links.before(task)
        if self.codes[task] == PENDING and (not dependencies or self._rules.get(task) is TriggerRule.ALWAYS):
            self._move(task, READY)
        for dependency in dependencies:
            if self.codes[dependency] in FINAL:
                self._waiting[task] -= 1
                if self.codes[task] == PENDING:
                    self._decide(task, dependency)

    def _decide(self, task: int, settled: int) -> None:
        """Apply a pending task's rule after one of its dependencies has ended."""
        code = self.codes[settled]
        counts = self._settled.get(task)
        has_failed = code in FAILURES or settled in self.roots
        if counts is None:  # the default rule, ALL_SUCCESS, needs no counts
            if has_failed:
                decision = Decision.SKIP
            elif self._waiting[task]:
                return  # even after a skip, because another dependency may still fail
            elif self.counts[SKIPPED] and self._has_skipped_dependency(task):
                decision = Decision.SKIP
            else:
                decision = Decision.RUN
        else:
            if code == COMPLETED:
                counts.succeeded += 1
            elif has_failed:
                counts.failed += 1
            else:
                counts.skipped += 1
            total = self._links.start[task + 1] - self._links.start[task]
            decision = decide(self._rules[task], total, counts.succeeded, counts.failed, counts.skipped)
        if decision is Decision.RUN:
            self._move(task, READY)
        elif decision is Decision.SKIP:
            self._move(task, SKIPPED)
            self._record_root_cause(task, settled)

    def _has_skipped_dependency(self, task: int) -> bool:
        return any(self.codes[dependency] == SKIPPED for dependency in self._links.before(task))

    def _record_root_cause(self, task: int, settled: int) -> None:
        """Record the root cause of a skip. ALL_FAILED skips because a dependency did not fail, so it has none."""
        if self._rules.get(task) is TriggerRule.ALL_FAILED:
            return
        for dependency in (settled, *self._links.before(task)):
            if self.codes[dependency] in FAILURES:
                self.roots[task] = dependency
                return
            if dependency in self.roots:
                self.roots[task] = self.roots[dependency]
                return

    def _move(self, task: int, code: int) -> None:
        self.counts[self.codes[task]] -= 1
        self.counts[code] += 1
        self.codes[task] = code
        if code == READY:
            self.ready.add(task)
        else:
            self.ready.discard(task)

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two changes."""
        for code, state in enumerate(STATES):
            assert self.counts[code] == self.codes.count(code), f"the count of {state.name} is correct"
        assert self.ready == {task for task, code in enumerate(self.codes) if code == READY}, (
            "`ready` holds the READY tasks"
        )
        for task, code in enumerate(self.codes):
            unsettled = sum(self.codes[other] not in FINAL for other in self._links.before(task))
            assert self._waiting[task] == unsettled, "a task waits for its unsettled dependencies"
            assert code == SKIPPED or task not in self.roots, "only a skipped task has a root"
