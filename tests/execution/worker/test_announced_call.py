"""When a rate-limited call tells its worker that it has begun."""

import asyncio
import functools

from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.worker import Called
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.execution.worker.attempt import Attempts, BatchContext
from agentflow.executors import perform


def announced(fn, events):
    attempts = Attempts(
        [Order(7, "run-1", 0, "t", 1, "")],
        lambda *_: functools.partial(fn),
        BatchContext(announce=events.append),
        CallerSettings(),
    )
    return lambda: attempts.run(0, None)


def test_a_function_is_announced_before_it_runs():
    events = []
    perform(announced(lambda: events.append("runs"), events))
    assert events == [Called(7), "runs"]


def test_a_coroutine_is_announced_only_after_it_has_stopped_blocking_its_loop():
    events = []

    async def fetch():
        events.append("imports")
        await asyncio.sleep(0)
        events.append("resumes")
        return 200

    assert perform(announced(fetch, events)).value == 200
    assert events == ["imports", Called(7), "resumes"]
