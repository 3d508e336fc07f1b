"""Deduplicates the submissions of a schedule, which several programs may run at once.

Invariant: a schedule has at most one open run. The first submission for a due time decides whether that
time gets a run, and the decision is remembered after the run is released.
"""

from __future__ import annotations

from typing import Final

from agentflow.core.control.commands import Denied, Tick
from agentflow.core.control.runs import RunState
from agentflow.core.control.tables import Tables

REMEMBERED: Final = 1000
"""The number of due times remembered per schedule."""

_SEPARATOR: Final = " at "


def key_of(schedule: str, moment: str) -> str:
    """Return the idempotency key of a schedule's run."""
    return f"{schedule}{_SEPARATOR}{moment}"


def open_run_of(tables: Tables, schedule: str) -> RunState | None:
    """Return the unfinished run of a schedule, if any."""
    runs = (run for run in tables.runs.values() if not run.done)
    return next((run for run in runs if run.key.rpartition(_SEPARATOR)[0] == schedule), None)


def decide_tick(tables: Tables, tick: Tick, key: str) -> Denied | None:
    """Record a due time. Return None if it may start a run or already has one under `key`, and else a refusal."""
    decided = tables.ticks.setdefault(tick.schedule, [])
    work = next((work for due, work in reversed(decided) if due == tick.due), None)
    if work and tick.work and work != tick.work:
        return _skip_tick(
            "another program has scheduled different work under this name; give each its own name="
        )
    if key in tables.run_of_key:
        return None
    if work is not None:
        return _skip_tick("that time already had a run or was skipped")
    decided.append((tick.due, tick.work))
    del decided[:-REMEMBERED]
    run = open_run_of(tables, tick.schedule)
    return None if run is None else _skip_tick(f"{run.id} is still under way")


def _skip_tick(reason: str) -> Denied:
    return Denied("Refused", reason, {"is_left_out": True})
