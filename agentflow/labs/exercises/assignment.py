"""Writes an exercise as the source notebook of an nbgrader assignment.

The cells carry version 3 of nbgrader's metadata. The class is the solution cell, and the tests are locked cells with points.
Hidden seeds stand between the markers that nbgrader removes for students. `nbgrader_score` recognizes a test cell by its
first line.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from agentflow.labs.exercises.exercise import Exercise, Test

__all__ = ["notebook"]

_IMPORT: Final = "from agentflow.labs import exercises"
"""Each test cell imports what it uses: a student may have given these names to something else."""

_VERDICT: Final = "assert checked.passed[0], checked.hint[0]\nchecked.score"


def notebook(exercise: Exercise, name: str, seeds: Sequence[int] = ()) -> dict[str, Any]:
    """Make the teacher's notebook.

    Parameters
    ----------
    exercise : Exercise
        The exercise.
    name : str
        The name by which `get` finds it.
    seeds : sequence of int
        Hidden seeds.
    """
    cells = [
        _cell("markdown", f"{exercise.name}-statement", exercise.statement, locked=True),
        _cell("code", f"{exercise.name}-class", with_marks(exercise.skeleton), solution=True),
        _cell("code", f"{exercise.name}-import", _IMPORT, locked=True),
    ]
    for number, test in enumerate(exercise.tests, 1):
        call = f"exercises.check({name!r}, {exercise.class_name}, test={test.name!r}"
        source = f"# {test.name}\nfrom IPython.display import display\n{_IMPORT}\n\nchecked = {call})\ndisplay(checked)\n{_VERDICT}"
        cells.append(_graded(f"{exercise.name}-test-{number}", source, test))
        if seeds and len(list(test.seeds)) > 1:
            source = (
                f"# {test.name}: tried with other seeds when it is graded\n### BEGIN HIDDEN TESTS\n"
                f"{_IMPORT}\n\nchecked = {call}, seeds={list(seeds)})\n{_VERDICT}\n### END HIDDEN TESTS"
            )
            cells.append(_graded(f"{exercise.name}-hidden-{number}", source, test))
    return {
        "cells": cells,
        "metadata": {
            "kernelspec": {"display_name": "Python 3", "language": "python", "name": "python3"},
            "language_info": {"name": "python"},
        },
        "nbformat": 4,
        "nbformat_minor": 5,
    }


def with_marks(skeleton: str) -> str:
    r"""Put solution markers around the gaps; nbgrader removes what a teacher writes between them.

    Examples
    --------
    >>> print(with_marks("def f():\n    raise NotImplementedError('add one')"))
    def f():
        # add one
        ### BEGIN SOLUTION
        raise NotImplementedError('add one')
        ### END SOLUTION
    """
    gap = re.compile(r"^( *)(raise NotImplementedError\((?:[\"'](.*)[\"'])?\))$", re.MULTILINE)

    def mark(found: re.Match[str]) -> str:
        indent, line, words = found.groups()
        lines = [f"# {words}"] if words else []
        return "\n".join(indent + each for each in (*lines, "### BEGIN SOLUTION", line, "### END SOLUTION"))

    return gap.sub(mark, skeleton.rstrip())


def _graded(name: str, source: str, test: Test) -> dict[str, Any]:
    cell = _cell("code", name, source, locked=True, grade=True)
    cell["metadata"]["nbgrader"]["points"] = test.points
    return cell


def _cell(kind: str, name: str, source: str, **marks: bool) -> dict[str, Any]:
    made: dict[str, Any] = {
        "cell_type": kind,
        "id": name,
        "metadata": {
            "nbgrader": {
                **dict.fromkeys(("grade", "locked", "solution", "task"), False),
                **marks,
                "grade_id": name,
                "schema_version": 3,
            }
        },
        "source": source.splitlines(keepends=True),
    }
    return made if kind == "markdown" else {**made, "execution_count": None, "outputs": []}


def written(made: dict[str, Any]) -> str:
    """Serialize a notebook as Jupyter does."""
    return json.dumps(made, indent=1, ensure_ascii=False) + "\n"
