"""The end of a `with` block or a script finishes the work. The tasks of the group "none" never start."""

import asyncio
import concurrent.futures
import contextlib
import gzip
import signal
import subprocess
import sys
import threading

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cluster import leaving
from agentflow.cluster.runs import task_output
from agentflow.ids import CLIENT


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(leaving, "STUCK_SECS", 0.0)
    monkeypatch.setattr(task_output, "POLL_SECS", 0.02)


@pytest.fixture
def left(monkeypatch):
    """An event that is set when the program begins to wait for its work."""
    event, wait = threading.Event(), leaving._Leaving.wait
    monkeypatch.setattr(leaving._Leaving, "wait", lambda self: (event.set(), wait(self)))
    return event


def stuck(cluster, count=3):
    return cluster.map(abs, range(count), group="none")


def half_stuck(cluster):
    """Return a map whose first call finishes."""
    flow = af.Workflow()
    flow.map(abs, [1, flow.add(int, group="none")])
    return cluster.submit(flow)


# --- Waiting ------------------------------------------------------------------------------------------------


def test_leaving_makes_every_call_and_shows_its_output(left, caplog, capsys):
    made = []

    def export(number):
        left.wait(SOON)
        made.append(number)

    with af.Cluster(1, 1) as cluster:
        cluster.map(export, range(60))
        run = cluster.submit(lambda: left.wait(SOON) and print("written"))
    assert sorted(made) == list(range(60))
    assert (run.ok, caplog.messages, capsys.readouterr().err) == (True, [], "written\n")


def test_leaving_waits_for_the_runs_that_tasks_submit(left):
    visited = []

    def crawl(page):
        left.wait(SOON)
        visited.append(page)
        for link in (2 * page, 2 * page + 1) if page < 16 else ():
            cluster.submit(crawl, link)

    with af.Cluster(1, 2) as cluster:
        cluster.submit(crawl, 1)
    assert sorted(visited) == list(range(1, 32))


def test_a_loop_that_has_read_every_result_gives_up_nothing(left):
    saved = []

    def scrape(page):
        cluster.submit(lambda: left.wait(SOON) and saved.append(page))

    with af.Cluster(1, 1) as cluster:
        for _ in zip(range(2), cluster.map(scrape, range(2)).wait(), strict=False):
            pass
    assert sorted(saved) == [0, 1]


def test_leaving_waits_for_an_executor_and_the_callbacks_of_its_futures(left):
    futures = []
    with af.Cluster(1, 1) as cluster:
        pool = cluster.as_executor()
        first = pool.submit(left.wait, SOON)
        first.add_done_callback(lambda _: futures.extend(pool.submit(abs, -n) for n in range(50)))
    assert [each.result(0) for each in futures] == list(range(50))


def test_leaving_finishes_the_run_of_a_schedule_and_starts_no_other(left):
    with af.Cluster(1, 1) as cluster:
        schedule = cluster.schedule(lambda: left.wait(SOON), every=0.05)
        until(lambda: schedule.last)
    assert (schedule.last.result(), len(cluster.runs)) == (True, 1)


def test_leaving_does_not_wait_for_what_another_thread_submits_later(left):
    submitted = threading.Event()

    def monitor():
        left.wait(SOON)
        stuck(cluster)
        submitted.set()

    thread = threading.Thread(target=monitor)
    with af.Cluster(1, 1) as cluster:
        cluster.submit(lambda: submitted.wait(SOON))
        thread.start()
    thread.join()


def test_waiting_for_the_first_of_several_runs_does_not_give_up_the_others(left):
    with af.Cluster(1, 1) as cluster:
        slow, go = cluster.submit(lambda: left.wait(SOON)), threading.Event()
        quick = cluster.submit(lambda: go.wait(SOON))
        opener = threading.Thread(target=lambda: (until(lambda: slow._progress.waiters), go.set()))
        opener.start()
        concurrent.futures.wait([slow, quick], return_when="FIRST_COMPLETED")
        opener.join()
    assert slow.ok


def test_a_success_status_waits_and_any_other_exception_does_not(left):
    with pytest.raises(SystemExit), af.Cluster(1, 1) as cluster:  # noqa: PT012
        run = cluster.submit(lambda: left.wait(SOON))
        sys.exit(0)
    assert run.ok
    for error in (SystemExit(1), KeyboardInterrupt(), KeyError()):
        with pytest.raises(type(error)), af.Cluster(1, 0) as cluster:  # noqa: PT012
            stuck(cluster)
            raise error


def test_a_block_within_an_exception_handler_waits(left):
    try:
        raise KeyError
    except KeyError:
        with af.Cluster(1, 1) as cluster:
            run = cluster.submit(lambda: left.wait(SOON))
    assert run.ok


def time_out(wait):
    with pytest.raises(TimeoutError):
        wait()


async def first_of(run):
    async for _ in run:
        break


async def briefly(run):
    await asyncio.wait_for(run, 0.01)


def feed_a_run_that_times_out(cluster):
    time_out(lambda: cluster.submit(sum, cluster.map(abs, stuck(cluster))).result(timeout=0))


def cancel_a_task_that_has_submitted(cluster):
    inner = []
    outer = cluster.submit(lambda: inner.append(stuck(cluster)) or inner[0].wait())
    until(lambda: inner)
    outer.cancel()


GIVING_UP = {
    "cancel": lambda cluster: stuck(cluster).cancel(),
    "close": lambda cluster: (stuck(cluster), cluster.close()),
    "timeout": lambda cluster: time_out(lambda: stuck(cluster).result(timeout=0)),
    "timeout of await": lambda cluster: time_out(lambda: asyncio.run(briefly(stuck(cluster)))),
    "timeout of as_completed": lambda cluster: time_out(lambda: next(af.as_completed([stuck(cluster)], 0))),
    "timeout of futures": lambda cluster: concurrent.futures.wait([stuck(cluster)], 0),
    "tasks": lambda cluster: next(half_stuck(cluster).as_completed()),
    "async for": lambda cluster: asyncio.run(first_of(half_stuck(cluster))),
    "runs": lambda cluster: next(af.as_completed([stuck(cluster), cluster.submit(int)])),
    "futures": lambda cluster: next(concurrent.futures.as_completed([stuck(cluster), cluster.submit(int)])),
    "stream": lambda cluster: cluster.imap(abs, range(9), group="none"),
    "source": feed_a_run_that_times_out,
    "nested": cancel_a_task_that_has_submitted,
}


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize("give_up", GIVING_UP.values(), ids=GIVING_UP)
def test_nothing_waits_for_a_run_that_the_program_has_given_up(give_up):
    with af.Cluster(1, 1) as cluster:
        _held = give_up(cluster)
    assert cluster.closed


@pytest.mark.parametrize("iterate", [iter, af.as_completed])
def test_nothing_waits_for_a_map_after_a_break_even_if_its_iterator_is_kept(iterate):
    with af.Cluster(1, 1) as cluster:
        run = cluster.map(abs, range(3), rate_limit="1/h")
        results = iterate(run)
        next(results)
    assert run.counts["COMPLETED"] == 1


def test_a_source_is_finished_if_one_of_its_readers_is_still_wanted(left):
    with af.Cluster(1, 1) as cluster:
        source = cluster.submit(lambda: left.wait(SOON))
        cluster.submit(int, source).cancel()
        wanted = cluster.submit(str, source)
    assert wanted.result() == "True"


# --- Runs that cannot finish --------------------------------------------------------------------------------


def each(fault, nodes):
    return lambda cluster: [getattr(cluster, fault)(node) for node in list(getattr(cluster, nodes))[-2:]]


FAULTS = {
    "(is|are) down": each("kill", "masters"),
    "(is|are) paused": each("pause", "masters"),
    "partitioned|cut off": lambda cluster: cluster.partition(*([each] for each in cluster.masters)),
    "cannot reach the leader": lambda cluster: cluster.network.isolate(CLIENT),
    "drops 100% of all messages": lambda cluster: setattr(cluster.network, "loss", 1),
    "clock is stopped": lambda cluster: setattr(cluster, "speed", 0),
    "worker-. is (down|paused)|worker that responds|none is registered": each("kill", "workers"),
    "worker-. is paused|worker that responds|none is registered": each("pause", "workers"),
}


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize(("diagnosis", "fault"), FAULTS.items(), ids=range(len(FAULTS)))
def test_leaving_raises_the_diagnosis_of_a_run_that_cannot_finish(diagnosis, fault):
    with pytest.raises(af.TimedOut, match=diagnosis) as caught, af.Cluster(3, 2) as cluster:  # noqa: PT012
        cluster.map(abs, range(3), rate_limit="1/h")
        fault(cluster)
    assert "run-1 (map abs) cannot finish" in str(caught.value)
    assert cluster.closed


def in_batches(cluster):
    flow = af.Workflow()
    flow.map(list, [1, flow.add(int, group="none")], batch_size=2)
    cluster.submit(flow)


WITHOUT_WORKER = {
    "map": stuck,
    "workflow": half_stuck,
    "resource": lambda cluster: cluster.submit(int, resources={"gpu": 1}),
    "source": lambda cluster: cluster.submit(sum, stuck(cluster)),
    "nested": lambda cluster: cluster.submit(lambda: stuck(cluster).wait()),
    "batch": in_batches,
    "executor": lambda cluster: [cluster.as_executor(group="none").submit(int)],
    "drained": lambda cluster: (cluster.drain("worker-1"), cluster.submit(int)),
}


@pytest.mark.parametrize("submit", WITHOUT_WORKER.values(), ids=WITHOUT_WORKER)
def test_leaving_raises_if_no_worker_can_take_a_task(submit):
    with pytest.raises(af.TimedOut, match="cannot finish"), af.Cluster(1, 1) as cluster:
        submit(cluster)


def test_leaving_finishes_the_other_runs_before_it_raises(left):
    with pytest.raises(af.TimedOut, match=r"3 unfinished calls.*group 'none'"), af.Cluster(1, 1) as cluster:  # noqa: PT012
        stuck(cluster)
        paced = cluster.map(abs, range(3), rate_limit="5/s")
    assert paced.ok


@pytest.mark.parametrize("role", ["leader", "worker"])
def test_leaving_outlasts_a_fault_from_which_the_cluster_recovers(left, role):
    health = af.HealthCheckConfig(0.05, 0.2, 0.4)
    with af.Cluster(3, 2, health=health) as cluster:
        run = cluster.map(lambda _: left.wait(SOON), range(16))
        cluster.kill(cluster.leader if role == "leader" else "worker-1")
    assert run.ok


def test_leaving_waits_for_an_autoscaler(monkeypatch):
    monkeypatch.setattr(leaving, "STUCK_SECS", SOON)
    with af.Cluster(1, 0) as cluster:
        cluster.adapt(0, 1)
        run = cluster.submit(int)
    assert run.ok


# --- Scripts ------------------------------------------------------------------------------------------------

SCRIPT = """
import asyncio, atexit, sys, threading
import agentflow as af

def export(number):
    open(f"{number}.txt", "w").close()

async def export_later(number):
    await asyncio.to_thread(export, number)

log = open("log", "w")
log.write("not flushed")
atexit.register(print, "handler")
cluster = af.Cluster(1, 1)
"""


@contextlib.contextmanager
def start_script(folder, ending):
    command = [sys.executable, "-c", SCRIPT + ending]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=folder, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def run_script(folder, ending):
    with start_script(folder, ending) as process:
        output, errors = process.communicate(timeout=5 * SOON)
    assert (output, (folder / "log").read_text()) == ("handler\n", "not flushed")
    return process.returncode, errors


def test_the_end_of_a_script_finishes_calls_on_threads_and_processes(tmp_path):
    ending = """
cluster.map(export, range(3), rate_limit="10/s")
cluster.map(export, range(3, 6), executor="processes")
cluster.map(export_later, range(6, 9), rate_limit="10/s")
"""
    assert run_script(tmp_path, ending) == (0, "")
    assert len(list(tmp_path.glob("*.txt"))) == 9


@pytest.mark.parametrize(
    ("ending", "status", "said"),
    [
        ("cluster.map(int, ['/?key=' + 'tiger'[::-1]]).wait()", 120, "never read the error. To go on"),
        pytest.param(
            "run = cluster.map(int, ['one']).wait()", 0, "never read the error;", marks=pytest.mark.slow
        ),
        pytest.param(
            "cluster.as_executor(group='none').submit(int)", 120, "cannot finish", marks=pytest.mark.slow
        ),
        pytest.param(
            "cluster.submit(threading.Event().wait); 1 / 0", 1, "ZeroDivision", marks=pytest.mark.slow
        ),
    ],
)
def test_the_status_of_a_script_says_whether_its_work_was_done(tmp_path, ending, status, said):
    found, errors = run_script(tmp_path, ending)
    assert (found, errors.count(said)) == (status, 1), errors
    assert "regit" not in errors


@pytest.mark.slow
def test_an_interrupt_ends_the_wait_of_a_script(tmp_path, interruptible):
    ending = """
def hang():
    while not sys.modules.get("agentflow.cluster.leaving"):
        threading.Event().wait(0.01)
    export(0)
    threading.Event().wait()

cluster.submit(hang)
"""
    with start_script(tmp_path, ending) as process:
        until((tmp_path / "0.txt").exists, 5 * SOON)
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=5 * SOON)
    assert (process.returncode, "KeyboardInterrupt" in errors) == (120, True)


def test_the_open_files_of_a_script_are_complete_although_a_call_outlives_it(tmp_path):
    (tmp_path / "helpers.py").write_text("""
import threading
notes, began = open("notes", "w"), threading.Event()
def hang():
    began.set()
    threading.Event().wait()
""")
    ending = """
import gzip
from helpers import began, hang, notes
packed = gzip.open("packed.gz", "wt")
packed.write("rows"), notes.write("notes")
del notes
cluster.submit(lambda: hang())
began.wait()
1 / 0
"""
    status, errors = run_script(tmp_path, ending)
    assert (status, errors.splitlines()[-1]) == (1, "ZeroDivisionError: division by zero")
    assert gzip.decompress((tmp_path / "packed.gz").read_bytes()) == b"rows"
    assert (tmp_path / "notes").read_text() == "notes"
