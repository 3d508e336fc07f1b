"""A callback that does not return is stopped, and reported as an exception in it would be."""

import _thread
import contextlib
import io
import itertools
import os
import pdb
import queue
import subprocess
import sys
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

import agentflow as af
from agentflow.runtime import slow_call
from agentflow.runtime.callback_guard import CallbackGuard
from agentflow.runtime.watchdog import WATCHDOG
from agentflow.simulation.sweep import trials

pytestmark = pytest.mark.filterwarnings("ignore:.*a callback may not wait")


class Node:
    callback_seconds = 0.03
    answered = False

    def on_local(self, msg, ctx):
        ctx.reply("done")

    def on_message(self, msg, source, ctx):
        self.answered = True


class Spins(Node):
    def on_local(self, msg, ctx):
        ctx.broadcast("are you there")
        while not self.answered:
            len(ctx.peers)


class Swallows(Node):
    def on_local(self, msg, ctx):
        while not self.answered:
            with contextlib.suppress(Exception):
                sum(number for number in range(1000))


class SleepsAndSwallowsAll(Node):
    def on_local(self, msg, ctx):
        while not self.answered:
            try:  # noqa: SIM105
                time.sleep(0.02)
            except:  # noqa: E722
                pass


class ReturnsWhenInterrupted(Node):
    def on_local(self, msg, ctx):
        try:
            while not self.answered:
                len(ctx.peers)
        except BaseException:
            return


class Sends(Node):
    def on_local(self, msg, ctx):
        while True:
            for peer in ctx.peers:
                ctx.send(peer, "again")


class Appends(Node):
    def on_local(self, msg, ctx):
        self.stable["todo"] = todo = [0]
        for number in todo:
            todo.append(number)  # noqa: PERF402 - that is the mistake


class InAHelper(Node):
    def on_local(self, msg, ctx):
        for _ in ctx.peers:
            self.wait()

    def wait(self):
        while not self.answered:
            pass


class WaitsForAQueue(Node):
    def on_local(self, msg, ctx):
        queue.Queue().get()


class AtItsStart(Node):
    def on_start(self, ctx):
        for _ in itertools.count():
            pass


class WhenMade(Node):
    def __init__(self):
        while True:
            pass


class WhenKilled(Node):
    def on_crash(self):
        while True:
            pass


def run(make, seed=0):
    sim = af.Simulation(seed=seed, nodes={"a": make, "b": Node})
    sim.tell("a", "go")
    sim.run_for(1)
    sim.kill("a")
    return sim.run_for(1)


def first_line(sim):
    return sim.check().explanation.splitlines()[0]


def compute(seconds):
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("make", "callback", "line"),
    [
        (Spins, "on_local", "while not self.answered:"),
        (Swallows, "on_local", "while not self.answered:"),
        pytest.param(
            *(SleepsAndSwallowsAll, "on_local", "while not self.answered:"),
            marks=pytest.mark.skipif(
                sys.version_info[:2] == (3, 12), reason="Python 3.12 raises every interrupt inside this `try`"
            ),
        ),
        (ReturnsWhenInterrupted, "on_local", "while not self.answered:"),
        (Sends, "on_local", "while True:"),
        (Appends, "on_local", "for number in todo:"),
        (InAHelper, "on_local", "while not self.answered:"),
        (WaitsForAQueue, "on_local", "queue.Queue().get()"),
        (AtItsStart, "on_start", "for _ in itertools.count():"),
        (WhenMade, "__init__", "while True:"),
        (WhenKilled, "on_crash", "while True:"),
    ],
)
def test_an_endless_callback_crashes_its_node_and_its_loop_is_named(make, callback, line):
    sim = run(make)
    said = first_line(sim)
    assert f"a raised CallbackStopped: {callback} did not return" in said
    assert said.endswith(line)
    assert "finish_stop" not in sim.check().explanation
    assert not sim.node("b").answered, "nothing of a stopped callback is sent"
    assert sim.ask("b", "and you?") == "done"
    assert sim.prove_deterministic(process=False)


def test_a_class_without_source_is_stopped_too():
    space = {"Node": Node}
    exec("class Typed(Node):\n def on_local(self, msg, ctx):\n  while True: pass", space)
    assert "on_local did not return" in first_line(run(space["Typed"]))


@pytest.mark.slow
def test_replays_stop_at_once_and_have_the_same_history():
    class Patient(Sends):
        callback_seconds = 0.5

    sim = run(Patient)
    before, began = sim.trace.digest(), time.thread_time()
    assert sim.check(lambda state: True).is_violated
    assert sim.rewind(to=1.5).run_to(2).trace.digest() == before
    assert sim.again().trace.digest() == before
    assert time.thread_time() - began < Patient.callback_seconds


@pytest.mark.slow
def test_a_slow_pass_through_a_loop_that_was_stopped_later_is_replayed_whole():
    class Works(Node):
        callback_seconds = 0.4

        def on_local(self, msg, ctx):
            compute(msg)
            ctx.reply("done")

    sim = af.Simulation(nodes={"a": Works})
    assert sim.ask("a", 0.3) == "done"
    sim.run_for(1).tell("a", 1000)
    assert "did not return" in first_line(sim)
    assert sim.prove_deterministic(process=False)


@pytest.mark.slow
def test_explore_reports_it_as_a_counterexample_that_replays():
    class Patient(Spins):
        callback_seconds = 0.3

    found = af.explore({"a": Patient, "b": Patient}, [("a", "go")], seconds=1)
    assert "on_local did not return" in found.explanation
    assert [step.kind for step in found.steps] == ["tell"]
    began = time.thread_time()
    assert "on_local did not return" in first_line(found.sim)
    assert time.thread_time() - began < Patient.callback_seconds


def test_the_seconds_of_explore_include_sleep():
    class Ticks:
        ticks = 0

        def on_start(self, ctx):
            ctx.set_timer("tick", 1)

        def on_timer(self, name, ctx):
            self.ticks += 1
            ctx.set_timer("tick", 1)
            calls.append(time.sleep(0.001))

    calls = []
    assert af.explore({"a": Ticks}, seconds=0.3)
    assert len(calls) < 1000


@pytest.mark.slow
def test_a_sweep_waits_for_the_limit_once():
    class Patient(Spins):
        callback_seconds = 0.3

    began = time.thread_time()
    tried = trials(lambda seed: run(Patient, seed), range(6), processes=1)
    assert [trial.verdict for trial in tried] == 6 * ["violated"]
    assert time.thread_time() - began < 5 * Patient.callback_seconds


def test_it_is_stopped_in_another_thread_and_where_threads_have_no_clocks(monkeypatch):
    monkeypatch.delattr(time, "pthread_getcpuclockid", raising=False)
    with ThreadPoolExecutor(1) as pool:
        assert "on_local did not return" in first_line(pool.submit(run, Spins).result())


def test_in_a_simulation_within_a_callback_the_inner_callback_is_stopped():
    class Simulates(Node):
        callback_seconds = None

        def on_local(self, msg, ctx):
            ctx.reply(first_line(run(Spins)))

    assert "on_local did not return" in af.Simulation(nodes={"a": Simulates}).ask("a", "go")


def test_a_live_cluster_goes_on_without_the_node():
    with af.Cluster(nodes={"a": Spins, "b": Node}) as cluster:
        with pytest.raises(af.PeerDown, match="on_local did not return"):
            cluster.ask("a", "go")
        assert cluster.ask("b", "and you?") == "done"


@pytest.mark.skipif(sys.version_info[:2] == (3, 12), reason="there the stopped frames keep the data alive")
def test_a_loop_that_fills_the_memory_is_stopped_before_its_time_and_its_data_is_freed(monkeypatch):
    class Data(list):
        pass

    class Eats:
        def on_local(self, msg, ctx):
            self.data = Data()
            weakref.finalize(self.data, freed.set)
            while True:
                self.data.append(os.urandom(100_000))

    freed = threading.Event()
    monkeypatch.setattr(slow_call, "LIMIT_BYTES", 5_000_000)
    began = time.thread_time()
    sim = run(Eats)
    assert time.thread_time() - began < slow_call.LIMIT_S
    assert freed.wait(30)
    assert "on_local did not return" in first_line(sim)


# --- what is not stopped --------------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_limit_is_for_one_callback_and_a_class_can_lift_it():
    class Busy(Node):
        callback_seconds = 0.1

        def on_local(self, msg, ctx):
            compute(msg)
            ctx.reply("done")

    class Unlimited(Busy):
        callback_seconds = None

    sim = af.Simulation(nodes={"a": Busy, "b": Unlimited})
    assert [sim.ask("a", 0.04) for _ in range(8)] == 8 * ["done"]
    assert sim.ask("b", 0.35) == "done"


def test_time_without_the_processor_is_not_counted():
    class Starved(Node):
        callback_seconds = 0.1

        def on_local(self, msg, ctx):
            while not lock.acquire(timeout=0.1) and time.monotonic() < end:  # as if other programs ran
                pass
            ctx.reply("done")

    lock, end = threading.Lock(), time.monotonic() + 0.6
    with lock:
        assert af.Simulation(nodes={"a": Starved}).ask("a", "go") == "done"


def test_one_long_call_outside_a_loop_may_take_longer_than_the_limit():
    class Calls(Node):
        callback_seconds = 0.15

        def on_local(self, msg, ctx):
            time.sleep(0.5)
            ctx.reply("done")

    assert af.Simulation(nodes={"a": Calls}).ask("a", "go") == "done"


def test_a_person_in_a_debugger_is_not_interrupted():
    class Debugged(Node):
        callback_seconds = 0.1

        def on_local(self, msg, ctx):
            while not self.answered:
                typed = io.StringIO("!compute(0.4)\ncontinue\n")
                pdb.Pdb(stdin=typed, stdout=shown, nosigint=True, readrc=False).set_trace()
                self.answered = True
            ctx.reply("done")

    shown = io.StringIO()
    assert af.Simulation(nodes={"a": Debugged}).ask("a", "go") == "done"
    assert "(Pdb)" in shown.getvalue()
    assert "Interrupt" not in shown.getvalue()


def test_an_interrupt_of_the_user_passes():
    class Interrupted(Node):
        def on_local(self, msg, ctx):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run(Interrupted)


# --- the watchdog's thread ------------------------------------------------------------------------------------


def wait_for_the_watchdog_to_end():
    end = time.monotonic() + 30
    while WATCHDOG._is_running:
        assert time.monotonic() < end
        time.sleep(0.01)


def test_no_stack_is_read_while_no_callback_runs(monkeypatch):
    wait_for_the_watchdog_to_end()
    guard, reads, read = CallbackGuard(), [], sys._current_frames
    guard.call(len, ("short",))
    monkeypatch.setattr(sys, "_current_frames", lambda: reads.append(1) or read())
    wait_for_the_watchdog_to_end()
    assert not reads


SWITCHES_IN_COLLECTIONS = """
import gc, sys, threading, time
from agentflow.runtime import callback_guard

def switch(phase, info):
    if threading.get_ident() != main and sys._getframe(1).f_code.co_filename.startswith(runtime):
        time.sleep(0.0001)

def descend(depth):
    return depth and descend(depth - 1)

def work():
    for number in range(100):
        descend(number * 37 % 500)

main, runtime = threading.get_ident(), callback_guard.__file__.removesuffix("callback_guard.py")
callback_guard._INTERVAL_S = 0.0001
sys.setswitchinterval(0.00001)
gc.freeze()
gc.callbacks.append(switch)
gc.set_threshold(1)
end = time.process_time() + 0.7
while time.process_time() < end:
    callback_guard.CallbackGuard().call(work, ())
while callback_guard.WATCHDOG._is_running:
    time.sleep(0.01)
print(gc.isenabled() and gc.get_threshold()[0] == 1)
"""


@pytest.mark.slow
def test_a_garbage_collection_that_lets_the_sampled_thread_go_on_does_not_crash_python():
    done = subprocess.run(
        [sys.executable, "-c", SWITCHES_IN_COLLECTIONS],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "True\n", "")


def test_the_thread_ends_by_itself_and_nodes_run_where_none_can_start(monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't start new thread")

    run(Node)
    wait_for_the_watchdog_to_end()
    with monkeypatch.context() as patch:
        patch.setattr(_thread, "start_new_thread", refuse)
        assert run(Node).check()
    assert "did not return" in first_line(run(Spins))
