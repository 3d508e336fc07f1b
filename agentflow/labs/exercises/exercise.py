"""What an exercise is: a statement, a skeleton with gaps, and tests that say what went wrong.

Law: a test runs in the grader's process. The student's class is in another one, and so cannot know which seeds it is tried
with, nor what is asked.
"""

from __future__ import annotations

import inspect
import os
import re
import textwrap
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from agentflow._util.paths import path_of
from agentflow.errors import InvalidConfig
from agentflow.labs.exercises.grader_side import SEEDS, Limits
from agentflow.labs.exercises.nbgrader import source_notebook
from agentflow.labs.exercises.runner import Grader, Outcome, Test
from agentflow.labs.exercises.schedules import Counterexample
from agentflow.user_files.text import read_text, trimmed

if TYPE_CHECKING:
    from agentflow.labs.exercises.report import Report

__all__ = ["NAMES", "Exercise", "Part", "Test", "seeds_in"]


NAMES: Final = (
    "lamport_clock",
    "ring_election",
    "mutual_exclusion",
    "causal_broadcast",
    "two_phase_commit",
    "paxos",
    "register",
    "lock_service",
)
"""The exercises in `course`, in teaching order."""

Part: TypeAlias = tuple[str, Test, Sequence[int]]
"""A row of the table: its name, the test and the seeds."""


class Exercise:
    r"""An exercise that grades itself.

    Parameters
    ----------
    name : str
        What it is called in commands and files: letters, digits, `-` and `_`.
    statement : str
        What to do, in Markdown.
    skeleton : str or class
        The class to complete, as its source or itself.
    tests : sequence of Test
        What is asked of it.
    limits : Limits, optional
        What a student's program may use.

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
                f"an exercise is called by letters, digits, - and _, not {name!r}", field="name"
            )
        source = skeleton if isinstance(skeleton, str) else _source_of(skeleton)
        found = re.search(r"^class (\w+)", source, re.MULTILINE)
        if found is None:
            raise InvalidConfig("the skeleton has no class; write it as students get it", field="skeleton")
        names = [test.name for test in tests]
        if not tests or len(set(names)) < len(names):
            raise InvalidConfig(f"tests need names of their own, not {names}", field="tests")
        self.name = name
        self.statement = textwrap.dedent(statement).strip()
        self.skeleton = textwrap.dedent(source).strip() + "\n"
        self.class_name = found[1]
        """What the student's class has to be called in a notebook."""
        self.tests = tuple(tests)
        self.limits = limits or Limits()

    def check(self, node: Any, *, test: str = "", seeds: Iterable[int] | None = None) -> Report:
        """Try a class; return a table with a row for each test.

        Parameters
        ----------
        node : class
            The student's.
        test : str
            Only the test of this name.
        seeds : iterable of int, optional
            Other seeds than the test's own.

        Returns
        -------
        Report
            A DataFrame with the columns test, points, passed, seed and hint. `points` are those earned, `seed` is the
            one under which a test failed. In a notebook, pictures of what failed follow the table.
        """
        from agentflow.labs.exercises.report import Report

        if not isinstance(node, type) and not inspect.isfunction(node):
            raise InvalidConfig(
                f"check() takes the class itself, not {node!r}: each life of a node is a new object",
                field="node",
            )
        chosen = self._chosen(test)
        with Grader(self.limits, lambda process: process.take(node)) as grader:
            return Report.of(self.outcomes(grader, self.parts(chosen, seeds=seeds, hidden=seeds_in(None))))

    def outcomes(self, grader: Grader, parts: Iterable[Part]) -> list[Outcome]:
        """Try the class that a grader has; return what came of each part."""
        return [grader.outcome(test, seeds, name) for name, test, seeds in parts]

    def parts(
        self, tests: Sequence[Test] = (), *, seeds: Iterable[int] | None = None, hidden: Sequence[int] = ()
    ) -> list[Part]:
        """List what is tried: each test with its seeds, and again with the hidden ones."""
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
        """Run a test's scenario here, with the class itself; return what it returns.

        That is a `Simulation` to rewind and to look into. Nothing limits the class here.
        """
        try:
            return self._chosen(test)[0].scenario(node, seed)
        except Counterexample as found:
            return found.sim

    def notebook(self, path: Any, *, name: str = "", seeds: Any = None) -> Path:
        """Write a notebook that nbgrader makes an assignment of; give its path.

        Parameters
        ----------
        path : path
            In nbgrader's folder of sources: `source/week6/paxos.ipynb`.
        name : str
            Of an exercise of your own, what students' notebooks find it by: `module:name`.
        seeds : path, optional
            A file of hidden seeds; by default the one that the environment variable AGENTFLOW_SEEDS names. Each test of
            several seeds is then tried with these too, in a cell that students do not get.

        Raises
        ------
        InvalidConfig
            If there is a file already: a teacher may have worked in it. If students' notebooks could not find an exercise of your
            own, because it has no `name`.
        """
        if not name and self.name not in NAMES:
            raise InvalidConfig(
                f"students' notebooks could not find {self.name!r}; put it into a module, say week3.py, and give "
                "name='week3:EXERCISE', as it is called there",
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
            raise InvalidConfig(f"{target} is there already; delete it, or choose another name", field="path")
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(text, encoding="utf-8")
        return target

    def __repr__(self) -> str:
        return f"<Exercise {self.name}: {len(self.tests)} tests, {sum(test.points for test in self.tests):g} points>"

    def _repr_markdown_(self) -> str:
        return f"{self.statement}\n\n```python\n{self.skeleton}```\n"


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
        # Only comments can have other characters than ASCII, so any code page will do.
        text = read_text(file, field="seeds", fallback="latin-1")
    except OSError as error:
        raise InvalidConfig(f"the seeds cannot be read from {file}: {error}", field="seeds") from None
    words = [word for part in re.split(r"[\s,;]", re.sub(r"#.*", "", text)) if (word := trimmed(part))]
    wrong = next((word for word in words if not word.isdecimal()), None)
    if not words or wrong:
        found = f"it has {wrong!r}" if wrong else "it has no number"
        raise InvalidConfig(f"{file} must have numbers in it, and comments after #; {found}", field="seeds")
    return tuple(map(int, words))
