"""`max_running=`, `rate_limit=` and `concurrency=` on real threads and processes. Tasks meet through files, so no test measures time."""

import asyncio
import contextlib
import http.client
import http.server
import inspect
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from polling import SOON, async_until, until

import agentflow as af
from agentflow.execution.launching import shared_slots
from agentflow.executors import common_loop
from agentflow.task_output import captured_output
from agentflow.task_output.live_output import OutputBoard


@pytest.fixture(scope="module", autouse=True)
def nothing_left_behind(watched):
    """The tests share the clusters; nothing is left when all are done."""
    with watched():
        yield


@pytest.fixture(scope="module")
def homed(tmp_path_factory):
    with af.Cluster(masters=1, workers=1, max_tasks=2, home=tmp_path_factory.mktemp("home")) as cluster:
        yield cluster
        cluster.shutdown()


@pytest.fixture(scope="module", params=["threads", "processes", "pool", "home"])
def cluster(request):
    """A cluster with one worker that has two slots."""
    if request.param == "home":
        yield request.getfixturevalue("homed")
        return
    with ThreadPoolExecutor(2) as pool:
        executor = pool if request.param == "pool" else request.param
        with contextlib.closing(af.Cluster(masters=1, workers=1, max_tasks=2, executor=executor)) as cluster:
            yield cluster


@contextlib.contextmanager
def capturing():
    """Put the stream proxies back: pytest replaces `sys.stdout` for each test, and the threads are older."""
    captured_output.begin(captured_output.Capture())
    try:
        yield
    finally:
        captured_output.end()


def only(*kinds):
    return pytest.mark.parametrize("cluster", kinds, indirect=True)


async def arrive(folder, name, count):
    """Wait until so many tasks have arrived."""
    (folder / str(name)).touch()
    while len(os.listdir(folder)) < count:
        await asyncio.sleep(0.02)


async def meet(x, folder, count):
    print("before", x)
    await arrive(folder, x, count)
    await asyncio.gather(asyncio.to_thread(print, "after", x))
    return af.current_task().task, (os.getpid(), threading.get_ident())


@pytest.mark.ci_cases(1)
@capturing()
def test_tasks_wait_together_in_their_slots_and_keep_their_own_identity_and_output(cluster, tmp_path):
    run = cluster.map(meet, range(12), folder=tmp_path, count=12, concurrency=6)
    names, threads = zip(*run.result(timeout=SOON), strict=True)
    assert names == tuple(f"meet[{x}]" for x in range(12))
    assert sorted(map(threads.count, set(threads))) == [6, 6]
    printed = run.frames.attempts().set_index("task").stdout
    assert [printed[name] for name in names] == [f"before {x}\nafter {x}\n" for x in range(12)]


async def report(x, folder):
    print("page", x)
    af.current_task().progress(x, 4)
    await arrive(folder, x, 3)


@pytest.mark.ci_cases(1)
@only("threads", "processes")
@capturing()
def test_each_running_task_of_a_slot_shows_its_own_output_and_progress(cluster, tmp_path):
    run = cluster.map(report, [1, 2], folder=tmp_path, concurrency=2)
    try:
        until(lambda: list(run.frames.tasks().progress.fillna(0)) == [0.25, 0.5])
        assert list(run.frames.attempts().stdout) == ["page 1\n", "page 2\n"]
    finally:
        (tmp_path / "go").touch()
    run.result(timeout=SOON)


async def fate(x, folder):
    if x == "hangs":
        try:
            await arrive(folder, "started", 99)
        finally:
            (folder / "cleaned up").touch()
    elif x == "exits":
        sys.exit(3)
    elif x == "flaky" and af.current_task().number == 1:
        raise ConnectionError(x)
    elif x == "outlasts":
        await async_until((folder / "cleaned up").exists)
    return x, af.current_task().number


@pytest.mark.ci_cases(1)
def test_a_task_that_fails_or_is_cancelled_disturbs_no_other_in_its_slot(cluster, tmp_path):
    runs = {
        x: cluster.submit(fate, x, tmp_path, concurrency=8, retries=1)
        for x in ("outlasts", "hangs", "exits", "flaky")
    }
    assert runs["flaky"].result(timeout=SOON) == ("flaky", 2)
    with pytest.raises(af.TaskFailed, match="SystemExit"):
        runs["exits"].result(timeout=SOON)
    until((tmp_path / "started").exists)
    runs["hangs"].cancel()
    assert runs["outlasts"].result(timeout=SOON) == ("outlasts", 1)


@only("threads")
def test_a_timeout_cancels_the_coroutine(cluster, tmp_path):
    other = cluster.submit(fate, "outlasts", tmp_path, concurrency=8)
    with pytest.raises(af.TaskFailed, match="timeout"):
        cluster.submit(fate, "hangs", tmp_path, concurrency=8, timeout=0.5).result(timeout=SOON)
    assert other.result(timeout=SOON) == ("outlasts", 1)


@only("threads")
def test_an_executor_submits_enough_calls_to_fill_the_shared_slots(cluster, tmp_path):
    with cluster.as_executor(concurrency=3) as pool:
        assert len(list(pool.map(meet, range(6), [tmp_path] * 6, [6] * 6, timeout=SOON))) == 6


@only("threads")
def test_libraries_can_inspect_the_coroutine_of_a_task(cluster):
    async def state():
        return inspect.getcoroutinestate(asyncio.current_task().get_coro())

    assert cluster.submit(state, concurrency=2).result(timeout=SOON) == inspect.CORO_RUNNING


async def block(passed, folder):
    (folder / "blocking").touch()
    passed()


@pytest.mark.ci_cases(1)
@only("threads", "processes")
def test_a_cancelled_task_that_blocks_its_loop_loses_the_slot(cluster, tmp_path, gate, monkeypatch):
    monkeypatch.setattr(shared_slots, "CLEANUP_SECS", 0.05)
    run = cluster.submit(block, gate.passed, tmp_path, concurrency=2)
    until((tmp_path / "blocking").exists)
    run.cancel()
    (both := tmp_path / "both").mkdir()
    assert len(cluster.map(meet, range(2), folder=both, count=2).result(timeout=SOON)) == 2


async def crash(x, folder):
    await arrive(folder, x, 3)
    if x == 0:
        os._exit(1)
    return x


@only("processes")
def test_only_the_task_that_kills_the_process_of_its_slot_fails(cluster, tmp_path):
    run = cluster.map(crash, range(3), folder=tmp_path, concurrency=3).wait(SOON)
    assert [run.result(f"crash[{x}]") for x in (1, 2)] == [1, 2]
    with pytest.raises(af.TaskFailed, match="exited with status 1"):
        run.result("crash[0]")


@only("processes")
def test_a_call_or_result_that_cannot_be_pickled_fails_alone(cluster):
    async def make(x):
        return threading.Lock() if x == 1 else x

    run = cluster.map(make, [threading.Lock(), 1, 2], concurrency=3).wait(SOON)
    assert run.result("make[2]") == 2
    for task, part in (("make[0]", "the call"), ("make[1]", "the result")):
        with pytest.raises(af.TaskFailed, match=f"{part} cannot be sent"):
            run.result(task)


@pytest.mark.slow
def test_a_thousand_waits_need_one_thread_and_survive_their_worker():
    arrived = {}

    async def gather(x):
        worker = af.current_task().worker
        here = arrived.setdefault(worker, ([], asyncio.Event()))
        here[0].append(threading.get_ident())
        if len(here[0]) == 1000 and len(arrived) == 2:
            here[1].set()
        await here[1].wait()
        return x

    with af.Cluster(masters=1, workers=2) as cluster:
        run = cluster.map(gather, range(1000), concurrency=1000)
        until(lambda: [len(each) for each, _ in arrived.values()] == [1000])
        cluster.kill(next(iter(arrived)))
        assert run.result(timeout=SOON) == list(range(1000))
    assert [len(set(threads)) for threads, _ in arrived.values()] == [1, 1]


def test_cancelling_a_shared_slot_keeps_each_output_without_copying_all_buffers_for_each_task(monkeypatch):
    refreshes, started = [], []
    refresh = OutputBoard.refresh_own
    monkeypatch.setattr(OutputBoard, "refresh_own", lambda board: refreshes.append(refresh(board)))

    async def hang(x):
        print("at", x)
        started.append(x)
        await asyncio.Event().wait()

    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        run = cluster.map(hang, range(50), concurrency=50)
        until(lambda: len(started) == 50)
        run.cancel()
        cluster.submit(int).result(timeout=SOON)
        assert len(refreshes) < 10
        assert set(run.frames.attempts().stdout) == {f"at {x}\n" for x in range(50)}


def test_tasks_that_await_other_runs_lend_their_shared_slot_and_may_hold_locks():
    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:

        async def outer(x):
            return (await cluster.submit(abs, -x)).result(), list(af.current_task().tokens)

        runs = [cluster.submit(outer, x, concurrency=3, locks=f"key-{x}") for x in range(3)]
        assert [run.result(timeout=SOON) for run in runs] == [(x, [f"key-{x}"]) for x in range(3)]


def test_an_executor_that_cannot_share_a_slot_says_so(tmp_path):
    with af.Cluster(masters=1, workers=1, executor="inline") as cluster:
        run = cluster.submit(meet, 0, tmp_path, 1, concurrency=2)
        with pytest.raises(af.TaskFailed, match=r"cannot honour concurrency=.*executor='threads'"):
            run.result(timeout=SOON)
    assert not os.listdir(tmp_path)


# --- max_running --------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
@only("threads", "processes", "home")
def test_max_running_is_reached_by_coroutines_beyond_the_slots_and_not_exceeded(cluster, tmp_path):
    runs = [
        cluster.map(meet, range(at, at + 15), folder=tmp_path, count=21, max_running=20) for at in (0, 15)
    ]
    until(lambda: len(os.listdir(tmp_path)) == 20 and "max_running" in runs[1].explain("meet[5]").causes)
    (tmp_path / "go").touch()
    assert [len(run.result(timeout=SOON)) for run in runs] == [15, 15]


@only("threads")
def test_imap_reads_far_enough_ahead_to_reach_max_running(cluster, tmp_path):
    assert len(list(cluster.imap(meet, range(70), folder=tmp_path, count=70, max_running=70))) == 70


def test_the_default_threads_reach_max_running_and_then_have_their_usual_slots(caplog):
    barrier = threading.Barrier(50)
    with af.Cluster() as cluster:
        run = cluster.map(lambda _: barrier.wait(SOON), range(100), max_running=50)
        assert sorted(run.result(timeout=SOON)) == sorted(2 * list(range(50)))
        until(lambda: cluster.frames.workers().max_tasks.sum() == 16)
        assert cluster.check()
    assert "max_running" not in caplog.text


def test_fixed_slots_that_limit_max_running_are_named_once(caplog):
    with af.Cluster(masters=1, workers=1, max_tasks=4) as cluster:
        cluster.map(abs, range(4), max_running=50).wait(SOON)
        cluster.map(sorted, range(40), batch_size=10, max_running=50).wait(SOON)
        assert "max_running" not in caplog.text
        for _ in range(2):
            cluster.map(abs, range(5), max_running=50).wait(SOON)
    assert caplog.text.count("max_running=50 of builtins.abs is limited by the cluster's 4 slots") == 1


def test_max_running_works_on_an_executor_that_cannot_share_a_slot():
    with af.Cluster(masters=1, workers=1, executor="inline") as cluster:
        assert cluster.map(asyncio.sleep, [0, 0, 0], max_running=2).result(timeout=SOON) == [None] * 3


def hold(folder, name):
    (folder / name).touch()
    until((folder / "go").exists)


@pytest.mark.ci_cases(2)
@only("threads", "pool", "home")
@pytest.mark.parametrize("timeout", [None, 0.05])
def test_a_call_that_outlives_its_timeout_or_cancellation_counts_until_it_ends(cluster, tmp_path, timeout):
    first = cluster.submit(hold, tmp_path, "first", max_running=1, timeout=timeout)
    until((tmp_path / "first").exists)
    if timeout is None:
        first.cancel()
    first.wait(SOON)
    second = cluster.submit(hold, tmp_path, "second", max_running=1)
    until(lambda: "1 call still running after a timeout" in second.explain("hold"))
    assert os.listdir(tmp_path) == ["first"]
    (tmp_path / "go").touch()
    second.result(timeout=SOON)


@only("processes")
def test_a_call_that_is_killed_at_its_timeout_stops_counting(cluster):
    run = cluster.submit(time.sleep, 3600, max_running=1, timeout=0.05)
    assert cluster.submit(time.sleep, 0, max_running=1).wait(SOON).ok
    assert not run.ok


# --- global clients -----------------------------------------------------------------------------------------


@af.once_per_process
def turn():
    return asyncio.Lock()


async def take_turns(x):
    async def take():
        async with turn():  # it belongs to the loop on which a task first had to wait for it
            await asyncio.sleep(0)

    await asyncio.gather(take(), take())
    print("took", x)
    return af.current_task().task


@pytest.mark.ci_cases(1)
@capturing()
def test_an_object_that_belongs_to_a_loop_works_in_all_slots_and_runs(cluster):
    for options in ({}, {"concurrency": 2}, {"max_running": 3}, {}):
        run = cluster.map(take_turns, range(6), **options)
        assert run.result(timeout=SOON) == [f"take_turns[{x}]" for x in range(6)]
        assert set(run.frames.attempts().stdout) == {f"took {x}\n" for x in range(6)}


@only("threads")
@pytest.mark.parametrize("has_global", [False, True])
def test_async_tasks_that_block_until_another_has_begun_finish(cluster, has_global, monkeypatch, caplog):
    monkeypatch.setattr(common_loop, "BLOCKED_SECS", 0.1)
    monkeypatch.setattr(common_loop._common, "_has_warned", False)
    both, client = threading.Barrier(2), asyncio.Queue() if has_global else None

    async def wait(_):
        return await asyncio.sleep(0, (both.wait(SOON), client is None))

    assert len(set(cluster.map(wait, range(2)).result(timeout=SOON))) == 2
    assert ("has blocked the event loop" in caplog.text) == has_global


@pytest.mark.ci_cases(1)
@only("threads", "processes")
def test_a_cancellation_reaches_a_call_on_the_common_loop(cluster, tmp_path):
    run = cluster.submit(fate, "hangs", tmp_path, max_running=1)
    until((tmp_path / "started").exists)
    run.cancel()
    assert cluster.submit(fate, "outlasts", tmp_path, max_running=1).wait(SOON).ok


# --- rate limits --------------------------------------------------------------------------------------------


@pytest.fixture
def port():
    """A service that answers 429 to more than 3 requests in 0.25 s."""
    times = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            times.append(time.monotonic())
            self.send_response(429 if len(times) > 3 and times[-1] - times[-4] < 0.25 else 200)
            self.end_headers()

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        yield server.server_port
        server.shutdown()
        thread.join()


def get(_, port):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=SOON)
    try:
        connection.request("GET", "/")
        return connection.getresponse().status
    finally:
        connection.close()


@only("threads")
def test_the_service_refuses_calls_without_a_limit(cluster, port):
    assert 429 in cluster.map(get, range(30), port=port).result(timeout=SOON)


@pytest.mark.ci_cases(1)
def test_the_service_refuses_no_call_of_two_limited_runs(cluster, port):
    # The period is longer than the service's, because a busy machine delays some requests more than others.
    runs = [cluster.map(get, range(4), port=port, rate_limit="3/0.5s", chunksize=size) for size in (None, 4)]
    assert [run.result(timeout=SOON) for run in runs] == [[200] * 4] * 2


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("concurrency", [None, 2])
def test_a_long_call_stops_counting_while_it_still_runs(cluster, tmp_path, concurrency):
    run = cluster.map(meet, range(2), folder=tmp_path, count=2, rate_limit="1/50ms", concurrency=concurrency)
    assert len(run.result(timeout=SOON)) == 2


@pytest.mark.slow
def test_a_home_remembers_the_calls_of_another_program_through_a_restart(homed):
    assert homed.submit(abs, -1, rate_limit="1/h").result(timeout=SOON) == 1
    homed.kill("master-1")
    homed.restart("master-1")
    with af.Cluster(home=homed.home) as other:
        run = other.submit(abs, -2, rate_limit="1/h")
        until(lambda: "rate_limit" in run.explain("abs").causes)
        assert 3000 < run.explain("abs").next_s < 3700
        run.cancel()


PROGRAM = """
import sys, agentflow as af, json

def fetch(): ...

def later():
    flow = af.Workflow("later")
    flow.add(fetch, **limits)
    return flow

limits = dict(max_running=1, rate_limit="1/s", group="nobody")
with af.Cluster(home=sys.argv[1]) as cluster:
    cluster.submit(fetch, **limits)
    cluster.submit(later)
    cluster.submit(json.loads, "1", **{**limits, "max_running": af.Option(1), "rate_limit": af.Option("1/s")})
"""


@pytest.mark.slow
def test_scripts_share_the_limits_of_a_module_and_of_their_own_file_but_not_of_a_name(homed, tmp_path):
    for name in ("a.py", "b.py", "a.py"):
        (tmp_path / name).write_text(PROGRAM)
        subprocess.run([sys.executable, name, homed.home.folder], cwd=tmp_path, check=True, timeout=SOON)
    queue = lambda: homed._backend.plane().queue  # noqa: E731
    until(lambda: homed.read(lambda: sum(queue().depth)) == 9)
    expected = {"json.loads", *(f"__main__({tmp_path.resolve() / name}).fetch" for name in ("a.py", "b.py"))}
    for limits in homed.read(lambda: (queue().caps(), queue().rates())):
        assert {each.function for each in limits} == expected
    for run in homed.runs.values():
        run.cancel()
