"""Describes an interval of the trace in a line, as the headline of a diagram or a film."""

from __future__ import annotations

from collections.abc import Sequence

from agentflow.ids import NodeId
from agentflow.observe.explaining.findings import listed
from agentflow.observe.status.captions import HEALED, describe_cut
from agentflow.observe.status.milestones import WORDS, sentence
from agentflow.observe.status.spacetime import Incident, SpaceTime, Stretch


def headline(chart: SpaceTime) -> str:
    """Summarize the elections, faults and violations in time order. Return "" if there were none.

    Examples
    --------
    >>> candidates = Stretch("master-1", 1.0, 2.0, "up", "candidate", 3)
    >>> led = Stretch("master-1", 2.0, 9.0, "up", "leader", 3)
    >>> headline(SpaceTime("", 0.0, 9.0, ("master-1",), (candidates, led)))
    'master-1 wins term 3'
    """
    events = [(at, text) for term in _terms(chart) for at, text in _election(chart, term)]
    events += [
        (mark.time, sentence(mark.node, mark.text))
        for mark in chart.marks
        if mark.kind in WORDS and mark.node
    ]
    events += partition_events(chart)
    events += [(mark.time, _violation(chart, mark)) for mark in chart.marks if mark.kind == "violation"]
    return " · ".join(text for _, text in sorted(events, key=lambda each: each[0]))


def _violation(chart: SpaceTime, mark: Incident) -> str:
    when = f"event {mark.time:.0f}" if chart.clock else f"{mark.time:.6g} s"
    return f"{mark.text}, at {when}" + (f" on {mark.node}" if mark.node else "")


def partition_events(chart: SpaceTime) -> list[tuple[float, str]]:
    """Return the time and description of each network partition and of its healing.

    Examples
    --------
    >>> from agentflow.observe.status.spacetime import Cut
    >>> partition_events(SpaceTime("", 0.0, 9.0, cuts=(Cut(1.0, 2.0, ("a",), "partition: a | b, c"),)))
    [(1.0, 'a is cut off'), (2.0, 'the network is healed')]
    """
    # A partition that replaces another begins at the record that ends the other.
    replaced = {(cut.end, cut.end_seq): cut for cut in chart.cuts}
    begins = {(cut.start, cut.start_seq) for cut in chart.cuts}
    events = []
    for cut in chart.cuts:
        events.append((cut.start, describe_cut(replaced.get((cut.start, cut.start_seq)), cut)))
        if cut.end is not None and (cut.end, cut.end_seq) not in begins:
            events.append((cut.end, HEALED))
    return events


def _terms(chart: SpaceTime) -> list[int]:
    return sorted({each.term for each in chart.stretches if each.role in ("candidate", "leader")})


def _election(chart: SpaceTime, term: int) -> list[tuple[float, str]]:
    mine = [each for each in chart.stretches if each.term == term and each.state == "up"]
    candidates = [each for each in mine if each.role == "candidate" and each.end > chart.start]
    led = next((each for each in mine if each.role == "leader"), None)
    if led is not None and led.start <= chart.start:
        return [(chart.start, f"{led.node} is the leader in term {term}")]
    names = list(dict.fromkeys(each.node for each in candidates))
    if led is not None:
        over = [name for name in names if name != led.node]
        return [(led.start, f"{led.node} wins term {term}{f' over {listed(over)}' if over else ''}")]
    if not candidates:
        return []
    return [(candidates[0].start, _open(candidates, names, term, chart.end))]


def _open(candidates: Sequence[Stretch], names: Sequence[NodeId], term: int, end: float) -> str:
    if any(each.end >= end for each in candidates):
        return f"{listed(names)} {'campaigns' if len(names) == 1 else 'campaign'} for term {term}"
    return f"term {term} has no winner; {listed(names)} campaigned"
