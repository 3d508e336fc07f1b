"""The player of nodes of one's own: event by event, with what each node holds."""

import json

import pytest

import agentflow as af
from agentflow.labs import algorithms
from agentflow.notebook.live.kinds import scene_of
from agentflow.notebook.live.players.nodes import NodesScene
from agentflow.notebook.live.players.player import PlayerScene
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail


class Counter:
    """Adds up what it is told, and decides at 3."""

    def on_start(self, ctx):
        self.stable = {"sum": 0}
        self.heard = []
        ctx.set_timer("report", 5)

    def on_local(self, number, ctx):
        ctx.broadcast({"type": "ADD", "n": number})

    def on_ADD(self, msg, source, ctx):
        self.heard.append(source)
        self.stable["sum"] += msg["n"]
        if self.stable["sum"] == 3:
            ctx.decide("three")

    def on_timer(self, name, ctx):
        ctx.log("reports")


class Lamp:
    """Has its first colour from its class."""

    colour = "red"

    def on_local(self, colour, ctx):
        self.colour = colour


class Player:
    """A scene and what it would send."""

    def __init__(self, sim, **look):
        self.scene, self.reading, self.diagram = NodesScene(sim, **look), ClusterReading(sim, Tail()), None

    def look(self):
        self.diagram = self.scene.fixed(self.reading) or self.diagram
        data = self.scene.snapshot(self.reading)
        assert len(json.dumps(data)) < max(14_000, 900 * len(data["nodes"]))
        return data

    def do(self, name, **given):
        action = self.scene.action(name, given)
        action.call()
        return action.line

    def held(self, node):
        """What a node holds, and what of it the last event changed."""
        row = next(each for each in self.look()["nodes"] if each["id"] == node)
        return {name: value for name, value, _ in row["held"]}, [name for name, _, new in row["held"] if new]


@pytest.fixture
def sim():
    """Everything by hand, at one instant: 1 and then 2 reach b."""
    sim = af.Simulation(nodes=dict.fromkeys("abc", Counter), seed=1)
    sim.hold()
    for number in (1, 2):
        sim.tell("a", number)
        sim.deliver(sim.pending().query("destination == 'b'").iloc[0])
    return sim


@pytest.fixture
def player(sim):
    player = Player(sim)
    player.look()
    return player


def test_a_simulation_shows_itself_by_what_lives_in_it(sim):
    assert scene_of("player", sim) is NodesScene
    assert scene_of("player", af.Simulation(masters=3, seed=1)) is PlayerScene
    assert scene_of("player", af.Simulation(masters=0)) is PlayerScene


def test_the_end_tells_what_nodes_hold_and_what_the_last_event_changed(player):
    data = player.look()
    assert (data["number"], data["events"], data["ordered"], data["past"]) == (4, 4, True, False)
    assert player.held("b") == ({"heard": "['a', 'a']", "stable.sum": "3"}, ["heard", "stable.sum"])
    assert player.held("a")[1] == []
    assert data["nodes"][1]["decided"] == ["three"]
    assert [each[3] for each in data["pending"]] == ["ADD 1", "ADD 2"]


def test_events_of_one_instant_are_gone_through_one_by_one(sim, player):
    before = sim.trace.digest()
    player.do("back")
    player.do("back")
    assert player.held("b") == ({"heard": "['a']", "stable.sum": "1"}, ["heard", "stable.sum"])
    data = player.look()
    assert (data["number"], data["past"]) == (2, True)
    assert data["nodes"][1]["decided"] == []
    assert data["event"]["text"] == "b receives ADD from a"
    player.do("step")
    assert player.look()["number"] == 3
    player.do("scrub", value=1)
    assert not player.look()["past"]
    assert sim.trace.digest() == before


def test_the_line_of_a_button_in_the_past_does_the_same(sim, player):
    other = sim.branch()
    player.do("seek", value=2.4)
    waiting = player.look()["pending"][0][0]
    line = player.do("deliver", message=waiting)
    assert line.startswith("sim.rewind(to=sim.trace.at(")
    assert player.look()["number"] == 3
    eval(line, {"sim": other})
    assert other.trace.digest() == sim.trace.digest()


@pytest.mark.parametrize(
    ("name", "given", "line"),
    [
        ("timeout", {"node": "b", "name": "report"}, "sim.timeout('b', 'report')"),
        ("tell", {"node": "c", "value": "[1, 'x']"}, "sim.tell('c', [1, 'x'])"),
        ("tell", {"node": "c", "value": "go on"}, "sim.tell('c', 'go on')"),
        ("drop", {"message": 1}, "sim.drop(1)"),
        ("kill", {"node": "b"}, "sim.kill('b')"),
    ],
)
def test_each_button_shows_its_line(player, name, given, line):
    assert player.scene.action(name, given).line == line


def test_a_broken_promise_leads_to_its_event():
    class Splits(Counter):
        def on_ADD(self, msg, source, ctx):
            ctx.decide(ctx.id)

    sim = af.Simulation(nodes=dict.fromkeys("abc", Splits), seed=1)
    sim.hold()
    sim.tell("a", 1)
    for message in sim.pending().message:
        sim.deliver(int(message))
    sim.tell("a", 2)
    player = Player(sim)
    [at] = [at for promise, _, _, at in player.look()["verdicts"] if promise == "agreement"]
    player.do("event", value=at)
    assert player.look()["number"] == 3


def test_playing_the_past_ends_at_the_end_and_leaves_the_simulation_alone(sim, player):
    then = sim.now
    player.do("scrub", value=0)
    player.do("play")
    for _ in range(10):
        player.scene._moved_at = 0.0
        data = player.look()
    assert not data["playing"]
    assert not data["past"]
    assert sim.now == then


def test_play_at_the_end_of_a_run_in_which_nothing_is_left_to_happen_starts_from_the_beginning():
    sim = af.Simulation(nodes={"a": Lamp}, seed=1)
    for colour in ("green", "blue"):
        sim.tell("a", colour)
    player = Player(sim)
    player.do("play")
    data = player.look()
    assert (data["past"], data["playing"], sim.now) == (True, True, 0)


def test_play_at_the_end_of_a_counterexample_starts_from_the_beginning_although_timers_are_set():
    sim = af.Simulation(nodes=dict.fromkeys("ab", Counter), seed=1)
    sim.tell("a", "no number")
    player = Player(sim.run_for(1))
    assert "violated" in [outcome for _, outcome, _, _ in player.look()["verdicts"]]
    player.do("play")
    assert (player.look()["past"], sim.now) == (True, 1)


LOGS = {"L": "1114455666", "a": "111445566", "f": "11122233333"}


class Given(algorithms.raft.node):
    """Three of the logs of the paper's figure 7."""

    def on_start(self, ctx):
        super().on_start(ctx)
        self.stable.update(term=7, log=[(int(term), "x") for term in LOGS[ctx.id]])


def test_the_steps_of_the_textbook_raft_tell_its_election_and_mark_the_overwritten_entries():
    sim = af.Simulation(nodes=dict.fromkeys(LOGS, Given), seed=1).run_for(0)
    sim.timeout("L")
    player, outcomes, marked = Player(sim.run_for(0.3)), [], []
    for event in range(1, player.look()["events"] + 1):
        player.do("event", value=event)
        data = player.look()
        outcomes += data["event"]["text"].split("; ")[1:]
        marked += data["overwritten"].items()
    assert sorted(outcomes) == [
        "L is candidate in term 8",
        "L is leader in term 8",
        "a is follower in term 8, votes for L",
        "f is follower in term 8, votes for L",
        "f overwrites its entries 4 to 11",
    ]
    assert marked == [("f", list(enumerate(map(int, LOGS["f"]), 1))[3:])]
    player.do("kill", node="f")
    assert player.look()["own_logs"][2]["disk"] == "on its disk: term 8, voted for L"


def test_a_run_whose_time_moves_is_drawn_by_time_unless_asked_otherwise():
    sim = af.Simulation(nodes=5 * [Counter], topology="ring", seed=1)
    player = Player(sim)
    assert {each["state"] for each in player.look()["nodes"]} == {"starting"}
    sim.tell("n1", 1)
    sim.run_for(1)
    data = player.look()
    assert not data["ordered"]
    assert data["cuts"] == []
    assert set(data["graph"]["places"]) == {"n1", "n2", "n3", "n4", "n5"}
    player.do("by", value="events")
    assert player.look()["ordered"]
    assert "ADD 1" in player.diagram["svg"]


def test_a_crowd_is_shown_in_part():
    sim = af.Simulation(nodes=210 * [Counter], topology="ring", seed=1)
    sim.tell("n40", 1)
    sim.run_for(1)
    player = Player(sim)
    data = player.look()
    assert (len(data["nodes"]), data["more_own"]) == (200, 10)
    assert "n40" in player.diagram["svg"]


def test_a_saved_notebook_keeps_the_diagram_and_what_nodes_hold(sim):
    bundle = sim._repr_mimebundle_()
    assert "b: up; heard=['a', 'a'], stable.sum=3; decided three" in bundle["text/plain"]
    assert "<td>stable.sum" not in bundle["text/html"]
    assert "stable.sum=3" in bundle["text/html"]
    assert "data:image/svg+xml" in bundle["text/html"]


def test_a_value_that_the_class_gives_is_held_too():
    sim = af.Simulation(nodes={"a": Lamp}, seed=1).run_for(1)
    player = Player(sim)
    assert player.held("a") == ({"colour": "red"}, [])
    sim.tell("a", "green")
    assert player.held("a") == ({"colour": "green"}, ["colour"])


def test_the_graph_follows_the_cursor_and_is_the_drawing_of_the_still(sim):
    look = {"state": "sum", "edges": "heard"}
    player, seen = Player(sim, **look), []
    for event in range(1, 5):
        player.do("event", value=event)
        graph = player.look()["graph"]
        seen.append((graph["tips"]["b"].removeprefix("b: up, sum "), "b → a" in graph["svg"]))
    assert seen == [("0", False), ("1", True), ("1", True), ("3", True)]
    sim = af.Simulation(nodes=4 * [Counter], topology="ring", seed=1)
    sim.tell("n1", 1)
    player = Player(sim.run_for(1), **look)
    graph = player.look()["graph"]
    assert graph["svg"] in sim.plot.topology(width=graph["width"] + 32, **look).svg()
    assert sim.plot.topology(**look).html() in player.scene.still()["text/html"]


def test_a_wrong_option_is_refused_at_once_or_else_shown_in_the_player(sim):
    with pytest.raises(af.InvalidConfig, match="did you mean 'heard'"):
        sim.watch(edges="herd")
    with pytest.raises(af.InvalidConfig, match="cannot take colour="):
        sim.watch(colour="sum")
    with pytest.raises(af.InvalidConfig, match="cannot take state="):
        af.Simulation(masters=3, seed=1).watch(state="sum")
    unstarted = af.Simulation(nodes=3 * [Lamp], seed=1)
    player = Player(unstarted, state="color")
    unstarted.run_for(1)
    assert "could not be read" in player.look()["graph"]["svg"]


@pytest.mark.parametrize("by", ["events", "time"])
def test_a_hidden_event_is_drawn_only_once_it_is_reached(by):
    sim = af.Simulation(nodes={"a": Counter, "b": Counter}, seed=1)
    sim.tell("a", 3)
    player = Player(sim.run_for(1))
    player.do("by", value=by)
    player.do("hide_future", value=True)
    for event, is_decided in [(0, False), (1, False), (99, True), (1, False)]:
        player.do("event", value=event)
        player.look()
        assert ("three" in player.diagram["svg"]) is is_decided


@pytest.mark.parametrize(("is_lost", "wait"), [(True, 0), (True, 4000), (False, 1)])
@pytest.mark.parametrize("by", ["time", "events"])
def test_a_short_run_fills_the_diagram(by, is_lost, wait):
    sim = af.Simulation(seed=1, nodes={"a": Lamp, "b": Counter})
    sim.hold()
    sim.tell("b", 1)
    if is_lost:
        sim.run_for(0.0002).drop(sim.pending().message[0])
    player = Player(sim.run_for(wait))
    player.do("by", value=by)
    player.do("width", value=1100)
    player.look()
    *_, (_, _, x, wide) = player.diagram["pieces"]
    assert player.diagram["side"] + x + wide > 1050


def test_zooming_into_a_stretched_run_magnifies_it():
    sim = af.Simulation(seed=1, nodes={"a": Counter, "b": Counter})
    sim.tell("a", 1)
    player = Player(sim.run_for(1))

    def scale():
        player.look()
        start, end, _, wide = player.diagram["pieces"][0]
        return wide / (end - start)

    before = scale()
    player.do("zoom", value=2)
    assert scale() == pytest.approx(2 * before, rel=0.2)
