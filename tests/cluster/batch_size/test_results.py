"""What a function with `batch_size=` returns or raises is divided among the rows of its call."""

import collections
import time
from urllib.error import HTTPError

import numpy as np
import pandas as pd
import pytest
from polling import SOON

import agentflow as af

ITEMS = [3, 1, 2, 5, 4]


@pytest.fixture
def calls():
    return collections.deque()


def counted(fn, calls):
    """Return a function that notes its lists. A simulation does not copy its variables."""

    def ask(items):
        calls.append(items.copy())
        return fn(items)

    return ask


def refusal(status, **headers):
    return HTTPError("https://example.org", status, "No", headers, None)


def failed_items(run):
    return [
        at for at, result in enumerate(run.results(errors="return").values()) if isinstance(result, Exception)
    ]


@pytest.mark.parametrize(
    "kind", [list, tuple, iter, np.array, pd.Series, lambda items: pd.Series(items, items)]
)
def test_each_item_gets_its_element(sim, kind):
    assert sim.map(lambda items: kind(items), ITEMS, batch_size=2).result() == ITEMS


def test_the_row_of_an_array_owns_its_memory(sim):
    rows = sim.map(lambda items: np.outer(items, np.ones(3, "float32")), ITEMS, batch_size=2).result()
    np.testing.assert_array_equal(rows, np.outer(ITEMS, np.ones(3)))
    assert all(row.base is None or row.base.size == 3 for row in rows)


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("kind", ["matrix", "array"])
@pytest.mark.parametrize("layout", ["bsr", "coo", "csc", "csr", "dia", "dok", "lil"])
def test_each_item_gets_its_row_of_any_sparse_format(sim, layout, kind):
    from scipy import sparse

    convert = getattr(sparse, f"{layout}_{kind}")
    rows = sim.map(lambda items: convert(np.outer(items, [1, 0, 2])), ITEMS, batch_size=2).result()
    assert [row.toarray().ravel().tolist() for row in rows] == [[item, 0, 2 * item] for item in ITEMS]


def test_the_row_of_a_frame_keeps_its_integers(sim):
    rows = sim.map(
        lambda items: pd.DataFrame({"id": items, "score": 0.5}), [2**53 + 1, 1], batch_size=2
    ).result()
    assert [row.to_dict() for row in rows] == [{"id": 2**53 + 1, "score": 0.5}, {"id": 1, "score": 0.5}]


@pytest.mark.parametrize(
    ("fn", "error"),
    [
        (lambda items: [np.mean(items)], "returned 1 result for 4 items"),
        (lambda items: [*items, 0], "returned 5 results for 4 items"),
        (lambda items: np.mean(items), "returned a float64 for 4 items"),
        (lambda items: (items, items, items, np.ones((4, 2))), "a tuple of 4 sequences for 4 items"),
        (lambda items: None, "returned None for 4 items"),
        (lambda items: "abcd", "returned a str for 4 items"),
        (lambda items: dict.fromkeys(items), "returned a dict for 4 items"),
        (lambda items: set(items), "returned a set for 4 items"),
        (lambda items: pd.Series(items).sort_values(), "another order than that of its items"),
        (lambda items: pd.Series(1, items).sort_index(), "another order than that of its items"),
        (lambda items: [af.Workflow() for _ in items], "returned a workflow for an item"),
    ],
)
def test_a_wrong_form_fails_all_rows_and_is_never_halved(sim, calls, fn, error):
    run = sim.map(counted(fn, calls), ITEMS[:4], batch_size=4)
    with pytest.raises(af.TaskFailed, match=error):
        run.result()
    assert (failed_items(run), len(calls)) == ([0, 1, 2, 3], 1)


@pytest.mark.parametrize("items", [np.array([30, 10, 20]), [0.3, 0.1, 0.2], [("b", 1), ("a", 2), ("a", 1)]])
def test_an_index_of_any_kind_of_item_shows_another_order(sim, items):
    with pytest.raises(af.TaskFailed, match="another order than that of its items"):
        sim.map(lambda keys: pd.Series(1, keys).sort_index(), items, batch_size=3).result()
    assert sim.map(lambda keys: pd.Series([1, 2, 3], keys), items, batch_size=3).result() == [1, 2, 3]


@pytest.mark.parametrize("items", [np.eye(2), [{"a": 1}, {"a": 2}], [(1, []), (2, [])], [pd.NA, 1]])
def test_items_that_cannot_be_compared_with_an_index_are_matched_by_position(sim, items):
    assert sim.map(lambda _: pd.Series([1, 2], [pd.NA, 8]), items, batch_size=2).result() == [1, 2]


def test_a_call_cannot_skip_the_rows_that_happen_to_share_it(sim):
    def skip(items):
        raise af.TaskSkipped

    with pytest.raises(af.TaskFailed, match="return None for an item instead"):
        sim.map(skip, ITEMS, batch_size=2).result()


def inverses(items):
    return [1 / item for item in items]


@pytest.mark.ci_cases(2)
def test_only_the_bad_rows_fail(everywhere):
    items = [0 if at in (5, 6, 40) else at + 1 for at in range(50)]
    run = everywhere.map(
        lambda items: [1 / item for item in items], items, batch_size=16, return_exceptions=True
    )
    results = [type(each) if isinstance(each, Exception) else each for each in run.result(timeout=SOON)]
    assert results == [1 / item if item else ZeroDivisionError for item in items]
    assert len(run.frames.errors()) == 1


def test_one_bad_row_costs_two_calls_for_each_halving(sim, calls):
    run = sim.map(counted(inverses, calls), range(32), batch_size=32).wait()
    assert (failed_items(run), len(calls)) == ([0], 1 + 2 * 5)


def test_a_batch_uses_its_retries_before_it_is_halved(sim, calls):
    def flaky(items):
        return inverses(items if len(calls) > 2 else [0])

    assert sim.map(counted(flaky, calls), ITEMS, batch_size=5, retries=2).result() == inverses(ITEMS)
    assert list(calls) == [ITEMS] * 3


def test_halving_stops_while_no_call_has_succeeded(sim, calls):
    run = sim.map(counted(inverses, calls), [0] * 320, batch_size=32).wait()
    assert (len(failed_items(run)), len(calls)) == (320, 10 + 32)


@pytest.mark.parametrize("status", [401, 403, 429, 503])
def test_a_refusal_of_every_call_is_never_halved(sim, calls, status):
    def refused(items):
        raise refusal(status)

    run = sim.map(counted(refused, calls), range(8), batch_size=4).wait()
    assert (len(failed_items(run)), len(calls)) == (8, 2)


def test_retry_repeats_only_the_failed_rows(sim, calls):
    def fails_at_first(items):
        return inverses(items if len(calls) <= 5 else [1] * len(items))

    run = sim.map(counted(fails_at_first, calls), [1, 0, 1, 1], batch_size=4).wait()
    assert failed_items(run) == [1]
    assert run.retry().result() == [1] * 4
    assert calls[-1] == [0]


def test_a_retry_after_pauses_all_batches(sim, calls):
    def refused_once(items):
        if len(calls) == 1:
            raise refusal(429, **{"Retry-After": "60"})
        return items

    run = sim.map(counted(refused_once, calls), range(8), batch_size=4, retries=1, max_running=1)
    sim.run_for(50)
    assert len(calls) == 1
    assert run.result() == list(range(8))
    assert list(map(len, calls)) == [4, 4, 4]


def test_the_pause_of_a_cancelled_run_does_not_hold_the_next_one(sim):
    def translate(items, key):
        if key == "trial":
            raise refusal(429, **{"Retry-After": "3600"})
        return items

    first = sim.map(translate, ITEMS, key="trial", batch_size=5, retries=1)
    sim.run_for(10)
    second = sim.map(translate, ITEMS, key="paid", batch_size=5)
    sim.run_for(10)
    assert f"cancel {first.id!r}" in second.explain("translate[0]")
    first.cancel()
    sim.run_for(10)
    assert second.done


def test_batches_that_fail_without_retries_get_no_warning_about_retries(sim, calls, caplog):
    assert len(failed_items(sim.map(counted(inverses, calls), [0] * 40, batch_size=4).wait())) == 40
    assert not caplog.messages


def test_not_yet_postpones_a_whole_call(sim, calls):
    def later(items):
        if len(calls) == 1:
            raise af.NotYet(wait_secs=10)
        return items

    assert sim.map(counted(later, calls), ITEMS, batch_size=5).result() == ITEMS
    assert list(calls) == [ITEMS] * 2


def test_a_rate_limit_counts_calls(sim, calls):
    sim.map(counted(list, calls), range(40), batch_size=4, rate_limit="3/min")
    sim.run_for(30)
    assert list(map(len, calls)) == [4, 4, 4]


def test_a_call_that_times_out_is_halved_until_the_slow_row_is_alone(tmp_path):
    def slow_for_zero(items):
        if 0 in items:
            time.sleep(SOON)
        return items

    with af.Cluster(executor="processes", workers=1, max_tasks=2) as cluster:
        cluster.map(abs, [0, 0]).wait(SOON)
        run = cluster.map(slow_for_zero, [0, 1], batch_size=2, timeout=1, return_exceptions=True)
        slow, other = run.result(timeout=SOON)
    assert (isinstance(slow, TimeoutError), other) == (True, 1)
