"""`eventually` has one meaning: a scripted sequence of truths gets the same verdict from every engine."""

import itertools

import pytest

import agentflow as af

SCRIPTS = ["".join(each) for each in itertools.product("FT", repeat=4)]


def is_met(script, stays):
    """The manual's definition."""
    return script.endswith("T") or (not stays and "FT" in script)


class Timed:
    at = 0

    def on_start(self, ctx):
        ctx.set_timer("next", 1)

    def on_timer(self, name, ctx):
        self.at += 1
        if self.at < 3:
            ctx.set_timer("next", 1)


class InRounds:
    at = 0

    def on_round(self, number, inbox, ctx):
        self.at = number


def scripted(script, **options):
    return af.eventually(**options)(lambda state: script[min(state["a"].at, len(script) - 1)] == "T")


@pytest.mark.ci_cases(1)
@pytest.mark.filterwarnings("ignore:.*true for a moment")
@pytest.mark.parametrize("stays", [False, True])
def test_simulations_and_rounds_follow_the_definition(stays):
    timed = af.Simulation(nodes={"a": Timed}).run_for(20)
    in_rounds = af.Simulation(nodes={"a": InRounds}, rounds=3).run_for(20)
    for script in SCRIPTS:
        given, wanted = scripted(script, within=5, stays=stays), is_met(script, stays)
        assert timed.check(given).is_violated is not wanted, script
        assert in_rounds.check(given).is_violated is not wanted, script
        assert bool(af.explore({"a": InRounds}, properties=[given], rounds=3)) is wanted, script


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("script", "stays"),
    [pytest.param("FTFF", False, marks=pytest.mark.slow), ("FTFF", True), ("TTFF", False), ("TFFT", True)],
)
def test_explore_follows_the_definition(script, stays):
    found = af.explore({"a": Timed}, properties=[scripted(script, within=5, stays=stays)], seconds=0.5)
    assert bool(found) is is_met(script, stays)
    assert found or found.sim.check().is_violated


def test_a_truth_that_must_stay_is_violated_by_a_gap_after_the_deadline():
    sim = af.Simulation(nodes={"a": Timed}).run_for(20)
    assert sim.check(scripted("FTFT", within=3, stays=True))
    assert sim.check(scripted("FTFT", within=1.5))
    assert sim.check(scripted("FTFT", within=1.5, stays=True)).explanation.splitlines()[1:] == [
        "  It stopped being true at t=2 s, when timer 'next' of a fired."
    ]


def test_a_truth_from_the_start_must_come_back_in_time_if_it_is_lost_before_the_deadline():
    sim = af.Simulation(nodes={"a": Timed}).run_for(20)
    assert "became true again at t=3 s, not within 2 s" in sim.check(scripted("TFFT", within=2)).explanation
    assert sim.check(scripted("TTFT", within=1.5))


def test_a_truth_from_the_start_that_came_back_only_for_a_moment_passes_with_a_warning():
    sim = af.Simulation(nodes={"a": Timed}).run_for(20)
    with pytest.warns(UserWarning, match=r"write @af.eventually\(stays=True\)") as caught:
        assert sim.check(scripted("TFTF", within=5), scripted("FTFF", within=5), scripted("TFTT", within=5))
    assert [each.filename for each in caught] == [__file__]


def test_a_lost_truth_is_unknown_until_the_deadline():
    sim = af.Simulation(nodes={"a": Timed}).run_for(4)
    assert sim.check(scripted("TTTF", within=5)).outcome.value == "unknown"


def test_a_truth_from_the_start_that_came_back_is_asked_for_anew_by_a_request():
    class Asked(Timed):
        def on_local(self, msg, ctx):
            pass

    sim = af.Simulation(nodes={"a": Asked}).run_for(2.5)
    sim.tell("a", "again")
    assert sim.run_for(20).check(scripted("TFTF", within=5)).is_violated


def test_stays_is_validated_and_kept_in_a_written_test():
    with pytest.raises(af.InvalidConfig, match="stays must be True or False"):
        af.eventually(stays=5)
    verdict = af.Simulation(nodes={"a": Timed}).run_for(20).check(scripted("FTFF", within=5, stays=True))
    assert "af.eventually(within=5, stays=True)" in verdict.reproduction.line
