"""The space-time diagram on a Matplotlib axis shows what the SVG diagram shows, or says what did not fit."""

import io
import itertools
import pickle
import re

import pytest
from matplotlib.colors import to_hex
from matplotlib.figure import Figure
from matplotlib.transforms import Affine2D, Bbox

import agentflow as af
from agentflow.labs import algorithms
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.marks import TONES, mark
from agentflow.notebook.pictures.on_matplotlib.matplotlib_shapes import artists
from agentflow.notebook.pictures.theme import colour


class Relay:
    seen = 0

    def on_local(self, hops, ctx):
        ctx.send(ctx.id, {"type": "PASS", "left": hops})

    def on_PASS(self, msg, source, ctx):
        self.seen += 1
        if msg["left"]:
            ctx.send(ctx.peers[0], {"type": "PASS", "left": msg["left"] - 1})


def relay(hops=3, names="ab"):
    sim = af.Simulation(nodes=dict.fromkeys(names, Relay), seed=1)
    sim.tell(names[0], hops)
    return sim.run_for(5)


def drawn(sim, size=(7, 4), **options):
    return sim.plot.spacetime(ax=Figure(figsize=size, layout="constrained").add_subplot(), **options)


def saved_texts(ax):
    ax.figure.savefig(io.BytesIO(), format="pdf")
    return [text.get_text() for text in ax.texts]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("by", ["time", "events"])
def test_labels_states_and_marks_are_kept(by):
    ax = drawn(relay(), by=by, label=lambda msg: f"m{msg['left']}", state=lambda node: f"s{node.seen}")
    expected = {"m0", "m1", "m2", "m3", "s0", "s1", "s2", "request 3", "user request"}
    assert expected <= {text.get_text() for text in ax.texts}
    assert expected <= set(texts := saved_texts(ax))
    assert "no room" not in " ".join(texts)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("words", [r"$\nope$", "_a_$^$", r"\$ <b>&"])
def test_users_text_stays_text(words):
    ax = drawn(relay(1, names=[r"$\a$", "_b"]), label=lambda msg: f"{words}m", state=lambda node: f"{words}s")
    assert {f"{words}m", f"{words}s"} <= set(saved_texts(ax))
    assert [each.get_text() for each in ax.get_yticklabels()] == [r"$\a$", "_b"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "change",
    [
        lambda ax: ax.figure.set_size_inches(11, 3),
        lambda ax: ax.set_xscale("linear"),
        lambda ax: ax.set(xlim=(-1, 0.5), ylim=(-3, 2)),
    ],
)
def test_an_arrow_joins_its_times_and_nodes_in_data_coordinates_after_the_axis_changes(change):
    sim = relay(2)
    ax = pickle.loads(pickle.dumps(drawn(sim)))
    change(ax)
    ax.figure.draw_without_rendering()
    sent, arrived = (each.time for each in sim.trace if each.source == "b")
    expected = pytest.approx(ax.transData.transform([(sent, -1), (arrived, 0)]), abs=3)
    assert any(line.get_transform().transform(line.get_xydata()) == expected for line in ax.lines)


def test_every_label_of_a_crowded_run_is_shown_or_counted_and_a_larger_figure_shows_all():
    ax = drawn(relay(39), size=(4, 3))
    texts = saved_texts(ax)
    omitted = int(re.match(r"no room for (\d+) labels", texts[-1])[1])
    assert omitted + sum(each.startswith(("PASS", "request")) for each in texts) == 41
    ax.figure.set_size_inches(30, 5)
    assert sum(each.startswith("PASS") for each in saved_texts(ax)) == 40


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", ["flood_set", "two_phase_commit", "bracha"])
def test_texts_do_not_overlap(name):
    ax = drawn(getattr(algorithms, name).simulation(2, crash=1), state=True)
    ax.figure.draw_without_rendering()
    boxes = [text.get_window_extent().padded(-1) for text in ax.texts]
    assert len(boxes) > 10
    assert not any(a.overlaps(b) for a, b in itertools.combinations(boxes, 2))


def test_roles_faults_and_hidden_messages_of_an_election_are_named():
    sim = af.Simulation(masters=3, seed=7).run_for(5)
    sim.kill(sim.leader)
    texts = " ".join(saved_texts(drawn(sim.run_for(8), size=(14, 4))))
    for words in "leader, term 2", "killed", "no leader for", "not shown: ", "vote request":
        assert words in texts


@pytest.mark.parametrize("kind", TONES)
def test_each_mark_is_converted_at_its_position(kind):
    shapes = artists(svg.group(100, 0, mark(kind, 20, 50)), Affine2D(), 1, "light")
    box = Bbox.union([each.get_path().get_extents(each.get_transform()) for each in shapes])
    assert 112 < box.x0 < 120 < box.x1 < 128
    assert 39 < box.y0 < 48 < box.y1 < 58


def test_a_shared_time_axis_is_not_compressed_and_a_dark_one_gets_light_text():
    ax, other = Figure().subplots(2, sharex=True, subplot_kw={"facecolor": "black"})
    relay().plot.spacetime(ax=ax)
    assert (other.get_xscale(), drawn(relay()).get_xscale()) == ("linear", "function")
    assert to_hex(ax.texts[0].get_color()) == colour("m", dark=True)


def test_a_cleared_axis_stays_empty():
    ax = drawn(relay())
    ax.clear()
    assert saved_texts(ax) == ax.figure.artists == []


def test_an_empty_run_says_so():
    assert saved_texts(drawn(af.Simulation(masters=3))) == ["nothing has happened"]


def test_a_conversation_of_agents_is_selected():
    sim = af.Simulation(masters=1, seed=1)
    asker, _ = sim.agent("asker"), sim.agent("other")
    for content in "first", "second":
        asker.request("other", content)
    mail = sim.run_for(20).frames.mail()
    texts = " ".join(saved_texts(drawn(sim, conversation=mail.id[0])))
    assert "first" in texts
    assert "second" not in texts


def test_what_an_axis_cannot_honour_is_refused():
    with pytest.raises(af.InvalidConfig, match="figsize"):
        drawn(relay(), width=500)
    with pytest.raises(af.InvalidConfig, match="logarithmic"):
        relay().plot.spacetime(ax=Figure().add_subplot(xscale="log"))


def test_saving_a_picture_as_pdf_names_the_way(tmp_path):
    with pytest.raises(af.InvalidConfig, match=r"plot\.spacetime\(ax=ax\)"):
        relay().diagram().save(tmp_path / "exam.pdf")
