"""What happened where and when: lines of nodes, ways of messages, faults; ready to be drawn.

Law: read from the trace and nothing else, so the simulator, the live cluster and a counterexample of a model
checker are told alike.
"""

from __future__ import annotations

import collections
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from agentflow.core.record import Record
from agentflow.errors import InvalidConfig, NoSuchNode
from agentflow.ids import NodeId
from agentflow.observe.status.event_order import EventOrder, Ranks
from agentflow.observe.status.message_labels import FAMILIES, saying
from agentflow.observe.status.milestones import leaderless
from agentflow.observe.status.node_lines import NodeLines
from agentflow.observe.status.own_marks import RANKS
from agentflow.observe.status.spacetime_parts import Change, Cut, Hop, Incident, Phase, SpaceTime, Stretch
from agentflow.observe.tables.elections import reigns_of

HOPS_AT_MOST: Final = 400
"""Messages that one diagram shows; the least telling are left out first, and it says so."""

HOPS_IN_ORDER: Final = 150
"""The same where each event has a place of its own."""


def spacetime(
    records: Iterable[Record],
    now: float,
    title: str = "",
    start: float | None = None,
    end: float | None = None,
    nodes: Iterable[NodeId] | None = None,
    kinds: str | Iterable[str] | None = None,
    wires: Mapping[str, Any] | None = None,
    most: int = HOPS_AT_MOST,
    *,
    by: str = "time",
    label: Callable[[Record], str | None] | None = None,
    changes: Iterable[Change] = (),
) -> SpaceTime:
    """Tell a stretch of a run from its trace.

    Parameters
    ----------
    records : iterable of Record
        In the order of the trace.
    now : float
        When it was last looked at.
    title : str
        What it is a diagram of.
    start, end : float, optional
        Seconds; by default all of it.
    nodes : iterable of str, optional
        Whose lines, in which order; by default everybody's who said or heard something.
    kinds : str or iterable of str, optional
        Which messages: families or types; by default all but heartbeats. `"all"` for these too.
    wires : mapping, optional
        What the wires were like at the beginning, as `Network.describe` says it.
    most : int
        How many messages are shown, and how many marks. A run that is too long shows its beginning; where events have
        places of their own, its end, for there a run that was made by hand has what it was made for.
    by : {"time", "events"}
        Whether events stand at their time, or in their order with a place each.
    label : callable, optional
        Gives the words beside a message that was sent; None for the usual ones.
    changes : iterable of Change
        What nodes held, and since when.

    Examples
    --------
    >>> sent = Record(0, 1.0, "a", "send", message=0, source="a", destination="b", type="ADD")
    >>> came = Record(1, 1.5, "b", "deliver", cause=0, message=0, source="a", destination="b", type="ADD")
    >>> told = spacetime([sent, came], 2.0)
    >>> told.nodes, told.hops[0].sent, told.hops[0].ended
    (('a', 'b'), 1.0, 1.5)
    """
    begin, finish = _limits(start, end, now)
    kept = [record for record in records if record.time <= finish]
    order = EventOrder()
    if by == "events":
        first = next((record.seq for record in kept if record.time >= begin), -1) if begin else -1
        kept = order.placed(kept)
        begin = next((record.time for record in kept if record.seq == first), -1.0)
        finish = float(len(order.clock))
    lines = NodeLines(finish, wires)
    ways = _Ways(begin, label)
    for record in kept:
        lines.take(record)
        ways.take(record)
    wanted = _wanted(kinds, {hop.type for hop in ways.found.values()})
    only = None if nodes is None else _known(nodes, lines.order)
    hops = [hop for hop in ways.found.values() if begin <= hop.sent or (hop.ended or finish) >= begin]
    if only is not None:
        hops = [hop for hop in hops if hop.source in only and hop.destination in only]
    is_ordered = by == "events"
    shown, hidden, thinned, is_cut = _chosen(hops, wanted, most, late=is_ordered)
    if is_cut and is_ordered:
        begin = max(begin, shown[0].sent)
    elif is_cut:
        finish = min(finish, max(hop.ended or hop.sent for hop in shown))
    rows = only if only is not None else _rows(lines, shown)
    inside = frozenset(rows)
    marks = [m for m in lines.marks if begin <= m.time <= finish and (not m.node or m.node in inside)]
    if len(marks) > most:
        marks = sorted(marks, key=lambda mark: RANKS.get(mark.kind, 0))
        hidden["mark"] = len(marks) - most
        marks = sorted(marks[:most], key=lambda mark: mark.time)
    story = SpaceTime(
        title=title,
        start=begin,
        end=finish,
        nodes=tuple(rows),
        stretches=tuple(s for s in lines.ended() if s.node in inside and s.end >= begin),
        hops=tuple(hop for hop in shown if hop.source in inside and hop.destination in inside),
        marks=tuple(marks),
        cuts=tuple(c for c in lines.cuts if c.end is None or c.end >= begin),
        hidden=tuple(sorted(hidden.items())),
        thinned=thinned,
        vacant=tuple(gap for gap in leaderless(reigns_of(kept), finish) if gap[1] > begin),
        phases=tuple(p for p in _phases(changes, kept, finish) if p.node in inside and p.end >= begin),
    )
    return _ranked(story, order) if by == "events" else story


def _phases(changes: Iterable[Change], kept: Sequence[Record], finish: float) -> list[Phase]:
    """How long nodes held what they held; what they begin with, they hold from the beginning."""
    times = {record.seq: 0.0 if record.kind == "start" else record.time for record in kept}
    numbers: dict[str, int] = {}
    found: list[Phase] = []
    last: dict[NodeId, int] = {}
    for change in changes:
        at = times.get(change.seq)
        if at is None:
            break
        if change.node in last:
            before = found[last[change.node]]
            found[last[change.node]] = msgspec.structs.replace(before, end=at)
        number = numbers.setdefault(change.said, len(numbers)) if change.said else -1
        last[change.node] = len(found)
        found.append(Phase(change.node, at, finish, change.said, number))
    return [phase for phase in found if phase.said and phase.end > phase.start]


def _ranked(story: SpaceTime, order: EventOrder) -> SpaceTime:
    """Number the events that are shown, so that each has as much room as the next."""
    begin = story.start
    shown = [at for hop in story.hops for at in (hop.sent, hop.ended) if at is not None and at >= begin]
    shown += [mark.time for mark in story.marks]
    shown += [at for cut in story.cuts for at in (cut.start, cut.end) if at is not None and at >= begin]
    ranks = Ranks(shown, order)
    place, change = ranks.of, msgspec.structs.replace

    def moved(parts: Iterable[Any]) -> tuple[Any, ...]:
        return tuple(change(each, start=place(each.start), end=place(each.end)) for each in parts)

    return change(
        story,
        start=0.5,
        end=len(ranks.clock) + 0.5,
        stretches=moved(story.stretches),
        phases=moved(story.phases),
        hops=tuple(
            change(hop, sent=place(hop.sent), ended=None if hop.ended is None else place(hop.ended))
            for hop in story.hops
        ),
        marks=tuple(change(mark, time=place(mark.time)) for mark in story.marks),
        cuts=tuple(
            change(cut, start=place(cut.start), end=None if cut.end is None else place(cut.end))
            for cut in story.cuts
        ),
        vacant=tuple((place(a), place(b)) for a, b in story.vacant),
        clock=ranks.clock,
        events=ranks.events,
    )


def _limits(start: float | None, end: float | None, now: float) -> tuple[float, float]:
    for field, value in (("start", start), ("end", end)):
        number = isinstance(value, int | float) and not isinstance(value, bool) and math.isfinite(value)
        if value is not None and not number:
            raise InvalidConfig(f"{field} must be a number of seconds, not {value!r}", field=field)
    begin, finish = start or 0.0, now if end is None else min(end, now)
    if begin >= finish and (start is not None or end is not None):
        raise InvalidConfig(
            f"between start={begin:g} s and end={finish:g} s there is nothing (it is {now:g} s); "
            "give a start before the end",
            field="start",
        )
    return begin, finish


def _known(nodes: Iterable[NodeId], order: Sequence[NodeId]) -> list[NodeId]:
    names = [nodes] if isinstance(nodes, str) else [getattr(node, "id", node) for node in nodes]
    for name in names:
        if name not in order:
            raise NoSuchNode(
                f"the trace knows no {name!r}; it knows {', '.join(order) or 'nobody'}", node=name
            )
    return list(dict.fromkeys(names))


def _wanted(kinds: str | Iterable[str] | None, types: Iterable[str]) -> frozenset[str]:
    """What is shown, as families and types in small letters."""
    if kinds is None:
        return frozenset(FAMILIES) - {"heartbeat"}
    given = {str(kind).lower() for kind in ([kinds] if isinstance(kinds, str) else kinds)}
    if "all" in given:
        return frozenset(FAMILIES)
    seen = sorted(set(types))
    odd = given - {*FAMILIES, *(name.lower() for name in seen)}
    if odd:
        raise InvalidConfig(
            f"no message is of kind {', '.join(sorted(odd))}; there are families ({', '.join(FAMILIES)}, all) "
            f"and types ({', '.join(seen) or 'none yet'})",
            field="kinds",
        )
    return frozenset(given)


def _chosen(
    hops: list[Hop], wanted: frozenset[str], most: int, *, late: bool
) -> tuple[list[Hop], dict[str, int], bool, bool]:
    """The messages to show, how many of which family are not, and whether there was no room for some.

    At last, whether only the first are shown, or the late ones.
    """
    shown = [hop for hop in hops if hop.saying.family in wanted or hop.type.lower() in wanted]
    hidden = collections.Counter(
        hop.saying.family
        for hop in hops
        if hop.saying.family not in wanted and hop.type.lower() not in wanted
    )
    thinned = is_cut = False
    while len(shown) > most:
        thinned = True
        worst = max(hop.saying.weight for hop in shown)
        rest = [hop for hop in shown if hop.saying.weight < worst]
        if not rest:
            is_cut, rest = True, shown[-most:] if late else shown[:most]
        kept = {hop.number for hop in rest}
        hidden.update(hop.saying.family for hop in shown if hop.number not in kept)
        shown = rest
    return shown, dict(hidden), thinned, is_cut


def _rows(lines: NodeLines, hops: Sequence[Hop]) -> list[NodeId]:
    """Clients above, those with roles next, the rest below; each in the order of their start."""
    busy = {hop.source for hop in hops} | {hop.destination for hop in hops}
    busy |= {mark.node for mark in lines.marks}
    asking = {hop.source for hop in hops if hop.saying.family == "client" and not hop.saying.answer}
    # Masters belong to what is told of them; among agents of theirs they would be empty lines.
    theirs = not hops or any(hop.saying.family not in ("agent", "other") for hop in hops)
    rows = [node for node in lines.order if node in busy or (theirs and node in lines.roles)]

    def place(node: NodeId) -> int:
        return 1 if node in lines.roles else 0 if node in asking else 2

    return sorted(rows, key=place)


class _Ways:
    """Messages, from where they were sent to where they ended."""

    def __init__(self, begin: float, label: Callable[[Record], str | None] | None) -> None:
        self.begin = begin
        self.label = label
        self.found: dict[int, Hop] = {}

    def take(self, record: Record) -> None:
        if record.kind == "send":
            said = saying(record)
            own = None if self.label is None else self.label(record)
            if own is not None:
                said = msgspec.structs.replace(said, label=own)
            self.found[record.message] = Hop(
                record.message,
                record.source,
                record.destination,
                record.time,
                None,
                "",
                str(record.type),
                said,
                record.seq,
            )
        elif record.kind in ("deliver", "drop"):
            self._end(record)

    def _end(self, record: Record) -> None:
        hop = self.found.get(record.message)
        if hop is None:
            return
        if record.time < self.begin:
            del self.found[record.message]
            return
        lost = str(record.payload) if record.kind == "drop" else ""
        ended = msgspec.structs.replace(hop, ended=record.time, lost=lost, ended_seq=record.seq)
        if hop.ended is None:
            self.found[record.message] = ended
        elif record.kind == "deliver":
            # A second copy has a way of its own; negative numbers are not given to messages.
            number = -len(self.found) - 1
            self.found[number] = msgspec.structs.replace(ended, number=number)


__all__ = ["Change", "Cut", "Hop", "Incident", "Phase", "SpaceTime", "Stretch", "spacetime"]
