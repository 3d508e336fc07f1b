"""`Run.check` repeats the rows of a map with `batch_size=` in other batches, and blames the batch only if that shows it."""

import calendar
import os
import random
import time

import numpy as np
import pandas as pd
import pytest

import agentflow as af

DEPENDS = "depends on the other items of its batch"
TEXTS = ["x" * (1 + 7 * at % 23) + str(at) for at in range(65)]


@pytest.fixture
def sim():
    return af.Simulation(masters=1, workers=1)


@pytest.fixture
def cluster(tmp_path):
    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache") as cluster:
        yield cluster


def lengths(texts):
    return [len(text) for text in texts]


def unmasked(texts):
    longest = max(map(len, texts))
    return [len(text) / longest for text in texts]


def centred(numbers):
    return np.array(numbers) - np.mean(numbers)


def in_order(numbers):
    return sorted(numbers)


def quantized(numbers):
    step = max(numbers) / 127
    return [round(number / step) * step for number in numbers]


def blames_batch(verdict):
    assert verdict.is_violated, verdict
    assert [DEPENDS in example.advice for example in verdict.examples] == [True], verdict
    return True


@pytest.mark.ci_cases(2)
def test_a_pass_pays_once_for_each_row_of_its_sample(everywhere):
    verdict = everywhere.map(lengths, TEXTS, batch_size=32).check()
    assert verdict.facts == {"calls": 65, "repeated": 20, "different": [], "unknown": []}
    assert "it made 5 calls with 20 items in all" in str(verdict)
    assert "more call" not in str(verdict)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("fn", "items"),
    [(unmasked, TEXTS[:64]), (centred, range(64)), (in_order, range(64)), (quantized, range(1, 65))],
)
def test_an_answer_that_depends_on_the_batch_is_found_in_few_calls(sim, fn, items):
    verdict = sim.map(fn, items, batch_size=32).check()
    assert blames_batch(verdict)
    assert "batch_size=af.Option(1)" in str(verdict)
    assert int(str(verdict).partition("it made ")[2].split()[0]) <= 15
    assert sim.map(fn, items, batch_size=af.Option(1)).check()


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("sample", [1, 20, None])
@pytest.mark.parametrize(("count", "size"), [(2, 2), (2, 8), (3, 8), (4, 2), (5, 8), (12, 3)])
def test_small_maps_and_samples_are_repeated_in_other_batches_too(sim, count, size, sample):
    def at_most(numbers):
        assert len(numbers) <= size
        return numbers

    numbers = [2**at for at in range(count)]
    assert blames_batch(sim.map(centred, numbers, batch_size=size).check(sample))
    assert sim.map(at_most, numbers, batch_size=size).check(sample)


def test_a_row_that_is_paired_with_itself_is_two_objects(sim):
    def extend(lists):
        for each in lists:
            each.append(0)
        return lengths(lists)

    assert sim.map(extend, [[1], [2, 3]], batch_size=2).check()


def squeezed(numbers):
    return list(np.atleast_1d(np.array(numbers)[:, None, None].squeeze()[..., None]))


def needs_two(numbers):
    return [number + 0 * numbers[1] for number in numbers]


@pytest.mark.parametrize("fn", [squeezed, needs_two])
@pytest.mark.parametrize("sample", [1, 3, None])
def test_a_function_that_mishandles_a_list_of_one_passes_unless_the_run_had_one(sim, fn, sample):
    assert sim.map(fn, range(10), batch_size=4).check(sample)
    assert sim.map(fn, range(10), batch_size=2).check(sample)


@pytest.mark.parametrize("fn", [squeezed, needs_two])
def test_a_last_batch_of_one_that_was_mishandled_is_named(sim, fn):
    verdict = sim.map(fn, range(9), batch_size=4).check()
    assert blames_batch(verdict)
    assert verdict.facts["different"] == [f"{fn.__name__}[8]"]
    assert "squeeze()" in str(verdict)


def test_a_last_batch_of_one_that_got_no_list_back_leaves_the_check_incomplete(sim):
    verdict = sim.map(lambda numbers: np.array(numbers).squeeze(), range(9), batch_size=4).check()
    assert verdict.outcome == "unknown"
    assert "frames.errors()" in str(verdict)


def test_a_single_cached_row_is_not_repeated_alone(cluster):
    cluster.map(squeezed, range(4), batch_size=4).wait()
    assert cluster.map(squeezed, [2], batch_size=4).check()


def test_cached_rows_show_the_dependence_and_the_advice_clears_them(cluster):
    cluster.map(unmasked, TEXTS[:64], batch_size=16).wait()
    verdict = cluster.map(unmasked, TEXTS[1:64], batch_size=8).check()
    assert blames_batch(verdict)
    assert "the run, from the cache" in str(verdict)
    assert "cluster.cache.clear('unmasked')" in str(verdict)


def first_weeks(years):
    return [calendar.monthcalendar(year, 3)[0] for year in needs_two(years)]


def test_a_stale_cache_is_not_put_down_to_the_batch(cluster, to_sunday):
    cluster.map(first_weeks, range(2000, 2012), batch_size=4).wait()
    to_sunday()
    verdict = cluster.map(first_weeks, range(2000, 2003), batch_size=2).check()
    assert verdict.is_violated
    assert DEPENDS not in str(verdict)
    assert "The cache does not see settings" in str(verdict)


@pytest.mark.slow
def test_a_setting_that_processes_lack_is_not_put_down_to_the_batch(cluster, to_sunday):
    to_sunday()
    verdict = cluster.map(first_weeks, range(2000, 2012), batch_size=4, executor="processes").check()
    assert "A process lacks" in str(verdict)
    assert DEPENDS not in str(verdict)
    assert blames_batch(cluster.map(centred, range(12), batch_size=4, executor="processes").check())


def test_only_a_few_differing_rows_are_repeated_in_their_whole_batches(sim, to_sunday):
    run = sim.map(first_weeks, range(1900, 2000), batch_size=50).wait()
    to_sunday()
    verdict = run.check()
    assert len(verdict.facts["different"]) == 20
    assert DEPENDS not in str(verdict)
    assert "15 calls with 198 items" in str(verdict)


def without_13(numbers):
    if 13 in numbers:
        raise ValueError(f"item {numbers.index(13)} of {len(numbers)} is bad")
    return numbers


def test_a_bad_row_agrees_and_spoils_the_batch_of_no_other(sim):
    assert sim.map(without_13, range(32), batch_size=16).check(None)


def test_rows_of_halves_show_the_dependence(sim):
    run = sim.map(lambda numbers: centred(without_13(numbers)), range(8, 16), batch_size=8)
    assert DEPENDS in str(run.check())


def test_rows_that_all_fail_agree(sim):
    assert sim.map(lambda numbers: 1 / 0, range(40), batch_size=8).check()


@pytest.mark.parametrize(
    "draw", [random.random, lambda: os.urandom(8), lambda: random.random() < 0.5, time.perf_counter_ns]
)
def test_a_random_function_is_not_said_to_depend_on_its_batch(sim, draw):
    verdict = sim.map(lambda numbers: [draw() for _ in numbers], range(64), batch_size=8).check()
    assert verdict.outcome == "unknown"
    assert DEPENDS not in str(verdict)


def test_an_answer_that_changes_during_the_check_is_not_said_to_depend_on_its_batch(sim, tmp_path):
    def versions(numbers, descriptor):
        calls = os.lseek(descriptor, 1, os.SEEK_CUR)
        # After the run's call, four are in the check's batch, and the next is in the run's.
        return [2 <= calls <= 5] * len(numbers)

    with (tmp_path / "counter").open("wb") as counter:
        verdict = sim.map(versions, range(8), descriptor=counter.fileno(), batch_size=8).check(1)
    assert verdict.outcome == "unknown"
    assert "disagrees with itself" in str(verdict)


def test_a_timing_is_skipped_and_hides_no_dependence(sim):
    def timed(values):
        return [{"value": value, "at": time.perf_counter_ns()} for value in values]

    assert sim.map(timed, range(16), batch_size=8).check()
    assert blames_batch(sim.map(lambda numbers: timed(centred(numbers)), range(16), batch_size=8).check())


def test_a_changed_file_is_not_put_down_to_the_batch(cluster, tmp_path):
    def read(paths):
        return [path.read_text() for path in paths]

    paths = [tmp_path / f"{at}.txt" for at in range(6)]
    for path in paths:
        path.write_text("old")
    run = cluster.map(read, paths, batch_size=3).wait()
    paths[1].write_text("newer")
    verdict = run.check()
    assert verdict.facts["unknown"] == ["read[1]"]
    assert "since the call" in str(verdict)
    assert DEPENDS not in str(verdict)


def test_rows_of_two_maps_of_one_function_never_share_a_call(sim):
    def scaled(numbers, factor):
        return [number * factor for number in numbers]

    flow = af.Workflow()
    flow.map(scaled, range(5), 2, batch_size=4)
    flow.map(scaled, flow.add(list, range(5)), flow.add(abs, -3), batch_size=4)
    assert sim.submit(flow).check()


def test_a_map_over_the_result_of_a_task_shows_the_dependence(sim):
    flow = af.Workflow()
    flow.map(centred, flow.add(list, range(12)), batch_size=4)
    assert blames_batch(sim.submit(flow).check())


def test_apply_and_coroutines_with_limits_are_repeated_in_other_batches(cluster):
    async def ask(numbers):
        return centred(numbers)

    frame = pd.DataFrame({"a": range(8), "b": range(8)}, index=list("stuvwxyz"))
    assert cluster.apply(lambda rows: rows.a + rows.b, frame, axis=1, batch_size=4).check()
    assert blames_batch(cluster.apply(lambda a: centred(a), frame, batch_size=4).check())
    assert blames_batch(cluster.map(ask, range(8), batch_size=4, max_running=1, rate_limit="1000/s").check())


def projected(numbers):
    """Compute in single precision, and sum in an order that depends on the batch, as BLAS does."""
    terms = np.stack([np.random.default_rng(number).normal(size=(24, 64)) / 8 for number in numbers])
    nearly_cancels = np.array(numbers) % 8 == 1
    terms[nearly_cancels, 0, -1] -= 0.9999 * terms[nearly_cancels, 0].sum(axis=-1)
    return np.roll(terms.astype("float32"), len(numbers), axis=-1).cumsum(axis=-1)[..., -1]


FORMS = {
    "array": lambda rows: rows,
    "lists": lambda rows: rows.tolist(),
    "doubles": lambda rows: rows.astype(float),
    "singles": lambda rows: rows[:, 0],
    "floats": lambda rows: rows[:, 0].tolist(),
    "series": lambda rows: pd.Series(rows[:, 0]),
    "frame": lambda rows: pd.DataFrame({"label": "a", "score": rows[:, 0]}),
    "records": lambda rows: [{"score": row[0], "vector": row[1:], "ratio": 0.1} for row in rows.tolist()],
}


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize("scale", [1, 50])
@pytest.mark.parametrize("form", FORMS)
def test_rounding_in_single_precision_is_allowed_in_any_form(sim, form, scale):
    assert not np.array_equal(projected(range(16))[:4], projected(range(4)))
    assert sim.map(lambda numbers: FORMS[form](scale * projected(numbers)), range(16), batch_size=16).check()


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("form", FORMS)
def test_a_small_dependence_is_not_taken_for_rounding(sim, form):
    def shifted(numbers):
        return FORMS[form](projected(numbers) + np.float32(1e-4 * len(numbers)))

    assert blames_batch(sim.map(shifted, range(16), batch_size=16).check(4))


def test_doubles_do_not_get_the_tolerance_of_singles(sim):
    def shifted(numbers):
        return [0.1 + number + 1e-7 * len(numbers) for number in numbers]

    assert not sim.map(shifted, range(16), batch_size=16).check()
