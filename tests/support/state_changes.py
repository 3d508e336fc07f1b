"""Changes that a task or a set-up can make to its process, and the tasks that make and show them."""

import contextlib
import importlib
import locale
import os
import sys
import time

from polling import SOON

from agentflow.executors.interpreter_settings import read_settings, write_setting

NAMES = {"import_module": importlib.import_module} | {
    module.__name__: module for module in (locale, os, sys, time)
}

SET_UP = """
import os, sys
os.environ["AF_SET_UP"] = "1"
os.chdir(os.sep)
sys.path.append("/set/up")
sys.setrecursionlimit(8888)
"""
LOOK = "os.environ.get('AF_SET_UP'), os.getcwd(), '/set/up' in sys.path, sys.getrecursionlimit()"
SEEN = ("1", os.sep, True, 8888)


def call(cluster, statement="", expression="None", **options):
    """Execute a statement in a run of its own, and return the value of an expression after it."""
    names = NAMES

    def task():
        exec(statement, dict(names))
        return eval(expression, dict(names))

    return cluster.submit(task, **options).result(timeout=SOON)


def check_that_the_set_up_stays(cluster):
    assert call(cluster, expression=LOOK) == SEEN
    call(cluster, "os.chdir(sys.prefix)")
    assert call(cluster, expression=LOOK) == SEEN


@contextlib.contextmanager
def restoring_settings():
    before = read_settings()
    try:
        yield
    finally:
        for name, value in before.items():
            write_setting(name, value)
