"""Says which edited functions of a retried run have run again, and which results are stale: made by an old definition.

Both follow from the attempt that settled each task, so they stay true however a task comes to run again.
"""

from __future__ import annotations

import re
from typing import Final

from agentflow._util.text import plural
from agentflow.core.control.runs import StateCode
from agentflow.observe.status.run_facts import Edit, RunFacts

LISTED: Final = 5
"""The maximum number of ids in a line of Python."""


def retry_notes(run: RunFacts) -> list[str]:
    """Say with which definitions tasks have run again."""
    used = {
        "new": [each.name for each in run.revision.edits if _has_run(run, each)],
        "old": run.revision.held,
    }
    return [
        f"retried with the {age} definition of {', '.join(names)}" for age, names in used.items() if names
    ]


def _has_run(run: RunFacts, edit: Edit) -> bool:
    failures = filter(None, map(run.errors.get, edit.tasks))
    attempts = {run.attempts[task] for task in edit.tasks} | {each.attempt for each in failures}
    return bool(attempts - edit.old_attempts - {-1})


def stale_ids(run: RunFacts) -> list[str]:
    """Return the ids of the tasks with stale results."""
    return [run.ids[task] for task in sorted(set().union(*_stale_tasks(run).values()))]


def _stale_tasks(run: RunFacts) -> dict[str, list[int]]:
    """Return the tasks with stale results, by the name of the edited function."""
    found = {}
    for edit in run.revision.edits:
        completed = (task for task in edit.results if run.states[task] == StateCode.COMPLETED)
        if tasks := [task for task in completed if run.attempts[task] in edit.old_attempts]:
            found[edit.name] = tasks
    return found


def stale_note(run: RunFacts) -> str:
    """Count the stale results in words; "" if there are none."""
    stale = _stale_tasks(run)
    count = len(set().union(*stale.values()))
    return f"{plural(count, 'stale result')} from the old definition of {', '.join(stale)}" if stale else ""


def stale_advice(run: RunFacts) -> str:
    """Return the `stale_note` with the line to type."""
    note = stale_note(run)
    return note and f"{note}; recompute with {recomputing_line(run, run.revision.variable)}"


def recomputing_line(run: RunFacts, variable: str) -> str:
    """Return a line of Python that recomputes the stale results. It repeats others only if it would be too long otherwise."""
    stale = dict.fromkeys(stale_ids(run))
    if len(stale) <= LISTED:
        return f"{variable}.retry(tasks={list(stale)!r})"
    # The ids of one step begin alike, and an edited helper may belong to several steps.
    starts = sorted({re.split(r"-?\d|(?<= )", task)[0] for task in stale})
    if len(starts) > LISTED or "" in starts:
        return f"{variable}.wait().retry(failed_only=False)"
    start = starts[0] if len(starts) == 1 else tuple(starts)
    others = [task for task in run.ids if task.startswith(start) and task not in stale]
    chosen = f"t for t in {variable}.tasks if t.startswith({start!r})"
    if len(others) > LISTED:  # some of them may be running, and could not be retried
        return f"{variable}.wait().retry(tasks=[{chosen}])"
    exceptions = f" and t not in {others!r}" if others else ""
    return f"{variable}.retry(tasks=[{chosen}{exceptions}])"
