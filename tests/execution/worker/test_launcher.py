"""What runs a life of a worker, when what it runs ends at the very moment at which nobody wants it any more."""

import contextlib
import threading
import time

import pytest
from polling import SOON

from agentflow.core.control.commands import TaskKind
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Workflow
from agentflow.execution.admission.gate import AdmissionGate
from agentflow.execution.launching.launcher import WorkerRunner
from agentflow.execution.submission.compile import compile_flow
from agentflow.execution.telemetry.losses import LossTable
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.execution.worker.locks import ClusterLocks
from agentflow.executors.threads import ThreadRunner
from agentflow.objects import MemoryStore
from agentflow.task_output.live_output import OutputBoard


class Failing(ClusterLocks):
    """Locks whose database says nothing until it is told to, and then fails."""

    def __init__(self):
        super().__init__()
        self.asked, self.fails = threading.Event(), threading.Event()

    @contextlib.contextmanager
    def hold_all(self, worker, order, **settings):
        self.asked.set()
        assert self.fails.wait(SOON)
        raise RuntimeError("the database is gone")
        yield


@pytest.fixture
def bench():
    flow = Workflow("one")
    flow.add(int, 7, id="one")
    bench = CallRunner(MemoryStore(), clock=time.monotonic)
    bench.objects.put(("payload", "k"), compile_flow(flow, key="k", payload="k")[1])
    return bench


def order(locks=()):
    return Order(
        attempt=1,
        run="run-1",
        task=0,
        id="one",
        number=1,
        payload="k",
        kind=TaskKind.CALL,
        call=0,
        locks=locks,
    )


def life_of(bench, told, locks=None):
    def done(ends):
        told.extend((attempt, completion.settlement.name) for attempt, completion in ends)
        ended.set()

    ended = threading.Event()
    life = WorkerRunner(
        ThreadRunner("w", 1),
        True,
        bench,
        worker="w",
        done=done,
        locks=locks or ClusterLocks(),
        notify=lambda _: None,
        board=OutputBoard(),
        gate=AdmissionGate(),
        losses=LossTable(),
        warn=lambda *_: None,
    )
    return life, ended


def test_an_attempt_that_ended_this_moment_can_be_given_up(bench):
    told = []
    life, ended = life_of(bench, told)
    life.start(order())
    assert ended.wait(SOON)
    assert life.abandon(1) is None
    assert told == [(1, "COMPLETED")]
    assert life.end(SOON) == []


def test_what_was_taken_back_has_no_end_even_if_asking_for_its_lock_fails(bench):
    told, locks = [], Failing()
    life, _ = life_of(bench, told, locks)
    life.start(order(locks=("k",)))
    assert locks.asked.wait(SOON)
    work = life.locked[1]
    assert life.abandon(1) is None
    locks.fails.set()
    work.join(SOON)
    assert told == []
    assert life.end(SOON) == []
