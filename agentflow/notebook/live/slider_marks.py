"""The marks on the player's slider: faults, repairs and violations, so that one can go back to them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from agentflow.notebook.live.scene import short
from agentflow.notebook.pictures.marks import TONES
from agentflow.observe.status.headline import cuts_told
from agentflow.observe.status.milestones import WORDS, sentence
from agentflow.observe.status.spacetime import Cut, Incident, SpaceTime

MOST: Final = 40
"""Marks on one slider: all violations, then the latest faults."""

_WORST_FIRST: Final = ("violation", "bad", "warn", "good")


class SliderMark(NamedTuple):
    """What happened at one place of the slider; `tone` is `violation`, `bad`, `warn` or `good`."""

    at: float
    tone: str
    said: str


def slider_marks(incidents: Iterable[Incident], cuts: Iterable[Cut]) -> list[SliderMark]:
    """Return one mark for each instant with a fault, a repair or a violation, in order.

    Examples
    --------
    >>> slider_marks([Incident("a", 2.0, "crash", "killed"), Incident("b", 2.0, "pause", "paused")], [])
    [SliderMark(at=2.0, tone='bad', said='a was killed; b was paused')]
    """
    story = SpaceTime("", 0.0, 0.0, cuts=tuple(cuts))
    begins = {cut.start for cut in story.cuts}
    single = [SliderMark(at, "bad" if at in begins else "good", said) for at, said in cuts_told(story)]
    for each in incidents:
        if each.kind == "violation":
            single.append(SliderMark(each.time, "violation", each.said))
        elif each.kind in WORDS:
            single.append(SliderMark(each.time, TONES[each.kind], sentence(each.node, each.said)))
    joined: dict[float, SliderMark] = {}
    for mark in single:
        other = joined.setdefault(mark.at, mark)
        if other is not mark:
            tone = min(other.tone, mark.tone, key=_WORST_FIRST.index)
            joined[mark.at] = SliderMark(mark.at, tone, short(f"{other.said}; {mark.said}"))
    return sorted(sorted(joined.values(), key=lambda mark: (mark.tone == "violation", mark.at))[-MOST:])
