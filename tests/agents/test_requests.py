"""Which handler a request reaches, how long it may take, and what its error shows."""

import asyncio
import enum
import traceback

import pytest

import agentflow as af


@pytest.mark.parametrize(
    ("topic", "subject"),
    [("summarize", "summarize"), ("text.*", "text.short"), ("resource_query",) * 2, ("$stop", "$stop")],
)
def test_every_kind_of_request_reaches_the_handler_of_its_subject(sim, topic, subject):
    user, writer = sim.agent("user"), sim.agent("writer")
    writer.on(topic)(lambda message: "named")
    writer.on("task_request")(lambda message: "general")
    assert user.request("writer", subject=subject).result() == "named"
    assert list(user.stream("writer", subject=subject)) == ["named"]
    assert user.request_all(["writer"], subject=subject).result() == {"writer": "named"}
    assert user.request("writer").result() == "general"


def test_a_subject_that_cannot_be_served_is_named_in_the_error(sim):
    user = sim.agent("user")
    with pytest.raises(af.NoResponders, match=r"on\('summarize'\)"):
        user.request("user", subject="summarize").result()
    with pytest.raises(af.InvalidConfig, match="subject='summarize'"):
        user.request("user", msg_type="summarize")
    with pytest.raises(af.InvalidConfig, match="wildcard"):
        user.request("user", subject="text.*")


def test_recorded_replies_are_told_apart_by_subject(sim):
    sim.agent("writer").on(lambda message: message.subject)
    for subject in ("long", None, "short"):
        sim.agent("user").request("writer", "text", subject=subject).result()
    again = af.Simulation(masters=0)
    again.agent("writer").replay(sim.frames.mail())
    assert again.agent("user").request("writer", "text", subject="short").result() == "short"


@pytest.mark.parametrize(("inner_ms", "waited_s"), [(None, 40), (2_000, 2), (90_000, 40)])
def test_a_request_inside_a_handler_inherits_the_deadline(sim, inner_ms, waited_s):
    user, planner, model = map(sim.agent, ("user", "planner", "model"))
    model.on(lambda message: asyncio.sleep(1_000))
    ended = []

    @planner.on
    async def plan(message):
        with pytest.raises(af.RequestTimeout):
            await planner.request("model", timeout_ms=inner_ms)
        ended.append(round(sim.now))

    user.request("planner", timeout_ms=40_000).ignore()
    sim.run_for(100)
    # A notification has no deadline to inherit.
    user.send_to_agent(af.AgentMessage("notification", to="planner"))
    sim.run_for(100)
    assert ended == [waited_s, 100 + (inner_ms or 5_000) / 1_000]


def test_an_error_shows_the_line_of_each_handler_that_it_passed(sim):
    user, planner, clerk = map(sim.agent, ("user", "planner", "clerk"))
    clerk.on(lambda message: int(message.content))

    @planner.on
    async def plan(message):
        return await planner.request("clerk", "x")

    with pytest.raises(af.RemoteError) as caught:
        user.request("planner").result()
    shown = "".join(traceback.format_exception_only(caught.value))
    assert shown.count("int(message.content)") == shown.count('planner.request("clerk", "x")') == 1


def test_the_subject_that_selects_the_agents_does_not_change_the_type_of_the_request(sim):
    worker = sim.agent("worker")
    worker.subscribe(["status_update", "task_request"])
    worker.on("task_request")(lambda message: message.type)
    assert sim.agent("user").request_all("status_update").result() == {"worker": "task_request"}


def test_a_subject_may_be_a_member_of_an_enum_of_strings(sim):
    topics = enum.Enum("Topics", {"REVIEW": "review"}, type=str)
    sim.agent("critic").on("review")(lambda message: "fine")
    assert sim.agent("user").request_all(topics.REVIEW).result() == {"critic": "fine"}
