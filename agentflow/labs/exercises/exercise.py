"""The `Exercise` class: a statement, a skeleton class with gaps, and tests with hints.

Tests run in the grader's process and the student's class in another, so the class cannot see the tests or
their seeds.
"""

from __future__ import annotations

import inspect
import operator
import os
import re
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from agentflow._util.system.paths import path_of
from agentflow.errors import InvalidConfig
from agentflow.introspection.late_annotations import signature_of
from agentflow.labs.exercises.isolation.class_outline import has_callbacks
from agentflow.labs.exercises.isolation.connection import SEEDS, Limits
from agentflow.labs.exercises.nbgrader import source_notebook
from agentflow.labs.exercises.replays import remember, replayed
from agentflow.labs.exercises.runner import Grader, Outcome, Test
from agentflow.labs.exercises.skeletons import graded_class
from agentflow.user_files.text import read_text, trimmed

if TYPE_CHECKING:
    from agentflow.labs.exercises.report import Report


LABS: Final = ("at_most_once", "primary_backup", "raft", "store", "shards")
"""The exercises that build one system, in their order."""

GLOMERS: Final = tuple(
    f"glomers_{name}" for name in ("echo", "ids", "broadcast", "counter", "log", "transactions")
)
"""The challenges of Gossip Glomers, in their order."""

NAMES: Final = (
    "lamport_clock",
    "ring_election",
    "mutual_exclusion",
    "causal_broadcast",
    "two_phase_commit",
    "paxos",
    "register",
    "lock_service",
    *GLOMERS,
    *LABS,
)
"""The exercises in `course`, in teaching order."""

Part: TypeAlias = tuple[str, Test, Sequence[int]]
"""A row of the report: its name, the test and the seeds."""


class Exercise:
    r"""An exercise that grades itself.

    Parameters
    ----------
    name : str
        Its name in commands and files, made of letters, digits, `-` and `_`.
    statement : str
        The task, in Markdown.
    skeleton : str or class
        The class to complete, or its source. Several roles are classes nested in it.
    tests : sequence of Test
        The tests, with unique names.
    limits : Limits, optional
        The resource limits of a student's code.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> def answers(node, seed):
    ...     sim = Simulation(seed=seed, nodes={"a": node})
    ...     assert sim.ask("a", "hi") == "HI", "say it loudly: msg.upper()"
    >>> skeleton = "class Echo:\n    def on_local(self, msg, ctx): ..."
    >>> echo = Exercise(name="echo", statement="Answer.", skeleton=skeleton, tests=[Test("it is loud", answers)])
    >>> class Echo:
    ...     def on_local(self, msg, ctx):
    ...         ctx.reply(msg)
    >>> echo.check(Echo).hint[0]
    'say it loudly: msg.upper()'
    """

    def __init__(
        self,
        *,
        name: str,
        statement: str,
        skeleton: str | type,
        tests: Sequence[Test],
        limits: Limits | None = None,
    ) -> None:
        if not re.fullmatch(r"[\w-]+", name):
            raise InvalidConfig(
                f"an exercise's name may contain only letters, digits, - and _, not {name!r}", field="name"
            )
        source = skeleton if isinstance(skeleton, str) else _source_of(skeleton)
        class_name = graded_class(source)
        for test in tests:
            _check_scenario(test)
        names = [test.name for test in tests]
        if not tests or len(set(names)) < len(names):
            raise InvalidConfig(f"tests need unique names, not {names}", field="tests")
        self.name = name
        self.statement = textwrap.dedent(statement).strip()
        self.skeleton = textwrap.dedent(source).strip() + "\n"
        self.class_name = class_name
        """The name that the student's class must have in a notebook."""
        self.tests = tuple(tests)
        self.limits = limits or Limits()

    def check(self, node: Any, *, test: str = "", seeds: Iterable[int] | None = None) -> Report:
        """Run the tests on a class, and return a table with a row for each test.

        Parameters
        ----------
        node : class
            The student's solution.
        test : str
            The name of a single test to run.
        seeds : iterable of int, optional
            Seeds to use instead of each test's own.

        Returns
        -------
        Report
            A DataFrame with the columns test, points (earned), passed, seed (of the failure), hint and violated (the
            safety property that the failed run broke, or ""). In a notebook, it also shows diagrams of the failed runs.
            A test whose scenario ends too early or raises is not scored, and has NaN points.

        Raises
        ------
        InvalidConfig
            If a test does something that cannot be graded faithfully, or the machine is too busy to finish it.
        """
        from agentflow.labs.exercises.report import Report

        if not isinstance(node, type) and not inspect.isfunction(node):
            raise InvalidConfig(
                f"check() takes the class itself, not {node!r}: every start of a node creates a new object",
                field="node",
            )
        for role in (node, *vars(node).values()):
            # Its copy would have a `__dict__`, and so pass here although no simulation accepts it.
            if isinstance(role, type) and has_callbacks(role) and not role.__dictoffset__:
                raise InvalidConfig(
                    f"{role.__name__} cannot be a node, because it has slots; remove them", field="node"
                )
        parts = self.parts(self._chosen(test), seeds=seeds, hidden=seeds_in(None))
        with Grader(self.limits, lambda process: process.take(node)) as grader:
            outcomes = self.outcomes(grader, parts)
            calls = [
                self._replay_call(node, each.name, outcome.seed)
                for (_, each, _), outcome in zip(parts, outcomes, strict=True)
            ]
            report = Report.of(outcomes, calls)
        for (_, each, tried), outcome in zip(parts, outcomes, strict=True):
            remember(node, each, tried, outcome)
        return report

    def outcomes(self, grader: Grader, parts: Iterable[Part]) -> list[Outcome]:
        """Run each part on the grader's class, and return the outcomes."""
        solution = f"{__package__}.reference.{self.name}" if self.name in LABS else ""
        return [grader.outcome(test, seeds, name, solution) for name, test, seeds in parts]

    def parts(
        self, tests: Sequence[Test] = (), *, seeds: Iterable[int] | None = None, hidden: Sequence[int] = ()
    ) -> list[Part]:
        """List the runs to grade: each test with its own seeds, and again with the hidden ones."""
        made: list[Part] = []
        for test in tests or self.tests:
            known = list(test.seeds if seeds is None else seeds)
            made.append((test.name, test, known))
            if hidden and seeds is None and len(known) > 1:
                made.append((f"{test.name} (other seeds)", test, hidden))
        return made

    def _chosen(self, name: str) -> Sequence[Test]:
        chosen = [test for test in self.tests if name in ("", test.name)]
        if not chosen:
            names = ", ".join(repr(test.name) for test in self.tests)
            raise InvalidConfig(f"{self.name} has no test {name!r}; it has {names}", field="test")
        return chosen

    def replay(self, node: Any, test: str, seed: int) -> Any:
        """Run a test's scenario in this process, and return its result. It has no limits, but ends where `check` was stopped.

        If the test fails, that is the `Simulation` at the failure, whose `check()` is violated; a workload's result has
        it as `sim`. A test that passes returns its simulation too, or None.
        The global generators of `random` and NumPy give the nodes the same numbers as in `check`, and keep their state.
        """
        chosen = self._chosen(test)[0]
        seed = operator.index(seed)  # a table has NumPy integers
        return replayed(node, chosen, seed, self._replay_call(node, chosen.name, seed))

    def _replay_call(self, node: Any, test: str, seed: int | None) -> str:
        """Return the Python that replays a run, or "" without a seed."""
        if seed is None:
            return ""
        exercise = f"exercises.get({self.name!r})" if self.name in NAMES else "exercise"
        return f"{exercise}.replay({getattr(node, '__name__', self.class_name)}, {test!r}, seed={seed})"

    def notebook(self, path: Any, *, name: str = "", seeds: Any = None) -> Path:
        """Write the exercise as the source notebook of an nbgrader assignment, and return its path.

        Parameters
        ----------
        path : path
            A file in nbgrader's source folder, such as `source/week6/paxos.ipynb`.
        name : str
            For a custom exercise, the `module:name` under which students' notebooks import it.
        seeds : path, optional
            A file of hidden seeds; by default the one named by the environment variable AGENTFLOW_SEEDS.
            Each test with several seeds gets an additional, hidden cell that uses them.

        Raises
        ------
        InvalidConfig
            If the file exists, because a teacher may have edited it; or if a custom exercise has no `name`.
        """
        if not name and self.name not in NAMES:
            raise InvalidConfig(
                f"students' notebooks could not find {self.name!r}; put it into a module, say week3.py, and pass "
                "name='week3:EXERCISE', with the name of its variable",
                field="name",
            )

        target = path_of(path)
        text = source_notebook(
            name=self.name,
            reference=name or self.name,
            statement=self.statement,
            skeleton=self.skeleton,
            class_name=self.class_name,
            tests=self.tests,
            seeds=seeds_in(seeds),
        )
        if target.exists():
            raise InvalidConfig(f"{target} already exists; delete it, or choose another name", field="path")
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(text, encoding="utf-8")
        return target

    def __repr__(self) -> str:
        return f"<Exercise {self.name}: {len(self.tests)} tests, {sum(test.points for test in self.tests):g} points>"

    def _repr_markdown_(self) -> str:
        return f"{self.statement}\n\n```python\n{self.skeleton}```\n"


def _check_scenario(test: Test) -> None:
    """Raise for a test whose result would not depend on the solution."""
    try:
        signature_of(test.scenario).bind("node", "seed")
    except TypeError as error:
        raise InvalidConfig(
            f"the scenario of {test.name!r} cannot be called ({error}); write it as def scenario(node, seed)",
            field="tests",
        ) from None
    if inspect.iscoroutinefunction(test.scenario) or inspect.isgeneratorfunction(test.scenario):
        raise InvalidConfig(
            f"the scenario of {test.name!r} would not run, so every solution would pass; make it a plain function, "
            "without async or yield",
            field="tests",
        )
    if not isinstance(test.seeds, Iterable) or isinstance(test.seeds, Iterator) or not list(test.seeds):
        raise InvalidConfig(
            f"{test.name!r} needs seeds for every solution, not {test.seeds!r}; give a range or a list",
            field="tests",
        )


def _source_of(skeleton: Any) -> str:
    try:
        return textwrap.dedent(inspect.getsource(skeleton))
    except (OSError, TypeError) as error:
        raise InvalidConfig(
            f"the source of {skeleton!r} cannot be read ({error}); give it as text", field="skeleton"
        ) from None


def seeds_in(path: Any) -> tuple[int, ...]:
    """Read hidden seeds from a file: numbers, and comments after `#`.

    Parameters
    ----------
    path : path or None
        The file; None for the one that the environment variable AGENTFLOW_SEEDS names, if any.
    """
    named = os.environ.get(SEEDS) if path is None else path
    if not named:
        return ()
    file = path_of(named, "seeds")
    try:
        text = read_text(file, field="seeds")
    except OSError as error:
        raise InvalidConfig(f"the seeds cannot be read from {file}: {error}", field="seeds") from None
    words = [word for part in re.split(r"[\s,;]", re.sub(r"#.*", "", text)) if (word := trimmed(part))]
    wrong = next((word for word in words if not word.isdecimal()), None)
    if not words or wrong:
        found = f"it has {wrong!r}" if wrong else "it has no number"
        raise InvalidConfig(f"{file} must have numbers in it, and comments after #; {found}", field="seeds")
    return tuple(map(int, words))
