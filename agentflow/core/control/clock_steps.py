"""What a step of the plane's time does to the tables.

Law: a step takes no time. Every deadline and every place in the queue moves with it; the dates of past events stay.
"""

from __future__ import annotations

import msgspec

from agentflow.core.control.runs import RunState
from agentflow.core.control.tables import Tables

__all__ = ["entered_at", "move_before", "take_step"]


def take_step(tables: Tables, step: float) -> None:
    """Move the plane's time, and everything that waits for a time, by `step` seconds."""
    tables.steps = [*tables.steps, (tables.at, step)] if tables.live or any(tables.queue.depth) else []
    tables.at += step
    # Sorted lists are heaps. Rounding may make two times equal, and then what follows them decides the order.
    tables.delayed = sorted((at + step, order, run, task) for at, order, run, task in tables.delayed)
    tables.timeouts = sorted((at + step, attempt) for at, attempt in tables.timeouts)
    tables.gate.move(step)
    tables.queue.move(step)


def entered_at(tables: Tables, run: RunState, task: int) -> float:
    """Return the time from which a task ages in the queue: when it became ready, moved by the steps since."""
    ready_at = at = run.ready_at[task]
    for before, step in tables.steps:
        if ready_at <= before:
            at += step
    return at


def move_before(run: RunState, at: float) -> None:
    """Date a finished run back so that it ends at `at`: it is to run again, and time has stepped back since its end."""
    back = run.finished_at - at

    def moved(time: float) -> float:
        return time if time < 0 else max(0.0, time - back)

    run.submitted_at, run.finished_at = moved(run.submitted_at), at
    run.ready_at, run.settled_at = list(map(moved, run.ready_at)), list(map(moved, run.settled_at))
    run.reopened = tuple((moved(time), attempt, task) for time, attempt, task in run.reopened)
    run.history = [
        msgspec.structs.replace(
            row, assigned=moved(row.assigned), started=moved(row.started), finished=moved(row.finished)
        )
        for row in run.history
    ]
