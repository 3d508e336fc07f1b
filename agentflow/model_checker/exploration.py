"""The result of `explore`: a proof, the extent of an incomplete search, or a short path to a violation or a goal."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby
from typing import Any, Self

import msgspec

from agentflow._util.data_repr import fields_repr
from agentflow._util.short_tracebacks import ends_at_caller
from agentflow._util.text import plural
from agentflow._util.views import Viewable
from agentflow.check.decisions import UNIFORM
from agentflow.check.node_events import needs_recovery
from agentflow.check.properties import Property, complaint_of, disagrees
from agentflow.check.state import State
from agentflow.check.verdict import Outcome, Verdict, violated
from agentflow.errors import InvalidConfig, InvariantViolated, Refused
from agentflow.model_checker.counterexample import (
    Step,
    in_step_numbers,
    overtaking_notes,
    simulated,
    steps_of,
)
from agentflow.model_checker.effects import effects_of
from agentflow.model_checker.invariants import GOAL
from agentflow.model_checker.local_states import Move
from agentflow.model_checker.path import Path, follow, portable
from agentflow.model_checker.problem import Model, Problem
from agentflow.model_checker.scope import scope_lines
from agentflow.model_checker.soundness.confirmation import confirm
from agentflow.model_checker.space import Event, Space
from agentflow.simulation.replaying.quiet import quietly
from agentflow.simulation.replaying.reproduce import written_property
from agentflow.simulation.replaying.script import source_of
from agentflow.simulation.replaying.written_test import written_test
from agentflow.simulation.simulation import Simulation

OBSTACLES_SHOWN = 3

IN_PRUNED_STATE = "prune= is true in this state, but a pruned state is still checked. If it cannot occur, let the property hold in it."


class Exploration(Viewable):
    """The result of `explore`. It is truthy if no violation was found, which is a proof only if `is_complete`.

    A search with a goal is truthy only if it `reached` the goal. A complete search is falsy if a `sometimes`
    property is false in every state. Printing a result shows its steps with what each drew and changed, or else its
    properties, bounds and assumptions.

    Attributes
    ----------
    explanation : str
        The violation at the end of `steps`, or how far the search got.
    steps : tuple of Step
        The steps to the violation or the goal, through all stages. No single step of the last stage can be removed.
    reached : bool
        Whether the search stopped at its goal.
    states : int
        The number of distinct states visited.
    walks, recoveries : int
        The number of random orders tried, and of those after which the `eventually` properties were checked.
    depth : int
        The number of events up to which every order was tried.
    is_complete : bool
        Whether it is proved that no simulation within the budgets violates an `always` or `never` property,
        or reaches the goal. The proof is limited by `start`, `off`, `prune` and `timeouts`, and by what the twins
        of a `byzantine` node can send.
    obstacles : tuple of str
        The attributes and calls in the user's code that prevent a proof.
    never_ran : tuple of str
        After a search of all states, the handlers and lines of the nodes that ran in none.
    """

    _hidden = frozenset({"blame", "cases", "continued", "has_path", "limit", "notes"})

    def __init__(self, space: Space, seed: int, call: ExploreCall) -> None:
        self._space, self.seed, self._call = space, seed, call
        self._events: Sequence[Event] = ()
        self._steps: tuple[Step, ...] = ()
        self._starts: Sequence[tuple[int, Move]] = ()
        self._later: Sequence[str] = ()
        self._violation = ""
        self._is_pruned = False
        self._sim: Simulation | None = None
        self.states = self.depth = self.walks = self.recoveries = 0
        self.is_complete = self.reached = False
        self.obstacles: tuple[str, ...] = ()
        self.never_ran: tuple[str, ...] = ()
        self.limit = ""
        self.cases: Sequence[str] = ()
        """If this search is one of several that a call made, a line about each."""

    def blame(
        self,
        events: Sequence[Event],
        complaint: str,
        sim: Simulation | None = None,
        *,
        space: Space | None = None,
        steps: Iterable[Step] = (),
        starts: Sequence[tuple[int, Move]] = (),
        later: Sequence[str] = (),
    ) -> None:
        """Record the violation that `events` lead to in `space`; `complaint` may be `GOAL`, and an empty one clears it.

        `sim`, if given, is the simulation that shows the violation, and `later` describes the deliveries that it
        adds. A search without events gives its `steps`, and the moves that started the nodes.

        Raises `Diverged` unless that simulation shows the violation. It becomes `sim`, so that even nodes that are not
        deterministic show there what was reported.
        """
        space, self._sim = space or self._space, None
        if complaint:
            with quietly():
                self._sim = simulated(space, events) if sim is None else sim
                confirm(space, self._sim, complaint)
            prune = space.problem.prune
            if prune and follow(space, events).violation:
                self._is_pruned = _is_true(prune, self._sim.state)
        self.reached = complaint == GOAL
        complaint = in_step_numbers(space, events, complaint)
        self._events, self._violation = events, "" if self.reached else complaint
        self._space, self._steps, self.is_complete = space, tuple(steps), False
        self._starts, self._later = starts, later

    @property
    def has_path(self) -> bool:
        """Whether the search has ended at a violation or at its goal."""
        return self.reached or bool(self._violation)

    def continued(self) -> tuple[Problem, Model]:
        """Return this search's problem, with its steps as the earlier stages, and the model that they need."""
        self._space.problem.system.refuse(start=True)
        space, path = self._space, follow(self._space, self._events)
        is_state = path.violation == space.invariants.violation(path.global_state, path.in_flight, path.now)
        if not (self.has_path and path.violation and is_state):
            raise InvalidConfig(
                "start takes a search that ended at its goal, or in a state that violates an always or never "
                f"property; this one ended with: {self.explanation}",
                field="start",
            )
        problem = msgspec.structs.replace(space.problem, earlier=portable(space, path.events))
        return problem, Model(time=space.model.time, draws=space.model.draws)

    def __bool__(self) -> bool:
        return self.reached if self._space.problem.goal else not self._has_failed

    @property
    def _has_failed(self) -> bool:
        return bool(self._violation or (self.is_complete and self._space.problem.unreached))

    @property
    def _is_sampled(self) -> bool:
        """Whether it has an `eventually` that was tried on some runs only."""
        return self._call.has_eventually and not (self.is_complete and self._space.problem.system.rounds)

    @functools.cached_property
    def steps(self) -> tuple[Step, ...]:
        """The steps that lead to the violation or the goal, from the beginning of the first stage."""
        earlier = self._call.start.steps if self._call.start is not None and self.has_path else ()
        return (*earlier, *(steps_of(self._space, self._events) if self._events else self._steps))

    @property
    def explanation(self) -> str:
        """The result, in one sentence."""
        if self._violation:
            return self._violation
        problem = self._space.problem
        goal = problem.goal and f"goal {problem.goal.name!r}"
        if self.reached:
            return f"{goal} reached"
        limits = {
            "from the given start": problem.earlier is not None,
            "without what is off": problem.off,
            "within the pruned space": problem.prune,
            f"with at most {plural(problem.timeouts or 0, 'timeout')}": problem.timeouts is not None,
            "against Byzantine nodes that run the correct code twice and omit messages, but invent none": (
                problem.system.byzantine
            ),
        }
        scope = " and ".join(text for text, applies in limits.items() if applies)
        scope = scope and f" (only {scope})"
        unproved = f"{self._unproved()}. Safety: " if self._is_sampled else ""
        if self.is_complete:
            where = f"all {self.states:,} states" if self.states > 1 else "the only state"
            where += scope
            if goal:
                return f"{goal} not reached: it is false in {where}"
            if problem.unreached:
                return f"sometimes {problem.unreached[0].name}: it is false in {where}"
            return f"{unproved}no violation in {where}" if unproved else f"holds in {where}"
        tried = [f"{plural(self.states, 'state')} up to depth {self.depth}"] if self.depth else []
        tried += [plural(self.states, "state")] if problem.system.rounds else []
        tried += [plural(self.walks, "random order")] if self.walks else []
        why = "; ".join(self.obstacles[:OBSTACLES_SHOWN]) or f"there are more states than {self.limit} allows"
        missed = f"{goal} not reached, and " if goal else ""
        return f"{missed}{unproved}no violation found in {' and '.join(tried) or 'the first state'}{scope}. Not a proof: {why}"

    def _unproved(self) -> str:
        """Say that the `eventually` properties were only tested, and how often."""
        names = ", ".join(repr(each.name) for each in self._call.properties if each.kind == "eventually")
        orders = self.walks if self._space.problem.system.rounds else self.recoveries
        return f"`eventually` is not proved: {names} held in a sample of {plural(orders, 'random order')}"

    @property
    def sim(self) -> Simulation:
        """A simulation that has taken the same steps, paused at the violation or the goal."""
        if self._sim is None:
            if not self:
                raise Refused(f"there is no simulation to show: {self.explanation}")
            raise Refused(
                "no violation was found, so there is no simulation to show; explore further, or start a Simulation"
            )
        return self._sim

    @property
    def verdict(self) -> Verdict:
        """The result as a `Verdict`, like that of `Simulation.check`; unknown while a goal or a `sometimes` is not reached."""
        if not self._has_failed:
            is_known = self and not self._space.problem.unreached
            return Verdict("explored") if is_known else Verdict("explored", Outcome.UNKNOWN, self.explanation)
        return violated("explored", self.explanation, self.sim.trace.last if self.has_path else None)

    def to_test(self) -> str:
        """Return the source of a pytest test that repeats the search, and fails while it finds a violation.

        The source includes the classes and functions that were defined in a notebook cell, and imports
        those from modules.
        """
        if not self._has_failed:
            raise Refused("no violation was found, so there is no failing test to write")
        return self._call.as_test(self.explanation.splitlines()[0])

    @ends_at_caller
    def raise_if_violated(self) -> Self:
        """Raise if a violation was found; otherwise return this object.

        Raises
        ------
        InvariantViolated
            With the steps that lead to the violation.
        """
        if self._has_failed:
            trace = list(self.sim.trace) if self.has_path else []
            raise InvariantViolated(str(self), seed=self.seed, trace=trace, verdict=self.verdict)
        return self

    def __str__(self) -> str:
        if not self.has_path:
            scope = scope_lines(self._space, self._call.properties, self._call.earlier, self.never_ran)
            return "\n".join([self.explanation, *scope, *self.cases])
        first, *rest = self.explanation.splitlines()
        start = self._call.start
        earlier = f" ({len(start.steps)} in earlier stages)" if start is not None else ""
        end = "" if not self.steps else f", after {plural(len(self.steps), 'step')}{earlier}:"
        drawn = [f"At the start, {line}" for line in self._first_draws()]
        later = ["Then, without faults:", *(f"     {line}" for line in self._later)] if self._later else []
        return "\n".join(
            [first + end, *drawn, *_numbered(self.steps), *later, *rest, *self.notes, *self.cases]
        )

    def _first_draws(self) -> tuple[str, ...]:
        """Describe the start of the nodes that drew random values there."""
        if self._call.start is not None:
            return self._call.start._first_draws()
        starts = Path(self._space, self._events).made if self._events else self._starts
        return effects_of(self._space.locals, [(state, move) for state, move in starts if move.drawn])

    @property
    def notes(self) -> list[str]:
        """Sentences about the failure model that a violation depends on."""
        return [*self._fault_notes(), *overtaking_notes(self.steps)] if self._violation else []

    def _fault_notes(self) -> list[str]:
        if self._is_pruned:
            return [IN_PRUNED_STATE]
        if restarted := [step.node for step in self.steps if step.kind in ("crash", "restart")]:
            return [needs_recovery(restarted)]
        stopped = [step.node for step in self.steps if step.kind == "stop"]
        return [UNIFORM] if any(disagrees(self._violation, node) for node in stopped) else []

    def __repr__(self) -> str:
        if not self._violation:
            return f"<Exploration: {self.explanation}>"
        first = self._violation.splitlines()[0]
        return f"<Exploration: broken in {plural(len(self.steps), 'step')}: {first}>"


def is_proof(found: Exploration) -> bool:
    """Return whether a search without a goal has shown that all its properties hold in every state."""
    has_goal = bool(found._space.problem.goal)
    return found.is_complete and not (has_goal or found._has_failed or found._is_sampled)


def _is_true(prune: Property, state: State) -> bool:
    try:
        return complaint_of(prune, state) == ""
    except InvalidConfig:
        # The search never asks it about a state with a violation, so it need not cope with one.
        return False


def _numbered(steps: Sequence[Step]) -> list[str]:
    width = len(str(len(steps)))
    lines = []
    has_rounds = any(step.kind == "round" for step in steps)

    def broadcast_of(at: int) -> object:
        step = steps[at]
        return (step.source, fields_repr(step.what)) if has_rounds and step.kind == "deliver" else at

    # The deliveries of a twin's broadcast share a line, so that the losses between them stand out.
    for _, group in groupby(range(len(steps)), broadcast_of):
        first, *others = group
        step, label = steps[first], f"{first + 1:{width}}"
        if others:
            nodes = ", ".join(steps[at].node for at in (first, *others))
            lines.append(
                f"{label}-{others[-1] + 1}. {nodes} receive {fields_repr(step.what)} from {step.source}"
            )
        else:
            lines += [f"{label}. {step}", *(" " * (width + 4) + line for line in step.effects)]
    return lines


class ExploreCall:
    """A call of `explore`, which can be written as source code or as a test.

    Parameters
    ----------
    given : mapping
        The arguments that differ from the defaults, in order.
    """

    def __init__(self, given: Mapping[str, Any]) -> None:
        self._given = given
        self.start: Exploration | None = given.get("start")
        self.properties: Sequence[Property] = given.get("properties", ())
        before = None if self.start is None else self.start._call
        self.earlier: Sequence[Property] = [*before.earlier, *before.properties] if before else []
        """The properties of the earlier stages."""

    @property
    def has_eventually(self) -> bool:
        """Whether one of the properties is an `eventually`."""
        return any(each.kind == "eventually" for each in self.properties)

    def __str__(self) -> str:
        parts = [f"{name}={_written(value)}" for name, value in self._given.items()]
        return f"af.explore({', '.join(parts)})"

    def as_test(self, message: str) -> str:
        """Return the source of a pytest function; `message` describes the violation."""
        promise, _, message = message.partition(": ")
        return written_test(promise, message, "", f"{self}.raise_if_violated()", self._used())

    def _used(self) -> list[Any]:
        """Return the classes, messages and functions that the source refers to."""
        given = self._given
        users = [each if isinstance(each, list) else [each] for each in given.get("do", ())]
        return [
            *(given["nodes"].values() if self.start is None else self.start._call._used()),
            *(message for user in users for _, message in user),
            *self.properties,
            *(given[name] for name in ("goal", "prune") if name in given),
        ]


def _written(value: Any) -> str:
    if isinstance(value, Exploration):
        return str(value._call)
    if isinstance(value, Property):
        return written_property(value)
    return f"[{', '.join(map(_written, value))}]" if isinstance(value, list) else source_of(value)
