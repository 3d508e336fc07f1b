"""Every option of a task on every kind of executor. The tests of one executor share a cluster."""

import asyncio
import contextlib
import decimal
import os
import re
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from multiprocessing import get_context

import cloudpickle
import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from polling import SOON, until

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.execution.global_state.calls import call_here
from agentflow.executors import ProcessRunner

cloudpickle.register_pickle_by_value(sys.modules[__name__])

TIMEOUT = 0.3


@contextlib.contextmanager
def dask():
    import distributed

    ports = {"dashboard_address": None, "scheduler_kwargs": {"dashboard_address": "127.0.0.1:0"}}
    with distributed.Client(n_workers=1, threads_per_worker=1, **ports) as client:
        yield client.get_executor()


def other_machine():
    """Return a pool whose process has another host name."""
    rename = "import socket; socket.gethostname = lambda: 'far'"
    return ProcessPoolExecutor(1, get_context("spawn"), exec, (rename,))


EXECUTORS = {
    "processes": lambda: contextlib.nullcontext("processes"),
    "thread pool": lambda: ThreadPoolExecutor(1),
    "process pool": lambda: ProcessPoolExecutor(1, get_context("spawn")),
    "other machine": other_machine,
    "dask": dask,
}
OURS = ("threads", "processes")
SHARING = (*OURS, "thread pool")
KINDS = [
    pytest.param(each, marks=[pytest.mark.long] if each == "dask" else []) for each in ("threads", *EXECUTORS)
]

OPTIONS = {
    "plain": {},
    "timeout": {"timeout": 600, "retries": 1},
    "locks": {"locks": ["key"]},
    "rate_limit": {"rate_limit": "1000/s"},
    "concurrency": {"concurrency": 4},
}


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched, request):
    if request.config.getoption("--long"):
        import distributed

        distributed.utils._offload_executor.submit(
            int
        ).result()  # this thread lasts as long as the interpreter
    with watched():
        yield


@pytest.fixture(scope="module")
def clusters(nothing_left_behind):
    """Return the cluster of an executor, which runs one call at a time. A pool is given more, and queues them."""
    made = {}

    def cluster_of(kind):
        if kind not in made:
            executor, slots = stack.enter_context(EXECUTORS[kind]()), 1 if kind in OURS else 4
            made[kind] = stack.enter_context(
                contextlib.closing(af.Cluster(masters=1, workers=1, max_tasks=slots, executor=executor))
            )
        return made[kind]

    with contextlib.ExitStack() as stack:
        yield cluster_of


@pytest.fixture
def cluster(clusters, kind):
    if (
        kind == "threads"
    ):  # pytest replaces `sys.stdout` for each test, and only a new thread captures it again
        with contextlib.closing(af.Cluster(masters=1, workers=1, max_tasks=1)) as made:
            yield made
    else:
        yield clusters(kind)


@pytest.fixture
def gate(cluster, tmp_path):
    yield tmp_path / "gate"
    (tmp_path / "gate").touch()


@pytest.fixture
def spans(monkeypatch):
    """Trace this test only, and return a function that finds the attempts' spans by their ids."""
    found, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(found))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    return lambda: {
        each.context.span_id: each for each in found.get_finished_spans() if not each.name.startswith("run ")
    }


def table(options):
    """Run a test with each of these options on each executor that accepts it."""
    rows = [
        pytest.param(kind.values[0], OPTIONS[name], id=f"{kind.values[0]}-{name}", marks=kind.marks)
        for kind in KINDS
        for name in options
        if name != "concurrency" or kind.values[0] in SHARING
    ]
    return pytest.mark.parametrize(("kind", "options"), rows)


def as_task(fn, options):
    async def coroutine(*args):
        await asyncio.sleep(0)
        return fn(*args)

    return coroutine if "concurrency" in options else fn


def output(run):
    return "".join(run.frames.attempts().stdout.dropna())


def look(*_):
    print("looking")
    task = af.current_task()
    return (
        task.task,
        list(task.tokens),
        str(decimal.Decimal(1) / 3),
        trace.get_current_span().get_span_context().span_id,
    )


def hang(gate):
    print("hanging")
    while not os.path.exists(gate):
        time.sleep(0.01)


async def hang_async(gate):
    print("hanging")
    await asyncio.Event().wait()


@pytest.mark.ci_cases(1)
@table(OPTIONS)
def test_a_task_has_its_identity_settings_output_and_span(cluster, options, spans):
    with decimal.localcontext(prec=3):
        run = cluster.submit(as_task(look, options), id="look", **options)
    *seen, span_id = run.result(timeout=SOON)
    assert seen == ["look", options.get("locks", []), "0.333"]
    assert output(run) == "looking\n"
    assert list(spans()) == [span_id]


@pytest.mark.ci_cases(5)
@table(OPTIONS)
def test_an_error_gets_its_hint(cluster, options):
    def ask():
        raise RuntimeError("it is bound to a different event loop")

    with pytest.raises(af.TaskFailed) as failed:
        cluster.submit(as_task(ask, options), **options | {"retries": 0}).result(timeout=SOON)
    assert any("an async client works only" in note for note in failed.value.__cause__.__notes__)


@pytest.mark.ci_cases(3)
@table(["plain", "locks", "concurrency"])
def test_a_call_that_hangs_times_out_and_keeps_its_output(cluster, options, gate):
    fn = hang_async if "concurrency" in options else hang
    run = cluster.submit(fn, str(gate), id="hang", timeout=TIMEOUT, **options).wait(SOON)
    assert list(run.frames.attempts().state) == ["TIMED_OUT"]
    until(lambda: output(run) == "hanging\n")


def test_a_call_with_a_timeout_runs_once_and_on_the_engines_own_thread(tmp_path):
    def where():
        (tmp_path / "called").touch(exist_ok=False)
        return threading.current_thread().name

    with other_machine() as pool, af.Cluster(masters=1, workers=1, executor=pool) as cluster:
        assert cluster.submit(where, timeout=600).result(timeout=SOON) == "MainThread"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", [each for each in KINDS if each.values != ("other machine",)])
def test_waiting_behind_a_call_that_hangs_does_not_count(cluster, gate):
    hung = cluster.submit(hang, str(gate), id="hang", timeout=2 * TIMEOUT)
    until(lambda: output(hung))
    queued = cluster.map(abs, [-1, -2], timeout=TIMEOUT)
    assert not hung.wait(SOON).ok
    gate.touch()
    assert queued.result(timeout=SOON) == [1, 2]


@pytest.mark.parametrize("kind", ["thread pool", "process pool", KINDS[-1]])
def test_a_task_behind_an_abandoned_call_is_explained(cluster, gate, caplog):
    cluster.submit(hang, str(gate), timeout=TIMEOUT).wait(SOON)
    queued = cluster.submit(abs, -1, timeout=TIMEOUT)
    until(lambda: "may still occupy that executor" in cluster.diagnose())
    assert "may still occupy that executor" in queued.explain("abs")
    until(lambda: "later tasks wait" in caplog.text)
    gate.touch()
    assert queued.result(timeout=SOON) == 1
    assert "occupy" not in cluster.diagnose()


@pytest.mark.parametrize("kind", ["thread pool"])
def test_the_launcher_knows_which_calls_wait_in_a_pool(cluster, gate):
    launcher = backend_of(cluster).launcher
    run = cluster.map(hang, [str(gate)] * 3)
    until(lambda: len(launcher.queued) == 2)
    gate.touch()
    assert run.wait(SOON).ok
    assert not launcher.queued


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("kind", "holds_gil"),
    [("threads", False), ("processes", False), pytest.param("processes", True, marks=pytest.mark.slow)],
)
def test_a_timeout_in_a_batch_fails_no_other_task(cluster, holds_gil, gate, tmp_path, spans):
    def work(item):
        with open(tmp_path / "calls", "a") as file:
            print(item, file=file)
        if item == 30:
            re.match(r"(a+)+b", "a" * 60) if holds_gil else hang(gate)

    run = cluster.map(work, range(60), timeout=2 * TIMEOUT).wait(SOON)
    assert list(run.frames.tasks().state) == ["COMPLETED"] * 30 + ["FAILED"] + ["COMPLETED"] * 29
    calls = sorted(map(int, (tmp_path / "calls").read_text().split()))
    # The results that a process has not sent when it is killed are computed again.
    assert calls[-30:] == list(range(30, 60))
    assert calls.count(30) == 1
    assert holds_gil or len(calls) == 60
    # An attempt that was returned to the queue has no span.
    assert holds_gil or len(spans()) <= 60


@pytest.mark.parametrize("kind", OURS)
def test_traced_tasks_with_a_timeout_are_batched_and_each_span_covers_its_own_call(cluster, spans):
    def work(_):
        began = time.time_ns()
        return look()[-1], began, call_here().order.batch

    ids, times, batches = zip(*cluster.map(work, range(100), timeout=600).result(timeout=SOON), strict=True)
    assert max(batches.count(each) for each in batches if each) > 1
    found = spans()
    assert sorted(found) == sorted(ids)
    # The last of a batch starts after the first one's call, and not when the batch is sent.
    largest = max(filter(None, batches), key=batches.count)
    first, *_, last = (at for at, batch in enumerate(batches) if batch == largest)
    assert found[ids[last]].start_time > times[first]


@pytest.mark.parametrize("kind", ["threads"])
def test_a_coroutine_behind_one_that_blocks_its_loop_runs_elsewhere(cluster, gate, monkeypatch):
    monkeypatch.setattr("agentflow.execution.launching.shared_slots.CLEANUP_SECS", 0.05)

    async def work(blocks):
        return hang(gate) if blocks else None

    run = cluster.map(work, [True, False], concurrency=4, timeout=TIMEOUT).wait(SOON)
    assert list(run.frames.tasks().state) == ["FAILED", "COMPLETED"]


def test_calls_time_out_on_each_worker_that_shares_a_process_runner():
    with (
        contextlib.closing(ProcessRunner("shared", 1)) as runner,
        af.Cluster(masters=1, workers={"a": 1, "b": 1}, executor=runner) as cluster,
    ):
        for group, option in [
            ("a", "concurrency"),
            ("b", "concurrency"),
            ("a", "concurrency"),
            ("a", "locks"),
        ]:
            run = cluster.submit(hang_async, "", group=group, timeout=0.05, **OPTIONS[option]).wait(SOON)
            assert list(run.frames.attempts().state) == ["TIMED_OUT"]
