"""The diagram of a user's own algorithm: marks with words, labels and states of one's choice, events in order."""

import itertools

import pytest

import agentflow as af
from agentflow.errors import InvalidConfig
from agentflow.notebook.pictures.plots import build_chart


class Voter:
    """Asks for votes, and decides when two others have said yes."""

    phase = "idle"

    def on_start(self, ctx):
        self.stable = {"voted": None}
        self.votes = 0

    def on_local(self, value, ctx):
        self.phase, self.value = "asking", value
        ctx.set_timer("patience", 5)
        ctx.broadcast({"type": "VOTE", "for": value, "ballot": 7})

    def on_VOTE(self, msg, source, ctx):
        if self.stable["voted"]:
            ctx.log("voted already", for_=self.stable["voted"])
            return
        self.stable["voted"] = msg["for"]
        ctx.reply({"type": "YES", "why": "a reason that is much too long to stand beside an arrow"})

    def on_YES(self, msg, source, ctx):
        self.votes += 1
        if self.votes == 2:
            self.phase = "done"
            ctx.decide(self.value)

    def on_timer(self, name, ctx):
        if self.value == "bad":
            raise KeyError("<votes>")


def by_hand(names="abc", events=12):
    """A run in which every message was delivered by hand, at one instant."""
    sim = af.Simulation(nodes=dict.fromkeys(names, Voter), seed=1)
    sim.hold()
    sim.tell(names[0], "x")
    sim.tell(names[1], "y")
    for _ in range(events - 2):
        under_way = sim.pending()
        if len(under_way):
            sim.deliver(under_way.iloc[0])
    return sim


def test_decisions_log_lines_timers_and_what_users_say_have_words(read):
    sim = by_hand()
    sim.timeout("a")
    drawn = sim.diagram().svg()
    words = read(drawn).words
    for said in ("request x", "decides x", "voted already", "timer patience"):
        assert said in words
    assert "<title>a: decides x at 0.000 s</title>" in drawn


def test_a_timer_replaces_the_mark_of_a_forced_timeout_but_not_a_log_line_that_looks_like_it():
    class Waiter:
        def on_start(self, ctx):
            ctx.log("timeout is 5 s")
            ctx.set_timer("patience", 5)

        def on_timer(self, name, ctx):
            ctx.set_timer("patience", 5)

    sim = af.Simulation(nodes={"a": Waiter}, seed=1)
    sim.run_for(6)
    sim.timeout("a")
    marks = [mark.text for mark in build_chart(sim).marks]
    assert marks == ["timeout is 5 s", "timer patience", "timer patience"]


def test_events_of_one_instant_have_a_place_each_in_their_order(read):
    sim = by_hand()
    seen = read(sim.diagram().svg())
    numbers = [(word, left) for word, left, _, _ in seen.texts if word.isdecimal()]
    assert [word for word, _ in numbers] == [str(number) for number in range(1, len(numbers) + 1)]
    steps = [b[1] - a[1] for a, b in itertools.pairwise(numbers)]
    assert max(steps) - min(steps) < 7  # the width of a digit
    assert "events in order, all at 0 s" in seen.words


def test_a_run_whose_messages_take_time_is_laid_out_by_time_unless_asked_otherwise(read):
    sim = af.Simulation(nodes=dict.fromkeys("abc", Voter), seed=1)
    sim.tell("a", "x")
    sim.run_for(1)
    assert "events in order" not in read(sim.diagram().svg()).words
    ordered = read(sim.diagram(by="events").svg()).words
    assert "events in order, 0 s to" in ordered


def test_a_message_says_its_type_and_short_fields_or_what_one_chooses(read):
    sim = by_hand()
    usual = read(sim.diagram().svg()).words
    assert "VOTE x, 7" in usual
    assert "YES" in usual
    assert "reason" not in usual
    chosen = read(sim.diagram(label=lambda msg: f"ballot {msg['ballot']}").svg()).words
    assert "ballot 7" in chosen
    assert "VOTE x" not in chosen
    assert "VOTE" not in read(sim.diagram(label="ballot", kinds="VOTE").svg()).words


def test_what_a_node_holds_stands_on_its_line_from_where_it_changed(read):
    sim = by_hand()
    before = sim.trace.digest()
    for state in ("phase", lambda node: node.phase):
        words = read(sim.diagram(state=state).svg()).words
        assert all(said in words for said in ("idle", "asking", "done"))
    assert "voted" not in read(sim.diagram(state="votes").svg()).words.split("request")[0]
    assert "x" in read(sim.diagram(state="voted").svg()).words
    assert sim.trace.digest() == before


def test_what_a_node_held_ends_with_its_life(read):
    sim = af.Simulation(nodes={"a": Voter}, seed=1)
    sim.tell("a", "bad")
    sim.run_for(6)
    drawn = sim.diagram(state="phase").svg()
    assert "raised KeyError: &#x27;&lt;votes&gt;" in drawn
    assert "<title>a: asking from 0.000 s</title>" in drawn


@pytest.mark.parametrize(
    ("wish", "said"),
    [
        ({"state": "colour"}, "state='colour' could not be read from any node"),
        ({"state": 3}, "state must name an attribute"),
        ({"label": "colour"}, "label='colour' matches no message"),
        ({"label": 3}, "label must name a field"),
        ({"by": "chance"}, "'time' or 'events'"),
    ],
)
def test_wishes_that_cannot_be_fulfilled_are_refused(wish, said):
    with pytest.raises(InvalidConfig, match=said):
        by_hand().diagram(**wish)


def test_the_past_of_a_live_cluster_cannot_be_read_again():
    with af.Cluster(masters=1, workers=0) as cluster, pytest.raises(InvalidConfig, match="only a simulation"):
        cluster.diagram(state="phase")


@pytest.mark.parametrize("nodes", ["ab", "abcdef"])
@pytest.mark.parametrize("events", [5, 40])
def test_counterexamples_can_be_read_at_every_width(nodes, events, read, overlapping):
    sim = by_hand(nodes, events)
    for width in (480, 960, 1400):
        seen = read(sim.diagram(width=width, state="phase").svg())
        assert overlapping(seen.texts) == []
        assert seen.outside() == []


def test_names_and_values_stay_text(read, hostile):
    class Odd(Voter):
        def on_VOTE(self, msg, source, ctx):
            ctx.log(hostile, why=hostile)
            ctx.decide(hostile)

    sim = af.Simulation(nodes=dict.fromkeys(["<script>&'", "b"], Odd), seed=1)
    sim.hold()
    sim.tell("b", hostile)
    sim.deliver(sim.pending().iloc[0])
    seen = read(sim.diagram(state=lambda node: hostile, label=lambda msg: hostile).svg())
    assert "script" not in seen.tags
    assert seen.outside() == []


def test_a_run_made_by_hand_that_is_too_long_shows_its_end():
    sim = af.Simulation(nodes=12 * [Voter], seed=1)
    sim.hold()
    for value in range(20):
        sim.tell("n1", value)
    for message in sim.pending().message:
        sim.deliver(int(message))
    shown = build_chart(sim)
    assert shown.thinned
    assert shown.hops[-1].number == max(record.message for record in sim.trace)
    assert dict(shown.hidden)["other"] > 0
