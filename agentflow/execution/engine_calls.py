"""Packs attempts for Dask or Ray, so that large values stay there. `engine_job` is the other end.

A result that is on the engine is passed by reference. Any other large input or argument is sent once, and stays
there for as long as this process holds it.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from agentflow.core.control.commands import TaskKind, TaskWarning
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors import ObjectLost
from agentflow.execution.cache.values import CachedValue, loaded
from agentflow.execution.call_runner import CallRunner
from agentflow.execution.compile import ITEMS_SUFFIX, CallTable
from agentflow.execution.engine_job import (
    LARGE_BYTES,
    EngineJob,
    LeftOnEngine,
    Message,
    parcel_of,
    read_argument,
    read_input,
    read_item,
    read_report,
    with_value,
)
from agentflow.execution.live_output import LiveOutput, OutputBoard
from agentflow.execution.run_code import CodeRecorder
from agentflow.execution.work import Work
from agentflow.executors.adapters.base import Adapter, Job, Returned
from agentflow.executors.adapters.dispatcher import EngineCall
from agentflow.executors.log_records import process_id, settings
from agentflow.executors.pickling import dumps
from agentflow.executors.remote import SentOutcome
from agentflow.ids import AttemptId
from agentflow.objects.base import Reference
from agentflow.objects.engine_values import EngineParts, EngineValue, Part
from agentflow.objects.lending import StoredValue
from agentflow.objects.parcels import Parcel
from agentflow.objects.sizes import size_bytes

__all__ = ["SentAttempt"]

INLINE_CODE_BYTES: Final = 1 << 14
"""Up to this compressed size, the user's modules travel with each call. As an input they would affect its placement."""

QUIET_BYTES: Final = 1 << 29
"""So much of an engine's intermediate results may pass through this process before it warns."""

_SEARCH_DEPTH: Final = 4
_SEARCH_WIDTH: Final = 32
"""Large arguments are looked for this deep inside lists, tuples and dicts of at most this length."""

_recorder: Final = CodeRecorder(limit_bytes=1 << 23)

_sent: Final[weakref.WeakValueDictionary[tuple[object, bytes], EngineValue]] = weakref.WeakValueDictionary()
"""What was sent, by engine and digest. In a loop of submissions each run has its own copy of an argument.

Threads share this and `_fetched` without a lock. A lost update costs one more transfer, or delays a warning.
"""

_fetched: Final[weakref.WeakKeyDictionary[Adapter, int]] = weakref.WeakKeyDictionary()
"""The bytes of intermediate results that have left each engine only to be written to files."""


class _RunParts:
    """What the calls of one run share on an engine: the user's modules, and large arguments by `id`.

    The threads that pack calls share it without a lock; at worst, two of them send the same value.
    """

    def __init__(self) -> None:
        self.code = _recorder.pack()
        self.arguments: dict[int, tuple[object, EngineValue]] = {}


class SentAttempt(EngineCall):
    """The worker's side of an attempt on an engine.

    The runner prepares and finishes it on one thread at a time. Its messages may arrive on another.

    Parameters
    ----------
    work : Work
        The attempt.
    adapter : Adapter
        The engine.
    calls : CallRunner
        Looks up its call and its inputs.
    board : OutputBoard
        Receives its output while it runs on another machine.
    """

    def __init__(self, work: Work, adapter: Adapter, calls: CallRunner, board: OutputBoard) -> None:
        self._order = work.orders[0]
        self._context = work.sent_context()
        self._stopwatch = work.stopwatch
        self._adapter = adapter
        self._calls = calls
        self._board = board
        self._inputs: list[EngineValue] = []
        self._left_bytes = 0

    def prepare(self, capture: int) -> Job:  # noqa: D102
        order, calls, table = self._order, self._calls, self._calls.table(self._order)
        packer = _Packer(self._adapter, calls, table)
        attempt = calls.attempt_of(order, self._context, refer=packer.refer)
        given = table.calls[order.call]
        assert given is not None, "only the user's functions are sent to executors"
        job = EngineJob(
            packer.pack(attempt, (given.fn, given.args, given.kwargs)),
            packer.code(),
            [each.token for each in packer.inputs],
            process_id(),
            dumps(settings()),
            capture,
            leaves_value=calls.objects.holds_engine_values,
            is_copied=self._adapter.copies_values,
        )
        self.has_begun, self._inputs = False, list(packer.inputs)
        # The engine would recompute a lost value without the task's locks, and beyond its rate limit.
        may_repeat = not (order.locks or order.reach_secs)
        return Job(name_of(given.fn), job, packer.references, self._receive, may_repeat)

    def _receive(self, data: bytes) -> None:
        self.has_begun = True
        message = msgspec.msgpack.decode(data, type=Message)
        if isinstance(message, LiveOutput):
            self._board.put(message)
        elif message is not None and self._stopwatch is not None:
            self._stopwatch.mark(message)

    def lose(self, positions: tuple[int, ...]) -> None:  # noqa: D102
        for at in positions:
            self._inputs[at].lose()

    def finish(self, returned: Returned) -> SentOutcome:  # noqa: D102
        outcome, logged, pid = read_report(returned.report)
        self._inputs = []
        outcome.value = with_value(outcome.value, functools.partial(self._result, returned.reference))
        if not self._calls.objects.holds_engine_values:
            outcome.warnings += self._count_fetched(len(returned.report), "objects=")
        elif self._left_bytes and self._calls.table(self._order).cache is not None:
            outcome.warnings += self._count_fetched(self._left_bytes, "cache=")
        return SentOutcome(outcome, logged, pid)

    def _count_fetched(self, size: int, store: str) -> tuple[TaskWarning, ...]:
        """Count a result that this process writes to a store. Return a warning as the total passes `QUIET_BYTES`."""
        if size < LARGE_BYTES or self._is_final():  # the program would read that anyway
            return ()
        before, name = _fetched.get(self._adapter, 0), self._adapter.name
        _fetched[self._adapter] = before + size
        if not before <= QUIET_BYTES < before + size:
            return ()
        text = (
            f"over {QUIET_BYTES >> 20} MiB of intermediate results have passed from {name} through this program, "
            f"because it writes the files of {store}. To leave them on {name}, run this job on "
            f"af.Cluster(executor=...) without {store}"
        )
        return (TaskWarning(text, (("builtins", "UserWarning"),), "agentflow", 0, __name__),)

    def _is_final(self) -> bool:
        table, at = self._calls.table(self._order), self._order.call
        if self._order.kind is not TaskKind.CALL:  # the readers of an item are those of its map
            at = table.position[table.name_at(at).removesuffix(ITEMS_SUFFIX)]
        return not table.count_readers(at)

    def _result(self, reference: Any, value: Any) -> Any:
        if type(value) is not LeftOnEngine:
            return value
        table, self._left_bytes = self._calls.table(self._order), value.size
        return EngineValue(
            self._adapter,
            reference,
            value.size,
            length=value.length,
            # The cache's keys depend on this very value, and a second call may return another.
            token=b"" if table.cache is None else value.token,
            is_final=self._is_final(),
        )


class _Packer:
    """Pickles one attempt, and collects the values on the engine that it refers to in `inputs`, with their positions.

    It belongs to the thread that prepares the attempt.
    """

    def __init__(self, adapter: Adapter, calls: CallRunner, table: CallTable) -> None:
        self.inputs: dict[EngineValue, int] = {}
        self.references: list[Any] = []
        self._adapter = adapter
        self._objects = calls.objects
        self._calls = calls
        self._table = table
        self._run: _RunParts = table.shipped.get(adapter.engine) or _RunParts()
        table.shipped[adapter.engine] = self._run
        self._replacements: dict[int, Reference] = {}
        """By the `id` of an argument, so that one that is passed twice arrives as one object."""

    # --- Results of other tasks -------------------------------------------------------------------------------

    def refer(self, task: int, attempt: AttemptId, item: int | None) -> Reference | None:
        """Implement `call_runner.Refer`."""
        key, table = ("value", attempt), self._table
        held = self._objects.on_engine(key)
        if item is not None:
            if isinstance(held, EngineParts):
                return self._part(held.parts[item])
            if held is None or held.engine != self._adapter.engine:
                return None
            return Reference(read_item, self._position(held), item)
        if reference := self._calls.stored_reference(table, task, attempt, item):
            return reference
        if held is None and (held := self._send_result(attempt)) is None:
            return None
        return self._part(held)

    def _part(self, part: Part) -> Reference:
        if isinstance(part, EngineParts):
            return Reference(part.join, [self._part(each) for each in part.parts])
        if isinstance(part, StoredValue):
            return Reference(loaded, part.value, 0)
        if part.engine != self._adapter.engine:
            return Reference(loaded, part.kept().value, 0)
        return Reference(read_input, self._position(part))

    def _position(self, value: EngineValue) -> int:
        if value not in self.inputs:
            if (reference := value.reference) is None:
                raise ObjectLost(f"the value was lost on {self._adapter.name}", key="value")
            self.inputs[value] = len(self.references)
            self.references.append(reference)
        return self.inputs[value]

    def _send_result(self, attempt: AttemptId) -> EngineValue | None:
        """Send a result that this process holds, unless it is small."""
        key, engine = ("value", attempt), self._adapter.engine
        sent: EngineValue | None = self._objects.derived(key).get(engine)
        if sent is None or sent.is_lost:
            value = self._objects.kept(key).value
            if (value.size if type(value) is CachedValue else size_bytes(value)) < LARGE_BYTES:
                return None
            sent = self._objects.derived(key)[engine] = self._send(
                parcel_of(loaded(value, attempt), "an input")
            )
        return sent

    def _send(self, parcel: Parcel) -> EngineValue:
        adapter = self._adapter
        sent = _sent.get(key := (adapter.engine, parcel.digest()))
        if sent is None or sent.is_lost:
            reference = adapter.put(parcel, parcel.size)
            sent = _sent[key] = EngineValue(adapter, reference, parcel.size)
        return sent

    # --- The function and its arguments -----------------------------------------------------------------------

    def pack(self, attempt: Any, given: object) -> Parcel:
        """Pickle an attempt. `given` has the parts of its call that the run holds, which other calls may share."""
        call = attempt.call
        if not self._run.arguments and (whole := parcel_of(attempt, "the call")).size < LARGE_BYTES:
            return whole
        replace = functools.partial(self._argument, set(map(id, _walk(given))))
        fn, args, kwargs = _replaced((call.func, call.args, call.keywords), replace)
        return parcel_of(
            msgspec.structs.replace(attempt, call=Reference(_bind, fn, args, kwargs)), "the call"
        )

    def code(self) -> bytes | int:
        """Return the user's modules, or their position among the inputs."""
        code = self._run.code
        sent = self._send_argument(code, INLINE_CODE_BYTES, is_held=True)
        return code if sent is None else self._position(sent)

    def _argument(self, held: set[int], value: Any) -> Any:
        if id(value) not in self._replacements:
            if (sent := self._send_argument(value, LARGE_BYTES, is_held=id(value) in held)) is None:
                return value
            self._replacements[id(value)] = Reference(read_argument, self._position(sent))
        return self._replacements[id(value)]

    def _send_argument(self, value: Any, least_bytes: int, *, is_held: bool) -> EngineValue | None:
        _, sent = self._run.arguments.get(id(value), (None, None))
        if sent is None or sent.is_lost:
            if (parcel := parcel_of(value, "the call")).size < least_bytes:
                return None
            sent = self._send(parcel)
            if is_held:
                self._run.arguments[id(value)] = value, sent
        return sent


def _bind(fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> functools.partial[Any]:
    return functools.partial(fn, *args, **kwargs)


def _children(value: Any, depth: int) -> list[Any] | None:
    """Return the items of a container that is searched for large arguments, or None for any other value."""
    if (
        depth >= _SEARCH_DEPTH
        or type(value) not in (tuple, list, dict)
        or (depth > 1 and len(value) > _SEARCH_WIDTH)
    ):
        return None
    return list(value.values() if type(value) is dict else value)


def _walk(value: Any, depth: int = 0) -> Iterator[Any]:
    yield value
    if type(value) is functools.partial:  # an attempt's call takes over its parts
        yield from _walk((value.func, value.args, value.keywords))
    for each in _children(value, depth) or ():
        yield from _walk(each, depth + 1)


def _replaced(value: Any, replace: Callable[[Any], Any], depth: int = 0) -> Any:
    if (old := _children(value, depth)) is None:
        return replace(value)
    new = [_replaced(each, replace, depth + 1) for each in old]
    if all(one is other for one, other in zip(old, new, strict=True)):
        return value
    return dict(zip(value, new, strict=True)) if type(value) is dict else type(value)(new)
