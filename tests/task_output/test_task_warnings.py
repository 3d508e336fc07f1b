"""The warnings of tasks, in a program that leaves them to Python. pytest would record them."""

import subprocess
import sys

import pytest

from agentflow.core.control.commands import MAX_WARNINGS, TaskWarning
from agentflow.task_output.task_warnings import ShownWarnings

PROGRAM = """
import asyncio, sys, warnings
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
import agentflow as af

class Diverged(UserWarning):
    def __init__(self, kind, steps):
        super().__init__(f"kind {kind} after {steps}")

def fit(x):
    with warnings.catch_warnings():  # as in scikit-learn: Python then forgets what it has shown
        warnings.warn(Diverged(x % 2, 9))
    warnings.warn("muted", FutureWarning)

async def fetch():
    warnings.warn("slow")
    await asyncio.sleep(0)
    raise ConnectionError

warnings.filterwarnings("ignore", category=FutureWarning, module="__main__")
kind = sys.argv[1]
executor = ProcessPoolExecutor(1, get_context("spawn")) if kind == "pool" else kind
where = {"home": sys.argv[2]} if kind == "home" else {"executor": executor}
with af.Cluster(masters=1, workers=1, max_tasks=1, **where) as cluster:
    cluster.map(fit, range(40)).result()
    cluster.submit(fit, 1).result()
    cluster.submit(fetch, max_running=2).wait()
    with warnings.catch_warnings(action="ignore"):
        cluster.submit(lambda: warnings.warn("hushed")).result()
    print("end", file=sys.stderr)
    cluster.shutdown()
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["threads", "processes", "pool", "home"])
def test_each_distinct_warning_that_the_filters_allow_is_shown_once_before_the_wait_ends(kind, tmp_path):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, kind, tmp_path], capture_output=True, text=True, timeout=150
    )
    shown = [
        each.split(": ", 1)[-1] for each in done.stderr.splitlines() if each.startswith(("<string>", "end"))
    ]
    assert shown == ["Diverged: kind 0 after 9", "Diverged: kind 1 after 9", "UserWarning: slow", "end"], (
        done.stderr
    )


def test_a_line_with_ever_new_texts_is_cut_off_and_an_unknown_class_keeps_its_name_and_base():
    shown, classes = ShownWarnings(), (("elsewhere", "Gap"), ("builtins", "RuntimeWarning"))
    with pytest.warns(RuntimeWarning) as seen:  # noqa: PT031
        for gap in range(100):
            shown.show(TaskWarning(f"gap {gap}", classes, "fit.py", 1, "fit"), is_filtered=False)
    assert [each.category.__name__ for each in seen] == ["Gap"] * MAX_WARNINGS
    assert "further warnings" in str(seen[-1].message)
