"""All that a film or the player says has happened by its frame, and all that matters is said."""

import html
import json
import re

import pytest
from trace_judge import assert_all_is_told, claims_of, eventful_run, facts_by_record

import agentflow as af
from agentflow.notebook.live.players.player import PlayerScene
from agentflow.notebook.live.players.steps import TraceSteps
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail
from agentflow.notebook.pictures.film import HOLD, film_svg
from agentflow.observe.status.film_script import course
from agentflow.observe.status.spacetime import spacetime

SEEDS = [*range(8), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(8, 60))]


def script_of(sim, **options):
    chart = spacetime(sim.records(), sim.now, most=10**6, **options)
    return chart, course(sim.records(), chart)


def told(sim, **options):
    return [each.text for each in script_of(sim, **options)[1].lines]


def test_the_first_runs_have_every_kind_of_event_that_needs_a_caption():
    kinds = {claim[0] for seed in range(8) for _, claim in facts_by_record(eventful_run(seed))[1].happened}
    assert kinds >= {"timeout", "voted", "refused", "leader", "committed", "stepped down", "overwritten"}
    assert kinds >= {
        "crash",
        "restart",
        "pause",
        "resume",
        "cut",
        "healed",
        "links restored",
        "loss",
        "fired",
    }


@pytest.mark.parametrize("seed", SEEDS)
def test_a_film_tells_all_that_matters_and_nothing_before_it_has_happened(seed):
    sim = eventful_run(seed)
    records, (after, facts) = list(sim.records()), facts_by_record(sim)
    reports = []
    for line in script_of(sim)[1].lines:
        if found := re.fullmatch(r"(\S+) hears from no leader, .*", line.text):
            later = [each for each in records if each.node == found[1] and each.time > line.time]
            news = next(
                r for r in later if r.kind in ("role", "pause") or r.type in ("MsgHeartbeat", "MsgApp")
            )
            assert (news.kind, news.payload.cause) == ("role", "timeout")
        elif found := re.match(r"(\S+) (asks|replies to) (\S+):", line.text):
            sent = records[line.seq]
            assert (sent.time, sent.source, sent.destination) == (line.time, found[1], found[3])
            assert (found[2] == "asks") == (sent.source not in sim.masters), line.text
        else:
            assert records[line.seq].time == line.time
            reports.append((line.time, line.seq, line.text, claims_of(line.text, after[line.seq])))
    assert_all_is_told(reports, facts)


def frames_of(drawn):
    """Yield the caption of each step of a film, and the parts that its animations show as the step begins."""
    seconds = float(re.search(r"\.f\{animation:([\d.]+)s", drawn)[1])
    changes = {
        name: [(float(at), look) for at, look in re.findall(r"([\d.]+)%(?:,to)?\{visibility:(\w+)", rule)]
        for name, rule in re.findall(r"@keyframes (k\d+)\{(.*?\})\}", drawn)
    }
    pieces = re.findall(r"<g class='f' style='animation-name:(k\d+)'(.*?)(?=<g class='f|$)", drawn)
    for step in json.loads(html.unescape(re.search("data-steps='(.*?)'", drawn)[1])):
        percent = min(step["start"] / 10 / seconds + 0.012, 100 * (1 - HOLD))
        looks = {name: [look for at, look in each if at <= percent][-1:] for name, each in changes.items()}
        yield step["text"], "".join(part for name, part in pieces if looks[name] == ["visible"])


def is_drawn_as(facts, name, word, term):
    role, true_term = facts.role[name]
    return word == (role if facts.state[name] == "up" else facts.state[name]) and term in ("", str(true_term))


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("seed", SEEDS)
def test_the_frame_of_a_caption_shows_the_masters_and_the_network_as_they_are_then(seed):
    sim = eventful_run(seed)
    after, _ = facts_by_record(sim)
    chart, script = script_of(sim)
    frames = [each for each in frames_of(film_svg(chart, script)) if each[0] != "the initial state"]
    for line, (text, frame) in zip(script.lines, frames, strict=True):
        assert text == line.text
        if line.seq < 0:
            continue
        facts = after[line.seq]
        # A frame may also show what follows at the same instant without a caption.
        stop = min((each.seq for each in script.lines if each.seq > line.seq), default=len(after))
        at_once = [after[seq] for seq in range(line.seq, stop) if sim.trace.at(seq).time == line.time]
        # What never changes has no animation, and what the caption is about has changed.
        for name, word, term in re.findall(r"<title>(master-\d): ([\w-]+)(?:, term (\d+))?", frame):
            if name in text:
                assert any(is_drawn_as(each, name, word, term) for each in at_once), text
        assert bool(facts.separated()) == ("badline dash" in frame), text
        assert ("was overwritten" in frame) == ("overwrites" in text) or len(facts.log[line.node]) > 15


@pytest.mark.parametrize("seed", SEEDS)
def test_the_steps_of_the_player_name_all_that_matters(seed):
    sim = eventful_run(seed)
    after, facts = facts_by_record(sim)
    steps, reports = TraceSteps(), []
    steps.look(sim.trace)
    for stop in [*(each.seq for each in steps.firsts[1:]), sim.trace.next]:
        records = steps.records(stop)
        text = steps.event(records)["text"]
        for each in steps.captions(records):
            assert each.text in text
            reports.append((each.time, each.seq, each.text, claims_of(each.text, after[each.seq])))
    assert_all_is_told(reports, facts)


@pytest.mark.parametrize(
    "seed", [3, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (0, 1, 2, 4, 5, 6))]
)
def test_stepping_through_the_past_shows_each_caption_with_its_state(seed):
    sim = eventful_run(seed, actions=6)
    after, facts = facts_by_record(sim)
    scene, reading = PlayerScene(sim), ClusterReading(sim, Tail())
    scene.action("seek", {"value": 0}).call()
    seen = []
    while scene.point() is not None:
        scene.action("step", {}).call()
        shown, _ = scene.shown(sim, reading.tail)
        seen.append(shown.trace.next)
        news = [
            (record, claim) for record, claim in facts.happened if [0, *seen][-2] <= record.seq < seen[-1]
        ]
        if not news:
            continue
        data, then = scene.snapshot(reading), after[seen[-1] - 1]
        claims = claims_of(data["event"]["text"], after[data["event"]["seq"]])
        assert {claim for _, claim in news} - {("links restored",)} == set(claims) - {("links restored",)}
        assert {(a, b) for a, b, _ in data["cuts"]} == then.separated()
        marked = {("overwritten", node, at) for node, lost in data["overwritten"].items() for at, _ in lost}
        assert marked == {claim for claim in claims if claim[0] == "overwritten"}
        for row in data["masters"]:
            if then.state[row["id"]] == "crashed":
                term, vote, _ = then.disk[row["id"]]
                assert (
                    row["disk"] == f"on its disk: term {term}, {f'voted for {vote}' if vote else 'no vote'}"
                )
    for stop in reversed(sorted(set(seen))[-15:-1]):
        while scene.shown(sim, reading.tail)[0].trace.next > stop:
            scene.action("back", {}).call()
        assert scene.shown(sim, reading.tail)[0].trace.next == stop


def test_a_paused_master_is_said_to_vote_only_once_it_has_resumed():
    sim = af.Simulation(masters=5, seed=7).run_for(1)
    sim.pause("master-5")
    sim.run_for(7.0004).resume("master-5")
    story = told(sim.run_for(1))
    votes = [at for at, text in enumerate(story) if re.search("master-5.* vote[ds]? for", text)]
    assert min(votes) > story.index("master-5 resumed")
    assert set(re.findall(r">([\d.]+) s</text><text[^>]*>master-5 resumed", sim.film().svg())) == {"8.001"}


def test_a_leader_that_was_paused_is_said_to_step_down():
    sim = af.Simulation(masters=3, seed=7).run_for(4)
    sim.pause(old := sim.leader)
    sim.run_for(6).resume(old)
    assert any(text.startswith(f"{old} steps down") for text in told(sim.run_for(1)))


def test_a_master_that_does_not_know_the_outcome_replies_and_does_not_ask():
    sim = af.Simulation(masters=5, seed=12)
    sim.run_until(lambda s: s.leader)
    sim.partition({old := sim.leader}, set(sim.masters) - {old})
    sim.request("client", "set", "x", 1, timeout=20)
    assert f"{old} replies to client: unsure" in told(sim.run_for(10))


def test_a_partition_and_its_healing_at_one_instant_are_told_and_marked():
    sim = af.Simulation(masters=3, seed=7).run_for(4)
    sim.partition({"master-1"}, {"master-2", "master-3"})
    sim.heal()
    sim.partition({"master-2"}, {"master-1", "master-3"})
    sim.partition({"master-3"}, {"master-1", "master-2"})
    story = ["master-1 is cut off", "the network is healed", "master-2 is cut off"]
    story.append("master-3 is cut off, and master-2 is reconnected")
    assert told(sim.run_for(0.1))[-4:] == story
    scene = PlayerScene(sim)
    [(_, _, text, target)] = scene.marks(sim)
    assert text == "; ".join(story) + " at 4 s"
    scene.action("seek", {"value": target}).call()
    data = scene.snapshot(ClusterReading(sim, Tail()))
    assert (data["event"]["text"], len(data["cuts"])) == (story[-1], 2)


@pytest.mark.parametrize(
    ("inject", "text"),
    [
        (lambda s: s.skew("master-1", rate=2), "the clock of master-1 is off by 0 s, and runs at rate 2"),
        (lambda s: s.slow_disk("master-1", 30), "the disk of master-1 takes 30 ms longer for each write"),
        (lambda s: s.fail_disk("master-1", "full"), "the disk of master-1 is set to fail: full"),
        (lambda s: s.cut("master-1", "master-2"), "partition: master-1 ⇸ master-2"),
        (lambda s: s.reseed(8), "the network and the disks get the seed 8"),
    ],
)
def test_the_other_faults_have_captions_too(inject, text):
    sim = af.Simulation(masters=3, seed=7).run_for(1)
    inject(sim)
    assert text in told(sim.run_for(3))
