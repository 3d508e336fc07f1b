"""Gives a task's function its arguments.

A run's `CallTable` has each call as it was submitted, with handles in place of other tasks' results. Those results are
the task's *inputs*. To *resolve* a call is to replace the handles by the inputs, and to copy whatever is mutable, so that
the function cannot change what other tasks receive. To *bind* it is to make a `functools.partial` of the outcome.

If inputs are missing from the store, the attempt fails with `InputsLost`, so that they can be recomputed. A lost value is
never replaced by a placeholder.

`CallRunner` calls this on the thread that makes or sends the call. An `index` counts the orders of a batch, and a
`position` the tasks of a workflow.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeAlias, cast

import msgspec

from agentflow.core.control.commands import TaskKind
from agentflow.core.nodes.joint_orders import rows_in
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import calls_of
from agentflow.core.scheduling import Call, MapHandle, TaskHandle, substitute
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.task_ids import item_id
from agentflow.errors import ObjectLost
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.joint_calls import JointCall
from agentflow.execution.submission.lazy_arguments import copy_call
from agentflow.execution.task_context.call_streams import DrawShare, with_streams
from agentflow.execution.telemetry.losses import SLOW_COPY_SECS, Losses
from agentflow.execution.worker.attempt import BatchContext, Bind, LostTime
from agentflow.execution.worker.cached_results import Loader, is_cached, is_evicted
from agentflow.execution.worker.shared_inputs import shares_in_input
from agentflow.execution.worker.stand_ins import MakeMissing, StandIns
from agentflow.executors.base import THREAD_TIME
from agentflow.ids import AttemptId, TaskId
from agentflow.objects.base import Key, ObjectStore, Reference
from agentflow.objects.bulk_copies import CopyLayout
from agentflow.objects.copying import NEVER_COPIED, CopyContext
from agentflow.objects.lending import Loan, StoredValue
from agentflow.serialization.sent_classes import reading_inputs

CALL = TaskKind.CALL
ITEM = TaskKind.ITEM
"""Aliases for the hot path: looking up an enum member costs more than calling an empty function."""

Refer: TypeAlias = Callable[[AttemptId], Reference | None]
"""Returns a reference by which another process reads a result, or None."""

HeldInputs: TypeAlias = dict[AttemptId, StoredValue]
"""Inputs that a task receives directly from its batch, keyed by the attempts that produced them."""


class InputsLost(Exception):
    """Inputs of an attempt are missing from the store.

    `tasks` holds the positions in the run of the tasks that produced them.
    """

    def __init__(self, tasks: tuple[int, ...]) -> None:
        super().__init__(tasks)
        self.tasks = tasks


def inputs_lost(
    objects: ObjectStore, order: Order, task: int, given: Collection[AttemptId] = ()
) -> InputsLost:
    """Return an error that lists all missing inputs of an order. `task` is the one that was noticed first."""
    lost = []
    for position, attempt in order.inputs:
        if attempt in given:
            continue
        if ("value", attempt) not in objects or is_evicted(objects, attempt):
            lost.append(position)
    return InputsLost(tuple(order.base + position for position in lost or [task]))


class ArgumentBinder:
    """Resolves and binds calls with the results in a store. It has no state of its own, so all threads share it."""

    def __init__(self, objects: ObjectStore, loader: Loader, make_missing: MakeMissing) -> None:
        self.objects = objects
        self.loader = loader
        self._make_missing = make_missing

    def read(self, table: CallTable, key: Key) -> StoredValue:
        """Return an object of the store, with the classes that the calls of a table have."""
        if not table.classes:
            return self.objects.kept(key)
        with reading_inputs(table.classes):
            return self.objects.kept(key)

    def stand_ins(self, order: Order, table: CallTable) -> StandIns:
        """Return what an order gets for its dependencies without a result."""
        return StandIns(order, functools.partial(self.read, table), self._make_missing)

    def for_batch(self, orders: Sequence[Order], table: CallTable, context: BatchContext) -> Bind:
        """Return the function that binds each call of a batch, just before it is made."""
        calls = table.calls
        with_mutable_arguments = table.lent
        positions = calls_of(orders)
        draws = table.settings.shared_draws
        needs_streams = draws is not None and draws.are_in_arguments
        all_need_resolving = (
            bool(table.with_futures or table.snapshot_secs) or orders[0].is_joint or needs_streams
        )
        none_needs_resolving = not (all_need_resolving or with_mutable_arguments or orders[0].inputs)
        if none_needs_resolving and type(calls) is CallColumns and type(positions) is range:
            return _column_binder(calls[positions.start : positions.stop])

        def bind(index: int, given: HeldInputs | None) -> functools.partial[Any] | None:
            position = positions[index]
            call = calls[position]
            if call is None:
                return None
            if all_need_resolving or call.has_handles or position in with_mutable_arguments:
                return self._bind_copies(orders[index], table, call, given, context)
            return functools.partial(call.fn, *call.args, **call.kwargs)

        return bind

    def _bind_copies(
        self, order: Order, table: CallTable, call: Call, given: HeldInputs | None, context: BatchContext
    ) -> functools.partial[Any]:
        """Return a call with private copies of its arguments, and report it if making those was slow."""
        before = THREAD_TIME()
        fn, args, kwargs = self.resolve(order, table, call, given=given)
        if given:
            given.clear()  # a task may return its input, which is stored without a copy only if it has no other references
        copy_secs = table.snapshot_secs + THREAD_TIME() - before
        if copy_secs >= SLOW_COPY_SECS and context.report_loss is not None:
            context.report_loss(LostTime(order.attempt, Losses(copy_secs=copy_secs)))
        return functools.partial(fn, *args, **kwargs)

    def resolve(
        self,
        order: Order,
        table: CallTable,
        call: Call,
        refer: Refer | None = None,
        *,
        copies: bool = True,
        given: HeldInputs | None = None,
    ) -> tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]:
        """Return an order's function and arguments, with handles replaced by results.

        With `copies`, they are private copies. Otherwise the caller may only read or pickle them.
        """
        shares: dict[bytes, DrawShare] = {}
        if order.is_joint:
            fn, args, kwargs = self._resolve_joint(order, table, refer, shares, copies=copies)
        else:
            fn, args, kwargs = self._resolve_single(order, table, call, refer, given, shares, copies=copies)
        draws = table.settings.shared_draws
        if draws is not None and draws.are_in_arguments:
            fn = with_streams(
                fn, order, {**draws.shares, **shares} if shares else draws.shares, draws.originals
            )
        elif shares:
            fn = with_streams(fn, order, shares, {})
        return fn, args, kwargs

    def _resolve_single(
        self,
        order: Order,
        table: CallTable,
        call: Call,
        refer: Refer | None,
        given: HeldInputs | None,
        shares: dict[bytes, DrawShare],
        *,
        copies: bool,
    ) -> tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]:
        """Do `resolve` for one task, apart from the streams. Add the shared generators of its inputs to `shares`."""
        if table.with_futures:
            call = _with_futures_checked(table, order, call, has_values=copies)
        copy_hints = table.lent.get(order.call)  # None if all that was submitted is immutable
        if not call.has_handles:
            if copy_hints is None or not copies:
                return call.fn, call.args, call.kwargs
            return copy_call(CopyContext((copy_hints,)), call.fn, call.args, call.kwargs)
        loan = Loan((copy_hints,))
        inputs = _Inputs(self, order, table, loan, given, refer, shares)
        if order.kind is CALL:
            args = tuple(map(inputs.fill, call.args))
        else:
            args = (inputs.item_of(order, call), *map(inputs.fill, call.args[1:]))
        kwargs = {name: inputs.fill(value) for name, value in call.kwargs.items()} if call.kwargs else {}
        is_all_immutable = copy_hints is None and not loan.known
        if not copies or is_all_immutable:
            return call.fn, args, kwargs
        if copy_hints is None:
            loan.own(call.fn)  # the function needs no copy
        return copy_call(loan, call.fn, args, kwargs)

    def _resolve_joint(
        self,
        order: Order,
        table: CallTable,
        refer: Refer | None,
        shares: dict[bytes, DrawShare],
        *,
        copies: bool,
    ) -> tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]:
        """Do the same for a task with `batch_size=`. The first argument is the list of its rows' items."""
        rows = rows_in([order])
        calls = cast("list[Call]", [table.calls[row.call] for row in rows])
        if table.with_futures:
            calls = [
                _with_futures_checked(table, row, call, has_values=copies)
                for row, call in zip(rows, calls, strict=True)
            ]
        copy_hints = {id(hints): hints for row in rows if (hints := table.lent.get(row.call)) is not None}
        loan = Loan(tuple(copy_hints.values()))
        inputs = _Inputs(self, order, table, loan, None, refer, shares)
        items = []
        for row, call in zip(rows, calls, strict=True):
            if row.kind is not CALL:
                items.append(inputs.item_of(row, call))
            else:
                items.append(inputs.fill(call.args[0]) if call.has_handles else call.args[0])
        # All rows have the same function and further arguments.
        fn, (_, *constants), kwargs, has_handles, _ = msgspec.structs.astuple(calls[0])
        if has_handles:
            constants = list(map(inputs.fill, constants))
            kwargs = {name: inputs.fill(value) for name, value in kwargs.items()}
        args = (items, *constants)
        if copies and (copy_hints or loan.known):
            if order.call not in table.lent:
                loan.own(fn)  # the function needs no copy
            fn, args, kwargs = copy_call(loan, fn, args, kwargs)
        return JointCall(fn, is_for_one_task=not order.rows), args, kwargs


def _with_futures_checked(table: CallTable, order: Order, call: Call, *, has_values: bool) -> Call:
    """Check the futures of Dask or Ray that the user has passed, and with `has_values` replace them by their values."""
    from agentflow.execution.submission.table_futures import checked_futures, with_values

    return with_values(call) if checked_futures(table, order.call) and has_values else call


@dataclass(eq=False, slots=True)
class _Inputs:
    """Resolves the handles in one attempt's arguments, reading each result once. The attempt's thread owns it.

    Parameters
    ----------
    binder : ArgumentBinder
        Has the store.
    order, table
        The attempt's order, and the calls of its run.
    loan : Loan
        Copies the results afterwards.
    given : dict, optional
        Results that the batch holds instead of the store.
    refer : callable, optional
        Returns references to use in place of results.
    shares : dict
        Receives the random generators in the results that other calls get too.
    """

    binder: ArgumentBinder
    order: Order
    table: CallTable
    loan: Loan
    given: HeldInputs | None
    refer: Refer | None
    shares: dict[bytes, DrawShare]
    _made_by: dict[int, AttemptId] = field(init=False)
    """The attempt that has produced each input, by the position of its task."""
    _found: dict[AttemptId, Any] = field(default_factory=dict)
    """The inputs that have been read, by those attempts."""
    _stand_ins: StandIns | None = None

    def __post_init__(self) -> None:
        self._made_by = dict(self.order.inputs)

    def fill(self, argument: Any) -> Any:
        """Return an argument with its handles replaced."""
        if type(argument) is TaskHandle:
            return self.lookup(argument)
        if type(argument) in NEVER_COPIED or isinstance(self.loan.hint_for(argument), CopyLayout):
            return argument  # plain data holds no handles, and may be long
        return substitute(argument, self.lookup)

    def item_of(self, order: Order, call: Call) -> Any:
        """Return the first argument of a dynamic map's task, from its first input: one item of that, or all of it."""
        if order.missing_item >= 0:
            return self._outcome(item_id(call.args[0].id, order.item), order.missing_item)
        position, attempt = order.inputs[0]
        return self.read(position, attempt, order.item if order.kind is ITEM else None)

    def lookup(self, handle: TaskHandle | MapHandle) -> Any:
        """Return the value that replaces a handle."""
        if type(handle) is MapHandle and handle.static:
            return [self.lookup(item) for item in handle]
        return self._outcome(handle.id, self.table.position[handle.id])

    def _outcome(self, name: TaskId, position: int) -> Any:
        """Return the result of a dependency, or what stands in for it."""
        if (attempt := self._made_by.get(position)) is not None:
            return self.read(position, attempt)
        if self._stand_ins is None:
            self._stand_ins = self.binder.stand_ins(self.order, self.table)
        if items := self._stand_ins.items_of(name, position):
            return [self._outcome(*item) for item in items]
        return self._stand_ins.of(name, position)

    def read(self, task: int, attempt: AttemptId, item: int | None = None) -> Any:
        """Return an attempt's result or one of its items, or a reference to that."""
        try:
            may_refer = item is None and attempt not in self._found
            reference = self.refer(attempt) if self.refer and may_refer else None
            if reference:
                self._found[attempt] = reference
                return reference
            if item is not None:
                on_engine = self.binder.objects.on_engine(("value", attempt))
                if on_engine is not None:
                    return on_engine.item(item)
        except ObjectLost:
            raise inputs_lost(self.binder.objects, self.order, task) from None
        value = self._borrow(task, attempt, is_item=item is not None)
        return value if item is None else value[item]

    def _borrow(self, task: int, attempt: AttemptId, *, is_item: bool) -> Any:
        """Return an attempt's result, and register it with the loan, which copies it later."""
        if attempt in self._found:
            return self._found[attempt]
        kept = self.given.get(attempt) if self.given else None
        if kept is None:
            key = ("value", attempt)
            try:
                kept = self.binder.read(self.table, key)
                if is_cached(kept.value):
                    kept = self.binder.loader.load(kept.value, attempt)
            except ObjectLost:
                raise inputs_lost(self.binder.objects, self.order, task, self.given or ()) from None
        if type(kept.value) not in NEVER_COPIED:
            self.shares.update(shares_in_input(self.table, self.order, task, attempt, kept, is_item=is_item))
        value = self.loan.borrow(kept)
        self._found[attempt] = value
        return value


def _column_binder(calls: CallColumns) -> Bind:
    """Bind the items of a map whose arguments are immutable, without creating a `Call` for each."""
    fn = calls.shared.fn
    args = calls.shared.args
    kwargs = calls.shared.kwargs
    partial = functools.partial
    positional_count = len(calls.columns) - len(calls.names)
    positional = calls.columns[:positional_count]
    named = list(zip(calls.names, calls.columns[positional_count:], strict=True))
    has_one_argument = positional_count == 1 and not (named or args or kwargs)
    if has_one_argument:
        (items,) = positional
        if isinstance(fn, Wrapper):
            fn = fn.for_one_argument()
        return lambda index, _: partial(fn, items[index])

    def bind(index: int, _: HeldInputs | None) -> functools.partial[Any]:
        own_args = [column[index] for column in positional]
        own_kwargs = {name: column[index] for name, column in named}
        return partial(fn, *own_args, *args, **own_kwargs, **kwargs)

    return bind
