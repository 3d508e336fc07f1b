"""How the masters find the rows that make a call fail."""

import urllib.error

import pytest
from joint_maps import (
    BAD_ROW,
    complete,
    embed,
    fail,
    failed,
    items_of,
    play,
    report_of,
    submit,
    submit_map,
    take_calls,
)
from msgspec.structs import replace

import agentflow as af
from agentflow.core.control.commands import (
    CancelRun,
    ClientOp,
    ErrorReport,
    ForgetRun,
    Overdue,
    RegisterWorker,
    RetryRun,
    Settlement,
    WorkerLost,
)
from agentflow.core.control.poison import is_about_deaths
from agentflow.core.control.rules import RULES
from agentflow.execution.submission.joint_calls import JointCall, with_blame

MOST_BLIND_CALLS = RULES.failed_halves


def reported(error):
    return with_blame(ErrorReport(type(error).__name__, str(error)), error)


def http_error(status):
    return urllib.error.HTTPError("", status, "", {}, None)


def test_a_failing_batch_is_halved_until_the_bad_row_stands_alone(bench):
    bench.workers(slots=1)
    run = submit_map(bench, 8, 4)
    assert play(bench, bad=[2]) == [[0, 1, 2, 3], [0, 1], [2, 3], [2], [3], [4, 5, 6, 7]]
    assert run.errors == {2: BAD_ROW}


def test_the_whole_batch_and_the_lone_row_have_their_retries_and_the_halves_none(bench):
    bench.workers(slots=1)
    submit_map(bench, 4, 4, retries=1)
    assert play(bench, bad=[3]) == [[0, 1, 2, 3], [0, 1, 2, 3], [0, 1], [2, 3], [2], [3], [3]]


def test_an_error_outside_retry_on_is_halved_without_a_retry(bench):
    bench.workers(slots=1)
    submit_map(bench, 2, 2, retries=5)
    assert play(bench, bad=[0], error=replace(BAD_ROW, retry=False)) == [[0, 1], [0], [1]]


def test_a_batch_that_times_out_is_halved(bench):
    bench.workers()
    submit_map(bench, 4, 4, timeout=1)
    [call] = take_calls(bench)
    bench.apply(Overdue(tuple(start.attempt for start in call)))
    assert play(bench) == [[0, 1], [2, 3]]


@pytest.mark.parametrize(
    ("status", "calls"),
    [*((each, 2) for each in (401, 402, 403, 429, 502, 503, 529)), (400, 7), (500, 7), (504, 7)],
)
def test_an_outage_or_a_refusal_of_the_caller_is_retried_but_never_halved(bench, status, calls):
    bench.workers()
    run = submit_map(bench, 4, 4, retries=1)
    assert len(play(bench, bad=[0], error=reported(http_error(status)))) == calls
    assert failed(run) == ([0, 1, 2, 3] if calls == 2 else [0])


def wrong_length(count):
    with pytest.raises(af.InvalidConfig) as raised:
        JointCall(lambda rows: [0] * count, is_for_one_task=False)(list(range(99)))
    return reported(raised.value)


DOUBTFUL = pytest.mark.parametrize(
    "error", [wrong_length(7), reported(http_error(403))], ids=["length", "403"]
)


@DOUBTFUL
@pytest.mark.parametrize("bad", [0, 9, 19])
@pytest.mark.parametrize("slots", [1, 8])
def test_a_403_or_a_wrong_length_is_halved_if_another_batch_succeeds_before_or_after(
    bench, error, bad, slots
):
    bench.workers(slots=slots)
    run = submit_map(bench, 20, 8)
    play(bench, bad=[bad], error=error)
    assert failed(run) == [bad]


@pytest.mark.ci_cases(13)
@pytest.mark.parametrize("count", [1, 2, 3, 4, 5, 8, 20])
@pytest.mark.parametrize("size", [2, 3, 6, 16])
def test_no_half_passes_because_the_function_always_returns_so_many_results(bench, size, count):
    bench.workers(slots=1)
    run = submit_map(bench, 2 * size, size)
    complete(bench, take_calls(bench)[0])
    while not run.done:
        for call in take_calls(bench):
            assert len(call) != count or count == size
            fail(bench, call, wrong_length(count))
    assert failed(run) == list(range(size, 2 * size))


@DOUBTFUL
def test_cached_rows_show_that_the_function_can_succeed(bench, error):
    bench.workers()
    flow = af.Workflow("rows")
    flow.map(embed, range(9), id="row", batch_size=8)
    run = submit(bench, flow, hits=["row[8]"])
    play(bench, bad=[3], error=error)
    assert failed(run) == [3]


@DOUBTFUL
def test_a_function_that_never_succeeds_fails_rows_long_before_the_end_of_its_map(bench, error):
    bench.workers(slots=1)
    run = submit_map(bench, 200, 2)
    for _ in range(RULES.failed_halves):
        [call] = take_calls(bench)
        fail(bench, call, error)
    assert len(failed(run)) == 2 * RULES.failed_halves


@pytest.mark.parametrize("slots", [1, 8])
def test_halving_stops_while_no_call_has_succeeded(bench, slots):
    bench.workers(slots=slots)
    run = submit_map(bench, 48, 8)
    assert len(play(bench, bad=range(48))) == 6 + MOST_BLIND_CALLS
    assert failed(run) == list(range(48))


def test_cached_rows_are_no_success(bench):
    bench.workers(slots=1)
    flow = af.Workflow("rows")
    flow.map(embed, range(49), id="row", batch_size=8)
    submit(bench, flow, hits=["row[0]"])
    assert len(play(bench, bad=range(49))) == 6 + MOST_BLIND_CALLS


def test_rows_that_a_worker_finds_in_the_cache_are_no_success(bench):
    bench.workers(slots=1)
    submit_map(bench, 56, 8)
    [call] = take_calls(bench)
    complete(bench, call, is_cached=True)
    assert len(play(bench, bad=range(56))) == 6 + MOST_BLIND_CALLS


def test_a_retry_of_the_run_may_halve_as_often_again(bench):
    bench.workers()
    run = submit_map(bench, 32, 8)
    play(bench, bad=range(32))
    bench.client(RetryRun(run.id))
    play(bench, bad=[13])
    assert failed(run) == [13]


def test_rows_that_have_failed_alone_stay_alone_in_a_retry(bench):
    bench.workers()
    run = submit_map(bench, 12, 4)
    play(bench, bad=[1, 6])
    bench.client(RetryRun(run.id, everything=True))
    assert sorted(play(bench, bad=[1, 6])) == [[0, 2, 3, 4], [1], [5, 7, 8, 9], [6], [10, 11]]


def lose_worker(bench, epoch):
    bench.apply(WorkerLost("worker-1", epoch))
    bench.apply(RegisterWorker("worker-1", epoch + 1, slots=1))


def test_a_batch_that_is_lost_twice_is_halved(bench):
    bench.workers(slots=1)
    submit_map(bench, 8, 8)
    for epoch in (1, 2):
        assert list(map(items_of, take_calls(bench))) == [list(range(8))]
        lose_worker(bench, epoch)
    assert play(bench) == [[0, 1, 2, 3], [4, 5, 6, 7]]


@pytest.mark.parametrize("bad", [[5], range(40)])
def test_rows_that_kill_their_workers_fail_after_a_bounded_number_of_deaths(bench, bad):
    bench.workers(slots=1)
    run, deaths = submit_map(bench, 40, 40), 0
    while not run.done:
        [call] = take_calls(bench)
        if set(items_of(call)).isdisjoint(bad):
            complete(bench, call)
        else:
            deaths += 1
            lose_worker(bench, deaths)
    assert failed(run) == list(bad)
    assert all(is_about_deaths(error.message) for error in run.errors.values())
    assert deaths <= (8 if len(bad) == 1 else 2 + 2 * RULES.failed_halves)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("slots", [1, 32])
def test_every_bad_row_stands_alone_even_if_all_batches_have_some(bench, slots):
    bench.workers(slots=slots)
    batches = RULES.failed_halves // 2 + 2
    bad = list(range(1, 4 * batches, 2))
    run = submit_map(bench, 4 * batches, 4)
    play(bench, bad=bad)
    assert failed(run) == bad


def test_a_cancellation_ends_the_halving(bench):
    bench.workers()
    run = submit_map(bench, 8, 4)
    for call in take_calls(bench):
        fail(bench, call)
    bench.client(CancelRun(run.id))
    bench.client(RetryRun(run.id))
    assert play(bench) == [[0, 1, 2, 3], [4, 5, 6, 7]]


def test_a_run_with_rows_aside_can_be_cancelled_and_forgotten_in_one_entry(bench):
    bench.workers()
    run = submit_map(bench, 8, 4)
    for call in take_calls(bench):
        fail(bench, call)
    bench.apply(ClientOp("other", 1, 1, CancelRun(run.id)), ClientOp("other", 2, 1, ForgetRun(run.id)))
    assert not bench.plane.runs


def test_a_row_is_not_blamed_because_the_outcomes_of_the_others_were_outdated(bench):
    bench.workers()
    flow = af.Workflow("rows")
    flow.map(embed, flow.map(abs, range(2), id="first"), id="row", batch_size=2)
    run = submit(bench, flow)
    for call in take_calls(bench):
        complete(bench, call)
    [call] = take_calls(bench)
    bench.client(RetryRun(run.id, ("first[1]",)))
    fail(bench, call)
    play(bench)
    assert failed(run) == []


def test_a_half_does_not_wait_for_rows_whose_inputs_are_aside(bench):
    bench.workers()
    flow = af.Workflow("one function twice")
    flow.map(embed, flow.map(embed, range(4), id="first", batch_size=2), id="second", batch_size=2)
    run = submit(bench, flow, hits=["first[0]", "first[1]"])
    second, first = sorted(take_calls(bench), key=items_of)
    bench.apply(*[report_of(bench, call, Settlement.FAILED, error=BAD_ROW) for call in (second, first)])
    play(bench, bad=range(4))
    assert run.done
