"""A lock that a server lends for a time."""

from __future__ import annotations

from typing import Any

from agentflow.check.properties import always
from agentflow.check.state import State
from agentflow.labs.exercises.exercise import Exercise, Test
from agentflow.labs.exercises.schedules import Counterexample
from agentflow.simulation.simulation import Simulation
from agentflow.transport.network import Network

STATEMENT = """
# A lock service with time-outs

The node whose name comes first keeps a lock; the others are its clients. Write `LockService`, which is both.

When the user of a client says `"lock"`, the client asks for the lock and, once it has it, sets `self.holds = True`. At `"unlock"` it
gives the lock back and sets `self.holds = False`.

* Never do two clients hold the lock, also when the network is cut: who cannot reach the server gives up in time.
* A client that crashes, or is cut off, keeps the lock from others for 20 s at most.
* A client that can reach the server keeps the lock for as long as it likes.
* Messages may be late or lost. Whoever wants the lock gets it all the same, once it is free.

All clocks run alike. The server does not crash.
"""

SKELETON = """
LEASE = 5.0  # seconds for which the server lends the lock


class LockService:
    def on_start(self, ctx):
        self.server = min([ctx.id, *ctx.peers])
        self.holds = False
        self.holder, self.until = None, 0.0  # what the server knows

    def on_local(self, msg, ctx):
        raise NotImplementedError("ask for the lock, or give it back")

    def on_message(self, msg, source, ctx):
        raise NotImplementedError("the server lends, the client notes until when")

    def on_timer(self, name, ctx):
        raise NotImplementedError("ask again, renew, or give up")
"""


@always
def one_holder(state: State) -> None:
    """The lock is one."""
    holders = [name for name, node in state.items() if node.holds]
    assert len(holders) < 2, f"{' and '.join(holders)} hold the lock at once"


def _service(node: Any, seed: int, **network: Any) -> Simulation:
    return Simulation(
        seed=seed, nodes=dict.fromkeys("abc", node), network=Network(latency_ms=(1, 50), **network)
    )


def _lock(sim: Simulation, name: str, because: str, within: float = 10.0) -> None:
    sim.tell(name, "lock")
    came = sim.run_until(lambda s: s.node(name).holds, limit=within)
    assert came, f"{name} waits for the lock for more than {within:g} s, {because}"


def _turns(node: Any, seed: int) -> Simulation:
    sim = _service(node, seed)
    _lock(sim, "b", "and nobody else wants it")
    sim.tell("c", "lock")
    sim.run_for(1)
    sim.tell("b", "unlock")
    assert not sim.node("b").holds, "b still holds the lock after its user said 'unlock'"
    came = sim.run_until(lambda s: s.node("c").holds, limit=10)
    assert came, "c waits for the lock for more than 10 s, though b has given it back"
    if sim.check(one_holder):
        _answer_after_the_end(node, seed, unlocks=True)
        _unlock_of_a_former_holder(node, seed)
    return sim


def _long_work(node: Any, seed: int) -> Simulation:
    sim = _service(node, seed)
    _lock(sim, "b", "and nobody else wants it")
    sim.tell("c", "lock")
    lost = sim.run_until(lambda s: not s.node("b").holds, limit=30)
    assert not lost, f"b lost the lock at {sim.now:.0f} s, and could reach the server all the time"
    return sim


def _crash(node: Any, seed: int) -> Simulation:
    sim = _service(node, seed)
    _lock(sim, "b", "and nobody else wants it")
    sim.kill("b")
    _lock(sim, "c", "and its holder has crashed", within=20)
    return sim


def _cut_off(node: Any, seed: int) -> Simulation:
    sim = _service(node, seed)
    _lock(sim, "b", "and nobody else wants it")
    sim.run_for(seed % 10)
    sim.partition({"b"}, {"a", "c"})
    _lock(sim, "c", "and its holder is cut off", within=20)
    if sim.run_for(5).check(one_holder):
        for delay in (0.0, 0.7, 2.5, 4.5, 25.0):
            _late_answer(node, seed, delay)
        _answer_after_the_end(node, seed, unlocks=False)
    return sim


def _late_answer(node: Any, seed: int, delay: float) -> None:
    """Delay what the server says to b, and then cut b off; c asks just before b gives up."""

    def begin() -> Simulation:
        sim = Simulation(seed=seed, nodes=dict.fromkeys("abc", node), network=Network(latency_ms=1))
        if seed % 2:  # a renewal is late, and not the first answer
            _lock(sim, "b", "and nobody else wants it")
        sim.hold("a", "b")
        if not seed % 2:
            sim.tell("b", "lock")
        sim.run_until(_is_answer_held, limit=10)
        sim.hold("b", "a")
        sim.run_for(delay).release("a", "b")
        return sim.run_for(0.01)

    alone = begin()
    since = alone.now
    alone.run_until(lambda s: not s.node("b").holds, limit=30)
    for asks in (since, max(since, alone.now - 0.02)):
        sim = begin().run_to(asks)
        sim.tell("c", "lock")
        sim.run_to(alone.now + 1)
        _check(sim, f"an answer of the server to b is {delay:g} s late, and then b is cut off")


def _is_answer_held(sim: Simulation) -> bool:
    return any((each.source, each.destination) == ("a", "b") for each in sim.state.messages)


def _check(sim: Simulation, story: str) -> None:
    verdict = sim.check(one_holder)
    if not verdict:
        raise Counterexample(f"{verdict.explanation.splitlines()[0]} ({story})", sim)


def _answer_after_the_end(node: Any, seed: int, *, unlocks: bool) -> None:
    """Deliver the server's answer to b when its lease is over, or when b has given the lock back."""
    sim = _service(node, seed)
    if unlocks or seed % 2:
        _lock(sim, "b", "and nobody else wants it")
    sim.hold("a", "b")
    if not sim.run_for(0).node("b").holds:
        sim.tell("b", "lock")
    if unlocks:
        sim.run_until(lambda s: s.state.messages, limit=10)  # a renewal has just begun
        sim.tell("b", "unlock")
        sim.run_for(0.2)
    else:
        sim.run_until(_is_answer_held, limit=10)
        sim.hold("b", "a")
    _lock(sim, "c", "and its holder has given it back or is cut off", within=20)
    end = "b has given the lock back" if unlocks else "the lease is over"
    if unlocks and seed % 2:
        sim.tell("b", "lock")
        end += " and asked again"
    sim.release("a", "b")
    _check(sim.run_for(1), f"an answer of the server reaches b after {end}")


def _unlock_of_a_former_holder(node: Any, seed: int) -> None:
    """Let a client give the lock back when the next one has it; then d asks for it."""
    first, second = "cb" if seed % 2 else "bc"
    sim = Simulation(seed=seed, nodes=dict.fromkeys("abcd", node), network=Network(latency_ms=(1, 50)))
    _lock(sim, first, "and nobody else wants it")
    sim.hold(first, "a")
    sim.tell(first, "unlock")
    _lock(sim, second, "and its holder is cut off", within=20)
    sim.release()
    sim.run_for(0.01).tell("d", "lock")
    _check(
        sim.run_for(3), f"{first} gives the lock back, and the server hears of it only when {second} has it"
    )


def _losses(node: Any, seed: int) -> Simulation:
    sim = _service(node, seed, loss=0.4)
    for name in "bcb":
        _lock(sim, name, "and it is free; was a message lost?", within=30)
        sim.tell(name, "unlock")
    return sim


EXERCISE = Exercise(
    name="lock_service",
    statement=STATEMENT,
    skeleton=SKELETON,
    tests=[
        Test("clients take turns", _turns, [one_holder], seeds=range(2)),
        Test(
            "who works long keeps the lock",
            _long_work,
            [one_holder],
            seeds=range(2),
            hint="Renew it in time.",
        ),
        Test(
            "a crash does not keep the lock",
            _crash,
            [one_holder],
            seeds=range(2),
            hint="The server lends the lock for a time only.",
        ),
        Test(
            "a client that is cut off gives up in time",
            _cut_off,
            [one_holder],
            points=2,
            seeds=range(4),
            hint="The client has to know until when it may hold the lock, counted from when it asked.",
        ),
        Test("lost messages are sent again", _losses, [one_holder], points=2, seeds=range(5)),
    ],
)
