"""A lab's rules are the properties of its tests, and work in a student's own simulations and searches."""

import math

import pytest
from lab_style_mistakes import MISTAKES
from lab_styles import STYLES, lab_of, solution

import agentflow as af
from agentflow.errors import InvalidConfig

RAFTS = [style for style in STYLES if style.startswith("raft")]


def rules_of(style):
    return lab_of(style).tests[0].properties


def mistake(style, title):
    return solution(style, *MISTAKES[style][title])


def with_faults(node, seed):
    network = af.Network(latency_ms=(1, 200), loss=0.2, duplicate=0.1, reorder=1)
    sim = af.Simulation(seed=seed, nodes=dict.fromkeys("abc", node), network=network)
    sim.nemesis("crash,partition", until=10)
    for number in range(20):
        for name in sim.run_for(0.5).state:
            sim.tell(name, f"x{number}" if number % 5 else f"x{number}!")
    return sim


def explored(node):
    elected = af.explore(
        dict.fromkeys("abc", node), goal=lambda state: state["a"].role == "leader", seconds=math.inf
    )
    requests = [("a", "x!"), ("a", "y")]
    return af.explore(
        start=elected, do=requests, properties=rules_of("raft"), crash=1, states=500, seconds=math.inf
    )


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("style", RAFTS)
def test_a_correct_raft_keeps_the_rules_in_a_sweep(style):
    node = solution(style)
    table = af.sweep(lambda seed: with_faults(node, seed), range(2), properties=rules_of(style))
    assert list(table.verdict) == ["ok", "ok"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "style", ["raft", *(pytest.param(each, marks=pytest.mark.long) for each in RAFTS[1:])]
)
def test_a_correct_raft_keeps_the_rules_in_a_search(style):
    assert explored(solution(style))


def test_a_search_finds_a_mistake_that_only_the_history_shows():
    words = "lost entry 1 in a crash"
    found = explored(mistake("raft", "the log is durable"))
    assert words in found.explanation
    assert words in found.sim.check().explanation


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("lab", "title", "test", "rule"),
    [
        (
            "primary_backup",
            "an idle server becomes the primary",
            "views follow the live servers",
            "view rules",
        ),
        ("raft", "current_term_commit", "entries of earlier terms are not counted", "raft rules"),
        ("raft", "the snapshot is not a copy", "snapshots replace the log", "raft rules"),
        ("store", "reads_ask_a_quorum", "a minority does not reply", "linearizable"),
        ("shards", "a shard moves without its data", "groups join and leave", "linearizable"),
    ],
)
def test_the_replay_of_a_failed_test_violates_the_rule_at_its_end(lab, title, test, rule):
    sim = lab_of(lab).replay(mistake(lab, title), test, 0)
    (violation,) = sim.check(*rules_of(lab)).violations()
    assert (violation.promise, violation.first_bad.time) == (rule, sim.now)


@pytest.mark.parametrize(("lab", "names"), [("store", ["s1", "s2", "s3"]), ("shards", ["g1a", "g1b", "g1c"])])
def test_later_labs_check_the_raft_of_their_servers_and_refuse_other_names(lab, names):
    node = mistake("raft", "durable_term")
    sim = af.Simulation(seed=0, nodes=dict.fromkeys(names, node)).run_for(1)
    sim.kill(names[0])
    sim.restart(names[0])
    assert "went back" in sim.check(*rules_of(lab)).explanation
    with pytest.raises(InvalidConfig, match=f"name the servers {names[0]}"):
        af.Simulation(nodes={"a": node}).run_for(0).check(*rules_of(lab))


def test_a_write_that_a_crash_interrupts_is_not_blamed_on_the_node():
    sim = af.Simulation(seed=0, nodes=dict.fromkeys("abc", solution("raft"))).run_for(0)
    sim.slow_disk("a", 5000)
    sim.run_for(1).kill("a")
    sim.restart("a")
    verdict = sim.check(*rules_of("raft"))
    assert verdict.outcome == "unknown"
    assert "before its write of self.stable was durable" in verdict.explanation
