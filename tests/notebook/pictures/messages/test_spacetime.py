"""The space-time diagram can be read: nothing sticks out, no two words overlap, thirty seconds are enough."""

import time

import pytest

import agentflow as af
from agentflow.notebook.pictures.messages.spacetime import spacetime_svg
from agentflow.observe.status.message_labels import MessageLabel
from agentflow.observe.status.spacetime import Cut, Hop, Incident, SpaceTime, Stretch


def make_story(nodes=3, hops=20, name="node-", label="vote request", **changes):
    names = tuple(f"{name}{i}" for i in range(nodes))
    roles = ("leader", "follower", "candidate", "pre-candidate", "")
    found = {
        "title": "demo",
        "start": 0.0,
        "end": 30.0,
        "nodes": names,
        "stretches": tuple(
            Stretch(node, 10.0 * k, 10.0 * k + 10.0, ("up", "down", "paused")[(i + k) % 3], roles[i % 5], k)
            for i, node in enumerate(names)
            for k in range(3)
        ),
        "hops": tuple(
            Hop(
                i,
                names[i % nodes],
                names[(i + 1 + i % 2) % nodes],
                i * 1.3 % 29,
                None if i % 7 == 0 else i * 1.3 % 29 + 0.01,
                "loss" if i % 5 == 1 else "down" if i % 5 == 2 else "",
                "MsgVote",
                MessageLabel(
                    ("election", "append", "client", "work", "heartbeat")[i % 5],
                    label,
                    label,
                    i % 9,
                    i % 2 == 0,
                ),
            )
            for i in range(hops if nodes else 0)
        ),
        "marks": tuple(
            Incident(node, 3.0 + i, ("crash", "restart", "pause", "resume", "fault", "error")[i % 6], label)
            for i, node in enumerate(names)
        )
        + ((Incident("", 12.0, "fault", f"loss=0.1 {label}"),) if nodes else ()),
        "cuts": (Cut(5.0, 9.0, names[:1], f"cut {label}"), Cut(20.0, None, names[-1:], f"cut {label}")),
        "hidden": (("heartbeat", 12),),
    }
    return SpaceTime(**{**found, **changes})


STORIES = {
    "empty": lambda: SpaceTime("", 0.0, 0.0),
    "usual": make_story,
    "huge": lambda: make_story(60, 400),
    "alone": lambda: make_story(1, 5),
    "silent": lambda: make_story(3, 0, marks=(), cuts=()),
    "failed": lambda: make_story(5, 40, end=30.0),
}


@pytest.mark.parametrize("width", [960, 480])
@pytest.mark.parametrize("kind", [*STORIES, "hostile"])
def test_every_diagram_is_whole_and_nothing_sticks_out(kind, width, read, hostile):
    story = make_story(4, 30, hostile, hostile, title=hostile) if kind == "hostile" else STORIES[kind]()
    seen = read(spacetime_svg(story, width))
    assert seen.outside() == []
    assert "script" not in seen.tags


@pytest.fixture(scope="module")
def half_a_minute():
    sim = af.Simulation(masters=5, seed=4)
    sim.run_until(lambda s: s.leader)
    sim.client("c1").set("x", 1)
    sim.kill(sim.leader)
    sim.run_for(8)
    sim.partition({"master-1"}, {"master-2", "master-3", "master-4", "master-5"})
    sim.run_to(20)
    sim.heal()
    sim.run_to(30)
    return sim


def split_vote():
    with pytest.warns(UserWarning, match="even"):
        sim = af.Simulation(masters=4, seed=3)
    sim.run_to(1.0)
    sim.timeout("master-1")
    sim.timeout("master-2")
    sim.run_to(1.1)
    return sim, {"start": 0.9}


def quiet_cluster():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_to(20)
    return sim, {}


def partition():
    sim = af.Simulation(masters=5, seed=4)
    sim.run_until(lambda s: s.leader)
    sim.client("c1").set("x", 1)
    sim.partition({"master-1", "master-2"}, {"master-3", "master-4", "master-5"})
    sim.run_for(8)
    sim.heal()
    sim.run_for(3)
    return sim, {}


def crash_and_restart():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    first = sim.leader
    sim.client("c1").set("x", 1)
    sim.kill(first)
    sim.run_for(6)
    sim.restart(first)
    sim.run_for(2)
    return sim, {}


def nine_masters():
    sim = af.Simulation(masters=9, seed=2)
    sim.run_until(lambda s: s.leader)
    return sim, {}


def heartbeats():
    return quiet_cluster()[0], {"kinds": "all"}


def one_event():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_to(1)
    sim.kill("master-2")
    sim.run_to(2)
    return sim, {}


def empty_stretch():
    return quiet_cluster()[0], {"start": 5.0, "end": 5.5}


@pytest.mark.parametrize(
    "scene",
    [
        split_vote,
        quiet_cluster,
        partition,
        crash_and_restart,
        nine_masters,
        heartbeats,
        one_event,
        empty_stretch,
    ],
)
def test_no_two_labels_touch_and_none_leaves_the_picture(scene, read, overlapping):
    sim, options = scene()
    for width in (480, 960, 1400):
        seen = read(sim.diagram(width=width, **options).svg())
        assert overlapping(seen.texts) == []
        assert seen.outside() == []


def test_half_a_minute_can_be_read(half_a_minute, read, overlapping):
    for width in (480, 960, 1400):
        seen = read(half_a_minute.diagram(width=width).svg())
        assert overlapping(seen.texts) == []
        assert seen.outside() == []
        for words in ("vote request", "set x = 1", "killed", "healed"):
            assert words in seen.words
        assert seen.height < 1800


@pytest.mark.parametrize(
    ("scene", "said"),
    [
        (split_vote, "term 1 has no winner; master-1 and master-2 campaigned"),
        (
            crash_and_restart,
            "master-1 wins term 1 · master-1 was killed · master-3 wins term 2 · master-1 restarted",
        ),
        (
            partition,
            "master-5 wins term 1 · partition: master-1, master-2 | master-3, master-4, master-5 · the network is healed",
        ),
    ],
)
def test_what_happened_is_told_first(scene, said, read):
    sim, options = scene()
    assert read(sim.diagram(**options).svg()).texts[2][0] == said


def test_the_overlap_of_words_is_noticed(read, overlapping):
    assert overlapping([("one", 0, 20, 10), ("two", 10, 30, 12)]) == [("one", "two")]


def test_where_time_is_shortened_its_length_is_written(half_a_minute, read):
    drawn = half_a_minute.diagram().svg()
    assert "without visible events, compressed" in drawn
    assert "idle time, compressed" in read(drawn).words


def test_a_long_title_leaves_room_for_what_is_not_shown(read):
    story = make_story(title="a name that goes on " * 9, thinned=True)
    assert "no room for 12 heartbeats: narrow with start= or end=" in read(spacetime_svg(story)).words


def test_a_loss_ends_in_a_cross_and_an_answer_in_a_ring(read):
    hops = (
        Hop(0, "a", "b", 0.1, 0.1, "loss", "MsgVote", MessageLabel("election", "vote request", "", 1)),
        Hop(1, "b", "a", 0.3, 0.5, "", "MsgVoteResp", MessageLabel("election", "yes", "", 1, True)),
    )
    drawn = spacetime_svg(SpaceTime("t", 0.0, 1.0, ("a", "b"), (), hops))
    lost, answer = drawn.split("<title>a → b")[1].split("<title>b → a")
    assert "badline none" in lost.split("</g>")[0]
    assert "<circle" in answer.split("</g>")[0]


def test_a_diagram_of_many_messages_is_drawn_in_under_a_second():
    story = make_story(24, 400)
    began = time.thread_time()
    spacetime_svg(story)
    assert time.thread_time() - began < 1.0


def test_a_diagram_is_saved_as_svg_and_html(half_a_minute, tmp_path):
    picture = half_a_minute.diagram(start=2, end=6)
    assert picture.save(tmp_path / "fig.svg").read_text(encoding="utf-8").startswith("<svg")
    assert "data:image/svg+xml" in picture.save(tmp_path / "fig.html").read_text(encoding="utf-8")


def test_a_live_cluster_has_a_diagram_too():
    with af.Cluster(masters=3, workers=0) as cluster:
        cluster.client("c").set("x", 1)
        picture = cluster.diagram(kinds=["election", "client"])
    assert "set x = 1" in picture.svg()
    assert "term 1" in cluster.diagram().svg()


def test_no_side_of_a_partition_is_called_cut_off_because_the_other_has_more_clients():
    class Greeter:
        def on_local(self, value, ctx):
            ctx.broadcast({"type": "HELLO"})

        def on_HELLO(self, msg, source, ctx):
            self.greeted = True

    minority, majority = ["c1", "c2", "s1"], ["s2", "s3"]
    sim = af.Simulation(nodes=dict.fromkeys(minority + majority, Greeter), seed=1)
    sim.partition(minority, majority)
    sim.tell("s1", "go")
    drawn = sim.run_for(1).diagram(by="events").svg()
    assert "cut off" not in drawn
    assert "partition: c1, c2, s1 | s2, s3" in drawn
    # The legend has each colour once more.
    assert [drawn.count(f"class='side{side}'") - 1 for side in (0, 1)] == [3, 2]
