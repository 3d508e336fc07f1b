"""Handing work to the masters: who wakes whom for it, and that no news of a run is lost on the way."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from polling import SOON

import agentflow as af


def test_a_task_wakes_the_loop_twice_at_most_once_to_be_submitted_and_once_when_it_ends(live, monkeypatch):
    loop = live._backend.driver._loop
    callers = []
    wake = loop.call_soon_threadsafe

    def counted(fn, *args, **keywords):
        callers.append(threading.current_thread().name)
        return wake(fn, *args, **keywords)

    monkeypatch.setattr(loop, "call_soon_threadsafe", counted)
    for number in range(20):
        before = len(callers)
        assert live.submit(int, number).result(timeout=SOON) == number
        assert len(callers) - before <= 2, callers[before:]
    assert callers.count(threading.current_thread().name) <= 20, (
        "the caller wakes it to submit, and not again"
    )


def test_two_threads_that_submit_with_one_key_at_one_moment_hold_one_run(live, monkeypatch):
    send, both = live._commands.send, threading.Barrier(2)

    def at_one_moment(*args, **kwargs):
        told = send(*args, **kwargs)
        both.wait(SOON)
        return told

    monkeypatch.setattr(live._commands, "send", at_one_moment)
    flow = af.Workflow("many")  # so large that the threads take turns while its run is made
    flow.map(int, range(2000))
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(2) as pool:
            for key in ("one", "two", "three"):
                asked = [pool.submit(live.submit, flow, idempotency_key=key) for _ in range(2)]
                one, two = [each.result(SOON) for each in asked]
                assert one is two
    finally:
        sys.setswitchinterval(before)
    assert one.wait(SOON).done


def test_a_run_that_an_empty_map_takes_is_not_a_final_result(sim):
    assert sim.map(round, [], ndigits=sim.submit(int)).result() == []


def test_a_chain_of_maps_over_no_items_gives_an_empty_list(sim):
    def chain():
        flow = af.Workflow("empty")
        flow.map(str, flow.map(abs, []))
        return flow

    for work in (chain, chain(), af.Workflow.from_dict(chain().to_dict())):
        assert sim.submit(work).result() == []


def test_a_plain_map_runs_no_code_of_the_features_that_it_does_not_use(live):
    def square(x):
        return x * x

    entered = set()

    def note_module(frame, event, arg):
        entered.add(frame.f_globals.get("__name__"))

    live.map(square, range(8)).result(timeout=SOON)
    before = sys.getprofile()
    sys.setprofile(note_module)
    try:
        live.map(square, range(8)).result(timeout=SOON)
    finally:
        sys.setprofile(before)
    assert "agentflow.cluster.runs.run_manager" in entered
    assert not entered & {
        "agentflow.cluster.cache",
        "agentflow.cluster.freeing.freed_sources",
        "agentflow.cluster.runs.task_errors",
        "agentflow.cluster.submitting.reuse",
        "agentflow.cluster.submitting.slot_shortage",
        "agentflow.execution.cache.plan",
        "agentflow.introspection.late_annotations",
    }
