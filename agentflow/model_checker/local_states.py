"""The states of single nodes and the transitions between them, computed once and numbered.

A node is a function of its own state and of what reaches it, so the search over all orders only looks numbers up.

Law: equal numbers mean equal frozen states, or equal messages between the same two nodes.
"""

from __future__ import annotations

import math
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.check.state import InFlight
from agentflow.core.machine import Local, Received
from agentflow.ids import NodeId
from agentflow.model_checker.frozen import Frozen
from agentflow.model_checker.node_runner import Life, NodeRunner, Outcome
from agentflow.model_checker.problem import Problem

__all__ = ["CRASH", "RESTART", "START", "STOP", "Action", "LocalStates", "Move"]

Action: TypeAlias = tuple[str, Any]
"""What happens to a node besides messages: `("ring", timer)`, `("tell", number)`, or one of the following."""

START: Final[Action] = ("start", None)
STOP: Final[Action] = ("stop", None)
RESTART: Final[Action] = ("restart", None)
CRASH: Final[Action] = ("crash", None)
"""A stop and a restart in one."""

MOST_AT_ONCE: Final = 1_000
"""Timers of 0 seconds in a row that count as an endless loop."""


class Move(NamedTuple):
    """A transition of one node. `branch` is its index among those that differ only in their random draws."""

    state: int
    sent: tuple[int, ...] = ()
    answers: tuple[tuple[int, Frozen], ...] = ()
    complaint: str = ""
    draws: tuple[float, ...] = ()
    branch: int = 0


class LocalStates:
    """All states of nodes and all messages that were seen, by number.

    Attributes
    ----------
    lives : list of Life
        The states. The first ones are the nodes before their start.
    known : list of dict
        For each state, the moves by input; where time has passed, by input and time.
    rings, due : list of tuple
        For each state, the timers that may ring next while time stands still, and those of them that take no time.
    has_timers, has_due : bool
        Whether any state has such timers.
    """

    def __init__(self, problem: Problem, runner: NodeRunner) -> None:
        self.runner, self.names = runner, runner.names
        self._tells = problem.tells
        self.lives: list[Life] = []
        self.known: list[dict[Any, tuple[Move, ...]]] = []
        self.rings: list[tuple[Action, ...]] = []
        self.due: list[tuple[Action, ...]] = []
        self.has_timers = self.has_due = False
        self._numbers: dict[Life, int] = {}
        self._nodes: dict[int, Any] = {}
        self.messages: list[InFlight] = []
        self.message_keys: list[tuple[NodeId, NodeId, Frozen]] = []
        self.goes_to: list[int] = []
        self.comes_from: list[int] = []
        self._message_numbers: dict[tuple[NodeId, NodeId, Frozen], int] = {}
        self._depth = 0
        for node in range(len(self.names)):
            self._number(Life(node))

    def moves(self, state: int, given: int | Action, now: float = 0.0) -> tuple[Move, ...]:
        """Return what a message, by its number, or an action does to a node: one move for each result of its draws."""
        known, name = self.known[state], (given, now, None) if now else given
        moves = known.get(name)
        if moves is None:
            outcomes = self.run(state, given, now)
            moves = known[name] = tuple(self._move(each, branch) for branch, each in enumerate(outcomes))
            if not self._depth and self._spins(moves[0].state, now):
                complaint = "sets timers of 0 seconds for ever, so time cannot pass"
                moves = known[name] = (moves[0]._replace(complaint=complaint), *moves[1:])
        return moves

    def run(self, state: int, given: int | Action, now: float) -> list[Outcome]:
        """Run the node's code for `moves`, whether or not the result is known."""
        life, runner = self.lives[state], self.runner
        if isinstance(given, int):
            flying = self.messages[given]
            event = Received(flying.source, flying.message)
            return runner.handle(life, event, now) if self.is_up(state) else [Outcome(life)]
        kind, detail = given
        if kind == "ring":
            return runner.ring(life, detail, now)
        if kind == "tell":
            return runner.handle(life, Local(detail + 1, self._tells[detail][1]), now)
        if kind in ("stop", "crash"):
            life = runner.stop(life, now)
        return [Outcome(life)] if kind == "stop" else runner.start(life, now, is_first=kind == "start")

    def is_up(self, state: int) -> bool:
        """Whether the node runs in a state."""
        return self.lives[state].value is not None

    def node(self, state: int) -> Any:
        """Return the node in a state, for properties to look at."""
        if state not in self._nodes:
            self._nodes[state] = self.runner.node_of(self.lives[state])
        return self._nodes[state]

    def deadline(self, state: int) -> tuple[float, Any]:
        """Return when a node's next timer is due, and its name."""
        timers = self.lives[state].timers
        return min(
            ((each.high, each.name) for each in timers), key=lambda each: each[0], default=(math.inf, None)
        )

    def message(self, source: NodeId, to: NodeId, frozen: Frozen) -> int:
        """Return the number of a message."""
        number = self._message_numbers.setdefault((source, to, frozen), len(self.messages))
        if number == len(self.messages):
            self.message_keys.append((source, to, frozen))
            self.messages.append(InFlight(source, to, self.runner.freezer.thaw(frozen)))
            self.goes_to.append(self.names.index(to))
            self.comes_from.append(self.names.index(source))
        return number

    def _move(self, outcome: Outcome, branch: int) -> Move:
        name = self.names[outcome.life.node]
        sent = tuple([self.message(name, to, frozen) for to, frozen in outcome.sent])
        return Move(
            self._number(outcome.life), sent, outcome.answers, outcome.complaint, outcome.draws, branch
        )

    def _number(self, life: Life) -> int:
        number = self._numbers.setdefault(life, len(self.lives))
        if number == len(self.lives):
            self.lives.append(life)
            self.known.append({})
            due = [("ring", each.name) for each in life.timers if not each.high][:1]
            self.due.append(tuple(due))
            self.has_timers |= bool(life.timers)
            self.has_due |= bool(due)
            self.rings.append(
                (*due, *[("ring", each.name) for each in life.timers if each.high and not each.after])
            )
        return number

    def _spins(self, state: int, now: float) -> bool:
        """Whether timers of 0 seconds follow each other without end."""
        if not self.lives[state].timers:
            return False
        self._depth += 1
        try:
            for _ in range(MOST_AT_ONCE):
                due, name = self.deadline(state)
                if due > now:
                    return False
                state = self.moves(state, ("ring", name), now)[0].state
        finally:
            self._depth -= 1
        return True
