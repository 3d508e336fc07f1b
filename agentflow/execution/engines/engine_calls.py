"""Packs calls and their inputs for Dask or Ray, so that large values stay there. `engine_job` is the other end.

A result that is on the engine is passed by reference. Any other large input or argument is sent once, and stays
there for as long as this process holds it.
"""

from __future__ import annotations

import dataclasses
import functools
import math
import weakref
from collections.abc import Sequence
from itertools import islice
from operator import attrgetter
from typing import Any, Final

from agentflow.core.control.commands import TaskKind
from agentflow.core.nodes.joint_orders import rows_in
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Call
from agentflow.errors import AgentflowError, ObjectLost, Unpicklable
from agentflow.execution.engines.engine_job import LARGE_BYTES, read_input, read_item
from agentflow.execution.engines.pickle_pieces import Piece, Pieces, Places, parcel_of
from agentflow.execution.processes.run_code import CodeRecorder
from agentflow.execution.processes.sent_calls import errors_for, pack_calls, taken_by
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.future_arguments import FutureArgument, pickled_by_name
from agentflow.execution.submission.stored_flow import SentHandles
from agentflow.execution.submission.table_futures import checked_futures, count_sharing
from agentflow.execution.worker.attempt import BatchContext
from agentflow.execution.worker.cached_results import is_cached, loaded
from agentflow.execution.worker.call_arguments import InputsLost, inputs_lost
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.executors.adapter import Adapter, InputLost
from agentflow.executors.timeouts import Alarms
from agentflow.ids import AttemptId
from agentflow.objects.base import Reference
from agentflow.objects.engine_values import EngineParts, EngineValue, Part
from agentflow.objects.lending import StoredValue
from agentflow.objects.parcels import Parcel

INLINE_CODE_BYTES: Final = 1 << 14
"""Up to this compressed size, the user's modules travel with each job. As an input they would affect its placement."""

JOINED_BYTES: Final = 1 << 22
"""The most data that the later orders of a job add to that of its first. The engine moves all of it to one worker."""

HELD_SECS: Final = 1.0
"""How long the pieces of large arguments outlast the last job of their run. A later job pickles them again."""

_SEARCH_DEPTH: Final = 2
_SEARCH_WIDTH: Final = 32
"""Large arguments are looked for this deep inside lists, tuples and dicts of at most this length."""

_ALWAYS_SMALL: Final = frozenset({type(None), bool, int, float})

_holding: Final = Alarms()

_recorder: Final = CodeRecorder(limit_bytes=1 << 23)

_sent: Final[weakref.WeakValueDictionary[tuple[object, bytes], EngineValue]] = weakref.WeakValueDictionary()
"""What was sent, by engine and digest. In a loop of submissions each run has its own copy of an argument.

Threads share it without a lock. A lost update costs one more transfer.
"""


@dataclasses.dataclass
class _Argument:
    """A large part of a run's calls, the size of its own pickle, and the pieces that were sent for it.

    Of those it keeps the last one that borrows objects, under True, and the one that does not.
    """

    value: Any
    size: int
    sent: dict[bool, tuple[Piece, EngineValue]] = dataclasses.field(default_factory=dict)


class Arguments(dict[int, _Argument]):
    """The large parts of a run's calls, by `id`.

    Only its jobs hold this, since the pieces keep alive what a function reads, also a global that the program has deleted.
    """

    def hold_briefly(self) -> None:
        """Keep it for a job that may follow."""
        if self:
            _holding.set(lambda: self, HELD_SECS)


class _RunParts:
    """What the calls of one run share on an engine: the user's modules, and large arguments.

    The threads that pack calls share it without a lock; at worst, two of them send the same value.
    """

    def __init__(self) -> None:
        self.code = _recorder.pack()
        self.sent_code: EngineValue | None = None
        self.sent_arguments: dict[tuple[int, bool], EngineValue] = {}
        """Keeps the pieces on the engine, where `_sent` finds them even after their `Arguments` are gone."""
        self._arguments = weakref.ref(Arguments())

    def arguments(self) -> Arguments:
        if (found := self._arguments()) is None:
            self._arguments = weakref.ref(found := Arguments())
        return found


class _Load:
    """The data that the engine moves to the worker of one job. It belongs to the job's `Packer`."""

    def __init__(self, adapter: Adapter) -> None:
        self.inputs: dict[EngineValue, int] = {}
        """The values on the engine that the job refers to, with their positions in `references`."""
        self.references: list[Any] = []
        self.size_bytes = 0
        self.limit_bytes = math.inf
        self._adapter = adapter

    def position(self, value: EngineValue) -> int:
        """Make a value an input of the job, and return its position."""
        if value not in self.inputs:
            if (reference := value.reference) is None:
                raise ObjectLost(f"the value was lost on {self._adapter.name}", key="value")
            self.inputs[value] = len(self.references)
            self.references.append(reference)
            self.size_bytes += value.size
        return self.inputs[value]

    def position_of_sent(self, sent: EngineValue) -> int:
        """Like `position`, for a part of the call. If its worker has just died, the job has to be prepared again."""
        try:
            return self.position(sent)
        except ObjectLost:
            raise InputLost from None

    def send(self, parcel: Parcel) -> EngineValue:
        """Put a parcel on the engine, unless it is there."""
        adapter = self._adapter
        sent = _sent.get(key := (adapter.engine, parcel.digest()))
        if sent is None or sent.is_lost:
            reference = adapter.put(parcel, parcel.size)
            sent = _sent[key] = EngineValue(adapter, reference, parcel.size)
        return sent


class Packer:
    """Pickles the calls and inputs of one job. It belongs to the thread that prepares the job.

    Attributes
    ----------
    count : int
        The number of orders that it has taken.
    values : dict
        As in `EngineJob`.
    load : _Load
        What the job takes from the engine.
    futures : list of FutureArgument
        The futures among the arguments whose values the engine has.
    arguments : Arguments
        Those of the run, which the job should hold until it ends.
    reads_cache : bool
        Whether the job has to read the run's cache, which it does only if it `may_read_cache`.
    """

    def __init__(
        self, adapter: Adapter, calls: CallRunner, table: CallTable, *, may_read_cache: bool
    ) -> None:
        self.count = 0
        self.values: dict[AttemptId | tuple[AttemptId, int], Parcel] = {}
        self.load = _Load(adapter)
        self.futures: list[FutureArgument] = []
        self.reads_cache = False
        self._adapter = adapter
        self._objects = calls.objects
        self._calls = calls
        self._table = table
        self._may_read_cache = may_read_cache
        self._run: _RunParts = table.shipped.get(adapter.engine) or _RunParts()
        table.shipped[adapter.engine] = self._run
        self.arguments = self._run.arguments()
        self._handles = SentHandles()
        self._sent_calls: dict[int, Call | None] = {}
        self._large = _LargeArguments(self.load, self._run, self.arguments)
        self._sources: dict[AttemptId, Any] = {}
        """The lists in this process from which orders take items."""

    def add(self, orders: Sequence[Order]) -> None:
        """Take orders for as long as they belong in one job. Raise the error of the first, if it cannot be sent."""
        rows = rows_in(orders[:1])
        futures = list(
            dict.fromkeys(future for row in rows for future in checked_futures(self._table, row.call))
        )
        self.futures = [each for each in futures if self._adapter.has_future(each.future)]
        # Another future would delay the job, draw its data to the job's worker, or fail with it.
        with pickled_by_name(self.futures):
            self._add_fitting(orders[: 1 + count_sharing(self._table, futures, orders[1:])])

    def _add_fitting(self, orders: Sequence[Order]) -> None:
        made_here = {order.attempt for order in orders}
        for row in rows_in(orders[:1]):
            self._add(row, made_here)
        self.count, self.load.limit_bytes = 1, self.load.size_bytes + JOINED_BYTES
        for order in islice(orders, 1, None):
            sizes = [
                len(each) for each in (self.values, self.load.inputs, self._sent_calls, self._large.placed)
            ]
            try:
                self._add(order, made_here)
                fits = self.load.size_bytes <= self.load.limit_bytes
            except (AgentflowError, InputsLost):  # it reports that as the first order of another job
                fits = False
            if not fits:
                self._drop_after(sizes)
                return
            self.count += 1

    def _drop_after(self, sizes: list[int]) -> None:
        *sizes, pieces = sizes
        self._large.truncate(pieces)
        tables: list[dict[Any, Any]] = [self.values, self.load.inputs, self._sent_calls]
        for table, size in zip(tables, sizes, strict=True):
            while len(table) > size:
                table.popitem()
        del self.load.references[len(self.load.inputs) :]

    def _add(self, order: Order, made_here: set[AttemptId]) -> None:
        if order.call not in self._sent_calls:
            self._add_call(order.call)
        for at, (task, attempt) in enumerate(taken_by(order, self._table) if order.inputs else ()):
            try:
                if at == 0 and order.kind is TaskKind.ITEM:
                    self.values[attempt, order.item] = self._item(attempt, order.item)
                elif attempt not in made_here and attempt not in self.values:
                    self.values[attempt] = self._result(attempt)
            except ObjectLost:
                raise inputs_lost(self._objects, order, task, made_here) from None
        for attempt, raised in errors_for(self._objects, [order]) if order.errors else ():
            if attempt not in self.values:
                parcel = self.values[attempt] = parcel_of(raised, "an input")
                self.load.size_bytes += parcel.size

    def _add_call(self, at: int) -> None:
        given = self._table.calls[at]
        (call,) = self._handles.replace_in([given])
        self._sent_calls[at] = call
        if call is not None and given is not None:
            self._large.add(call, given)

    def pack(self, context: BatchContext) -> list[tuple[Parcel | int, Places]]:
        """Return the `EngineJob.calls` of the orders."""
        positions, calls = list(self._sent_calls), list(self._sent_calls.values())
        rows = pack_calls(self._table, positions, calls, is_reused=self.count > 1)
        with pickled_by_name(self.futures):
            return self._large.finish((rows, context, self._table.settings))

    def code(self) -> bytes | int:
        """Return the user's modules, or their position among the inputs."""
        run = self._run
        if len(run.code) < INLINE_CODE_BYTES:
            return run.code
        if (sent := run.sent_code) is None or sent.is_lost:
            sent = run.sent_code = self.load.send(parcel_of(run.code, "the call"))
        return self.load.position_of_sent(sent)

    # --- Results of other tasks -------------------------------------------------------------------------------

    def _result(self, attempt: AttemptId) -> Parcel:
        key, engine = ("value", attempt), self._adapter.engine
        if (held := self._objects.on_engine(key)) is not None:
            return self._inline(self._part(held))
        if reference := self._calls.stored_reference(self._table, attempt):
            return self._inline(reference)
        forms = self._objects.derived(key)
        if (sent := forms.get(engine)) is None or sent.is_lost:
            value = self._objects.kept(key).value
            if is_cached(value) and self._is_readable(value):
                self.reads_cache = True
                self.load.size_bytes += value.size
                return self._inline(value)
            if (parcel := parcel_of(loaded(value, attempt), "an input")).size < LARGE_BYTES:
                self.load.size_bytes += parcel.size
                return parcel
            sent = forms[engine] = self.load.send(parcel)
        return self._inline(self._part(sent))

    def _is_readable(self, value: Any) -> bool:
        """Return whether the job can load a `CachedResult` from the cache, and that saves a transfer."""
        keys = self._table.cache
        is_own = keys is not None and all(each.folder == keys.path for each in value.parts or (value,))
        return self._may_read_cache and is_own and value.size >= LARGE_BYTES

    def _item(self, attempt: AttemptId, item: int) -> Parcel:
        held = self._objects.on_engine(("value", attempt))
        if isinstance(held, EngineParts):
            return self._inline(self._part(held.parts[item]))
        if held is not None and held.engine == self._adapter.engine:
            return self._inline(Reference(read_item, self.load.position(held), item))
        if held is not None:
            value = held.item(item)
        else:
            if attempt not in self._sources:
                self._sources[attempt] = self._objects.kept(("value", attempt)).value
            source = self._sources[attempt]
            if is_cached(source) and source.parts and self._is_readable(source.parts[item]):
                self.reads_cache = True
                self.load.size_bytes += source.parts[item].size
                return self._inline(Reference(loaded, source.parts[item], attempt))
            source = self._sources[attempt] = loaded(source, attempt)
            value = source[item]
        if (parcel := parcel_of(value, "an input")).size >= LARGE_BYTES:
            return self._inline(self._part(self.load.send(parcel)))
        self.load.size_bytes += parcel.size
        return parcel

    def _inline(self, value: Any) -> Parcel:
        parcel = parcel_of(value, "an input")
        self.load.size_bytes += parcel.size
        return parcel

    def _part(self, part: Part) -> Reference:
        if isinstance(part, EngineParts):
            return Reference(part.join, [self._part(each) for each in part.parts])
        if isinstance(part, StoredValue):
            return Reference(loaded, part.value, 0)
        if part.engine != self._adapter.engine:
            return Reference(loaded, part.kept().value, 0)
        return Reference(read_input, self.load.position(part))


class _LargeArguments:
    """Sends the large parts of one job's calls as pieces. It belongs to the job's `Packer`, which keeps those calls alive."""

    def __init__(self, load: _Load, run: _RunParts, arguments: Arguments) -> None:
        self.placed: list[tuple[int, Places]] = []
        """For each of the pieces, its position among the inputs and what it borrows."""
        self._load = load
        self._run = run
        self._arguments = arguments
        self._pieces = Pieces()
        self._measured: set[int] = set()
        """The ids of the parts of the calls."""

    def add(self, call: Call, given: Call) -> None:
        """Send the large parts of a call, unless they exceed the job's limit. `given` still has its handles."""
        # Other calls may share the parts that the run holds, but not the copies in which handles were replaced.
        held = set(map(id, _parts_of(given))) if call.has_handles else None
        try:
            large = [each for part in _parts_of(call) if (each := self._measure(part)) is not None]
        except Unpicklable:
            # As a part of the whole call, the culprit has a name that the user knows.
            parcel_of(functools.partial(call.fn, *call.args, **call.kwargs), "the call")
            raise
        # The largest gets what they share, since a piece that borrows is less often of use again.
        for argument in sorted(large, key=attrgetter("size"), reverse=True):
            if not self._pieces.has(argument.value):
                self._add_argument(argument)
            if held is None or id(argument.value) in held:
                self._keep(argument)

    def truncate(self, count: int) -> None:
        """Remove all but the first pieces."""
        del self.placed[count:]
        self._pieces.truncate(count)

    def finish(self, value: Any) -> list[tuple[Parcel | int, Places]]:
        """Return the pieces, and then the pickle of a value that borrows from them."""
        return [*self.placed, self._pieces.finish(value, "the call")]

    def _keep(self, argument: _Argument) -> None:
        self._arguments[key := id(argument.value)] = argument
        for borrows, (_, sent) in argument.sent.copy().items():
            self._run.sent_arguments[key, borrows] = sent

    def _measure(self, value: Any) -> _Argument | None:
        """Return a part of a call if it is large and new to this job. Count the size of a small one."""
        if type(value) in _ALWAYS_SMALL or id(value) in self._measured or self._pieces.has(value):
            return None
        self._measured.add(id(value))
        if (known := self._arguments.get(id(value))) is not None:
            return known
        if (size := parcel_of(value, "the call").size) >= LARGE_BYTES:
            return _Argument(value, size)
        self._load.size_bytes += size
        return None

    def _add_argument(self, argument: _Argument) -> None:
        if self._load.size_bytes + argument.size > self._load.limit_bytes:
            # Its order is left for another job.
            self._load.size_bytes += argument.size
            return
        pieces = self._pieces
        for piece, sent in list(argument.sent.values()):
            if pieces.admits(piece) and not sent.is_lost:
                break
        else:
            piece, parcel = pieces.make(argument.value, "the call")
            if parcel.size < LARGE_BYTES:  # other pieces have the rest
                self._load.size_bytes += parcel.size
                return
            sent = self._load.send(parcel)
            argument.sent[bool(piece.borrowed)] = piece, sent
        self.placed.append((self._load.position_of_sent(sent), pieces.add(piece)))


def _parts_of(call: Call) -> list[Any]:
    """Return the function and the arguments of a call, with short containers replaced by their items."""
    parts = [call.fn]
    for each in (*call.args, *call.kwargs.values()):
        parts += _items_of(each, _SEARCH_DEPTH)
    return parts


def _items_of(value: Any, depth: int) -> list[Any]:
    if not depth or type(value) not in (tuple, list, dict) or len(value) > _SEARCH_WIDTH:
        return [value]
    items = value.values() if type(value) is dict else value
    return [each for item in items for each in _items_of(item, depth - 1)]
