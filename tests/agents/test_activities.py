"""Agents that act of their own accord, wherever they live."""

import asyncio
import functools

import pytest

import agentflow as af


def test_a_coroutine_of_an_agent_runs_beside_its_handlers_and_gives_its_result(home):
    a, b = home.agents("a", "b")
    b.on("task_request")(lambda message: 10 * message.content)
    heard = []
    a.on("notification")(lambda message: heard.append(message.content))

    async def gather(count, *, more):
        b.send_to_agent(af.AgentMessage("notification", "go on", to="a"))
        while not heard:
            await asyncio.sleep(0.01)
        return await asyncio.gather(*(a.request("b", number) for number in range(count))) + [more]

    started = a.start(gather, 3, more="!")
    assert "runs gather" in repr(a)
    assert started.result(60) == [0, 10, 20, "!"]
    assert home.until(lambda: "runs" not in repr(a))


def test_to_cancel_its_call_cancels_it_and_to_close_the_agent_does_too(home):
    a = home.agent("a")
    ended = []

    async def watch(name):
        ended.append("begun")
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(name)

    calls = [a.start(watch, name) for name in ("first", "second")]
    assert home.until(lambda: len(ended) == 2)
    calls[0].cancel()
    assert home.until(lambda: ended[2:] == ["first"])
    assert not calls[1].done
    a.close()
    assert home.until(lambda: ended[3:] == ["second"])
    with pytest.raises(af.Closed, match="while watch ran"):
        calls[1].result(60)
    with pytest.raises(af.Closed):
        a.start(watch, "third").result(60)


def test_an_agent_that_comes_back_begins_anew(sim):
    a = sim.agent("a")
    ticks = []

    async def tick():
        for number in range(5):
            ticks.append((number, round(sim.now)))
            await asyncio.sleep(10)
        return "done"

    ticking = a.start(tick)
    sim.run_for(15)
    sim.kill("a")
    sim.run_for(100)
    sim.restart("a")
    assert ticking.result() == "done"
    assert ticks == [(0, 0), (1, 10), *((number, 115 + 10 * number) for number in range(5))]


@pytest.mark.parametrize("away", [0, 2])
def test_what_a_coroutine_returns_because_its_agent_went_down_is_no_result(sim, away):
    a = sim.agent("a")

    async def measure():
        try:
            await asyncio.sleep(5)
            return "whole"
        except asyncio.CancelledError:
            return "cut short"

    measuring = a.start(measure)
    sim.run_for(1)
    sim.kill("a")
    sim.run_for(away)
    sim.restart("a")
    assert measuring.result() == "whole"
    assert sim.now == pytest.approx(6 + away, abs=0.1)


def test_an_error_that_nobody_waits_for_is_logged_with_its_traceback_and_others_are_raised(sim, caplog):
    a = sim.agent("a")

    async def fail():
        raise LookupError("no plan")

    lonely = a.start(fail)
    sim.run_for(1)
    assert [(each.getMessage(), each.exc_info[0]) for each in caplog.records] == [
        ("fail of agent a raised", LookupError)
    ]
    assert lonely.done
    caplog.clear()
    with pytest.raises(LookupError, match="no plan"):
        a.start(fail).result()
    assert not caplog.records


def test_a_story_longer_than_an_hour_is_waited_for_if_told_so(sim):
    a = sim.agent("a")
    sleeping = a.start(asyncio.sleep, 10_000, "rested")
    with pytest.raises(
        af.TimedOut, match=r"an hour of virtual time; the call is still pending, so result\(timeout=...\)"
    ):
        sleeping.result()
    assert sleeping.result(timeout=10_000) == "rested"
    assert sim.now == pytest.approx(10_000)


def test_what_a_handler_starts_is_a_conversation_of_its_own(sim):
    a, b = sim.agent("a"), sim.agent("b")
    b.on("notification")(lambda message: None)

    async def tell():
        a.send_to_agent(af.AgentMessage("notification", "later", to="b", id="later"))

    @a.on("task_request")
    async def promise(message):
        a.start(tell)
        return "soon"

    assert b.request("a").result() == "soon"
    sim.run_for(1)
    assert len(sim.frames.mail("later")) == 1


def test_a_simulation_with_agents_that_act_can_go_back(sim):
    a = sim.agent("a")
    sim.agent("b").on("notification")(print_nothing)
    a.start(beat, a, 3)
    sim.run_for(4.5)
    sim.prove_deterministic()
    before = sim.trace.digest()
    assert "sim.agent('a').start(beat" in sim.script()
    sim.rewind(to=2)
    sim.run_for(2.5)
    assert sim.trace.digest() == before


async def beat(agent, times):
    for number in range(times):
        agent.broadcast(af.AgentMessage("notification", number))
        await asyncio.sleep(1)


def print_nothing(message):
    pass


@pytest.mark.parametrize("wrong", [print_nothing, beat(None, 0), 5])
def test_what_is_no_coroutine_function_is_refused_with_the_way_to_write_it(sim, wrong):
    with pytest.raises(af.InvalidConfig, match="the function itself"):
        sim.agent("a").start(wrong)


@pytest.mark.parametrize("wrap", [lambda fn: fn, functools.partial])
def test_starting_an_edited_function_cancels_its_earlier_version_also_in_a_replay(sim, wrap):
    a, other = sim.agent("a"), sim.agent("other")
    seen = []

    def define(version):
        cell = {"asyncio": asyncio, "seen": seen}
        exec(f"async def watch(what):\n await asyncio.sleep(10)\n seen.append(({version}, what))", cell)
        return wrap(cell["watch"])

    old, new = define(1), define(2)
    replaced = a.start(old, "pump")
    other.start(old, "door")
    sim.run_for(1)
    a.start(new, "pump")
    a.start(new, "valve")
    sim.run_for(20)
    with pytest.raises(asyncio.CancelledError):
        replaced.result()
    sim.rewind(to=15)
    assert sorted(seen) == sorted(2 * [(1, "door"), (2, "pump"), (2, "valve")])


def test_closures_and_namesakes_in_one_file_do_not_replace_each_other(sim):
    def make(number):
        if number:

            async def work():
                return await asyncio.sleep(1, number)
        else:

            async def work():
                return await asyncio.sleep(1, "none")

        return work

    calls = [sim.agent("a").start(make(number)) for number in range(3)]
    assert [call.result() for call in calls] == ["none", 1, 2]
