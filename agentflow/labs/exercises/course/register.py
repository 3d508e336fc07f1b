"""A register kept by several nodes (Attiya, Bar-Noy and Dolev 1995)."""

from __future__ import annotations

import math
import random
from typing import Any, Final

import msgspec

from agentflow.check import Operation, check_linearizable
from agentflow.core.record import Record
from agentflow.labs.exercises.exercise import Exercise, Test
from agentflow.labs.exercises.schedules import TICK, Counterexample, Schedule
from agentflow.simulation.by_hand import Request
from agentflow.simulation.simulation import Simulation
from agentflow.transport.network import Network

STATEMENT = """
# A replicated register

Three nodes keep one value together. It has to look like one variable: a read returns what was written last, whichever node is
asked, and still does when one of the nodes is down. There is no leader.

Write `Register`. The user of a node says `{"type": "write", "value": 7}` or `{"type": "read"}`, one at a time. The node talks to
the others and replies: to a read the value (`None` before the first write), to a write anything. Messages arrive, in any order; a
node that is down does not answer.
"""

SKELETON = '''
class Register:
    def on_start(self, ctx):
        self.majority = (len(ctx.peers) + 1) // 2 + 1
        self.version, self.value = (0, ""), None  # a version is (number, name of the writer)

    def on_local(self, msg, ctx):
        """The user reads or writes; ctx.request is for ctx.reply(..., to=...) later."""
        raise NotImplementedError("ask all which version they have")

    def on_message(self, msg, source, ctx):
        raise NotImplementedError("when has a majority answered, and what follows then?")
'''

ROUND_TRIPS: Final = 5
"""Enough for most operations to finish."""


def _register(node: Any, seed: int, **network: Any) -> Simulation:
    return Simulation(
        seed=seed, nodes=dict.fromkeys("abc", node), network=Network(**({"latency_ms": (1, 100)} | network))
    )


def _write(sim: Simulation, name: str, value: int) -> None:
    sim.ask(name, {"type": "write", "value": value}, timeout=10)


def _read(sim: Simulation, name: str) -> Any:
    return sim.ask(name, {"type": "read"}, timeout=10)


def _write_then_read(node: Any, seed: int) -> Simulation:
    sim = _register(node, seed)
    assert _read(sim, "b") is None, "a read before the first write does not return None"
    _write(sim, "a", 1)
    for name in "bca":
        found = _read(sim, name)
        assert found == 1, f"a wrote 1 and had its answer; then a read at {name} returned {found}"
    return sim


def _two_writers(node: Any, seed: int) -> Simulation:
    sim = _register(node, seed)
    for value in (1, 2, 3):
        _write(sim, "b", value)
    _write(sim, "a", 4)
    found = _read(sim, "c")
    assert found == 4, f"b wrote 1, 2 and 3, then a wrote 4; after that a read at c returned {found}"
    return sim


def _one_is_down(node: Any, seed: int) -> Simulation:
    sim = _register(node, seed)
    sim.run_for(0.1)
    sim.kill("abc"[seed % 3])
    one, other = sorted(set("abc") - {"abc"[seed % 3]})
    _write(sim, one, 1)
    found = _read(sim, other)
    assert found == 1, f"{one} wrote 1; then a read at {other} returned {found}"
    return sim


def _all_at_once(node: Any, seed: int) -> Simulation:
    """Let three users read and write, each as soon as it has its answer, and judge what they saw."""
    sim, chance = _register(node, seed, reorder=0.5, reorder_ms=500), random.Random(seed)
    seen: list[Operation] = []
    asked: dict[str, Any] = {}
    left = dict.fromkeys("abc", 12)
    while left or asked:
        for name in [name for name in left if name not in asked]:
            left[name] -= 1
            writes = chance.random() < (0.5 if name == "a" else 0.1)
            value = len(seen) * 3 + "abc".index(name) + 1 if writes else None
            request = sim.tell(name, {"type": "write", "value": value} if writes else {"type": "read"})
            asked[name] = request, "write" if writes else "read", value, sim.now
            if not left[name]:
                del left[name]
        came = sim.run_until(lambda s: any(each[0].done for each in asked.values()), limit=10)
        assert came, f"{min(asked)} has no answer after 10 s"
        for name in [name for name in asked if asked[name][0].done]:
            request, function, value, since = asked.pop(name)
            result = request.result if function == "read" else None
            seen.append(Operation(name, function, value, result, since, sim.now))
        sim.run_for(chance.uniform(0.001, 0.05))
    verdict = check_linearizable(seen, "register")
    assert verdict, f"no order explains what the users saw: {verdict.explanation}"
    for number in range(2):
        _Pairs(node, seed, random.Random(f"{seed}/{number}")).play()
    return sim


class _Pairs:
    """Lets operations advance between two nodes at a time, so that the third one lags behind."""

    def __init__(self, node: Any, seed: int, chance: random.Random) -> None:
        self._schedule, self._chance = Schedule(node, seed, "abc"), chance
        self._open: dict[str, tuple[Request, Operation]] = {}
        self._seen: list[Operation] = []
        self._late: dict[str, list[Record]] = {}
        self._values = iter(chance.sample(range(1, 100), 99))

    def play(self) -> None:
        """Interrupt writes at random points, and read in between; raise if the results are not linearizable."""
        chance = self._chance
        for _ in range(8):
            writers = chance.sample("abc", chance.choice([1, 1, 2]))
            for name in writers:
                self._begin(name, "write")
                self._advance(name, chance.choice([1, 1, 2, ROUND_TRIPS]))
            for _ in range(chance.randint(2, 4)):
                name = chance.choice([each for each in "abc" if each not in self._open] or writers)
                self._begin(name, "read")
                self._advance(name, chance.choice([1, *4 * [ROUND_TRIPS]]))
            for name in list(self._open):
                if chance.random() < 0.7:
                    self._advance(name, ROUND_TRIPS)
        unanswered = [operation for _, operation in self._open.values()]
        verdict = check_linearizable([*self._seen, *unanswered], "register")
        if not verdict:
            raise Counterexample(
                f"no order explains what the users saw: {verdict.explanation}", self._schedule.sim
            )

    def _begin(self, name: str, function: str) -> None:
        if name not in self._open:
            sim = self._schedule.sim
            value = next(self._values) if function == "write" else None
            operation = Operation(name, function, value, None, sim.now, math.inf)
            self._schedule.tell(name, {"type": function} | ({"value": value} if value else {}))
            self._open[name] = sim.requests[-1], operation
            self._note_answers()

    def _advance(self, name: str, round_trips: int) -> None:
        """Exchange messages between a node and one other at a time; older ones arrive now, or stay under way."""
        schedule, chance = self._schedule, self._chance
        for _ in range(round_trips):
            if name not in self._open:
                return
            other, third = chance.sample([each for each in "abc" if each != name], 2)
            self._deliver(self._deliver(schedule.held(name, name)))
            if chance.random() < 0.5:  # answers to earlier requests
                self._deliver(self._late.pop(name, []))
            if chance.random() < 0.2:  # requests of any age
                held = schedule.held(name, other)
                self._deliver(chance.sample(held, min(len(held), 2)))
            if chance.random() < 0.3:
                answers = self._deliver(schedule.held(name, third)[-1:])
                self._late.setdefault(name, []).extend(answers)
            self._deliver(self._deliver(schedule.held(name, other)[-1:]))

    def _deliver(self, messages: list[Record]) -> list[Record]:
        sent = self._schedule.deliver(messages)
        self._note_answers()
        return sent

    def _note_answers(self) -> None:
        for name, (request, operation) in list(self._open.items()):
            if request.done:
                del self._open[name]
                result = request.result if operation.function == "read" else None
                # Strictly before the next operation begins.
                returned = self._schedule.sim.now - TICK / 2
                self._seen.append(msgspec.structs.replace(operation, result=result, returned=returned))


EXERCISE = Exercise(
    name="register",
    statement=STATEMENT,
    skeleton=SKELETON,
    tests=[
        Test("a read returns what was written", _write_then_read, points=2, seeds=range(3)),
        Test(
            "the last of two writers counts",
            _two_writers,
            seeds=range(3),
            hint="Which version has a writer to exceed, and how does it get to know that?",
        ),
        Test("one node may be down", _one_is_down, seeds=range(3), hint="Wait for a majority, not for all."),
        Test(
            "reads and writes at once look like one variable",
            _all_at_once,
            points=3,
            seeds=range(10),
            hint="What one read has returned, no later read may miss: does a majority have it?",
        ),
    ],
)
