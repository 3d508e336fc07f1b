"""Exercises that grade themselves: write a class with callbacks, and see which test fails, under which seed and why.

::

    from agentflow.labs import exercises

    exercises.get("paxos")              # the statement, and a class with gaps
    exercises.check("paxos", Paxos)     # a DataFrame: test, points, passed, seed, hint

The modules:

- `exercise`, `trying`, `report`: what an exercise is, how a class is tried under seeds, and what a person sees of it.
- `grader_side`, `student_side`, `values`: the student's class runs in a process of its own, which learns of one event at a
  time. What it says comes back as data and is judged in the grader's process.
- `student_limits`, `student_notebook`: what that process does not let a class do, and how it finds it.
- `submissions`, `student_files`, `grading`: find students' files, copy or unpack them, and make a row for each student and test.
- `assignment`, `nbgrader_score`: write an exercise as a notebook for nbgrader, and report the points of its test cells.
- `course`: the exercises that come with agentflow.
"""

import importlib as _importlib
import typing as _typing

_HOME = {
    "check": "course",
    "get": "course",
    "names": "course",
    "Exercise": "exercise",
    "Test": "exercise",
    "Limits": "grader_side",
    "Report": "report",
    "grade": "grading",
}

__all__ = sorted(_HOME)


def __getattr__(name: str) -> _typing.Any:
    # A student's process imports this package too, and has no use for the tests.
    if name not in _HOME:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(_importlib.import_module(f"{__name__}.{_HOME[name]}"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return __all__


if _typing.TYPE_CHECKING:
    from agentflow.labs.exercises.course import check as check
    from agentflow.labs.exercises.course import get as get
    from agentflow.labs.exercises.course import names as names
    from agentflow.labs.exercises.exercise import Exercise as Exercise
    from agentflow.labs.exercises.exercise import Test as Test
    from agentflow.labs.exercises.grader_side import Limits as Limits
    from agentflow.labs.exercises.grading import grade as grade
    from agentflow.labs.exercises.report import Report as Report
