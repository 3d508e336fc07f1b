"""The result of `explore`: a proof, how far the search came, or a short counterexample."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Self

from agentflow._util.short_tracebacks import ends_at_caller
from agentflow._util.views import Viewable
from agentflow.check.verdict import Verdict, violated
from agentflow.errors import InvariantViolated, Refused
from agentflow.model_checker.call import Call
from agentflow.model_checker.counterexample import Step, simulated, steps_of
from agentflow.model_checker.space import Event, Space
from agentflow.simulation.simulation import Simulation

__all__ = ["Exploration"]

OBSTACLES_SHOWN = 3


class Exploration(Viewable):
    """The result of a search. It is true if no violation was found, which is a proof only if it `is_complete`.

    Attributes
    ----------
    explanation : str
        What is wrong at the end of `steps`, or how far the search came.
    steps : tuple of Step
        The counterexample; no single step can be left out.
    states : int
        Different states visited.
    walks, recoveries : int
        Random orders tried, and those after which the `eventually` properties were checked.
    depth : int
        Events in a row up to which every order was tried.
    is_complete : bool
        Whether no simulation within the budgets can violate an `always` or `never` property.
    obstacles : tuple of str
        The attributes and calls that stand in the way of a proof.
    """

    _aside = frozenset({"blame"})

    def __init__(self, space: Space, seed: int, call: Call) -> None:
        self._space, self.seed, self._call = space, seed, call
        self._reset()

    def _reset(self) -> None:
        self._events: Sequence[Event] = ()
        self._complaint = ""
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
        """Record a violation that `events` of `space` lead to; `after` makes the simulation that shows it."""
        self._events, self._complaint, self._after = events, complaint, after
        self._space, self.is_complete = space or self._space, False

    def __bool__(self) -> bool:
        return not self._complaint

    @functools.cached_property
    def steps(self) -> tuple[Step, ...]:
        """The way to what is wrong."""
        return steps_of(self._space, self._events) if self._events else ()

    @property
    def explanation(self) -> str:
        """What was found, in a sentence."""
        if self._complaint:
            return self._complaint
        recoveries = f"{_many(self.recoveries, 'random order')} with faults"
        if self.is_complete:
            where = f"all {self.states:,} states" if self.states > 1 else "the only state"
            if not self._call.has_eventually:
                return f"holds in {where}"
            return f"no violation in {where}; `eventually` is not proved, but held after {recoveries}"
        tried = [f"{_many(self.states, 'state')} up to depth {self.depth}"] if self.depth else []
        tried += [_many(self.walks, "random order")] if self.walks else []
        tried += [recoveries] if self.recoveries else []
        why = "; ".join(self.obstacles[:OBSTACLES_SHOWN]) or "there are more states"
        return f"no violation found in {' and '.join(tried) or 'the first state'}. Not a proof: {why}"

    @functools.cached_property
    def sim(self) -> Simulation:
        """A simulation that took the same steps, paused at the violation."""
        if not self._complaint:
            raise Refused(
                "nothing bad was found, so there is nothing to show; explore more, or start a Simulation"
            )
        return self._after(self._events) if self._after else simulated(self._space, self._events)

    @property
    def verdict(self) -> Verdict:
        """The same as a judge says it."""
        if not self._complaint:
            return Verdict("explored")
        return violated("explored", self.explanation, self.sim.trace.last)

    def to_test(self) -> str:
        """Write a test for pytest that explores again, and fails as long as something bad is found.

        It has the classes and functions that were written in a notebook's cell, and imports those of modules.
        """
        if not self._complaint:
            raise Refused("nothing bad was found; a test is made of what is wrong")
        return self._call.as_test(self._complaint.splitlines()[0])

    @ends_at_caller
    def raise_if_violated(self) -> Self:
        """Raise if something bad was found; return itself if not.

        Raises
        ------
        InvariantViolated
            With the steps that lead there.
        """
        if self._complaint:
            raise InvariantViolated(
                str(self), seed=self.seed, trace=list(self.sim.trace), verdict=self.verdict
            )
        return self

    def __str__(self) -> str:
        if not self._complaint:
            return self.explanation
        first, *rest = self._complaint.splitlines()
        end = "" if not self.steps else f", after {_many(len(self.steps), 'step')}:"
        return "\n".join([first + end, *_numbered(self.steps), *rest])

    def __repr__(self) -> str:
        if not self._complaint:
            return f"<Exploration: {self.explanation}>"
        first = self._complaint.splitlines()[0]
        return f"<Exploration: broken in {_many(len(self.steps), 'step')}: {first}>"


def _many(count: int, what: str) -> str:
    return f"{count:,} {what}{'' if count == 1 else 's'}"


def _numbered(steps: Sequence[Step]) -> list[str]:
    width = len(str(len(steps)))
    return [f"{number:{width}}. {step}" for number, step in enumerate(steps, 1)]
