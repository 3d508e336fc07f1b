"""Calls never repeat each other's draws, and a program whose calls never did keeps its numbers."""

import asyncio
import copy
import functools
import pickle
import random
import threading
import weakref

import numpy as np
import pandas as pd
import pytest
from polling import SOON, until_collected

import agentflow as af
from agentflow.execution.global_state.streams import give_stream, lift_veil
from agentflow.execution.submission.shared_generators import MIN_PRUNED, EarlierRuns, Submission

COUNT = 6


class Dice(random.Random):
    """A subclass, as users write them."""


KINDS = {
    "Random": random.Random,
    "subclass": Dice,
    "Generator": np.random.default_rng,
    "Philox": lambda seed: np.random.Generator(np.random.Philox(seed)),
    "RandomState": np.random.RandomState,
}
any_kind = pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)


class Market:
    def __init__(self, rng=None):
        self.rng = rng or np.random.default_rng(0)


class CopiedByHand(Market):
    def __deepcopy__(self, memo):
        return CopiedByHand(copy.deepcopy(self.rng, memo))


def cell(source, **variables):
    """Return the variables of a notebook in which this source has run."""
    names = {"__name__": "__main__", **variables}
    exec(source, names)
    return names


def trial(_, market):
    return market.rng.random()


@pytest.fixture(scope="module")
def live(watched):
    with watched(), af.Cluster(1, 1) as cluster:
        yield cluster


@pytest.fixture
def nothing_left_behind():
    """The tests share a cluster, which is checked as a whole."""


@pytest.fixture(params=["threads", "processes"])
def on(request, live):
    """Submits a workflow whose tasks run on one executor, and returns its result."""

    def result(flow):
        for node in flow.tasks.values():
            node.executor = request.param
        return live.submit(flow).result(timeout=SOON)

    return result


# --- Streams ------------------------------------------------------------------------------------------------


@any_kind
def test_a_stream_reads_as_its_original_until_it_is_used(kind):
    rng, first = kind(0), kind(0).random()
    give_stream(rng, b"", 1)
    copies = [copy.deepcopy(rng), pickle.loads(pickle.dumps(rng))]
    assert [(type(each), each.random()) for each in copies] == [(type(kind(0)), first)] * 2
    assert rng.random() != first
    assert pickle.loads(pickle.dumps(rng)).random() == rng.random()


@any_kind
def test_a_stream_without_its_veil_is_copied_as_itself(kind):
    rng = kind(0)
    give_stream(rng, b"", 1)
    lift_veil(rng)
    assert copy.deepcopy(rng).random() == rng.random() != kind(0).random()


@pytest.mark.parametrize("kind", [random.Random, np.random.RandomState])
def test_no_call_gets_the_normal_number_that_its_generator_had_kept(sim, kind):
    def normal(_, rng):
        return rng.gauss() if kind is random.Random else rng.normal()

    normal(0, rng := kind(0))
    assert len(set(sim.map(normal, range(COUNT), rng=rng).result())) == COUNT


# --- Calls that share a generator ---------------------------------------------------------------------------


async def awaited_trial(_, market):
    await asyncio.sleep(0)
    return market.rng.random()


def in_a_table(market):
    return pd.DataFrame({"_": range(COUNT), "market": [market] * COUNT})


def nested(cluster, market):
    def outer(_, market):
        return cluster.submit(trial, 0, market).result()

    return cluster.map(outer, range(COUNT), market=market).result()


def returned(_, market):
    flow = af.Workflow()
    flow.add(trial, 0, market)
    return flow


def with_an_executor(cluster, market):
    with cluster.as_executor() as pool:
        return list(pool.map(trial, range(COUNT), [market] * COUNT))


SHARING = {
    "keyword": lambda on, market: on.map(trial, range(COUNT), market=market).result(),
    "equal items": lambda on, market: on.map(trial, [0] * COUNT, market=market).result(),
    "partial": lambda on, market: on.map(functools.partial(trial, market=market), range(COUNT)).result(),
    "column": lambda on, market: on.map(trial, range(COUNT), [market] * COUNT).result(),
    "generated rows": lambda on, market: on.starmap(trial, ((n, market) for n in range(COUNT))).result(),
    "table": lambda on, market: on.apply(trial, in_a_table(market)).result(),
    "shared table": lambda on, market: on.map(
        lambda n, table: trial(n, table.market[0]), range(COUNT), table=in_a_table(market)
    ).result(),
    "chunks": lambda on, market: on.map(trial, range(COUNT), market=market, chunksize=4).result(),
    "one chunk": lambda on, market: on.map(trial, range(COUNT), [market] * COUNT, chunksize=COUNT).result(),
    "batches": lambda on, market: on.map(
        lambda rows, market: market.rng.random(len(rows)), range(COUNT), market=market, batch_size=2
    ).result(),
    "coroutine": lambda on, market: on.map(awaited_trial, range(COUNT), market=market).result(),
    "submissions": lambda on, market: [on.submit(trial, 0, market).result() for _ in range(COUNT)],
    "stream": lambda on, market: list(on.imap(trial, range(COUNT), market=market, buffersize=1)),
    "generated stream": lambda on, market: list(
        on.imap(lambda row: trial(*row), ((n, market) for n in range(COUNT)), buffersize=2)
    ),
    "executor": with_an_executor,
    "nested runs": nested,
    "returned workflows": lambda on, market: on.map(returned, range(COUNT), market=market).result(),
    "returned models": lambda on, market: on.map(
        functools.partial(trial, 0), on.map(lambda _, market: market, range(COUNT), market=market)
    ).result(),
    "spawned": lambda on, market: on.map(
        lambda _, market: market.rng.spawn(1)[0].random(), range(COUNT), market=market
    ).result(),
    "bit generator": lambda on, market: on.map(
        lambda _, bits: np.random.Generator(bits).random(), range(COUNT), bits=market.rng.bit_generator
    ).result(),
    "own __deepcopy__": lambda on, market: on.map(trial, range(COUNT), market=CopiedByHand()).result(),
}


@pytest.mark.ci_cases(11)
@pytest.mark.parametrize("draws", SHARING.values(), ids=SHARING)
def test_calls_that_share_a_generator_draw_different_numbers(live, draws):
    market = Market()
    assert len(set(draws(live, market))) == COUNT
    assert market.rng.random() == Market().rng.random()


def test_a_generator_that_the_program_advances_between_submissions_repeats_nothing(sim):
    rng, drawn = np.random.default_rng(0), []
    for _ in range(COUNT):
        drawn += sim.submit(lambda rng: list(rng.random(5)), rng).result()
        rng.random()
    assert len(set(drawn)) == 5 * COUNT


def on_a_new_cluster(draws):
    with af.Cluster(1, 1) as cluster:
        return draws(cluster).result(timeout=SOON)


@pytest.mark.parametrize("kind", [random.Random, np.random.default_rng])
def test_a_map_does_not_repeat_the_draws_of_an_earlier_cluster(kind):
    market = Market(kind(0))
    first, second = (on_a_new_cluster(lambda on: on.map(trial, range(COUNT), market=market)) for _ in "12")
    assert len({*first, *second}) == 2 * COUNT


def test_a_single_call_does_not_repeat_the_draws_of_an_earlier_cluster():
    market = Market()
    first, second = (on_a_new_cluster(lambda on: on.submit(trial, 0, market)) for _ in "12")
    assert first == Market().rng.random() != second


@pytest.mark.parametrize("kind", [random.Random, np.random.RandomState])
def test_a_generator_that_gets_the_same_seed_before_each_cluster_gives_the_numbers_of_a_loop(kind):
    market = Market(kind())
    for _ in range(2):
        market.rng.seed(0)
        assert on_a_new_cluster(lambda on: on.submit(trial, 0, market)) == kind(0).random()


def test_a_shared_list_that_gets_the_same_seeds_before_each_cluster_gives_the_numbers_of_a_loop():
    markets = [Market(random.Random()) for _ in range(COUNT)]

    def draws(on):
        return on.map(lambda n, markets: trial(n, markets[n]), range(COUNT), markets=markets)

    for _ in range(2):
        for seed, market in enumerate(markets):
            market.rng.seed(seed)
        assert on_a_new_cluster(draws) == [random.Random(seed).random() for seed in range(COUNT)]


def test_the_tasks_of_a_workflow_do_not_repeat_the_draws_of_an_earlier_cluster():
    flow, market = af.Workflow(), Market(random.Random(0))
    flow.add(list, [flow.add(trial, n, market) for n in range(COUNT)])
    first, second = (on_a_new_cluster(lambda on: on.submit(flow)) for _ in "12")
    assert len({*first, *second}) == 2 * COUNT


def test_a_new_cluster_frees_the_dropped_generators_of_an_earlier_one():
    markets = [Market(random.Random(0))]
    market, generator = weakref.ref(markets[0]), weakref.ref(markets[0].rng)
    on_a_new_cluster(lambda on: on.submit(trial, 0, markets.pop()))
    until_collected(market)
    af.Cluster(1, 1).close()
    assert generator() is None


def test_simulations_repeat_each_other_with_one_generator():
    market = Market()
    simulations = [af.Simulation(workers=1, seed=1) for _ in range(2)]
    first, second = (sim.map(trial, range(COUNT), market=market).result() for sim in simulations)
    assert first == second


def test_the_numbers_are_the_same_on_every_executor_and_in_a_retry(live):
    def draws(executor):
        return live.map(trial, range(COUNT), market=Market(), executor=executor)

    run = draws("threads")
    expected = run.result(timeout=SOON)
    assert draws("processes").result(timeout=SOON) == draws("auto").result(timeout=SOON) == expected
    assert run.retry(failed_only=False).result(timeout=SOON) == expected


def test_a_seeded_map_repeats_its_numbers_and_another_seed_does_not(sim):
    market = Market()
    first, again, other = (
        sim.map(trial, range(COUNT), market=market, task_seed=n).result() for n in (1, 1, 2)
    )
    assert first == again
    assert len({*first, *other}) == 2 * COUNT


def test_new_results_do_not_repeat_cached_ones_whose_items_have_moved(tmp_path):
    def draws(items):
        with af.Cluster(1, 1, cache=tmp_path) as cluster:
            return cluster.map(trial, items, market=Market()).result()

    first, second = draws(range(3, COUNT)), draws(range(COUNT))
    assert (second[3:], len(set(second))) == (first, COUNT)


def test_an_object_that_cannot_be_copied_draws_from_the_programs_own_generator(live):
    market = Market()
    market.lock = threading.Lock()
    drawn = live.map(lambda n, market, _: trial(n, market), range(COUNT), market=market, _=random.Random())
    assert sorted(drawn.result()) == sorted(Market().rng.random(COUNT))


def test_a_check_says_that_the_numbers_are_not_those_of_a_loop(live):
    verdict = live.map(trial, range(4), market=Market(), chunksize=2).check()
    assert "3 differ" in repr(verdict)
    assert "random generator" in verdict.explanation


# --- Results that several calls take ------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
def test_the_readers_of_a_result_draw_different_numbers(on):
    flow = af.Workflow()
    market = flow.add(Market)
    static = flow.map(trial, range(COUNT), market=market)
    dynamic = flow.map(trial, flow.add(list, range(COUNT)), market=market)
    rows = flow.map(lambda row: trial(*row), flow.add(lambda: [(0, Market(random.Random(0)))] * COUNT))
    flow.add(lambda *parts: {each for part in parts for each in part}, static, dynamic, rows)
    assert len(on(flow)) == 3 * COUNT


def test_the_runs_that_take_one_result_draw_different_numbers(sim):
    market = sim.submit(Market)
    drawn = [sim.submit(trial, 0, market).result() for _ in range(COUNT)]
    assert (drawn[0], len(set(drawn))) == (Market().rng.random(), COUNT)


def test_a_result_with_a_generator_for_each_call_gives_the_numbers_of_a_loop(on):
    flow = af.Workflow()
    spawned = flow.add(lambda: np.random.default_rng(0).spawn(COUNT))
    by_item = flow.map(lambda rng: rng.random(), flow.add(lambda: np.random.default_rng(0).spawn(COUNT)))
    by_index = flow.map(lambda n, rngs: rngs[n].random(), range(COUNT), rngs=spawned)
    flow.add(lambda *parts: parts, by_item, by_index)
    expected = [rng.random() for rng in np.random.default_rng(0).spawn(COUNT)]
    assert on(flow) == (expected, expected)


# --- Calls that never repeated each other -------------------------------------------------------------------

AS_IN_A_LOOP = {
    "one call": "items = [0]\nf = lambda n, rng: rng.random()",
    "a copy": "f = lambda n, rng: copy.deepcopy(rng).random()",
    "a jump": "f = lambda n, rng: np.random.Generator(rng.bit_generator.jumped(n)).random()",
    "a state": "def f(n, rng):\n rng.bit_generator.state = np.random.PCG64(n).state\n return rng.random()",
    "a list": "rng = rng.spawn(len(items))\nf = lambda n, rng: rng[n].random()",
    "a dict": "rng = {n: random.Random(n) for n in items}\nf = lambda n, rng: rng[n].random()",
    "equal generators": "items = [random.Random(0) for _ in items]\nf = lambda own, rng: own.random()",
}


def variables(source):
    return cell(source, items=range(COUNT), rng=np.random.default_rng(0), np=np, random=random, copy=copy)


@pytest.mark.ci_cases(8)
@pytest.mark.parametrize("options", [{}, {"chunksize": 4}, {"executor": "processes"}], ids=str)
@pytest.mark.parametrize("source", AS_IN_A_LOOP.values(), ids=AS_IN_A_LOOP)
def test_calls_that_do_not_draw_from_one_generator_get_the_numbers_of_a_loop(live, source, options):
    names, twin = variables(source), variables(source)
    drawn = live.map(names["f"], names["items"], rng=names["rng"], **options).result(timeout=SOON)
    assert drawn == [twin["f"](item, twin["rng"]) for item in twin["items"]]


@pytest.mark.parametrize("executor", ["processes", "auto"])
@pytest.mark.parametrize("name", ["a copy", "a state", "a list"])
def test_that_also_holds_for_the_copies_of_a_global(live, name, executor):
    source = AS_IN_A_LOOP[name].replace("n, rng", "n")
    names, twin = variables(source), variables(source)
    drawn = live.map(names["f"], range(COUNT), executor=executor).result(timeout=SOON)
    assert drawn == list(map(twin["f"], range(COUNT)))


def test_closures_that_each_have_a_generator_keep_its_numbers_beside_one_that_they_share(live):
    make = cell("make = lambda own: lambda: (own.random(), shared.random())", shared=random.Random())["make"]
    flow = af.Workflow()
    flow.add(list, [flow.add(make(random.Random(n)), executor="processes") for n in range(COUNT)])
    own, shared = zip(*live.submit(flow).result(timeout=SOON), strict=True)
    assert (own, len(set(shared))) == (tuple(random.Random(n).random() for n in range(COUNT)), COUNT)


@pytest.mark.parametrize("kind", [random.Random, np.random.RandomState])
def test_a_generator_that_the_program_seeds_for_each_submission_gives_the_numbers_of_a_loop(sim, kind):
    rng, runs = kind(), []
    for seed in range(COUNT):
        rng.seed(seed)
        runs.append(sim.submit(lambda rng: rng.random(), rng))
    assert [run.result() for run in runs] == [kind(seed).random() for seed in range(COUNT)]


def test_only_the_first_map_over_a_list_of_generators_gets_the_numbers_of_a_loop(sim):
    rngs = np.random.default_rng(0).spawn(COUNT)
    first, second, third = (sim.map(lambda rng: rng.random(), rngs).result() for _ in range(3))
    assert first == [rng.random() for rng in rngs]
    assert len({*first, *second, *third}) == 3 * COUNT


@pytest.mark.slow
def test_scikit_learn_scores_a_model_with_a_random_state_as_in_a_loop(live):
    ensemble = pytest.importorskip("sklearn.ensemble")
    from sklearn.model_selection import cross_val_score

    rng = np.random.RandomState(0)
    x, y = rng.rand(30, 3), rng.rand(30)

    def score(folds, model):
        return cross_val_score(model, x, y, cv=folds).mean()

    model = ensemble.ExtraTreesRegressor(2, random_state=rng)
    run = live.map(score, [2, 3], model=model)
    assert run.result() == [score(folds, model) for folds in (2, 3)]
    assert run.check()


@pytest.mark.slow
def test_calls_draw_different_numbers_from_a_generator_of_pytorch(live):
    torch = pytest.importorskip("torch")
    run = live.map(lambda _, rng: torch.rand(1, generator=rng).item(), range(COUNT), rng=torch.Generator())
    assert len(set(run.result())) == COUNT


def test_the_generators_that_the_program_has_dropped_are_forgotten():
    earlier, kept = EarlierRuns(), random.Random()
    take = functools.partial(earlier.take, digest=b"", submission=Submission(earlier), is_for_one_call=True)
    assert take(kept) == 0
    for _ in range(10 * MIN_PRUNED):
        assert take(random.Random()) == 0
    assert take(kept) == 1
    assert len(earlier._uses) <= MIN_PRUNED + 1
