"""One execution of a workflow, as the control plane keeps it.

Law: `changes` lists each task when it settles, when it is brought back to be run again, and when its value
is released, in this order; so its length is the version that followers of a run ask from.

Tasks are positions in parallel lists: a run of a hundred thousand tasks is a dozen lists, not as many
objects, and one command's worth of work touches a few cells of each.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Any, TypeVar

import msgspec

from agentflow.core.control.commands import (
    AttemptState,
    ErrorReport,
    SubmitRun,
    TaskKind,
    TaskOptions,
)
from agentflow.core.origin import Origin
from agentflow.ids import AttemptId, NodeId, RunId, TaskId

T = TypeVar("T")


class StateCode(IntEnum):
    """The state of a task, as the number that a run's columns hold. Users see the same names as strings."""

    PENDING = 0
    READY = 1
    RUNNING = 2
    COMPLETED = 3
    FAILED = 4
    RETRYING = 5
    CANCELLED = 6
    SKIPPED = 7


NO_COUNTS = [0] * len(StateCode)
"""How many tasks of a run without any are in which state."""

SETTLED = frozenset({StateCode.COMPLETED, StateCode.FAILED, StateCode.CANCELLED, StateCode.SKIPPED})

_WITHOUT_INPUTS = (TaskKind.STREAMED_EXPAND, TaskKind.OPTIONAL_GATHER)


class AttemptRow(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One finished try at a task: a row of the attempts table. `batch` is as in `Live`."""

    attempt: AttemptId
    task: int
    number: int
    worker: NodeId
    state: AttemptState
    assigned: float
    started: float
    finished: float
    cpu: float = 0.0
    bytes: int = 0
    error: ErrorReport | None = None
    stdout: str = ""
    batch: AttemptId = 0


class Cost(msgspec.Struct, array_like=True, gc=False):
    """What a call of one function costs in a run: moving averages over `count` calls."""

    count: int = 0
    secs: float = 0.0
    bytes: float = 0.0


class Tally(msgspec.Struct):
    """How a task's settled dependencies ended; kept only where a trigger rule asks."""

    succeeded: int = 0
    failed: int = 0
    skipped: int = 0


class Graft(msgspec.Struct, frozen=True, array_like=True):
    """The workflow that a task returned: where its tasks begin, which attempt returned it, its ends."""

    base: int
    attempt: AttemptId
    ends: tuple[int, ...]


class RunState(msgspec.Struct):
    """The tables of one run.

    Per task, by position: `ids`, `dependencies`, `kinds` (only where not CALL), `option_of`, `waiting`
    (dependencies not yet completed), `state`, `tries` (attempts so far), `value` (the attempt whose result is
    the task's, -1 for none), `ready_at`, `settled_at`.

    The tasks that wait for task `t` are `targets[offsets[t] : offsets[t + 1]]`, and `later[t]` of those that
    were added while the run went on: a list a task would be a burden to the garbage collector.

    `ranks` are by position too, and empty where no duration was estimated; see `ranks.py`. `order`, `functions` and
    `streams` are those of the submission; a task whose place in `order` is 0 has none. `costs` is by function.

    What a submission tells (`ids`, `dependencies`, `options`, `option_of`, `offsets`, `targets`, `ranks`) is shared
    with it, and with the other masters of the process; a run that grows makes it its own first: see `owned`.

    `level` is how deep it is among runs that tasks of other runs submitted, `origin` the file and commit that its workflow
    was read from.

    `left` counts tasks that have not settled. `held` counts the bytes of values made and not released, and
    `needed`, once there are more of them than `budget`, for each task those that still need its value.
    `unstored` has the completed tasks whose values are in the hands of a batch; see `retention.py`.
    """

    id: RunId
    key: str
    name: str
    payload: str
    client: NodeId
    submitted_at: float
    ids: Sequence[TaskId]
    dependencies: Sequence[tuple[int, ...]]
    offsets: list[int]
    targets: list[int]
    options: Sequence[TaskOptions]
    option_of: Sequence[int]
    waiting: list[int]
    state: bytearray
    tries: list[int]
    value: list[int]
    ready_at: list[float]
    settled_at: list[float]
    counts: list[int]
    left: int
    later: dict[int, list[int]] = {}
    changes: list[int] = []
    kinds: dict[int, TaskKind] = {}
    gather_of: dict[int, int] = {}
    item_of: dict[int, tuple[int, int]] = {}
    tallies: dict[int, Tally] = {}
    failures: dict[int, int] = {}
    deaths: dict[int, int] = {}
    errors: dict[int, ErrorReport] = {}
    root: dict[int, int] = {}
    history: list[AttemptRow] = []
    finished_at: float = -1.0
    cancelled: bool = False
    lifted: dict[int, int] = {}
    keep: dict[int, None] = {}
    budget: int = -1
    held: int = 0
    spare: int = 0
    sizes: dict[int, int] = {}
    needed: list[int] = []
    idle: dict[int, None] = {}
    released: dict[int, None] = {}
    recomputed: dict[int, int] = {}
    reopened: tuple[tuple[float, AttemptId, int], ...] = ()
    borrowed: dict[int, tuple[RunId, TaskId]] = {}
    feeds: dict[int, list[tuple[RunId, int]]] = {}
    grafts: dict[int, Graft] = {}
    within: tuple[tuple[int, int, AttemptId], ...] = ()
    item_options: dict[int, int] = {}
    ranks: Sequence[float] = ()
    level: int = 0
    origin: Origin | None = None
    order: Sequence[int] = ()
    functions: Sequence[int] = ()
    streams: dict[int, list[int]] = {}
    costs: dict[int, Cost] = {}
    unstored: dict[int, None] = {}

    @property
    def done(self) -> bool:
        """Whether every task has settled."""
        return not self.left

    @property
    def failed_with(self) -> dict[int, ErrorReport]:
        """The errors of the tasks that failed; what `errors` has of a task that skipped itself is only its reason."""
        return {task: error for task, error in self.errors.items() if self.state[task] != StateCode.SKIPPED}

    def begins_with(self, ids: tuple[TaskId, ...]) -> bool:
        """Whether these are the tasks it was submitted with; it may have grown since."""
        return tuple(self.ids[: len(ids)]) == ids

    def priority(self, task: int) -> int:
        """Its own priority, or that of a more urgent task which waits for it."""
        if self.lifted and task in self.lifted:
            return self.lifted[task]
        return self.options[self.option_of[task]].priority

    def rank(self, task: int) -> float:
        """The seconds that it and the longest chain of tasks behind it take; 0 where nothing is known."""
        return self.ranks[task] if self.ranks and not self.place(task) else 0.0

    def place(self, task: int) -> int:
        """Its place in the run's order, where lower goes first; 0 if it has none."""
        return self.order[task] if self.order else 0

    def function(self, task: int) -> int:
        """The number of the function that it calls."""
        return self.functions[task] if self.functions else 0

    def inputs(self, task: int) -> Sequence[int]:
        """The dependencies whose values are kept for it."""
        return () if self.kinds and self.kinds.get(task) in _WITHOUT_INPUTS else self.dependencies[task]

    def option(self, task: int) -> TaskOptions:
        """What the task asks for."""
        return self.options[self.option_of[task]]

    def after(self, task: int) -> list[int]:
        """The tasks that wait for this one."""
        offsets = self.offsets
        found = self.targets[offsets[task] : offsets[task + 1]] if task + 1 < len(offsets) else []
        return found + self.later.get(task, []) if self.later else found

    def kind(self, task: int) -> TaskKind:
        """What a worker does for the task."""
        return self.kinds.get(task, TaskKind.CALL)

    def is_excused(self, task: int, before: int) -> bool:
        """Whether a task may run although one before it failed: its rule has been asked already.

        An item of a map needs no more than its first dependency then, and a task that returned a workflow the ends of that.
        """
        if task in self.item_of:
            return self.dependencies[task][0] != before
        return task in self.grafts and before not in self.grafts[task].ends

    def move(self, task: int, state: StateCode) -> None:
        """Put a task into a state; the counts follow."""
        counts = self.counts
        counts[self.state[task]] -= 1
        counts[state] += 1
        self.state[task] = state

    def check_invariants(self) -> None:
        """Assert what must hold between any two commands."""
        size = len(self.ids)
        assert sum(self.counts) == size, "the counts cover every task once"
        for state in StateCode:
            assert self.counts[state] == self.state.count(state), f"the count of {state.name} is true"
        assert self.left == sum(1 for state in self.state if state not in SETTLED), "what is left is true"
        assert len(self.ranks) in (0, size), "all tasks are ranked, or none"
        assert len(self.order) in (0, size), "the order covers every task"
        assert len(self.functions) in (0, size), "every task has a function, or all have the same"
        assert self.unstored.keys() <= self.released.keys(), "an unstored value cannot be read"
        told = set(self.changes)
        assert all(task in told for task in range(size) if self.state[task] in SETTLED), "an end is told"
        assert all(self.state[task] == StateCode.COMPLETED for task in self.released), (
            "only values are released"
        )
        for task in range(size):
            if self.state[task] == StateCode.COMPLETED:
                assert self.value[task] >= 0, "a completed task has a value"


def owned(column: Sequence[T]) -> list[T]:
    """A column that may be changed: a list is the run's already, a tuple is shared."""
    return column if isinstance(column, list) else list(column)


def longer(column: Sequence[T], more: Iterable[T]) -> list[T]:
    """The column, the run's own, with more at its end."""
    column = owned(column)
    column.extend(more)
    return column


def start_run(run_id: RunId, command: SubmitRun, client: NodeId, at: float) -> RunState:
    """Make the tables of a new run; no task is ready yet."""
    size = len(command.ids)
    offsets, targets = command.dependents
    options = command.options
    counts = NO_COUNTS.copy()
    counts[StateCode.PENDING] = size
    run = RunState(
        id=run_id,
        key=command.key,
        name=command.name,
        payload=command.payload,
        client=client,
        submitted_at=at,
        ids=command.ids,
        dependencies=command.dependencies,
        offsets=offsets,
        targets=targets,
        options=options,
        option_of=command.option_of or (0,) * size,
        waiting=[len(each) for each in command.dependencies],
        state=bytearray(size),
        tries=[0] * size,
        value=[-1] * size,
        ready_at=[-1.0] * size,
        settled_at=[-1.0] * size,
        counts=counts,
        left=size,
        keep=dict.fromkeys(command.keep),
        budget=command.budget,
        ranks=command.ranks,
        level=command.level,
        origin=command.origin,
        order=command.order,
        functions=command.functions,
    )
    for gather, expander in command.streams:
        run.streams.setdefault(gather, []).append(expander)
    for task, source, name in command.sources:
        run.borrowed[task] = (source, name)
        run.kinds[task] = TaskKind.INPUT
    for expander, gather in command.expands:
        expand(run, expander, gather)
    for each in options:
        if each.when != "all_success":
            run.tallies.update((task, Tally()) for task in range(size) if run.option(task).when == each.when)
    if size and len(options) > 1 and len({each.priority for each in options}) > 1:
        _lift(run, range(size))
    return run


def expand(run: RunState, expander: int, gather: int) -> None:
    """Let one task list items and another gather what comes of them; locks and rule of the two are the items'."""
    run.kinds[expander] = TaskKind.EXPAND
    run.kinds[gather] = TaskKind.GATHER
    run.gather_of[expander] = gather
    run.item_options[expander] = run.option_of[expander]
    change_options(run, expander, locks=())
    # A list of results lacks none.
    change_options(run, gather, locks=(), when="all_success")


def change_options(run: RunState, task: int, **changes: Any) -> None:
    """Let a task ask for something else."""
    changed = msgspec.structs.replace(run.option(task), **changes)
    if changed != run.option(task):
        options, option_of = owned(run.options), owned(run.option_of)
        options.append(changed)
        option_of[task] = len(options) - 1
        run.options, run.option_of = options, option_of


def _lift(run: RunState, tasks: Iterable[int]) -> None:
    """Let a task inherit the priority of the most urgent one that waits for it, however far behind it."""
    urgent = sorted(tasks, key=lambda task: -run.option(task).priority)
    least = run.option(urgent[-1]).priority
    for task in urgent:
        priority = run.priority(task)
        if priority == least:
            break
        waiting = list(run.dependencies[task])
        while waiting:
            before = waiting.pop()
            if run.priority(before) < priority:
                run.lifted[before] = priority
                waiting += run.dependencies[before]


def backdate(run: RunState, at: float) -> None:
    """Date a finished run back so that it ends at `at`: it is to run again, and time has stepped back since its end."""
    back = run.finished_at - at

    def moved(time: float) -> float:
        return time if time < 0 else max(0.0, time - back)

    run.submitted_at, run.finished_at = moved(run.submitted_at), at
    run.ready_at, run.settled_at = list(map(moved, run.ready_at)), list(map(moved, run.settled_at))
    run.reopened = tuple((moved(time), attempt, task) for time, attempt, task in run.reopened)
    run.history = [
        msgspec.structs.replace(
            row, assigned=moved(row.assigned), started=moved(row.started), finished=moved(row.finished)
        )
        for row in run.history
    ]
