"""How to see a violation again: the line that makes the run, and whether fewer faults cause it too."""

from __future__ import annotations

import base64
import functools
import math
import zlib
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from agentflow.check import Property, Reproduction
from agentflow.check.decisions import DECISIONS
from agentflow.check.linearizable import LinearizabilityCheck
from agentflow.errors import InvariantViolated
from agentflow.runtime.nemesis import Fault
from agentflow.simulation.definitions import is_decorated
from agentflow.simulation.journal import Act
from agentflow.simulation.judge import WorldJudge
from agentflow.simulation.recipe import Recipe
from agentflow.simulation.script import source_of
from agentflow.simulation.watching import Enough, Watching
from agentflow.simulation.world import World
from agentflow.simulation.written_test import written_test

SHORT = 1_000
"""Characters of a script that still make a line as it is."""


class Question(msgspec.Struct, frozen=True):
    """What a person asked `check` beside everything that is always judged."""

    properties: tuple[Property, ...] = ()
    decisions: tuple[str, ...] = tuple(DECISIONS)

    def __str__(self) -> str:
        parts = [written_property(each) for each in self.properties]
        parts += [f"decisions={self.decisions!r}"] if self.decisions != tuple(DECISIONS) else []
        return f"sim.check({', '.join(parts)}).raise_if_violated()"


FAULTS_BY_HAND = frozenset(
    {"crash", "restart", "pause", "resume", "skew", "slow_disk", "fail_disk", "restore", "drop", "at"}
)
"""Acts that `shrink` tries to do without. What was scripted with `at` may be a fault too."""


USUAL: Final = Question()


def reproduction(
    recipe: Recipe,
    planned: Sequence[Fault],
    line: str,
    promises: Iterable[str],
    question: Question,
    script: str,
) -> Reproduction:
    """Say how to see a run again that breaks promises.

    Parameters
    ----------
    recipe : Recipe
        The run.
    planned : sequence of Fault
        Its planned faults; those made by hand are among its acts.
    line : str
        What makes it again.
    promises : iterable of str
        What it breaks.
    question : Question
        What it was asked.
    script : str
        What was done by hand, as Python.
    """
    faults: list[Fault | Act] = [*planned, *(act for act in recipe.acts if act.name in FAULTS_BY_HAND)]
    used = [*recipe.spec.nodes.values(), *question.properties]
    for act in recipe.acts:
        used += [*act.args, *act.kwargs.values()]
    write = functools.partial(written_test, script=script, question=str(question), known=used)
    fails = StillBroken(recipe, faults, frozenset(promises), question)
    return Reproduction(
        seed=recipe.spec.seed, line=f"{line}; {question}", faults=faults, fails=fails, write=write
    )


def written_property(given: Property) -> str:
    """Write a property as a person gives it to `check`."""
    if isinstance(given.claim, LinearizabilityCheck):
        claim = given.claim
        parts = [source_of(claim.model)]
        parts += [f"request={source_of(claim.request)}"] if claim.request else []
        parts += [f"answer={source_of(claim.answer)}"] if claim.answer else []
        return f"af.linearizable({', '.join(parts)})"
    name = getattr(given.claim, "__name__", "<lambda>")
    if name == "<lambda>":
        name = source_of(given.claim)
    if not name.startswith("lambda") and (given.kind == "always" or is_decorated(given.claim)):
        return name
    return (
        f"af.{given.kind}(within={given.within:g})({name})"
        if given.kind == "eventually"
        else f"af.{given.kind}({name})"
    )


class StillBroken:
    """Says whether a run still breaks one of some promises under fewer of its faults."""

    def __init__(
        self, recipe: Recipe, faults: Sequence[Fault | Act], promises: frozenset[str], question: Question
    ) -> None:
        self._recipe = recipe
        self._faults = faults
        self._promises = promises
        self._question = question

    def __call__(self, kept: Sequence[Any]) -> bool:
        """Run it again with no other faults than these."""
        left = {id(each) for each in kept}
        planned = [number for number, fault in enumerate(self._faults) if isinstance(fault, Fault)]
        only = frozenset(number for number in planned if id(self._faults[number]) in left)
        by_hand = [each for each in self._faults if isinstance(each, Act) and id(each) not in left]
        without = {id(act) for act in by_hand}
        acts = tuple(act for act in self._recipe.acts if id(act) not in without)
        gone = [_when(each) for each in self._faults if id(each) not in left]
        watching: list[Watching] = []

        def prepare(world: World) -> None:
            if self._question.properties:
                watching.append(Watching(world, self._question.properties))
                world.watch = watching[0].look_again

        try:
            world = self._recipe.play(
                only_faults=only,
                acts=acts,
                changed_at=min(gone, default=math.inf),
                judged=True,
                prepare=prepare,
            )
            own = watching[0].finish() if watching else []
        except InvariantViolated as error:
            return getattr(error, "promise", None) in self._promises
        except Enough:
            return True
        verdict = WorldJudge(world).whole(decisions=self._question.decisions, own=own)
        return any(part.promise in self._promises for part in verdict.violations())


def _when(fault: Fault | Act) -> float:
    return fault.at if isinstance(fault, Fault) else fault.now


def line_of(script: str) -> str:
    r"""Put a script on one line: as it is, or packed if that would be long or cannot be.

    Examples
    --------
    >>> line_of("import math\nmath.pi\n")
    'import math; math.pi'
    >>> namespace = {}
    >>> exec(line_of("try:\n    x = 1\nexcept ValueError:\n    pass\n"), namespace)
    >>> namespace["x"]
    1
    """
    lines = [line for line in script.splitlines() if line and not line.startswith("#")]
    line = "; ".join(lines)
    # A comment would swallow what follows it, and a block must begin a line.
    if len(line) <= SHORT and "#" not in line and not any(each.startswith(("try:", " ")) for each in lines):
        return line
    # The letters of this code need no quoting.
    packed = base64.b85encode(zlib.compress("\n".join(lines).encode(), 9)).decode()
    return f"import base64, zlib; exec(zlib.decompress(base64.b85decode('{packed}')).decode())"
