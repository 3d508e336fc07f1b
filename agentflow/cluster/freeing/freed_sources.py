"""Lends the results that a run has freed to a new run that takes them as inputs. `freed` restores them."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from agentflow.cluster.freeing.freed import lent_id, restore, restored_id
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.lineage import Affected, descendants
from agentflow.core.control.runs import SETTLED
from agentflow.ids import AttemptId, TaskId
from agentflow.objects.lending import Result


def restore_sources(sources: Mapping[TaskId, tuple[RunProgress, int]]) -> dict[TaskId, AttemptId]:
    """Restore the freed results that a new run takes, given as runs and tasks by placeholder, and return their ids.

    Nothing is returned if they could meet a result of another execution. The masters then fail those placeholders, with
    the advice to retry their tasks.
    """
    if not any(at in run.released for run, at in sources.values()):
        return {}
    taken: dict[RunProgress, set[int]] = {}
    for run, at in sources.values():
        taken.setdefault(run, set()).add(at)
    if next(iter(taken)).backend.read(lambda: _may_mix(taken)):
        return {}
    lent: dict[RunProgress, Collection[AttemptId]] = {}
    for run, tasks in taken.items():
        if (attempts := _lend(run, tasks)) is None:
            return {}
        lent[run] = attempts
    return {
        name: lent_id(run.id, run.attempts[at])
        for name, (run, at) in sources.items()
        if run.attempts[at] in lent[run]
    }


def _lend(run: RunProgress, tasks: set[int]) -> Collection[AttemptId] | None:
    """Restore these results under their `lent_id`. Return the attempts that needed it, or None if it is impossible."""
    objects, generations = run.backend.calls.objects, run.restored
    with generations.lock:
        restored = restore(run, tasks)
        if any(error is not None for error in restored.values()):
            return None
        for attempt in restored:
            source, target = restored_id(run.id, attempt), lent_id(run.id, attempt)
            # Another run may be using a value that was computed for it, so that one stays.
            if generations.lent.get(attempt) and ("value", target) in objects:
                continue
            objects.put(("value", target), Result(objects.get(("value", source))))
            objects.delete(("receipt", target))
            if ("receipt", source) in objects:
                objects.put(("receipt", target), objects.get(("receipt", source)))
            generations.lent[attempt] = generations.stored[attempt]
        belong_together = len(tasks) == 1 or all(
            generations.lent[each] == generations.stored[each] for each in restored
        )
        return restored if belong_together else None


def _may_mix(taken: Mapping[RunProgress, set[int]]) -> bool:
    """Return whether an unfinished task or another run may hold on to a value that restoring these would replace."""
    for run, tasks in taken.items():
        state = run.backend.plane().runs.get(run.id)
        if state is None:
            return True
        freed = tasks & state.released.keys()
        if len(taken) > 1 and state.has_values_of_others:
            return True
        unfinished = {at for at in tasks if run.states[at] not in SETTLED}
        if unfinished and unfinished & descendants(state, Affected(state, freed).tasks):
            return True
    return False
