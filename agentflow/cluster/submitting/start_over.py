"""Says so when a map is about to repeat slow calls whose results the cache holds under other keys.

Entries are found only by key, and searching a large cache would take seconds. So each map leaves a *trail*: for a sample
of its items, a small entry that leads from the function's name and the item to the key of the result. A map that lacks
results follows the trail of its own items, and estimates how many tasks it repeats. New items have no trail.

The items of the sample may have moved anywhere, so all items are tried. That is done only for a slow function, which is
known by a few of its recent results.

A map with `task_seed=` also leaves the order of all its items, since an item that moves gets another stream.

Invariant: a trail decides only about the message, never about a result.
"""

from __future__ import annotations

import inspect
import itertools
import logging
import math
import statistics
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from agentflow._util.text import seconds
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.batch_sizes import batch_sizes_in
from agentflow.core.scheduling.workflow import call_in
from agentflow.core.task_ids import ParsedId
from agentflow.errors import InvalidConfig
from agentflow.execution.cache.accepted_variables import unaccepted_changes
from agentflow.execution.cache.accepting import is_acceptable
from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.keys import SEED
from agentflow.execution.cache.lookup import find_entries, stale_reason
from agentflow.execution.cache.outdated import NAMED, Change, ChangeKind, changes_since, listed
from agentflow.execution.cache.plan import Plan
from agentflow.execution.cache.program_position import ProgramPosition
from agentflow.execution.cache.unstored import SLOW_CALL_SECS, SLOW_MAP_SECS
from agentflow.execution.cache.versions import Note, note, read_note
from agentflow.execution.fingerprints.value_hash import ArgumentHash, Budget, digest_of
from agentflow.execution.reach.search import functions_in
from agentflow.execution.reach.wrappers import Wrapper, function_in, unwrapped
from agentflow.execution.submission.batches import InBatches
from agentflow.execution.task_context.task_seeds import TaskSeed, seeds_of
from agentflow.ids import TaskId
from agentflow.introspection.cells import current_shell, variable_of
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.source import lambda_text

if TYPE_CHECKING:
    from agentflow.cluster.dataframes.lazy_row import WithRow


TRAIL_ITEMS: Final = 8
"""The size of the smallest map that leaves a trail. This many first tasks are always in it."""

_SECTIONS: Final = 16
"""No step of a trail stands for more than one of this many equal parts of a map."""

_RECENT_RESULTS: Final = 4

_ADDED_COLUMNS_MAX: Final = 8
_ROW_BYTES_MAX: Final = 1 << 18

_REMEMBERED_VERSIONS: Final = 1024

_executions: Final[dict[bytes, _Execution]] = {}
"""When this process last submitted each `CallKey.version`. Any thread sets an entry."""

_log = logging.getLogger("agentflow")


def report_start_over(flow: Workflow, plan: Plan, cluster: object) -> None:
    """Log a warning for each map that starts over, and leave the trails of all."""
    maps: dict[str, list[TaskId]] = {}
    for task in plan.wanted:
        if (stem := ParsedId(task).stem) is not None:
            maps.setdefault(stem, []).append(task)
    entries, seeds = [], seeds_of(flow)
    for tasks in maps.values():
        if len(tasks) < TRAIL_ITEMS and tasks[0] not in seeds:
            continue
        planned = _Map(flow, plan, tasks, cluster)
        if tasks[0] in seeds:
            entries += planned.report_moves(seeds[tasks[0]])
        if len(tasks) >= TRAIL_ITEMS:
            entries += planned.report()
            planned.note_execution()
    with suppress(OSError, InvalidConfig):  # writing the results reports it
        plan.keys.folder.write_all(entries, plan.keys.max_bytes)


# Stored in the cache as an array: the order of its fields must stay.
class _Step(msgspec.Struct, frozen=True, array_like=True):
    """The value of a trail's entry.

    Attributes
    ----------
    key, label, version : bytes
        The key of a result, the digest of its row's label, and the `CallKey.version` of its call.
    reason : str
        Why the map had started over.
    tasks : int, optional
        The number of tasks that it stands for, from its own on. Release 0.8 did not store it.
    earlier : _Step, optional
        The last step that had a result. The run of this one may be interrupted before it has any.
    """

    key: bytes
    label: bytes
    reason: str
    tasks: int | None = None
    version: bytes = b""
    earlier: _Step | None = None

    def equals(self, other: _Step | None) -> bool:
        """Return whether another step leads to the same result of the same version."""
        return other is not None and (self.key, self.version) == (other.key, other.version)


class _Execution(NamedTuple):
    """What stays the same until the user can have edited a function: its code, and the number of the running cell."""

    code: object
    cell: int | None

    def is_same_as(self, other: _Execution | None) -> bool:
        """Compare the code by identity, since a cell that runs again makes equal code."""
        return other is not None and self.code is other.code and self.cell == other.cell


class _Item(NamedTuple):
    """The position of an item's task in the map, and a row's label."""

    at: int
    label: Any = None


class _Result(NamedTuple):
    """A result that the cache has, and the step that leads to it."""

    step: _Step
    entry: Entry


class _Explanation(NamedTuple):
    """Why a result does not serve; the `reason` is empty if there is nothing to say."""

    reason: str
    advice: str
    is_about_argument: bool = False


class _Finding(NamedTuple):
    reason: str
    advice: str
    tasks: int
    secs: float
    is_sweep: bool


class _Map:
    """The tasks of one map whose keys are known at submission. The submitting thread owns it."""

    def __init__(self, flow: Workflow, plan: Plan, tasks: Sequence[TaskId], cluster: object) -> None:
        self._flow, self._plan, self._tasks, self._cluster = flow, plan, tasks, cluster
        self._folder = plan.keys.folder
        self._fn = call_in(flow, tasks[0]).fn
        self._name = plan.keys.calls[tasks[0]].function
        code = getattr(function_in(self._fn), "__code__", None)
        # All lambdas have one name, and another lambda is no edit of this one.
        self._function = reading_of(code).digest if code and code.co_name == "<lambda>" else self._name
        cell = getattr(current_shell(), "execution_count", None)
        self._execution = _Execution(code or type(function_in(self._fn)), cell)
        self._is_chunked = isinstance(self._fn, InBatches)
        self._with_row = _row_wrapper(self._fn) if flow.rows else None
        self._rows_per_call = batch_sizes_in(flow).get(ParsedId(tasks[0]).stem or "", 1)
        self._has_warned = False

    def report(self) -> list[Note]:
        """Log the warning if it is due, and return the entries of the trail that must be written."""
        spans = _sample(len(self._tasks))
        items = self._items(spans)
        steps = self._steps(items)
        new = {key: self._step(item, spans[item.at]) for key, item in items.items()}
        changed = {key: step for key, step in new.items() if not step.equals(steps.get(key))}
        hits = sum(map(self._plan.hits.__contains__, self._tasks))
        if hits == len(self._tasks) and not changed:
            return []
        results, recent = self._results(steps), self._recent_results()
        known = [*recent, *(result.entry for result in results.values())]
        finding = None
        if known and self._is_costly(max(entry.secs for entry in known), len(self._tasks) - hits, hits):
            finding = self._follow(hits, ()) or self._follow_without_last_columns(hits)
        if finding and not (finding.is_sweep or self._has_warned):
            self._warn(finding)
        entries = []
        for key, step in changed.items():
            earlier = msgspec.structs.replace(results[key].step, earlier=None) if key in results else None
            whole = msgspec.structs.replace(step, reason=finding.reason if finding else "", earlier=earlier)
            entries.append(note(key, whole))
        if changed:
            keys = [step.key for step in changed.values()][:_RECENT_RESULTS]
            keys += [entry.key for entry in recent[:_RECENT_RESULTS]]  # this run may store none
            entries.append(note(digest_of("recent results", self._function), keys))
        return entries

    def note_execution(self) -> None:
        """Record that the present version of the function was submitted now."""
        if len(_executions) >= _REMEMBERED_VERSIONS:
            _executions.clear()
        if version := self._plan.keys.calls[self._tasks[0]].version:
            _executions[version] = self._execution

    def _warn(self, finding: _Finding) -> None:
        if finding.tasks == len(self._tasks):
            items, tasks = "these items", f"Its {finding.tasks:,} tasks"
        else:
            items, tasks = f"about {finding.tasks:,} of its {len(self._tasks):,} tasks", "They"
        _log.warning(
            "%s() starts over: the cache has results for %s, but %s. %s take about %s in all. %s",
            self._name,
            items,
            finding.reason,
            tasks,
            seconds(finding.secs),
            finding.advice,
        )

    # --- Seeded items ---------------------------------------------------------------------------------------

    def report_moves(self, seed: TaskSeed) -> list[Note]:
        """Log a warning if items are computed again because they have moved. Return the order, if it must be written."""
        key = digest_of(
            "order", self._name, self._plan.keys.calls[self._tasks[0]].checksums(()).parts, seed.label
        )
        items = [(task, item) for task in self._tasks for item in self._identities(task)]
        new = [item for _, item in items]
        old = read_note(self._folder, key, list[bytes]) or []
        left = Counter(was for was, item in itertools.zip_longest(old, new) if was and was != item)
        arrived = Counter(
            item
            for at, (task, item) in enumerate(items)
            if task not in self._plan.hits and item not in old[at : at + 1]
        )
        if moved := (left & arrived).total():
            self._has_warned = True
            _log.warning(
                "%s() computes %s of its earlier items again, with other random numbers: their positions changed, and "
                "task_seed= gives each position its stream. Add new items at the end, or replace task_seed= by a seed "
                "column, as in af.grid(..., seed=range(10)), and draw from np.random.default_rng(seed)",
                self._name,
                f"{moved:,}",
            )
        if new == old:
            return []
        return [note(key, new)]

    def _identities(self, task: TaskId) -> list[bytes]:
        """Identify each item of a task without its stream and its row's label, which move with it. Empty bytes are unknown."""
        call = self._plan.keys.calls[task]
        arguments = {which: argument for which, argument in call.arguments.items() if which != SEED}
        own = [b"in the arguments"]
        if self._is_chunked or self._with_row:
            del arguments[1]
            own = [_digest(item[:-1] if self._with_row else item) for item in self._values_of(task)]
        return [item and digest_of(item, arguments, call.inputs(self._plan.receipt))[:8] for item in own]

    def _values_of(self, task: TaskId) -> Sequence[Any]:
        """Return the items of a chunk, or the only row of a task."""
        first: Sequence[Any] = call_in(self._flow, task).args[0]
        return first if self._is_chunked else [first]

    # --- The trail ------------------------------------------------------------------------------------------

    def _items(self, sample: Iterable[int] | None = None, dropped_columns: int = 0) -> dict[bytes, _Item]:
        """Return all items, or the first of some tasks, by the key of their step. The first of equal items stands for all."""
        is_paired = self._with_row or self._is_chunked
        if is_paired:
            items = self._pairs(sample, dropped_columns)
        else:
            items = self._arguments(range(len(self._tasks)) if sample is None else sample)
        found: dict[bytes, _Item] = {}
        recurring = set()
        for identity, item in items:
            key = digest_of("trail", self._function, identity)
            # A pair that recurs in this map may as well recur in new data.
            if found.setdefault(key, item) is not item and is_paired:
                recurring.add(key)
        return {key: item for key, item in found.items() if key not in recurring}

    def _arguments(self, positions: Iterable[int]) -> Iterator[tuple[Any, _Item]]:
        """Identify items by their inputs, their positional arguments, and the keywords that columns fill."""
        columns = {name for rows in self._flow.rows.values() for name in (*rows.columns, *rows.index.names)}
        for at in positions:
            call = self._plan.keys.calls[self._tasks[at]]
            own = [
                checksum
                for which, checksum in call.arguments.items()
                if (which > 0 if isinstance(which, int) else which in columns)
            ]
            yield (own, call.inputs(self._plan.receipt)), _Item(at)

    def _pairs(self, sample: Iterable[int] | None, dropped_columns: int) -> Iterator[tuple[Any, _Item]]:
        """Identify rows, or the items in chunks, by their values and those of the next, since single rows recur in new data."""
        first = [value for value, _ in itertools.islice(self._rows(0, dropped_columns), TRAIL_ITEMS + 1)]
        # Among few different values, even pairs recur.
        needs_labels = self._with_row and len(set(first)) < len(first)
        if sample is None:
            pairs: Iterable[tuple[Any, Any]] = itertools.pairwise(self._rows(0, dropped_columns))
        else:
            firsts = (itertools.pairwise(self._rows(at, dropped_columns)) for at in sample)
            pairs = itertools.chain.from_iterable(itertools.islice(each, 1) for each in firsts)
        for pair in pairs:
            values = [
                value and value + _digest(item.label) if needs_labels else value for value, item in pair
            ]
            if all(values):
                yield values, pair[0][1]

    def _rows(self, start: int, dropped_columns: int) -> Iterator[tuple[bytes, _Item]]:
        """Yield the digest of each row or item from a task on."""
        for at in range(start, len(self._tasks)):
            for row in self._values_of(self._tasks[at]):
                if self._with_row:
                    yield _digest(row[: -1 - dropped_columns]), _Item(at, row[-1])
                else:
                    yield _digest(row), _Item(at)

    def _label(self, item: _Item) -> bytes:
        return _digest(item.label) if self._with_row else b""

    def _step(self, item: _Item, tasks: int) -> _Step:
        task = self._tasks[item.at]
        # After an accepted edit, a result has another key than the one that was wanted.
        key = hit.key if (hit := self._plan.hits.get(task)) else self._plan.wanted[task]
        return _Step(key, self._label(item), "", tasks, self._plan.keys.calls[task].version)

    def _steps(self, items: dict[bytes, _Item]) -> dict[bytes, _Step]:
        found = self._folder.find_all(items, refreshes=False)
        return {
            key: msgspec.msgpack.decode(hit.packed, type=_Step) for key, hit in found.items() if hit.packed
        }

    def _results(self, steps: dict[bytes, _Step]) -> dict[bytes, _Result]:
        """Return the latest result that each step leads to."""
        choices = [(key, each) for key, step in steps.items() for each in (step.earlier, step) if each]
        entries = self._entries(step.key for _, step in choices)
        return {key: _Result(step, entries[step.key]) for key, step in choices if step.key in entries}

    def _recent_results(self) -> list[Entry]:
        keys = read_note(self._folder, digest_of("recent results", self._function), list[bytes]) or []
        entries = self._entries(keys)
        return [entries[key] for key in keys if key in entries]

    def _entries(self, keys: Iterable[bytes]) -> dict[bytes, Entry]:
        found = self._folder.find_all(set(keys), is_used=False, refreshes=False)
        oldest = time.time() - (self._plan.keys.max_age or time.time())  # the user has asked for expiry
        return {key: hit.entry for key, hit in found.items() if hit.entry.created >= oldest}

    # --- Following it ---------------------------------------------------------------------------------------

    def _follow_without_last_columns(self, hits: int) -> _Finding | None:
        columns = self._with_row.columns if self._with_row else ()
        for count in range(1, min(len(columns), _ADDED_COLUMNS_MAX + 1)):
            # Hashing all rows again for each count would delay a map over new rows, so only the sample is tried first.
            is_worth_following = self._steps(self._items(_sample(len(self._tasks)), count))
            if is_worth_following and (finding := self._follow(hits, list(columns[-count:]))):
                return finding
        return None

    def _follow(self, hits: int, added: Sequence[Any]) -> _Finding | None:
        """Return why the results at the end of the trail do not serve, if they are enough and were slow."""
        items = self._items(dropped_columns=len(added))
        steps = self._steps(items)
        known = self._results(steps)
        results = {key: known[key] for key in known if self._tasks[items[key].at] not in self._plan.hits}
        if 2 * len(known) < TRAIL_ITEMS or not results:
            return None
        secs = statistics.median_low(result.entry.secs for result in results.values())
        spans = {items[key].at: result.step.tasks for key, result in known.items()}
        repeated = _covered(spans, len(self._tasks)) - hits
        if not self._is_costly(secs, repeated, hits):
            return None
        key = max(results, key=lambda key: results[key].entry.created)
        reason, advice, is_about_argument = self._explain(items[key], results[key], added)
        # A loop over the values of a keyword needs to hear it only once.
        is_sweep = is_about_argument and reason == steps[key].reason
        return _Finding(reason, advice, repeated, secs * repeated, is_sweep) if reason else None

    def _is_costly(self, task_secs: float, repeated: int, hits: int) -> bool:
        """Return whether the calls that it repeats are slow, and are most of those that it has computed before."""
        call_secs = task_secs * self._rows_per_call
        return repeated > hits and call_secs >= SLOW_CALL_SECS and task_secs * repeated >= SLOW_MAP_SECS

    def _explain(self, item: _Item, result: _Result, added: Sequence[Any]) -> _Explanation:
        """Return why the result that the cache has for an item does not serve, and what to do."""
        cancel = "To use those results, cancel the run and"
        if added:
            return _Explanation(
                f"the rows have gained the columns {added}, and all of a row counts",
                f'{cancel} pass df.drop(columns={added}, errors="ignore")',
            )
        if self._label(item) != result.step.label:
            return _Explanation(
                "the index of the rows changed", f"{cancel} keep the earlier index, without reset_index()"
            )
        keys, task = self._plan.keys, self._tasks[item.at]
        if stale := find_entries(keys, [self._plan.wanted[task]], is_used=False).get(self._plan.wanted[task]):
            # A lost write has had its own warning, and a worker still finds the result if its calls have copies.
            is_variable = unaccepted_changes(self._folder, stale.entry)
            advice = self._how_to_accept() if is_variable else f"{cancel} undo that change"
            return _Explanation(stale_reason(keys, stale.entry, has_copies=True), advice)
        call = keys.calls[task]
        inputs = call.inputs(self._plan.receipt)
        changes = changes_since(result.entry, call, inputs, call_in(self._flow, task))
        if changes and self._is_sweep(result.step.version, changes):
            return _Explanation("", "")
        named_kinds = [change.kind for change in changes[:NAMED]]
        if ChangeKind.ITEMS in named_kinds:
            return _Explanation(
                "they are divided into other chunks, and chunksize= stores each chunk as a whole",
                f"{cancel} keep the earlier items and chunksize=. Without that option, or with batch_size= instead, each "
                "item has its own result",
            )
        if is_acceptable(self._folder, result.entry, result.step.version, call, inputs):
            advice = self._how_to_accept()
        else:
            advice = (
                f"{cancel} undo that change. A variable or parameter that never affects the result, such as a password, "
                'can be left out of future keys with @af.cache_key(ignore="name")'
            )
        reason = listed([change.text for change in changes])
        return _Explanation(reason, advice, is_about_argument=named_kinds[:1] == [ChangeKind.NAMED_ARGUMENT])

    def _is_sweep(self, earlier_version: bytes, changes: Sequence[Change]) -> bool:
        """Return whether the running program has assigned a setting since an earlier result, which is then no edit."""
        variables = [change.variable for change in changes if change.variable]
        if len(variables) < len(changes):
            return False
        if self._execution.is_same_as(_executions.get(earlier_version)):
            return True
        return any(map(ProgramPosition(functions_in([self._fn])).is_in_loop_over, variables))

    def _how_to_accept(self) -> str:
        line = f"{variable_of(self._cluster, 'cluster')}.cache.accept_edit({_expression_of(self._fn)})"
        return (
            f"If that does not affect them, cancel the run, and type this before you submit it again: {line}"
        )


def _covered(spans: dict[int, int | None], count: int) -> int:
    """Estimate for how many of `count` tasks some steps stand, given the `tasks` of each by its position.

    Examples
    --------
    >>> _covered({0: 8, 4: 8, 50: 8}, 100), _covered({0: None}, 100)
    (20, 100)
    """
    gaps = itertools.pairwise([*sorted(spans), count])
    return sum(min(following - at, spans[at] or count) for at, following in gaps)


def _sample(count: int) -> dict[int, int]:
    """Return the positions of the tasks in a trail, each with the number of tasks that it stands for.

    They are dense at first, since a map may be interrupted early.

    Examples
    --------
    >>> list(_sample(1600))[:14]
    [0, 1, 2, 3, 4, 5, 6, 7, 8, 16, 32, 64, 128, 228]
    """
    spans, at, section = {}, 0, max(math.ceil(count / _SECTIONS), TRAIL_ITEMS)
    while at < count:
        spans[at] = 1 if at < TRAIL_ITEMS else min(at, section, count - at)
        at += spans[at]
    return spans


def _expression_of(wrapped: Any) -> str:
    """Return the code by which the program refers to a task's function, as far as its variables show it."""
    fn, given = unwrapped(wrapped), wrapped
    while isinstance(given, Wrapper):
        given = given.fn
    if variable := variable_of(fn) or variable_of(given):
        return variable
    if inspect.ismethod(fn):
        return f"{variable_of(fn.__self__, f'{type(fn.__self__).__name__}(...)')}.{fn.__name__}"
    if not hasattr(fn, "__name__"):
        return f"{type(fn).__name__}(...)"
    if fn.__name__ == "<lambda>":
        return lambda_text(fn) or "lambda ...: ..."
    module = variable_of(inspect.getmodule(fn) or fn)
    return f"{module}.{fn.__name__}" if module else str(fn.__name__)


def _row_wrapper(fn: Any) -> WithRow | None:
    from agentflow.cluster.dataframes.lazy_row import WithRow  # which imports pandas

    while isinstance(fn, Wrapper) and not isinstance(fn, WithRow):
        fn = fn.fn
    return fn if isinstance(fn, WithRow) else None


def _digest(value: Any) -> bytes:
    """Return empty bytes for a large row, which is not hashed again for the sake of a message."""
    return ArgumentHash(Budget(_ROW_BYTES_MAX)).digest_or_empty(value)
