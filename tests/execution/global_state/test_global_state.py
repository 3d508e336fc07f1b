"""Tasks that seed a global generator or use pyplot give a loop's results on threads."""

import asyncio
import copy
import functools
import importlib.util
import io
import pickle
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from random import random as imported_random

import numpy as np
import pandas as pd
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.execution.global_state.calls import TURN

DRAWS = {
    "numpy": (np.random.seed, np.random.normal),
    "pandas": (np.random.seed, lambda: pd.Series(range(999)).sample(1).item()),
    "python": (random.seed, lambda: (random.gauss(), random.randrange(999), imported_random())),
}
each_generator = pytest.mark.parametrize(("seed", "draw"), DRAWS.values(), ids=DRAWS)


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1, max_tasks=4) as cluster:
        yield cluster


@pytest.fixture
def plt():
    plt = pytest.importorskip("matplotlib.pyplot")
    plt.switch_backend("agg")
    plt.close("all")
    yield plt
    plt.close("all")


def trial(number, seed=random.seed, draw=lambda: random.uniform(0, 1), between=lambda: None):
    seed(number)
    first = draw()
    between()
    return first, draw(), draw()


@pytest.mark.ci_cases(1)
@each_generator
def test_seeded_tasks_that_overlap_draw_the_numbers_of_a_loop(cluster, seed, draw):
    meeting = threading.Barrier(3, timeout=SOON)
    run = cluster.map(lambda at: trial(at, seed, draw, meeting.wait), range(3))
    assert run.result(timeout=SOON) == [trial(at, seed, draw) for at in range(3)]


@pytest.mark.ci_cases(1)
@each_generator
def test_the_program_and_unseeded_tasks_draw_apart_from_a_seeded_task(cluster, seed, draw):
    meeting, expected = threading.Barrier(2, timeout=SOON), trial(2, seed, draw)
    run = cluster.submit(lambda: trial(1, seed, draw, lambda: (meeting.wait(), meeting.wait())))
    meeting.wait()
    seed(2)
    drawn = draw(), cluster.submit(draw).result(timeout=SOON)
    meeting.wait()
    run.wait(SOON)
    assert (*drawn, draw()) == expected
    assert run.result() == trial(1, seed, draw)


@pytest.mark.ci_cases(1)
@each_generator
def test_a_seed_carries_over_to_the_next_task_of_a_sequence(cluster, seed, draw):
    steps = (lambda: (seed(1), draw())[1], draw, draw)
    assert tuple(cluster.submit(each).result(timeout=SOON) for each in steps) == trial(1, seed, draw)


@each_generator
def test_a_task_draws_its_own_numbers_in_a_pool(cluster, seed, draw):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        run = cluster.submit(lambda: trial(1, seed, lambda: pool.submit(draw).result()))
        assert run.result(timeout=SOON) == trial(1, seed, draw)


def test_a_seeded_task_can_wait_for_seeded_tasks(cluster):
    def outer(number):
        return trial(number, between=lambda: cluster.map(trial, range(3)).result())

    assert cluster.map(outer, range(3)).result(timeout=SOON) == list(map(trial, range(3)))


def test_a_seeded_task_can_poll_for_a_seeded_task(cluster):
    def poll():
        run = cluster.submit(trial, 2)
        until(lambda: run.done)

    assert cluster.submit(lambda: trial(1, between=poll)).result(timeout=SOON) == trial(1)


def test_a_lock_of_the_user_around_seeding_is_no_deadlock(cluster):
    lock, draw, taken = threading.Lock(), DRAWS["python"][1], threading.Event()

    def second():
        with lock:
            taken.set()
            return trial(2, draw=draw)

    def first():
        random.seed(1)
        until(taken.is_set)
        with lock:
            return draw()

    runs = [cluster.submit(first)]
    until(lambda: TURN.holder)
    runs.append(cluster.submit(second))
    assert [run.result(timeout=SOON) for run in runs] == [trial(1, draw=draw)[0], trial(2, draw=draw)]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("options", [{}, {"concurrency": 6}, {"max_running": 3}], ids=str)
def test_seeded_coroutines_draw_the_numbers_of_a_loop(cluster, options):
    async def task(number, draw=imported_random):
        random.seed(number)
        np.random.seed(number)
        for _ in range(50):
            await asyncio.sleep(0)
        return draw(), np.random.rand()

    expected = [(random.Random(at).random(), np.random.RandomState(at).rand()) for at in range(6)]
    assert cluster.map(task, range(6), **options).result(timeout=SOON) == expected


def test_a_cancelled_task_gives_up_the_turn_and_waiting_for_it_is_no_timeout(cluster):
    ended = threading.Event()
    stuck = cluster.submit(lambda: trial(1, draw=int, between=lambda: until(ended.is_set)))
    until(lambda: TURN.holder)
    run, due = cluster.submit(trial, 2, timeout=2), time.monotonic() + 2.3
    until(lambda: time.monotonic() > due)
    assert not run.done
    stuck.cancel()
    run.wait(SOON)
    ended.set()
    assert run.result() == trial(2)


@pytest.fixture(params=["random", pytest.param("torch", marks=pytest.mark.slow)])
def native(request):
    """A function that seeds, and one that draws without passing a hook."""
    if request.param == "random":
        return random.seed, random.Random.random.__get__(random.seed.__self__)
    torch = pytest.importorskip("torch")
    return torch.manual_seed, lambda: torch.rand(1).item()


def test_a_task_with_native_draws_keeps_the_turn_while_it_is_blocked(cluster, native):
    run = cluster.map(lambda at: trial(at, *native, lambda: threading.Event().wait(0.2)), range(3))
    assert run.result(timeout=SOON) == [trial(at, *native) for at in range(3)]


def test_a_task_with_native_draws_can_wait_for_futures_of_seeded_tasks(cluster, native, caplog):
    def inner():
        cluster.as_executor().submit(lambda: trial(2, *native)).result()

    assert cluster.submit(lambda: trial(1, *native, inner)).result(timeout=SOON) == trial(1, *native)
    assert "may not be reproducible" not in caplog.text


def test_a_seeded_result_is_not_cached_if_another_task_drew_natively_beside_it(native, tmp_path):
    meeting = threading.Barrier(2, timeout=SOON)

    @af.cache_key(ignore="meeting")
    def seeded():
        return trial(1, *native, lambda: (meeting.wait(), meeting.wait()))

    def disturb(cluster):
        run = cluster.submit(seeded)
        meeting.wait()
        cluster.submit(lambda: native[1](), cache=False).wait(SOON)
        meeting.wait()
        run.result(timeout=SOON)

    with af.Cluster(cache=tmp_path / "cache") as cluster, pytest.warns(UserWarning, match="may have drawn"):
        disturb(cluster)


def test_the_hooked_generators_can_be_copied(cluster):
    cluster.submit(trial, 1).wait(SOON)
    for module in (random, np.random):
        generator = module.random.__self__
        data = pickle.dumps(generator)
        assert b"agentflow" not in data
        assert pickle.loads(data).random() == copy.deepcopy(generator).random() == module.random()


def chart(plt, number, between=lambda: None):
    pd.Series([0, number, 1]).plot(figsize=(1, 1))
    between()
    plt.savefig(picture := io.BytesIO())
    plt.close()
    return picture.getvalue()


def test_charts_with_their_own_settings_are_those_of_a_loop(cluster, plt):
    def styled(number):
        with plt.rc_context({"lines.linewidth": number + 1}):
            return chart(plt, number)

    assert cluster.map(styled, range(4)).result(timeout=SOON) == list(map(styled, range(4)))


def test_the_program_does_not_close_the_figures_of_running_tasks(cluster, plt):
    meeting = threading.Barrier(3, timeout=SOON)
    run = cluster.map(lambda at: chart(plt, at, lambda: (meeting.wait(), meeting.wait())), range(2))
    meeting.wait()
    plt.close("all")
    meeting.wait()
    assert run.result(timeout=SOON) == list(map(functools.partial(chart, plt), range(2)))


def test_tasks_draw_on_the_figure_of_the_program_and_leave_theirs_open(cluster, plt):
    axes = plt.gca()
    cluster.map(lambda at: len(plt.plot([at])), range(3)).result(timeout=SOON)
    cluster.submit(lambda: plt.figure().number).result(timeout=SOON)
    assert (len(axes.lines), plt.get_fignums()) == (3, [1, 2])


def test_own_generators_own_figures_unseeded_draws_and_numpy_need_no_turn(cluster, plt):
    def task():
        np.random.seed(1)
        figure = plt.Figure(figsize=(1, 1))
        figure.subplots().plot([random.random(), random.Random(1).random(), np.random.rand()])
        figure.savefig(io.BytesIO())
        return TURN.holder is None

    assert cluster.submit(task).result(timeout=SOON)


NUMBA = """
import random, numba, agentflow as af

def compiled(seed):
    random.seed(seed)
    return numba.njit(lambda: random.random() + random.getrandbits(1))() < 2

with af.Cluster(masters=1, workers=1) as cluster:
    assert cluster.submit(compiled, 1).result()
assert compiled(2)
"""


@pytest.mark.slow
def test_numba_compiles_draws_in_and_after_a_seeded_task():
    if not importlib.util.find_spec("numba"):
        pytest.skip("needs numba")
    # Its first compilation in a process fills its table of functions.
    subprocess.run([sys.executable, "-c", NUMBA], check=True)


def test_a_hooked_function_passes_for_the_native_one(cluster):
    names = {random.Random.random.__get__(random.seed.__self__): "random"}

    def look_up():
        random.seed(1)
        holder = type("Holder", (), {"draw": random.random})()
        assert b"agentflow" not in pickle.dumps(random.random)
        return names[random.random], holder.draw(), copy.deepcopy(random.random)()

    draw = random.Random(1).random
    assert cluster.submit(look_up).result(timeout=SOON) == ("random", draw(), draw())
