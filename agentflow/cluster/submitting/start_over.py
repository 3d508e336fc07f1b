"""Says so when a map is about to repeat slow calls whose results the cache holds under other keys.

Entries are found only by key, and searching a large cache would take seconds. So each map leaves a *trail*: for its first
few items, a small entry that leads from the function's name and the item to the key of the result. A map that finds no
result follows the trail of its own items. New items have none.

A map with `task_seed=` also leaves the order of all its items, since an item that moves gets another stream.

Invariant: a trail decides only about the message, never about a result.
"""

from __future__ import annotations

import itertools
import logging
import statistics
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from agentflow._util.text import seconds
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.workflow import call_in
from agentflow.errors import InvalidConfig
from agentflow.execution.cache.entry_files import Entry, digest_of
from agentflow.execution.cache.fingerprints.cache_key import function_in
from agentflow.execution.cache.fingerprints.value_hash import ArgumentHash, Budget
from agentflow.execution.cache.fingerprints.value_parts import Incomparable
from agentflow.execution.cache.keys import SEED
from agentflow.execution.cache.lookup import stale_reason
from agentflow.execution.cache.outdated import changes_since
from agentflow.execution.cache.plan import Plan
from agentflow.execution.submission.batches import InBatches
from agentflow.execution.task_context.task_seeds import TaskSeed, seeds_of
from agentflow.ids import TaskId
from agentflow.introspection.code_reading import reading_of
from agentflow.objects.value_files import Damaged

if TYPE_CHECKING:
    from agentflow.cluster.dataframes.lazy_row import WithRow


TRAIL_ITEMS: Final = 8
"""The length of a trail, and the size of the smallest map that leaves one."""

SLOW_CALL_SECS: Final = 0.005
SLOW_MAP_SECS: Final = 2.0
"""A message needs at least these times, for a typical call and for all together."""

_ADDED_COLUMNS_MAX: Final = 8
_ROW_BYTES_MAX: Final = 1 << 18

_log = logging.getLogger("agentflow")


def report_start_over(flow: Workflow, plan: Plan) -> None:
    """Log a warning for each map that starts over, and leave the trails of all."""
    maps: dict[str, list[TaskId]] = {}
    for task in plan.wanted:
        name, bracket, _ = task.rpartition("[")
        if bracket:
            maps.setdefault(name, []).append(task)
    trails: dict[bytes, _Step] = {}
    entries, seeds = [], seeds_of(flow)
    for tasks in maps.values():
        if len(tasks) < TRAIL_ITEMS and tasks[0] not in seeds:
            continue
        planned = _Map(flow, plan, tasks)
        if tasks[0] in seeds:
            entries += planned.report_moves(seeds[tasks[0]])
        if len(tasks) >= TRAIL_ITEMS:
            trails |= planned.report()
    entries += [
        (Entry(key, step.key, created=time.time()), [msgspec.msgpack.encode(step)])
        for key, step in trails.items()
    ]
    with suppress(OSError, InvalidConfig):  # writing the results reports it
        plan.keys.folder.write_all(entries, plan.keys.max_bytes)


class _Step(msgspec.Struct, frozen=True, array_like=True):
    """The value of a trail's entry: a result's key, the digest of a row's label, and why the map had started over."""

    key: bytes
    label: bytes
    reason: str


class _Item(NamedTuple):
    task: TaskId
    label: bytes = b""


class _Finding(NamedTuple):
    reason: str
    advice: str
    secs: float
    is_sweep: bool


class _Map:
    """The tasks of one map whose keys are known at submission. The submitting thread owns it."""

    def __init__(self, flow: Workflow, plan: Plan, tasks: Sequence[TaskId]) -> None:
        self._flow, self._plan, self._tasks = flow, plan, tasks
        self._folder = plan.keys.folder
        self._fn = call_in(flow, tasks[0]).fn
        self._name = plan.keys.calls[tasks[0]].function
        self._with_row = _row_wrapper(self._fn) if flow.rows else None
        self._has_warned = False

    def report(self) -> dict[bytes, _Step]:
        """Log the warning if it is due, and return the steps of the trail that must be written."""
        items = self._items(0)
        steps, finding = self._steps(items), None
        if self._plan.hits.keys().isdisjoint(self._tasks):
            finding = self._follow(items, steps, ()) or self._follow_without_last_columns()
        if finding and not (finding.is_sweep or self._has_warned):
            _log.warning(
                "%s() starts over: the cache has results for these items, but %s. Its %s tasks take about %s in all. %s",
                self._name,
                finding.reason,
                f"{len(self._tasks):,}",
                seconds(finding.secs),
                finding.advice,
            )
        wanted, reason = self._plan.wanted, finding.reason if finding else ""
        return {
            key: _Step(wanted[task], label, reason)
            for key, (task, label) in items.items()
            if key not in steps or steps[key].key != wanted[task]
        }

    # --- Seeded items ---------------------------------------------------------------------------------------

    def report_moves(self, seed: TaskSeed) -> list[tuple[Entry, list[bytes]]]:
        """Log a warning if items are computed again because they have moved. Return the order, if it must be written."""
        key = digest_of(
            "order", self._name, self._plan.keys.calls[self._tasks[0]].checksums(()).parts, seed.label
        )
        items = [(task, item) for task in self._tasks for item in self._identities(task)]
        new, old = [item for _, item in items], []
        if found := self._folder.find_all([key], refreshes=False).get(key):
            with suppress(OSError, Damaged):  # it was evicted meanwhile, which costs only the message
                old = msgspec.msgpack.decode(self._folder.packed_value(key, found.entry.digest))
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
        return [(Entry(key, digest_of(new), created=time.time()), [msgspec.msgpack.encode(new)])]

    def _identities(self, task: TaskId) -> list[bytes]:
        """Identify each item of a task without its stream and its row's label, which move with it. Empty bytes are unknown."""
        call, is_chunk = self._plan.keys.calls[task], isinstance(self._fn, InBatches)
        arguments = {which: argument for which, argument in call.arguments.items() if which != SEED}
        own = [b"in the arguments"]
        if is_chunk or self._with_row:
            del arguments[1]
            first = call_in(self._flow, task).args[0]
            items = first if is_chunk else [first]
            own = [_digest(item[:-1] if self._with_row else item) for item in items]
        return [item and digest_of(item, arguments, call.inputs(self._plan.receipt))[:8] for item in own]

    # --- The trail ------------------------------------------------------------------------------------------

    def _items(self, dropped_columns: int) -> dict[bytes, _Item]:
        """Return the first items, by the key of their step. Equal items count as one."""
        code = getattr(function_in(self._fn), "__code__", None)
        # All lambdas have one name, and another lambda is no edit of this one.
        function = reading_of(code).digest if code and code.co_name == "<lambda>" else self._name
        items = self._rows(dropped_columns) if self._with_row else self._arguments()
        return {digest_of("trail", function, identity): item for identity, item in items}

    def _arguments(self) -> Iterator[tuple[Any, _Item]]:
        """Identify items by their inputs, their positional arguments, and the keywords that columns fill."""
        columns = {name for rows in self._flow.rows.values() for name in (*rows.columns, *rows.index.names)}
        for task in self._tasks[:TRAIL_ITEMS]:
            call = self._plan.keys.calls[task]
            own = [
                checksum
                for which, checksum in call.arguments.items()
                if (which > 0 if isinstance(which, int) else which in columns)
            ]
            yield (own, call.inputs(self._plan.receipt)), _Item(task)

    def _rows(self, dropped_columns: int) -> Iterator[tuple[Any, _Item]]:
        """Identify the first row of each task by its values and those of the next, since single rows recur in new data."""
        tasks = self._tasks[: TRAIL_ITEMS + 1]
        rows = [call_in(self._flow, task).args[0] for task in tasks]
        if isinstance(self._fn, InBatches):
            rows = [chunk[0] for chunk in rows]
        values = [_digest(row[: -1 - dropped_columns]) for row in rows]
        labels = [_digest(row[-1]) for row in rows]
        if len(set(values)) < len(values):  # among few different values, even pairs recur
            values = [value and value + label for value, label in zip(values, labels, strict=True)]
        for task, label, value, following in zip(tasks, labels, values, values[1:], strict=False):
            if value and following:
                yield (value, following), _Item(task, label)

    def _steps(self, items: dict[bytes, _Item]) -> dict[bytes, _Step]:
        found = self._folder.find_all(items, refreshes=False)
        return {
            key: msgspec.msgpack.decode(hit.packed, type=_Step) for key, hit in found.items() if hit.packed
        }

    # --- Following it ---------------------------------------------------------------------------------------

    def _follow_without_last_columns(self) -> _Finding | None:
        columns = self._with_row.columns if self._with_row else ()
        for count in range(1, min(len(columns), _ADDED_COLUMNS_MAX + 1)):
            items = self._items(count)
            if finding := self._follow(items, self._steps(items), list(columns[-count:])):
                return finding
        return None

    def _follow(
        self, items: dict[bytes, _Item], steps: dict[bytes, _Step], added: Sequence[Any]
    ) -> _Finding | None:
        """Return why the results at the end of a trail do not serve, if they are enough and were slow."""
        found = self._folder.find_all([step.key for step in steps.values()], is_used=False, refreshes=False)
        oldest = time.time() - (self._plan.keys.max_age or time.time())  # the user has asked for expiry
        entries = {key: hit.entry for key, hit in found.items() if hit.entry.created >= oldest}
        if 2 * len(entries) < TRAIL_ITEMS:
            return None
        secs = statistics.median_low(entry.secs for entry in entries.values())
        if secs < SLOW_CALL_SECS or secs * len(self._tasks) < SLOW_MAP_SECS:
            return None
        key = next(key for key in reversed(items) if key in steps and steps[key].key in entries)
        reason, advice = self._explain(items[key], steps[key], entries[steps[key].key], added)
        # A loop over the values of a keyword needs to hear it only once.
        is_sweep = reason == steps[key].reason and reason.startswith("the argument ")
        return _Finding(reason, advice, secs * len(self._tasks), is_sweep) if reason else None

    def _explain(self, item: _Item, step: _Step, entry: Entry, added: Sequence[Any]) -> tuple[str, str]:
        """Return the reason, empty if the item is new after all, and the advice."""
        cancel = "To use those results, cancel the run and"
        if added:
            return (
                f"the rows have gained the columns {added}, and all of a row counts",
                f'{cancel} pass df.drop(columns={added}, errors="ignore")',
            )
        if item.label != step.label:
            return "the index of the rows changed", f"{cancel} keep the earlier index, without reset_index()"
        keys = self._plan.keys
        if entry.key == self._plan.wanted[item.task]:
            return stale_reason(keys, entry), f"{cancel} undo that change"
        call = keys.calls[item.task]
        reason = changes_since(entry, call, call.inputs(self._plan.receipt), self._fn)
        return (
            "" if "its items" in reason else reason,  # the later rows of a chunk may be new
            f"{cancel} undo that change. A variable or parameter that never affects the result, such as a password, "
            'can be left out of future keys with @af.cache_key(ignore="name")',
        )


def _row_wrapper(fn: Any) -> WithRow | None:
    from agentflow.cluster.dataframes.lazy_row import WithRow  # which imports pandas

    inner = fn.fn if isinstance(fn, InBatches) else fn
    return inner if isinstance(inner, WithRow) else None


def _digest(value: Any) -> bytes:
    try:
        return ArgumentHash(Budget(_ROW_BYTES_MAX)).digest_of(value)
    except Incomparable:  # a large row is not hashed again for the sake of a message
        return b""
