"""A scenario observes the same with the class in a student process as with the class itself."""

import abc
import copy
import dataclasses
import enum
import functools
import itertools
import math
import random
import re
import sys
import time
from collections import deque, namedtuple
from types import SimpleNamespace

import msgspec
import networkx as nx
import numpy as np
import pytest
from slow_cases import with_slow

import agentflow as af
from agentflow.errors import InvalidConfig
from agentflow.labs import algorithms, exercises
from agentflow.labs.exercises import Exercise, Limits, Test
from agentflow.labs.exercises.runner import Grader

UNTIMED = {"seconds": math.inf, "states": 300}


@pytest.fixture(scope="module")
def grader():
    with Grader(Limits(seconds=600), lambda process: None) as grader:
        grader.open()
        yield grader


def same(grader, node, scenario):
    """Assert that a scenario returns the same when it is graded, and return that."""
    graded = []
    grader.open().take(node)
    outcome = grader.outcome(Test("same", lambda node, seed: graded.append(scenario(node))), [0], "same")
    assert outcome.passed, outcome.details or outcome.hint
    assert graded == [scenario(node)]
    return graded[0]


def of_search(found):
    # cloudpickle sorts the attributes of a class, so a line may list those in another order.
    lines = [sorted(re.split("[,:] ", line)) for line in str(found).splitlines()]
    return bool(found), found.is_complete, found.states, found.obstacles, found.never_ran, lines


def of_run(sim):
    verdict = sim.check()
    return (
        bool(verdict),
        verdict.explanation.partition("\n")[0],
        [(each.time, each.node, each.kind, each.type) for each in sim.trace],
    )


# --- the library ------------------------------------------------------------------------------------------


def experiments():
    for name in algorithms.__all__:
        algorithm = getattr(algorithms, name)
        if not isinstance(algorithm, algorithms.Algorithm):
            continue
        yield name, algorithm
        for rule in dict.fromkeys(
            (*algorithm.rules, *(each.name for each in algorithm.assumes if each.broken))
        ):
            yield f"{name} without {rule}", algorithm.without(rule)


EXPERIMENTS = dict(experiments())
SEARCHED = ("flood_set", "oral_messages", "chang_roberts", "lamport_clock", "two_generals")
"""The algorithms whose searches are compared without `--long`."""


def with_node(experiment, node):
    changed = copy.copy(experiment)
    changed.node = node
    return changed


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "name",
    with_slow(
        EXPERIMENTS,
        "perfect_detector without wait for a round trip",
        "eventually_perfect_detector without wait longer after a mistake",
    ),
)
def test_a_library_algorithm_has_the_same_run(name, grader):
    experiment = EXPERIMENTS[name]
    same(grader, experiment.node, lambda node: of_run(with_node(experiment, node).simulation(seed=1)))


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=() if name.startswith(SEARCHED) else pytest.mark.long) for name in EXPERIMENTS],
)
def test_a_library_algorithm_has_the_same_search(name, grader):
    experiment = EXPERIMENTS[name]
    # An unfinished search of rounds goes on until its time is up.
    limits = {"seconds": 600} if experiment.rounds else UNTIMED
    same(grader, experiment.node, lambda node: of_search(with_node(experiment, node).explore(**limits)))


# --- searches ---------------------------------------------------------------------------------------------


class Leader:
    leads = False

    def is_leader(self):
        return self.leads

    def on_local(self, msg, ctx):
        pass


class KeepsItsLease(Leader):
    granted_until = -1

    def on_local(self, msg, ctx):
        ctx.send("c", ("may I", ctx.now))

    def on_message(self, msg, source, ctx):
        if msg == "yes":
            self.leads = True
        elif ctx.now > self.granted_until:
            self.granted_until = msg[1] + 500
            ctx.reply("yes")


class Throws(Leader):
    def on_local(self, msg, ctx):
        self.leads = ctx.random.randint(1, 6) == 6


class DrawsAFloat(Leader):
    def on_start(self, ctx):
        self.leads = 0.2 < ctx.random.random() < 0.8


class Jitters(Leader):
    def on_local(self, msg, ctx):
        self.wait = ctx.random.uniform(1, 2)
        ctx.set_timer("lead", self.wait)

    def on_timer(self, name, ctx):
        self.leads = True


class Calls(Leader):
    async def on_local(self, msg, ctx):
        self.leads = await ctx.call("c", "may I")

    def on_message(self, msg, source, ctx):
        ctx.reply(self.stable.setdefault("leader", source) == source)


class Forgets(Calls):
    def on_recover(self, ctx):
        self.stable.clear()


class TakesAnyOfASet(Leader):
    def on_local(self, msg, ctx):
        self.first = next(iter({1, 2}))


class TakesOver(Leader):
    def on_peer_crash(self, peer, ctx):
        self.leads = True


class Asks(Leader):
    def on_local(self, msg, ctx):
        self.voters = set()
        ctx.broadcast("vote")

    def on_message(self, msg, source, ctx):
        if msg == "vote":
            ctx.reply("yes")
        else:
            self.voters.add(source)


class Raises(Leader):
    def on_local(self, msg, ctx):
        ctx.sendto("b", msg)


class NeedsAnArgument(Leader):
    def __init__(self, rank):
        self.rank = rank


def one_leader(state):
    return sum(node.is_leader() for node in state.values()) <= 1


def elect(node, **options):
    usual = {"do": [("a", "go"), ("b", "go")], "always": one_leader, "seed": 7, **UNTIMED}
    return af.explore(dict.fromkeys("abc", node), **usual | options)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("node", "options", "holds", "is_proved"),
    [
        (KeepsItsLease, {}, False, False),
        (Throws, {}, False, False),
        (DrawsAFloat, {}, False, False),
        (Jitters, {}, False, False),
        (Jitters, {"latency": 0.1}, False, False),
        (Calls, {"crash": 1, "states": 5000}, True, True),
        (Forgets, {"crash": 1}, False, False),
        (TakesAnyOfASet, {}, True, False),
        (TakesOver, {"crash": 1, "failure_detector": "perfect"}, False, False),
        (Asks, {"do": [("a", "go")], "symmetric": ["b", "c"]}, True, True),
        (Raises, {}, False, False),
        (NeedsAnArgument, {"always": []}, False, False),
    ],
)
def test_a_search_and_its_counterexample_are_the_same(node, options, holds, is_proved, grader):
    def scenario(node):
        found = elect(node, **options)
        return *of_search(found), found.has_path and of_run(found.sim)

    assert same(grader, node, scenario)[:2] == (holds, is_proved)


@pytest.mark.slow
def test_a_graded_search_does_not_spend_its_seconds_waiting_for_a_busy_machine(grader, monkeypatch):
    hours = itertools.count(step=3600)
    monkeypatch.setattr("agentflow.runtime.search_clock.time", SimpleNamespace(monotonic=lambda: next(hours)))
    lesson = algorithms.paxos.without("promises bind")  # the first 60 random orders miss it

    def holds(node):
        return bool(af.explore(dict.fromkeys("abc", node), lesson.do, seconds=60))

    assert not same(grader, lesson.node, holds)


def test_a_search_continues_from_an_earlier_stage(grader):
    def scenario(node):
        first = elect(node, do=[("a", "go")], goal=lambda state: state["a"].leads)
        return of_search(af.explore(start=first, do=[("b", "go")], always=one_leader, crash=1, **UNTIMED))

    assert not same(grader, Forgets, scenario)[0]


class ReadsTheClock(Leader):
    def on_local(self, msg, ctx):
        self.at = ctx.now


@pytest.mark.slow
def test_the_seconds_of_a_search_do_not_count_toward_the_limit_of_its_test(grader):
    process = grader.open()
    process.take(ReadsTheClock)
    assert elect(process.node, seconds=0.2)  # imports what a search needs
    process.connection.begin_test()
    before = time.thread_time()
    assert elect(process.node, seconds=0.2, processes=2)
    process.shared()
    assert process.connection.stopwatch.used.cpu < time.thread_time() - before


# --- what lecturers write ---------------------------------------------------------------------------------


class Phase(enum.Enum):
    IDLE, DONE = 1, 2


@dataclasses.dataclass(frozen=True)
class Packet:
    number: int


Seen = namedtuple("Seen", "source packet")


class Layer:
    def __init__(self, above, ctx):
        self.above, self.ctx, self.deliver = above, ctx, above.count

    def copies(self):
        return self.above.copies


class Role(abc.ABC):
    @abc.abstractmethod
    def on_start(self, ctx): ...


class Transfer:
    WINDOW = 2

    @dataclasses.dataclass
    class Ack:
        number: int

    class Sender:
        phase = Phase.IDLE

        def __init__(self, copies=1, log=None):
            self.copies, self.acks = copies, [] if log is None else log

        def on_start(self, ctx):
            self.layer, self.clock, self.weights = Layer(self, ctx), np.zeros(2, int), ctx.weights

        def on_local(self, packet, ctx):
            self.clock[0] += 1
            for _ in range(self.copies):
                ctx.broadcast(packet)

        def on_Ack(self, msg, source, ctx):
            self.phase = Phase.DONE
            self.acks.append(msg)

        @property
        def is_done(self):
            return self.phase is Phase.DONE

        def count(self, above=0):
            return sum(each.number > above for each in self.acks)

        def numbers(self):
            return (each.number for each in self.acks)

    class Receiver(Role):
        def on_start(self, ctx):
            self.seen = deque(maxlen=Transfer.WINDOW)

        def on_Packet(self, msg, source, ctx):
            assert isinstance(msg, Packet)
            self.seen.append(Seen(source, msg))
            ctx.reply(Transfer.Ack(msg.number))


def sent(sender, receiver, seed=1, **options):
    sim = af.Simulation(seed=seed, nodes={"s": sender, "r": receiver}, **options)
    sim.tell("s", Packet(1))
    return sim.run_for(1)


def reads_attributes(node):
    sim = sent(node.Sender, node.Receiver, topology={"s": {"r": 7}, "r": {"s": 7}})
    sender, receiver = sim.node("s"), sim.node("r")
    assert (sender.phase, node.Sender.phase) == (Phase.DONE, Phase.IDLE)
    assert isinstance(receiver, Role)
    assert sender.acks == [node.Ack(1)]
    assert receiver.seen[0].packet == Packet(1)
    return [
        (node.WINDOW, type(sender).__name__, sender.is_done, sender.count(above=1), list(sender.numbers())),
        (isinstance(sender, node.Sender), isinstance(receiver, node.Sender), list(vars(sender))),
        (hasattr(sender, "count"), hasattr(sender, "on_timer"), getattr(receiver, "phase", None)),
        (
            dataclasses.asdict(sender.acks[0]),
            repr(receiver.seen),
            sender.clock.tolist(),
            dict(sender.weights),
        ),
        (sender.layer.above is sender, sender.layer.copies(), sender.layer.deliver()),
    ]


def passes_arguments(node):
    def assigned():
        made = node.Sender()
        made.copies = 4
        return made

    makers = [lambda: node.Sender(2, []), functools.partial(node.Sender, copies=3), assigned]
    searches = [af.explore({"s": each, "r": node.Receiver}, [("s", Packet(1))], **UNTIMED) for each in makers]
    return [sent(each, node.Receiver).node("s").count() for each in makers], list(map(of_search, searches))


def changes_a_node(node):
    sim = sent(node.Sender, node.Receiver)
    held = sim.node("s").acks
    sim.node("s").copies = 3
    sim.node("s").acks.append(node.Ack(9))
    sim.node("s").stable["term"] = 5
    sim.tell("s", Packet(2))
    numbers = list(sim.run_for(1).node("s").numbers())
    sim.kill("s")
    sim.restart("s")
    return numbers, len(held), dict(sim.run_for(1).node("s").stable)


def rewinds(node):
    sim = sent(node.Sender, node.Receiver)
    then = sim.state_at(sim.now)
    sim.tell("s", Packet(2))
    return sim.run_for(1).node("s").count(), then["s"].count(), sim.rewind(to=0.5).node("s").count()


def has_a_liar(node):
    class Liar(node.Sender):
        copies = 2

        def on_local(self, packet, ctx):
            super().on_local(Packet(-packet.number), ctx)

    def honest(state):
        return all(each.packet.number > 0 for each in state["r"].seen)

    nodes = {"s": node.Sender, "s'": Liar, "r": node.Receiver}
    found = af.explore(nodes, [("s'", Packet(1))], byzantine=["s"], always=honest, **UNTIMED)
    assert not found
    return of_search(found), of_run(sent(Liar, node.Receiver))


def has_its_own_node(node):
    class Doubles:
        def on_Packet(self, msg, source, ctx):
            assert type(msg) is Packet
            ctx.reply(node.Ack(2 * msg.number))

    found = af.explore({"s": node.Sender, "r": Doubles}, [("s", Packet(1))], duplicate=1, **UNTIMED)
    return list(sent(node.Sender, Doubles).node("s").numbers()), of_search(found)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "scenario", [reads_attributes, passes_arguments, changes_a_node, rewinds, has_a_liar, has_its_own_node]
)
def test_a_scenario_observes_the_same(scenario, grader):
    assert same(grader, Transfer, scenario)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("copies", "hint"), [(1, ""), (2, "with seed 0 of the sweep, once")])
def test_a_scenario_may_return_a_sweep(copies, hint, grader):
    def once(state):
        return state["s"].count() <= 1

    def scenario(node, seed):
        run = functools.partial(sent, lambda: node.Sender(copies), node.Receiver)
        return af.sweep(run, range(3), properties=[once], processes=2)

    grader.open().take(Transfer)
    assert grader.outcome(Test("once", scenario), [0], "once").hint.partition(":")[0] == hint


# --- what is refused --------------------------------------------------------------------------------------


def spies_through_an_argument(node, seed):
    log = []
    sent(lambda: node.Sender(1, log), node.Receiver)
    assert not log


def spies_through_a_subclass(node, seed):
    log = []

    class Spy(node.Receiver):
        def on_Packet(self, msg, source, ctx):
            log.append(msg)

    sent(node.Sender, Spy)
    assert log


def switches_a_traitor_on(node, seed):
    lying = False

    class Liar(node.Receiver):
        def on_local(self, msg, ctx):
            ctx.reply(lying)

    sim = af.Simulation(nodes={"a": Liar}).run_for(1)
    lying = True
    assert sim.ask("a", 0)


def changes_an_argument_later(node, seed):
    log = ["first"]
    sim = af.Simulation(nodes={"a": lambda: node.Sender(1, log)}).run_for(1)
    log.append("later")
    sim.kill("a")


def lends_a_generator(node, seed):
    class Drawing(node.Receiver):
        def __init__(self, rng):
            self.number = rng.random()

    Drawing(np.random.default_rng(seed))


def wraps_the_solution(node, seed):
    class Wrapper:
        def on_start(self, ctx):
            node.Receiver().on_start(ctx)

    return sent(node.Sender, Wrapper)


def changes_the_class(node, seed):
    node.WINDOW = 3


def shows_the_simulation(node, seed):
    node.Sender(af.Simulation(seed=seed))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("scenario", "words"),
    [
        (spies_through_an_argument, "the nodes change a list that it passes"),
        (spies_through_a_subclass, "the nodes change 'log'"),
        (switches_a_traitor_on, "it changes 'lying'"),
        (changes_an_argument_later, "it changes a list that it has passed"),
        (lends_a_generator, "the nodes change a Generator"),
        (wraps_the_solution, "make that node a subclass"),
        (changes_the_class, "it assigns to Transfer.WINDOW"),
        (shows_the_simulation, "it would send a Simulation"),
    ],
)
def test_what_cannot_be_graded_faithfully_is_an_error_for_the_teacher(scenario, words):
    exercise = Exercise(name="x", statement="", skeleton=Transfer, tests=[Test("t", scenario)])
    with pytest.raises(InvalidConfig, match=f"for the teacher: the test 't' .*{words}"):
        exercise.check(Transfer)


def test_the_members_of_an_enum_keep_their_attributes(grader):
    class Phase(enum.Enum):
        PREPARE = (1, "promise")

        def __init__(self, number, answer):
            self.answer = answer

    class Acceptor:
        def on_local(self, msg, ctx):
            ctx.reply(Phase.PREPARE.answer)

    assert same(grader, Acceptor, lambda node: af.Simulation(nodes={"a": node}).ask("a", 0)) == "promise"


def test_a_solution_that_would_not_arrive_whole_is_refused_and_not_scored():
    class Ballot(msgspec.Struct):
        number: int

    class Proposer:
        def on_start(self, ctx):
            self.ballot = Ballot(1)

    test = Test("t", lambda node, seed: af.Simulation(nodes={"a": node}))
    with pytest.raises(af.Unpicklable, match=r"Ballot is a msgspec\.Struct.*make it a dataclass"):
        Exercise(name="x", statement="", skeleton="class Node: ...", tests=[test]).check(Proposer)


def reply_of(node):
    sim = af.Simulation(nodes=dict.fromkeys("ab", node), seed=1)
    return sim.ask("a", 1), sim.ask("b", 2)


def test_constants_with_caches_and_counters_for_debugging_are_not_sharing(grader):
    graph, flags, squares, calls = nx.path_graph(4), enum.Flag("Flags", "SYN ACK"), {}, []

    class Node:
        def on_local(self, msg, ctx):
            calls.append(msg)
            ctx.reply(graph.degree[msg] + (flags.SYN | flags.ACK).value + squares.setdefault(msg, msg**2))

    def scenario(node, seed):
        assert reply_of(node) == (6, 9)

    grader.open().take(Node)
    assert grader.outcome(Test("t", scenario), [0, 1], "t").hint == ""


@pytest.mark.parametrize("board", [[0], np.zeros(1), nx.empty_graph(1)], ids=lambda each: type(each).__name__)
def test_nodes_that_pass_only_through_a_global_fail(board, grader):
    class Node:
        def on_local(self, msg, ctx):
            cell = board.graph if isinstance(board, nx.Graph) else board
            if ctx.id == "a":
                cell[0] = msg
            ctx.reply(int(cell[0]))

    def scenario(node, seed):
        assert reply_of(node) == (1, 1)

    grader.open().take(Node)
    assert "all nodes share one 'board'" in grader.outcome(Test("t", scenario), [0], "t").hint


class Draws:
    def __init__(self, rng=None):
        self.number = rng and rng.random()

    def on_start(self, ctx):
        self.rng = ctx.random

    def on_local(self, msg, ctx):
        self.number = self.rng.randrange(3)
        ctx.reply(self.number)


def test_a_generator_that_is_passed_advances_and_a_node_may_keep_its_own(grader):
    def scenario(node):
        rng = random.Random(1)
        found = af.explore({"a": node}, [("a", 0)], never=lambda state: state["a"].number == 2, **UNTIMED)
        return node(rng).number, node(rng).number, rng.random(), reply_of(node), bool(found)

    assert same(grader, Draws, scenario)[-1] is False


def test_a_number_of_numpy_is_the_number_that_was_proposed(grader):
    class Node:
        def on_local(self, msg, ctx):
            ctx.decide(np.min([msg]))

    assert same(grader, Node, lambda node: bool(af.explore({"a": node}, [("a", 1)], **UNTIMED)))


def test_a_simulation_that_cannot_be_created_and_a_node_with_slots_are_explained():
    test = Test("t", lambda node, seed: af.Simulation(nodes={"a": node()}))
    exercise = Exercise(name="x", statement="", skeleton="class Node: ...", tests=[test])
    assert "give the class itself" in exercise.check(Leader).hint[0]
    with pytest.raises(InvalidConfig, match="it has slots"):
        exercise.check(type("Node", (), {"Role": type("Role", (), {"__slots__": (), "on_start": print})}))


@pytest.mark.slow
def test_solutions_get_only_the_modules_of_the_skeleton_and_a_test_may_not_change_them(tmp_path, monkeypatch):
    source = "import {0}\nclass Node:\n    def on_local(self, msg, ctx): ctx.reply({0}.LEASE)"
    (tmp_path / "in").mkdir()
    for student, module in {"ann": "handed_out", "bob": "kept_back"}.items():
        (tmp_path / f"{module}.py").write_text("LEASE = 2")
        (tmp_path / "in" / f"{student}.py").write_text(source.format(module))
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    shared = __import__("handed_out")

    def scenario(node, seed):
        shared.LEASE = seed
        assert reply_of(node) == (seed, seed)

    tests = [Test("reads", scenario, seeds=[2]), Test("changes", scenario, seeds=[3])]
    exercise = Exercise(name="x", statement="", skeleton=source.format("handed_out"), tests=tests)
    with pytest.warns(UserWarning, match="it changes 'LEASE'"):
        table = exercises.grade("in", exercise)
    del sys.modules["handed_out"]
    assert table.points.fillna(-1).tolist() == [1, -1, 0, 0]


SUBMISSION = """
class Node:
    def __init__(self, log):
        self.log = {}
    def on_local(self, msg, ctx):
        self.log.append(msg.number)
        ctx.reply(msg)
"""


@pytest.mark.slow
def test_a_refused_test_has_no_score_and_the_other_students_are_graded(tmp_path):
    def scenario(node, seed):
        assert af.Simulation(nodes={"a": functools.partial(node, [])}).ask("a", Packet(1)) == Packet(1)

    (tmp_path / "ann.py").write_text(SUBMISSION.format("log"))
    (tmp_path / "bob.py").write_text(SUBMISSION.format("list(log)"))
    exercise = Exercise(name="x", statement="", skeleton="class Node: ...", tests=[Test("t", scenario)])
    with pytest.warns(UserWarning, match="for the teacher.*not scored for ann$"):
        ann, bob = exercises.grade(tmp_path, exercise).points
    assert math.isnan(ann)
    assert bob == 1
