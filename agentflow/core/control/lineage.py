"""Which tasks must run again together.

Law: a run never mixes two executions of a task. Every value was computed from the current values of its dependencies.

A task may return another value at each call, so replacing a value outdates everything that was derived from it. Those
tasks need their other inputs in turn, and an input that was released has to be replaced too.
"""

from __future__ import annotations

import graphlib
from collections.abc import Collection, Container, Iterable, Mapping, Sequence

from agentflow._util.graph_search import reachable
from agentflow.core.control.added_tasks import grafted_tasks, origin_of
from agentflow.core.control.runs import SETTLED, RunState, StateCode
from agentflow.ids import AttemptId


class Affected:
    """What it takes to run some tasks again. Finding that out does not change the run.

    The values of the tasks in `lost` count as released.

    Attributes
    ----------
    tasks : set of int
        Those tasks, and all that must run with them.
    grafts : set of int
        The tasks among them that returned a workflow, and built it from a value that is replaced.
    """

    def __init__(self, run: RunState, tasks: Iterable[int], lost: Container[int] = ()) -> None:
        self._lost = lost
        self.tasks: set[int] = set()
        self.grafts: set[int] = set()
        self._run = run
        self._outdated: set[int] = set()
        self._to_run = list(tasks)
        self._to_outdate: list[int] = []
        while self._to_run or self._to_outdate:
            if self._to_run:
                self._include(self._to_run.pop())
            else:
                self._outdate(self._to_outdate.pop())

    def _include(self, task: int) -> None:
        run = self._run
        if task in self.tasks:
            return
        self.tasks.add(task)
        is_joining = run.rules.reruns_readers and task in run.grafts
        self._need(run.grafts[task].ends if is_joining else run.inputs(task))
        has_result = run.state[task] == StateCode.COMPLETED or run.returns_error(task)
        if run.rules.reruns_readers and has_result:
            self._to_outdate.append(task)

    def _need(self, inputs: Sequence[int]) -> None:
        self._to_run += [each for each in inputs if each in self._run.released or each in self._lost]

    def _outdate(self, task: int) -> None:
        run = self._run
        if task in self._outdated:
            return
        self._outdated.add(task)
        self._to_run.append(task)
        for reader in run.after(task):
            if reader in run.grafts and task not in run.grafts[reader].ends:
                self._call_again(reader)
            elif _has_used_inputs(run, reader):
                self._to_outdate.append(reader)

    def _call_again(self, task: int) -> None:
        run, callers = self._run, [task]
        while callers:
            caller = callers.pop()
            if caller not in self.grafts:
                self.grafts.add(caller)
                self._need(run.inputs(caller))
                inner = grafted_tasks(run, run.grafts[caller])
                self._to_outdate += [caller, *inner]
                callers += [each for each in inner if each in run.grafts]


def _has_used_inputs(run: RunState, task: int) -> bool:
    """Return whether a task has, or is computing, a value or a decision to skip. A failure stays until it is retried."""
    if run.state[task] == StateCode.SKIPPED:
        return task not in run.root
    return run.state[task] in (StateCode.COMPLETED, StateCode.RUNNING)


def needed_among(run: RunState, lost: Collection[int]) -> set[int]:
    """Return those lost values that the run needs to finish, also for the tasks that their replacements outdate."""
    readers = {reader for task in lost for reader in run.after(task) if run.state[reader] not in SETTLED}
    wanted = {each for reader in readers for each in run.inputs(reader) if each in lost}
    return Affected(run, wanted, lost).tasks.intersection(lost)


def descendants(run: RunState, tasks: Iterable[int]) -> set[int]:
    """Return these tasks and all that depend on them, whatever their states."""
    return reachable(tasks, run.after)


class Ancestry:
    """What the values of some tasks were derived from, by attempt. It is a snapshot, which any one thread may use."""

    def __init__(self, run: RunState, tasks: Iterable[int]) -> None:
        caller_of = run.callers()
        self._parents: dict[AttemptId, list[AttemptId]] = {}
        stack = [(run.value[task], task) for task in tasks]
        while stack:
            attempt, task = stack.pop()
            if attempt in self._parents:
                continue
            needs = run.dependencies[task]
            if attempt in caller_of:
                # The call that returned a workflow did not receive that workflow's results.
                needs = needs[: len(needs) - len(run.grafts[task].ends)]
            parents = [(run.value[each], each) for each in needs if run.value[each] >= 0]
            if (maker := origin_of(run, task)[1]) in caller_of:
                parents.append((maker, caller_of[maker]))
            self._parents[attempt] = [each for each, _ in parents]
            stack += parents

    def inherit(self, numbers: Mapping[AttemptId, int]) -> dict[AttemptId, int]:
        """Return for each attempt the highest of its own number and those of its ancestors. The default is 0."""
        highest: dict[AttemptId, int] = {}
        for attempt in graphlib.TopologicalSorter(self._parents).static_order():
            highest[attempt] = max(
                [numbers.get(attempt, 0), *map(highest.__getitem__, self._parents[attempt])]
            )
        return highest
