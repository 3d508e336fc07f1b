"""Runs an exercise's tests on a student's class.

Every test ends in an `Outcome`, whatever the student's code does. A test that cannot be graded faithfully raises.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import TracebackType
from typing import Any, Self

import msgspec

from agentflow.check import judge_running
from agentflow.core.custom_nodes.callback_errors import describe_error
from agentflow.errors import AgentflowError, InvalidConfig
from agentflow.labs.exercises.isolation.class_outline import has_callbacks
from agentflow.labs.exercises.isolation.connection import Limits, Stalled, Stopped, Ungradable
from agentflow.labs.exercises.isolation.grader_side import StudentProcess
from agentflow.labs.exercises.isolation.mirrors import is_mirror
from agentflow.labs.exercises.raft_monitor import RaftMonitor
from agentflow.labs.exercises.schedules import Counterexample, Schedule
from agentflow.labs.exercises.testbed import Testbed
from agentflow.labs.workloads.result import WorkloadResult
from agentflow.model_checker.counterexample import UNLESS_FIFO
from agentflow.simulation.node_edits import UnrepeatableScenario
from agentflow.simulation.simulation import Simulation, world_of


class Test(msgspec.Struct, frozen=True):
    """One test of an exercise.

    Parameters
    ----------
    name : str
        The claim that it tests, such as "two proposers agree".
    scenario : callable
        Takes the class and a seed. It may return a finished `Simulation`, which is then checked, or the
        result of `explore`, `sweep` or `workload`. It may also assert; the assertion's message becomes the hint.
    properties : sequence
        Properties to check on the simulation (see `agentflow.always`). An exception in a node always
        fails the test.
    decisions : sequence of str, optional
        The properties to check on `ctx.decide`, as in `Simulation.check`.
    points : float
        The points for passing.
    seeds : iterable of int
        The public seeds. A test with several is also run with the hidden seeds.
    hint : str
        Advice that is appended to the description of a failure.
    """

    __test__ = False  # not one of pytest's

    name: str
    scenario: Callable[[Any, int], Any]
    properties: Sequence[Any] = ()
    decisions: Sequence[str] | None = None
    points: float = 1.0
    seeds: Iterable[int] = range(5)
    hint: str = ""


class Outcome(msgspec.Struct, frozen=True):
    """The result of one test.

    Attributes
    ----------
    test : str
        The test's name.
    possible, points : float
        The maximum and the earned points.
    seed : int or None
        The seed with which it failed.
    hint : str
        A one-line description of the failure, followed by the test's advice.
    details : str
        The full explanation or traceback.
    sim : Simulation or None
        The failed run.
    printed : str
        What the nodes printed during that run.
    overview : RaftMonitor, WorkloadResult or None
        The terms and logs of that run if it had Raft groups, or its result if it was a workload.
    note : str
        A remark for the table of grades, which does not affect the points.
    """

    test: str
    possible: float
    points: float = 0.0
    seed: int | None = None
    hint: str = ""
    details: str = ""
    sim: Any = None
    printed: str = ""
    overview: RaftMonitor | WorkloadResult | None = None
    note: str = ""

    @property
    def passed(self) -> bool:
        """Whether the test passed."""
        return not self.hint


class _Failure(msgspec.Struct):
    message: str
    sim: Any = None
    details: str = ""
    overview: RaftMonitor | WorkloadResult | None = None
    advice: str | None = None
    """Replaces the test's advice if the failure is not the one that the test looks for."""


class Grader:
    """Runs tests on one class in a student process, which it restarts after a crash or a timeout.

    Parameters
    ----------
    limits : Limits
        The resource limits of the process.
    load : callable
        Loads the class into a new process.
    folder : path, optional
        A folder from which the process can import modules.
    """

    def __init__(self, limits: Limits, load: Callable[[StudentProcess], None], folder: Any = None) -> None:
        self._limits = limits
        self._load = load
        self._folder = folder
        self._process: StudentProcess | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: Any, trace: TracebackType | None) -> None:
        self._end()

    def _end(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            process.close()

    def open(self) -> StudentProcess:
        """Return the student process, starting it and loading the class if necessary."""
        if self._process is None:
            self._process = StudentProcess(self._limits, self._folder)
            try:
                self._load(self._process)
            except BaseException:
                self._end()
                raise
        return self._process

    def outcome(self, test: Test, seeds: Iterable[int], name: str, solution: str = "") -> Outcome:
        """Run a test with each seed, and stop at the first failure.

        `solution` names the module with our own solution, whose classes earn no points.

        Raises
        ------
        InvalidConfig
            If the test would not run as it does with the class in this process, or reached only the wall-clock limit.
        """
        began = False
        for seed in seeds:
            try:
                process = self.open()
                if not began:
                    process.prepare(test.scenario, test.properties)
                    began = True
                if solution and solution in process.modules():
                    return Outcome(name, test.points, hint=f"the class comes from {solution}; write your own")
            except Stopped as error:
                self._after_stop(test, error)
                hint = str(error) if began else f"the class cannot be used: {error}"
                return Outcome(name, test.points, 0.0, seed, hint)
            process.connection.printed.clear()
            failure = self._try(test, process, seed)
            if failure is not None:
                message = _for_student(failure.message)
                end = "" if message.endswith((".", "?", "!")) else "."
                advice = test.hint if failure.advice is None else failure.advice
                hint = f"{message}{end} {advice}" if advice else message
                printed = "".join(process.connection.printed)
                return Outcome(
                    name,
                    test.points,
                    0.0,
                    seed,
                    hint,
                    failure.details,
                    failure.sim,
                    printed,
                    failure.overview,
                )
        return Outcome(name, test.points, test.points)

    def _after_stop(self, test: Test, error: Stopped) -> None:
        """Discard the process, and refuse to score the test if the solution may not be to blame."""
        self._end()
        if isinstance(error, Stalled):
            raise InvalidConfig(f"the test {test.name!r} has no result: {error}", field="limits") from error

    def _try(self, test: Test, process: StudentProcess, seed: int) -> _Failure | None:
        try:
            used_before = process.connection.stopwatch.used
            failure = self._run(test, process, seed)
            name, may_be_harmless = process.shared()
            if name and may_be_harmless and failure is None:
                # A global may be a cache, or count for debugging. Then the nodes also pass without what is written to it.
                process.connection.stopwatch.used = used_before
                process.isolate()
                failure = self._run(test, process, seed)
                if not process.shared()[0] and failure is None:
                    return None
            if name:
                text = f"all nodes share one {name!r}, which is impossible on separate machines: create it in on_start"
                return _Failure(text, failure and failure.sim, failure.message if failure else "", advice="")
            return failure
        except Stopped as error:
            self._after_stop(test, error)
            return _Failure(str(error), _sim_in(error), overview=_raft_in(error), advice="")
        except Ungradable as error:
            self._end()
            raise InvalidConfig(
                f"for the teacher: the test {test.name!r} cannot be graded, because {error}", field="tests"
            ) from error

    @staticmethod
    def _run(test: Test, process: StudentProcess, seed: int) -> _Failure | None:
        try:
            return _check_result(test.scenario(process.node, seed), test)
        except UnrepeatableScenario as error:
            raise Ungradable(str(error)) from error
        except Exception as error:
            failure, raft = _failure_of(error), _raft_in(error)
            if raft is not None and raft.advice:
                failure.advice = raft.advice
            return msgspec.structs.replace(failure, overview=raft)


def _failure_of(error: Exception) -> _Failure:
    """Explain an exception that a scenario raised."""
    sim = _sim_in(error)
    raised = None if sim is None else judge_running(sim.trace, sim.trace.at)
    if raised is not None and raised.is_violated:  # the root cause of whatever the test noticed
        return _Failure(_first_line(raised.explanation), sim, raised.explanation, advice="")
    if sim is not None and _is_about_unstarted_node(error, sim):
        raise Ungradable(
            "it uses sim.node(...) before the nodes have started, when that is None. Call sim.run_for(0) before "
            "reading a node, and change one with sim.at(0, ...)"
        ) from error
    for each in (error, error.__cause__):
        if isinstance(each, AttributeError) and is_mirror(each.obj):
            owner = (
                "the node"
                if has_callbacks(type(each.obj))
                else getattr(each.obj, "__name__", type(each.obj).__name__)
            )
            return _Failure(f"{owner} has no attribute {each.name!r}, and this test looks at it", sim)
    if isinstance(error, AssertionError | AgentflowError):
        message = _first_line(str(error)) or "an assertion of the test does not hold"
        return _Failure(_with_overtaking(message, str(error)), sim, str(error))
    # Either the class lacks something that the test expects, or the test has a bug.
    text = f"the test could not continue: {describe_error(error)}"
    return _Failure(_first_line(text), sim, "".join(traceback.format_exception(error)))


def _is_about_unstarted_node(error: Exception, sim: Simulation) -> bool:
    """Return whether a scenario used None as an object before any node ran, so that no node is to blame."""
    host = world_of(sim).host
    # A failed assignment does not set `error.obj`.
    is_about_none = isinstance(error, AttributeError) and str(error).startswith("'NoneType' object")
    return is_about_none and not any(host.incarnation(name) for name in host.nodes)


def _for_student(message: str) -> str:
    """Reword a verdict's advice to continue the run, which only the teacher can follow. A sweep has only the text."""
    advice = r" run for another (\S+ s) and check again"
    if found := re.fullmatch(rf"(.*), and there is time left:{advice}", message):
        claim, left = found.groups()
        return f"{claim}, but the test ended {left} before the deadline. For the teacher: run the scenario longer"
    if found := re.fullmatch(rf"(.* true yet), and (.*)\. Then{advice}", message):
        claim, faults, left = found.groups()
        return (
            f"{claim}, but the test ended during a fault, when no deadline applies. "
            f"For the teacher: {faults}. Then run the scenario for another {left}"
        )
    return message


def _check_result(made: Any, test: Test) -> _Failure | None:
    """Check the simulation, exploration, sweep or workload that a scenario returned."""
    if isinstance(made, Simulation):
        verdict = made.check(*test.properties, decisions=test.decisions)
        return None if verdict else _Failure(_first_line(verdict.explanation), made, verdict.explanation)
    if hasattr(made, "columns"):
        return _check_sweep(made, test)
    if made is None or bool(made):
        return None
    if isinstance(made, WorkloadResult):  # its last messages are only the final reads, so they are not drawn
        return _Failure(_first_line(made.explanation), overview=made)
    message = _first_line(str(getattr(made, "explanation", made)))
    return _Failure(_with_overtaking(message, str(made)), getattr(made, "sim", None), str(made))


def _with_overtaking(message: str, details: str) -> str:
    """Add a counterexample's note on overtaking. It is read from the text, which is all that an assertion has."""
    notes = [line for line in details.splitlines()[1:] if line.endswith(UNLESS_FIFO)]
    return f"{message.rstrip('.:')}. {notes[0]}" if notes else message


def _check_sweep(table: Any, test: Test) -> _Failure | None:
    if not {"seed", "verdict", "explanation"} <= set(table.columns):
        raise Ungradable(
            "it returns a table that is not a sweep's; return the whole sweep, or assert what must hold"
        )
    if test.properties or test.decisions is not None:
        raise Ungradable(
            "a finished sweep cannot be checked again; give properties= and decisions= to the sweep"
        )
    for row in table[table.verdict != "ok"].itertuples():
        message = _first_line(row.explanation).removeprefix("InvalidConfig: ")
        return _Failure(f"with seed {row.seed} of the sweep, {message}", None, row.explanation)
    return None


def _first_line(text: str) -> str:
    return text.strip().partition("\n")[0]


def _sim_in(error: BaseException) -> Any:
    """Return the simulation that a scenario was running when it raised."""
    if isinstance(error, Counterexample):
        return error.sim
    for value in _locals_in(error):
        if isinstance(value, Simulation):
            return value
        if isinstance(value, Schedule | Testbed):
            return value.sim
    return None


def _raft_in(error: BaseException) -> RaftMonitor | None:
    """Return the terms and logs of the testbed that a scenario was running when it raised."""
    bed = next((value for value in _locals_in(error) if isinstance(value, Testbed)), None)
    return bed.raft if bed is not None and bed.raft.groups else None


def _locals_in(error: BaseException) -> Iterator[Any]:
    """Yield the local variables of a traceback, innermost first, because a scenario may have several runs."""
    for frame, _ in reversed(list(traceback.walk_tb(error.__traceback__))):
        # An object whose constructor has raised is not whole.
        yield from (
            each
            for name, each in frame.f_locals.items()
            if (name, frame.f_code.co_name) != ("self", "__init__")
        )
