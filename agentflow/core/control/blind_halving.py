"""Halves batches as release 0.9 did, only for replaying the runs that it has stored. New runs follow `halving`.

After the first success of a function, every failed batch is halved at once. Until then only one is halved at a time, the
smallest first, and after `Rules.blind_halvings` the others fail. `Halving.count` is the number of those halvings, and
`Halving.latest` has the tasks of the last one that are not aside again.
"""

from __future__ import annotations

from agentflow.core.control.commands import AttemptState
from agentflow.core.control.halves import fail_all, queue_halves, take_batch
from agentflow.core.control.runs import SETTLED, Halving, RunState
from agentflow.core.control.tables import Tables


def advance(tables: Tables, run: RunState, function: int, halving: Halving) -> None:
    """Queue or fail the rows that are aside, unless they have to wait for the latest halves."""
    _note_success(run, function, halving)
    if halving.has_succeeded:
        for batch in list(halving.aside):
            queue_halves(tables, run, take_batch(run, halving, batch))
    while halving.aside and all(run.state[task] in SETTLED for task in halving.latest):
        if halving.count >= run.rules.blind_halvings:
            fail_all(tables, run, halving)
            return
        smallest = min(halving.aside, key=lambda batch: len(halving.aside[batch]))
        rows = take_batch(run, halving, smallest)
        halving.count += 1
        halving.latest = dict.fromkeys(row.task for row in rows)
        queue_halves(tables, run, rows)


def _note_success(run: RunState, function: int, halving: Halving) -> None:
    if halving.has_succeeded:
        return
    ended = run.history[halving.attempts_seen :]
    halving.attempts_seen += len(ended)
    halving.has_succeeded = any(
        run.function(row.task) == function and run.option(row.task).joint is not None
        for row in ended
        if row.state is AttemptState.COMPLETED and not row.is_cached
    )
