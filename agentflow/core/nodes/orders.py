"""Builds the `Order` messages that assign attempts to workers.

Positions in an order are relative to the start of the task's workflow, which another task may have returned.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

import msgspec

from agentflow._util.text import shorten
from agentflow.core.control.added_tasks import origin_of
from agentflow.core.control.commands import ErrorReport, TaskKind
from agentflow.core.control.partial_maps import items_among
from agentflow.core.control.plane import Plane
from agentflow.core.control.queue.batching import expected_secs
from agentflow.core.control.retention import is_consumable
from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.control.tables import Start
from agentflow.core.nodes.messages import Order, growth_of
from agentflow.errors import NoSuchTask, Refused
from agentflow.ids import AttemptId, RunId

CALL = TaskKind.CALL

_MESSAGE_CHARS = 200


def orders_for(starts: Sequence[Start], batch: AttemptId = 0) -> list[Order]:
    """Return the orders for one slot: for a single attempt, or for those of a batch."""
    run = starts[0].run
    made_here = {start.task: start.attempt for start in starts} if batch and run.order else {}
    if run.kinds or run.within or run.tallies or (run.targets and run.has_gaps):
        orders = [_order(start.attempt, run, start.task, batch, made_here) for start in starts]
    else:
        orders = _plain_orders(starts, run, batch, made_here)
    if batch:
        first = starts[0]
        more = tuple(run.ids[first.task + 1 : first.task + first.count])
        counts = {0: len(starts)}
        if run.functions:
            counts = Counter([run.functions[start.task] for start in starts])
        counts[run.function(first.task)] += len(more)
        secs = sum(
            count * expected_secs(run.costs[function], run.rules)
            for function, count in counts.items()
            if function in run.costs
        )
        orders[0] = msgspec.structs.replace(orders[0], expected_secs=secs, more=more)
    if made_here and run.budget == 0 and run.needed:
        for at, last in _last_reads(starts, run, made_here).items():
            orders[at] = msgspec.structs.replace(orders[at], last=tuple(last))
    return orders


def _order(
    attempt: AttemptId, run: RunState, task: int, batch: AttemptId, made_here: Mapping[int, AttemptId]
) -> Order:
    """Return the order for one attempt of any kind."""
    kind = run.kind(task)
    base, maker = origin_of(run, task) if run.within else (0, -1)
    needs = run.dependencies[task]
    if kind is TaskKind.JOIN:
        base, maker, needs = (grafted := run.grafts[task]).base, grafted.attempt, grafted.ends
    value = run.value
    failed = [need for need in needs if run.takes_error(task, need)] if run.has_gaps else []
    # A value that is being recomputed has attempt -1. The worker then reports the input as lost.
    needs_all_inputs = kind is TaskKind.JOIN or run.option(task).when == "all_success"
    missing = dict.fromkeys(failed if needs_all_inputs else [need for need in needs if value[need] < 0])
    inputs = [(need - base, made_here.get(need) or value[need]) for need in needs if need not in missing]
    maps = items_among(run, needs) if missing else {}
    call, item = run.item_of.get(task, (task, -1))
    return Order(
        attempt=attempt,
        run=run.id,
        task=task,
        id=run.ids[task],
        number=run.tries[task],
        payload=run.payload if maker < 0 else growth_of(maker),
        kind=kind,
        call=call - base,
        item=item,
        duration=run.option(task).duration,
        inputs=tuple(inputs),
        missing=tuple((need - base, run.state[need]) for need in missing),
        base=base,
        locks=run.option(task).locks,
        level=run.level,
        batch=batch,
        timeout=run.option(task).timeout,
        priority=run.priority(task),
        ordinal=run.ordinal(task),
        opened=_opened(run),
        has_retries=run.option(task).retries > 0,
        is_joint=run.option(task).joint is not None,
        errors=tuple((need - base, *_error_of(run, need)) for need in failed),
        partial_maps=tuple((each - base, tuple(at - base for at in maps[each])) for each in maps),
        missing_item=needs[0] - base if kind is TaskKind.STREAMED_ITEM and needs[0] in missing else -1,
    )


def _error_of(run: RunState, task: int) -> tuple[AttemptId, ErrorReport]:
    """Return the attempt and the report of the exception because of which a task has no result."""
    cause = run.root.get(task, task)
    report = run.errors.get(cause)
    if run.state[task] == StateCode.SKIPPED and cause == task:
        return -1, ErrorReport("TaskSkipped", report.message if report else "")
    if report is None:  # the cause was cancelled, or is being retried
        return -1, ErrorReport("UpstreamFailed", f"{run.ids[cause]!r} has no result")
    # An order may have thousands of these, and the store has the whole exception.
    attempt = report.shared_call or run.last_attempt(cause)
    return attempt, ErrorReport(report.type, shorten(report.message, _MESSAGE_CHARS))


def _plain_orders(
    starts: Sequence[Start], run: RunState, batch: AttemptId, made_here: Mapping[int, AttemptId]
) -> list[Order]:
    """Return the orders for a run in which every task is a call with all its inputs. This is the fast path."""
    value, options, option_of, dependencies = run.value, run.options, run.option_of, run.dependencies
    opened = _opened(run)
    orders = []
    for start in starts:
        task = start.task
        asked, needs = options[option_of[task]], dependencies[task]
        inputs = tuple([(need, made_here.get(need) or value[need]) for need in needs]) if needs else ()
        orders.append(
            Order(
                start.attempt,
                run.id,
                task,
                run.ids[task],
                run.tries[task],
                run.payload,
                CALL,
                task,
                -1,
                asked.duration,
                inputs,
                (),
                0,
                asked.locks,
                run.level,
                batch,
                0.0,  # keywords would double the time that an order takes to create
                (),
                0.0,
                0,
                asked.timeout,
                run.lifted.get(task, asked.priority),
                run.order[task] if run.order else 0,
                (),
                False,
                (),
                opened,
                0,
                asked.retries > 0,
                asked.joint is not None,
            )
        )
    return orders


def _opened(run: RunState) -> tuple[float, int]:
    return run.submitted_at, run.reopened_count


def _last_reads(
    starts: Sequence[Start], run: RunState, made_here: Mapping[int, AttemptId]
) -> dict[int, list[AttemptId]]:
    """Return the values of a batch that each attempt is the last to read, by the attempt's index in `starts`."""
    rules = run.rules
    if run.held < rules.large_bytes and all(cost.bytes < rules.large_bytes for cost in run.costs.values()):
        return {}
    found: dict[int, list[AttemptId]] = {}
    reads: Counter[int] = Counter()
    for at, start in enumerate(starts):
        if run.tries[start.task] > 1 or not is_consumable(run, start.task, is_cheap=True):
            continue  # it may run once more, so no later task of the batch is the last reader of its inputs either
        for each in run.inputs(start.task):
            reads[each] += 1
            if each in made_here and reads[each] == run.needed[each] and not run.is_kept(each):
                found.setdefault(at, []).append(made_here[each])
    return found


def order_again(plane: Plane, run_id: RunId, task: int) -> Order:
    """Return an order to call a task again outside its run, whatever its state. Its inputs must exist."""
    run = plane.runs.get(run_id)
    if run is None:
        raise NoSuchTask(f"there is no run {run_id!r} any more; it was released", task=run_id)
    return order_outside(run, task)


def order_outside(run: RunState, task: int) -> Order:
    """Do what `order_again` does, given the tables of the run."""
    name = run.ids[task]
    if task in run.borrowed:
        raise Refused(f"{name!r} is a placeholder for a task of another run; run it there")
    waits = [
        run.ids[each]
        for each in run.dependencies[task]
        if run.value[each] < 0 and not run.takes_error(task, each)
    ]
    if waits and run.option(task).when == "all_success":
        raise Refused(f"{name!r} cannot be called: its dependency {waits[0]!r} has no value")
    return _order(-1, run, task, 0, {})
