"""Lists the calls of a finished run by function and by the source of their results. It makes no call and loads no result."""

from __future__ import annotations

import collections
import copy
import enum
import itertools
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec

from agentflow.cluster.runs.raised_errors import is_functions_own, stored_error
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.added_tasks import origin_of
from agentflow.core.control.commands import CALLS, TaskKind
from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.nodes.messages import Order, growth_of
from agentflow.core.nodes.orders import order_outside
from agentflow.core.scheduling import Call
from agentflow.core.task_ids import ParsedId
from agentflow.errors import NoSuchTask
from agentflow.execution.placement.function_placement import Location
from agentflow.execution.submission.batches import InBatches, failed_item, outcomes_in
from agentflow.execution.submission.compile import CallTable
from agentflow.executors.choose import stays_in_process
from agentflow.ids import AttemptId, NodeId


class Source(enum.Enum):
    """Where a run got a result. The value completes "the result came ..."."""

    CACHE = "from the cache"
    REUSE = "from an earlier run"
    PROCESS = "from a process"
    ELSEWHERE = "from a worker elsewhere"
    THREAD = "from a thread"


class Gap(enum.Enum):
    """Why the calls of a task cannot be repeated and compared."""

    CANCELLED = enum.auto()
    ABORTED = enum.auto()
    """Its function did not end it. Repeating a call that hung or killed its process would do the same to the program."""
    FREED = enum.auto()


class Function(NamedTuple):
    """A function of a run. The `number` sets apart those of one name, such as lambdas."""

    name: str
    number: int


class Target(NamedTuple):
    """One call: the position of its task and, with `chunksize=`, that of its item in the chunk."""

    task: int
    item: int | None = None


class GroupKey(NamedTuple):
    """What the calls of a group have in common."""

    function: Function
    source: Source
    has_failed: bool


@dataclass
class Group:
    """The calls of one function that have one source, and have either all failed or all returned."""

    key: GroupKey
    tasks: list[int] = field(default_factory=list)
    chunks: list[Sequence[int]] = field(default_factory=list)
    """With `chunksize=`, the items of each task that belong to the group."""

    @cached_property
    def _starts(self) -> list[int]:
        return [0, *itertools.accumulate(map(len, self.chunks))]

    def __len__(self) -> int:
        return self._starts[-1] if self.chunks else len(self.tasks)

    def __getitem__(self, at: int) -> Target:
        if not self.chunks:
            return Target(self.tasks[at])
        chunk = bisect_right(self._starts, at) - 1
        return Target(self.tasks[chunk], self.chunks[chunk][at - self._starts[chunk]])


class Survey:
    """The calls of a run at one moment. The thread that creates it owns it.

    Attributes
    ----------
    state : RunState
        A copy of the masters' tables of the run.
    groups : list of Group
        The calls that can be repeated and compared.
    gaps : Counter
        The number of the other calls, by function and reason.
    """

    def __init__(self, run: RunProgress) -> None:
        self._run = run
        self.state = run.backend.read(self._copy_state)
        self._tables: dict[str, CallTable] = {}
        self._cached = self.state.cached()
        self._callers = self.state.callers()
        self._workers = _workers_of(self.state)
        self._executors = run.backend.executors()
        self._locations = self._read_locations()
        self._groups: dict[GroupKey, Group] = {}
        self.gaps: collections.Counter[tuple[Function, Gap]] = collections.Counter()
        self._add_all()
        self.groups = list(self._groups.values())

    @property
    def total(self) -> int:
        """The number of calls."""
        return sum(map(len, self.groups)) + self.gaps.total()

    def attempt_of(self, task: int) -> AttemptId:
        """Return the attempt in which a task's function returned or raised."""
        if graft := self.state.grafts.get(task):
            return graft.attempt
        failure = self._run.errors.get(task)
        return self.state.value[task] if failure is None else failure.attempt

    def worker_of(self, task: int) -> NodeId:
        """Return the worker of that attempt, or "" if the run took its result over."""
        return self._workers.get(self.attempt_of(task), "")

    def order_of(self, task: int) -> Order:
        """Return an order that calls a task's function, even if the task has since become the end of a returned workflow."""
        return order_outside(self._as_calls, task)

    def table_of(self, task: int) -> CallTable:
        """Return the calls of the workflow that a task belongs to."""
        _, maker = origin_of(self.state, task)
        return self._table(self.state.payload if maker < 0 else growth_of(maker))

    def call_of(self, task: int) -> Call:
        """Return the stored call of a task. For the item of a dynamic map, it is that of the map."""
        call = self.table_of(task).calls[self.order_of(task).call]
        assert call is not None, "only tasks with a function are listed"
        return call

    def returned_by(self, task: int) -> CallTable | None:
        """Return the calls of the workflow that a task has returned, if it has."""
        graft = self.state.grafts.get(task)
        return None if graft is None else self._table(growth_of(graft.attempt))

    def maker_of(self, task: int) -> int | None:
        """Return the task that has returned the workflow of another, or None if that was submitted."""
        return self._callers.get(origin_of(self.state, task)[1])

    def is_cached(self, task: int) -> bool:
        """Return whether the result of a task's function came from the cache."""
        return bool(self._cached[task]) and task not in self.state.grafts

    def chunk_size(self, task: int) -> int | None:
        """Return the number of items that a task has, or None if it makes one call."""
        if not self._has_chunks or task >= len(self._run.submitted):
            return None
        call = self.table_of(task).calls[task]
        return len(call.args[0]) if call and isinstance(call.fn, InBatches) else None

    def expected_secs(self, target: Target) -> float:
        """Return how long the calls of a function have taken in the run; 0 if none was made."""
        cost = self.state.costs.get(self.state.function(target.task))
        return cost.secs / (self.chunk_size(target.task) or 1) if cost else 0.0

    def _table(self, payload: str) -> CallTable:
        if payload not in self._tables:
            self._tables[payload] = self._run.backend.calls.objects.get(("payload", payload))
        return self._tables[payload]

    def _copy_state(self) -> RunState:
        """Copy the columns, so that the loop need not wait for the survey, and a retry cannot change them meanwhile."""
        run_id = self._run.id
        state = self._run.backend.plane().runs.get(run_id)
        if state is None:
            raise NoSuchTask(f"{run_id} was released; submit the work again", task=run_id)
        return RunState(*map(_shallow_copy, msgspec.structs.astuple(state)))

    @cached_property
    def _as_calls(self) -> RunState:
        """The tables as they were before any task returned a workflow, except that the tasks of those are there."""
        state = self.state
        kinds = dict(state.kinds)
        dependencies = list(state.dependencies)
        option_of = list(state.option_of)
        for task, graft in state.grafts.items():
            kinds[task] = graft.kind
            dependencies[task] = dependencies[task][: len(dependencies[task]) - len(graft.ends)]
            option_of[task] = graft.option
        return msgspec.structs.replace(state, kinds=kinds, dependencies=dependencies, option_of=option_of)

    def _read_locations(self) -> dict[AttemptId, Location]:
        if not self._executors:  # only workers in this process keep the record
            return {}
        returned = filter(None, map(self.returned_by, self.state.grafts))
        tables = [self._table(self.state.payload), *returned]
        placements = [placement for table in tables if table.placements for placement in table.placements.own]
        launches = [launch for placement in placements for launch in placement.launches.copy().values()]
        return {attempt: launch.location for launch in launches for attempt in launch.attempts}

    # --- Sorting the tasks ----------------------------------------------------------------------------------

    def _add_all(self) -> None:
        """Sort the tasks into groups. Most of a large run are ordinary, and join the group of one that is alike."""
        state = self.state
        unusual = {*state.retired, *state.borrowed, *state.grafts, *state.errors}
        is_all_unusual = state.released or self._has_chunks or self._table(state.payload).reused
        group_of: dict[object, Group | None] = {}
        for task, attempt in enumerate(state.value):
            if is_all_unusual or attempt < 0 or task in unusual:
                self._add(task)
                continue
            place = self._workers.get(attempt), self._locations.get(attempt), self._cached[task]
            traits = state.function(task), state.kinds.get(task), place
            if traits not in group_of:
                group_of[traits] = self._add(task)
            elif (group := group_of[traits]) is not None:
                group.tasks.append(task)

    def _is_call(self, task: int) -> bool:
        """Return whether a task has called, or was meant to call, a function that the user gave."""
        state = self.state
        if task in state.retired or task in state.borrowed or self._as_calls.kind(task) not in CALLS:
            return False
        never_ran = state.state[task] == StateCode.SKIPPED and task not in state.errors
        if never_ran and task not in state.grafts:
            return False
        name = state.function_names.get(state.function(task), "")
        joins_chunks = name == "joined" and ParsedId(state.ids[task]).is_joiner
        return bool(name) and not joins_chunks

    def _add(self, task: int) -> Group | None:
        """Count the calls of a task. Return its group, if it is one call that can be repeated."""
        if not self._is_call(task):
            return None
        state = self.state
        number = state.function(task)
        # Each returned workflow numbers its functions anew.
        is_submitted = number < len(self._run.submitted)
        function = Function(state.function_names[number], number if is_submitted else -1)
        size = self.chunk_size(task)
        if gap := self._gap_of(task):
            self.gaps[function, gap] += size or 1
            return None
        source = self._source_of(task)
        has_failed = task in state.errors and task not in state.grafts
        if size is None:
            group = self._group(function, source, has_failed)
            group.tasks.append(task)
            return group
        for is_failure, items in self._items_of(task, size, has_failed=has_failed):
            if items:
                group = self._group(function, source, is_failure)
                group.tasks.append(task)
                group.chunks.append(items)
        return None

    def _group(self, function: Function, source: Source, has_failed: bool) -> Group:
        key = GroupKey(function, source, has_failed)
        if key not in self._groups:
            self._groups[key] = Group(key)
        return self._groups[key]

    @cached_property
    def _has_chunks(self) -> bool:
        return any(ParsedId(end).is_joiner for end in self._run.ends)

    def _items_of(self, task: int, size: int, *, has_failed: bool) -> Iterator[tuple[bool, Sequence[int]]]:
        """Yield the items of a chunk that have an outcome, with whether it is a failure."""
        if not has_failed:
            yield False, range(size)
            return
        error = stored_error(self._run, task)
        assert error is not None, "`_gap_of` has found its failed item"
        outcomes = outcomes_in(error)
        if outcomes is None:  # the chunk stopped there, and lost the results before it
            yield True, [failed_item(error) or 0]
            return
        yield False, [at for at, (_, text) in enumerate(outcomes) if text is None]
        yield True, [at for at, (_, text) in enumerate(outcomes) if text is not None]

    def _gap_of(self, task: int) -> Gap | None:
        state = self.state
        if state.released and any(need in state.released for need in self._as_calls.dependencies[task]):
            return Gap.FREED
        if task in state.grafts:
            return None
        if state.state[task] == StateCode.COMPLETED:
            return Gap.FREED if task in state.released else None
        if task not in state.errors or state.state[task] == StateCode.CANCELLED:
            return Gap.CANCELLED
        if state.state[task] == StateCode.FAILED and not is_functions_own(state.errors[task]):
            return Gap.ABORTED
        is_chunk = self.chunk_size(task) is not None
        return Gap.ABORTED if is_chunk and failed_item(stored_error(self._run, task)) is None else None

    def _source_of(self, task: int) -> Source:
        attempt = self.attempt_of(task)
        if self.is_cached(task):
            return Source.CACHE
        if attempt not in self._workers or self._is_reused_item(task):
            return Source.REUSE
        if location := self._locations.get(attempt):
            return _SOURCES[location]
        if self._run.backend.moves_time:
            return Source.THREAD
        if not self._executors:
            return Source.ELSEWHERE
        # The run has no record if all workers had threads at its submission. Others may have been added since.
        executor = self._executors.get(self._workers[attempt], "threads")
        if executor == "auto" or stays_in_process(executor):
            return Source.THREAD
        return Source.PROCESS if executor == "processes" else Source.ELSEWHERE

    def _is_reused_item(self, task: int) -> bool:
        """Return whether a worker has taken the result of a dynamic map's item from an earlier run."""
        if self.state.kind(task) is not TaskKind.ITEM or (reused := self.table_of(task).reused) is None:
            return False
        order = msgspec.structs.replace(self.order_of(task), attempt=self.attempt_of(task))
        return reused.find(self._run.backend.calls.objects, order) is not None


_SOURCES: Final = {
    Location.THREAD: Source.THREAD,
    Location.PROCESS: Source.PROCESS,
    Location.EXECUTOR: Source.ELSEWHERE,
}


def _shallow_copy(column: Any) -> Any:
    return copy.copy(column) if isinstance(column, list | dict | bytearray) else column


def _workers_of(state: RunState) -> dict[AttemptId, NodeId]:
    workers = {row.attempt: row.worker for row in state.rows}
    for rows in state.ranges:
        workers.update(dict.fromkeys(rows.completed.attempts, rows.worker))
    return workers
