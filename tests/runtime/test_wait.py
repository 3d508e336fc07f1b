"""Waiting in one thread for what another one tells, or for what nobody tells."""

import signal
import threading

import pytest
from polling import SOON

from agentflow.runtime.wait import OneTimeGate, wait_until


def interrupt_when(begun):
    def interrupt():
        assert begun.wait(SOON)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    thread = threading.Thread(target=interrupt)
    thread.start()
    return thread


@pytest.mark.parametrize(
    "make", [OneTimeGate, threading.Condition, lambda: None], ids=["gate", "condition", "nobody"]
)
def test_what_is_there_already_is_not_waited_for_and_what_never_comes_only_as_long_as_said(make):
    assert wait_until(make(), lambda: True, None)
    assert wait_until(make(), lambda: True, 0.0)
    assert not wait_until(make(), lambda: False, 0.01)


def test_who_waits_at_a_gate_goes_on_when_it_opens():
    gate, told = OneTimeGate(), []

    def tell():
        told.append("news")
        gate.open()

    thread = threading.Thread(target=tell)
    thread.start()
    assert wait_until(gate, lambda: bool(told), SOON)
    thread.join()


def test_a_gate_that_opened_before_keeps_nobody():
    gate = OneTimeGate()
    gate.open()
    looks = iter([False, True])
    assert wait_until(gate, lambda: next(looks), SOON)


def test_what_nobody_tells_is_looked_at_less_and_less_often():
    looks = []
    assert not wait_until(None, lambda: looks.append(1), 0.2)
    assert len(looks) < 20


@pytest.mark.parametrize(
    "make", [OneTimeGate, threading.Condition, lambda: None], ids=["gate", "condition", "nobody"]
)
@pytest.mark.usefixtures("interruptible")
def test_an_interrupt_ends_the_waiting(make):
    begun = threading.Event()
    thread = interrupt_when(begun)
    with pytest.raises(KeyboardInterrupt):
        wait_until(make(), lambda: begun.set(), None)
    thread.join()
