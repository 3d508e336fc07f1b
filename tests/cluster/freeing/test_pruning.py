"""The runs that ended programs leave at a home: they can be read, and are deleted only on request."""

import contextlib
import gzip
import json
import os
import sys

import msgspec
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cli.prune import run_prune
from agentflow.cluster.freeing.pruning import Pruner
from agentflow.server import log_rotation

MB = 1_000_000


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with af.Cluster(masters=1, workers=1, home=tmp_path_factory.mktemp("home")) as cluster:
        yield cluster.home
        cluster.shutdown()


@pytest.fixture
def home(running):
    """A running home without runs or a limit."""
    running.change(lambda settings: msgspec.structs.replace(settings, keep_bytes=None))
    prune(running, keep_runs=0)
    return running


def prune(home, **limits):
    defaults = {"older_than": None, "keep_bytes": None, "keep_runs": None, "is_dry": False}
    assert run_prune(os.fspath(home), None, **defaults | limits) == 0


def night(home, call=(bytes, MB), key=None, **limits):
    with af.Cluster(home=home, **limits) as cluster:
        return cluster.submit(*call, idempotency_key=key).wait(SOON).id


def contents(home):
    """Return the ids of a home's runs, and the megabytes of its large files."""
    with af.Cluster(home=home) as cluster:
        return list(cluster.runs), sum(each.stat().st_size // MB for each in home.folder.glob("values/*"))


@pytest.mark.slow
@pytest.mark.parametrize("call", [(bytes, MB), (len, bytes(MB))], ids=["results", "arguments"])
def test_keep_bytes_holds_for_earlier_and_later_programs(home, call):
    runs = [night(home, call) for _ in range(3)]
    assert contents(home) == (runs, 3)
    runs += [night(home, call, keep_bytes=2_500_000), night(home, call)]
    assert contents(home) == (runs[-2:], 2)


def parse_at_second_try():
    return json.loads("1" if af.current_task().number > 1 else '"' + "x" * MB)


def test_the_exceptions_of_retried_attempts_count(home):
    with af.Cluster(home=home) as cluster:
        runs = [
            cluster.submit(parse_at_second_try, retries=1, retry_on=ValueError).wait(SOON).id
            for _ in range(3)
        ]
    assert contents(home) == (runs, 3)
    prune(home, keep_bytes="2.5MB")
    assert contents(home) == (runs[1:], 2)


def test_held_runs_and_those_of_open_programs_and_the_latest_stay(home):
    with af.Cluster(home=home) as notebook:
        theirs = notebook.submit(bytes, MB).wait(SOON)
        with af.Cluster(home=home, keep_bytes=0) as script:
            held = [script.submit(bytes, MB).wait(SOON) for _ in range(2)]
        assert [len(run.result()) for run in held] == [MB, MB]
        assert contents(home) == ([theirs.id, held[1].id], 2)


def test_a_run_stays_for_as_long_as_another_program_has_it_attached(home):
    first = night(home, (os.urandom, MB))
    with af.Cluster(home=home) as reader:
        attached = reader.attach(first)
        latest = night(home, keep_bytes=1_500_000)
        assert len(attached.result()) == MB
        assert contents(home) == ([first, latest], 2)
        del attached
        until(lambda: contents(home) == ([latest], 1))


@pytest.mark.slow
def test_an_open_program_does_not_free_its_run_while_another_has_it_attached(home):
    with af.Cluster(home=home, keep_bytes=0) as owner:

        def has_freed(run_id):
            owner.submit(int).wait(SOON)  # dropping it starts a sweep
            return owner._runs.retention.has_freed(run_id)

        with af.Cluster(home=home) as reader:
            runs = [owner.submit(os.urandom, MB).wait(SOON) for _ in range(2)]
            expected, (wanted, other) = runs[0].result(), [run.id for run in runs]
            attached = reader.attach(wanted)
            del runs
            until(lambda: has_freed(other))
            assert attached.result() == expected
        until(lambda: has_freed(wanted))


def test_an_idempotency_key_outlives_the_values_of_its_run(home):
    runs = [night(home, key=key, keep_bytes=1_500_000) for key in ("monday", "tuesday")]
    assert contents(home) == (runs, 1)
    assert night(home, key="monday") == runs[0]


def test_unfinished_runs_and_the_values_that_other_runs_took_stay(home):
    with af.Cluster(home=home) as cluster:
        source = cluster.submit(bytes, MB).wait(SOON)
        waiting = cluster.submit(len, source, group="absent")
    prune(home, keep_runs=0)
    assert contents(home) == ([source.id, waiting.id], 1)
    with af.Cluster(home=home) as cluster:
        cluster.attach(waiting.id).cancel()
    prune(home, keep_runs=1)
    assert contents(home) == ([waiting.id], 1)
    prune(home, keep_runs=0)
    assert contents(home) == ([], 0)


@pytest.mark.slow
def test_the_command_deletes_what_exceeds_any_limit(home, capsys):
    runs = [night(home) for _ in range(3)]
    prune(home, keep_runs=2, is_dry=True)
    assert f"{runs[0]} bytes\nwould delete 1 run; 2 within the limits" in capsys.readouterr().out
    prune(home, older_than="1d")
    assert contents(home) == (runs, 3)
    prune(home, older_than="1d", keep_bytes="2.5MB")
    assert contents(home) == (runs[1:], 2)
    prune(home, older_than="0s")
    assert contents(home) == ([], 0)


@pytest.mark.slow
def test_the_command_prunes_a_stopped_home_and_shrinks_its_disks_without_running_a_task(tmp_path):
    with af.Cluster(masters=3, workers=1, home=tmp_path) as cluster:
        home = cluster.home
        cluster.map(abs, range(20_000)).wait(SOON)
        cluster.submit(bytes, MB).wait(SOON)
        cluster.kill("worker-1")
        unfinished = cluster.submit(abs, -1).id
        cluster.shutdown()
    before = sum(each.stat().st_size for each in tmp_path.glob("disks/*"))
    prune(home, keep_runs=0)
    assert (home.living(), home.node("worker-1").life) == ([], 1)
    assert sum(each.stat().st_size for each in tmp_path.glob("disks/*")) < before / 10
    with af.Cluster(home=home) as cluster, contextlib.ExitStack() as stack:
        stack.callback(cluster.shutdown)
        assert contents(home) == ([unfinished], 0)
        assert cluster.attach(unfinished).result(timeout=SOON) == 1


@pytest.mark.slow
def test_a_program_that_opens_a_stopped_home_while_it_is_pruned_keeps_it_running(tmp_path, monkeypatch):
    af.Cluster(masters=1, workers=1, home=tmp_path).shutdown()
    opened = []
    monkeypatch.setattr(Pruner, "release", lambda *_: opened.append(af.Cluster(home=tmp_path)))
    prune(tmp_path, keep_runs=0)
    with contextlib.ExitStack() as stack:
        stack.callback(opened[0].shutdown)
        assert opened[0].submit(abs, -1).result(timeout=SOON) == 1


@pytest.mark.parametrize("limits", [{}, {"older_than": "30"}, {"keep_bytes": "lots"}])
def test_the_command_refuses_a_missing_or_unclear_limit(tmp_path, limits):
    with pytest.raises(af.InvalidConfig, match=r"--older-than|--keep-bytes"):
        prune(tmp_path, **limits)


def test_a_worker_compresses_its_large_log_and_goes_on_writing(home):
    size, log = log_rotation.LOG_BYTES, home.log_of("worker-1")
    night(home, (lambda: os.write(1, b"~" * size),))
    until(lambda: log.stat().st_size < size)
    night(home, (os.write, 1, b"later"))
    (rotated,) = home.rotated_logs()
    assert b"~" * size in gzip.decompress(rotated.read_bytes())
    assert b"later" in log.read_bytes()[:MB]
    prune(home, older_than="0s")
    assert not rotated.exists()


@pytest.mark.parametrize(("limits", "first"), [({}, 0), ({"keep_bytes": MB}, 8)])
def test_rotated_logs_are_deleted_only_at_a_home_with_keep_bytes(home, monkeypatch, limits, first):
    af.Cluster(home=home, **limits).close()
    monkeypatch.setattr(log_rotation, "LOG_BYTES", 1)
    with home.log_of("other").open("ab", buffering=0) as log:
        for number in range(11):
            log.write(b"%d" % number)
            log_rotation.rotate_log(home, "other", log.fileno())
    kept = [int(gzip.decompress(each.read_bytes())) for each in home.rotated_logs("other")]
    prune(home, older_than="0s")
    assert kept == list(range(first, 11))


def test_a_program_without_the_module_reads_the_results_of_maps_and_grown_runs(home, tmp_path):
    (tmp_path / "nightly.py").write_text(
        "import agentflow as af\n"
        "def double(x): return 2 * x\n"
        "def grow():\n"
        "    flow = af.Workflow(); flow.map(double, [4, 5]); return flow\n"
    )
    with pytest.MonkeyPatch.context() as patch, af.Cluster(home=home) as cluster:
        patch.syspath_prepend(tmp_path)
        import nightly

        late = af.Workflow("late")
        late.map(nightly.double, late.add(list, (1, 2)))
        runs = [cluster.map(nightly.double, range(count)) for count in (1, 12)]
        runs += [cluster.submit(late), cluster.submit(nightly.grow)]
        expected = {run.id: (run.result(timeout=SOON), len(run.wait(SOON).tasks)) for run in runs}
    del sys.modules["nightly"]
    with af.Cluster(home=home) as cluster:
        runs = cluster.runs.values()
        assert not any(run.flow.calls for run in runs)
        assert {run.id: (run.result(timeout=SOON), len(run.wait(SOON).tasks)) for run in runs} == expected
