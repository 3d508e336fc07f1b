"""With `task_seed=`, a call's random numbers depend only on that number and the call's place."""

import asyncio
import functools
import pickle
import random
import secrets
import sys
import threading
import warnings

import cloudpickle
import numpy as np
import pandas as pd
import pytest
from cached import observing
from polling import SOON

import agentflow as af
from agentflow.errors import InvalidConfig
from agentflow.execution.global_state.calls import TURN
from agentflow.execution.submission.compile import compile_flow

cloudpickle.register_pickle_by_value(sys.modules[__name__])

ITEMS = [0] * 7


def draw(item=None, other=None):
    return random.random(), random.gauss(), random.randrange(999), np.random.rand(), np.random.normal()


async def draw_later(item):
    await asyncio.sleep(0)
    return draw()


def over_result(items, seed=1, between=None):
    flow = af.Workflow("late")
    source = flow.add(list, items)
    flow.map(draw, flow.map(between, source) if between else source, task_seed=seed)
    return flow


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1, max_tasks=4) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def expected():
    return af.Simulation(masters=1, workers=1).map(draw, ITEMS, task_seed=1).result()


def test_the_streams_differ_from_each_other_and_never_change(expected):
    assert len({number for each in expected for number in (each[0], each[3])}) == 2 * len(ITEMS)
    assert expected[1][::3] == (0.27230217002375023, 0.22146182475353537)


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_every_kind_of_map_draws_the_same_numbers(executor, expected):
    frame = pd.DataFrame({"item": ITEMS, "other": ITEMS})
    with af.Cluster(masters=1, workers=1, max_tasks=2, executor=executor) as cluster:
        runs = [
            cluster.map(draw_later, ITEMS, task_seed=1),
            cluster.map(draw_later, ITEMS, task_seed=1, concurrency=7),
            cluster.map(draw_later, ITEMS, task_seed=1, max_running=3),
            cluster.submit(over_result(ITEMS)),
            cluster.submit(over_result(ITEMS, between=abs)),
            cluster.submit(over_result, ITEMS, task_seed=2),
            cluster.submit(af.Workflow.from_dict(over_result(ITEMS).to_dict(), functions={"draw": draw})),
        ]
        for size in (None, 1, 3):
            runs += [
                cluster.map(draw, ITEMS, task_seed=1, chunksize=size),
                cluster.starmap(draw, frame.to_numpy(), task_seed=np.int64(1), chunksize=size),
                cluster.apply(draw, frame, task_seed=1, chunksize=size),
                cluster.apply(lambda row: draw(), frame, axis=1, task_seed=1, chunksize=size),
            ]
        assert [at for at, run in enumerate(runs) if run.result(timeout=SOON) != expected] == []
        assert list(cluster.imap(draw, iter(ITEMS), task_seed=1, buffersize=2)) == expected


@pytest.mark.slow
def test_a_batch_in_a_process_draws_the_same_numbers_and_leaves_no_seed_behind(cluster):
    expected, later = cluster.map(draw, range(300), task_seed=1).result(timeout=SOON), []
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as processes:
        for _ in range(2):
            assert processes.map(draw, range(300), task_seed=1).result(timeout=SOON) == expected
            later.append(processes.submit(draw).result(timeout=SOON))
    assert later[0] != later[1]


def test_a_single_task_draws_by_its_id_and_the_others_are_not_seeded(cluster):
    flow = af.Workflow("steps")
    flow.add(draw, id="before")
    flow.task(task_seed=0)(draw)
    flow.add(draw, task_seed=0)
    flow.add(draw, id="after")
    first, second = (cluster.submit(flow).wait(SOON).results() for _ in range(2))
    assert [task for task in first if first[task] == second[task]] == ["draw", "draw-2"]
    assert cluster.submit(draw, task_seed=0).result(timeout=SOON) == first["draw"] != first["draw-2"]


def test_a_returned_workflow_does_not_inherit_the_seed(cluster):
    def plan():
        flow = af.Workflow()
        flow.add(draw)
        return flow

    assert len({cluster.submit(plan, task_seed=1).result(timeout=SOON) for _ in range(2)}) == 2


def test_a_retry_draws_the_same_numbers(cluster, expected):
    seen = set()

    def flaky(item):
        if (numbers := draw()) not in seen:
            seen.add(numbers)
            raise OSError
        return numbers

    assert cluster.map(flaky, ITEMS, task_seed=1, retries=1).result(timeout=SOON) == expected


def test_a_failed_row_does_not_shift_the_streams_of_its_chunk(cluster, expected):
    run = cluster.apply(lambda item: draw()[0] / item, pd.Series([1, 0, 1]), chunksize=3, task_seed=1)
    assert run.wait(SOON).table().result[2] == expected[2][0]


def test_the_calls_do_not_take_turns(cluster, expected):
    meeting = threading.Barrier(3, timeout=SOON)

    def meet(item):
        meeting.wait()
        return draw(), TURN.holder

    assert cluster.map(meet, range(3), task_seed=1).result(timeout=SOON) == [
        (each, None) for each in expected[:3]
    ]


def test_a_native_reference_draws_from_the_stream(cluster, expected):
    native, firsts = random.Random.random.__get__(random.seed.__self__), [each[0] for each in expected]
    state, seeded = random.getstate(), functools.partial(cluster.map, task_seed=1)
    assert seeded(lambda item: native(), ITEMS).result(timeout=SOON) == firsts
    assert seeded(lambda item: item["draw"](), [{"draw": native}] * 7).result(timeout=SOON) == firsts
    assert random.getstate() == state


def test_a_task_may_still_seed_itself(cluster):
    def own():
        random.seed(5)
        return random.random()

    assert cluster.submit(own, task_seed=1).result(timeout=SOON) == own()


def test_the_generators_of_the_program_are_left_alone(cluster):
    def states():
        return random.getstate(), pickle.dumps(np.random.get_state())

    before = states()
    for each in (cluster, af.Simulation(masters=1, workers=1)):
        for fn in (draw, draw_later):
            run = each.submit(fn, 0, task_seed=1)
            assert run.result(timeout=SOON) == run.rerun(fn.__name__)
    assert states() == before


@pytest.mark.slow
def test_results_are_cached_by_seed_and_position(tmp_path, expected):
    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache") as cluster:
        for items in ([1, 2, 3], [3, 2, 1, 1]):
            for run in (
                cluster.map(draw, items, task_seed=1),
                cluster.map(draw, items, task_seed=1, chunksize=2),
                cluster.submit(over_result(items)),
                cluster.submit(over_result(items, between=abs)),
            ):
                assert run.result(timeout=SOON) == expected[: len(items)]
                assert cluster.outdated(run.flow).empty
        assert "task_seed" in cluster.outdated(over_result(items, 2)).reason.iloc[0]
        assert set(cluster.map(draw, items, task_seed=2).result(timeout=SOON)).isdisjoint(expected)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_late", [False, True])
def test_results_are_reused_by_seed_and_position(cluster, expected, is_late):
    observing(cluster)
    calls = []

    def counted(item):
        calls.append(item)
        return draw()

    def run(items, seed, reuse=None):
        flow = af.Workflow()
        flow.map(counted, flow.add(list, items) if is_late else items, task_seed=seed)
        return cluster.submit(flow, reuse=reuse).wait(SOON)

    first = run([1, 2, 3], 1)
    assert (run([1, 2, 3], 1, first).result(), len(calls)) == (expected[:3], 3)
    assert run([3, 2, 1], 1, first).result() == expected[:3]
    assert set(run([1, 2, 3], 2, first).result()).isdisjoint(expected)


def test_a_function_with_that_parameter_receives_it(cluster):
    assert cluster.map(lambda item, task_seed: task_seed, [0], task_seed="own").result(timeout=SOON) == [
        "own"
    ]


@pytest.mark.parametrize("seed", [-1, 1.5, True, "a", np.random.default_rng(1)], ids=type)
def test_a_seed_must_be_a_whole_number(seed):
    with pytest.raises(InvalidConfig, match="task_seed"):
        af.Workflow().add(draw, task_seed=seed)


def test_an_adapter_refuses_the_option(cluster):
    with pytest.raises(InvalidConfig, match="position of each call"):
        cluster.as_executor(task_seed=1)


def test_what_a_batch_carries_does_not_grow_with_the_map():
    flow = af.Workflow()
    flow.map(draw, range(1000), task_seed=1)
    assert len(pickle.dumps(compile_flow(flow, key="k", payload="k")[1].settings.seeds)) < 300


@pytest.mark.parametrize(
    "executor",
    [
        "threads",
        pytest.param("processes", marks=pytest.mark.slow),
        pytest.param("auto", marks=pytest.mark.slow),
    ],
)
def test_only_a_generator_without_a_seed_gets_a_warning_and_secrets_never_repeat(executor):
    def unseeded(_):
        return np.random.default_rng().random()

    async def awaited(_):
        await asyncio.sleep(0)
        return np.random.default_rng().random()

    def advised(item):
        rng = np.random.default_rng(np.random.randint(2**31, size=4))
        return rng.random(), np.random.RandomState(item).rand()

    def secret(_):
        return secrets.randbits(128)

    with (
        warnings.catch_warnings(record=True) as seen,
        af.Cluster(masters=1, workers=1, executor=executor) as cluster,
    ):
        warnings.simplefilter("always")
        for fn in (unseeded, awaited, advised, secret):
            first, second = (cluster.map(fn, ITEMS, task_seed=1).result() for _ in range(2))
            assert (first == second) == (fn is advised)
        cluster.map(lambda _: np.random.default_rng().random(), ITEMS).result()
    said = [
        (str(each.message).split()[0], each.filename) for each in seen if "default_rng" in str(each.message)
    ]
    assert said == [("unseeded()", __file__), ("awaited()", __file__)]
