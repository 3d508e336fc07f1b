"""Agents that answer as they did before."""

import asyncio

import pytest

import agentflow as af


def team(place, plan):
    """The agents whose work is tried again."""
    planner = place.agent("planner")

    @planner.on("task_request")
    async def work(message):
        return await plan(planner, message.content)

    return place.agent("user")


async def draft(planner, topic):
    """Ask until the model is not overloaded, then read what the critic says."""
    while True:
        try:
            text = await planner.request("model", topic)
            break
        except af.RemoteError:
            await asyncio.sleep(1)
    return [text, [word async for word in planner.stream("critic", text)]]


@pytest.fixture(scope="module")
def mail():
    """What was said when a model and a critic were there."""
    sim = af.Simulation(masters=0, seed=1)
    tries = []

    @sim.agent("model").on("task_request")
    async def complete(message):
        await asyncio.sleep(2)
        tries.append(message.content)
        if len(tries) < 3:
            raise RuntimeError("overloaded")
        return f"{message.content} eat fish"

    @sim.agent("critic").on("task_request")
    async def judge(message):
        yield "too"
        yield "short"

    assert team(sim, draft).request("planner", "otters", timeout_ms=60_000).result() == [
        "otters eat fish",
        ["too", "short"],
    ]
    return sim.frames.mail()


@pytest.fixture
def sim(mail):
    """Another simulation, in which the model and the critic are only a record."""
    sim = af.Simulation(masters=0, seed=2)
    for name in ("model", "critic"):
        sim.agent(name).replay(mail)
    return sim


def test_the_same_questions_get_the_same_answers_errors_and_parts_after_the_same_time(sim):
    user = team(sim, draft)
    asked = user.request("planner", "otters", timeout_ms=60_000)
    assert asked.result() == ["otters eat fish", ["too", "short"]]
    assert sim.now == pytest.approx(8, abs=0.2)
    sim.run_for(1)
    sim.prove_deterministic()
    sim.rewind(to=3)
    sim.run_for(10)
    assert sim.frames.mail().content.tolist()[-1] == ["otters eat fish", ["too", "short"]]


def test_a_changed_agent_is_tried_against_the_record_and_hears_what_is_not_in_it(sim):
    async def shout(planner, topic):
        return await planner.request("model", topic.upper())

    with pytest.raises(af.RemoteError, match="model has no recorded answer to 'OTTERS'"):
        team(sim, shout).request("planner", "otters").result()


def test_a_message_that_wants_no_answer_needs_none_in_the_record(sim, caplog):
    sim.agent("user").send_to_agent(af.AgentMessage("notification", "hello", to="model"))
    sim.run_for(1)
    assert sim.agent("model").stats().handled == 1
    assert not caplog.records


def test_who_said_nothing_cannot_be_replayed(sim, mail):
    with pytest.raises(af.InvalidConfig, match="no answers from 'user'"):
        sim.agent("user").replay(mail)
