"""Exercise: single-decree Paxos (Lamport, Paxos Made Simple, 2001)."""

from __future__ import annotations

import random
from typing import Any

from agentflow.labs.exercises.ballots import CHOICES, PROMISES, QUORUMS, play
from agentflow.labs.exercises.exercise import Exercise
from agentflow.labs.exercises.runner import Test
from agentflow.labs.exercises.schedules import simulation_of
from agentflow.simulation.simulation import Simulation

STATEMENT = """
# Paxos

A group of nodes must agree on one value, although nodes crash and restart, and messages are lost, reordered or delivered twice
in a row. Write `Paxos`: every node is proposer, acceptor and learner.

When the user of a node sends a value, the node proposes it. Each node calls `ctx.decide(value)` when it learns the chosen value.

* Safety: no two nodes decide differently, and only a proposed value is decided.
* Liveness: while a majority of the nodes is up and connected, a proposal leads to a decision at every node. Retry with a higher
  ballot number after a timeout, and randomize the timeout with `ctx.random`.
* Without a majority, nothing is decided.

Only `self.stable` survives a crash.
"""

SKELETON = """
class Paxos:
    def on_start(self, ctx):
        self.majority = (len(ctx.peers) + 1) // 2 + 1
        self.stable = {"promised": (0, ""), "accepted": None}  # a number is (round, name of the proposer)

    def on_local(self, value, ctx):
        raise NotImplementedError("phase 1: send PREPARE to all nodes, including this one")

    def on_PREPARE(self, msg, source, ctx):
        raise NotImplementedError("promise, and report what you have accepted")

    def on_PROMISE(self, msg, source, ctx):
        raise NotImplementedError("with a majority, phase 2: which value may you propose?")

    def on_ACCEPT(self, msg, source, ctx):
        raise NotImplementedError("accept, unless you have promised a higher number")

    def on_ACCEPTED(self, msg, source, ctx):
        raise NotImplementedError("with a majority, the value is chosen: which nodes need to learn it?")

    def on_timer(self, name, ctx):
        raise NotImplementedError("no decision yet: try again with a higher number")
"""


def _all_know(sim: Simulation, names: str = "abc", within: float = 60) -> Simulation:
    """Run until the nodes have decided. Agreement is checked separately."""
    if not sim.run_until(lambda s: set(names) <= set(s.state.decided), limit=within):
        late = [name for name in names if name not in sim.state.decided]
        raise AssertionError(f"{' and '.join(late)} decided nothing within {within:g} s")
    return sim


def _one_proposer(node: Any, seed: int) -> Simulation:
    sim = simulation_of(node, seed)
    if seed % 2 == 0:
        sim.tell("a", "x")
        return _all_know(sim, within=10)
    # An earlier proposer crashes at once, and the first attempt of the next one is lost.
    sim.tell("c", "y")
    sim.kill("c")
    sim.run_for(0.1).partition({"a"}, {"b"})
    sim.tell("a", "x")
    sim.run_for(0.1).heal()
    return _all_know(sim, "ab")


def _several_proposers(node: Any, seed: int) -> Simulation:
    if seed < 2:  # other seeds would only rename the nodes
        play(PROMISES, node, seed)
    sim = simulation_of(node, seed, loss=0.1, duplicate=0.1)
    for name, value in zip("abc", "xyz", strict=True):
        sim.tell(name, value)
        sim.run_for(random.Random(f"{seed}{name}").uniform(0, 0.1))
    return _all_know(sim).run_for(5)


def _later_proposer(node: Any, seed: int, *, restarts: bool = False) -> Simulation:
    """Let one node and `b` choose x; then crash the first, and let the third propose y."""
    first, later = "ca" if seed % 2 else "ac"
    sim = simulation_of(node, seed)
    sim.partition({later}, {first, "b"})
    sim.tell(first, "x")
    _all_know(sim, first, within=10)
    sim.partition({"a"}, {"b"}, {"c"})
    sim.kill(first)
    if restarts:
        sim.kill("b")
        sim.restart("b")
    sim.heal()
    sim.tell(later, "y")
    return _all_know(sim, later)


def _chosen_value(node: Any, seed: int) -> Simulation:
    sim = _later_proposer(node, seed)
    if sim.check():
        play(CHOICES, node, seed)
    return sim


def _restarted_acceptor(node: Any, seed: int) -> Simulation:
    sim = _later_proposer(node, seed, restarts=True)
    if sim.check():
        play([*PROMISES, *CHOICES], node, seed, restarts=True)
    return sim


def _minority(node: Any, seed: int) -> Simulation:
    sim = simulation_of(node, seed, "abcde")
    sim.partition({"a", "b"}, {"c", "d", "e"})
    sim.tell("a", "x")
    sim.run_for(10)
    alone = sim.state.decided
    assert not alone, (
        f"{min(alone)} decided, although only two of five nodes were connected: two are not a majority"
    )
    sim.tell("d", "y")
    _all_know(sim, "cde")
    sim.heal()
    play(QUORUMS, node, seed)
    return sim.run_for(20)


EXERCISE = Exercise(
    name="paxos",
    statement=STATEMENT,
    skeleton=SKELETON,
    tests=[
        Test("one proposer is heard", _one_proposer, seeds=range(2)),
        Test(
            "two of five decide nothing",
            _minority,
            seeds=range(2),
            hint="Each phase needs replies from a majority of distinct nodes, all for the current ballot number.",
        ),
        Test(
            "what is chosen stays chosen",
            _chosen_value,
            points=2,
            seeds=range(2),
            hint="A proposer may learn from the promises that a value was accepted. Which one does it have to propose?",
        ),
        Test(
            "a promise survives a crash",
            _restarted_acceptor,
            points=2,
            seeds=range(2),
            hint="What an acceptor has promised and accepted must be in self.stable.",
        ),
        Test(
            "three proposers agree, though messages are lost",
            _several_proposers,
            points=2,
            seeds=range(10),
            hint="An acceptor keeps its promise: it accepts nothing with a lower number.",
        ),
    ],
)
