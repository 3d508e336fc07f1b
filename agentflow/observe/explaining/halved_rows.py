"""Explains the calls of a row whose batch has failed; see `core.control.halving`."""

from __future__ import annotations

from collections import Counter
from http import HTTPStatus

from agentflow._util.text import plural
from agentflow.backends.joint_calls import rows_of_call
from agentflow.core.control.commands import AttemptState, ErrorReport
from agentflow.core.control.halving import awaits_success, streak_of
from agentflow.core.control.runs import AttemptRow, FailedRow, RunState
from agentflow.core.control.tables import Tables
from agentflow.errors import InvalidConfig
from agentflow.observe.explaining.findings import Finding, format_error, with_full_stop


def waiting_to_be_halved(tables: Tables, run: RunState, task: int) -> Finding | None:
    """Report that a row is aside, if it is."""
    halving = run.halvings.get(run.function(task))
    if halving is None:
        return None
    for rows in halving.aside.values():
        if row := next((row for row in rows if row.task == task), None):
            error = row.error
            if awaits_success(run, streak_of(tables, run, run.function(task)), row):
                outlook = "It will be halved if another batch succeeds, since one item may then be the cause."
            else:
                outlook = f"It is waiting to be halved, to find the items that fail. {_bound(run)}"
            return Finding(
                "halving",
                f"{run.ids[task]!r} was in a batch of {plural(len(rows), 'item')} that failed with "
                f"{with_full_stop(format_error(error))} {outlook}",
                {"task": run.ids[task], "rows": len(rows), "error": error.type},
            )
    return None


def calls_made(run: RunState, task: int) -> str:
    """Count the calls that a row was in since it was last submitted or retried, by their kind.

    For example: "8 calls (3 with its batch of 8 items, 2 with halves of that batch, 3 alone)".
    """
    sizes = _sizes_of_calls(run, task)
    whole = sizes.count(sizes[0]) if sizes[0] > 1 else 0
    alone = sizes.count(1)
    smaller = len(sizes) - whole - alone
    # Without halving, a batch shrinks if some of its rows wait for a lost input.
    parts = "halves" if smaller > 1 else "a half"
    kinds = {
        f"with its batch of {sizes[0]:,} items": whole,
        f"with {parts} of that batch" if task in run.half_of else "with fewer items": smaller,
        "alone, after that batch was halved" if task in run.half_of and not smaller else "alone": alone,
    }
    counts = {kind: count for kind, count in kinds.items() if count}
    calls = plural(len(sizes), "call")
    if len(counts) == 1:
        return f"{calls} {next(iter(counts))}"
    return f"{calls} ({', '.join(f'{count} {kind}' for kind, count in counts.items())})"


def why_not_alone(tables: Tables, run: RunState, task: int, last: AttemptRow, error: ErrorReport) -> str:
    """Say why a row has failed together with others, or return "" if it has not."""
    if not last.batch or (last.state is AttemptState.FAILED and not error.shared_call):
        return ""
    if error.is_of_whole_call and not (error.may_be_of_row and run.rules.bounds_halving):
        may_pass = error.http_status != HTTPStatus.UNAUTHORIZED and error.type != InvalidConfig.__name__
        advice = " With retries=, it is called again." if may_pass and not run.option(task).retries else ""
        return f"A batch is not halved after such an error.{advice}"
    if awaits_success(run, streak_of(tables, run, run.function(task)), FailedRow(task, 0, error)):
        return "Its batch was not halved, because no other row had succeeded; a retry halves it."
    size = len(rows_of_call(run, last))
    if error.wrong_count in (size // 2, size - size // 2):
        return "Its batch was not halved further, because a half would pass if the function always returns that many."
    return f"{_bound(run)} So another item may be the cause."


def _bound(run: RunState) -> str:
    if run.rules.bounds_halving:
        return (
            f"Halving stops when {run.rules.failed_halves} halves have failed since the last successful call."
        )
    return f"Halving stops after {run.rules.blind_halvings} halvings if no call has succeeded."


def _sizes_of_calls(run: RunState, task: int) -> list[int]:
    own = [row for row in run.history if row.task == task and row.state is not AttemptState.CANCELLED]
    since = next((each.attempt for each in reversed(run.reopened) if task in each.tasks), 0)
    latest = [row for row in own if row.attempt > since] or own
    batches = {row.batch for row in latest}
    sizes = Counter(row.batch for row in run.history if row.batch in batches)
    return [sizes[row.batch] if row.batch else 1 for row in latest]
