"""The dependency graph of a workflow: which tasks may run, in which order, and how long they take.

The caller reports the states of the tasks that it runs, and `graph_states` derives which other tasks
become READY or SKIPPED. A finished task never changes state.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Iterable, Sequence
from functools import cached_property
from itertools import chain
from typing import Any

from agentflow._util.clock import Clock, default
from agentflow.core.scheduling import critical_path
from agentflow.core.scheduling.adjacency import Links
from agentflow.core.scheduling.check_graph import check_acyclic, link
from agentflow.core.scheduling.critical_path import CriticalPath
from agentflow.core.scheduling.graph_states import (
    ALLOWED,
    CODE,
    FINAL,
    PENDING,
    RUNNING,
    STATES,
    GraphStates,
    Progress,
)
from agentflow.core.scheduling.tasks import DEFAULT_DURATION_SECS, TaskNode, TaskState, TriggerRule
from agentflow.core.scheduling.workflow import TaskSpecs, Workflow
from agentflow.errors import DuplicateTask, InvalidConfig, InvalidTransition, MissingDependency, NoSuchTask
from agentflow.ids import TaskId


class TaskDependencyGraph:
    """The dependency graph of a workflow: tracks task states, and computes execution order and critical path.

    Parameters
    ----------
    tasks : iterable, dict, DataFrame, networkx graph or Workflow, optional
        As for `Workflow`: `("id", [dependencies])`, a `TaskNode`, or an id; or a dict of these pairs.
    clock : callable, optional
        Returns the time in seconds, for measuring durations. The default is a monotonic clock.

    Raises
    ------
    CycleInWorkflow, MissingDependency, DuplicateTask
        If the graph is invalid.

    Notes
    -----
    A million tasks with two million dependencies are built, ordered and measured in seconds. Chains may be of
    any length.

    Examples
    --------
    >>> graph = TaskDependencyGraph([("build", []), ("unit", ["build"]), ("lint", []), ("ship", ["unit", "lint"])])
    >>> graph.get_ready_tasks()
    ['build', 'lint']
    >>> graph.update_task_state("build", TaskState.COMPLETED)
    ['unit']
    >>> graph.get_execution_order()
    ['build', 'unit', 'lint', 'ship']
    >>> graph.get_critical_path()
    ['build', 'unit', 'ship']
    >>> graph.progress()
    <Progress 1/4 (25 %): 1 completed, 2 ready, 1 pending>
    """

    def __init__(self, tasks: TaskSpecs | Workflow = (), *, clock: Clock | None = None) -> None:
        self._build(tasks if isinstance(tasks, Workflow) else Workflow(tasks=tasks), clock)

    @classmethod
    def from_workflow(cls, workflow: Workflow, *, clock: Clock | None = None) -> TaskDependencyGraph:
        """Create the graph of a workflow.

        Tasks whose `TaskNode` has a final state keep it, and all others start from the beginning. The
        workflow is not modified.

        Raises
        ------
        CycleInWorkflow
            If the dependencies form a cycle. Its `cycle` attribute lists the tasks, each before its dependent.
        MissingDependency
            If a task depends on one that does not exist.

        Examples
        --------
        >>> flow = Workflow("ci", tasks=["build", ("test", ["build"])])
        >>> TaskDependencyGraph.from_workflow(flow).get_execution_order()
        ['build', 'test']
        """
        if not isinstance(workflow, Workflow):
            raise InvalidConfig(
                f"{workflow!r} is not a Workflow; TaskDependencyGraph(tasks) takes a list of tasks",
                field="workflow",
            )
        self = cls.__new__(cls)
        self._build(workflow, clock)
        return self

    @classmethod
    def from_edges(
        cls,
        ids: Sequence[TaskId],
        dependencies: Sequence[Sequence[int]],
        durations: Sequence[float] | None = None,
        *,
        clock: Clock | None = None,
    ) -> TaskDependencyGraph:
        """Create a graph from dependencies that are given by position.

        Parameters
        ----------
        ids : sequence of str
            The tasks' names.
        dependencies : sequence of sequences of int
            For each task, the positions of its dependencies.
        durations : sequence of float, optional
            Estimated seconds; 1 each by default.

        Examples
        --------
        >>> TaskDependencyGraph.from_edges(["a", "b"], [[], [0]], [2.0, 3.0]).critical_path().length_secs
        5.0
        """
        self = cls.__new__(cls)
        links = Links(list(map(len, dependencies)), chain.from_iterable(dependencies))
        size = len(ids)
        if len(links) != size:
            raise InvalidConfig(
                f"{size} tasks need {size} lists of dependencies, not {len(links)}", field="dependencies"
            )
        if links.flat and not 0 <= min(links.flat) <= max(links.flat) < size:
            raise MissingDependency(f"a dependency must be a position from 0 to {size - 1}")
        check_acyclic(links, ids)
        self._start(list(ids), links, clock)
        if len(self._position) < size:
            duplicate = next(task for position, task in enumerate(ids) if self._position[task] != position)
            raise DuplicateTask(f"there are two tasks {duplicate!r}", task=duplicate)
        if durations is not None:
            try:
                self._durations = array("d", durations)
            except TypeError as error:
                raise InvalidConfig(
                    f"durations must be numbers of seconds: {error}", field="durations"
                ) from None
            if len(self._durations) != size:
                raise InvalidConfig(
                    f"{size} tasks need {size} durations, not {len(self._durations)}", field="durations"
                )
            if size and not (min(self._durations) >= 0 and math.isfinite(sum(self._durations))):
                position = next(i for i, secs in enumerate(self._durations) if not 0 <= secs < math.inf)
                raise InvalidConfig(
                    f"the duration of {ids[position]!r} is {self._durations[position]}; it must be a finite number ≥ 0",
                    field="durations",
                    task=ids[position],
                )
        return self

    def _build(self, workflow: Workflow, clock: Clock | None) -> None:
        ids, dependencies, nodes = workflow.parts()
        self._start(ids, link(ids, dependencies), clock)
        for position, node in nodes:
            self._durations[position] = node.estimated_duration_secs
            if node.when is not TriggerRule.ALL_SUCCESS:
                self._rules[position] = node.when
            if node.state.is_final:
                self._ended.append((position, CODE[node.state]))

    def _start(self, ids: list[TaskId], links: Links, clock: Clock | None) -> None:
        self._ids = ids
        self._links = links
        self._clock = default if clock is None else clock
        self._durations = array("d", [DEFAULT_DURATION_SECS]) * len(ids)
        self._rules: dict[int, TriggerRule] = {}
        self._ended: list[tuple[int, int]] = []
        self._begun: dict[int, float] = {}
        self._measured: dict[int, float] = {}
        self._known_states: GraphStates | None = None

    # --- queries --------------------------------------------------------------------------------------------

    def get_ready_tasks(self) -> list[TaskId]:
        """Return the tasks that may run and have not started, in order of submission.

        Examples
        --------
        >>> TaskDependencyGraph(["a", "b", ("c", ["a"])]).get_ready_tasks()
        ['a', 'b']
        """
        return [self._ids[task] for task in sorted(self._states.ready)]

    def can_execute_task(self, task: TaskId) -> bool:
        """Return whether a task is READY: it may run and has not started.

        Examples
        --------
        >>> graph = TaskDependencyGraph(["a", ("b", ["a"])])
        >>> graph.can_execute_task("a"), graph.can_execute_task("b")
        (True, False)
        """
        return self._position_of(task) in self._states.ready

    def is_workflow_completed(self) -> bool:
        """Return whether every task has finished, successfully or not. See `progress` for the outcomes.

        Examples
        --------
        >>> graph = TaskDependencyGraph(["a"])
        >>> _ = graph.update_task_state("a", "failed")
        >>> graph.is_workflow_completed()
        True
        """
        return sum(self._states.counts[code] for code in FINAL) == len(self._ids)

    def progress(self) -> Progress:
        """Count the tasks in each state.

        Examples
        --------
        >>> TaskDependencyGraph(["a", ("b", ["a"])]).progress()
        <Progress 0/2 (0 %): 1 ready, 1 pending>
        """
        return Progress(len(self._ids), *self._states.counts)

    def state(self, task: TaskId) -> TaskState:
        """Return the state of a task.

        Examples
        --------
        >>> TaskDependencyGraph(["a", ("b", ["a"])]).state("b").name
        'PENDING'
        """
        return STATES[self._states.codes[self._position_of(task)]]

    def root_cause(self, task: TaskId) -> TaskId | None:
        """Return the failed or cancelled task, at any distance upstream, that caused a task to be skipped.

        Examples
        --------
        >>> graph = TaskDependencyGraph(["a", ("b", ["a"]), ("c", ["b"])])
        >>> _ = graph.update_task_state("a", "failed")
        >>> graph.root_cause("c"), graph.root_cause("a")
        ('a', None)
        """
        root = self._states.roots.get(self._position_of(task))
        return None if root is None else self._ids[root]

    def get_execution_order(self) -> list[TaskId]:
        """Return all tasks in topological order, breaking ties by order of submission.

        Examples
        --------
        >>> TaskDependencyGraph([("late", ["a"]), "b", "a"]).get_execution_order()
        ['b', 'a', 'late']
        """
        ids = self._ids
        return ids.copy() if self._links.in_order else [ids[task] for task in self._links.order()]

    def levels(self) -> list[list[TaskId]]:
        """Return the tasks grouped by depth. The tasks of one level could run at the same time.

        Examples
        --------
        >>> TaskDependencyGraph(["a", "b", ("c", ["a"]), ("d", ["b", "c"])]).levels()
        [['a', 'b'], ['c'], ['d']]
        """
        ids = self._ids
        return [[ids[task] for task in level] for level in self._links.levels()]

    def dependencies(self, task: TaskId) -> list[TaskId]:
        """Return the direct dependencies of a task.

        Examples
        --------
        >>> TaskDependencyGraph(["a", ("b", ["a"]), ("c", ["b"])]).dependencies("c")
        ['b']
        """
        return [self._ids[other] for other in self._links.before(self._position_of(task))]

    def dependents(self, task: TaskId) -> list[TaskId]:
        """Return the direct dependents of a task, in order of submission.

        Examples
        --------
        >>> TaskDependencyGraph(["a", ("b", ["a"]), ("c", ["b"])]).dependents("a")
        ['b']
        """
        return [self._ids[other] for other in self._links.after(self._position_of(task))]

    def ancestors(self, task: TaskId) -> list[TaskId]:
        """Return the direct and indirect dependencies of a task, in order of submission.

        Examples
        --------
        >>> TaskDependencyGraph(["a", ("b", ["a"]), ("c", ["b"])]).ancestors("c")
        ['a', 'b']
        """
        return [self._ids[other] for other in self._links.reach(self._position_of(task), self._links.before)]

    def descendants(self, task: TaskId) -> list[TaskId]:
        """Return the direct and indirect dependents of a task, in order of submission.

        Examples
        --------
        >>> TaskDependencyGraph(["a", ("b", ["a"]), ("c", ["b"])]).descendants("a")
        ['b', 'c']
        """
        return [self._ids[other] for other in self._links.reach(self._position_of(task), self._links.after)]

    # --- time ---------------------------------------------------------------------------------------------

    def get_critical_path(self) -> list[TaskId]:
        """Return the chain of tasks with the longest estimated duration. Ties go to the earliest submitted.

        Examples
        --------
        >>> slow = TaskNode("slow", estimated_duration_secs=60)
        >>> TaskDependencyGraph(["fast", slow, ("end", ["fast", "slow"])]).get_critical_path()
        ['slow', 'end']
        """
        return self.critical_path().tasks

    def critical_path(self, slots: int | None = None, *, measured: bool = False) -> CriticalPath:
        """Return the longest chain of tasks and, if `slots` is given, the workflow's duration on that many slots.

        Parameters
        ----------
        slots : int, optional
            How many tasks can run at once. Then the result also has the lower bound `max(longest chain,
            work / slots)` and the makespan of a list schedule that prefers the longest remaining chain.
        measured : bool
            Use measured durations, from RUNNING to the end, instead of estimates where they exist.

        Examples
        --------
        >>> graph = TaskDependencyGraph(["a", "b", "c", ("end", ["a"])])
        >>> graph.critical_path(slots=2)
        <CriticalPath 2 s: a -> end; on 2 slots at least 2 s, list schedule 2 s>
        """
        return critical_path.critical_path(self._links, self._ids, self._task_durations(measured), slots)

    def schedule(self, slots: int, *, policy: str = "longest", measured: bool = False) -> dict[TaskId, float]:
        """Simulate a list schedule and return the start time of each task.

        Parameters
        ----------
        slots : int
            The number of tasks that can run at once.
        policy : {"longest", "queued", "submitted"}
            Which ready task goes first. "longest" takes the one with the longest remaining chain.
            "queued" takes the one that became ready first and breaks ties by the longest chain, as a
            cluster does. "submitted" takes the earliest submitted.
        measured : bool
            Use measured durations instead of estimates where they exist.

        Examples
        --------
        >>> TaskDependencyGraph(["a", "b", ("c", ["b"])]).schedule(slots=1)
        {'a': 1.0, 'b': 0.0, 'c': 2.0}
        """
        starts, _ = critical_path.list_schedule(self._links, self._task_durations(measured), slots, policy)
        return dict(zip(self._ids, starts, strict=True))

    def duration(self, task: TaskId) -> float | None:
        """Return the seconds from a task's RUNNING state to its final one, or None unless both were reported.

        Examples
        --------
        >>> graph = TaskDependencyGraph(["a"])
        >>> _ = graph.update_task_state("a", "running", now=1.0)
        >>> _ = graph.update_task_state("a", "completed", now=3.5)
        >>> graph.duration("a")
        2.5
        """
        return self._measured.get(self._position_of(task))

    def _task_durations(self, measured: bool) -> Sequence[float]:
        if not (measured and self._measured):
            return self._durations
        durations = self._durations[:]
        for task, secs in self._measured.items():
            durations[task] = secs
        return durations

    # --- changes ------------------------------------------------------------------------------------------

    def update_task_state(
        self, task: TaskId, state: TaskState | str, *, now: float | None = None
    ) -> list[TaskId]:
        """Report the new state of a task.

        Parameters
        ----------
        task : str
            Its id.
        state : TaskState or str
            Its new state. Reporting the same state again changes nothing.
        now : float, optional
            The time in seconds. By default the clock is read.

        Returns
        -------
        list of str
            The tasks that became READY as a result, in order of submission.

        Raises
        ------
        NoSuchTask
            If there is no such task.
        InvalidTransition
            If the task cannot enter this state: it has unfinished dependencies, or has finished.

        Examples
        --------
        >>> graph = TaskDependencyGraph(["a", ("b", ["a"]), ("c", ["b"])])
        >>> graph.update_task_state("a", "failed")
        []
        >>> graph.state("c").name, graph.root_cause("c")
        ('SKIPPED', 'a')
        """
        position = self._position_of(task)
        code = CODE[TaskState.of(state)]
        old_code = self._states.codes[position]
        if code == old_code:
            return []
        if code not in ALLOWED[old_code]:
            raise self._invalid_transition(position, old_code, code)
        self._measure(position, code, now)
        return [self._ids[other] for other in self._states.change(position, code)]

    def add_task(self, task: TaskNode | TaskId, dependencies: Iterable[TaskId] = ()) -> bool:
        """Add a task, possibly while others are running, and return whether it is READY at once.

        Parameters
        ----------
        task : TaskNode or str
            The task, or its id.
        dependencies : iterable of str
            Its dependencies, if only an id is given.

        Raises
        ------
        DuplicateTask, MissingDependency
            If its id is taken, or it depends on a task that does not exist yet.

        Examples
        --------
        >>> graph = TaskDependencyGraph(["a"])
        >>> graph.add_task("b", ["a"])
        False
        """
        node = task if isinstance(task, TaskNode) else TaskNode(task, dependencies=tuple(dependencies))
        if node.id in self._position:
            raise DuplicateTask(
                f"there is already a task {node.id!r}; give this one another id", task=node.id
            )
        for name in node.dependencies:
            if name not in self._position:
                raise MissingDependency(
                    f"{node.id!r} waits for {name!r}, and there is no such task yet",
                    task=node.id,
                    dependency=name,
                )
        states = self._states
        before = [self._position[name] for name in node.dependencies]
        position = self._links.append(before)
        self._ids.append(node.id)
        self._position[node.id] = position
        self._durations.append(node.estimated_duration_secs)
        states.append(before, node.when)
        return position in states.ready

    @property
    def _states(self) -> GraphStates:
        """The task states. They are created on first use, because ordering and timing a graph do not need them."""
        if self._known_states is None:
            self._known_states = GraphStates(self._links, self._rules, self._ended)
        return self._known_states

    def _measure(self, position: int, code: int, now: float | None) -> None:
        if code == RUNNING:
            self._begun[position] = self._clock() if now is None else now
        elif (begun := self._begun.pop(position, None)) is not None and code in FINAL:
            self._measured[position] = max(0.0, (self._clock() if now is None else now) - begun)

    def _invalid_transition(self, position: int, old_code: int, code: int) -> InvalidTransition:
        task = self._ids[position]
        if old_code == PENDING:
            codes = self._states.codes
            dependencies = self._links.before(position)
            unfinished = [self._ids[other] for other in dependencies if codes[other] not in FINAL]
            reason = f"it still waits for {', '.join(map(repr, unfinished[:5]))}"
            if len(unfinished) > 5:
                reason += ", ..."
        elif old_code in FINAL:
            reason = f"it has ended, {STATES[old_code].name}"
        else:
            reason = f"it is {STATES[old_code].name}"
        return InvalidTransition(
            f"{task!r} cannot become {STATES[code].name}: {reason}",
            task=task,
            state=STATES[old_code],
            wanted=STATES[code],
        )

    # --- helpers --------------------------------------------------------------------------------------------

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two changes."""
        self._states.check_invariants()

    @cached_property
    def _position(self) -> dict[TaskId, int]:
        return {task: position for position, task in enumerate(self._ids)}

    def _position_of(self, task: TaskId) -> int:
        position = self._position.get(task)
        if position is None:
            raise NoSuchTask(f"there is no task {task!r}", task=task)
        return position

    def __len__(self) -> int:
        return len(self._ids)

    def __contains__(self, task: Any) -> bool:
        return task in self._position

    def __repr__(self) -> str:
        edges = len(self._links.flat)
        return f"<TaskDependencyGraph: {len(self._ids)} tasks, {edges} dependencies, {self.progress().settled} settled>"
