"""Draws are routed only after a call has seeded, and that moment disturbs no stream."""

import contextlib
import contextvars
import functools
import itertools
import os
import pickle
import queue
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from polling import SOON, until

import agentflow as af
from agentflow._util import patching
from agentflow._util.patching import FOR_TASKS
from agentflow.execution.global_state import early_draws, numpy_lock, python_generator
from agentflow.execution.global_state.calls import LOCK
from agentflow.runtime.watchdog import stack_of, thread_ids
from agentflow.serialization import pickling

GENERATORS = {
    "python": (random.seed, lambda: random.gauss(), lambda seed: random.Random(seed).gauss),
    "numpy": (np.random.seed, lambda: np.random.normal(), lambda seed: np.random.RandomState(seed).normal),
}
each_generator = pytest.mark.parametrize(("seed", "draw", "twin"), GENERATORS.values(), ids=GENERATORS)


@pytest.fixture(autouse=True)
def _no_patches():
    until(lambda: not FOR_TASKS.holders)


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1, max_tasks=4) as cluster:
        yield cluster


@contextlib.contextmanager
def running_task(cluster):
    """Keep the patches in place."""
    meeting = threading.Barrier(2, timeout=SOON)
    run = cluster.submit(lambda: (meeting.wait(), meeting.wait()), cache=False)
    meeting.wait()
    try:
        yield
    finally:
        meeting.wait()
        run.wait(SOON)


def take(draw, count):
    return [draw() for _ in range(count)]


@af.cache_key(version=1)
def our_functions_in(draw):
    """Return the names of the Python functions that a draw runs, apart from those of this module and `gauss`."""
    names = set()
    sys.setprofile(lambda frame, *_: names.add(frame.f_code.co_name))
    try:
        draw()
    finally:
        sys.setprofile(None)
    return names - {"our_functions_in", "<lambda>", "gauss"}


def is_a_seed_waiting():
    frames = (frame for thread in thread_ids() for frame in stack_of(thread))
    return any(frame.f_code is early_draws.EarlyDraws.wait.__code__ for frame in frames)


@each_generator
def test_a_draw_runs_none_of_our_code_until_a_call_seeds(cluster, seed, draw, twin):
    probes = queue.SimpleQueue()
    with running_task(cluster):
        seed(1)
        cluster.submit(lambda: (seed(), random.Random(1), np.random.RandomState(1))).wait(SOON)
        assert not our_functions_in(draw)
        probes.put(lambda: our_functions_in(draw))
        assert not cluster.submit(lambda: probes.get()()).result(timeout=SOON)
        cluster.submit(lambda: seed(1)).wait(SOON)
        assert our_functions_in(draw)


def test_a_cache_looks_only_at_the_first_draw_of_a_call_and_routes_only_while_tasks_run(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(patching, "LINGER_SECS", 0.01)

    def draw_twice():
        return np.random.rand(), our_functions_in(np.random.rand)

    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster:
        cluster.submit(lambda: np.random.seed(1), cache=False).wait(SOON)
        until(lambda: not FOR_TASKS.holders)
        with pytest.warns(UserWarning, match="unseeded random numbers"):
            _, later = cluster.submit(draw_twice).result(timeout=SOON)
        assert later == our_functions_in(np.random.rand) == {"_report_draw"}


@pytest.mark.parametrize("module", [random, np.random], ids=["python", "numpy"])
def test_a_first_state_that_a_call_sets_brings_its_pending_normal_number(cluster, module):
    own = random.Random(1) if module is random else np.random.RandomState(1)
    draw, get, set_ = (
        ("gauss", "getstate", "setstate") if module is random else ("normal", "get_state", "set_state")
    )
    getattr(own, draw)()
    state, restore = getattr(own, get)(), getattr(module, set_)
    run = cluster.submit(lambda: (restore(state), take(getattr(module, draw), 3))[1])
    assert run.result(timeout=SOON) == take(getattr(own, draw), 3)


def test_the_program_keeps_its_pending_normal_number_when_a_call_sets_the_state_of_random(cluster):
    expected = take(random.Random(2).gauss, 2)
    random.seed(2)
    first = random.gauss()
    with running_task(cluster):
        cluster.submit(lambda: random.setstate(state=random.Random(1).getstate())).wait(SOON)
    assert [first, random.gauss()] == expected


class HeldItems:
    """A population whose first use blocks until `resume` is set."""

    def __init__(self):
        self.is_used, self.resume = threading.Event(), threading.Event()

    def __len__(self):
        return 1000

    def __getitem__(self, at):
        self.is_used.set()
        self.resume.wait(SOON)
        return at


def overlap(cluster, seed, draw, early, resume):
    """Resume an early draw during a call's first seed, or after it if that does not wait. Return the call's numbers."""
    has_seeded = threading.Event()

    def seeded():
        seed(1)
        first = draw()
        has_seeded.set()
        early.result(SOON)
        return [first, *take(draw, 3)]

    run = cluster.submit(seeded)
    until(lambda: has_seeded.is_set() or is_a_seed_waiting())
    resume.set()
    return run.result(timeout=SOON)


def test_a_first_seed_waits_for_a_thread_that_is_inside_a_function_of_random(cluster):
    items = HeldItems()
    random.seed(2)
    with ThreadPoolExecutor(1) as pool:
        early = pool.submit(random.choices, items, k=5)
        items.is_used.wait(SOON)
        numbers = overlap(cluster, random.seed, random.gauss, early, items.resume)
    assert numbers == take(random.Random(1).gauss, 4)
    assert early.result() == random.Random(2).choices(range(1000), k=5)


def test_a_first_seed_does_not_wait_for_another_generator(cluster):
    items = HeldItems()
    with ThreadPoolExecutor(1) as pool:
        other = pool.submit(random.Random(1).choices, items)
        items.is_used.wait(SOON)
        cluster.submit(lambda: random.seed(1)).wait(SOON)
        assert not other.done()
        items.resume.set()


def test_a_first_seed_waits_for_a_thread_that_is_about_to_take_the_lock_of_numpy(cluster):
    has_entry, resume = threading.Event(), threading.Event()

    def hold_before_lock(lock):
        enter = lock.enter
        if threading.current_thread().name.startswith("early"):
            has_entry.set()
            resume.wait(SOON)
        return enter

    twin = np.random.RandomState(2)
    np.random.seed(2)
    assert np.random.normal() == twin.normal()
    with running_task(cluster), ThreadPoolExecutor(1, "early") as pool:
        numpy_lock.watch_draws(FOR_TASKS, hold_before_lock)
        early = pool.submit(np.random.normal)
        has_entry.wait(SOON)
        numbers = overlap(cluster, np.random.seed, np.random.normal, early, resume)
    assert numbers == take(np.random.RandomState(1).normal, 4)
    assert [early.result(), np.random.normal()] == take(twin.normal, 2)


def test_a_first_seed_waits_for_a_draw_under_the_lock_from_before_the_patches(cluster):
    leave = np.random.get_bit_generator().lock.__exit__  # as NumPy holds it during a draw
    run = cluster.submit(lambda: np.random.seed(1))
    until(lambda: run.done or is_a_seed_waiting())
    assert not run.done
    del leave
    run.wait(SOON)


def test_generators_that_share_the_global_bits_do_not_delay_a_seed(cluster, monkeypatch):
    monkeypatch.setattr(early_draws, "DEADLOCK_SECS", 0)
    kept = [np.random.Generator(np.random.get_bit_generator())]
    with running_task(cluster):
        kept.append(np.random.Generator(np.random.get_bit_generator()))
        cluster.submit(lambda: np.random.seed(1)).wait(SOON)
        assert not numpy_lock.EARLY_DRAWS.are_possible
        assert kept[0].random() != kept[1].random()


def test_a_seed_beside_a_draw_that_does_not_end_is_reported_and_not_cached(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(early_draws, "DEADLOCK_SECS", 0.01)
    items = HeldItems()
    with ThreadPoolExecutor(1) as pool, af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster:
        pool.submit(random.choices, items)
        items.is_used.wait(SOON)
        with pytest.warns(UserWarning, match="has been in one draw"):
            cluster.submit(lambda: (random.seed(1), random.random())).result(timeout=SOON)
        items.resume.set()
    until(lambda: "may not be reproducible" in caplog.text)


def test_the_wait_of_a_first_seed_counts_from_that_seed_and_not_from_the_routing(cluster, monkeypatch):
    items = HeldItems()
    with ThreadPoolExecutor(1) as pool, running_task(cluster):
        early = pool.submit(random.choices, items)
        items.is_used.wait(SOON)
        with monkeypatch.context() as patcher:
            patcher.setattr(early_draws, "DEADLOCK_SECS", 0)
            cluster.submit(lambda: None, task_seed=1).wait(SOON)  # it routes, and need not wait
        numbers = overlap(cluster, random.seed, random.gauss, early, items.resume)
    assert numbers == take(random.Random(1).gauss, 4)
    assert not python_generator._EARLY_DRAWS._has_warned


@pytest.mark.parametrize("name", ["random", "getrandbits"])
def test_a_native_draw_that_was_unpickled_before_the_first_seed_is_routed_after_it(cluster, name):
    def seeded():
        random.seed(1)
        contextvars.Context().run(draw)  # as another task would
        return random.random()

    with running_task(cluster):
        # A home's worker and executor="auto" get a function's globals in this way.
        copy = pickle.loads(pickling.dumps(getattr(random, name)))
        draw = functools.partial(copy, 8) if name == "getrandbits" else copy
        assert not our_functions_in(draw)
        assert cluster.submit(seeded).result(timeout=SOON) == random.Random(1).random()
        assert pickle.loads(pickling.dumps(getattr(random, name))) is copy


def test_a_draw_before_a_seed_is_not_cached_although_the_call_leaves_the_state_as_it_was(tmp_path):
    def seed_late():
        return np.random.rand(), np.random.seed(1), np.random.set_state(state)

    state = np.random.get_state()
    with (
        af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster,
        pytest.warns(UserWarning, match="unseeded random numbers"),
    ):
        cluster.submit(seed_late).result(timeout=SOON)


def test_a_cancelled_call_stops_waiting_for_a_draw(cluster):
    items = HeldItems()
    with ThreadPoolExecutor(1) as pool:
        early = pool.submit(random.choices, items)
        items.is_used.wait(SOON)
        run = cluster.submit(lambda: random.seed(1))
        until(is_a_seed_waiting)
        run.cancel()
        until(lambda: not is_a_seed_waiting())
        assert not early.done()
        items.resume.set()


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.filterwarnings("ignore:.*fork")
def test_a_forked_child_does_not_wait_for_the_draws_of_its_parent(cluster):
    with running_task(cluster):
        entry = numpy_lock.DrawLock.enter  # as a thread holds it that waits for the lock
        if not (child := os.fork()):
            numpy_lock.start_routing(LOCK.acquire)
            os._exit(numpy_lock.EARLY_DRAWS._have_ended())
        del entry
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 1


class SlowItems:
    def __len__(self):
        return 2**50

    def __getitem__(self, at):
        sum(range(3000))
        return at


@pytest.fixture
def _frequent_switches():
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    yield
    sys.setswitchinterval(interval)


@pytest.mark.slow
@pytest.mark.usefixtures("_frequent_switches")
@pytest.mark.parametrize("options", [{}, {"task_seed": 1}], ids=str)
@each_generator
def test_a_first_seed_among_threads_that_draw_hard_disturbs_no_stream(seed, draw, twin, options):
    def draw_many():
        if seed is GENERATORS["python"][0]:
            # It must outlast the installation of the routing.
            return random.choices(SlowItems(), k=2000)
        return np.random.normal(size=2001).tolist()

    def draw_until(stop):
        batches = []
        while not stop.is_set():
            batches.append(draw_many())
        return batches

    def seeded():
        seed(1)
        return take(draw, 301)

    for _ in range(2):
        stop = threading.Event()
        with (
            af.Cluster(masters=1, workers=1) as cluster,
            running_task(cluster),
            ThreadPoolExecutor(4) as pool,
        ):
            seed(2)
            threads = [pool.submit(draw_until, stop) for _ in range(4)]
            try:
                numbers = cluster.submit(seeded, **options).result(timeout=SOON)
            finally:
                stop.set()
        assert numbers == take(twin(1), 301)
        batches = [batch for each in threads for batch in each.result()]
        seed(2)
        assert sorted(itertools.chain(*batches)) == sorted(itertools.chain(*take(draw_many, len(batches))))
