"""A `KeyboardInterrupt` ends a call, and leaves the cluster and its runs usable."""

import contextlib
import gc
import inspect
import sys
import traceback

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cluster import commands
from agentflow.cluster.freeing.retention import Retention
from agentflow.core.control.commands import RetryRun
from agentflow.ids import CLIENT


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1) as made:
        yield made


@contextlib.contextmanager
def profiled(function):
    sys.setprofile(function)
    try:
        yield
    finally:
        sys.setprofile(None)


@contextlib.contextmanager
def interrupted_before_the_reply(cluster):
    """Interrupt the block when it has sent a command. The reply arrives only after the block."""

    def interrupt(frame, event, _):
        if frame.f_code.co_qualname == "RealtimeBackend.ask" and event == "call":
            cluster.pause(CLIENT)
        elif frame.f_code.co_qualname == "RealtimeBackend.ask" and event == "return":
            raise KeyboardInterrupt

    try:
        with pytest.raises(KeyboardInterrupt), profiled(interrupt):
            yield
    finally:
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


def test_a_run_is_not_done_while_an_interrupted_retry_has_no_reply(cluster):
    def interrupt(frame, event, _):
        if frame.f_code.co_qualname == "RealtimeBackend.wait":
            raise KeyboardInterrupt

    run = failed_once(cluster)
    cluster.pause(CLIENT)
    with pytest.raises(KeyboardInterrupt), profiled(interrupt):
        run.retry()
    assert not run.done
    cluster.resume(CLIENT)
    assert run.result(timeout=SOON) == 42


def test_a_retry_catches_up_with_one_whose_reply_was_lost(cluster):
    run = failed_once(cluster)
    cluster._commands.send(CLIENT, RetryRun(run.id, (), False))
    assert run.retry().result(timeout=SOON) == 42


def test_an_interrupted_release_removes_the_run_and_deletes_its_values(cluster):
    run = cluster.submit(abs, -1).wait(SOON)
    with interrupted_before_the_reply(cluster):
        run.release()
    until(lambda: run.id not in cluster.runs and len(cluster._backend.calls.objects) == 0)


def test_the_submitting_thread_leaves_retention_to_the_loop(cluster):
    entered = set()
    with profiled(lambda frame, *_: entered.add(frame.f_code)):
        cluster.submit(abs, cluster.submit(abs, -1)).wait(SOON).release()
    assert not entered & {Retention.keep_sources.__code__, Retention.forget.__code__}


def test_a_stream_cancels_the_batch_whose_submission_is_interrupted(cluster, monkeypatch):
    def interrupt(frame, event, _):
        if frame.f_code.co_qualname == "RealtimeBackend.ask" and event == "return":
            raise KeyboardInterrupt

    monkeypatch.setattr(commands, "INTERRUPTED_SECS", SOON)
    with pytest.raises(KeyboardInterrupt), profiled(interrupt):
        cluster.imap(abs, [1, 2], group="nobody")
    assert [run.wait(SOON).counts["CANCELLED"] for run in cluster.runs.values()] == [2]


# --- At every place -----------------------------------------------------------------------------------------
# Each scenario yields the call to interrupt, and then checks what is left.


def submitting(cluster):
    yield lambda: cluster.submit(abs, -1).result()


def retrying(cluster):
    run = failed_once(cluster)
    yield run.retry
    assert run.retry().result(timeout=SOON) == 42


def cancelling(cluster):
    run = cluster.submit(abs, -1, group="nobody")
    yield run.cancel
    run.cancel()
    assert not run.wait(SOON).ok


def releasing(cluster):
    run = cluster.submit(abs, -1).wait(SOON)
    yield run.release
    run.release()
    assert ("payload", run.key) not in cluster._backend.calls.objects


def streaming(cluster):
    stream, results = cluster.imap(abs, range(3), buffersize=2), []
    yield lambda: results.extend(stream)
    results.extend(stream)
    assert results == list(range(len(results)))


def completing(cluster):
    run = cluster.submit(abs, -1)
    yield lambda: list(af.as_completed([run]))
    assert run.result(timeout=SOON) == 1


def executing(cluster):
    with cluster.as_executor() as executor:
        first = executor.submit(abs, -1)
        yield lambda: executor.submit(abs, -2).result()
        assert first.result(SOON) == 1


SHARED_STATE = (
    "agentflow.cluster",
    "agentflow.runtime",
    "agentflow._util.system.garbage",
    "threading",
    "concurrent",
)


def interrupt_at_a_new_place(call, seen):
    """Interrupt a call where Python handles signals: at the start of a function, or after one written in C."""

    def interrupt(frame, event, function):
        is_start = event == "call" and not frame.f_code.co_flags & inspect.CO_GENERATOR
        is_return = event == "c_return" and function.__name__ != "__enter__"
        place = frame.f_code, frame.f_lasti
        if not (is_start or is_return) or place in seen:
            return
        # Starting a thread is the standard library's code, and not safe from interrupts.
        is_starting = any(
            each.f_code.co_qualname == "Thread.start" for each, _ in traceback.walk_stack(frame)
        )
        if frame.f_globals.get("__name__", "").startswith(SHARED_STATE) and not is_starting:
            seen.add(place)
            raise KeyboardInterrupt

    before = len(seen)
    with contextlib.suppress(KeyboardInterrupt), profiled(interrupt):
        call()
    return len(seen) > before


@pytest.mark.slow
@pytest.mark.parametrize(
    "scenario", [submitting, retrying, cancelling, releasing, streaming, completing, executing]
)
def test_the_cluster_works_after_an_interrupt_at_any_place(cluster, scenario, monkeypatch):
    ignored, seen, was_interrupted = set(), set(), True
    monkeypatch.setattr(sys, "unraisablehook", lambda raised: ignored.add(raised.exc_type))
    monkeypatch.setattr(commands, "INTERRUPTED_SECS", 0.0)
    with contextlib.contextmanager(scenario)(cluster) as call:
        call()  # so that no import is interrupted
    while was_interrupted:
        with contextlib.contextmanager(scenario)(cluster) as call:
            was_interrupted = interrupt_at_a_new_place(call, seen)
        assert cluster.submit(abs, -2).result(timeout=SOON) == 2
        assert gc.isenabled()
        until(lambda: gc.get_threshold()[0])  # another thread may be in a pause
    assert len(seen) > 20
    assert ignored <= {KeyboardInterrupt}, "Python drops an interrupt that comes during a finalizer"
