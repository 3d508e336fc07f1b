"""What the live view of a run derives from all its attempts: critical path, time by function, causes of failures.

Each of these takes time in proportion to the size of the run, so it is recomputed only as often as its share
of a core allows, and once more at the end.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from agentflow.cluster.run_progress import RunProgress
from agentflow.notebook.live.scene import ClusterReading, Pace, short
from agentflow.notebook.pictures.functions import colours_of, legend_entries
from agentflow.observe.status import AttemptStatus, longest_chain
from agentflow.observe.status.functions import function_names, recorded_functions, time_by_function
from agentflow.observe.status.runs import causes_in

SHARE: Final = 0.01
"""The fraction of a core that each computation may use."""

STEADY_SECS: Final = 0.5
"""The minimum interval between changes of the times and the critical path, which would otherwise flicker."""

FUNCTIONS: Final = 40
CHAIN: Final = 400


class RunAnalysis:
    """The tasks and attempts of a run that its view has seen. Only the feed's thread changes it.

    Attributes
    ----------
    functions, needs : sequence
        The function and the dependencies of each task.
    colours : dict
        The fill of each function that has its own.
    finished, running : list of AttemptStatus
        The attempts. `finished` only grows.
    """

    def __init__(self) -> None:
        self.functions: tuple[str, ...] = ()
        self.colours: dict[str, str] = {}
        self.needs: Sequence[tuple[int, ...]] = ()
        self.finished: list[AttemptStatus] = []
        self.running: list[AttemptStatus] = []
        self._times_pace = Pace(SHARE, STEADY_SECS)
        self._causes_pace = Pace(SHARE)
        self._summary: dict[str, Any] = {}

    def name_functions(self, run: RunProgress) -> None:
        """Look up the functions, if tasks were added."""
        backend, ids = run.backend, run.ids[:]

        def look() -> dict[str, str]:
            tables = backend.plane().runs.get(run.id)
            return {} if tables is None else recorded_functions(tables, run.flow)

        if len(ids) != len(self.functions):
            self.functions = function_names(run.flow, ids, backend.read(look))
            self.colours = colours_of(self.functions)

    def summary(
        self, run: RunProgress, reading: ClusterReading, now: float, *, is_final: bool
    ) -> dict[str, Any]:
        """Return the derived parts of a snapshot."""
        if is_final or self._times_pace.is_due:
            with self._times_pace.spending(reading):
                self._summary |= self._timed(now)
        if is_final or self._causes_pace.is_due:
            with self._causes_pace.spending(reading):
                self._summary["causes"] = _cause_rows(run)
        return self._summary

    def _timed(self, now: float) -> dict[str, Any]:
        tries = [*self.finished, *self.running]
        took = [0.0] * len(self.needs)
        for each in tries:
            if each.task < len(took):
                took[each.task] = each.seconds(now)
        chain = longest_chain(self.needs, took)
        times = time_by_function(self.functions, tries, now)
        return {
            "critical": list(chain[:CHAIN]),
            "critical_s": round(sum(took[task] for task in chain), 5),
            "legend": legend_entries(times, self.colours),
            "times": [
                [
                    short(each.name),
                    each.attempts,
                    *(round(s, 5) for s in (each.total_s, each.longest_s, each.cpu_s)),
                    each.peak_memory_bytes or None,
                ]
                for each in times[:FUNCTIONS]
            ],
            "more_times": max(0, len(times) - FUNCTIONS),
            "total_s": round(sum(each.total_s for each in times), 5),
        }


def _cause_rows(run: RunProgress) -> list[dict[str, Any]]:
    return [
        {
            **msgspec.structs.asdict(cause),
            "examples": [[each.task, each.call, each.message] for each in cause.examples],
        }
        for cause in causes_in(run)
    ]
