"""Work neither vanishes nor runs on unseen. The tasks of the group "none" never start."""

import asyncio
import contextlib
import importlib
import queue
import sys
import threading

import pandas as pd
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cluster.api import backend_of


def stuck(cluster, **options):
    return cluster.map(abs, range(10), group="none", **options)


def failed(cluster):
    return cluster.map(int, ["one", "two"]).wait(SOON)


def half_failed(cluster):
    flow = af.Workflow()
    flow.add(int, "one")
    flow.map(abs, range(3), group="none")
    return cluster.submit(flow)


def interrupted(action):
    """Interrupt `action` when it begins to wait for a run, and return the notes."""

    def interrupt(frame, event, _):
        if event == "call" and frame.f_code.co_qualname == "Watcher.wait":
            raise KeyboardInterrupt

    sys.setprofile(interrupt)
    try:
        action()
    except KeyboardInterrupt as error:
        return " ".join(error.__notes__)
    finally:
        sys.setprofile(None)


def test_closing_counts_dropped_calls_and_unread_failures(caplog):
    importlib.import_module(
        "opentelemetry.trace"
    )  # a run's span then counts the failures, but the program does not
    with contextlib.closing(af.Cluster(1, 1)) as cluster:
        cluster.submit(sum, stuck(cluster))
        stuck(cluster, chunksize=4)
        list(af.as_completed([failed(cluster)]))
    dropped, unread = caplog.messages
    assert "dropped 21 unfinished calls" in dropped
    assert "2 tasks of run-4 (map int) failed" in unread
    assert "ValueError" in unread


def test_closing_counts_the_unfinished_calls_of_an_executor(caplog):
    with contextlib.closing(af.Cluster(1, 1)) as cluster:
        assert cluster.as_executor().submit(abs, -1).result(SOON) == 1
        pool = cluster.as_executor(group="none")
        futures = [pool.submit(abs, n) for n in range(100)]
        assert futures[-1].cancel()
    (said,) = caplog.messages
    assert "before 99 calls of its executor had finished" in said
    assert isinstance(futures[0].exception(SOON), af.Closed)


def test_closing_is_silent_about_what_the_program_knows(caplog):
    with af.Cluster(1, 1) as cluster:
        stuck(cluster).cancel()
        for read in (repr, af.Run.exception, af.Run.table, af.Run.missing, lambda run: run.ok):
            read(failed(cluster))
        failed(cluster).explain("int[0]")
        failed(cluster).results(errors="skip")
        cluster.submit(sum, failed(cluster)).exception()
        cluster.map(int, ["one"], return_exceptions=True).result()
        with contextlib.suppress(af.TaskFailed):
            half_failed(cluster).result("int")
        handled = af.Workflow()
        handled.add(bool, handled.add(int, "one"), when="all_done")
        cluster.submit(handled).wait()
    assert not caplog.messages


def test_leaving_by_an_exception_is_silent(caplog):
    with contextlib.suppress(KeyError), af.Cluster(1, 0) as cluster:
        stuck(cluster)
        raise KeyError
    assert not caplog.messages


def test_an_error_counts_the_calls_that_go_on(sim):
    with pytest.raises(
        af.TaskFailed, match=r"continues with 3 other calls; cluster.attach\('run-1'\).cancel"
    ):
        half_failed(sim).result("int")


@pytest.mark.skipif(sys.flags.dev_mode, reason="the traceback keeps our frames, which refer to the run")
@pytest.mark.parametrize(
    "wait",
    [
        lambda cluster: stuck(cluster).result(),
        lambda cluster: stuck(cluster, chunksize=3).wait(),
        lambda cluster: list(stuck(cluster)),
        lambda cluster: list(af.as_completed(stuck(cluster))),
        lambda cluster: list(af.as_completed([stuck(cluster) for _ in range(5)])),
        lambda cluster: cluster.submit(sum, stuck(cluster)).result(),
    ],
)
def test_an_interrupted_run_without_a_reference_is_cancelled(live, wait):
    assert "was cancelled" in interrupted(lambda: wait(live))
    live.submit(int).wait(SOON)
    assert all(run.wait(SOON).done for run in live.runs.values())


@pytest.mark.parametrize(
    "hold", [lambda _, run: run, lambda _, run: run.output(), lambda live, run: live.submit(sum, run)]
)
def test_an_interrupted_run_that_can_be_reached_continues(live, hold):
    runs = [stuck(live)]
    run_id, _held = runs[0].id, hold(live, runs[0])
    assert "still running" in interrupted(lambda: runs.pop().result())
    assert live.attach(run_id).cancel() == 10


def test_an_input_in_a_variable_outlives_its_interrupted_reader(live):
    source = stuck(live)
    interrupted(lambda: live.submit(sum, source).result())
    assert source.cancel() == 10


def test_an_interrupted_run_that_is_found_by_its_key_or_id_continues(live):
    interrupted(lambda: stuck(live, idempotency_key="once").result())
    assert stuck(live, idempotency_key="once").cancel() == 10
    run_id = stuck(live).id
    interrupted(lambda: live.attach(run_id).result())
    assert live.attach(run_id).cancel() == 10


def test_a_cancelled_await_gives_the_line_that_ends_its_run(live):
    async def wait(run):
        asyncio.current_task().cancel()
        with pytest.raises(asyncio.CancelledError, match="attach"):
            await run

    asyncio.run(wait(run := stuck(live)))
    assert run.cancel() == 10


@pytest.mark.parametrize("method", ["map", "apply"])
def test_a_cancelled_chunk_starts_no_further_call(method):
    calls, go = queue.SimpleQueue(), threading.Event()

    def step(item):
        calls.put(item)
        go.wait(SOON)

    with af.Cluster(1, 1) as cluster:
        run = getattr(cluster, method)(step, pd.Series(range(5)), chunksize=5)
        assert calls.get(timeout=SOON) == 0
        run.cancel()
        until(lambda: backend_of(cluster).launcher.overdue)
        go.set()
        until(lambda: not backend_of(cluster).launcher.overdue)
    assert calls.empty()
