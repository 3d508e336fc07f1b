"""Records in a run's settings which random generators its calls share; see `execution.submission.shared_generators`."""

from __future__ import annotations

import functools
import threading
from collections.abc import Iterator, Mapping
from typing import Final

from agentflow._util.system.forks import free_in_children
from agentflow.backends.backend import Backend
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.commands import SubmitRun
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.handles import find_handles
from agentflow.core.scheduling.subgraphs import whole_of
from agentflow.core.scheduling.task_options import ids_of
from agentflow.core.task_ids import ParsedId
from agentflow.execution.placement.function_placement import Variables
from agentflow.execution.reach.search import Search
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.shared_generators import (
    EarlierRuns,
    Submission,
    Taken,
    Taker,
    shared_draws,
    taken_as_variables,
)
from agentflow.execution.task_context.call_streams import Place, SharedDraws
from agentflow.execution.task_context.task_seeds import seeds_of
from agentflow.ids import TaskId

_OF_ALL_CLUSTERS: Final = EarlierRuns()
"""A generator outlives a cluster, as when a function opens one each time it is called."""

_LEFT_OUT: Final = Taker(Place(-1))


class Draws:
    """Keeps the draws of one cluster's calls apart. Any thread may use it."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        # A simulation must repeat an earlier one that had the same seed.
        self._earlier = EarlierRuns() if backend.moves_time else _OF_ALL_CLUSTERS
        self._earlier.prune()
        self._cluster = object()
        self._counting = free_in_children(threading.Lock())
        """Guards the `times_taken` of the runs."""

    def keep_apart(
        self,
        flow: Workflow,
        command: SubmitRun,
        table: CallTable,
        sources: Mapping[TaskId, tuple[RunProgress, int]],
        search: Search,
    ) -> None:
        """Keep the calls of a run from repeating each other's draws, and those of earlier runs."""
        arguments, table.with_generators = table.with_generators, []
        if table.settings.shared_draws is not None:  # the calls are another library's
            return
        variables = []
        if table.placements or self._backend.sends_functions():
            variables = taken_as_variables(
                table.calls,
                command.ids,
                command.functions,
                functools.partial(self._has_copies, table),
                search,
            )
        if whole_of(flow) is not flow:  # a task that is left out may be the first to take a variable
            variables = [Taken(generators, [_LEFT_OUT, *takers]) for generators, takers in variables]
        draws = None
        if arguments or variables:
            seeds = hash(tuple(seeds_of(flow).values())) if table.settings.seeds else None
            submission = Submission(self._earlier, seeds, table.cache is not None, self._cluster)
            draws = shared_draws(arguments, variables, submission)
        uses = {table.position[task]: use for task, source in sources.items() if (use := self._take(*source))}
        uses = dict.fromkeys(_taken_by_others_first(flow, table), 0) | uses
        if uses:
            draws = (draws or SharedDraws())._replace(sources=uses)
        if draws is not None:
            table.settings = table.settings._replace(shared_draws=draws)

    def _has_copies(self, table: CallTable, position: int) -> bool:
        placement = table.placement_at(position)
        return placement.variables is not Variables.SHARED if placement else self._backend.sends_functions()

    def _take(self, source: RunProgress, task: int) -> int:
        """Return how many runs have taken a result before this one."""
        with self._counting:
            earlier = source.times_taken.get(task, 0)
            source.times_taken[task] = earlier + 1
        return earlier


def _taken_by_others_first(flow: Workflow, table: CallTable) -> Iterator[int]:
    """Yield the positions of a subgraph's results whose generators no call in it would inherit in the whole workflow."""
    if (whole := whole_of(flow)) is flow:
        return
    readers: dict[TaskId, list[TaskId]] = {}
    for task, before in zip(*whole.parts()[:2], strict=True):
        if before and (call := whole.calls.get(task)):
            for source in ids_of(find_handles((call.args, call.kwargs))):
                readers.setdefault(source, []).append(task)
    for source, (first, *others) in readers.items():
        is_item_among_others = ParsedId(first).index is not None and not all(each in flow for each in others)
        if source in table.position and (first not in flow or is_item_among_others):
            yield table.position[source]
