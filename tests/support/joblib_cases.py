"""A pytest plugin that runs the backend cases of joblib's own `test_parallel.py` on a cluster.

    PYTHONPATH=tests/support pytest -p joblib_cases --pyargs joblib.test.test_parallel [--executor processes]

That module runs its cases on every backend that is registered when it is imported.
"""

import multiprocessing

import joblib.parallel
import pytest

import agentflow as af

NAME = "agentflow"

CANNOT_APPLY = {f"test_nested_loop[{parent}-{NAME}]" for parent in ("loky", "back_compat_backend")}
"""These ask for the backend by name in a process of loky, where nothing has registered it."""

NEED_THREADS = {f"test_nested_loop[{NAME}-{NAME}]"}
"""This does the same in a worker process of the cluster."""


def pytest_addoption(parser):
    parser.addoption("--executor", default="threads")


def pytest_configure(config):
    cluster = af.Cluster(masters=1, workers=2, max_tasks=2, executor=config.getoption("--executor"))
    config.add_cleanup(cluster.close)
    with cluster.as_joblib():
        backend, _ = joblib.parallel.get_active_backend()
    joblib.register_parallel_backend(NAME, lambda **_: backend)
    config.addinivalue_line("markers", "thread_unsafe: a marker of joblib")


def pytest_collection_modifyitems(config, items):
    ours = NAME, joblib.parallel.BACKENDS[NAME]()
    items[:] = [
        item
        for item in items
        if hasattr(item, "callspec") and any(each in ours for each in item.callspec.params.values())
    ]
    failing = CANNOT_APPLY | (set() if config.getoption("--executor") == "threads" else NEED_THREADS)
    if multiprocessing.get_start_method() != "fork":  # only a forked process inherits the registration
        failing.add(f"test_nested_loop[multiprocessing-{NAME}]")
    for item in items:
        if item.name in failing:
            item.add_marker(pytest.mark.xfail(reason="not registered there", raises=ValueError, strict=True))
