"""The grader's side of a search whose nodes are in a student process; `student_search` is the other.

That process computes the moves of single nodes. The orders of events, the faults, the seed and the properties stay here.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from agentflow.labs.exercises.isolation.connection import Connection
from agentflow.model_checker.draws import SymbolicDraw
from agentflow.model_checker.local_states import Action, Findings, LocalStates, unwrapped
from agentflow.model_checker.node_runner import CallbackResult, NodeState, wrapped
from agentflow.model_checker.problem import Problem


class StudentCalls(Protocol):
    """What a search needs of `node_link.Links`."""

    connection: Connection

    def dumps(self, value: Any) -> bytes:
        """Pickle a value for the student process."""

    def request(self, *request: Any) -> Any:
        """Make a request, and unpickle its response."""

    def view(self, kind: type, step: tuple[Any, ...], attributes: bytes, known: Sequence[Any]) -> Any:
        """Return the mirror of a node in a search."""


class _Handle:
    """Keeps a search alive in the student process."""

    def __init__(self, connection: Connection) -> None:
        self.number, self._connection = connection.new_number(), connection

    def __del__(self) -> None:
        self._connection.forget(self.number, is_large=True)


class RemoteSearch:
    """The `RemoteStates` of one `LocalStates`."""

    def __init__(self, links: StudentCalls, problem: Problem, local: LocalStates) -> None:
        self._links, self._local, self._observed = links, local, problem.observed
        self._overhead, self._handle = links.connection.overhead, _Handle(links.connection)
        self._states = {node: NodeState(node) for node in range(len(local.names))}
        self._numbers = {state: number for number, state in self._states.items()}
        runner = local.runner
        setting = (local.names, problem.topology, problem.system, runner.sample_keys)
        with self._overhead:
            begin = links.dumps((*setting, runner.observer.model, runner.observer.clock))
            links.connection.request("begin_search", self._handle.number, begin)

    def add(self, node: int, remote: Any) -> None:
        """Let the node with this index start as the object of a link."""
        with self._overhead:
            self._request("add", node, remote.history())

    def run(self, node_state: NodeState, given: int | Action, now: float) -> list[CallbackResult]:
        """Run the node's code for an input."""
        local, observer = self._local, self._local.runner.observer
        with self._overhead:
            content: Any = None
            if isinstance(given, int):
                source, to, frozen = local.message_keys[given]
                content = (source, to, local.messages[given].message, unwrapped(frozen)[1])
            elif given[0] == "tell":
                content = local.tells[given[1]]
            moves, obstacles, has_write, has_waited, spans = self._request(
                "run", self._numbers[node_state], given, now, content
            )
            observer.obstacles.update(obstacles)
            self._observed.has_write |= has_write
            local.runner.has_waited |= has_waited
            if spans:
                vars(observer.clock)["seen"].update(spans)
            return [self._outcome(node_state.node, *each) for each in moves]

    def _outcome(
        self, node: int, number: int, new: Any, sent: Any, answers: Any, *rest: Any
    ) -> CallbackResult:
        """Freeze the messages, replies and decisions of a move, which properties and other nodes read here."""
        freeze = self._local.runner.freezer.freeze
        if new is not None:
            state = NodeState(node, *new[1:])
            state = self._states[number] = state._replace(decided=tuple(map(freeze, state.decided)))
            self._numbers[state] = number
        return CallbackResult(
            self._states[number],
            tuple((to, wrapped(freeze(message), call)) for to, message, call in sent),
            tuple((request, freeze(answer)) for request, answer in answers),
            *rest,
        )

    def node(self, node_state: NodeState) -> Any:
        """Return the mirror of a node in a state."""
        with self._overhead:
            number = self._numbers[node_state]
            kind, attributes = self._request("attributes", number)
            known = (functools.partial(SymbolicDraw, self._local.runner.random), self._handle)
            return self._links.view(kind, ("view", self._handle.number, number), attributes, known)

    def audit(self, is_over: Callable[[], bool]) -> Findings:
        """Audit the moves, a few with each request."""
        findings = None
        while findings is None:
            must_end = is_over()
            with self._overhead:
                findings = self._request("audit", must_end)
        return Findings(*findings)

    def _request(self, *call: Any) -> Any:
        return self._links.request("search", self._handle.number, self._links.dumps(call))
