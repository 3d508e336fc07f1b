"""Explanations, tables and advice are true for a map with `batch_size=`, whose rows share calls."""

import threading

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.cluster.runs.run import progress_of
from agentflow.observe.explaining.failed_attempts import failed_attempts
from agentflow.observe.status.output import latest_attempt
from agentflow.observe.waiting import Watcher, progress_text
from agentflow.observe.waits import stretches_of


@pytest.fixture
def sim():
    return af.Simulation(masters=1, workers=1, max_tasks=4, seed=1).run_for(10)


def tables_of(cluster, run):
    return backend_of(cluster).plane().runs[run.id]


def same(items):
    return items


def picky(items):
    if 5 in items:
        raise ValueError("five")
    return items


def broken(items):
    raise ValueError("no key")


def test_a_carried_row_runs_with_the_stack_and_the_output_of_its_call():
    go_on = threading.Event()

    def embed(items):
        print("embedding")
        go_on.wait(SOON)
        return items

    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.map(embed, range(8), batch_size=4, max_running=1)
        try:
            until(
                lambda: getattr(latest_attempt(backend_of(cluster), run.id, 2), "stdout", "") == "embedding\n"
            )
            said = run.explain("embed[2]")
        finally:
            go_on.set()
    assert said.startswith("'embed[2]' is running on worker-1")
    assert "in a call with 4 items" in said
    assert "go_on.wait(SOON)" in said.stack[-1]


def test_all_rows_of_a_call_are_shown_as_running_in_one_slot(sim):
    run = sim.map(same, range(12), batch_size=4, max_running=2, duration=10)
    sim.run_for(5)
    assert list(run.frames.tasks().state) == ["RUNNING"] * 8 + ["READY"] * 4
    assert list(run.frames.attempts().state) == ["RUNNING"] * 8
    assert sim.diagnose().cause == "max_running"
    assert stretches_of(backend_of(sim), tables_of(sim, run))[-1].running == 2


def test_rows_do_not_wait_for_a_slot_during_their_own_call(sim):
    run = sim.map(same, range(16), batch_size=8, duration=10).wait()
    history = stretches_of(backend_of(sim), tables_of(sim, run))
    assert sum(each.waiting * each.secs for each in history) < 2
    assert "2 calls of same (10 s on average)" in run.explain()
    assert run.explain("same[3]").endswith("in 10.000 s, in a call with 8 items.")


def test_more_slots_are_advised_only_for_as_many_calls_as_there_are(sim):
    run = sim.map(same, range(64), batch_size=8, duration=10).wait()
    assert "would run 8 at once" in run.explain()


def test_the_queue_of_a_rate_limit_is_timed_by_its_calls(sim):
    run = sim.map(same, range(40), batch_size=10, rate_limit="1/min", duration=1)
    sim.run_for(5)
    said = run.explain("same[39]")
    assert "30 tasks are queued for it, in 3 calls" in said
    assert "the last at least 120 s after that" in said


def test_a_resource_has_one_holder_for_each_call(sim):
    sim.add_worker(resources={"gpu": 1})
    run = sim.map(same, range(8), batch_size=4, resources={"gpu": 1}, duration=60)
    sim.run_for(30)
    assert run.explain("same[7]").holders == ("same[0]",)


def test_one_bad_row_does_not_make_a_run_refused_but_a_broken_function_does(sim):
    halved = tables_of(sim, sim.map(picky, range(32), batch_size=16).wait())
    assert failed_attempts(halved) == (5, "ValueError: five", False, "call", False)
    run = sim.map(broken, range(64), batch_size=16, duration=10)
    sim.run_for(15)
    assert failed_attempts(tables_of(sim, run)).is_refused


def test_one_failed_call_among_many_does_not_make_a_run_refused(sim):
    run = sim.map(picky, range(64), batch_size=16, retries=1, backoff=af.Backoff(base_secs=100))
    sim.run_for(20)
    assert not failed_attempts(tables_of(sim, run)).is_refused


def test_halving_is_counted_in_calls(sim):
    run = sim.map(picky, range(16), batch_size=16, duration=10).wait()
    assert "4 failed calls that were repeated or halved cost" in run.explain()
    assert "Halving did not reach" not in run.explain()


def test_a_run_says_how_many_rows_halving_has_not_reached(sim):
    run = sim.map(broken, range(256), batch_size=64).wait()
    alone = sum(not row.batch for row in tables_of(sim, run).history)
    assert f"Halving did not reach {256 - alone} failed rows" in run.explain()


def test_the_progress_line_counts_failed_calls_and_names_the_halving(sim):
    run = sim.map(picky, range(16), batch_size=16, duration=10)
    sim.run_for(25)
    line = progress_text(Watcher(progress_of(run), run)._status(over=False))
    assert "2 calls failed, halving batches" in line
    assert "after its batch failed and was halved" in run.explain("picky[5]")
    run.wait()
    assert not failed_attempts(tables_of(sim, run)).is_halving


def test_the_calls_of_a_halved_row_add_up(sim):
    run = sim.map(picky, range(8), batch_size=8, retries=2).wait()
    assert run.explain("picky[5]").startswith(
        "'picky[5]' failed after 8 calls (3 with its batch of 8 items, 2 with halves of that batch, 3 alone): ValueError"
    )
    assert "in a call with 4 items, after its batch failed and was halved" in run.explain("picky[0]")
    assert run.retry().wait().explain("picky[5]").startswith("'picky[5]' failed after 3 calls alone:")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("fn", "why"),
    [
        (broken, "Halving stops when 32 halves have failed since the last successful call"),
        (lambda items: None, "A batch is not halved after such an error"),
        (lambda items: [0], "no other row had succeeded"),
        (
            lambda items: items if 0 in items else [0] * 32,
            "a half would pass if the function always returns that many",
        ),
        (lambda items: items if 0 in items else [], "Halving stops when 32 halves have failed"),
    ],
)
def test_a_row_that_failed_with_others_says_why_it_is_not_alone(sim, fn, why):
    run = sim.map(fn, range(256), batch_size=64, id="row").wait()
    assert why in run.explain("row[100]")


def test_an_error_says_when_its_item_may_not_be_the_cause(sim):
    def notes(fn):
        with pytest.raises(af.TaskFailed) as raised:
            sim.map(fn, range(8), batch_size=8).result()
        return "".join(getattr(raised.value, "__notes__", ()))

    assert "this one may not be the cause" in notes(lambda items: [0])
    assert "this one may not be the cause" not in notes(picky)


@pytest.mark.slow
def test_short_calls_are_not_advised_to_use_chunks():
    with af.Cluster(masters=1) as cluster:
        assert "chunksize" not in cluster.map(same, range(10_000), batch_size=20).wait().explain()


def test_a_replay_takes_as_long_for_a_batch_as_its_call_did():
    with af.Cluster(masters=1, workers=1, max_tasks=4) as cluster:
        run = cluster.map(lambda items: threading.Event().wait(0.1) or items, range(4), batch_size=4).wait(
            SOON
        )
        attempts = af.Simulation.replay(cluster).runs[run.id].wait().frames.attempts()
    assert attempts.finished_s.max() - attempts.started_s.min() >= 0.1
