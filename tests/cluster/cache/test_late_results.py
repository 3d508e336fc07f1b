"""A call that returns after its cancellation or its timeout is stored, unless it may have been cut short."""

import asyncio
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.backends.realtime_backend import LeftRunning
from agentflow.cluster.runs.run import progress_of
from agentflow.execution.cache import pending, survey
from agentflow.execution.global_state.calls import GivenUp, claim_call
from agentflow.execution.launching.worker_runner import WorkerRunner
from agentflow.execution.worker.batch_run import BatchRun


class Service:
    """Holds up one call, and knows when its worker has abandoned it and has finished with it."""

    def __init__(self):
        self.calls = []
        self.slow_row = 0
        self.began = threading.Event()
        self.may_answer = threading.Event()
        self.abandoned = threading.Event()
        self.workers = set()
        self.cluster = None

    def ask(self, row):
        self.calls.append(row)
        if row == self.slow_row and not self.began.is_set():
            self.began.set()
            assert self.may_answer.wait(SOON)
            return "late"
        return "prompt"

    def check_wanted(self):
        claim_call().check_wanted()

    def cancel(self, run):
        assert self.began.wait(SOON)
        run.cancel()
        assert self.abandoned.wait(SOON)

    def answer(self):
        self.may_answer.set()
        until(lambda: all(worker.is_idle for worker in self.workers))


SERVICE = Service()
PROMPTS = ["first"]


@pytest.fixture
def service(monkeypatch):
    def note_abandoned(worker, attempt, **options):
        abandon(worker, attempt, **options)
        made.workers.add(worker)
        made.abandoned.set()

    made = Service()
    abandon = WorkerRunner.abandon
    monkeypatch.setattr(WorkerRunner, "abandon", note_abandoned)
    monkeypatch.setitem(globals(), "SERVICE", made)
    monkeypatch.setitem(globals(), "PROMPTS", ["first"])
    yield made
    made.may_answer.set()


@pytest.fixture
def cluster(tmp_path, service):
    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache") as made:
        service.cluster = made
        yield made
        service.may_answer.set()


paid = af.cache_key(ignore="SERVICE")


@paid
def ask(row):
    return SERVICE.ask(row)


@paid
async def ask_in_coroutine(row):
    return SERVICE.ask(row)


@paid
def ask_with_prompt(row):
    return SERVICE.ask(row), PROMPTS[0]


@paid
def catches_given_up(row):
    answer = SERVICE.ask(row)
    try:
        SERVICE.check_wanted()
    except GivenUp:
        return "partial"
    return answer


@paid
async def catches_cancelled_error(row):
    try:
        return await asyncio.to_thread(SERVICE.ask, row)
    except asyncio.CancelledError:
        return "partial"


@paid
def uses_another_run(row):
    SERVICE.cluster.submit(abs, row, cache=False).wait()
    return SERVICE.ask(row)


@paid
def starts_a_program(row):
    subprocess.run(["true"], check=False)
    return SERVICE.ask(row)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("fn", "options"),
    [(ask, {}), (ask, {"max_running": 1}), (ask, {"locks": ["account"]}), (ask_in_coroutine, {})],
)
def test_a_call_that_returns_after_its_cancellation_is_stored(cluster, service, fn, options):
    service.cancel(cluster.submit(fn, 0, **options))
    service.answer()
    assert cluster.submit(fn, 0, **options).result(timeout=SOON) == "late"


@paid
def stops_at_a_file():
    if not os.path.exists("stop"):
        SERVICE.ask(0)
    return "partial" if os.path.exists("stop") else "whole"


def test_a_cancelled_call_that_a_new_file_has_stopped_is_not_stored(cluster, service, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    stop = tmp_path / "stop"
    service.cancel(cluster.submit(stops_at_a_file))
    stop.touch()
    service.answer()
    stop.unlink()
    assert cluster.submit(stops_at_a_file).result(timeout=SOON) == "whole"


def test_a_late_result_from_the_users_thread_pool_is_stored(tmp_path, service):
    with (
        ThreadPoolExecutor(1) as pool,
        af.Cluster(masters=1, workers=1, cache=tmp_path, executor=pool) as cluster,
    ):
        service.cancel(cluster.submit(ask, 0))
        service.answer()
        assert cluster.submit(ask, 0).result(timeout=SOON) == "late"


def test_a_late_result_needs_nothing_of_its_run_and_leaves_nothing_in_the_store(cluster, service):
    flow = af.Workflow("answers")
    answer = flow.add(ask, flow.add(abs, 0))
    run = cluster.submit(flow)
    progress = progress_of(run)
    objects = progress.backend.calls.objects
    service.cancel(run)
    kinds = ("value", "receipt", "facts")
    keys = [("payload", progress.key), *((kind, attempt) for kind in kinds for attempt in range(10))]
    for key in keys:
        objects.delete(key)
    service.answer()
    assert not any(key in objects for key in keys)
    assert cluster.submit(flow).result(answer, timeout=SOON) == "late"


@pytest.mark.parametrize("outlasts_close", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_the_rows_that_a_cancelled_batch_has_finished_are_stored(
    tmp_path, service, monkeypatch, outlasts_close
):
    monkeypatch.setattr(
        BatchRun, "_cut_if_slow", lambda *_: None
    )  # its alarm would store them before the cancellation
    service.slow_row = 190
    settings = {"masters": 1, "workers": 1, "max_tasks": 1, "cache": tmp_path}
    closing = pytest.warns(LeftRunning) if outlasts_close else nullcontext()
    with closing, af.Cluster(**settings) as cluster:
        service.cancel(cluster.map(ask, range(200)))
        if not outlasts_close:
            service.answer()
    service.may_answer.set()
    returned = set(service.calls) - ({190} if outlasts_close else set())
    service.calls.clear()
    with af.Cluster(**settings) as cluster:
        cluster.map(ask, range(200)).result(timeout=SOON)
    assert set(service.calls) == set(range(200)) - returned


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("fn", "options"),
    [
        (catches_given_up, {}),
        (catches_cancelled_error, {"concurrency": 2}),
        (uses_another_run, {}),
        pytest.param(
            starts_a_program, {}, marks=pytest.mark.skipif(sys.platform != "linux", reason="uses inotify")
        ),
    ],
)
def test_a_call_that_may_have_seen_its_cancellation_is_not_stored(cluster, service, fn, options):
    service.cancel(cluster.submit(fn, 0, **options))
    if options:  # the coroutine ends without an answer
        until(lambda: all(worker.is_idle for worker in service.workers))
    service.answer()
    for _ in range(2):
        assert cluster.submit(fn, 0, **options).result(timeout=SOON) == "prompt"
    assert service.calls == [0, 0]


def test_a_chunk_that_is_cut_short_is_not_stored(cluster, service):
    service.cancel(cluster.map(ask, range(3), chunksize=3))
    service.answer()
    assert cluster.map(ask, range(3), chunksize=3).result(timeout=SOON) == ["prompt"] * 3


@pytest.mark.parametrize("is_hashing_slow", [False, True])
def test_a_late_result_is_not_stored_if_a_global_was_edited_meanwhile(
    cluster, service, monkeypatch, is_hashing_slow
):
    if is_hashing_slow:  # the check after the call is not due, and notices only assignments
        monkeypatch.setattr(survey.CodeWatch, "_check", lambda *_, **__: None)
    service.cancel(cluster.submit(ask_with_prompt, 0))
    PROMPTS[0] = "second"
    service.answer()
    PROMPTS[0] = "first"
    assert cluster.submit(ask_with_prompt, 0).result(timeout=SOON) == ("prompt", "first")


def test_a_late_result_above_max_result_bytes_is_not_stored(tmp_path, service):
    @paid
    def large(row):
        return SERVICE.ask(row) * 10_000

    with af.Cluster(masters=1, workers=1, cache=tmp_path, max_result_bytes=10_000) as cluster:
        service.cancel(cluster.submit(large, 0))
        service.answer()
        with pytest.raises(af.TaskFailed, match="ResultTooLarge"):
            cluster.submit(large, 0).result(timeout=SOON)


def test_a_call_that_returns_after_its_timeout_is_stored(cluster, service):
    with pytest.raises(af.TaskFailed, match="TimedOut"):
        cluster.submit(ask, 0, timeout=0.05).result(timeout=SOON)
    assert service.abandoned.wait(SOON)
    service.answer()
    assert cluster.submit(ask, 0).result(timeout=SOON) == "late"


def test_the_retry_of_a_call_that_timed_out_takes_its_late_result(cluster, service):
    # With `max_running=1`, the retry starts only when the first call has returned.
    run = cluster.submit(ask, 0, timeout=0.2, retries=3, max_running=1)
    assert service.abandoned.wait(SOON)
    service.answer()
    assert run.result(timeout=SOON) == "late"
    assert service.calls == [0]


@pytest.mark.parametrize("overlooks_retry", [False, True])
def test_a_late_result_does_not_displace_that_of_its_retry(cluster, service, monkeypatch, overlooks_retry):
    if overlooks_retry:  # as when both are published at the same moment
        monkeypatch.setattr(pending, "stale_reason", lambda *_: "it is not there yet")
    flow = af.Workflow("answers")
    shout = flow.add(str.upper, flow.add(ask, 0, timeout=0.2, retries=3))
    assert cluster.submit(flow).result(shout, timeout=SOON) == "PROMPT"
    assert service.abandoned.wait(SOON)
    service.answer()
    assert cluster.outdated(flow).empty
    assert cluster.submit(ask, 0).result(timeout=SOON) == "prompt"


@pytest.mark.parametrize("batch_size", [None, 2])
def test_retrying_a_cancelled_run_takes_its_late_results_once(cluster, service, batch_size):
    @paid
    def ask_all(rows):
        return list(map(SERVICE.ask, rows))

    rows = range(batch_size or 1)
    run = cluster.map(ask_all if batch_size else ask, rows, batch_size=batch_size)
    service.cancel(run)
    service.answer()
    assert run.retry().result(timeout=SOON)[0] == "late"
    assert service.calls == [*rows]
    assert run.retry(failed_only=False).result(timeout=SOON)[0] == "prompt"


def test_each_row_of_a_cancelled_call_with_batch_size_is_stored(cluster, service):
    @paid
    def ask_all(rows):
        return list(map(SERVICE.ask, rows))

    service.cancel(cluster.map(ask_all, range(3), batch_size=3))
    service.answer()
    assert cluster.map(ask_all, range(4), batch_size=2).result() == ["late", "prompt", "prompt", "prompt"]
    assert service.calls == [0, 1, 2, 3]
