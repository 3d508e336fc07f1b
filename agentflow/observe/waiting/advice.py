"""Finds the one option that would at least halve the time of a run, for the progress line.

Nobody has asked for it, so it must cost little beside the run.
"""

from __future__ import annotations

from statistics import median_low
from typing import Final

from agentflow.backends.joint_calls import has_joint_batches
from agentflow.core.control.runs import AttemptRow, RunState
from agentflow.observe.status.run_facts import RunFacts
from agentflow.observe.status.run_time.bottlenecks import CHUNK_SECS, ITEM_SECS, chunksize_for, is_map
from agentflow.observe.status.run_time.standstill import standstill_of
from agentflow.observe.status.runs import run_status

ROWS_PER_SEC: Final = 1500
"""Explaining this many attempts takes about a fiftieth of a second. A task that has not run costs a fifth as much."""

SAMPLE: Final = 2000

SHORT_SECS: Final = 2 * ITEM_SECS
"""The recorded time of a call that is as long as its scheduling. It includes the worker's wrapper, which chunks also save."""


def halving_option(run: RunFacts, waited_s: float) -> str:
    """Return the option as code, or an empty string. Only a sample is read of a run that is too large to explain."""
    if len(run.ids) - run.left + run.left / 5 <= ROWS_PER_SEC * waited_s:
        return run_status(run).verdict.halving_option

    def from_sample() -> str:
        plane = run.backend.plane()
        if (state := plane.runs.get(run.id)) is None or standstill_of(run.backend, run.id):
            return ""
        groups = {each.group for each in state.options}
        able = [each for each in plane.workers.values() if each.takes_tasks and any(map(each.serves, groups))]
        return _chunks(state, sum(each.slots for each in able)) if able else ""

    return run.backend.read(from_sample)


def _chunks(run: RunState, slots: int) -> str:
    """Return `chunksize=` if the latest calls of a map were shorter than their scheduling."""
    # Tasks that are not batched have a limit or a lock, which chunks would change.
    rows = [each for each in run.history[-SAMPLE:] if each.batch and not each.is_cached]
    if len(rows) < SAMPLE / 2 or not is_map(run.ids, run.dependencies) or has_joint_batches(run):
        return ""
    took = list(map(_secs, rows))
    # A few long calls among them may be what takes the time.
    if (typical := median_low(took)) > SHORT_SECS or sum(took) > SHORT_SECS * len(took) + CHUNK_SECS:
        return ""
    return chunksize_for(typical, len(run.ids) / slots)


def _secs(row: AttemptRow) -> float:
    return row.finished - row.started
