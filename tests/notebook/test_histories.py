"""The display of a verdict on a history, and the picture of a cycle."""

from xml.etree import ElementTree as ET

import pytest
from transaction_stores import ring, serial, tangle

import agentflow as af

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
