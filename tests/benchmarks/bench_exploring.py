"""Measure the speed of the model checker, and of the simulator with custom nodes.

    python tests/benchmarks/bench_exploring.py [--states 200000] [--reach]

The problem is textbook Paxos on three nodes, with two proposals, one crash and one duplicated message.
All times are CPU times of one process.

* states: distinct global states that the exhaustive search visits.
* orders: random walks of up to 250 events.
* found: the time to find a violation in a Paxos that forgets its promises in a crash, and the length of
  the counterexample.
* proved: the time to prove the Paxos register of Stateright's examples linearizable, with two writes and
  two reads.
* messages: messages delivered in a simulation of five nodes that reply to every message.

`--reach` instead times `explore`, with its default limits, on three problems that should each be proved in 10 s.
"""

from __future__ import annotations

import argparse
import time
from typing import Any

import agentflow as af
from agentflow.core.custom_nodes.context import Context
from agentflow.labs import algorithms
from agentflow.model_checker.problem import Problem
from agentflow.model_checker.searches.random_walks import random_walk
from agentflow.model_checker.searches.search import Limits, search
from agentflow.model_checker.space import Space


class Answers:
    """Sends back what it hears."""

    def on_local(self, msg: object, ctx: Context) -> None:
        """Begin."""
        ctx.broadcast(0)

    def on_message(self, msg: int, source: str, ctx: Context) -> None:
        """Count on."""
        ctx.reply(msg + 1)


class StaterightPaxos:
    """The Paxos register of Stateright's examples: a server's user writes, and then reads."""

    def on_start(self, ctx: Context) -> None:
        """Begin with nothing promised."""
        self.ballot, self.proposal, self.accepted, self.is_decided = (0, ""), None, None, False
        self.prepares: dict[str, Any] = {}
        self.accepts: set[str] = set()

    def on_local(self, msg: Any, ctx: Context) -> None:
        """Propose a value, or read the one that was decided."""
        if self.is_decided:
            if msg == "read":
                ctx.reply(self.accepted[1][2])
        elif msg != "read" and self.proposal is None:
            self.proposal, self.ballot = (ctx.request, ctx.id, msg[1]), (self.ballot[0] + 1, ctx.id)
            self.prepares, self.accepts = {ctx.id: self.accepted}, set()
            ctx.broadcast(("prepare", self.ballot, None))

    def on_message(self, msg: Any, source: str, ctx: Context) -> None:
        """Take a step of the protocol."""
        kind, ballot, detail = msg
        if self.is_decided:
            return
        if kind == "prepare" and self.ballot < ballot:
            self.ballot = ballot
            ctx.reply(("prepared", ballot, self.accepted))
        elif kind == "prepared" and ballot == self.ballot:
            self.prepares[source] = detail
            if len(self.prepares) == 2:
                self.proposal = max(filter(None, self.prepares.values()), default=(0, self.proposal))[1]
                self.accepted = (ballot, self.proposal)
                self.accepts.add(ctx.id)
                ctx.broadcast(("accept", ballot, self.proposal))
        elif kind == "accept" and self.ballot <= ballot:
            self.ballot, self.accepted = ballot, (ballot, detail)
            ctx.reply(("accepted", ballot, None))
        elif kind == "accepted" and ballot == self.ballot:
            self.accepts.add(source)
            if len(self.accepts) == 2:
                ctx.broadcast(("decided", ballot, self.proposal))
                self.decide(ctx)
        elif kind == "decided":
            self.ballot, self.accepted = ballot, (ballot, detail)
            self.decide(ctx)

    def decide(self, ctx: Context) -> None:
        """Note the decision, and answer the write if it was this node's."""
        self.is_decided = True
        request, node, _ = self.accepted[1]
        if node == ctx.id:
            ctx.reply("ok", to=request)


def own_messages() -> float:
    """Messages a second of processor time that five nodes of one's own send each other in a simulation."""
    sim = af.Simulation(nodes=5 * [Answers], seed=1)
    for node in ("n1", "n2", "n3"):
        sim.tell(node, "go")
    begun = time.process_time()
    sim.run_for(20)
    spent = time.process_time() - begun
    return sum(record.kind == "deliver" for record in sim.trace) / spent


def reach() -> None:
    """Print the time and the result of each large problem."""
    problems = (
        (algorithms.paxos, "abc", [("a", "x"), ("b", "y")], {"crash": 1}),
        (algorithms.ricart_agrawala, "abcd", [(name, "lock") for name in "abcd"], {}),
        (algorithms.raft, "abc", [], {"timeouts": 3}),
    )
    for algorithm, names, do, budgets in problems:
        invariants = [each for each in algorithm.properties if each.kind in ("always", "never")]
        begun = time.process_time()
        found = af.explore(dict.fromkeys(names, algorithm.node), do, invariants, **budgets)
        spent = time.process_time() - begun
        print(f"{algorithm.name}, {len(names)} nodes, {budgets}: {spent:.1f} s ({found.explanation})")


def main() -> None:
    """Measure, and print a line each."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--states", type=int, default=200_000)
    parser.add_argument("--reach", action="store_true")
    given = parser.parse_args()
    if given.reach:
        reach()
        return
    paxos = algorithms.paxos
    nodes = dict.fromkeys("abc", paxos.node)
    tells = [("a", "x"), ("b", "y")]

    begun = time.process_time()
    searched = search(Space(Problem(nodes, tells, crash=1, duplicate=1)), Limits(states=given.states))
    spent = time.process_time() - begun
    print(
        f"states   {searched.states / spent:10,.0f} a second ({searched.states:,} up to depth {searched.depth})"
    )

    space, count, events = Space(Problem(nodes, tells, crash=1, duplicate=1)), 3_000, 0
    begun = time.process_time()
    for number in range(count):
        events += len(random_walk(space, str(number)).events)
    spent = time.process_time() - begun
    print(f"orders   {count / spent:10,.0f} a second ({events / spent:,.0f} events)")

    lesson = paxos.without("durable promises")
    begun = time.process_time()
    found = af.explore(dict.fromkeys("abc", lesson.node), tells, crash=1, seconds=300)
    print(f"found    {time.process_time() - begun:10.2f} s ({len(found.steps)} steps)")

    do = [("a", ("write", "x")), ("b", ("write", "y")), ("b", "read"), ("c", "read")]
    begun = time.process_time()
    found = af.explore(dict.fromkeys("abc", StaterightPaxos), do, [af.linearizable("register")], seconds=60)
    print(f"proved   {time.process_time() - begun:10.2f} s ({found})")

    print(f"messages {own_messages():10,.0f} a second")


if __name__ == "__main__":
    main()
