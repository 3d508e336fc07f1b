"""A `KeyboardInterrupt` ends a call, and leaves the cluster and its runs usable."""

import contextlib
import sys

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cluster.retention import Retention
from agentflow.core.control.commands import RetryRun
from agentflow.ids import CLIENT

pytestmark = pytest.mark.real_time


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1) as made:
        yield made


@contextlib.contextmanager
def interrupted_before_the_reply(cluster):
    """Interrupt the block when it has sent a command. The reply arrives only after the block."""

    def interrupt(frame, event, _):
        if frame.f_code.co_qualname == "RealtimeBackend.ask" and event == "call":
            cluster.pause(CLIENT)
        elif frame.f_code.co_qualname == "RealtimeBackend.ask" and event == "return":
            raise KeyboardInterrupt

    sys.setprofile(interrupt)
    try:
        with pytest.raises(KeyboardInterrupt):
            yield
    finally:
        sys.setprofile(None)
        cluster.resume(CLIENT)


def failed_once(cluster):
    inputs = ["42", "not yet"]
    run = cluster.submit(lambda: int(inputs.pop())).wait(SOON)
    assert not run.ok
    return run


def test_the_run_of_an_interrupted_submission_is_listed_and_followed(cluster):
    with interrupted_before_the_reply(cluster):
        cluster.submit(abs, -1)
    until(lambda: cluster.runs)
    assert [run.result(timeout=SOON) for run in cluster.runs.values()] == [1]


def test_a_run_shows_the_outcome_of_an_interrupted_retry(cluster):
    run = failed_once(cluster)
    with interrupted_before_the_reply(cluster):
        run.retry()
    until(lambda: run.ok)
    assert run.result() == 42


def test_a_retry_catches_up_with_one_whose_reply_was_lost(cluster):
    run = failed_once(cluster)
    cluster._commands.send(CLIENT, RetryRun(run.id, (), False))
    assert run.retry().result(timeout=SOON) == 42


def test_an_interrupted_release_removes_the_run_and_the_next_deletes_its_values(cluster):
    first, second = (cluster.submit(abs, -1).wait(SOON) for _ in range(2))
    with interrupted_before_the_reply(cluster):
        first.release()
    until(lambda: first.id not in cluster.runs)
    second.release()
    assert len(cluster._backend.calls.objects) == 0


def test_the_submitting_thread_leaves_retention_to_the_loop(cluster):
    entered = set()
    sys.setprofile(lambda frame, *_: entered.add(frame.f_code))
    try:
        cluster.submit(abs, cluster.submit(abs, -1)).wait(SOON).release()
    finally:
        sys.setprofile(None)
    assert not entered & {Retention.keep_sources.__code__, Retention.forget.__code__}
