"""Which submissions of a schedule start a run, however many programs keep the schedule.

Law: a schedule has at most one open run. The first submission for a time decides whether that time has a run; the decision
is remembered after the run is released.
"""

from __future__ import annotations

from typing import Final

from agentflow.core.control.commands import Denied, Tick
from agentflow.core.control.runs import RunState
from agentflow.core.control.tables import Tables

__all__ = ["decide_tick", "key_of", "open_run_of"]

REMEMBERED: Final = 1000
"""How many times of each schedule are remembered."""

_SEPARATOR: Final = " at "


def key_of(schedule: str, moment: str) -> str:
    """Return the idempotency key of a schedule's run."""
    return f"{schedule}{_SEPARATOR}{moment}"


def open_run_of(tables: Tables, schedule: str) -> RunState | None:
    """Return the run of a schedule that is under way, if there is one."""
    runs = (run for run in tables.runs.values() if not run.done)
    return next((run for run in runs if run.key.rpartition(_SEPARATOR)[0] == schedule), None)


def decide_tick(tables: Tables, tick: Tick, key: str) -> Denied | None:
    """Record a time of a schedule; return a refusal unless it may start a run or the key has one."""
    decided = tables.ticks.setdefault(tick.schedule, [])
    work = next((work for due, work in reversed(decided) if due == tick.due), None)
    if work and tick.work and work != tick.work:
        return _left_out("another program has scheduled other work under this name; give each its own name=")
    if key in tables.run_of_key:
        return None
    if work is not None:
        return _left_out("that time has had its run, or was left out before")
    decided.append((tick.due, tick.work))
    del decided[:-REMEMBERED]
    run = open_run_of(tables, tick.schedule)
    return None if run is None else _left_out(f"{run.id} is still under way")


def _left_out(reason: str) -> Denied:
    return Denied("Refused", reason, {"is_left_out": True})
