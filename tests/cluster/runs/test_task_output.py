"""What tasks print reaches the code that waits for them, once."""

import asyncio
import contextlib
import io
import logging
import os
import sys
import threading

import pytest
from polling import SOON

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.cluster.runs.task_output import MAX_LINES, TaskOutput
from agentflow.core.nodes.messages import Printed, Progress


@pytest.fixture
def cluster():
    with contextlib.closing(af.Cluster(masters=1, workers=1)) as made:
        yield made


async def awaited(run):
    await run


async def iterated(run):
    return [task async for task in run]


def through_executor(cluster, function, items):
    with cluster.as_executor() as pool:
        list(pool.map(function, items))


WAITS = {
    "result": lambda cluster, *job: cluster.map(*job).wait().result(),
    "chunks": lambda cluster, *job: cluster.map(*job, chunksize=2).result(),
    "loop": lambda cluster, *job: list(cluster.map(*job)),
    "await": lambda cluster, *job: asyncio.run(awaited(cluster.map(*job))),
    "async for": lambda cluster, *job: asyncio.run(iterated(cluster.map(*job))),
    "imap": lambda cluster, *job: list(cluster.imap(*job)),
    "items": lambda cluster, *job: list(af.as_completed(cluster.map(*job))),
    "runs": lambda cluster, *job: list(af.as_completed([cluster.map(*job)])),
    "later run": lambda cluster, *job: cluster.submit(str, cluster.submit(len, cluster.map(*job))).result(),
    "nested": lambda cluster, *job: cluster.submit(lambda: cluster.map(*job).result()).result(),
    "executor": through_executor,
}


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize("way", WAITS)
def test_every_way_of_waiting_shows_the_output_once(cluster, capsys, way):
    WAITS[way](cluster, print, range(3))
    out, err = capsys.readouterr()
    assert (out, sorted(err.split())) == ("", ["0", "1", "2"])


@pytest.mark.parametrize("way", ["result", "await", "imap", "runs", "executor"])
def test_the_output_of_a_running_task_is_shown(cluster, way):
    is_shown = threading.Event()

    class Screen(io.StringIO):
        def write(self, text):
            is_shown.set()
            return super().write(text)

    def talk(_):
        print("begun")
        print(is_shown.wait(SOON))

    with contextlib.redirect_stderr(Screen()) as screen:
        WAITS[way](cluster, talk, [0])
    assert screen.getvalue() == "begun\nTrue\n"


@pytest.mark.parametrize("way", ["result", "imap"])
def test_a_long_output_ends_with_where_the_rest_is(cluster, capsys, way):
    WAITS[way](cluster, print, range(2 * MAX_LINES))
    (notice,) = capsys.readouterr().err.splitlines()[MAX_LINES:]
    assert "frames.attempts().stdout" in notice


def test_a_task_that_ends_earlier_is_shown_earlier(sim, capsys):
    output = TaskOutput(sim, backend_of(sim), "run-1")
    for row, (secs, attempt) in enumerate([(1, 4), (0.001, 2), (1, 3), (1, 1)]):
        sim.run_for(secs)
        printed = Printed(row, attempt, "worker-1", f"{attempt}\n", has_failed=False)
        output.add(Progress("run-1", 0, (), b"", (), {}, {}, 0, (), done=False, printed=(printed,)))
    output.show()
    assert capsys.readouterr().err.split() == ["2", "4", "3", "1"], "2 and 4 ended together"


def test_the_lines_to_paste_use_the_variable_of_the_cluster(capsys, monkeypatch):
    with af.Cluster(masters=1, max_workers=1, executor="processes") as pool:
        monkeypatch.setattr(sys.modules["__main__"], "pool", pool, raising=False)
        with pytest.raises(ZeroDivisionError) as caught:
            pool.submit(lambda: print("\n" * MAX_LINES) or 1 / 0).result()
    assert "it is in pool.runs['run-1']" in capsys.readouterr().err
    assert "variables: pool.runs['run-1'].rerun(" in caught.value.__notes__[0]


def test_the_last_lines_of_a_failed_task_are_shown_for_each_retry(cluster, capsys):
    def fail():
        print("noise\n" * 1000 + "last words")
        raise ValueError

    run = cluster.submit(fail).wait()
    first = capsys.readouterr().err
    assert first.endswith("noise\nlast words\n")
    run.retry().wait()
    assert capsys.readouterr().err == first


@pytest.mark.slow
def test_a_crash_keeps_its_output_and_handled_records_are_not_repeated(capsys, caplog):
    def log():
        logging.getLogger("mine").warning("short")
        logging.getLogger("mine").error("long", exc_info=ValueError("why"))
        print("  printed")

    with contextlib.closing(af.Cluster(masters=1, workers=1, executor="processes")) as cluster:
        cluster.submit(log).result()
        cluster.submit(lambda: print("last words") or os._exit(1)).wait()
    assert capsys.readouterr().err == "  printed\nlast words\n"
    assert caplog.messages[:2] == ["short", "long"]


def test_a_redirection_applies_only_to_its_task(cluster, capsys):
    together = threading.Barrier(2, timeout=SOON)

    def talk(number):
        with contextlib.redirect_stdout(io.StringIO()) as own, contextlib.redirect_stderr(sys.stdout):
            together.wait()
            print(number, flush=True)
            print(number, file=sys.stderr)
            together.wait()
        print("after")
        return own.getvalue()

    assert cluster.map(talk, [1, 2]).result() == ["1\n1\n", "2\n2\n"]
    assert capsys.readouterr() == ("", "after\nafter\n")
