"""Tries a class under seeds, and says what came of it.

Law: whatever a student's program does, and whatever a test does, ends in an `Outcome`.
"""

from __future__ import annotations

import time
import traceback
from collections.abc import Callable, Iterable, Sequence
from types import TracebackType
from typing import Any, Self

import msgspec

from agentflow.check import judge_running
from agentflow.errors import AgentflowError
from agentflow.labs.exercises.grader_side import Limits, MissingAttribute, Stopped, StudentProcess
from agentflow.labs.exercises.schedules import Counterexample, Schedule
from agentflow.simulation.simulation import Simulation

__all__ = ["Grader", "Outcome", "Test"]


class Test(msgspec.Struct, frozen=True):
    """One thing that is asked of a student's class.

    Parameters
    ----------
    name : str
        What holds if it is passed: "two proposers agree".
    scenario : callable
        Takes the class and a seed. It returns a `Simulation` that it ran, which is then judged, or what `explore`
        returned; it may assert things, with words that become the hint.
    properties : sequence
        What must hold of the simulation, besides that no node raises: see `agentflow.always`.
    decisions : sequence of str
        What is asked of `ctx.decide`, as in `Simulation.check`.
    points : float
        What it counts.
    seeds : iterable of int
        The seeds that students may know. A test of several is tried with the hidden ones too.
    hint : str
        What to think about; it follows what happened.
    """

    __test__ = False  # not one of pytest's

    name: str
    scenario: Callable[[Any, int], Any]
    properties: Sequence[Any] = ()
    decisions: Sequence[str] = ("agreement", "validity")
    points: float = 1.0
    seeds: Iterable[int] = range(5)
    hint: str = ""


class Outcome(msgspec.Struct, frozen=True):
    """What came of one test.

    Attributes
    ----------
    test : str
        Its name.
    possible, points : float
        What it counts, and what was earned.
    seed : int or None
        The seed under which it failed.
    hint : str
        What happened, and what to think about.
    sim : Simulation or None
        The run that failed.
    printed : str
        What the nodes printed in it.
    """

    test: str
    possible: float
    points: float = 0.0
    seed: int | None = None
    hint: str = ""
    details: str = ""
    sim: Any = None
    printed: str = ""

    @property
    def passed(self) -> bool:
        """Whether nothing went wrong."""
        return not self.hint


class _Failure(msgspec.Struct):
    message: str
    sim: Any = None
    details: str = ""


class Grader:
    """Tries one class.

    Parameters
    ----------
    limits : Limits
        What its program may use.
    load : callable
        Brings the class into a student's process.
    folder : path, optional
        Where that runs.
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
        """Return the process with the class in it."""
        if self._process is None:
            self._process = StudentProcess(self._limits, self._folder)
            try:
                self._load(self._process)
            except BaseException:
                self._end()
                raise
        return self._process

    def outcome(self, test: Test, seeds: Iterable[int], name: str) -> Outcome:
        """Run a test under its seeds, up to the first that fails."""
        began = False
        for seed in seeds:
            try:
                process = self.open()
            except Stopped as error:
                return Outcome(name, test.points, 0.0, seed, f"the class cannot be used: {error}")
            if not began:
                process.until, began = time.monotonic() + self._limits.seconds, True
            process.printed.clear()
            failure = self._try(test, process, seed)
            if failure is not None:
                message = failure.message
                end = "" if message.endswith((".", "?", "!")) else "."
                hint = f"{message}{end} {test.hint}" if test.hint else message
                printed = "".join(process.printed)
                return Outcome(name, test.points, 0.0, seed, hint, failure.details, failure.sim, printed)
        return Outcome(name, test.points, test.points)

    def _try(self, test: Test, process: StudentProcess, seed: int) -> _Failure | None:
        try:
            failure = self._run(test, process, seed)
            if name := process.shared():
                text = f"all nodes share one {name!r}, as they never could on several machines: make it in on_start"
                return _Failure(text, failure and failure.sim)
            return failure
        except Stopped as error:
            self._end()
            return _Failure(str(error), _sim_in(error))

    @staticmethod
    def _run(test: Test, process: StudentProcess, seed: int) -> _Failure | None:
        try:
            return _check_result(test.scenario(process.node, seed), test)
        except Exception as error:
            sim = _sim_in(error)
            raised = None if sim is None else judge_running(sim.trace, sim.trace.at)
            if raised is not None and raised.is_violated:  # which is why the test found something else
                return _Failure(_first_line(raised.explanation), sim, raised.explanation)
            if isinstance(error.__cause__, MissingAttribute):  # a property looked for it
                return _Failure(str(error.__cause__), sim)
            if isinstance(error, AssertionError | AgentflowError | MissingAttribute):
                return _Failure(_first_line(str(error)) or "an assertion of the test does not hold", sim)
            # The test looks for what the class does not have, or is wrong itself.
            text = f"the test could not go on: {type(error).__name__}: {error}"
            return _Failure(_first_line(text), sim, "".join(traceback.format_exception(error)))


def _check_result(made: Any, test: Test) -> _Failure | None:
    """Judge what a scenario returned."""
    if isinstance(made, Simulation):
        verdict = made.check(*test.properties, decisions=test.decisions)
        return None if verdict else _Failure(_first_line(verdict.explanation), made, verdict.explanation)
    if made is None or bool(made):
        return None
    return _Failure(
        _first_line(str(getattr(made, "explanation", made))), getattr(made, "sim", None), str(made)
    )


def _first_line(text: str) -> str:
    return text.strip().partition("\n")[0]


def _sim_in(error: BaseException) -> Any:
    """Return the simulation that a scenario had made when it failed."""
    if isinstance(error, Counterexample):
        return error.sim
    for frame, _ in reversed(list(traceback.walk_tb(error.__traceback__))):  # a scenario may play several
        for value in frame.f_locals.values():
            if isinstance(value, Simulation):
                return value
            if isinstance(value, Schedule):
                return value.sim
    return None
