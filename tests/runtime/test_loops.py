from __future__ import annotations

import asyncio
import contextvars
import os
import threading
import time

import pytest

from agentflow.runtime.loops import LoopThread, LoopWaker


@pytest.fixture
def loops():
    before = set(os.listdir("/proc/self/fd")) if os.path.isdir("/proc/self/fd") else None
    loops = LoopThread.acquire()
    yield loops
    loops.release()
    if before is not None:
        assert set(os.listdir("/proc/self/fd")) <= before


@pytest.fixture(params=["the counter", "no counter"])
def waker(request, loops, monkeypatch):
    """Make a bell, on a system that has the counter and on one that has not."""
    if request.param == "no counter":
        monkeypatch.delattr(os, "eventfd", raising=False)
    elif not hasattr(os, "eventfd"):
        pytest.skip("this system has no counter with a descriptor")
    bells = []

    def make(fn):
        bells.append(LoopWaker(loops.loop, fn))
        return bells[-1]

    yield make
    for each in bells:
        loops.call(each.close)


def test_a_bell_has_its_function_called_on_the_loop(waker, loops):
    heard = threading.Event()
    where = []
    waker(lambda: (where.append(loops.is_on_loop), heard.set())).wake()
    assert heard.wait(60)
    assert where == [True]


def test_each_ring_is_heard_after_it_and_a_burst_may_be_heard_once(waker):
    rung, heard = 0, []
    done = threading.Event()

    def hear():
        heard.append(rung)
        if heard[-1] == 1000:
            done.set()

    one = waker(hear)
    for _ in range(1000):
        rung += 1
        one.wake()
    assert done.wait(60)
    assert len(heard) <= 1000


def test_a_bell_can_be_rung_by_many_threads(waker):
    heard = threading.Event()
    left = set(range(8))
    one = waker(lambda: left or heard.set())
    threads = [threading.Thread(target=lambda n=n: (left.discard(n), one.wake())) for n in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert heard.wait(60)


def test_a_bell_that_was_taken_down_is_silent(waker, loops):
    heard = []
    one = waker(lambda: heard.append(1))
    loops.call(one.close)
    loops.call(one.close)
    one.wake()
    loops.run(asyncio.sleep(0))
    assert not heard


def test_a_bell_on_a_loop_that_has_ended_does_nothing(monkeypatch):
    monkeypatch.delattr(os, "eventfd", raising=False)
    loops = LoopThread.acquire()
    one = LoopWaker(loops.loop, lambda: None)
    loops.release()
    one.wake()


def test_what_is_called_has_not_the_context_of_who_rings(loops):
    if not hasattr(os, "eventfd"):
        pytest.skip("without the counter asyncio hands the context over")
    mark = contextvars.ContextVar("mark", default="none")
    mark.set("who made it")
    found, heard = [], threading.Event()
    one = LoopWaker(loops.loop, lambda: (found.append(mark.get()), heard.set()))
    mark.set("who rings")
    one.wake()
    assert heard.wait(60)
    loops.call(one.close)
    assert found == ["none"]


def test_a_descriptor_that_was_closed_is_not_written_to(loops):
    if not hasattr(os, "eventfd"):
        pytest.skip("this system has no counter with a descriptor")
    end = time.monotonic() + 0.3
    one = LoopWaker(loops.loop, lambda: None)
    ringing = threading.Event()

    def ring():
        while time.monotonic() < end:
            one.wake()
            ringing.set()

    thread = threading.Thread(target=ring)
    thread.start()
    assert ringing.wait(60)
    reader, writer = os.pipe()
    number = one._eventfd
    loops.call(one.close)
    os.dup2(writer, number)  # somebody else gets the number
    thread.join()
    os.close(writer)
    os.close(number)
    assert os.read(reader, 8) == b""
    os.close(reader)
