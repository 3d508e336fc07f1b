"""Agents that handle several messages at the same time, wherever they live."""

import asyncio
import threading

import pytest

import agentflow as af


class Model:
    """A handler that answers when it is told to, and notes what it began on and how many it had at once."""

    def __init__(self):
        self.begun, self.most, self.at_work, self.released = [], 0, 0, set()

    async def __call__(self, message):
        self.begun.append(message.content)
        self.at_work += 1
        self.most = max(self.most, self.at_work)
        while message.content not in self.released:
            await asyncio.sleep(0.01)
        self.at_work -= 1
        return message.content


def test_an_agent_is_at_work_on_as_many_messages_as_it_may_and_begins_them_in_order(home):
    a, b, model = home.agent("a"), home.agent("b", parallel=3), Model()
    b.on("task_request")(model)
    asked = [a.request("b", number, timeout_ms=60_000) for number in range(6)]
    assert home.until(lambda: len(model.begun) == 3)
    home.let_pass(0.05)
    assert model.begun == [0, 1, 2]
    assert (b.stats().handling, b.stats().mailbox) == (3, 3)
    model.released.add(1)  # not the first
    assert asked[1].result(60) == 1
    assert home.until(lambda: len(model.begun) == 4)
    model.released |= set(range(6))
    assert [call.result(60) for call in asked] == list(range(6))
    assert (model.begun, model.most) == (list(range(6)), 3)
    assert home.until(lambda: b.stats().handling == 0)


def test_an_agent_that_waits_for_another_can_be_asked_back_by_it(home):
    user, planner, critic = home.agent("user"), home.agent("planner", parallel=2), home.agent("critic")

    @planner.on("resource_query")
    async def goal(message):
        return "a short text"

    @planner.on("task_request")
    async def plan(message):
        return await planner.request("critic", message.content, timeout_ms=30_000)

    @critic.on("task_request")
    async def judge(message):
        return [message.content, await critic.request("planner", msg_type="resource_query")]

    assert user.request("planner", "otters", timeout_ms=30_000).result(60) == ["otters", "a short text"]


def test_who_asks_back_an_agent_that_waits_for_it_is_told_of_the_circle(sim):
    user, planner, critic = sim.agent("user"), sim.agent("planner"), sim.agent("critic")
    planner.on("resource_query")(lambda message: "a short text")

    @planner.on("task_request")
    async def plan(message):
        return await planner.request("critic")

    @critic.on("task_request")
    async def judge(message):
        return await critic.request("planner", msg_type="resource_query", timeout_ms=1000)

    with pytest.raises(af.RemoteError) as caught:
        user.request("planner").result()
    told = caught.value.__cause__.__cause__
    assert isinstance(told, af.RequestTimeout)
    assert str(told) == (
        "planner did not answer critic/1 in time: it has not started, because it is still handling user/1 from user, which may be "
        "waiting for critic in turn. Let planner handle several messages at once with parallel=, or allow more with "
        "timeout_ms"
    )
    assert (told.agent, told.request) == ("planner", "critic/1")


def test_plain_handlers_run_in_as_many_threads(kernel):
    a, b = kernel.agent("a"), kernel.agent("b", parallel=3)
    met = threading.Barrier(3)
    b.on("task_request")(lambda message: met.wait(60) >= 0 and threading.current_thread().name)
    for _ in range(2):  # the second time in the same threads
        asked = [a.request("b", timeout_ms=60_000) for _ in range(3)]
        assert {call.result(60) for call in asked} == {"agentflow-agent-b"}
    assert sum(thread.name == "agentflow-agent-b" for thread in threading.enumerate()) == 3
    b.close()
    assert not [thread for thread in threading.enumerate() if thread.name == "agentflow-agent-b"]


def test_a_crash_ends_all_that_an_agent_is_at_work_on(sim):
    a, b, model = sim.agent("a"), sim.agent("b", parallel=3), Model()
    b.on("task_request")(model)
    asked = [a.request("b", number) for number in range(3)]
    sim.run_for(0.5)
    sim.kill("b")
    for call in asked:
        with pytest.raises(af.PeerDown):
            call.result()
    sim.restart("b")
    model.released.add("again")
    assert a.request("b", "again").result() == "again"
    assert model.at_work == 3, "a handler went on after the crash"


def test_the_verdict_on_messages_knows_that_quick_ones_may_overtake_slow_ones(sim):
    a, b = sim.agent("a"), sim.agent("b", parallel=4)

    @b.on("notification")
    async def nap(message):
        await asyncio.sleep(message.content)

    for seconds in (4, 3, 2, 1):
        a.send_to_agent(af.AgentMessage("notification", seconds, to="b"))
    sim.run_for(10)
    assert b.stats().handled == 4
    assert sim.check()


@pytest.mark.parametrize("parallel", [0, -1, 1.5, "many"])
def test_the_number_of_messages_at_a_time_is_checked(sim, parallel):
    with pytest.raises(af.InvalidConfig) as caught:
        sim.agent("a", parallel=parallel)
    assert caught.value.field == "parallel"
