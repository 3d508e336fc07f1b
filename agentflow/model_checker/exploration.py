"""The result of `explore`: a proof, the extent of an incomplete search, or a short counterexample."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Self

from agentflow._util.short_tracebacks import ends_at_caller
from agentflow._util.text import plural
from agentflow._util.views import Viewable
from agentflow.check.properties import Property
from agentflow.check.verdict import Verdict, violated
from agentflow.errors import InvariantViolated, Refused
from agentflow.model_checker.counterexample import Step, simulated, steps_of
from agentflow.model_checker.space import Event, Space
from agentflow.simulation.reproduce import written_property
from agentflow.simulation.script import source_of
from agentflow.simulation.simulation import Simulation
from agentflow.simulation.written_test import written_test

__all__ = ["Exploration", "ExploreCall"]

OBSTACLES_SHOWN = 3


class Exploration(Viewable):
    """The result of `explore`. It is truthy if no violation was found, which is a proof only if `is_complete`.

    Attributes
    ----------
    explanation : str
        The violation at the end of `steps`, or how far the search got.
    steps : tuple of Step
        The counterexample; no single step can be removed from it.
    states : int
        The number of distinct states visited.
    walks, recoveries : int
        The number of random orders tried, and of those after which the `eventually` properties were checked.
    depth : int
        The number of events up to which every order was tried.
    is_complete : bool
        Whether it is proved that no simulation within the budgets violates an `always` or `never` property.
    obstacles : tuple of str
        The attributes and calls in the user's code that prevent a proof.
    """

    _hidden = frozenset({"blame"})

    def __init__(self, space: Space, seed: int, call: ExploreCall) -> None:
        self._space, self.seed, self._call = space, seed, call
        self._events: Sequence[Event] = ()
        self._violation = ""
        self._after: Callable[[Sequence[Event]], Simulation] | None = None
        self.states = self.depth = self.walks = self.recoveries = 0
        self.is_complete = False
        self.obstacles: tuple[str, ...] = ()

    def blame(
        self,
        events: Sequence[Event],
        complaint: str,
        after: Callable[[Sequence[Event]], Simulation] | None = None,
        *,
        space: Space | None = None,
    ) -> None:
        """Record the violation that `events` lead to in `space`; an empty `complaint` clears it.

        `after`, if given, builds the simulation that shows the violation.
        """
        self._events, self._violation, self._after = events, complaint, after
        self._space, self.is_complete = space or self._space, False

    def __bool__(self) -> bool:
        return not self._violation

    @functools.cached_property
    def steps(self) -> tuple[Step, ...]:
        """The steps that lead to the violation."""
        return steps_of(self._space, self._events) if self._events else ()

    @property
    def explanation(self) -> str:
        """The result, in one sentence."""
        if self._violation:
            return self._violation
        recoveries = f"{plural(self.recoveries, 'random order')} with faults"
        if self.is_complete:
            where = f"all {self.states:,} states" if self.states > 1 else "the only state"
            if not self._call.has_eventually:
                return f"holds in {where}"
            return f"no violation in {where}; `eventually` is not proved, but held after {recoveries}"
        tried = [f"{plural(self.states, 'state')} up to depth {self.depth}"] if self.depth else []
        tried += [plural(self.walks, "random order")] if self.walks else []
        tried += [recoveries] if self.recoveries else []
        why = "; ".join(self.obstacles[:OBSTACLES_SHOWN]) or "there are more states"
        return f"no violation found in {' and '.join(tried) or 'the first state'}. Not a proof: {why}"

    @functools.cached_property
    def sim(self) -> Simulation:
        """A simulation that has taken the same steps, paused at the violation."""
        if not self._violation:
            raise Refused(
                "no violation was found, so there is no simulation to show; explore further, or start a Simulation"
            )
        return self._after(self._events) if self._after else simulated(self._space, self._events)

    @property
    def verdict(self) -> Verdict:
        """The result as a `Verdict`, like that of `Simulation.check`."""
        if not self._violation:
            return Verdict("explored")
        return violated("explored", self.explanation, self.sim.trace.last)

    def to_test(self) -> str:
        """Return the source of a pytest test that repeats the search, and fails while it finds a violation.

        The source includes the classes and functions that were defined in a notebook cell, and imports
        those from modules.
        """
        if not self._violation:
            raise Refused("no violation was found, so there is no failing test to write")
        return self._call.as_test(self._violation.splitlines()[0])

    @ends_at_caller
    def raise_if_violated(self) -> Self:
        """Raise if a violation was found; otherwise return this object.

        Raises
        ------
        InvariantViolated
            With the steps that lead to the violation.
        """
        if self._violation:
            raise InvariantViolated(
                str(self), seed=self.seed, trace=list(self.sim.trace), verdict=self.verdict
            )
        return self

    def __str__(self) -> str:
        if not self._violation:
            return self.explanation
        first, *rest = self._violation.splitlines()
        end = "" if not self.steps else f", after {plural(len(self.steps), 'step')}:"
        return "\n".join([first + end, *_numbered(self.steps), *rest])

    def __repr__(self) -> str:
        if not self._violation:
            return f"<Exploration: {self.explanation}>"
        first = self._violation.splitlines()[0]
        return f"<Exploration: broken in {plural(len(self.steps), 'step')}: {first}>"


def _numbered(steps: Sequence[Step]) -> list[str]:
    width = len(str(len(steps)))
    return [f"{number:{width}}. {step}" for number, step in enumerate(steps, 1)]


class ExploreCall:
    """A call of `explore`, which can be written as source code or as a test.

    Parameters
    ----------
    given : mapping
        The arguments that differ from the defaults, in order.
    """

    def __init__(self, given: Mapping[str, Any]) -> None:
        self._given = given

    @property
    def has_eventually(self) -> bool:
        """Whether one of the properties is an `eventually`."""
        return any(each.kind == "eventually" for each in self._given.get("properties", ()))

    def __str__(self) -> str:
        parts = [f"{name}={_written(value)}" for name, value in self._given.items()]
        return f"af.explore({', '.join(parts)})"

    def as_test(self, message: str) -> str:
        """Return the source of a pytest function; `message` describes the violation."""
        nodes, properties = self._given["nodes"], self._given.get("properties", ())
        promise, _, message = message.partition(": ")
        used = [*nodes.values(), *(message for _, message in self._given.get("do", ())), *properties]
        return written_test(promise, message, "", f"{self}.raise_if_violated()", used)


def _written(value: Any) -> str:
    if isinstance(value, Property):
        return written_property(value)
    return f"[{', '.join(map(_written, value))}]" if isinstance(value, list) else source_of(value)
