"""The age of cached results: a run shows it, and `max_age` limits it."""

import math
import pickle
import time
import types
from datetime import timedelta

import pytest
from cached import Notebook, cached_tasks, reasons
from polling import SOON, until

import agentflow as af
from agentflow.cluster.runs.run import progress_of
from agentflow.execution.cache import key_maker, lookup, serving
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.notebook.pictures.runs.run import run_svg
from agentflow.observe.status import run_status


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_dynamic", [False, True])
def test_the_repr_and_the_picture_give_the_number_and_ages_of_cached_results(
    tmp_path, monkeypatch, is_dynamic
):
    def submit(items, hours_ago):
        clock = types.SimpleNamespace(time=lambda: time.time() - 3600 * hours_ago, monotonic=time.monotonic)
        monkeypatch.setattr(serving, "time", clock)
        flow = af.Workflow("sizes")
        flow.map(abs, flow.add(list, items) if is_dynamic else items)
        return cluster.submit(flow).wait(SOON)

    with Notebook(tmp_path).cluster() as cluster:
        assert "cache" not in repr(submit([1], 50))
        submit([2], 3.5)
        run, remark = submit([1, 2, 3], 0), "2 from the cache, up to 2 days old"
        until(lambda: repr(run).endswith(f" completed; {remark}>"))
        assert remark in run_svg(run_status(progress_of(run)))
        assert len(cached_tasks(run)) == 2
        assert "cache" not in repr(run.retry(failed_only=False).wait(SOON))
    assert "cache" not in repr(run)


SERVICE = """
    def fetch(number): called(f"fetch{number}"); return bytes(50_000 * number)
    def inner():
        flow = af.Workflow()
        flow.add(fetch, 3)
        return flow
    flow = af.Workflow("answers")
    flow.add(fetch, 1, id="single")
    flow.map(fetch, flow.add(list, [0, 2], id="items"), id="each")
    flow.add(inner)
"""
EVERY_CALL = ["fetch0", "fetch1", "fetch2", "fetch3"]


def set_clock(monkeypatch, hours):
    clock = types.SimpleNamespace(time=lambda: time.time() + 3600 * hours, monotonic=time.monotonic)
    monkeypatch.setattr(serving, "time", clock)
    monkeypatch.setattr(lookup, "time", clock)


def test_a_result_expires_however_often_it_is_read_and_is_then_replaced(tmp_path, monkeypatch):
    def calls_after(hours):
        set_clock(monkeypatch, hours)
        assert cluster.submit(flow).wait(SOON).ok
        return book.calls()

    book = Notebook(tmp_path)
    flow = book.restart(SERVICE)["flow"]
    with book.cluster(cache=af.Cache(book.cache, max_age=timedelta(hours=2))) as cluster:
        assert [calls_after(hours) for hours in (0, 1, 1.9)] == [EVERY_CALL, [], []]
        count, holder = len(cluster.cache.entries()), cluster.submit(flow).wait(SOON)
        set_clock(monkeypatch, 3)
        assert (holder.result("single"), book.calls()) == (bytes(50_000), [])
        assert reasons(cluster, flow)["single"].startswith("its result is 3 h")
        assert [calls_after(hours) for hours in (3, 4.9, 5.1)] == [EVERY_CALL, [], EVERY_CALL]
        assert len(cluster.cache.entries()) == count
    with book.cluster() as cluster:
        assert calls_after(1000) == []


@pytest.mark.parametrize("kind", ["threads", pytest.param("home", marks=pytest.mark.slow)])
def test_workers_apply_max_age_and_explain_says_so(tmp_path, monkeypatch, kind):
    book = Notebook(tmp_path)
    flow = book.restart(SERVICE)["flow"]
    set_clock(monkeypatch, -3)
    with book.cluster() as cluster:
        cluster.submit(flow).wait(SOON)
    monkeypatch.undo()
    book.calls()
    settings = {"home": tmp_path / "home"} if kind == "home" else {}
    with book.cluster(cache=af.Cache(book.cache, max_age=3600), **settings) as cluster:
        try:
            run = cluster.submit(flow).wait(SOON)
            assert book.calls() == EVERY_CALL
            for task in ("single", "each[1]"):
                until(lambda task=task: "old, and max_age is 1 h" in str(run.explain(task)))
            assert "single" in cached_tasks(cluster.submit(flow))
            assert book.calls() == []
        finally:
            cluster.shutdown()


def test_the_reason_survives_a_worker_reading_the_keys_of_its_run_again(tmp_path, monkeypatch):
    with Notebook(tmp_path).cluster(cache=af.Cache(tmp_path, max_age=60)) as cluster:
        flow = af.Workflow()
        flow.add(abs, -1)
        cluster.submit(flow).wait(SOON)
    set_clock(monkeypatch, 1)
    first = key_maker.KeyMaker(str(cluster.cache.folder), None, 60).of_flow(flow, CallerSettings.capture())
    key = first.calls["abs"].digest
    assert lookup.find(first, key) is None
    assert "max_age is 1 min" in lookup.pop_stale_reason(pickle.loads(pickle.dumps(first)), key)


def test_max_age_is_validated_and_is_a_part_of_the_cache(tmp_path):
    for age in (0, -1, "1 h", True, math.nan, timedelta(0)):
        with pytest.raises(af.InvalidConfig, match="max_age must be"):
            af.Cache(tmp_path / "cache", max_age=age)
    assert not (tmp_path / "cache").exists()
    cache = af.Cache(tmp_path / "cache", max_age=timedelta(minutes=1))
    assert pickle.loads(pickle.dumps(cache)) == cache == af.Cache(cache.folder, max_age=60)
    assert cache != af.Cache(cache.folder)
    assert (cache.max_age, eval(repr(cache), {"Cache": af.Cache})) == (60, cache)
