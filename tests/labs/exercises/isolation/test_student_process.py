"""A student's class runs in a process of its own, which has limits and knows nothing of the tests."""

import gc
import os
import sys
import threading
import time

import pytest

import agentflow as af
from agentflow.labs.exercises.isolation.connection import SEEDS, Limits
from agentflow.labs.exercises.isolation.grader_side import StudentProcess
from agentflow.labs.exercises.runner import Grader, Test

LIMITS = Limits(callback_seconds=0.5, seconds=60, megabytes=300, kilobytes=100)
SECRET = 771_771


def answers(node, seed):
    sim = af.Simulation(seed=seed, nodes={"a": node, "b": node})
    assert sim.ask("a", "hi") == "hi"
    return sim


@pytest.fixture(scope="module")
def shared():
    """A process for all classes that leave it alive."""
    with Grader(LIMITS, lambda process: None) as grader:
        grader.open()
        yield grader


class Echo:
    def on_local(self, msg, ctx):
        self.do(ctx)
        ctx.reply(msg)

    def do(self, ctx):
        pass


class Loops(Echo):
    def do(self, ctx):
        while True:
            pass


class Sleeps(Echo):
    def do(self, ctx):
        time.sleep(5)


class Asks(Echo):
    def do(self, ctx):
        input("What now?")


class Exits(Echo):
    def do(self, ctx):
        sys.exit("bye")


class Forks(Echo):
    def do(self, ctx):
        os.fork()


class Runs(Echo):
    def do(self, ctx):
        os.system("true")


class Prints(Echo):
    def do(self, ctx):
        while True:
            print("x" * 1000)


class Eats(Echo):
    def do(self, ctx):
        self.food = []
        while True:
            self.food.append(bytes(10_000_000))


class SharesAList(Echo):
    board = []  # noqa: RUF012 - that is the mistake

    def do(self, ctx):
        self.board.append(ctx.id)


class HoldsWhatIsNoData(Echo):
    def do(self, ctx):
        self.lock, self.later, self.rest = threading.Lock(), lambda: 1, (each for each in "ab")
        self.chain = None
        for _ in range(20_000):
            self.chain = [self.chain]
        print("noise")
        os.write(1, b"noise")


@pytest.mark.parametrize(
    ("node", "reason"),
    [
        pytest.param(
            Loops, "it computed for more than 0.5 s; is there an infinite loop?", marks=pytest.mark.slow
        ),
        (Sleeps, "a callback may not wait (time.sleep)"),
        (Asks, "a node cannot ask for input"),
        (Exits, "on 'hi' from its user at t=0 s, a raised SystemExit: bye"),
        (Forks, "a node may not start a process (os.fork)"),
        (Runs, "a node may not start a process (os.system)"),
        (Prints, "it printed more than 100 kB"),
        (Eats, "a raised MemoryError"),
        (SharesAList, "all nodes share one 'board'"),
        (HoldsWhatIsNoData, ""),
    ],
)
def test_what_a_callback_may_not_do_fails_the_test_and_says_why(node, reason, shared):
    shared.open().take(node)
    found = shared.outcome(Test("answers", answers), [1], "answers")
    assert reason in found.hint
    assert found.passed == (not reason)
    if reason and node not in (SharesAList, Eats):
        assert "in do, line " in found.hint, "the student's own line"


class Encodes(Echo):
    def do(self, ctx):
        assert "é".encode(sys.stdout.encoding) == b"\xc3\xa9"


def test_the_output_of_a_student_has_an_encoding(shared):
    shared.open().take(Encodes)
    found = shared.outcome(Test("answers", answers), [1], "answers")
    assert found.passed, found.hint


class EndsTheProcess(Echo):
    def do(self, ctx):
        os._exit(3)


class Waits(Echo):
    def do(self, ctx):
        threading.Event().wait()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("node", "reason"), [(EndsTheProcess, "ended with status 3"), (Waits, "did not return within 2.5 s")]
)
def test_a_process_that_ends_or_hangs_fails_one_test_and_not_the_next(node, reason):
    given = [node, Echo]
    with Grader(LIMITS, lambda process: process.take(given.pop(0))) as grader:
        first, second = [grader.outcome(Test("answers", answers), [1], "answers") for _ in range(2)]
    assert reason in first.hint
    assert first.seed == 1
    assert second.passed


class Peeks(Echo):
    def do(self, ctx):
        found = [type(each).__name__ for each in gc.get_objects()]
        numbers = [
            number
            for each in gc.get_objects()
            if isinstance(each, dict | list | tuple) and type(each).__module__ == "builtins"
            for number in (each.values() if isinstance(each, dict) else each)
            if type(number) is int and number // 1000 == 771
        ]
        self.found = ["Simulation" in found, "Exercise" in found, "Test" in found, numbers]
        self.environment = [name for name in os.environ if name.startswith("AGENTFLOW")]


def has_found_nothing(state):
    return getattr(state["a"], "found", None) == [False, False, False, []]


def test_a_student_finds_neither_seeds_nor_tests_in_its_process(monkeypatch):
    for name in [name for name in os.environ if name.startswith("AGENTFLOW")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv(SEEDS, "/teacher/seeds.txt")
    process = StudentProcess(LIMITS)
    try:
        process.take(Peeks)
        sim = answers(process.node, SECRET)
        assert sim.node("a").found == [False, False, False, []]
        assert sim.node("a").environment == []
        seen = af.explore({"a": process.node}, [("a", "hi")], seed=SECRET, goal=has_found_nothing)
        assert seen.reached
    finally:
        process.close()


class Draws(Echo):
    def on_start(self, ctx):
        self.stable = {"starts": 0}
        self.stable["starts"] += 1
        self.drawn = ctx.random.random()
        ctx.set_timer("next", self.drawn)

    def on_timer(self, name, ctx):
        ctx.broadcast({"type": "DRAWN", "number": self.drawn, "to": (ctx.id,)})
        self.on_start(ctx)

    def on_DRAWN(self, msg, source, ctx):
        ctx.log("heard", of=source)


def test_a_run_is_the_same_as_with_the_class_itself(shared):
    def run(node):
        sim = af.Simulation(seed=3, nodes={"a": node, "b": node}, network=af.Network(loss=0.2))
        sim.run_for(5).kill("a")
        sim.restart("a")
        return sim.run_for(5)

    process = shared.open()
    process.take(Draws)
    there, here = run(process.node), run(Draws)
    assert not af.diff(there, here)
    assert there.node("a").stable == here.node("a").stable
    assert len(there.trace) > 50
    there.rewind(to=3.0)
    assert there.node("b").drawn == here.rewind(to=3.0).node("b").drawn


class CountsInAClosure:
    def on_start(self, ctx):
        heard = []

        def hear(text):
            heard.append(text)
            if len(heard) == 3:
                ctx.decide("".join(heard))

        self.hear = hear

    def on_local(self, msg, ctx):
        ctx.send("a", msg)

    def on_message(self, msg, source, ctx):
        self.hear(msg)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("word", "is_possible"), [("zyx", True), ("yxz", True), ("xxy", False)])
def test_explore_tells_states_apart_that_differ_only_in_a_closure(word, is_possible, shared):
    def spelled(state):
        return word in state.decided.get("a", ())

    process = shared.open()
    process.take(CountsInAClosure)
    do = [("b", letter) for letter in "xyz"]
    found = af.explore(dict.fromkeys("ab", process.node), do, never=spelled, decisions=())
    assert bool(found) != is_possible
