"""A service that refuses calls: its `Retry-After` is obeyed, and the progress line and `explain` name the refusals."""

import asyncio
import functools
import time
from urllib.error import HTTPError

import pytest

import agentflow as af
from agentflow.observe.waiting import progress_text, watcher
from agentflow.observe.waiting.terminal_line import line


def too_many(secs):
    return HTTPError("https://example.org", 429, "Too Many Requests", {"Retry-After": str(secs)}, None)


def refused_once(row, secs=60):
    if row == 0 and af.current_task().number == 1:
        raise too_many(secs)
    return row


def test_a_pause_holds_later_runs_and_outlasts_its_leader(sim):
    first = sim.submit(refused_once, 0, retries=1)
    sim.run_for(5)
    later = sim.map(refused_once, [1, 2], retries=1)
    sim.kill(sim.leader)
    assert sim.submit(abs, -1, retries=1).result() == 1
    sim.run_for(45)
    assert not any(sim.plane().runs[later.id].tries)
    assert (first.result(), later.result()) == (0, [1, 2])
    assert "for the Retry-After of refused_once" in later.explain()


def test_another_lambda_and_a_call_without_retries_are_not_held(sim):
    sim.submit(lambda: refused_once(0), retries=1)
    sim.submit(refused_once, 0, retries=1)
    sim.run_for(5)
    assert (sim.submit(lambda: abs(-1), retries=1).result(), sim.submit(refused_once, 2).result()) == (1, 2)
    assert sim.now < 30


@pytest.mark.parametrize(
    ("status", "secs", "pauses"), [(429, 600, True), (503, 120, True), (503, 600, False)]
)
def test_only_the_long_maintenance_of_a_site_holds_no_call(sim, status, secs, pauses):
    def fetch(row):
        if row == 0 and af.current_task().number == 1:
            raise HTTPError("https://example.org", status, "Later", {"Retry-After": str(secs)}, None)
        return row

    assert sim.map(fetch, range(3), retries=1, max_running=1).result(timeout=1000) == [0, 1, 2]
    assert (sim.now > secs) == pauses


def test_not_yet_postpones_only_its_own_task(sim):
    def ask(row):
        try:
            return refused_once(row)
        except HTTPError as error:
            raise af.NotYet(wait_secs=error.headers["Retry-After"]) from error

    run = sim.map(ask, range(3), retries=1, max_running=1)
    sim.run_for(30)
    assert sim.plane().runs[run.id].left == 1
    assert run.result() == [0, 1, 2]


def test_a_backoff_that_ends_during_the_pause_is_not_promised(sim):
    run = sim.submit(refused_once, 0, retries=1, backoff=20)
    sim.run_for(5)
    assert run.explain("refused_once").endswith("because of Retry-After.")


def stamp(row, refused=300):
    if row == refused and af.current_task().number == 1:
        raise too_many(0.5)
    return time.time()


async def stamp_async(row):
    await asyncio.sleep(0)
    return stamp(row)


@pytest.mark.parametrize(
    ("executor", "fn"),
    [
        ("threads", stamp),
        pytest.param("threads", stamp_async, marks=pytest.mark.slow),
        pytest.param("processes", stamp, marks=pytest.mark.slow),
    ],
)
def test_a_batch_makes_no_further_call_after_a_refusal(executor, fn):
    with af.Cluster(workers=1, max_tasks=1, executor=executor) as cluster:
        times = cluster.map(fn, range(400), retries=1).result()
    assert min(times[300:]) - times[299] > 0.45


def test_the_progress_line_names_the_failures_and_the_pause(sim, monkeypatch):
    class Line(list):
        show = list.append

    shown = Line([None])
    monkeypatch.setattr(watcher, "FIRST_LOOK_SECS", 0.0)
    monkeypatch.setattr(watcher, "line_for", lambda run: shown)
    run = sim.map(functools.partial(refused_once, secs=24), range(3), retries=1, max_running=1)
    sim.run_for(2)
    run.wait()
    expected = "0 of 3 tasks, 1 attempt failed, waiting 25 s for Retry-After. HTTPError: HTTP Error 429: Too Many Requests"
    assert progress_text(shown[1]) == expected
    assert "for Retry-After" in line(shown[1], 79)


def wrong_key(row):
    raise PermissionError("401: the key is not valid")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("retries", [0, 2])
@pytest.mark.parametrize("limit", [{}, {"max_running": 2}, {"rate_limit": "4/s"}])
def test_a_run_that_is_refused_is_not_advised_to_make_more_calls(sim, limit, retries):
    run = sim.map(wrong_key, range(40), retries=retries, duration=1, **limit)
    sim.run_for(1.5)
    during = [run.explain(), run.explain("wrong_key[39]")]
    for said in (*during, run.wait().explain()):
        assert not any(advice in said for advice in ("higher", "max_tasks", "add_worker")), said
    for said in during if retries else ():
        assert "PermissionError: 401" in said.partition("wait")[0], said
