"""Finds the inputs of a retried run that other runs have made with an old definition, as in `map(fit, map(load, files))`."""

from __future__ import annotations

from collections.abc import Iterable

from agentflow._util.graph_search import reachable
from agentflow._util.text import plural
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import StateCode
from agentflow.ids import RunId
from agentflow.observe.status.stale_results import LISTED, stale_ids


def earlier_runs(run: RunProgress) -> list[RunProgress]:
    """Return the runs whose results a run takes, directly or indirectly, in the order of their submission."""

    def read() -> list[RunId]:
        runs = run.backend.plane().runs

        def sources(name: RunId) -> Iterable[RunId]:
            return {source for source, _ in runs[name].borrowed.values()} if name in runs else ()

        found = reachable([run.id], sources)
        return [name for name in runs if name in found and name != run.id]

    return list(filter(None, map(run.find_run, run.backend.read(read)))) if run.flow.sources else []


def stale_inputs(run: RunProgress, earlier: list[RunProgress]) -> str:
    """Count a run's stale inputs, with the line that recomputes them; "" if it has none. The `earlier` runs are revised."""
    names = sorted({edit.name for source in earlier for edit in source.revision.edits if edit.results})
    if not names:
        return ""
    chain = [*earlier, run]
    stale = {source.id: set(map(source.find, stale_ids(source))) for source in earlier} | {run.id: set[int]()}
    count = run.backend.read(lambda: _spread(run.backend.plane(), stale))
    if not count:
        return ""
    variables = [member.revision.variable for member in chain if stale[member.id]]
    remedy = "submit those runs again"
    if len(variables) <= LISTED:
        remedy = "recompute with " + "; ".join(
            f"{name}.wait().retry(failed_only=False)" for name in variables
        )
    return f"{plural(count, 'stale input')} of other runs, from the old definition of {', '.join(names)}; {remedy}"


def _spread(plane: Plane, stale: dict[RunId, set[int]]) -> int:
    """Add to each run's stale tasks those that derive from them or from replaced inputs. Count the last run's such inputs."""
    inputs: list[int] = []
    for name, tasks in stale.items():
        inputs = []
        if (run := plane.runs.get(name)) is None:
            continue
        for task, (source_id, source_task) in run.borrowed.items():
            if source_id in stale and (source := plane.runs.get(source_id)):
                at = source.position[source_task]
                is_replaced = run.state[task] == StateCode.COMPLETED and run.value[task] != source.value[at]
                if is_replaced or at in stale[source_id]:
                    inputs.append(task)
        tasks.update(inputs)
        tasks.update(reachable(list(tasks), run.after))
    return len(inputs)
