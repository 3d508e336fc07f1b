"""The CPU time of a task includes that of the programs which it runs."""

import asyncio
import subprocess
import sys
import time

import pytest
from polling import SOON

import agentflow as af
from agentflow.executors.child_time import ChildTime

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="Windows does not report it")

PROGRAM = [sys.executable, "-S", "-c", "import time\nwhile time.process_time() < 0.1: pass"]


@pytest.mark.slow
@pytest.mark.parametrize("executor", ["threads", "processes"])
def test_the_programs_of_plain_and_async_tasks_are_counted(executor):
    def convert(_):
        subprocess.run(PROGRAM, check=True)

    async def convert_async(item):
        await asyncio.to_thread(convert, item)

    with af.Cluster(masters=1, workers=1, max_tasks=1, executor=executor) as cluster:
        for fn, options in [(convert, {}), (convert_async, {}), (convert_async, {"concurrency": 2})]:
            run = cluster.map(fn, range(2), **options).wait(SOON)
            assert run.frames.attempts().cpu_s.sum() > 0.17


def test_a_child_counts_once_and_only_for_a_call_during_which_it_ended():
    children = ChildTime()
    children.refresh(before := time.monotonic())
    subprocess.run(PROGRAM, check=True)
    children.refresh(after := time.monotonic() - 0.05)  # a brief call claims nothing in any case
    assert children.claim(after) == 0
    assert children.claim(before) > 0.07
    assert children.claim(before) == 0
