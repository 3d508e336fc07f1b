"""Which rows of a map with `batch_size=` share a call, and what that call holds."""

import pytest
from joint_maps import complete, embed, fail, failed, items_of, play, submit, submit_map, take_calls

import agentflow as af
from agentflow.core.control.commands import CancelRun, ErrorReport, RegisterWorker, WorkerLost
from agentflow.core.control.queue.lanes import Lane


async def ask(rows):
    return rows


def assigned(bench):
    return list(map(items_of, take_calls(bench)))


def two_stages(count, size):
    flow = af.Workflow("two stages")
    flow.map(embed, flow.map(abs, range(count), id="first"), id="row", batch_size=size)
    return flow


def test_all_batches_but_the_last_are_full_and_in_order(bench):
    bench.workers(2, slots=4)
    submit_map(bench, 10, 4)
    assert assigned(bench) == [[0, 1, 2, 3], [4, 5, 6, 7], [8, 9]]


def test_cached_rows_leave_no_gap_in_a_batch(bench):
    bench.workers()
    flow = af.Workflow("rows")
    flow.map(embed, range(8), id="row", batch_size=3)
    submit(bench, flow, hits=["row[1]", "row[4]"])
    assert assigned(bench) == [[0, 2, 3], [5, 6, 7]]


def test_a_call_takes_one_slot(bench):
    bench.workers(slots=2)
    submit_map(bench, 12, 4)
    first, _ = take_calls(bench)
    complete(bench, first)
    assert assigned(bench) == [[8, 9, 10, 11]]


def test_rows_of_two_runs_or_two_maps_never_share_a_call(bench):
    flow = af.Workflow("rows")
    flow.map(embed, range(3), id="left", batch_size=4)
    flow.map(embed, range(2), id="right", batch_size=4)
    submit(bench, flow)
    submit(bench, flow)
    bench.workers()
    assert sorted(assigned(bench)) == [[0, 1], [0, 1], [0, 1, 2], [0, 1, 2]]


@pytest.mark.parametrize("limit", [{"max_running": 1}, {"locks": ["db"]}, {"resources": {"gpu": 1}}])
@pytest.mark.parametrize("end", [complete, fail])
def test_a_call_holds_one_permit_lock_or_resource_until_it_ends(bench, limit, end):
    bench.workers(resources=(("gpu", 1.0),))
    submit_map(bench, 9, 4, **limit)
    [call] = take_calls(bench)
    assert items_of(call) == [0, 1, 2, 3]
    end(bench, call)
    assert len(assigned(bench)) == 1


def test_a_rate_limit_counts_calls(bench):
    bench.workers(slots=8)
    submit_map(bench, 20, 4, rate_limit="2/min")
    assert [len(call) for call in play(bench)] == [4] * 5
    assert 120 <= bench.plane.at < 180


def test_a_shared_slot_counts_calls(bench):
    bench.workers(slots=1, takes_batches=True)
    submit_map(bench, 20, 4, ask, concurrency=3)
    first, *others = take_calls(bench)
    assert len(others) == 2
    complete(bench, first)
    assert assigned(bench) == [[12, 13, 14, 15]]


def test_a_cancelled_call_counts_once_against_its_cap(bench):
    bench.workers()
    bench.client(CancelRun(submit_map(bench, 4, 4, max_running=2).id))
    submit_map(bench, 8, 4, max_running=2)
    assert assigned(bench) == [[0, 1, 2, 3]]


def test_rows_that_become_ready_one_by_one_wait_until_they_fill_a_batch(bench):
    bench.workers(slots=8)
    submit(bench, two_stages(5, 3))
    batches = []
    for call in take_calls(bench):
        complete(bench, call)
        batches.append(assigned(bench))
    assert batches == [[], [], [[0, 1, 2]], [], [[3, 4]]]


def test_rows_do_not_wait_for_one_whose_input_has_failed(bench):
    bench.workers()
    submit(bench, two_stages(3, 3))
    *good, bad = take_calls(bench)
    for call in good:
        complete(bench, call)
    fail(bench, bad)
    assert assigned(bench) == [[0, 1]]


def test_the_last_rows_of_a_run_do_not_wait_for_those_of_another(bench):
    bench.workers(slots=8)
    submit(bench, two_stages(2, 8))
    early, _ = take_calls(bench)
    complete(bench, early)
    run = submit(bench, two_stages(2, 8))
    for call in take_calls(bench):
        complete(bench, call)
    assert [0, 1] in [items_of(call) for call in take_calls(bench) if call[0].run is run]


def test_two_runs_whose_rows_become_ready_in_turns_both_get_full_batches(bench):
    bench.workers(slots=16)
    submit(bench, two_stages(6, 3))
    submit(bench, two_stages(6, 3))
    batches = []
    for call in sorted(take_calls(bench), key=items_of):
        complete(bench, call)
        batches += assigned(bench)
    assert batches == [[0, 1, 2], [0, 1, 2], [3, 4, 5], [3, 4, 5]]


def test_a_row_does_not_wait_for_one_that_depends_on_it(bench):
    bench.workers()
    flow = af.Workflow("rows")
    items = [flow.add(abs, 0, id="first"), flow.add(abs, 1, id="second", after=["row[0]"])]
    flow.map(embed, items, id="row", batch_size=2)
    run = submit(bench, flow)
    while not run.done:
        [call] = take_calls(bench)
        complete(bench, call)


def test_the_rows_of_a_retry_stay_together_under_jitter(bench):
    bench.workers()
    submit_map(bench, 8, 4, retries=1, backoff=af.Backoff(base_secs=10, jitter=1.0))
    for call in take_calls(bench):
        fail(bench, call)
    assert sorted(play(bench)) == [[0, 1, 2, 3], [4, 5, 6, 7]]


def test_retry_after_pauses_the_other_batches(bench):
    bench.workers(slots=1)
    run = submit_map(bench, 8, 4, retries=1)
    [call] = take_calls(bench)
    fail(
        bench, call, ErrorReport("HTTPError", "", http_status=429, retry_after_secs=30, is_of_whole_call=True)
    )
    assert not bench.placed
    assert sorted(play(bench)) == [[0, 1, 2, 3], [4, 5, 6, 7]]
    assert (bench.plane.at, failed(run)) == (30, [])


def test_the_rows_of_a_lost_worker_share_a_call_again(bench):
    bench.workers()
    submit_map(bench, 4, 4)
    bench.apply(WorkerLost("worker-1", 1), RegisterWorker("worker-1", 2))
    assert assigned(bench) == [[0, 1, 2, 3]]


def test_waiting_for_a_full_batch_does_not_read_the_queued_rows_again(monkeypatch):
    read = []
    tickets_with_tasks = Lane.tickets_with_tasks
    monkeypatch.setattr(
        Lane, "tickets_with_tasks", lambda lane: read.append(lane.size) or tickets_with_tasks(lane)
    )
    flow = af.Workflow("load")
    flow.map(list, flow.map(abs, range(100), duration=0.3), batch_size=100)
    assert af.Simulation(masters=1, workers=1, seed=1).submit(flow).wait().ok
    assert sum(read) <= 100
