"""Says where the functions of a run were called: briefly for a legend, and with the reason for `explain()`.

Law: a task that was called counts once, where its latest attempt went.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Final

from agentflow._util.text import plural
from agentflow.execution.placement.choice import Choice
from agentflow.execution.placement.function_placement import FunctionPlacement, Location, RunsOn
from agentflow.observe.status.run_time.measures import Measures

MAX_NAMED: Final = 3

_WORDS: Final = {Location.THREAD: "threads", Location.PROCESS: "processes"}


class CallPlaces:
    """The number of each function's tasks on threads and in processes, at one moment."""

    def __init__(self, run: Measures) -> None:
        self._run = run
        self._counts: dict[FunctionPlacement, Counter[Location]] = {}
        self._used: defaultdict[str, set[Location]] = defaultdict(set)
        for placement in run.setting.placements.of_run[:] if run.setting.placements else ():
            latest: dict[int, Location] = {}
            for _, launch in sorted(placement.launches.copy().items()):
                latest |= dict.fromkeys(launch.tasks, launch.location)
            if called := latest.keys() & run.took.keys():
                self._counts[placement] = Counter(map(latest.__getitem__, called))
                self._used[run.run.functions[min(called)]].update(self._counts[placement])

    def by_function(self) -> dict[str, str]:
        """Return "threads", "processes" or both, for each function of which that is known."""
        setting = self._run.setting
        # A returned workflow may have its own `executor=`, of which a run without placements keeps no record.
        is_left_to_workers = setting.placements is None and not setting.has_grown
        if is_left_to_workers and setting.executor in _WORDS.values():
            return dict.fromkeys(filter(None, self._run.by_function), setting.executor)
        return {
            name: " and ".join(_WORDS[each] for each in sorted(used))
            for name, used in self._used.items()
            if Location.EXECUTOR not in used
        }

    def sentence(self) -> str:
        """Say where and why for the functions whose placement an option has decided, without a full stop."""
        groups: defaultdict[tuple[str, frozenset[Location]], list[FunctionPlacement]] = defaultdict(list)
        for placement, counts in self._counts.items():
            if placement.asked and Location.EXECUTOR not in counts:
                groups[_why(placement, counts), frozenset(counts)].append(placement)
        verb = "ran" if self._run.run.done else "run"
        clauses: list[str] = []
        for (why, _), placements in list(groups.items())[:MAX_NAMED]:
            names = dict.fromkeys(placement.name for placement in placements)
            functions = " and ".join(names) if len(names) < MAX_NAMED else plural(len(names), "function")
            total = sum((self._counts[placement] for placement in placements), Counter[Location]())
            subject = "those" if clauses else "The calls"
            clauses.append(f"{subject} of {functions} {verb} {_where(total)}, {why}")
        if any(len(used) > 1 for _, used in groups):
            clauses.append(
                'only executor="processes" keeps every call out of the kernel, in case one crashes'
            )
        return "; ".join(clauses)


def _where(counts: Counter[Location]) -> str:
    if len(counts) > 1:
        return f"on threads ({counts[Location.THREAD]:,}) and in processes ({counts[Location.PROCESS]:,})"
    return "on threads" if Location.THREAD in counts else "in processes"


def _why(placement: FunctionPlacement, counts: Counter[Location]) -> str:
    on_threads, in_processes = counts[Location.THREAD], counts[Location.PROCESS]
    if not in_processes and placement.why == Choice.PROCESSES.value:
        return "because the processes were still starting or busy"
    if not in_processes or placement.runs_on is RunsOn.PROCESSES:
        return f"because {placement.why}"
    if not on_threads:
        return f"because {Choice.PROCESSES.value}"
    # Calls may have tried a process before it was known that they wait, or have large results.
    suits_threads = placement.why in (Choice.WAITING.value, Choice.SHORT.value, Choice.LARGE.value)
    if placement.runs_on is RunsOn.THREADS or (suits_threads and on_threads >= in_processes):
        return f"and returned to threads because {placement.why}"
    return f"where they moved because {Choice.PROCESSES.value}"
