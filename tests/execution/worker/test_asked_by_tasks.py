"""What a task may ask for instead of returning a value: to be called later, or to be skipped."""

import pickle

import pytest
from polling import SOON

import agentflow as af
from agentflow.cluster.runs.run import progress_of
from agentflow.git.service import outcome_of
from agentflow.observe.status.runs import run_status


def early(calls):
    """A task that is too early until its `calls`-th call."""
    number = af.current_task().number
    if number < calls:
        raise af.NotYet(f"only call {number}", wait_secs=0.01)
    return number


def idle(*_):
    raise af.TaskSkipped("no new rows")


def given(*values):
    return [value for value in values if not isinstance(value, af.Missing)]


@pytest.mark.ci_cases(2)
def test_a_task_that_is_too_early_is_called_again_and_fails_nobody(everywhere):
    run = everywhere.submit(early, 3)
    assert run.result(timeout=SOON) == 3
    rows = run.frames.attempts()
    assert list(rows.state) == ["POSTPONED", "POSTPONED", "COMPLETED"]
    assert list(rows.error[:2]) == ["NotYet: only call 1", "NotYet: only call 2"]


@pytest.mark.slow
def test_the_pause_is_as_long_as_the_task_says(sim):
    def arrived(since):
        if sim.now < since + 30:
            raise af.NotYet(wait_secs=10)
        return sim.now

    began = sim.now
    run = sim.submit(arrived, began)
    assert 30 <= run.result() - began < 40
    assert len(run.frames.attempts()) == 4


@pytest.mark.ci_cases(1)
def test_a_task_with_nothing_to_do_is_skipped_with_those_that_need_its_result(everywhere):
    flow = af.Workflow("branches")
    left, right = flow.add(idle, id="left"), flow.add(int, 5, id="right")
    flow.add(abs, left, id="after")
    flow.add(given, left, right, id="join", when="none_failed")
    flow.add(given, left, id="none", when="none_failed_min_one_success")
    run = everywhere.submit(flow).wait(SOON)
    assert run.results(errors="skip") == {"right": 5, "join": [5]}
    assert run.counts["SKIPPED"] == 3
    assert run.ok
    assert run.frames.errors().empty
    assert "task failed" not in run.plot.view().svg()
    with pytest.raises(af.TaskSkipped, match=r"'left' of run-.* was skipped: no new rows") as told:
        run.result("left")
    assert told.value.task == "left"
    with pytest.raises(af.TaskSkipped, match="and nothing failed"):
        run.result("after")


def test_a_task_that_skips_itself_is_not_among_the_failures(sim):
    flow = af.Workflow("one of two failed")
    flow.add(idle)
    flow.add(int, "x")
    run = sim.submit(flow).wait()
    assert list(run.frames.errors().exception) == ["ValueError"]
    assert [task for task, *_ in run_status(progress_of(run)).errors] == ["int"]
    assert outcome_of(sim.plane().runs[run.id])[1].startswith("1 of 2 tasks failed: int: ValueError")


def test_reading_a_skipped_result_inside_a_task_fails_that_task(sim):
    first = sim.submit(idle).wait()
    second = sim.submit(lambda: first.result()).wait()
    assert second.counts["FAILED"] == 1


@pytest.mark.parametrize("wait_secs", [-1, float("nan"), "-1", "soon"])
def test_a_pause_that_is_none_is_refused(wait_secs):
    with pytest.raises(af.InvalidConfig, match="wait_secs must be seconds"):
        af.NotYet("too early", wait_secs=wait_secs)


def test_what_a_task_asks_for_survives_the_way_to_another_process():
    error = pickle.loads(pickle.dumps(af.NotYet("too early", wait_secs=7)))
    assert (str(error), error.wait_secs) == ("too early", 7.0)


def test_the_picture_of_a_run_shows_a_call_that_was_too_early_as_no_failure(sim):
    picture = sim.submit(early, 2).wait().gantt().svg()
    assert "postponed for" in picture
    assert "✗" not in picture
