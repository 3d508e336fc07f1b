"""The student process's side of a search: the model checker's own `LocalStates` and audit, on the real class."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from agentflow.check.shared_state import SharedState
from agentflow.core.custom_nodes.system_model import SystemModel
from agentflow.core.custom_nodes.topology import Topology
from agentflow.labs.exercises.isolation.pickling import attributes_of
from agentflow.labs.exercises.isolation.student_node import Solution, StudentNode
from agentflow.model_checker.draws import SampleKey, SymbolicDraw
from agentflow.model_checker.frozen import Original
from agentflow.model_checker.local_states import Action, Findings, LocalStates, Move, unwrapped
from agentflow.model_checker.node_runner import NodeRunner, wrapped
from agentflow.model_checker.problem import Model, Observer, Problem

AUDIT_BATCH: Final = 20
"""How many moves are audited with one request."""


class StudentSearch:
    """The states and moves of the student's nodes in one search; `remote_search` calls its methods."""

    def __init__(
        self,
        solution: Solution,
        names: Sequence[str],
        topology: Topology,
        system: SystemModel,
        sample_keys: list[SampleKey],
        model: Model,
        clock: Callable[[float], float],
    ) -> None:
        self._solution = solution
        self._recipes: dict[int, list[bytes]] = {}
        self._tells: list[Any] = []
        """By number, the requests that the grader has made so far, and None for the others."""
        nodes = {name: functools.partial(self._create, node) for node, name in enumerate(names)}
        self._problem = Problem(nodes, self._tells, topology=topology, system=system)
        self._shared: dict[int, Any] = {}
        self._shared_states: dict[type, SharedState] = {}
        self._observer = Observer(model, clock)
        runner = NodeRunner(self._problem, self._observer, self._shared, solution.guard, system.build)
        runner.sample_keys = sample_keys
        self._local = LocalStates(self._problem, runner)
        self._reported = set(range(len(names)))
        self._audit: Iterator[Findings | None] | None = None
        self._must_end = False
        solution.exports.reducers |= {
            SymbolicDraw: lambda draw: (SymbolicDraw, (draw.low, draw.high)),
            Original: lambda _: (tuple, ()),
        }

    def add(self, node: int, steps: list[bytes]) -> None:
        """Take the steps that create a node."""
        self._recipes[node] = steps
        kind = type(self._create(node))
        if kind not in self._shared_states:
            self._shared_states[kind] = SharedState(kind)
            self._shared.update(self._shared_states[kind].objects)

    def _create(self, node: int) -> Any:
        made = StudentNode(self._solution)
        for step in self._recipes[node]:
            made.run(step)
        return made.node

    def run(self, state: int, given: int | Action, now: float, content: Any) -> tuple[Any, ...]:
        """Return a node's moves for an input, and what the model checker has noticed about the code."""
        local, observer = self._local, self._observer
        observer.forget()  # the grader has got the last refinement
        if isinstance(given, int):
            source, to, message, call = content
            given = local.message(source, to, wrapped(local.runner.freezer.freeze(message), call))
        elif content is not None:
            self._tells += [None] * (given[1] + 1 - len(self._tells))
            self._tells[given[1]] = content
        moves = [self._encoded(move) for move in self._solution.timed(local.moves, state, given, now)]
        seen = getattr(observer.clock, "seen", {})
        spans = dict(seen)
        seen.clear()
        return moves, observer.obstacles, self._problem.observed.has_write, local.runner.has_waited, spans

    def _encoded(self, move: Move) -> tuple[Any, ...]:
        local, thaw, new = self._local, self._local.runner.freezer.thaw, None
        if move.state not in self._reported:
            self._reported.add(move.state)
            state = local.states[move.state]
            new = tuple(state._replace(decided=tuple(map(thaw, state.decided))))
        sent = []
        for number in move.sent:
            _, to, frozen = local.message_keys[number]
            sent.append((to, local.messages[number].message, unwrapped(frozen)[1]))
        answers = [(request, thaw(answer)) for request, answer in move.answers]
        return move.state, new, sent, answers, move.violation, move.draws, move.drawn

    def view(self, state: int) -> tuple[Any, ...]:
        """Return a node in a state, and what else the grader has its own object for."""
        return self._local.runner.node_of(self._local.states[state]), SymbolicDraw

    def attributes(self, state: int) -> tuple[type, bytes]:
        """Return the class of a node in a state, and the pickle of its attributes."""
        known = self.view(state)
        return type(known[0]), self._solution.exports.dumps_attributes(attributes_of(known[0]), known)

    def audit(self, must_end: bool) -> Findings | None:
        """Audit some more moves; return the findings after the last, or if the time is up."""
        # It is slow to import, and only a finished search needs it.
        from agentflow.model_checker.soundness.audit import Rerun

        self._must_end = must_end
        if self._audit is None:
            self._observer.forget()
            audit = Rerun(self._local, list(self._shared_states.values()))
            self._audit = audit.steps(lambda: self._must_end)
        findings: Findings | None = self._solution.timed(list, itertools.islice(self._audit, AUDIT_BATCH))[-1]
        if findings is not None:
            self._audit = None
        return findings
