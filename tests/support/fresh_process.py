"""Runs the tests of a module in one new process, which its fixture `process` provides."""

import contextlib
import pkgutil
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context


@contextlib.contextmanager
def fresh_process(prepare):
    """Yield a pool of one process, in which `prepare` has run."""
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        pool.submit(prepare).result()
        yield pool


def in_fresh_process(body):
    """Make a test of a function without arguments. It runs in an empty folder."""

    def test(process, tmp_path):
        process.submit(_run, f"{body.__module__}:{body.__name__}.body", tmp_path).result()

    test.body = body
    return test


def _run(name, folder):
    with contextlib.chdir(folder):
        pkgutil.resolve_name(name)()
