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
    RetryRun,
    Settlement,
)
from agentflow.core.control.rules import RULES
from agentflow.execution.submission.joint_calls import JointCall, is_of_whole_call

MOST_BLIND_CALLS = 2 * RULES.blind_halvings


def reported(error):
    return ErrorReport(type(error).__name__, str(error), is_of_whole_call=is_of_whole_call(error))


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


@pytest.mark.parametrize(("status", "calls"), [(401, 2), (403, 2), (429, 2), (400, 7), (500, 7)])
def test_a_refusal_of_the_caller_is_retried_but_never_halved(bench, status, calls):
    bench.workers()
    run = submit_map(bench, 4, 4, retries=1)
    assert len(play(bench, bad=[0], error=reported(http_error(status)))) == calls
    assert failed(run) == ([0, 1, 2, 3] if calls == 2 else [0])


def test_a_wrong_length_is_never_halved(bench):
    with pytest.raises(af.InvalidConfig) as raised:
        JointCall(lambda rows: [sum(rows)], is_for_one_task=False)([1, 2])
    bench.workers()
    run = submit_map(bench, 4, 4)
    assert play(bench, bad=[0], error=reported(raised.value)) == [[0, 1, 2, 3]]
    assert failed(run) == [0, 1, 2, 3]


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
    assert play(bench, bad=[5])[0] == list(range(8))
    assert failed(run) == [5]


@pytest.mark.parametrize("slots", [1, 32])
def test_every_bad_row_stands_alone_even_if_all_batches_have_some(bench, slots):
    bench.workers(slots=slots)
    batches = RULES.blind_halvings + 2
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
