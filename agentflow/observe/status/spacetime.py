"""What happened where and when: lines of nodes, ways of messages, faults; ready to be drawn.

Law: read from the trace and nothing else, so the simulator, the live cluster and a counterexample of a model
checker are told alike.
"""

from __future__ import annotations

import bisect
import collections
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from agentflow.core.raft.events import RoleChanged
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig, NoSuchNode
from agentflow.ids import NodeId
from agentflow.observe.status.message_labels import FAMILIES, Saying, saying, short
from agentflow.observe.status.milestones import leaderless, went
from agentflow.observe.tables.elections import reigns_of

__all__ = ["Change", "Cut", "Hop", "Incident", "Phase", "SpaceTime", "Stretch", "spacetime"]


class Hop(msgspec.Struct, frozen=True):
    """One message on its way; `ended` is None while it is still under way.

    `sent_seq` and `ended_seq` are the numbers of its records, which order it among the events of the same instant.
    """

    number: int
    source: NodeId
    destination: NodeId
    sent: float
    ended: float | None
    lost: str
    type: str
    saying: Saying
    sent_seq: int = -1
    ended_seq: int = -1


class Stretch(msgspec.Struct, frozen=True):
    """A time during which a node was one thing: up as `role` in `term`, `down` or `paused`."""

    node: NodeId
    start: float
    end: float
    state: str = "up"
    role: str = ""
    term: int = 0


class Incident(msgspec.Struct, frozen=True):
    """Something that happened at an instant; `node` is empty if it happened to the network.

    `seq` is the number of its record.
    """

    node: NodeId
    time: float
    kind: str
    said: str
    seq: int = -1


class Cut(msgspec.Struct, frozen=True):
    """A time during which the network was cut; `apart` are those that the fewest can hear."""

    start: float
    end: float | None
    apart: tuple[NodeId, ...]
    said: str


class Phase(msgspec.Struct, frozen=True):
    """A time during which something that a node holds was the same; `number` tells different values apart."""

    node: NodeId
    start: float
    end: float
    said: str
    number: int = 0


class Change(msgspec.Struct, frozen=True):
    """From the record with this number on, a node held something else, in words; nothing if they are empty."""

    seq: int
    node: NodeId
    said: str


class SpaceTime(msgspec.Struct, frozen=True):
    """A stretch of a run.

    `hidden` counts messages that are not shown, by family; `vacant` are the times without a leader, of which the last
    may reach to the end. Where events are laid out in their order, all times are numbers of events, from 1, `clock`
    has the time of each, and `events` the number of the record that begins it.
    """

    title: str
    start: float
    end: float
    nodes: tuple[NodeId, ...] = ()
    stretches: tuple[Stretch, ...] = ()
    hops: tuple[Hop, ...] = ()
    marks: tuple[Incident, ...] = ()
    cuts: tuple[Cut, ...] = ()
    hidden: tuple[tuple[str, int], ...] = ()
    thinned: bool = False
    vacant: tuple[tuple[float, float], ...] = ()
    phases: tuple[Phase, ...] = ()
    clock: tuple[float, ...] = ()
    events: tuple[int, ...] = ()

    def when(self, place: float) -> float:
        """Return the second at which something is."""
        if not self.clock:
            return place
        return self.clock[min(max(round(place), 1), len(self.clock)) - 1]

    @property
    def stands_still(self) -> bool:
        """Whether things happen and no message takes time, so that they would stand above one another."""
        took = any(hop.ended is not None and hop.ended > hop.sent for hop in self.hops)
        return bool(self.hops or self.marks) and not took and not any(each.role for each in self.stretches)

    @property
    def lost(self) -> int:
        """How many of the messages shown were lost."""
        return sum(1 for hop in self.hops if hop.lost)


# --- building a diagram from the trace ----------------------------------------------------------------------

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


# --- the nodes' lines ---------------------------------------------------------------------------------------

_CUTS: Final = ("partition", "cut", "isolated")
_ENDS: Final = {"crash": "down", "stop": "down", "remove": "gone", "pause": "paused"}


class NodeLines:
    """What each node is, and since when; and what was done to it."""

    def __init__(self, finish: float, wires: Mapping[str, Any] | None) -> None:
        self.finish = finish
        self._wires = None if wires is None else dict(wires)
        self.order: list[NodeId] = []
        self.roles: set[NodeId] = set()
        self.marks: list[Incident] = []
        self.cuts: list[Cut] = []
        self._seen: set[NodeId] = set()
        self._now: dict[NodeId, Stretch] = {}
        self._done: list[Stretch] = []
        self._own = OwnMarks()

    def take(self, record: Record) -> None:
        """Read the next record."""
        node, kind = record.node, record.kind
        if node and node not in self._seen:
            self._seen.add(node)
            self.order.append(node)
            self._now[node] = Stretch(node, record.time if record.seq else 0.0, self.finish)
        fact = record.payload
        if isinstance(fact, RoleChanged):
            self.roles.add(node)
            self._become(node, record.time, "up", str(fact.role), fact.term)
        elif kind in _ENDS:
            self._become(node, record.time, _ENDS[kind])
            said = went(record)
            if self.marks and (self.marks[-1].kind, self.marks[-1].node) == ("error", node):
                said = f"raised {self.marks.pop().said}"  # one mark for the error and its end
            self._mark(record, said)
        elif kind in ("restart", "resume"):
            # A crash ends a reign; who was only paused still believes in it.
            begins_anew = kind == "restart" and node in self.roles
            self._become(node, record.time, "up", "follower" if begins_anew else None)
            self._mark(record, went(record))
        elif kind == "error":
            self._mark(record, _error(fact))
        elif kind == "violation":
            self._mark(record, f"violated: {fact}")
        elif kind == "fault":
            self._fault(record)
        elif kind in RANKS and (said := self._own.said(record)):
            before = self.marks[-1] if self.marks else None
            if kind == "timer" and before and before.node == node and before.said.startswith("timeout"):
                self.marks.pop()  # it rings because somebody let it
            self._mark(record, said)

    def _mark(self, record: Record, said: str) -> None:
        self.marks.append(Incident(record.node, record.time, record.kind, said, record.seq))

    def _become(
        self, node: NodeId, at: float, state: str, role: str | None = None, term: int | None = None
    ) -> None:
        before = self._now[node]
        after = Stretch(
            node,
            at,
            self.finish,
            state,
            before.role if role is None else role,
            before.term if term is None else term,
        )
        if (after.state, after.role, after.term) == (before.state, before.role, before.term):
            return
        if at > before.start:
            self._done.append(msgspec.structs.replace(before, end=at))
        self._now[node] = after

    def ended(self) -> list[Stretch]:
        """All stretches, the last of each node reaching to the end."""
        return [*self._done, *(each for each in self._now.values() if each.state != "gone")]

    def _fault(self, record: Record) -> None:
        if record.type != "network":
            self._mark(record, _fault_words(record))
            return
        after = dict(record.payload or {})
        # Who does not know what they were like before says nothing but what is cut.
        before = {**after, **dict.fromkeys(_CUTS)} if self._wires is None else self._wires
        self._wires = after
        cut = {name: after[name] for name in _CUTS if name in after}
        if cut != {name: before[name] for name in _CUTS if before.get(name)}:
            if self.cuts and self.cuts[-1].end is None:
                self.cuts[-1] = msgspec.structs.replace(self.cuts[-1], end=record.time)
            if cut:
                self.cuts.append(Cut(record.time, None, _apart(cut), _cut_words(cut)))
        news = [
            f"{name}={after.get(name, 0)!r}"
            for name in sorted({*before, *after} - set(_CUTS))
            if before.get(name) != after.get(name)
        ]
        if news and record.time > 0:
            self.marks.append(Incident("", record.time, "fault", ", ".join(news)))


def _apart(cut: dict[str, Any]) -> tuple[NodeId, ...]:
    """All but the largest group."""
    groups = sorted(cut.get("partition", ()), key=len, reverse=True)
    return (*(node for group in groups[1:] for node in group), *cut.get("isolated", ()))


def _cut_words(cut: dict[str, Any]) -> str:
    parts = []
    if groups := cut.get("partition"):
        parts.append(" | ".join(", ".join(group) for group in groups))
    if alone := cut.get("isolated"):
        parts.append(f"{', '.join(alone)} alone")
    if ways := cut.get("cut"):
        parts.append(", ".join(f"{a} ⇸ {b}" for a, b in ways))
    return "cut: " + "; ".join(parts)


def _fault_words(record: Record) -> str:
    facts = record.payload if isinstance(record.payload, dict) else {}
    return f"{record.type} " + ", ".join(f"{name}={value!r}" for name, value in facts.items())


def _error(fact: Any) -> str:
    return str(fact.get("error", "error")) if isinstance(fact, dict) else "error"


# --- marks of custom nodes ----------------------------------------------------------------------------------

RANKS: Final = {"decide": 1, "ask": 2, "answer": 3, "timer": 4, "log": 5}
"""The kinds of these marks; where there is no room for all, the highest are left out first."""


class OwnMarks:
    """Reads the marks of a trace, record after record."""

    def __init__(self) -> None:
        self._asked: set[tuple[str, str]] = set()

    def said(self, record: Record) -> str:
        """Return the words of a record's mark, or nothing if it has none.

        Examples
        --------
        >>> marks = OwnMarks()
        >>> marks.said(Record(0, 0.0, "a", "decide", payload="x"))
        'decides x'
        >>> marks.said(Record(1, 0.0, "a", "log", payload={"text": "too old", "ballot": 3}))
        'too old, ballot=3'
        """
        fact, kind = record.payload, record.kind
        if kind == "decide":
            return f"decides {short(fact)}"
        if kind == "log" and isinstance(fact, dict):
            facts = [f"{name}={short(value)}" for name, value in fact.items() if name != "text"]
            return ", ".join([str(fact.get("text", "")), *facts])
        if kind == "timer" and record.type:
            return f"timer {record.type}"
        if kind == "ask" and not _is_ours(fact):
            self._asked.add((record.node, record.type))
            return f"told {short(fact)}"
        if kind == "answer" and (record.node, record.type) in self._asked:
            return f"answers {short(fact)}"
        return ""


def _is_ours(value: Any) -> bool:
    """Whether agentflow's own nodes ask one another this."""
    return type(value).__module__.partition(".")[0] == "agentflow"


# --- layout by event order ----------------------------------------------------------------------------------

BEGINNING: Final = frozenset(
    {"start", "restart", "crash", "stop", "remove", "pause", "resume", "deliver", "ask", "timer", "fault"}
)
"""Kinds of records that begin an event; others belong to the last event of their node."""


class EventOrder:
    """Gives the records of a trace places instead of times.

    Attributes
    ----------
    clock : list of float
        The time of each place.
    events : list of int
        The number of the record that begins each.

    Examples
    --------
    >>> order = EventOrder()
    >>> told = [Record(0, 0.0, "a", "start"), Record(1, 0.0, "a", "log"), Record(2, 0.0, "b", "start")]
    >>> [record.time for record in order.placed(told)]
    [0.0, 0.0, 1.0]
    """

    def __init__(self) -> None:
        self.clock: list[float] = []
        self.events: list[int] = []
        self._last: dict[NodeId, int] = {}
        self._sent: dict[int, int] = {}

    def placed(self, records: Iterable[Record]) -> list[Record]:
        """Return the records with the number of their place as their time."""
        return [msgspec.structs.replace(record, time=float(self._place(record))) for record in records]

    def _place(self, record: Record) -> int:
        here = len(self.clock) - 1
        if record.kind == "drop":
            # What never leaves its sender has no event of its own.
            if self._sent.get(record.message, -1) == here >= 0:
                return here
        elif record.kind not in BEGINNING or (record.kind == "crash" and record.type == "error"):
            place = self._last.get(record.node, -1)
            if place >= 0 and self.clock[place] == record.time:
                self._sent[record.message] = place
                return place
        self.clock.append(record.time)
        self.events.append(record.seq)
        self._last[record.node] = self._sent[record.message] = here + 1
        return here + 1


class Ranks:
    """Places that are shown, numbered from 1 without gaps."""

    def __init__(self, shown: Iterable[float], order: EventOrder) -> None:
        self._shown = sorted(set(shown))
        self.clock = tuple(order.clock[int(place)] for place in self._shown)
        self.events = tuple(order.events[int(place)] for place in self._shown)

    def of(self, place: float) -> float:
        """Return the number of a place; of one that is not shown, what lies between its neighbours."""
        at = bisect.bisect_left(self._shown, place)
        is_shown = at < len(self._shown) and self._shown[at] == place
        return at + 1.0 if is_shown else at + 0.5
