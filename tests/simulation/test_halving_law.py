"""The bound of halving, on seeded mixes of bad rows, outages and recoveries. The judge is the service's own log."""

import itertools
import random
from urllib.error import HTTPError

import pytest

import agentflow as af

STATED_BOUND = 32


class Service:
    """Rejects any request with a bad row, and all requests during its outages, which are counted in requests."""

    def __init__(self, bad, outages, outage_error, bad_error=ValueError):
        self.bad, self.outages = bad, outages
        self.outage_error, self.bad_error = outage_error, bad_error
        self.log = []

    def answer(self, rows):
        is_down = any(len(self.log) in outage for outage in self.outages)
        self.log.append((tuple(rows), not is_down and self.bad.isdisjoint(rows)))
        if is_down:
            raise self.outage_error()
        if not self.bad.isdisjoint(rows):
            raise self.bad_error()
        return [-row for row in rows]


def unknown_error():
    return RuntimeError("upstream is unhappy")


def overloaded():
    return HTTPError("http://127.0.0.1/", 503, "Service Unavailable", {}, None)


def forbidden():
    return HTTPError("http://127.0.0.1/", 403, "Forbidden", {}, None)


def bad_rows(rng, count):
    share = rng.choice([0, 0.01, 0.05, 0.25])
    scattered = {row for row in range(count) if rng.random() < share}
    start = rng.randrange(count)
    return scattered | set(range(start, start + rng.choice([0, 0, 10, 60])))


def submit(service, count, *, slots, seed=1, **options):
    def ask(rows):
        return service.answer(rows)

    sim = af.Simulation(masters=1, workers=1, max_tasks=slots, seed=seed)
    return sim.map(ask, range(count), duration=1, return_exceptions=True, **options).wait()


def most_failed_halves(log):
    """Return the most failed requests between two successes that repeat a part of an earlier request."""
    batches, seen, most, streak = {}, set(), 0, 0
    for rows, is_answered in log:
        is_half = rows[0] in batches and rows not in seen  # an equal request is a retry
        batches.update(dict.fromkeys(rows))
        seen.add(rows)
        streak = 0 if is_answered else streak + is_half
        most = max(most, streak)
    return most


def check_law(seed):
    rng = random.Random(seed)
    count, size, retries = rng.randint(40, 200), rng.choice([4, 8, 32, 64]), rng.choice([0, 0, 1, 3])
    starts = [rng.randrange(40) for _ in range(rng.choice([0, 1, 1, 2]))]
    outages = [range(start, start + rng.choice([3, 20, 10**6])) for start in starts]
    service = Service(bad_rows(rng, count), outages, rng.choice([unknown_error, overloaded]))
    run = submit(service, count, slots=rng.choice([1, 4, 16]), seed=seed, batch_size=size, retries=retries)
    assert most_failed_halves(service.log) <= STATED_BOUND
    assert max(len(list(same)) for _, same in itertools.groupby(sorted(service.log))) <= retries + 1
    answered = [row for rows, is_answered in service.log if is_answered for row in rows]
    service.outages, service.log = [], []
    results = run.retry().result()
    assert most_failed_halves(service.log) <= STATED_BOUND
    assert not set(answered) & {row for rows, _ in service.log for row in rows}, "a row was paid for twice"
    assert [row for row in range(count) if results[row] != -row] == sorted(service.bad & set(range(count)))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(12))
def test_halving_keeps_its_bound_and_a_retry_answers_every_good_row(seed):
    check_law(seed)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(100, 400, 50))
def test_that_holds_for_many_seeds(first):
    for seed in range(first, first + 50):
        check_law(seed)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("slots", [1, 16])
@pytest.mark.parametrize(("error", "most"), [(overloaded, 4 * 4), (unknown_error, 4 * 4 + 3 * STATED_BOUND)])
def test_an_outage_after_a_success_costs_few_requests(slots, error, most):
    service = Service(set(), [range(2, 10**6)], error)
    submit(service, 6 * 32, slots=slots, batch_size=32, retries=3)
    assert len(service.log) - 2 <= most


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("slots", [1, 8])
@pytest.mark.parametrize(
    "block", [range(70), range(45, 150), range(130, 200)], ids=["head", "middle", "tail"]
)
def test_a_block_of_bad_rows_takes_no_good_row_with_it(slots, block):
    results = submit(Service(set(block), [], None), 200, slots=slots, batch_size=32).result()
    assert [row for row in range(200) if results[row] != -row] == list(block)


def test_batches_that_fail_in_an_outage_are_answered_in_the_same_run_if_it_ends_in_time():
    service = Service(set(), [range(2, 30)], unknown_error)
    results = submit(service, 400, slots=1, batch_size=8).result()
    assert sum(results[row] != -row for row in range(400)) <= STATED_BOUND // 2  # only rows that stood alone


def stream(service, count, slots, **options):
    def ask(rows):
        return service.answer(rows)

    sim = af.Simulation(masters=1, workers=1, max_tasks=slots, seed=1)
    return list(sim.imap(ask, range(count), duration=1, return_exceptions=True, **options))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("slots", [1, 4])
@pytest.mark.parametrize("buffersize", [32, None])
def test_the_runs_of_imap_share_the_bound(slots, buffersize):
    service = Service(set(), [range(1, 10**6)], unknown_error)
    stream(service, 40 * 32, slots, batch_size=32, buffersize=buffersize)
    assert len(service.log) <= 40 + STATED_BOUND + 40


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("slots", [1, 4])
@pytest.mark.parametrize("bad_error", [ValueError, forbidden])
def test_imap_loses_no_good_row_beside_scattered_bad_ones_or_a_block(slots, bad_error):
    bad = {*range(7, 700, 200), *range(300, 370)}
    results = stream(Service(bad, [], None, bad_error), 700, slots, batch_size=32)
    assert {row for row in range(700) if results[row] != -row} == bad


def test_a_flagged_batch_waits_for_the_batches_whose_inputs_are_still_computed():
    service, flow = Service({3}, [], None, forbidden), af.Workflow()
    rows = flow.map(
        lambda rows: service.answer(rows),
        flow.map(abs, range(32), duration=5),
        batch_size=8,
        return_exceptions=True,
    )
    results = af.Simulation(masters=1, workers=1, seed=1).submit(flow).result(rows)
    assert [row for row in range(32) if results[row] != -row] == [3]


def test_imap_remembers_a_success_after_its_run_was_released():
    results = stream(Service({67}, [], None, forbidden), 96, 4, batch_size=16, buffersize=16)
    assert [row for row in range(96) if results[row] != -row] == [67]


def test_a_retry_halves_a_403_although_every_batch_had_one():
    run = submit(Service({3, 20}, [], None, forbidden), 32, slots=4, batch_size=16)
    assert run.counts["FAILED"] == 32
    assert run.retry().wait().counts["FAILED"] == 2
