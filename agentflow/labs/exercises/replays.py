"""Runs a test's scenario in the user's process, and warns if that is not the run that was graded.

Law: the simulation of a failed test has a violated `check()`, from the time of the failure on. A rewind therefore
removes the violation until the same run gets there again. If an assertion names no event, the last one before it is
marked.
"""

from __future__ import annotations

import traceback
import warnings
import weakref
from collections.abc import Iterable
from typing import Any, NamedTuple

from agentflow._util.context_variables import setting
from agentflow.check import judge_running
from agentflow.check.properties import checked_properties
from agentflow.errors import InvalidConfig
from agentflow.labs.exercises.failures import (
    VERDICTS,
    Failure,
    check_result,
    failure_of,
    simulation_in,
)
from agentflow.labs.exercises.isolation.connection import Ungradable
from agentflow.labs.exercises.isolation.student_random import SEARCH_SEED, replay_guard, seeded
from agentflow.labs.exercises.runner import Outcome, Test
from agentflow.labs.exercises.scenario_runs import Progress, ScenarioRuns
from agentflow.labs.workloads.result import WorkloadResult
from agentflow.simulation.simulation import Simulation, set_rejection
from agentflow.simulation.spec import scenario_guard


class _GradedRun(NamedTuple):
    """What a replay needs to know of a failed run.

    Attributes
    ----------
    fingerprint : int or None
        The hash of its events, if the replay must have the same.
    isolated_failure : str
        Its failure, if only the student process can notice that.
    stopped_at : Progress or None
        Where a limit ended it. Without that limit, the replay might never end.
    """

    fingerprint: int | None = None
    isolated_failure: str = ""
    stopped_at: Progress | None = None


_graded = weakref.WeakKeyDictionary[Any, dict[tuple[Any, int], _GradedRun]]()
"""For each checked class, its failed runs by scenario and seed."""


def remember(node: Any, test: Test, seeds: Iterable[int], outcome: Outcome) -> None:
    """Keep what a replay needs of a test's failed run, in place of earlier runs with these seeds."""
    runs = _graded.setdefault(node, {})
    for seed in seeds:
        runs.pop((test.scenario, seed), None)
    failure = outcome.failure
    if failure is None or outcome.seed is None:
        return
    if failure.needs_isolation:
        runs[test.scenario, outcome.seed] = _GradedRun(
            isolated_failure=failure.message, stopped_at=failure.stopped_at
        )
    elif (sim := failure.run) is not None and judge_running(sim.trace, sim.trace.at):
        runs[test.scenario, outcome.seed] = _GradedRun(_fingerprint(sim))


def replayed(node: Any, test: Test, seed: int, line: str) -> Any:
    """Return the result of a scenario, or the simulation in which it failed. `line` is the Python of this call."""
    graded = _graded.get(node, {}).get((test.scenario, seed), _GradedRun())
    runs = ScenarioRuns(graded.stopped_at)
    result, failure = _run(node, test, seed, runs)
    if graded.isolated_failure:
        failure = Failure(
            f"{graded.isolated_failure}\nThe last check noticed this. A replay does not enforce that rule."
        )
        if simulation_in(result) is None:
            result = runs.latest or _without_nodes(seed)
    sim = simulation_in(result)
    if sim is not None and failure is not None and failure.blame != "scenario":
        set_rejection(sim, failure.rejection(sim, test.name, line))
    if isinstance(result, Simulation):
        _adopt_checks(result, test)
    if graded.fingerprint is not None and graded.fingerprint != _fingerprint(sim):
        warnings.warn(
            "this is not the run that was graded, because the seed does not determine what the nodes do. Use ctx.random "
            "in place of a generator of your own, ctx.now in place of a real clock, and sorted() to loop over a set",
            stacklevel=3,
        )
    return result


def _run(node: Any, test: Test, seed: int, runs: ScenarioRuns) -> tuple[Any, Failure | None]:
    """Run a scenario. Return its result or its failed simulation, and the failure if there is one."""
    try:
        with seeded(SEARCH_SEED), setting(scenario_guard, replay_guard), runs.watching():
            result = test.scenario(node, seed)
            # A sweep, a search or a verdict states its own failure.
            is_run = isinstance(result, Simulation | WorkloadResult)
            return result, check_result(result, test.properties, test.decisions) if is_run else None
    except Exception as error:
        sim = runs.failed_in(error) or _without_nodes(seed)
        return sim, _explain(error, sim)


def _explain(error: Exception, sim: Simulation) -> Failure:
    try:
        failure = failure_of(error, sim)
    except Ungradable as reason:
        raise InvalidConfig(
            f"for the teacher: the test cannot be graded, because {reason}", field="tests"
        ) from error
    if failure.event is None and not isinstance(error, VERDICTS):
        failure.message += "\n" + "".join(traceback.format_exception(error))
    return failure


def _without_nodes(seed: int) -> Simulation:
    """Return the simulation of a test that failed before it created one, such as for a missing role."""
    return Simulation(masters=0, seed=seed)


def _adopt_checks(sim: Simulation, test: Test) -> None:
    """Make a simulation's `check()` and its player check what the test does."""
    missing = [each for each in checked_properties(test.properties) if each not in sim.properties]
    sim.properties += tuple(missing)
    if test.decisions is not None:
        sim.default_decisions = test.decisions


def _fingerprint(sim: Simulation | None) -> int:
    """Hash the events without their payloads, whose classes are mirrors in a graded run."""
    records = () if sim is None else sim.trace
    return hash(tuple((each.time, each.node, each.kind, each.source, each.destination) for each in records))
