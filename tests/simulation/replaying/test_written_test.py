"""A verdict writes a test: it fails while the bug is there, and passes once it is mended."""

import functools
import linecache
import subprocess
import sys
from types import SimpleNamespace

import pytest

import agentflow as af
from agentflow import Simulation
from agentflow.labs.algorithms.textbook.paxos import Paxos

CELL = """
import agentflow as af
from dataclasses import dataclass

NEEDED = 1

@dataclass
class Vote:
    weight: int

class Timed:
    def on_start(self, ctx):
        self.votes, self.leads = 0, False
        ctx.set_timer("stand", 1 + ctx.random.random())

class Candidate(Timed):
    def on_timer(self, name, ctx):
        ctx.broadcast({"type": "ASK"})

    def on_ASK(self, msg, source, ctx):
        ctx.reply(Vote(1))

    def on_Vote(self, msg, source, ctx):
        self.votes += msg.weight
        self.leads = self.votes >= NEEDED

@af.always
def one_leader(state):
    return sum(node.leads for node in state.values()) <= 1

"""


@pytest.fixture(scope="module")
def cell():
    """Run what a person has in a cell, and return its names: nobody can import them, and no file has their text."""
    names = {"__name__": "__main__"}
    linecache.cache["<cell>"] = (len(CELL), None, CELL.splitlines(True), "<cell>")
    exec(compile(CELL, "<cell>", "exec"), names)
    yield SimpleNamespace(**names)
    del linecache.cache["<cell>"]


def written(make, *properties):
    sim = Simulation(seed=1, nodes=dict.fromkeys("abc", make)).run_for(1)
    sim.step(6)
    sim.deliver(sim.pending().message[0])
    return sim.run_for(5).check(*properties).to_test()


@pytest.mark.slow
def test_pytest_fails_on_the_bug_and_passes_when_it_is_mended(cell, tmp_path):
    text = written(cell.Candidate, cell.one_leader)
    (tmp_path / "test_bug.py").write_text(text)
    (tmp_path / "test_mended.py").write_text(text.replace("NEEDED = 1", "NEEDED = 3"))
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, cwd=tmp_path, check=False)
    assert "1 failed, 1 passed" in done.stdout, done.stdout + done.stderr
    assert "FAILED test_bug.py::test_one_leader - agentflow.errors.InvariantViolated" in done.stdout
    assert ">       sim.check(one_leader).raise_if_violated()" in done.stdout


def test_what_a_module_has_is_imported():
    class Forgetful(Paxos):
        def choose(self):
            return self.value

    from agentflow.check import agreement

    for seed in range(100):
        sim = Simulation(seed=seed, nodes=dict.fromkeys("abc", Forgetful))
        sim.tell("a", "x")
        sim.run_for(0.01)
        sim.tell("b", "y")
        verdict = sim.run_for(1).check(agreement)
        if verdict.is_violated:
            break
    text = verdict.to_test()
    assert "from agentflow.labs.algorithms.textbook.paxos import Paxos" in text
    assert "from agentflow.check.properties import agreement" in text
    assert "class Forgetful(Paxos):" in text
    assert fails(text)


def fails(text):
    """Run the test that a text defines."""
    names = {}
    exec(compile(text, "written", "exec"), names)
    (test,) = (each for name, each in names.items() if name.startswith("test_"))
    with pytest.raises(af.InvariantViolated):
        test()
    return True


def test_nodes_with_arguments_and_properties_without_a_name_are_written_down(cell):
    needed, Candidate = 1, cell.Candidate

    class Needing(Candidate):
        def __init__(self, votes):
            self.needed = votes

    def leads(state):
        return any(node.leads for node in state.values())

    assert "af.never(leads)" in (text := written(lambda: Needing(needed), af.never(leads)))
    assert "lambda: Needing(needed)" in text
    assert fails(text)
    text = written(functools.partial(Needing, 2), af.never(lambda state: state["a"].votes > 1))
    assert "functools.partial(Needing, 2)" in text
    assert fails(text)


def test_what_has_no_text_is_refused_by_name(cell):
    lock, Candidate = object(), cell.Candidate

    class Holding(Candidate):
        def on_ASK(self, msg, source, ctx):
            assert lock
            super().on_ASK(msg, source, ctx)

    with pytest.raises(af.Refused, match="Holding uses lock = <object object"):
        written(Holding, cell.one_leader)


def test_only_a_violation_of_a_run_makes_a_test(cell):
    with pytest.raises(af.Refused, match="only a violation can be turned into a test"):
        Simulation(seed=1, nodes={"a": cell.Candidate}).check().to_test()
    history = af.check.History()
    history.invoke("c", "read")
    history.returns("c", 7)
    with pytest.raises(af.Refused, match="does not know how to repeat its run"):
        af.check_linearizable(history, "register").to_test()
