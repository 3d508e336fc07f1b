"""What a stretch of a run comes to, in a sentence that is read before the picture.

Law: told from the stretch alone, in the order of time: who stood and who won, what went down, what was cut.
"""

from __future__ import annotations

from collections.abc import Sequence

from agentflow.ids import NodeId
from agentflow.observe.explaining.findings import listed
from agentflow.observe.status.milestones import WORDS, sentence
from agentflow.observe.status.spacetime import Incident, SpaceTime, Stretch


def headline(story: SpaceTime) -> str:
    """Tell what happened, or nothing where nothing changed.

    Examples
    --------
    >>> stood = Stretch("master-1", 1.0, 2.0, "up", "candidate", 3)
    >>> led = Stretch("master-1", 2.0, 9.0, "up", "leader", 3)
    >>> headline(SpaceTime("", 0.0, 9.0, ("master-1",), (stood, led)))
    'master-1 wins term 3'
    """
    told = [(at, said) for term in _terms(story) for at, said in _election(story, term)]
    told += [
        (mark.time, sentence(mark.node, mark.said))
        for mark in story.marks
        if mark.kind in WORDS and mark.node
    ]
    told += cuts_told(story)
    told += [(mark.time, _violation(story, mark)) for mark in story.marks if mark.kind == "violation"]
    return " · ".join(said for _, said in sorted(told, key=lambda each: each[0]))


def _violation(story: SpaceTime, mark: Incident) -> str:
    when = f"event {mark.time:.0f}" if story.clock else f"{mark.time:.6g} s"
    return f"{mark.said}, at {when}" + (f" on {mark.node}" if mark.node else "")


def cuts_told(story: SpaceTime) -> list[tuple[float, str]]:
    """When the network was cut and made whole, in words.

    Examples
    --------
    >>> from agentflow.observe.status.spacetime import Cut
    >>> cuts_told(SpaceTime("", 0.0, 9.0, cuts=(Cut(1.0, 2.0, ("a",), "cut: a | b, c"),)))
    [(1.0, 'a is cut off'), (2.0, 'the network is whole again')]
    """
    told = []
    for cut in story.cuts:
        are = "is" if len(cut.apart) == 1 else "are"
        told.append((cut.start, f"{listed(cut.apart)} {are} cut off" if cut.apart else cut.said))
        if cut.end is not None and all(other.start != cut.end for other in story.cuts):
            told.append((cut.end, "the network is whole again"))
    return told


def _terms(story: SpaceTime) -> list[int]:
    return sorted({each.term for each in story.stretches if each.role in ("candidate", "leader")})


def _election(story: SpaceTime, term: int) -> list[tuple[float, str]]:
    mine = [each for each in story.stretches if each.term == term and each.state == "up"]
    stood = [each for each in mine if each.role == "candidate" and each.end > story.start]
    led = next((each for each in mine if each.role == "leader"), None)
    if led is not None and led.start <= story.start:
        return [(story.start, f"{led.node} leads term {term}")]
    names = list(dict.fromkeys(each.node for each in stood))
    if led is not None:
        over = [name for name in names if name != led.node]
        return [(led.start, f"{led.node} wins term {term}{f' over {listed(over)}' if over else ''}")]
    if not stood:
        return []
    return [(stood[0].start, _open(stood, names, term, story.end))]


def _open(stood: Sequence[Stretch], names: Sequence[NodeId], term: int, end: float) -> str:
    if any(each.end >= end for each in stood):
        return f"{listed(names)} {'stands' if len(names) == 1 else 'stand'} for term {term}"
    return f"nobody wins term {term}, for which {listed(names)} stood"
