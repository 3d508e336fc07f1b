"""The player: looking changes nothing, doing in the past goes back first, and a cell is never disturbed."""

import json
import re
import threading
import time

import pytest

import agentflow as af
from agentflow.labs.scenarios import SCENARIOS
from agentflow.notebook.live.players.player import PlayerScene
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail


@pytest.fixture
def sim():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    return sim.run_for(5)


class Player:
    """A scene and what it would send."""

    def __init__(self, sim):
        self.scene, self.reading = PlayerScene(sim), ClusterReading(sim, Tail())
        self.diagram = None

    def look(self):
        fixed = self.scene.fixed(self.reading)
        self.diagram = fixed or self.diagram
        data = self.scene.snapshot(self.reading)
        assert len(json.dumps(data)) < 8_000
        assert len(json.dumps(fixed)) < 40_000
        return data

    def play(self, seconds):
        """Let so much time pass for the player, a tenth of a second at a time."""
        for _ in range(round(seconds * 10)):
            self.scene.head._moved_at -= 0.1
            yield self.look()

    def do(self, name, **given):
        action = self.scene.action(name, given)
        return action.line, action.call()


@pytest.fixture
def player(sim):
    player = Player(sim)
    player.look()
    return player


def test_the_seed_and_the_verdicts_are_always_there(player):
    data = player.look()
    assert data["seed"] == 7
    assert {outcome for _, outcome, _, _ in data["verdicts"]} == {"ok"}


class Breaks:
    """A node with a mistake."""

    def on_local(self, message, ctx):
        raise ValueError(f"cannot take {message}")


def test_a_broken_promise_says_what_broke_it_and_when():
    sim = af.Simulation(nodes={"a": Breaks}, seed=1)
    sim.run_for(1.5)
    sim.tell("a", 1)
    sim.run_for(1)
    [broken] = [each for each in Player(sim).look()["verdicts"] if each[1] == "violated"]
    assert "cannot take 1" in broken[2]
    assert broken[3] == 1.5


def test_looking_at_the_past_shows_it_and_changes_nothing(sim, player):
    digest, end = sim.trace.digest(), sim.now
    leaderless = sim.trace.since(0)[0].time
    line, _ = player.do("seek", value=leaderless)
    data = player.look()
    assert line == f"sim.state_at({leaderless!r})"
    assert data["past"]
    assert data["leader"] is None
    assert data["end"] == round(end, 6)
    assert sim.trace.digest() == digest


def test_going_to_the_end_does_not_move_it():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    player, end = Player(sim), sim.now
    player.do("seek", value=1.0)
    assert player.look()["end"] > end, "it was rounded up"
    player.do("seek", value=player.look()["end"])
    assert not player.look()["past"]
    assert sim.now == end


def test_what_is_done_in_the_past_goes_back_first(sim, player):
    player.do("seek", value=4.0)
    player.look()
    line, _ = player.do("kill", node="master-1")
    assert line == "sim.rewind(to=4.0).kill('master-1')"
    assert sim.now == 4.0
    assert sim.masters["master-1"].state == "down"
    assert "sim.kill('master-1')" in sim.script()


def test_what_was_done_by_hand_is_a_script_that_does_it_again(sim, player):
    player.do("kill", node=sim.leader)
    player.do("seek", value=sim.now + 2.5)
    player.do("step")
    _, answer = player.do("script")
    space = {}
    exec(answer["script"], space)
    assert space["sim"].trace.digest() == sim.trace.digest()


def until_pending(sim):
    assert sim.run_until(lambda s: len(s.pending()) > 0)


@pytest.mark.parametrize("how", ["deliver", "drop"])
def test_one_message_is_delivered_or_dropped(sim, player, how):
    until_pending(sim)
    message = player.look()["pending"][0][0]
    line, _ = player.do(how, message=message)
    assert line == f"sim.{how}({message})"
    assert message not in [row[0] for row in player.look()["pending"]]


def test_a_held_message_waits_until_it_is_released(sim, player):
    until_pending(sim)
    first = player.look()["pending"][0]
    line, _ = player.do("hold", message=first[0])
    assert line == f"sim.hold({first[1]!r}, {first[2]!r}, 'MsgHeartbeat')"
    assert first[3] == "heartbeat"
    held = [row for row in player.look()["pending"] if row[0] == first[0]]
    assert held[0][7] is None, "it arrives at no time"
    player.do("release")
    assert all(row[7] is not None for row in player.look()["pending"])


def test_playing_moves_time_and_pausing_stops_it(sim, player):
    before, began = sim.now, time.monotonic()
    player.do("pace", value=1)
    player.do("play")
    player.scene.head._moved_at -= 0.2
    player.look()
    assert 0.15 <= sim.now - before <= time.monotonic() - began + 0.3
    player.do("pause_play")
    after = sim.now
    player.look()
    assert sim.now == after


def test_a_cell_that_moves_the_simulation_is_left_alone(sim, player):
    holds, done = threading.Event(), threading.Event()

    def cell():
        with sim.turn:
            holds.set()
            done.wait(60)

    thread = threading.Thread(target=cell)
    thread.start()
    holds.wait(60)
    before = sim.now
    player.scene.head.playing = True
    data = player.look()
    done.set()
    thread.join()
    assert data["busy"]
    assert sim.now == before


def test_stepping_back_and_forth_visits_the_same_events(sim, player):
    player.do("back")
    first = player.look()
    player.do("back")
    assert player.look()["now"] < first["now"]
    player.do("step")
    assert player.look()["now"] == first["now"]


@pytest.mark.parametrize(
    ("name", "given"),
    [
        ("deliver", {"message": 10**9}),
        ("deliver", {"message": "1"}),
        ("hold", {}),
        ("seek", {"value": -1}),
        ("seek", {"value": float("nan")}),
        ("pace", {"value": 0}),
        ("pace", {"value": "fast"}),
        ("zoom", {"value": 0}),
        ("scrub", {"value": 2}),
        ("message", {"message": 10**9}),
        ("timeout", {"node": "nobody"}),
        ("speed", {"value": 1}),
        ("exec", {}),
    ],
)
def test_what_makes_no_sense_is_refused(player, name, given):
    with pytest.raises(af.AgentflowError):
        player.do(name, **given)


def until_a_leader(masters, **options):
    player = Player(af.Simulation(masters=masters, seed=7, **options))
    player.look()
    player.do("until_leader")
    player.look()
    return player


@pytest.mark.parametrize("masters", [3, 5, 15])
def test_an_election_fills_the_diagram_and_quiet_time_is_short(masters):
    player = until_a_leader(masters)
    quiet, busy = player.diagram["pieces"]
    assert quiet[0] == 0
    assert quiet[3] < 60
    assert busy[3] > 400
    assert busy[1] - busy[0] < 0.1, "two seconds went by before it"
    for words in ("vote request", "leader, term 1"):
        assert words in player.diagram["svg"]


def test_playing_is_slow_while_messages_fly_and_quick_while_nothing_happens():
    sim = af.Simulation(masters=3, seed=7)
    player = Player(sim)
    player.do("play")
    flying = 0
    for data in player.play(30):
        flying += any(row[4] != "beat" for row in data["pending"])
        if data["leader"]:
            break
    assert data["leader"], "two quiet seconds and an election take less than half a minute"
    assert flying > 30, "the messages of the election are seen for seconds"


def test_who_looks_at_heartbeats_sees_them_fly(sim, player):
    then = sim.now
    player.do("play")
    list(player.play(1))
    without = sim.now - then
    player.do("beats", value=True)
    list(player.play(1))
    assert sim.now - then - without < without / 5


@pytest.mark.slow
def test_a_long_burst_is_shown_faster_and_faster():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    for number in range(100):
        sim.at(sim.now + number / 100, lambda s: s.request("c", "set", "x", 1))
    player = Player(sim)
    player.do("play")
    before = sim.now
    for _ in player.play(40):
        pass
    assert sim.now - before > 1, "at the pace of its first message it would be a fifth of a second"


def test_the_player_passes_over_quiet_time_in_the_past(sim, player):
    player.do("seek", value=0.0)
    player.do("play")
    reached = [data["now"] for data in player.play(1.0)]
    first = next(record.time for record in sim.trace if record.kind == "send")
    assert max(reached) >= first > 1


def test_a_write_is_one_line_of_python_and_is_seen_to_travel():
    player = until_a_leader(3)
    line, _ = player.do("write")
    assert line.endswith("; sim.request('client', 'set', 'x', 1)")
    data = player.look()
    assert data["clients"] == ["client"]
    assert ["client", "request"] in [[row[1], row[3]] for row in data["pending"]]
    player.do("seek", value=data["now"] + 1)
    assert player.scene.subject.client("client").get("x") == 1


def test_a_leader_that_was_killed_comes_back_as_a_follower():
    player = until_a_leader(3)
    leader = player.scene.subject.leader
    for name in ("kill", "restart"):
        player.do(name, node=leader)
        player.look()
    assert player.diagram["svg"].count("leader, term 1") == 1
    player.do("step")
    player.look()
    assert player.diagram["svg"].count("leader, term 1") == 1


def test_the_leaders_knowledge_of_each_log_is_shown(sim, player):
    data = player.look()
    assert set(data["peers"]) == set(sim.masters) - {sim.leader}
    assert all(match < following for match, following in data["peers"].values())


def test_a_message_says_what_it_carries_by_the_names_of_its_fields():
    player = Player(af.scenario("split vote").rewind(to=0.001))
    data = player.look()
    assert {row[3] for row in data["pending"]} == {"vote request"}
    _, answer = player.do("message", message=data["pending"][0][0])
    assert answer["fields"] == [("term", "1"), ("last log index", "0"), ("last log term", "0")]


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("name", SCENARIOS)
def test_a_scenario_opens_at_its_beginning_and_tells_its_story(name):
    sim = af.scenario(name)
    end, digest = sim.now, sim.trace.digest()
    player = Player(sim)
    data = player.look()
    assert (data["now"], data["story"]["step"]) == (0, 1)
    told = [data["story"]["happened"]]
    while data["story"]["step"] < data["story"]["steps"]:
        player.do("next")
        data = player.look()
        record = sim.story[data["story"]["step"] - 1].record
        if record.kind == "role":
            [node] = [each for each in data["masters"] if each["id"] == record.node]
            assert node["role"] == record.payload.role, "what is told is what is shown"
        told.append(data["story"]["happened"])
    assert len(set(told)) == data["story"]["steps"] >= 3
    assert not any("{" in each for each in told)
    assert end - data["now"] < 0.01
    assert (sim.now, sim.trace.digest()) == (end, digest), "the simulation stays as it is"


def test_playing_a_story_stops_at_its_next_step():
    player = Player(af.scenario("split vote"))
    player.do("play")
    for data in player.play(20):
        if not data["playing"]:
            break
    assert data["story"]["step"] == 2


def test_a_story_ends_where_the_run_goes_another_way():
    sim = af.scenario("figure 8")
    steps = len(sim.story)
    sim.rewind(to=sim.story[3].time)
    sim.run_for(1)
    player = Player(sim)
    assert 3 <= player.look()["story"]["steps"] < steps
    player.scene.seek_to_end()
    story = player.scene.snapshot(player.reading)["story"]
    assert (story["step"], story["coming"]) == (story["steps"], "")


def test_all_alerts_call_the_simulation_by_its_variable(monkeypatch):
    monkeypatch.setattr(PlayerScene, "variable_name", "story")
    sim = af.Simulation(masters=3, seed=1)
    sim.hold(type="MsgPreVote")
    sim.kill("master-1")
    player = Player(sim.run_for(60))
    alerts = " ".join(player.scene.snapshot(player.reading)["alerts"])
    assert {*re.findall(r"(\w+)\.(\w+)\(", alerts)} >= {("story", "release"), ("story", "restart")}
    assert "sim." not in alerts


class Echo:
    """A node that answers each message with the same."""

    def on_local(self, message, ctx):
        ctx.send("b", message)

    def on_message(self, message, source, ctx):
        ctx.send(source, message)


def test_nodes_of_ones_own_without_masters_have_a_player_too():
    sim = af.Simulation(nodes={"a": Echo, "b": Echo}, seed=1)
    player = Player(sim)
    assert player.look()["masters"] == []
    assert player.diagram["svg"] == ""
    sim.tell("a", "hello")
    sim.run_for(0.02)
    data = player.look()
    assert [each["id"] for each in data["own"]] == ["a", "b"]
    assert "hello" in player.diagram["svg"]
    line, _ = player.do("partition", side=["a"])
    assert line == "sim.partition({'a'}, {'b'})"
    assert player.look()["cuts"]


def test_a_play_that_meets_an_error_stops_and_tells_it(sim, player):
    def stumble(sim):
        raise ZeroDivisionError("a fault of the script")

    sim.at(sim.now + 0.02, stumble)
    player.do("play")
    limit = time.monotonic() + 60
    while player.look()["playing"]:
        assert time.monotonic() < limit
        time.sleep(0.01)
    data = player.look()
    assert data["alerts"][0] == "playback stopped: ZeroDivisionError: a fault of the script"
    then = data["now"]
    player.do("play")
    while player.look()["now"] <= then:
        assert time.monotonic() < limit
        time.sleep(0.01)
    data = player.look()
    assert data["playing"]
    assert not data["alerts"]


def test_the_tasks_of_a_killed_worker_are_shown_on_it_and_later_on_the_other():
    sim = af.Simulation(masters=1, workers=2, seed=1).run_for(10)
    flow = af.Workflow("long", tasks=[af.TaskNode(f"t{n}", estimated_duration_secs=100) for n in range(2)])
    sim.submit(flow)
    sim.run_for(5).kill("worker-2")
    killed = sim.now
    player = Player(sim.run_for(60))
    first, second = player.look()["tasks"]
    assert (sorted(attempt for _, attempt, _ in first), second) == ([1, 2], [])
    (retried,) = (task for task, attempt, _ in first if attempt == 2)
    player.do("seek", value=killed + 0.5)
    ((task, attempt, took),) = player.look()["tasks"][1]
    assert (task, attempt, took) == (retried, 1, pytest.approx(5.5, abs=0.1))


def test_the_end_of_a_run_is_told_in_plain_words():
    sim = af.Simulation(masters=1, workers=1, seed=1).run_for(10)
    sim.submit(abs, -1).wait()
    event = Player(sim).look()["event"]
    assert event["cause"] == "notebook receives a progress update from master-1"
    assert event["fields"] == [("run", "run-1"), ("tasks finished", "1"), ("run finished", "yes")]


def test_in_every_step_of_figure_8_the_logs_are_those_of_the_table_also_of_crashed_masters():
    sim = af.scenario("figure 8")
    player = Player(sim)
    for step in sim.story:
        data = player.look()
        shown = [
            [row["id"], index, term, *data["contents"][content], index <= row["commit"]]
            for row in data["masters"]
            for (index, term), content in zip(row["tail"], row["contents"], strict=True)
        ]
        table = sim.as_of(step.time).frames.log()
        assert shown == table[["node", "index", "term", "kind", "summary", "committed"]].to_numpy().tolist()
        player.do("next")


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("name", SCENARIOS)
def test_with_the_future_hidden_a_step_looks_like_a_run_that_ends_there(name):
    sim = af.scenario(name)
    player = Player(sim)
    player.look()
    for step in sim.story[:-1]:
        player.do("hide_future", value=True)
        data, ended = player.look(), Player(sim.as_of(player.scene.head.cursor))
        ended.scene.seek_to_end()
        marks = ended.look()["marks"]
        assert player.diagram == ended.diagram
        assert [mark[1:] for mark in data["marks"]] == [mark[1:] for mark in marks]
        assert step.coming not in str(data)
        player.do("hide_future", value=False)
        assert player.look()["story"]["coming"] == step.coming
        player.do("next")


@pytest.mark.parametrize("check_quorum", [True, False])
def test_a_timed_out_follower_wins_or_the_player_names_the_setting_that_lets_it(check_quorum):
    sim = af.Simulation(masters=5, seed=7, config=af.RaftConfig(check_quorum=check_quorum)).run_for(4)
    sim.kill(sim.leader)
    sim.timeout("master-3")
    player = Player(sim.run_for(0.1))
    assert sim.leader == (None if check_quorum else "master-3")
    assert ("ignored master-3" in player.look()["event"]["text"]) is check_quorum
    player.do("until_leader")
    assert ("RaftConfig(check_quorum=False)" in player.look()["note"]) is check_quorum
    player.do("kill", node=sim.leader)
    assert not player.look()["note"]
