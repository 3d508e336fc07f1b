"""Calls with `cache=False` are not observed, and nothing takes that for proof that they use no files."""

import calendar
import functools
import importlib
import sys
from pathlib import Path

import pandas as pd
import pytest
from fresh_process import fresh_process, in_fresh_process
from polling import SOON

import agentflow as af
from agentflow.execution.cache.run_facts import findings_of
from agentflow.execution.cache.unchanged import ComputedAgain


def read(path):
    return Path(path).read_text()


@pytest.fixture
def path(tmp_path):
    (path := tmp_path / "input.txt").write_text("old")
    return str(path)


def observed_tasks(cluster, run):
    objects = cluster._backend.calls.objects
    return sorted(task for task, made in run.wait(SOON).values_made().items() if findings_of(objects, made))


def computed(run):
    return sorted(run.wait(SOON).frames.attempts()["task"])


# --- No hooks ---------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def process():
    """Other tests keep hooks in place in this process."""
    with fresh_process(int) as pool:
        yield pool


def is_hooked(*_):
    return type(open) is not type(len)


@pytest.mark.slow
@pytest.mark.smoke
@in_fresh_process
def test_no_way_to_submit_hooks_files():
    mixed, dynamic = af.Workflow(), af.Workflow()
    mixed.add(is_hooked, mixed.add(abs, -1), cache=False)
    dynamic.map(is_hooked, dynamic.add(range, 1), cache=False)
    for cluster in (af.Simulation(workers=1), af.Cluster(masters=1, workers=1)):
        assert cluster.map(is_hooked, [1], cache=False).result() == [False]
        assert cluster.map(is_hooked, [1, 2], chunksize=2, cache=False).result() == [False, False]
        assert cluster.map(is_hooked, cluster.map(abs, [1]), cache=False).result() == [False]
        assert list(cluster.apply(is_hooked, pd.DataFrame({"x": [1]}), cache=False).result()) == [False]
        assert cluster.submit(mixed).result() is False
        assert cluster.submit(dynamic).result() == [False]
        assert cluster.submit(is_hooked, cache=False).result() is False
    with cluster:
        assert cluster.submit(is_hooked, cache=False, executor="processes").result(timeout=SOON) is False
        assert cluster.submit(is_hooked).result(timeout=SOON) is True


@pytest.mark.slow
@in_fresh_process
def test_a_simulation_hooks_files_only_for_the_observed_tasks_of_a_workflow():
    flow = af.Workflow()
    flow.add(is_hooked, id="first", cache=False)
    flow.add(is_hooked, id="second", after="first")
    run = af.Simulation(workers=1).submit(flow, keep=True)
    assert (run.result("first"), run.result("second")) == (False, True)


def two_readers(path):
    flow = af.Workflow()
    flow.add(read, path, id="observed")
    flow.add(read, path, id="unobserved", cache=False)
    return flow


def test_only_the_other_tasks_of_a_workflow_are_observed(everywhere, path):
    assert observed_tasks(everywhere, everywhere.submit(two_readers(path))) == ["observed"]


def test_only_the_other_tasks_of_a_returned_workflow_are_observed(everywhere, path):
    run = everywhere.submit(two_readers, path, keep=True)
    assert observed_tasks(everywhere, run) == ["two_readers/observed"]


def test_a_cache_observes_only_the_other_tasks(tmp_path, path):
    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache") as cluster:
        assert observed_tasks(cluster, cluster.submit(two_readers(path))) == ["observed"]


# --- Reuse ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_dynamic", [False, True])
def test_a_result_is_not_reused_after_the_option_is_removed(sim, path, is_dynamic):
    def flow(**options):
        made = af.Workflow()
        made.add(read, path, id="other")  # so that the run has a record of files
        made.map(read, made.add(list, [path]) if is_dynamic else [path], id="texts", **options)
        return made

    first = sim.submit(flow(cache=False), keep=True).wait()
    Path(path).write_text("newer")
    with pytest.warns(ComputedAgain, match="it had cache=False in the earlier run"):
        second = sim.submit(flow(), reuse=first, keep=True).wait()
    assert second.result("texts[0]") == "newer"


@pytest.mark.filterwarnings("error")
def test_calls_that_only_compute_are_reused_after_the_option_is_removed(sim):
    first = sim.map(lambda n: n * n, [1, 2], cache=False).wait()
    second = sim.map(lambda n: n * n, [1, 2, 3], reuse=first).wait()
    assert len(second.frames.attempts()) == 1


@pytest.mark.filterwarnings("error")
def test_a_map_that_keeps_the_option_runs_again_without_a_warning(sim, path):
    flow = af.Workflow()
    flow.map(read, flow.add(list, [path]), cache=False)
    first = sim.submit(flow, keep=True).wait()
    Path(path).write_text("newer")
    assert sim.submit(flow, reuse=first).result() == ["newer"]


class Document:
    def __init__(self, name):
        self.name = name

    def __len__(self):
        return len(read(self.name))


def test_a_call_that_only_computes_is_observed_if_an_unobserved_task_gives_it_a_reader(sim, path):
    flow = af.Workflow()
    flow.map(len, flow.add(lambda: [Document(path)], cache=False))
    assert observed_tasks(sim, sim.submit(flow, keep=True)) == ["len[0]"]


def test_a_cached_task_sees_the_file_that_an_unobserved_task_has_written(tmp_path, path):
    def export(text):
        Path(path).write_text(text)
        return path

    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache") as cluster:
        for text in ("first", "second"):
            flow = af.Workflow()
            flow.add(read, flow.add(export, text, cache=False))
            assert cluster.submit(flow).result(timeout=SOON) == text


# --- Calls that load something for others -----------------------------------------------------------------------


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("memoize", [functools.cache, af.once_per_process])
def test_what_such_a_call_has_loaded_keeps_later_calls_reusable_until_the_file_changes(sim, path, memoize):
    @memoize
    def model():
        return read(path)

    def predict():
        return model().upper()

    sim.submit(predict, cache=False).wait()
    first = sim.submit(predict).wait()
    assert computed(sim.submit(predict, reuse=first)) == []
    Path(path).write_text("newer")
    (model.cache_clear if memoize is functools.cache else model.release)()
    assert sim.submit(predict, reuse=first).result() == "NEWER"


@pytest.mark.filterwarnings("error")
def test_a_loader_is_found_behind_a_variable_that_is_too_large_to_hash(sim, path):
    header = b"#" * 1_000_000

    @af.once_per_process
    def model():
        return read(path)

    def export():
        Path(f"{path}.out").write_bytes(header + model().encode())

    def predict():
        return model().upper()

    sim.submit(export, cache=False).wait()
    first = sim.submit(predict).wait()
    assert computed(sim.submit(predict, reuse=first)) == []


LOOKUP = """
_texts = {}

def text(name):
    if name not in _texts:
        with open(f"{name}.txt") as file:
            _texts[name] = file.read()
    return _texts[name]

def next_name(name):
    text(name)
    return {"other": "input"}.get(name, name)
"""


def test_a_cache_knows_the_file_with_which_such_a_call_has_filled_the_dict_of_a_module(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    Path("text_lookup.py").write_text(LOOKUP)
    Path("other.txt").write_text("other")
    for contents in ("old", "newer"):
        Path("input.txt").write_text(contents)
        lookup, flow = importlib.import_module("text_lookup"), af.Workflow()
        name = flow.add(lookup.next_name, flow.add(lookup.next_name, "other"), cache=False)
        flow.add(lookup.text, name)
        try:
            with af.Cluster(masters=1, workers=1, cache="cache") as cluster:
                assert cluster.submit(flow).result(timeout=SOON) == contents
        finally:
            del sys.modules["text_lookup"]  # as after a restart


# --- Checks -----------------------------------------------------------------------------------------------------


def plan(path):
    flow = af.Workflow()
    flow.add(read, path)
    return flow


def dynamic_map(path):
    flow = af.Workflow()
    flow.map(read, flow.add(list, [path]), cache=False)
    return flow


@pytest.mark.parametrize(
    "submit",
    [
        lambda cluster, path: cluster.map(read, [path], cache=False),
        lambda cluster, path: cluster.map(read, [path], cache=False, chunksize=2),
        lambda cluster, path: cluster.submit(dynamic_map(path), keep=True),
        lambda cluster, path: cluster.submit(plan, path, cache=False),
    ],
    ids=["map", "chunks", "dynamic map", "returned workflow"],
)
def test_a_check_cannot_tell_whether_a_file_has_changed(everywhere, path, submit):
    run = submit(everywhere, path).wait(SOON)
    assert run.check()
    Path(path).write_text("newer")
    verdict = run.check()
    assert verdict.outcome == "unknown", verdict.explanation
    assert "not recorded because of cache=False" in " ".join(verdict.explanation.split())


def test_a_check_still_finds_a_violation_in_code_that_only_computes(sim):
    run = sim.submit(lambda: calendar.monthcalendar(2000, 3)[0], cache=False).wait()
    calendar.setfirstweekday(calendar.SUNDAY)
    try:
        assert run.check().outcome == "violated"
    finally:
        calendar.setfirstweekday(calendar.MONDAY)
