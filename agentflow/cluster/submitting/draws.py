"""Records in a run's settings which random generators its calls share; see `execution.submission.shared_generators`."""

from __future__ import annotations

import functools
import threading
from collections.abc import Mapping
from typing import Final

from agentflow._util.system.forks import free_in_children
from agentflow.backends.backend import Backend
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.commands import SubmitRun
from agentflow.core.scheduling import Workflow
from agentflow.execution.placement.function_placement import Variables
from agentflow.execution.reach.search import Search
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.shared_generators import (
    EarlierRuns,
    Submission,
    shared_draws,
    taken_as_variables,
)
from agentflow.execution.task_context.call_streams import SharedDraws
from agentflow.execution.task_context.task_seeds import seeds_of
from agentflow.ids import TaskId

_OF_ALL_CLUSTERS: Final = EarlierRuns()
"""A generator outlives a cluster, as when a function opens one each time it is called."""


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
        draws = None
        if arguments or variables:
            seeds = hash(tuple(seeds_of(flow).values())) if table.settings.seeds else None
            submission = Submission(self._earlier, seeds, table.cache is not None, self._cluster)
            draws = shared_draws(arguments, variables, submission)
        uses = {table.position[task]: use for task, source in sources.items() if (use := self._take(*source))}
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
