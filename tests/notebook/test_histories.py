"""The display of a verdict on a history, and the picture of a cycle."""

from xml.etree import ElementTree as ET

import pytest
from transaction_stores import ring, serial, tangle
from workload_solutions import SequentialProxy

import agentflow as af
from agentflow.check import Verdict

KEY = "<b>&"
SKEW = serial([["r", KEY, []], ["append", "y", 1]], [["r", "y", []], ["append", KEY, 2]])


def words(picture):
    return [each.text for each in ET.fromstring(picture.svg()).findall(".//{*}text")]


def test_a_violation_is_displayed_with_its_cycle_and_keys_stay_text():
    verdict = af.check_history(SKEW, "list-append")
    html = verdict._repr_mimebundle_()["text/html"]
    assert "✗ violated: list-append (serializable)" in html
    assert "<img" in html
    assert KEY not in html
    assert words(verdict.diagram()) == [
        "G2 (forbidden): a cycle of 2 transactions",
        *("T1", f"read {KEY}: []", "append 1 to y"),
        *("T3", "read y: []", f"append 2 to {KEY}"),
        *["rw: read-write"] * 2,
    ]


def test_a_cycle_that_the_level_allows_is_listed_and_can_be_drawn():
    verdict = af.check_history(SKEW, "list-append", consistency="snapshot-isolation")
    assert "<td>G2</td><td>1</td><td>allowed</td>" in verdict._repr_mimebundle_()["text/html"]
    assert verdict.diagram(anomaly="G2").label.startswith("G2 (allowed)")
    with pytest.raises(af.Refused, match="no G0 to draw; choose one of G2"):
        verdict.diagram(anomaly="G0")


def test_a_huge_verdict_has_a_small_display():
    verdict = af.check_history(ring(2000), "list-append")
    assert "rw: read-write, then 1,992 more transactions" in words(verdict.diagram())
    for each in (verdict, af.check_history(tangle(1, 2000), "list-append")):
        assert len(each._repr_mimebundle_()["text/html"]) < 60_000


def test_a_cycle_refuses_the_options_of_a_history_of_operations():
    with pytest.raises(af.InvalidConfig, match="no option start=; it takes anomaly"):
        af.check_history(SKEW, "list-append").diagram(start=1)


def register(*results):
    reads = [
        {"process": "b", "function": "read", "result": result, "invoked": 2 * at, "returned": 2 * at + 1}
        for at, result in enumerate(results, 1)
    ]
    return [{"process": "a", "function": "write", "argument": 1, "invoked": 0, "returned": 1}, *reads]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("check", "headline"),
    [
        (lambda: af.check_history(register(1), "register"), "✓ valid: register"),
        (lambda: af.check_history(register(1, None), "register"), "✗ violated: register"),
        (lambda: af.check_history(register(1) + register(), "register", consistency="causal"), "? unknown"),
        (lambda: af.check_linearizable(register(1), "register"), "✓ valid: linearizable"),
        (lambda: af.check_linearizable(register(1, None), "register"), "✗ violated: linearizable"),
        (lambda: af.check_linearizable(register(1), "register", steps=0), "? unknown: linearizable"),
    ],
)
def test_a_verdict_on_operations_is_displayed_with_their_picture(check, headline):
    verdict = check()
    html = verdict._repr_mimebundle_()["text/html"]
    assert headline in html
    assert verdict.diagram().html() in html


def test_the_verdict_on_a_run_draws_the_run_although_its_worst_part_is_a_history():
    class Silent:
        def on_local(self, msg, ctx):
            pass

    sim = af.Simulation(nodes={"a": Silent}, seed=1)
    sim.tell("a", "hello")
    sim.run_for(1)
    run = sim.check(af.always(lambda state: False))
    history = af.check_linearizable(register(1, None), "register")
    verdict = Verdict.combine([history, run], "simulation").reproducible(run.reproduction)
    assert verdict.diagram().label == Verdict.diagram(verdict).label != history.diagram().label
    html = verdict._repr_mimebundle_()["text/html"]
    assert verdict.diagram().html() in html
    assert history.diagram().html() in html


def test_a_workload_that_is_not_linearizable_is_displayed_with_its_history():
    result = af.workload("lin-kv", SequentialProxy, seconds=1, rate=100, latency=20)
    assert result.verdict.is_violated
    assert result.verdict.worst.diagram().html() in result._repr_mimebundle_()["text/html"]
