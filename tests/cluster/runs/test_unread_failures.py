"""A failure that the program has not read is raised, shown or logged."""

import concurrent.futures
import subprocess
import sys
import threading

import pytest
from polling import SOON, until

import agentflow as af


def failed(cluster, **options):
    return cluster.map(int, ["1", "two", "three"], **options).wait(SOON)


def poll(cluster):
    run = cluster.map(int, ["two"])
    until(lambda: run.done)


def in_a_cycle(cluster):
    cycle = [failed(cluster)]
    cycle.append(cycle)


def after_a_timeout(cluster):
    go = threading.Event()
    run = cluster.submit(lambda: go.wait(SOON) and int("two"))
    with pytest.raises(TimeoutError):
        run.wait(0)
    go.set()
    run.wait()


IGNORING = {
    "wait": lambda cluster: failed(cluster).id,
    "no wait": lambda cluster: cluster.map(int, ["two"]).id,
    "chunks": lambda cluster: failed(cluster, chunksize=2).id,
    "input": lambda cluster: cluster.submit(sum, failed(cluster)).id,
    "loop": lambda cluster: len(list(cluster.map(int, ["two"]).as_completed())),
    "runs": lambda cluster: len(list(af.as_completed([cluster.submit(int, "two")]))),
    "futures": lambda cluster: len(concurrent.futures.wait([cluster.submit(int, "two")])),
    "polling": poll,
    "cycle": in_a_cycle,
    "timeout": after_a_timeout,
}


@pytest.mark.parametrize("ignore", IGNORING.values(), ids=IGNORING)
def test_leaving_raises_a_failure_that_nothing_can_read_any_more(ignore, caplog):
    with (
        pytest.raises(af.TaskFailed, match=r"(?s)'t(wo|hree)'.*never read the error"),
        af.Cluster(1, 1) as cluster,
    ):
        ignore(cluster)
    assert cluster.closed
    assert not caplog.messages


def test_that_error_has_the_class_and_the_traceback_of_the_functions_own():
    def parse(text):
        return int(text)

    with pytest.raises(ValueError, match="2 tasks of run-1") as caught, af.Cluster(1, 1) as cluster:
        cluster.map(parse, ["1", "two", "three"])
    assert (caught.value.task, caught.traceback[-1].name) == ("parse[1]", "parse")


def test_a_failure_is_raised_although_its_run_was_forgotten():
    with pytest.raises(af.TaskFailed, match=r"run-1.*'two'"), af.Cluster(1, 1, keep_runs=1) as cluster:  # noqa: PT012
        failed(cluster)
        until(lambda: cluster.submit(int).wait() and "run-1" not in cluster._runs.registry)


def test_a_run_in_a_variable_can_be_read_after_the_block(caplog):
    with af.Cluster(1, 1) as cluster:
        read, unread = failed(cluster), failed(cluster)
    assert isinstance(read.exception(), ValueError)
    assert not caplog.messages
    del read, unread
    (said,) = caplog.messages
    assert "2 tasks of run-2 (map int) failed" in said


def test_leaving_raises_no_failure_that_was_asked_for_or_given_up():
    with af.Cluster(1, 1) as cluster:
        failed(cluster, return_exceptions=True)
        assert next(iter(failed(cluster))) == 1
    assert cluster.closed


@pytest.mark.slow
def test_a_home_raises_only_the_failures_of_runs_that_the_program_has_waited_for(at_home):
    with af.Cluster(home=at_home.home.folder) as cluster:
        unfinished = cluster.submit(int, group="none").id
        at_home.attach(cluster.submit(int, "two").id).wait(SOON)
    assert at_home.attach(unfinished).cancel() == 1
    with pytest.raises(af.TaskFailed, match="never read"), af.Cluster(home=at_home.home.folder) as cluster:
        failed(cluster)


SHELL = """
import sys, threading
from IPython.core.interactiveshell import InteractiveShell
import agentflow as af
sys.stderr = sys.stdout
shell = InteractiveShell.instance(colors="nocolor", user_ns={"af": af, "go": threading.Event()})
for cell in sys.argv[1:]:
    shell.run_cell(cell, store_history=True)
    print("=" * 9)
"""

CELLS = {
    "cluster = af.Cluster(1, 1)": "",
    "cluster.map(int, ['one']).wait(); x = 1": "TaskFailed: 'int[0]' of run-1",
    "run = cluster.map(int, ['two']).wait()": "",
    "run = cluster.map(int, ['2']).wait()": "",
    "cluster.submit(lambda: go.wait() and int('late')); x = 1": "",
    "go.set()\n"
    "while not cluster._runs.progress_by_id('run-4').done: pass\n"
    "x = cluster.submit(int).wait()": "1 task of run-4",
    "with af.Cluster(1, 1) as other: run = other.submit(int, 'held')": "'held'",
}


def test_a_cell_shows_the_unread_failures_of_its_own_runs_when_it_ends():
    command = [sys.executable, "-c", SHELL, *CELLS]
    done = subprocess.run(command, capture_output=True, text=True, timeout=5 * SOON, check=True)
    for (cell, said), shown in zip(CELLS.items(), done.stdout.split("=" * 9), strict=False):
        assert said in shown if said else not shown.strip(), (cell, shown)
