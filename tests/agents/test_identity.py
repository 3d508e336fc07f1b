"""A process cannot send as another process's agent, whatever it announces about itself."""

import pytest

from agentflow import AgentMessage
from agentflow.core.agents.messages import Presence
from agentflow.core.record import Record


@pytest.fixture(params=["clients", "remotes"])
def group(request, clients, remotes):
    """The clients of a cluster, connected directly or through the masters."""
    return {"clients": clients, "remotes": remotes}[request.param]


@pytest.fixture
def pair(group):
    """Two clients of a cluster, each with an agent."""
    first, second = group.clusters
    with first.agent("a") as a, second.agent("b") as b:
        yield first, second, a, b


def say(cluster, other, source, payload):
    """Have a process send what agentflow would not, and wait until it was heard."""

    async def send():
        to = f"{other._backend.process}/a"
        sent = Record(-1, 0.0, source, "send", message=1, source=source, destination=to, payload=payload)
        assert cluster._backend.bus()._links.send(sent)
        await cluster._backend.bus()._flush()

    cluster._backend.loops.run(send())


def test_a_message_in_the_name_of_another_processes_agent_is_a_dead_letter(pair):
    first, second, a, _ = pair
    with first.agent("c") as c:
        heard = []
        a.on("task_request")(heard.append)
        say(second, first, "c", AgentMessage("task_request", "false", from_="c", to="a"))
        assert a.stats().dead_letters == {"forged": 1}
        c.request("a", "true").result(60)
        assert [message.content for message in heard] == ["true"]


@pytest.mark.ci_cases(1)
def test_a_process_cannot_take_over_a_name(group, pair):
    first, second, a, b = pair
    b.on("task_request")(lambda message: "b")
    with group.opener(home=second.home) as third:
        third.agent("x").close()
        say(third, first, "x", Presence("b", ("news",)))
        assert a.publish("news").result() == ()
        assert a.request("b").result(60) == "b"
    assert a.request("b").result(60) == "b"
