"""The key events of a trace: nodes that stopped or returned, elected leaders, and intervals without a leader.

All pictures with a time axis use these, so they mark the same events with the same labels.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.observe.tables.elections import leaderless, reigns_of

WORDS: Final = {
    "crash": "crashed",
    "stop": "stopped",
    "remove": "removed",
    "pause": "paused",
    "resume": "resumed",
    "restart": "restarted",
}
"""The record kinds in which a node stops or returns, each with its label."""

_CRASHES: Final = {
    "": "crashed",
    "exit": "exited",
    "kill": "killed",
    "nemesis": "killed by a planned fault",
    "restart": "stopped to restart",
}

_PASSIVE: Final = (_CRASHES["kill"], _CRASHES["nemesis"], WORDS["remove"], WORDS["pause"])
"""The labels that say what was done to a node."""


class Milestone(msgspec.Struct, frozen=True):
    """A key event. `kind` is a key of `WORDS`, `elected` or `leaderless`.

    Only `leaderless` has a duration; its `ended` is None while it lasts. `text` is a label for a mark on the
    node's own line, and `sentence` also names the node.
    """

    time: float
    kind: str
    text: str
    node: NodeId = ""
    ended: float | None = None

    @property
    def sentence(self) -> str:
        """The label with the node's name, for a tooltip or a caption."""
        return sentence(self.node, self.text)


def milestones(records: Iterable[Record], now: float, closed: bool = False) -> list[Milestone]:
    """Return the key events of a trace, in time order.

    Parameters
    ----------
    records : iterable of Record
        The trace, oldest first.
    now : float
        The current time.
    closed : bool
        Whether the cluster was closed. The time after closing does not count as leaderless.

    Examples
    --------
    >>> found = milestones([Record(0, 1.0, "master-1", "crash", type="kill")], now=2.0)
    >>> found[0].kind, found[0].sentence
    ('crash', 'master-1 was killed')
    """
    kept = [record for record in records if record.kind in WORDS or record.kind == "role"]
    reigns = reigns_of(kept)
    found = [Milestone(r.time, r.kind, event_label(r), r.node) for r in kept if r.kind in WORDS]
    found += [Milestone(reign.started, "elected", f"won term {reign.term}", reign.leader) for reign in reigns]
    found += [
        Milestone(begin, "leaderless", "no leader", ended=None if end >= now else end)
        for begin, end in leaderless(reigns, now, closed)
    ]
    return sorted(found, key=lambda each: each.time)


def during(found: Iterable[Milestone], begin: float, end: float) -> list[Milestone]:
    """Return the milestones between two times, including leaderless intervals that began earlier.

    Examples
    --------
    >>> gap = Milestone(1.0, "leaderless", "no leader", ended=3.0)
    >>> during([gap], 2.0, 9.0) == [gap], during([gap], 4.0, 9.0)
    (True, [])
    """
    return [
        each
        for each in found
        if each.time <= end
        and (each.time >= begin or (each.kind == "leaderless" and (each.ended is None or each.ended > begin)))
    ]


def until(found: Iterable[Milestone], end: float) -> list[Milestone]:
    """Return the milestones that were over at a time."""

    def is_over(each: Milestone) -> bool:
        last = each.ended if each.kind == "leaderless" else each.time
        return last is not None and last <= end

    return list(filter(is_over, found))


def outside(found: Iterable[Milestone], pauses: Sequence[tuple[float, float]]) -> list[Milestone]:
    """Leave out what began and ended between the end of a run and its retry, which its timeline omits."""

    def is_within(milestone: Milestone, begin: float, end: float) -> bool:
        last = milestone.ended if milestone.kind == "leaderless" else milestone.time
        return begin < milestone.time and last is not None and last < end

    return [each for each in found if not any(is_within(each, *pause) for pause in pauses)]


def end_of(found: Iterable[Milestone], node: NodeId, begin: float, end: float) -> float:
    """Return when the node first went down between `begin` and `end`, or `end` if it stayed up.

    Examples
    --------
    >>> end_of([Milestone(1.5, "crash", "was killed", "worker-1")], "worker-1", 1.0, 4.0)
    1.5
    """
    gone = (each.time for each in found if each.node == node and each.kind in ("crash", "stop", "remove"))
    return next((time for time in gone if begin <= time < end), end)


def vacancies(found: Iterable[Milestone], begin: float, end: float) -> list[tuple[float, float]]:
    """Return the intervals without a leader, clipped to `begin` and `end`.

    Examples
    --------
    >>> vacancies([Milestone(1.0, "leaderless", "no leader", ended=3.0)], 2.0, 9.0)
    [(2.0, 3.0)]
    """
    return [
        (max(begin, each.time), end if each.ended is None else min(end, each.ended))
        for each in during(found, begin, end)
        if each.kind == "leaderless"
    ]


def sentence(node: NodeId, text: str) -> str:
    """Combine a node's name and an event's label into a sentence.

    Examples
    --------
    >>> sentence("master-1", "killed"), sentence("master-1", "restarted")
    ('master-1 was killed', 'master-1 restarted')
    """
    passive = text.startswith(_PASSIVE)
    return " ".join(word for word in (node, "was" if node and passive else "", text) if word)


def event_label(record: Record) -> str:
    """Return the label for a record whose kind is a key of `WORDS`.

    Examples
    --------
    >>> event_label(Record(0, 1.0, "a", "crash", type="kill")), event_label(Record(0, 1.0, "a", "crash", type="error"))
    ('killed', 'crashed: error')
    """
    if record.kind == "crash":
        return _CRASHES.get(record.type, f"crashed: {record.type}")
    return WORDS[record.kind]
