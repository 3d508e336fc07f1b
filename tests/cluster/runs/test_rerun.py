"""`Run.rerun` calls a function as its task."""

import asyncio

import pytest

import agentflow as af


def report():
    af.current_task().progress(1, 2)
    return "done"


async def report_later():
    return report()


@pytest.mark.parametrize("function", [report, report_later])
def test_a_rerun_has_a_current_task_also_in_a_running_event_loop(live, function):
    run = live.submit(function).wait()

    async def cell():
        return run.rerun()

    assert run.rerun() == asyncio.run(cell()) == "done"
    assert af.current_task() is None
