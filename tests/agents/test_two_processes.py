"""Agents of two programs that opened the same cluster: they find one another, talk, and notice when the other is gone."""

import signal
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest
from own_program import running

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.observe.status.details import mailboxes

OTHER = """
import sys, threading
import agentflow as af
from agentflow.observe.status.details import mailboxes

with af.Cluster(home=sys.argv[1]) as cluster:
    b = cluster.agent("b")
    heard = []
    working = threading.Event()

    @b.on("news.*")
    def read(message):
        heard.append((message.from_, message.content))

    @b.on("task_request")
    def work(message):
        match message.content:
            case "ask back":
                return b.request(message.from_, "who asks?").result(60)
            case "heard":
                return heard
            case "seen":
                messages = cluster.frames.messages()
                told = b.frames.audit().query("event == 'handled'")
                return {
                    "messages": messages[["source", "destination"]].to_numpy().tolist(),
                    "handled": told["agent"].unique().tolist(),
                }
            case "take":
                try:
                    cluster.agent("a")
                except af.InvalidConfig as error:
                    return str(error)
            case "never":
                cluster.agent("c").request("a", "it has begun").result(60)
                threading.Event().wait()

    print("ready", flush=True)
    sys.stdin.read()
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = af.Cluster(masters=1, workers=0, home=tmp_path_factory.mktemp("cluster") / "home")
    cluster.agent("first").close()  # with the first agent, it begins to listen
    yield cluster
    cluster.shutdown()


@contextmanager
def other(cluster):
    """Another program with an agent `b`; its end is that of its standard input."""
    with running(
        [sys.executable, "-c", OTHER, str(cluster.home.folder)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            assert process.stdout.readline() == "ready\n"
            yield process
        finally:
            process.send_signal(signal.SIGCONT)
            process.stdin.close()


@pytest.fixture
def a(cluster):
    with cluster.agent("a") as agent:
        agent.on("task_request")(lambda message: f"a, and {message.from_} is answered")
        yield agent


@pytest.mark.slow
def test_agents_of_two_programs_talk(cluster, a):
    with other(cluster) as process:
        assert a.request("b", "ask back", timeout_ms=60_000).result(60) == "a, and b is answered"
        assert a.publish("news.today", "rain").result() == ("b",)
        assert a.broadcast(af.AgentMessage("heartbeat")).result() == ("b",)
        assert a.request("b", "heard", timeout_ms=60_000).result(60) == [["a", "rain"]]

        with pytest.raises(af.InvalidConfig, match=f"'b' exists already, in process {process.pid}"):
            cluster.agent("b")
        assert "an agent 'a' exists already, in process" in a.request("b", "take", timeout_ms=60_000).result(
            60
        )


@pytest.mark.slow
def test_each_program_shows_what_was_said_in_both(cluster, a):
    with other(cluster):
        a.request("b", "ask back", timeout_ms=60_000).result(60)
        there = a.request("b", "seen", timeout_ms=60_000).result(60)
        here = cluster.frames.messages()
        for rows in there["messages"], here[["source", "destination"]].to_numpy().tolist():
            assert {("a", "b"), ("b", "a")} <= set(map(tuple, rows))
        audit = a.frames.audit().query("event == 'handled'")
        assert {"a", "b"} <= set(there["handled"])
        assert {"a", "b"} <= set(audit["agent"])


@pytest.mark.slow
def test_who_asked_a_program_that_is_killed_hears_it_at_once(cluster, a):
    began = a.on("task_request")
    asked = []
    with other(cluster) as process:

        @began
        def kill(message):
            assert message.from_ == "c"
            process.kill()

        asked = a.request("b", "never", timeout_ms=60_000)
        at = time.monotonic()
        with pytest.raises(af.PeerDown, match="b went down before it answered") as caught:
            asked.result(60)
        assert time.monotonic() - at < 10
        assert isinstance(caught.value, af.Unknown)
        assert caught.value.node == "b"
        with pytest.raises(af.NoResponders) as caught:
            a.request("b", "again").result(60)
        assert isinstance(caught.value, af.Refused)
        assert a.broadcast(af.AgentMessage("heartbeat")).result() == ()
        with cluster.agent("b") as successor:
            successor.on("task_request")(lambda message: "here")
            assert a.request("b").result(60) == "here"


@pytest.mark.slow
def test_a_program_that_is_stopped_holds_up_nobody(cluster, a):
    with other(cluster) as process:
        process.send_signal(signal.SIGSTOP)
        with pytest.raises(af.RequestTimeout):
            a.request("b", "heard", timeout_ms=100).result(60)
        with cluster.agent("d") as d:
            d.on("task_request")(lambda message: "here")
            assert a.request("d").result(60) == "here"
        assert len(cluster.frames.messages())
        process.send_signal(signal.SIGCONT)
        assert a.request("b", "heard", timeout_ms=30_000).result(60) == []


@pytest.mark.slow
def test_the_table_of_mailboxes_has_the_agents_of_all_programs(cluster, a):
    with other(cluster):
        a.request("b", "heard", timeout_ms=60_000).result(60)
        found = {box.id: box for box in mailboxes(backend_of(cluster))}
        assert found.keys() == {"a", "b"}
        assert (found["b"].handled, found["b"].state) == (1, "up")


def test_the_first_agent_may_be_made_where_waiting_is_forbidden(cluster):
    async def make():
        return second.agent("made on the loop")

    with af.Cluster(home=cluster.home) as second:
        assert mailboxes(backend_of(second)) == (), "to look at agents is not to have any"
        made = af.run_sync(make())
        made.subscribe(["news"]).result()  # here one may wait, and then the others know of it
        with cluster.agent("a") as a:
            assert a.publish("news").result() == ("made on the loop",)


def test_the_newest_events_of_a_client_whose_clock_is_ahead_are_in_the_trace(cluster, a):
    with af.Cluster(home=cluster.home) as other:
        backend_of(other).driver._base += 30
        other.agent("ahead").on("task_request")(lambda message: message.id)
        assert a.explain(a.request("ahead", timeout_ms=60_000).result(60)).cause == "handled"
