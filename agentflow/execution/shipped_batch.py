"""The orders of one slot as a worker process runs them.

Law: the process calls the tasks and pickles or writes their results, and nothing else. What a failure means, and whether
it is retried, is decided in the worker; see `process_batch`.
"""

from __future__ import annotations

import contextlib
import functools
import os
import time
from collections import ChainMap
from typing import Any, Final, NamedTuple, TypeAlias, cast

import msgspec

from agentflow._util.sent_classes import Classes, reading_calls
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Call, Workflow
from agentflow.errors import AgentflowError
from agentflow.execution.arguments import keep_again
from agentflow.execution.batch_run import BatchRun
from agentflow.execution.call_runner import CallRunner, Given, GivenBack, Unstored
from agentflow.execution.caller_settings import CallerSettings
from agentflow.execution.compile import CallTable
from agentflow.execution.current_task import enter
from agentflow.execution.log_stamps import stamp_records
from agentflow.execution.shipping import InFile, Pickled, Shipped, ship
from agentflow.executors import captured_output
from agentflow.executors.base import CallOutcome, perform
from agentflow.executors.exceptions import pack_exception
from agentflow.executors.nested_processes import main_of
from agentflow.executors.pickling import pack, unpack
from agentflow.executors.worker_process import on_idle, send_to_program
from agentflow.ids import AttemptId, NodeId
from agentflow.objects import Key, ObjectStore
from agentflow.objects.base import lost
from agentflow.objects.copying import Notes
from agentflow.objects.lending import Kept, keep
from agentflow.objects.remembered import Remembered
from agentflow.objects.value_files import Damaged, read_value

__all__ = ["RAISED", "RETURNED", "UNSTORED", "VALUE", "End", "ShippedBatch", "forget_shipped"]

VALUE, UNSTORED, RAISED, RETURNED = range(4)

End: TypeAlias = tuple[AttemptId, int, Any, float, float, float, str]
"""An attempt; its kind of end, with the shipped value, its size or the packed exception; its times, and its output."""

CACHED_BYTES: Final = 1 << 28
"""How many bytes of calls and values that it has read more than once a process keeps."""

_decode_orders: Final = msgspec.msgpack.Decoder(list[Order]).decode


class _Part(NamedTuple):
    """Some calls of a run, by position."""

    calls: dict[int, Call | None]
    lent: dict[int, Notes]
    position: dict[str, int]
    classes: Classes


class ShippedBatch(msgspec.Struct, frozen=True):
    """The call that a worker sends to its process; it returns the ends that it has not sent before.

    Attributes
    ----------
    orders : bytes
        The orders, as MessagePack.
    calls, values
        As in `Shipment`.
    worker : str
        Whose process this is.
    prefix : str
        What the names of the files of its results begin with; empty if none can be written.
    clock : tuple of float
        The cluster's time, the monotonic clock at that moment, and the cluster's speed.
    max_bytes : int or None
        The cluster's `max_result_bytes`.
    settings : CallerSettings
        The run's.
    """

    orders: bytes
    calls: list[Shipped]
    values: dict[AttemptId, Shipped]
    worker: NodeId
    prefix: str
    clock: tuple[float, float, float]
    max_bytes: int | None
    settings: CallerSettings

    def __call__(self) -> list[End]:
        """Run the orders."""
        stamp_records()
        _cache().forget_where(lambda path, _: not os.path.exists(path))
        orders = _decode_orders(self.orders)
        parts = [read_part(each) for each in self.calls]
        table = _table_of(orders, parts)
        table.settings, table.classes = (
            self.settings,
            {key: each for part in parts for key, each in part.classes.items()},
        )
        with contextlib.ExitStack() as in_main:
            tasks = _Tasks(self, table, in_main)
            return BatchRun(orders, tasks.perform, tasks.finish, send_to_program, self.max_bytes).run()


class _Tasks:
    """Calls the tasks of a shipped batch, and ships their results."""

    def __init__(self, batch: ShippedBatch, table: CallTable, in_main: contextlib.ExitStack) -> None:
        self._batch = batch
        self._table = table
        self._in_main = in_main
        self._function: object = None
        self._runner = CallRunner(cast("ObjectStore", _ShippedValues(table, batch.values)))
        self._capture = captured_output.current()
        now, monotonic, speed = batch.clock
        self._clock = lambda: now + (time.monotonic() - monotonic) * speed

    def perform(self, order: Order, given: Given | None) -> CallOutcome:
        call = self._table.calls[order.call]
        if call is not None and call.fn is not self._function:
            self._function = call.fn
            self._in_main.close()
            self._in_main.enter_context(main_of(call.fn))
        task = functools.partial(self._call, order, given)
        return perform(task, self._clock, self._capture, "", time.process_time)

    def _call(self, order: Order, given: Given | None) -> Any:
        enter(order, self._batch.worker)
        return self._runner.perform(order, given)

    def finish(self, order: Order, outcome: CallOutcome) -> tuple[End, bool]:
        value, error, has_value = outcome.value, outcome.error, False
        payload: Any = None
        if error is None:
            try:
                if type(value) is Unstored:
                    kind, payload, has_value = UNSTORED, value.size, True
                elif isinstance(value, Workflow):  # the worker must see what it is
                    kind, payload = VALUE, Pickled(pack(value, "the result"))
                else:
                    value = value.value if type(value) is Kept else value
                    kind, payload = VALUE, ship(value, "the result", functools.partial(self._path, order))
                    self._batch.values[order.attempt], has_value = payload, True
            except AgentflowError as unfit:
                error = unfit
        if error is not None:
            kind, payload = (RETURNED, None) if type(error) is GivenBack else (RAISED, pack_exception(error))
        end = order.attempt, kind, payload, outcome.started, outcome.finished, outcome.cpu_s, outcome.stdout
        return end, has_value

    def _path(self, order: Order) -> str:
        if not self._batch.prefix:
            raise OSError("the cluster has no temporary folder")
        return f"{self._batch.prefix}.{order.attempt}"


class _ShippedValues:
    """The part of a store that `CallRunner.perform` reads: a batch's calls, its inputs, and its results so far."""

    def __init__(self, table: CallTable, values: dict[AttemptId, Shipped]) -> None:
        self._table = table
        self._values: dict[Any, Shipped] = values

    def __contains__(self, key: Key) -> bool:
        return key[1] in self._values

    def get(self, key: Key) -> CallTable:
        assert key[0] == "payload", "values are read by `kept` and `take`"
        return self._table

    def kept(self, key: Key) -> Kept:
        return self._read(key, may_cache=True)

    def take(self, key: Key) -> Kept:
        return self._read(key, may_cache=False)

    def _read(self, key: Key, *, may_cache: bool) -> Kept:
        if key[1] not in self._values:
            raise lost(key)
        shipped = self._values[key[1]]
        if not isinstance(shipped, InFile):
            return Kept(unpack(shipped.data) if isinstance(shipped, Pickled) else shipped)
        cache = _cache()
        known = cache.get(shipped.path)
        if type(known) is Kept:
            return known
        try:
            value, _, pages = read_value(shipped.path, checked=False)
        except (FileNotFoundError, Damaged):
            del self._values[key[1]]
            raise lost(key, f"is gone from {shipped.path}") from None
        # Most values have one reader here, which gets what was just read. The second reader pays for the cache.
        if known is None or not may_cache:
            if may_cache:
                cache.add(shipped.path, _SEEN, _SEEN_BYTES)
            return Kept(value)
        kept = keep(value, shipped.size)
        del pages  # held until here: `keep` finds in them what need not be copied
        kept.is_large = False  # a private map costs little, so every reader may write
        cache.add(shipped.path, kept, shipped.size)
        return kept


_SEEN: Final = object()
_SEEN_BYTES: Final = CACHED_BYTES // 256
"""In the cache for a file that was read once; at this size, at most 256 of them are remembered."""


@functools.cache
def _cache() -> Remembered[str, object]:
    """Return this process's cache of calls and values, by the paths of their files."""
    cache: Remembered[str, object] = Remembered(CACHED_BYTES)
    on_idle(lambda: cache.forget_where(lambda path, size: True))
    return cache


def forget_shipped() -> None:
    """Drop the calls and values that this process has cached: their modules will be imported again."""
    _cache().forget_where(lambda *_: True)


def read_part(shipped: Shipped) -> _Part:
    """Unpack what `Shipper._part` made."""
    if isinstance(shipped, Pickled):
        with reading_calls() as classes:
            return _part(*unpack(shipped.data), classes=classes)
    assert isinstance(shipped, InFile), "calls are no plain value"
    known = _cache().get(shipped.path)
    if isinstance(known, _Part):
        return known
    with reading_calls() as classes:
        columns, _, pages = read_value(shipped.path, checked=False)
    part = _part(*columns, classes=classes)
    del pages  # held until here: `keep_again` finds in them what need not be copied
    _cache().add(shipped.path, part, shipped.size)
    return part


def _part(
    positions: list[int], rows: list[Any], names: dict[str, int], changeable: list[int], *, classes: Classes
) -> _Part:
    """Make calls of their rows."""
    calls = [None if row is None else Call(*row) for row in rows]
    lent = keep_again(calls, changeable, is_writable=True)
    return _Part(
        dict(zip(positions, calls, strict=True)),
        {positions[at]: notes for at, notes in lent.items()},
        names,
        classes,
    )


def _table_of(orders: list[Order], parts: list[_Part]) -> CallTable:
    """Put parts together; the table has only the calls of these orders."""
    if len(parts) == 1:
        calls, lent, position, _ = parts[0]
        return CallTable(cast("list[Call | None]", calls), position, {}, {}, lent)
    calls, lent = {}, {}
    for at in {order.call for order in orders}:
        part = next(each for each in parts if at in each.calls)
        calls[at] = part.calls[at]
        if at in part.lent:
            lent[at] = part.lent[at]
    return CallTable(
        cast("list[Call | None]", calls), ChainMap(*[each.position for each in parts]), {}, {}, lent
    )
