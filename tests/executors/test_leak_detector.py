"""When a worker process is replaced for its memory."""

import os
import sys

import pytest

import agentflow as af
from agentflow.executors.leaks import LeakDetector, next_allowance


@pytest.mark.parametrize(
    ("sizes_mb", "leaks"),
    [
        pytest.param([50, 150, 250, 350, 450, 550], True, id="steady growth"),
        pytest.param([50, 550, 1050], True, id="two large steps"),
        pytest.param([50, 60, 2060, 2070, 2080], False, id="a late import"),
        pytest.param([8000, 8300, 8600, 8900], False, id="little beside a large model"),
    ],
)
def test_only_repeated_growth_is_a_leak(sizes_mb, leaks):
    memory = []
    detector, found = LeakDetector(lambda: memory[-1], 0), []
    for size in sizes_mb:
        memory.append(size * 10**6)
        found.append(bool(detector.leaked_bytes(0, lambda: None)))
    assert found == [False] * (len(sizes_mb) - 1) + [leaks]


def test_what_clearing_the_caches_frees_is_no_leak():
    cache = []
    detector = LeakDetector(lambda: 1 + sum(cache), 0)
    for _ in range(10):
        assert not detector.leaked_bytes(0, cache.clear)
        cache.append(200_000_000)


def test_a_real_leak_is_allowed_only_a_share_of_the_memory(monkeypatch):
    monkeypatch.setattr("agentflow._util.system.cgroups.memory_limits", lambda: {"container": 800})
    assert [next_allowance(size, processes=2) for size in (20, 40, 80, 160)] == [40, 80, 100, 100]


def test_memoized_models_are_taken_for_a_leak_only_once_and_with_a_warning(runners, ends, caplog):
    def predict(name):
        from agentflow.executors import leaks

        leaks.LEAK_BYTES, leaks.detector._every_secs = 30_000_000, 0
        models = vars(sys).setdefault("models", {})
        if name not in models:
            models[name] = b"x" * 20_000_000
        return os.getpid()

    runner = runners("processes", 1)
    for key in range(16):
        runner.start(key, lambda key=key: predict(key % 4), ends)
    assert len({each.value for each in ends.take(16).values()}) == 2
    assert [each.levelname for each in caplog.records if "replaces a process" in each.message] == ["WARNING"]


@pytest.mark.slow
def test_a_process_keeps_its_models_and_is_replaced_for_a_leak(runners, ends):
    def be_strict():
        from agentflow.executors import leaks

        leaks.LEAK_BYTES, leaks.detector._every_secs = 10_000_000, 0

    model = af.once_per_process(lambda name: b"x" * 20_000_000)

    def leak(_):
        vars(sys).setdefault("leaked", []).append(b"x" * 20_000_000)

    def pids(fn, count):
        for key in range(count):
            runner.start(key, lambda key=key: (fn(key), os.getpid())[1], ends)
        outcomes = ends.take(count).values()
        assert all(each.ok for each in outcomes)
        return {each.value for each in outcomes}

    runner = runners("processes", 1)
    assert pids(lambda _: be_strict(), 1) == pids(model, 4)
    assert len(pids(leak, 6)) == 2
