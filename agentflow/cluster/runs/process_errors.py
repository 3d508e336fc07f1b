"""The note on an error that only calls in other processes have raised, as when they lack what the program has set up.

It goes by what the run's calls did, and repeats none of them.
"""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from agentflow.cluster.runs.raised_errors import is_functions_own, stored_error
from agentflow.cluster.runs.run_items import items_of_dynamic_map
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.runs import StateCode
from agentflow.core.nodes.messages import TaskFailure
from agentflow.core.task_ids import ParsedId
from agentflow.execution.placement.function_placement import FunctionPlacement, Launch, Location
from agentflow.execution.submission.batches import failed_item, outcomes_in

ENOUGH_FAILURES: Final = 3
"""While a run lasts, fewer failures without a success may be bad inputs that happen to come first."""

EVIDENCE_SECS: Final = 0.5
"""How long the reader of a run's first failure waits for those. A process that lacks something usually fails at once."""

_REMEDY: Final = (
    "If it works in a plain loop, the process lacks something that this program has set up, such as a library's setting "
    'or a registered extension: write executor="threads", or repeat the setup with af.Cluster(initializer=...).'
)


def process_note(run: RunProgress, at: int) -> str:
    """Return the note for the error of a failed task, or "" if there is no sign that its process is the cause."""
    calls = _calls_around(run, at)
    if calls is None:
        return ""
    kind = calls.raised_in_processes[at]
    if calls.has_ended_on_thread:
        if kind in calls.raised_on_threads:
            return ""
        fact = (
            f"This call ran in another process, and no call of {calls.name}() on a thread has raised {kind}."
        )
    elif calls.has_succeeded or not calls.has_enough_failures:
        return ""
    else:
        fact = f"This call ran in another process, where no call of {calls.name}() has succeeded."
    return f"{fact} {_REMEDY}"


def await_evidence(run: RunProgress, at: int) -> None:
    """Wait briefly for further calls, if they would decide whether the error that a task's reader gets has a note."""

    def is_decided() -> bool:
        calls = None if run.done else _calls_around(run, run.roots.get(at, at))
        return calls is None or calls.has_ended_on_thread or calls.has_succeeded or calls.has_enough_failures

    if run.backend.must_await or is_decided():
        return
    with run.changed:
        run.task_waiters += 1
    try:
        run.backend.wait(run.changed, is_decided, EVIDENCE_SECS)
    finally:
        with run.changed:
            run.task_waiters -= 1


class _Moment(NamedTuple):
    """The outcomes of a run's tasks after one of its updates."""

    is_done: bool
    states: bytes
    attempts: list[int]
    errors: dict[int, TaskFailure]


class _Calls:
    """What the calls of one function have done in a run, up to a moment."""

    def __init__(self, run: RunProgress, placements: Sequence[FunctionPlacement], moment: _Moment) -> None:
        launches = [launch for placement in placements for launch in placement.launches.copy().values()]
        on_threads = [launch for launch in launches if launch.location is Location.THREAD]
        in_processes = [launch for launch in launches if launch.location is Location.PROCESS]
        self.name = placements[0].name
        self.raised_in_processes = _raised_in(in_processes, moment)
        self.raised_on_threads = set(_raised_in(on_threads, moment).values())
        self.has_ended_on_thread = bool(self.raised_on_threads) or _has_value_from(on_threads, moment)
        self.has_enough_failures = moment.is_done or len(self.raised_in_processes) >= ENOUGH_FAILURES
        # A result may also come from the cache, and a chunk that has failed may have had good items.
        tasks = itertools.chain(*(launch.tasks for launch in launches), _submitted_tasks(run, placements))
        states = (moment.states[task] for task in tasks if task < len(moment.states))
        errors = (stored_error(run, task) for task in self.raised_in_processes)
        self.has_succeeded = StateCode.COMPLETED in states or any(map(_has_good_item, errors))


_known: Final[weakref.WeakKeyDictionary[RunProgress, tuple[object, list[_Calls]]]] = (
    weakref.WeakKeyDictionary()
)
"""For each run, its version and the calls of its functions then. Any thread reads or sets an entry."""


def _calls_around(run: RunProgress, at: int) -> _Calls | None:
    """Return the calls of a task's function, if that has raised in a process."""
    failure = run.errors.get(at)
    if run.placements is None or failure is None or not is_functions_own(failure.report):
        return None
    with run.changed:
        version = run.version, run.done
        known_version, functions = _known.get(run, (None, []))
        moment = None
        if version != known_version:  # a program may read thousands of errors
            moment = _Moment(run.done, bytes(run.states), list(run.attempts), run.errors.copy())
    if moment is not None:
        by_function: dict[object, list[FunctionPlacement]] = {}
        for placement in run.placements.of_run:
            by_function.setdefault(placement.function, []).append(placement)
        functions = [_Calls(run, placements, moment) for placements in by_function.values()]
        _known[run] = version, functions
    return next((calls for calls in functions if at in calls.raised_in_processes), None)


def _raised_in(launches: Sequence[Launch], moment: _Moment) -> dict[int, str]:
    """Return the type of the error of each task whose last attempt has failed in one of these batches."""
    return {
        task: moment.errors[task].report.type
        for launch in launches
        for task in filter(moment.errors.__contains__, launch.tasks)
        if moment.states[task] == StateCode.FAILED and moment.errors[task].attempt in launch.attempts
    }


def _has_value_from(launches: Sequence[Launch], moment: _Moment) -> bool:
    calls = (call for launch in launches for call in zip(launch.tasks, launch.attempts, strict=True))
    return any(task < len(moment.attempts) and moment.attempts[task] == attempt for task, attempt in calls)


def _submitted_tasks(run: RunProgress, placements: Sequence[FunctionPlacement]) -> Iterator[int]:
    """Yield the tasks of the placements that belong to the submitted workflow, including those that no worker was given."""
    for placement in placements:
        if run.placements is None or placement not in run.placements.own:
            continue
        for at in placement.positions:
            name = ParsedId(run.ids[at]).without_expander
            yield from items_of_dynamic_map(run, name) if name in run.flow.expansions else (at,)


def _has_good_item(error: BaseException | None) -> bool:
    if error is None:
        return False
    return bool(failed_item(error)) or any(text is None for _, text in outcomes_in(error) or ())
