"""Tells the store which results are *spare*: intermediate ones that are kept only because the run's allowance has room.

The masters limit the spare results of each run. The store keeps one allowance of them in memory for all runs together, and
spills the oldest. Nothing is freed here, so what a run can read does not depend on other runs.
"""

from __future__ import annotations

from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.runs import SETTLED
from agentflow.core.nodes.messages import Progress
from agentflow.ids import RunId
from agentflow.objects.memory import MemoryStore


class SpareResults:
    """Follows the large intermediate results of unfinished runs until their readers have settled. The loop owns it."""

    def __init__(self) -> None:
        self._readers: dict[RunId, dict[int, list[int]]] = {}
        """By run and task, the readers that may not have settled."""

    def note_update(self, run: RunProgress, update: object) -> None:
        """Mark the results that have become spare with an update, which the run has applied."""
        store, readers = run.backend.calls.objects, self._readers.pop(run.id, {})
        if not (isinstance(store, MemoryStore) and isinstance(update, Progress)):
            return
        large = store.large_among(update.values)
        state = run.backend.plane().runs.get(run.id) if large or readers else None
        # With keep=, the user has chosen what stays. After a restart, the tables may be behind the run.
        if state is None or state.budget <= 0 or len(state.ids) < len(run.ids):
            return
        for task in update.tasks:
            if run.attempts[task] in large and not state.is_kept(task) and task not in state.borrowed:
                readers[task] = list(state.after(task))
        if not readers:
            return
        affected = readers.keys() & set(update.tasks).union(*map(state.inputs, update.tasks))
        spare = []
        for task in sorted(readers if run.done else affected):
            left = readers[task]
            while left and (run.done or (left[-1] < len(run.ids) and run.states[left[-1]] in SETTLED)):
                left.pop()
            if not left:
                del readers[task]
                spare.append(run.attempts[task])
        if readers:
            self._readers[run.id] = readers
        store.mark_spare(spare, state.budget)
