"""When a rate-limited call tells its worker that it has begun."""

import asyncio

from agentflow.core.nodes.worker import Called
from agentflow.execution.announced_call import AnnouncedCall
from agentflow.executors import perform


def test_a_function_is_announced_before_it_runs():
    events = []
    perform(AnnouncedCall(lambda: events.append("runs"), 7, events.append))
    assert events == [Called(7), "runs"]


def test_a_coroutine_is_announced_only_after_it_has_stopped_blocking_its_loop():
    events = []

    async def fetch():
        events.append("imports")
        await asyncio.sleep(0)
        events.append("resumes")
        return 200

    assert perform(AnnouncedCall(fetch, 7, events.append)).value == 200
    assert events == ["imports", Called(7), "resumes"]
