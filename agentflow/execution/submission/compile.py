"""Compiles a workflow into a submission for the masters and a table of calls for the object store.

Functions and arguments never enter the Raft log. They are stored as the run's *payload*, and the submission
holds only the graph, the task options and the payload's key. Both identify a task by its *position*, its
index in the list of tasks.

Stored payloads refer to `_read_table` and `_read_table_with_code` by name, so these must not be renamed or
moved.
"""

from __future__ import annotations

import functools
import math
import operator
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from agentflow._util.text import shorten
from agentflow.core.control.commands import Cap, Grown, Joint, Rate, RetryDelay, Share, SubmitRun, TaskOptions
from agentflow.core.control.rules import RULES
from agentflow.core.nodes.messages import sendable
from agentflow.core.scheduling import Call, MapHandle, TaskHandle, TaskNode, Workflow
from agentflow.core.scheduling.batch_sizes import batch_sizes_in, seed_refusal, tasks_with_batch_size
from agentflow.core.scheduling.call_columns import CallColumns, ItemPositions
from agentflow.core.scheduling.call_limits import check_async, function_name, is_waiting, parse_rate
from agentflow.core.scheduling.handles import HasOutput, find_handles, item_ids
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.subgraphs import whole_of
from agentflow.core.scheduling.task_options import ids_of
from agentflow.core.scheduling.tasks import DEFAULT_DURATION_SECS, RetryOn
from agentflow.core.scheduling.workflow import calls_in, settings_in, waits_for_whole_source
from agentflow.core.task_ids import ParsedId, expander_id
from agentflow.errors import InvalidConfig, NoSuchTask, TimedOut
from agentflow.execution.reach.search import Search
from agentflow.execution.snapshots.call_constants import constants_in
from agentflow.execution.submission.arguments import snapshot_calls, store_unpickled_calls
from agentflow.execution.submission.lost_writes import refuse_lost_writes
from agentflow.execution.submission.marks import CodeMarks
from agentflow.execution.submission.shared_generators import (
    EarlierRuns,
    Readers,
    Submission,
    Taken,
    as_in_whole,
    shared_draws,
    taken_as_arguments,
    taken_as_variables,
)
from agentflow.execution.submission.stored_flow import SentHandles, by_columns, pack_flow
from agentflow.execution.task_context.call_streams import DrawShare
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.execution.task_context.task_seeds import TaskSeeds, seeds_of
from agentflow.executors.base import THREAD_TIME
from agentflow.ids import AttemptId, TaskId
from agentflow.locks.checks import checked_locks
from agentflow.objects.copying import CopyHints
from agentflow.objects.shared_memory import MANY_READERS
from agentflow.serialization.sent_classes import Classes, classes_in_use

if TYPE_CHECKING:
    from agentflow.execution.placement.function_placement import FunctionPlacement, Placements

NAME_CHARS = 100
"""The length to which the name of a function is shortened."""

ALLOWANCE_BYTES = 1 << 30
ALLOWANCE_SHARE = 0.25
"""Without `keep=`, a run retains results that no task needs up to these bytes, or this share of the memory if less."""

Keep = bool | None | str | TaskHandle | MapHandle | Iterable[Any]


def task_id_of(task: Any) -> TaskId:
    """Return the task id for a handle or a string."""
    if isinstance(task, TaskHandle | MapHandle):
        return task.id
    if isinstance(task, str):
        return task
    raise InvalidConfig(f"name a task by its id or its handle, not by {task!r}", field="task")


@dataclass(eq=False, repr=False, slots=True)
class CallTable:
    """The calls of one run, with their arguments as they were at submission.

    The submitting thread owns it until it is stored. Then all threads share it, and fill its caches in single operations.

    The contents must not be modified; each task gets copies of its arguments.

    Attributes
    ----------
    calls : sequence
        By position, a `Call`, or None for a task without a function.
    lent : dict
        By position, the hints for copying the calls that have mutable arguments.
    position : dict
        The position of each task id.
    ends : dict
        The final tasks, which have no dependents, by name. A map's name maps to the list of its tasks.
    about : tuple, bytes or None
        The submitted workflow and the marks of its code. In an unpickled table, the output of `pack_flow` for
        them.
    traceparent : str
        The run's trace context, if it is traced. The spans of attempts are children of that span.
    settings : CallerSettings
        The library settings at submission.
    cache : RunKeys or None
        The keys of the run's results, if it uses a cache.
    reused : ReusedItems or None
        Without a cache, the results that its dynamic maps may take from an earlier run.
    hints : RunHints or None
        The hints for observing its calls, if they may use files. Only the package `cache` looks into these three.
    is_copy : bool
        Whether it was unpickled, so that its functions have copies of the program's variables.
    classes : dict
        In an unpickled table, the user's classes that were pickled with it.
    code : bytes
        The packed `RunCode` of the program that submitted the run to a home; otherwise empty.
    shipped : dict
        What was sent of this table to processes and to each engine. It is a cache, which any thread may fill or clear.
    executors : sequence
        By position, the `executor=` of each task; empty if none has one. It is not pickled.
    placements : Placements or None
        Where the calls run, if the workers are in this process and some call may leave it. It is not pickled.
    left_on_engines : dict
        For each task that has left its result on Dask or Ray, by its position in the run, the attempt.
    engine_deaths : dict
        For each task whose job Dask or Ray has lost, by that position, the deaths of workers that it is suspected of.
    snapshot_secs : float
        For a single call, the CPU time that it took to copy its arguments at submission. It is not pickled.
    with_futures : set of int or None
        The positions of the calls that have a `FutureArgument`, or None if futures are passed as they are. A pickled
        table has their values instead.
    with_generators : list of Taken
        The submitted arguments that hold random generators, until the `settings` say how those are shared.
    readers, input_shares
        What `worker.shared_inputs` has found out.
    """

    calls: Sequence[Call | None]
    position: Mapping[TaskId, int]
    retry_on: dict[int, Any]
    ends: dict[TaskId, TaskId | list[TaskId]]
    lent: Mapping[int, CopyHints]
    about: tuple[Workflow, CodeMarks] | bytes | None = None
    traceparent: str = ""
    settings: CallerSettings = field(default_factory=CallerSettings)
    cache: Any = None
    reused: Any = None
    hints: Any = None
    is_copy: bool = False
    classes: Classes = field(default_factory=dict)
    code: bytes = b""
    shipped: dict[object, Any] = field(default_factory=dict)
    executors: Sequence[str | None] = ()
    placements: Placements | None = None
    left_on_engines: dict[int, AttemptId] = field(default_factory=dict)
    engine_deaths: dict[int, int] = field(default_factory=dict)
    snapshot_secs: float = 0.0
    with_futures: set[int] | None = None
    with_generators: list[Taken] = field(default_factory=list)
    readers: Mapping[int, Readers] | None = None
    input_shares: dict[Hashable, Mapping[bytes, DrawShare]] = field(default_factory=dict)
    _names: list[TaskId] = field(default_factory=list)
    _reader_counts: Counter[int] | None = None
    _constants: Sequence[Any] | None = None

    @property
    def uses_cache(self) -> bool:
        """Whether its workers need the package `cache`, for `cache=` or for `reuse=`."""
        return self.cache is not None or self.reused is not None or self.hints is not None

    def constants(self) -> Sequence[Any]:
        """Return the sentinels, strings and tuples that keep their identity in the results of calls on threads."""
        if self._constants is None:
            calls: Any = self.calls
            if type(calls) is not CallColumns:
                calls = list(filter(None, _one_of_each(calls, function_numbers(calls))))
            self._constants = constants_in(Search(), calls, with_namespace=True).values
        return self._constants

    def count_readers(self, at: int) -> int:
        """Return the number of tasks that receive a task's result as an argument. A dynamic map counts as many."""
        if type(self.calls) is CallColumns:
            return 0
        if self._reader_counts is None:
            expanders = {task for name, task in self.position.items() if ParsedId(name).is_expander}
            readers: Counter[int] = Counter()
            for reader in range(len(self.calls)):
                is_map = reader in expanders
                count = MANY_READERS + 1 if is_map else 1
                readers.update(dict.fromkeys(self.taken_by(reader, is_item=is_map).values(), count))
            self._reader_counts = readers
        return self._reader_counts[at]

    def taken_by(self, at: int, *, is_item: bool = False) -> dict[TaskId, int]:
        """Return the positions of the tasks whose results a call receives, by id.

        With `is_item`, ignore the map's item.
        """
        call = self.calls[at]
        if call is None or not call.has_handles:
            return {}
        names: list[TaskId] = []
        for value in (*call.args[is_item:], *call.kwargs.values()):
            names += [value.id] if type(value) is TaskHandle else ids_of(find_handles(value))
        return {name: self.position[name] for name in names}

    def call_of(self, task: TaskId) -> Call | None:
        """Return a task's call as it was submitted, or None if it has no function. The caller must not modify it."""
        return self.calls[self.call_position(task)]

    def call_position(self, task: TaskId) -> int:
        """Return the position of a task's call. A dynamic map has it at the task that lists its items."""
        return self.position.get(expander_id(task), self.position[task])

    def with_calls(self, calls: Mapping[TaskId, Call]) -> CallTable:
        """Return a table in which some tasks have other functions. `cache` and `reused` depend on those, and are unset."""
        replaced = list(self.calls)
        for task, call in calls.items():
            replaced[self.call_position(task)] = call
        table = CallTable(replaced, self.position, self.retry_on, self.ends, self.lent)
        table.about, table.traceparent, table.with_futures = self.about, self.traceparent, self.with_futures
        table.settings, table.classes, table.hints = self.settings, self.classes, self.hints
        table.placements = self.placements
        return table

    def placement_at(self, at: int) -> FunctionPlacement | None:
        """Return the placement of the call at a position, if it has one."""
        return self.placements.at(at) if self.placements else None

    def calls_at(self, positions: list[int]) -> Sequence[Call | None]:
        """Return the calls at these positions, of which there is at least one."""
        start, stop = positions[0], positions[0] + len(positions)
        if positions == list(range(start, stop)):
            return self.calls[start:stop]
        return [self.calls[at] for at in positions]

    def name_at(self, at: int) -> TaskId:
        """Return the id of the task at a position."""
        if not self._names:
            self._names = list(self.position)
        return self._names[at]

    def __deepcopy__(self, memo: object) -> CallTable:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        # Copy hints are keyed by `id`, so they are not pickled; the reader rebuilds them.
        calls: Any = SentHandles().replace_in(list(self.calls))
        if calls and None not in calls:
            calls = by_columns(list, Call, *zip(*map(msgspec.structs.astuple, calls), strict=True))
        about = pack_flow(*self.about) if isinstance(self.about, tuple) else self.about
        parts = calls, self.position, self.retry_on, self.ends, tuple(self.lent), about
        rest = self.traceparent, self.settings, self.cache, self.reused, self.hints
        if self.code:
            return _read_table_with_code, (self.code, *parts, *rest)
        return _read_table, (*parts, *rest)


def _read_table_with_code(code: bytes, *parts: Any) -> CallTable:
    """Rebuild a table that carries its program's code. `run_code.code_in` looks for this function's name."""
    table = _read_table(*parts)
    table.code = code
    return table


def _read_table(
    calls: list[Call | None],
    position: Mapping[TaskId, int],
    retry_on: dict[int, Any],
    ends: dict[TaskId, TaskId | list[TaskId]],
    changeable: tuple[int, ...],
    about: bytes | None,
    traceparent: str = "",
    settings: CallerSettings | None = None,
    cache: Any = None,
    reused: Any = None,
    hints: Any = None,
) -> CallTable:
    """Rebuild a table. Those that earlier releases have stored may lack the arguments with defaults."""
    table = CallTable(calls, position, retry_on, ends, store_unpickled_calls(calls, changeable), is_copy=True)
    table.about, table.traceparent, table.cache, table.reused = about, traceparent, cache, reused
    table.settings, table.classes, table.hints = settings or table.settings, classes_in_use(), hints
    return table


def _ranks(graph: Grown) -> tuple[int, ...]:
    """Return each task's rank in an execution order that keeps few results in memory.

    The result is empty if the user gave durations, in which case the masters start the critical path first.
    """
    if any(options.duration != DEFAULT_DURATION_SECS for options in graph.options):
        return ()
    from agentflow.core.scheduling.memory_order import memory_order

    ranks = [0] * len(graph.ids)
    for rank, task in enumerate(memory_order(graph.dependencies), 1):
        ranks[task] = rank
    return tuple(ranks)


_DEFAULTS = TaskOptions(duration=DEFAULT_DURATION_SECS)

_settings_of = operator.attrgetter(
    *{*TaskNode.__struct_fields__} - {"id", "name", "dependencies", "metadata"}
)


def options_of(task: TaskId, node: TaskNode, call: Call | None) -> TaskOptions:
    """Return the task's settings that the control plane needs."""
    has_needs = node.resources or node.requires or node.locks or node.group is not None
    has_limits = node.rate_limit or node.concurrency or node.max_running or node.timeout_secs is not None
    has_retries = node.retries or node.backoff is not None
    has_default_order = (
        node.priority == _DEFAULTS.priority
        and node.estimated_duration_secs == DEFAULT_DURATION_SECS
        and node.when == _DEFAULTS.when
    )
    if has_default_order and not (has_needs or has_limits or has_retries):
        return _DEFAULTS
    delay = RetryDelay()
    if (backoff := node.backoff) is not None:
        delay = RetryDelay(backoff.base_secs, backoff.factor, backoff.max_secs, backoff.jitter)
    rate, share, cap = _call_limits(node, call)
    return TaskOptions(
        priority=int(node.priority),
        group=node.group,
        retries=node.retries,
        timeout=node.timeout_secs,
        backoff=delay,
        when=str(node.when),
        duration=node.estimated_duration_secs,
        resources=tuple(sorted(node.resources.items())),
        requires=tuple(sorted(node.requires.items())),
        locks=checked_locks(node.locks, task) if node.locks else (),
        # The masters enforce timeouts but cannot call `retry_on`, so it is evaluated here in advance.
        retry_late=node.timeout_secs is None
        or is_worth_retrying(node.retry_on, TimedOut(f"no result within {node.timeout_secs:g} s")),
        rate=rate,
        share=share,
        cap=cap,
        function=function_name(call.fn) if call is not None and node.retries else "",
    )


def _call_limits(node: TaskNode, call: Call | None) -> tuple[Rate | None, Share | None, Cap | None]:
    """Return a task's rate limit, how it shares a slot, and its cap. A task without a function makes no call to limit."""
    if call is None or not (node.rate_limit or node.concurrency or node.max_running):
        return None, None, None
    function = function_name(call.fn)
    rate = None if node.rate_limit is None else Rate(function, *parse_rate(node.rate_limit))
    cap = None if node.max_running is None else Cap(function, node.max_running)
    share = None
    if node.concurrency is not None:
        check_async(call.fn)
        if node.concurrency > 1:
            share = Share(function, node.concurrency)
    elif cap and is_waiting(call.fn):
        share = Share(function, cap.count, is_implied=True)
    return rate, share, cap


def is_worth_retrying(wanted: RetryOn | None, error: BaseException) -> bool:
    """Apply `retry_on=` to an exception. If the predicate raises, add a note to the exception and return False."""
    if wanted is None:
        return isinstance(error, Exception)
    if isinstance(wanted, type | tuple):
        return isinstance(error, wanted)
    try:
        return bool(wanted(error))
    except Exception as own:
        error.add_note(f"retry_on itself raised {type(own).__name__}: {own}; the task is not tried again")
        return False


def _tasks_of(
    flow: Workflow,
) -> tuple[list[TaskId], list[tuple[TaskId, ...]], Sequence[Call | None], dict[int, TaskNode]]:
    """Return the ids, dependencies and calls of a valid workflow's tasks, and by position the nodes with settings."""
    names, waits, _ = flow.parts()
    if any(waits):
        from agentflow.core.scheduling.check_graph import link

        link(names, waits)
    with_settings = settings_in(flow)
    if type(columns := calls_in(flow)) is CallColumns:
        return names, waits, columns, with_settings
    if not flow.expansions:
        is_aligned = names == list(flow.calls)
        in_order = flow.calls.values() if is_aligned else map(flow.calls.get, names)
        return names, waits, list(in_order), with_settings
    ids: list[TaskId] = []
    dependencies: list[tuple[TaskId, ...]] = []
    calls: list[Call | None] = []
    nodes: dict[int, TaskNode] = {}
    for at, task in enumerate(names):
        after, call = waits[at], flow.calls.get(task)
        node = with_settings.get(at)
        if task in flow.expansions:
            # A map over another task's result becomes two tasks. The first lists the items once that result
            # exists. The second has the map's name, and gathers the results of the tasks added for the items.
            items = expander_id(task)
            if node is not None:
                nodes[len(ids)] = node
            ids.append(items)
            dependencies.append(after)
            calls.append(call)
            after, call = (items,), None
        if node is not None:
            nodes[len(ids)] = node
        ids.append(task)
        dependencies.append(after)
        calls.append(call)
    return ids, dependencies, calls, nodes


def split_workflow(flow: Workflow) -> tuple[Grown, CallTable]:
    """Validate a workflow, and split it into its graph, which has no `order` yet, and its table of calls."""
    ids, dependencies, calls, nodes = _tasks_of(flow)
    position: Mapping[TaskId, int]
    if type(calls) is CallColumns:
        position = ItemPositions(ids)
    else:
        position = dict(zip(ids, range(len(ids)), strict=True))
    options, option_of = _distinct_options(ids, nodes, calls)
    ends: dict[TaskId, TaskId | list[TaskId]] = {
        task_id_of(end): list(item_ids(end)) if isinstance(end, MapHandle) else end for end in flow.ends()
    }
    last = list(chain.from_iterable(end if isinstance(end, list) else [end] for end in ends.values()))
    functions = function_numbers(calls)
    graph = Grown(
        ids=tuple(ids),
        dependencies=tuple([tuple([position[d] for d in needs]) if needs else () for needs in dependencies]),
        options=options,
        option_of=option_of,
        expands=tuple(sorted((position[expander_id(task)], position[task]) for task in flow.expansions)),
        ends=tuple(range(len(ids)) if last == ids else map(position.__getitem__, last)),
        functions=functions,
        function_names=_function_names(calls, functions),
        streams=tuple((position[source], position[expander_id(task)]) for source, task in _streams(flow)),
        # A map over another task's result is represented by its expander.
        uncached=tuple(at for at, node in nodes.items() if not node.cache and ids[at] not in flow.expansions),
    )
    if batch_sizes_in(flow):
        graph = _with_joints(graph, _joint_maps(flow, position), calls)
    if returning := {position[task] for task in flow._returning_exceptions if task in position}:
        # The items of a dynamic map get their options from its expander.
        returning |= {expander for expander, gather in graph.expands if gather in returning}
        graph = _with_flag(graph, returning, "returns_error")
    if waiting := {position[expander_id(task)] for task in flow.expansions if _only_awaits_maps(flow, task)}:
        graph = _with_flag(graph, waiting, "only_awaits_maps")
    retry_on = {i: node.retry_on for i, node in nodes.items() if node.retry_on is not None}
    retried = {i for i, node in nodes.items() if node.retries}
    began = THREAD_TIME()
    kept, lent, may_have_generator = snapshot_calls(calls, ids, retried, flow.expansions)
    table = CallTable(kept, position, retry_on, ends, lent)
    if may_have_generator:
        table.with_generators = taken_as_arguments(calls, ids)
        if table.with_generators and (whole := whole_of(flow)) is not flow:
            all_ids, _, all_calls, _ = _tasks_of(whole)
            table.with_generators = as_in_whole(table.with_generators, position, all_calls, all_ids)
    if asked := {at: node.executor for at, node in nodes.items() if node.executor}:
        table.executors = list(map(asked.get, range(len(ids))))
    if len(calls) == 1 and lent:
        table.snapshot_secs = THREAD_TIME() - began
    return graph, table


def _joint_maps(flow: Workflow, position: Mapping[TaskId, int]) -> dict[Joint, Sequence[int]]:
    """Return the positions of the calls of each map with `batch_size=`."""
    if (seeds := seeds_of(flow)) and not tasks_with_batch_size(flow).isdisjoint(seeds):
        raise seed_refusal()  # the seed was set on a node, or read from data
    found: dict[Joint, Sequence[int]] = {}
    for stem, size in batch_sizes_in(flow).items():
        handle = flow.maps[stem]
        tasks = item_ids(handle) if handle.static else [expander_id(stem)]
        found[Joint(stem, size)] = [position[task] for task in tasks]
    return found


def _with_joints(graph: Grown, maps: Mapping[Joint, Sequence[int]], calls: Sequence[Call | None]) -> Grown:
    """Tell the masters which tasks may share a call, by a `Joint` in their options. A dynamic map has that of its expander."""
    may_wait = _has_only_earlier_dependencies(graph)
    numbers = graph.option_of or (0,) * len(graph.ids)
    options = [graph.options[number] for number in numbers]
    for joint, positions in maps.items():
        first = calls[positions[0]] if positions else None
        if first is None:  # the map has no items
            continue
        # Halving repeats calls without `retries=` too, so it has to obey a `Retry-After`.
        function = function_name(first.fn)
        needs = [need for at in positions for need in graph.dependencies[at]]
        if needs and may_wait and max(needs) < min(positions):
            joint = replace(joint, waits_to_fill=True)
        joined = {
            number: replace(graph.options[number], joint=joint, function=function)
            for number in {numbers[at] for at in positions}
        }
        for at in positions:
            options[at] = joined[numbers[at]]
    distinct = {id(each): each for each in options or graph.options}
    position_of = {key: at for at, key in enumerate(distinct)}
    option_of = tuple([position_of[id(each)] for each in options]) if len(distinct) > 1 else ()
    return replace(graph, options=tuple(distinct.values()), option_of=option_of)


def _only_awaits_maps(flow: Workflow, task: TaskId) -> bool:
    """Return whether a dynamic map runs after another one, and its calls take none."""
    others = set(flow.tasks[task].dependencies) - {flow.expansions[task].id}
    if flow.expansions.keys().isdisjoint(others):
        return False
    call = flow.calls[task]
    return flow.expansions.keys().isdisjoint(ids_of(find_handles((call.args[1:], call.kwargs))))


def _with_flag(graph: Grown, tasks: set[int], flag: str) -> Grown:
    """Set one of the `TaskOptions` to True for some tasks."""
    pairs = [(number, at in tasks) for at, number in enumerate(graph.option_of or (0,) * len(graph.ids))]
    distinct = {pair: at for at, pair in enumerate(dict.fromkeys(pairs))}
    options = tuple(replace(graph.options[number], **{flag: is_set}) for number, is_set in distinct)
    return replace(
        graph, options=options, option_of=tuple(map(distinct.__getitem__, pairs)) if len(options) > 1 else ()
    )


def _has_only_earlier_dependencies(graph: Grown) -> bool:
    """Return whether no `after=` names a later task. Otherwise one row may depend on another, which must not wait for it."""
    return all(max(needs) < at for at, needs in enumerate(graph.dependencies) if needs)


def function_numbers(calls: Sequence[Call | None]) -> tuple[int, ...]:
    """Return the number of each call's function, counting from 0, or an empty tuple if all calls have the same.

    All closures and partials of one function get the same number, unless their names differ, as those of the
    functions that one decorator has wrapped do.
    """
    if type(calls) is CallColumns:
        return ()
    functions = [None if call is None else call.fn for call in calls]
    if all(map(operator.is_, functions, functions[1:])):
        return ()
    numbers: dict[object, int] = {}
    by_id: dict[int, int] = {}
    for key, fn in dict(zip(map(id, functions), functions, strict=True)).items():
        while type(fn) is functools.partial:
            fn = fn.func
        code = getattr(getattr(fn, "__func__", fn), "__code__", None)
        by_id[key] = numbers.setdefault((type(fn), id(code), name_of(fn)), len(numbers))
    return tuple(map(by_id.__getitem__, map(id, functions))) if len(numbers) > 1 else ()


def options_at(run: SubmitRun | Grown, at: int) -> TaskOptions:
    """Return the options of the task at a position."""
    return run.options[run.option_of[at] if run.option_of else 0]


def two_of_each(run: SubmitRun) -> Iterable[list[int]]:
    """Return the positions of the first two calls of each function."""
    found: defaultdict[int, list[int]] = defaultdict(list)
    for at, number in enumerate(run.functions or (0,) * min(2, len(run.ids))):
        if len(found[number]) < 2:
            found[number].append(at)
    return found.values()


def _function_names(calls: Sequence[Call | None], numbers: Sequence[int]) -> tuple[str, ...]:
    """Return the name of each function, by its number."""
    return tuple(
        "" if call is None else sendable(shorten(str(name_of(call.fn)), NAME_CHARS))
        for call in _one_of_each(calls, numbers)
    )


def _one_of_each(calls: Sequence[Call | None], numbers: Sequence[int]) -> Iterable[Call | None]:
    """Return one call of each function, given the `function_numbers`."""
    return dict(zip(numbers, calls, strict=True)).values() if numbers else calls[:1]


def _streams(flow: Workflow) -> Iterator[tuple[TaskId, TaskId]]:
    """Yield each pair of consecutive dynamic maps in which an item of the second needs only one item of the first."""
    for task, source in flow.expansions.items():
        if isinstance(source, MapHandle) and not waits_for_whole_source(flow, task):
            call = flow.calls[task]
            is_taken_whole = source.id in ids_of(find_handles((call.args[1:], call.kwargs)))
            if not is_taken_whole:
                yield source.id, task


def compile_flow(
    flow: Workflow,
    *,
    key: str,
    payload: str,
    keep: Keep = None,
    taken: Mapping[TaskId, AttemptId] | None = None,
    settings: CallerSettings | None = None,
    memory_bytes: float = math.inf,
) -> tuple[SubmitRun, CallTable]:
    """Compile a workflow into a submission and the table of calls that it refers to.

    Parameters
    ----------
    flow : Workflow
        The workflow. It is validated here, before anything is sent.
    key : str
        The idempotency key.
    payload : str
        The key under which the calls will be stored.
    keep : bool, task, list of tasks, optional
        The tasks whose results are retained after no other task needs them.
    taken : mapping, optional
        The tasks that are reused from another run, with the attempts that produced their results.
    settings : CallerSettings, optional
        The library settings for the tasks. By default, those of the current thread.
    memory_bytes : float
        The memory of the machine, which limits the allowance.
    """
    graph, table = split_workflow(flow)
    table.settings = _with_seeds(CallerSettings.capture() if settings is None else settings, flow, table)
    kept, budget = _retention(table.position, graph, keep, memory_bytes)
    passes_values = any(graph.dependencies) and any(
        call is not None and call.has_handles for call in table.calls
    )
    is_one_map = type(calls_in(flow)) is CallColumns and len(graph.ends) == len(graph.ids)
    stem = ParsedId(graph.ids[0]).stem if is_one_map else None
    submission = SubmitRun(
        key=key,
        name=flow.name,
        ids=graph.ids,
        dependencies=graph.dependencies,
        options=graph.options,
        option_of=graph.option_of,
        payload=payload,
        expands=graph.expands,
        keep=kept,
        budget=budget,
        taken=tuple((table.position[task], attempt) for task, attempt in (taken or {}).items()),
        sources=tuple((table.position[task], out.run, out.task) for task, out in flow.sources.items()),
        origin=flow.origin,
        order=_ranks(graph) if passes_values else (),
        functions=graph.functions,
        streams=graph.streams,
        function_names=graph.function_names,
        rules=RULES,
        uncached=graph.uncached,
        stem=stem or "",
    )
    return submission, table


def compile_growth(
    flow: Workflow, settings: CallerSettings, *, is_cached: bool = False, has_copies: bool = False
) -> tuple[Grown, CallTable]:
    """Compile a workflow that a task returned, to be added to the task's run, which has these settings.

    `is_cached` and `has_copies` say whether that run has a cache, and whether calls may get copies of their variables.
    """
    if flow.sources:
        raise InvalidConfig(
            f"{flow.name!r} takes values of another run, which only a submitted workflow can", field="flow"
        )
    graph, table = split_workflow(flow)
    refuse_lost_writes(table.calls)
    # These know tasks by their positions in the other workflow.
    table.settings = _with_seeds(settings._replace(seeds=None, watch=None, shared_draws=None), flow, table)
    arguments, table.with_generators = table.with_generators, []
    variables = (
        taken_as_variables(table.calls, graph.ids, graph.functions, lambda _: True, Search())
        if has_copies
        else []
    )
    submission = Submission(EarlierRuns(), is_cached=is_cached and not table.settings.seeds)
    table.settings = table.settings._replace(shared_draws=shared_draws(arguments, variables, submission))
    return replace(graph, order=_ranks(graph)), table


def _with_seeds(settings: CallerSettings, flow: Workflow, table: CallTable) -> CallerSettings:
    seeds = {
        table.position[expander_id(task) if task in flow.expansions else task]: seed
        for task, seed in seeds_of(flow).items()
    }
    return settings._replace(seeds=TaskSeeds(seeds)) if seeds else settings


def _retention(
    position: Mapping[TaskId, int], graph: Grown, keep: Keep, memory_bytes: float
) -> tuple[tuple[int, ...], int]:
    """Return the positions of the results that are always retained, and the budget in bytes for the others."""
    if keep is None:
        # The chunks of a final map are results to the user, although one more task joins them.
        ends = graph.ends if any(graph.dependencies) else ()
        joins = [end for end in ends if graph.dependencies[end] and ParsedId(graph.ids[end]).is_joiner]
        chunks = tuple(chunk for end in joins for chunk in graph.dependencies[end])
        return graph.ends + chunks, max(1, int(min(ALLOWANCE_BYTES, ALLOWANCE_SHARE * memory_bytes)))
    if isinstance(keep, bool):
        return graph.ends, (-1 if keep else 0)
    kept = dict.fromkeys(graph.ends)
    for name in kept_tasks(keep):
        if name not in position:
            raise NoSuchTask(f"keep names {name!r}, which is not a task of the workflow", task=name)
        kept[position[name]] = None
    return tuple(kept), 0


def kept_tasks(keep: Keep) -> list[TaskId]:
    """Return the tasks that `keep=` names."""
    if keep is None or isinstance(keep, bool):
        return []
    if not isinstance(keep, TaskHandle | MapHandle | Iterable) or isinstance(keep, HasOutput):
        raise InvalidConfig(f"keep must be True, False or a list of tasks, not {keep!r}", field="keep")
    return task_ids_of(keep)


def task_ids_of(tasks: str | TaskHandle | MapHandle | Iterable[Any]) -> list[TaskId]:
    """Return the ids of one or several tasks. A map whose items are known stands for all of them."""
    if isinstance(tasks, str | TaskHandle | MapHandle):
        tasks = [tasks]
    names: list[TaskId] = []
    for task in tasks:
        if isinstance(task, MapHandle) and task.static:
            names += [item.id for item in task]
        else:
            names.append(task_id_of(task))
    return names


def _distinct_options(
    ids: Sequence[TaskId], nodes: Mapping[int, TaskNode], calls: Sequence[Call | None]
) -> tuple[tuple[TaskOptions, ...], tuple[int, ...]]:
    """Deduplicate the task options.

    Return the distinct sets and each task's index; a task without a node has the defaults.
    """
    if not nodes:
        return (_DEFAULTS,), ()
    if type(calls) is CallColumns and operator.countOf(nodes.values(), nodes.get(0)) == len(calls):
        return (options_of(ids[0], nodes[0], calls[0]),), ()
    seen: dict[TaskOptions, int] = {}
    option_of: list[int] = []
    settings, fn, number = None, None, 0
    for at, call in enumerate(calls):
        node = nodes.get(at)
        # The tasks of a map are alike, and comparing two nodes is much faster than converting one.
        previous_settings, previous_fn = settings, fn
        settings = () if node is None else _settings_of(node)
        fn = None if call is None else call.fn
        if settings != previous_settings or fn is not previous_fn:
            task = ParsedId(ids[at]).without_expander
            number = seen.setdefault(_DEFAULTS if node is None else options_of(task, node, call), len(seen))
        option_of.append(number)
    return tuple(seen), tuple(option_of) if len(seen) > 1 else ()
