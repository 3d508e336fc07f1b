"""Messages are selected by their types, by their names in pictures, and by their names in the Raft paper."""

import functools

import pytest

import agentflow as af
from agentflow.labs import algorithms
from agentflow.notebook.pictures.plots import build_chart
from agentflow.observe.status.message_labels import NAMES


def masters():
    return af.Simulation(masters=3, seed=7, config=af.RaftConfig.fast())


def textbook(node=algorithms.raft.node):
    return af.Simulation(nodes=dict.fromkeys("abc", node), seed=7)


def held(sim):
    return set(sim.pending().query("held").type)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "of_masters", "of_textbook"),
    [
        ("RequestVote", {"MsgVote"}, "CANDIDATE"),
        ("vote request", {"MsgVote"}, "CANDIDATE"),
        ("RequestVoteResponse", {"MsgVoteResp"}, "VOTE"),
        ("append request", {"MsgApp"}, "APPEND"),
        ("heartbeat", {"MsgHeartbeat"}, "APPEND"),
        ("AppendEntries", {"MsgApp", "MsgHeartbeat"}, "APPEND"),
        ("AppendEntries reply", {"MsgAppResp", "MsgHeartbeatResp"}, "APPENDED"),
    ],
)
def test_hold_release_and_diagrams_accept_a_name(name, of_masters, of_textbook):
    for sim, types in ((masters(), of_masters), (textbook(), {of_textbook})):
        sim.hold(type=name)
        assert held(sim.run_for(1)) == held(sim.as_of(0.9)) == types
        numbers, released = sim.pending().query("held").message.tolist(), sim.release(type=name)
        assert sim.pending().message.tolist()[:released] == numbers
        assert not held(sim.run_for(0.5))
        family = {"MsgHeartbeatResp"} if name == "heartbeat" else set()
        assert {hop.type for hop in build_chart(sim, kinds=name).hops} - family == types


def test_every_name_in_a_picture_is_accepted():
    sim = masters()
    for name in (*NAMES.values(), "InstallSnapshot", "task request"):
        assert sim.hold(type=name) == 0


def test_heartbeats_can_be_released_while_entries_stay_held():
    sim = masters()
    sim.hold(type="AppendEntries")
    sim.release(type="heartbeat")
    assert held(sim.run_for(1)) == {"MsgApp"}


@pytest.mark.parametrize(
    ("method", "left"), [("drop", []), ("deliver", 2 * ["VOTE"]), ("duplicate", 4 * ["CANDIDATE"])]
)
def test_a_name_selects_all_such_messages_in_flight(method, left):
    sim = textbook().run_for(0)
    with pytest.raises(af.Refused, match="no 'RequestVote' is in flight"):
        getattr(sim, method)("RequestVote")
    sim.timeout("a")
    getattr(sim, method)("RequestVote")
    assert sim.run_for(0).pending().type.tolist() == left
    assert sim.script().count(f"sim.{method}(") == 2


@pytest.mark.parametrize(
    ("make", "name"),
    [
        *((masters, name) for name in ("MsgHup", "Message", "CANDIDATE", "AppendEntry")),
        *((textbook, name) for name in ("InstallSnapshot", "MsgVote", "pre-vote request", "vote", "tick")),
        (lambda: textbook(functools.partial(algorithms.raft.node)), "snapshot"),
    ],
)
def test_a_type_that_cannot_match_is_refused(make, name):
    with pytest.raises(af.InvalidConfig, match=f"no message is of type '{name}'"):
        make().hold(type=name)
    with pytest.raises(af.InvalidConfig, match=f"no message is of type '{name}'"):
        make().drop(name)


def test_a_type_of_custom_nodes_selects_only_itself():
    class Beating:
        def on_start(self, ctx):
            ctx.broadcast({"type": "heartbeat"})
            ctx.broadcast({"type": "APPEND"})

        def on_message(self, msg, source, ctx):
            pass

    sim = af.Simulation(masters=3, nodes=dict.fromkeys("ab", Beating))
    sim.hold(type="heartbeat")
    assert held(sim.run_for(10)) == {"heartbeat"}
    assert "APPEND" not in {hop.type for hop in build_chart(sim, kinds="heartbeat").hops}


def test_the_heartbeats_of_agents_that_are_added_later_are_held():
    sim = masters()
    sim.hold(type="heartbeat")
    sim.agent("b")
    sim.agent("a").send_to_agent(af.AgentMessage("heartbeat", to="b"))
    assert "heartbeat" in held(sim.run_for(0.1))


@pytest.mark.parametrize("method", ["hold", "release"])
def test_a_type_in_place_of_a_node_is_told_its_keyword(method):
    with pytest.raises(af.NoSuchNode, match="write type='RequestVote'"):
        getattr(masters(), method)("RequestVote")


@pytest.mark.parametrize("method", ["drop", "deliver", "duplicate"])
@pytest.mark.parametrize(("keyword", "advice"), [("type", "without type="), ("source", "pending")])
def test_the_keywords_of_hold_are_told_what_to_write_instead(method, keyword, advice):
    with pytest.raises(TypeError, match=advice):
        getattr(masters(), method)(**{keyword: "a"})
