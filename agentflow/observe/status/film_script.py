"""The script of a film: what the masters are and store at each moment, and the captions.

It also reads the records before the film's interval, so the interval may start anywhere in the trace.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from agentflow.core.raft.events import CommitAdvanced, Role, RoleChanged, VoteCounted, Voted, VoteIgnored
from agentflow.core.raft.messages import RaftMessageType as Raft
from agentflow.core.record import Record
from agentflow.ids import Index, NodeId, Term
from agentflow.observe.explaining.findings import listed
from agentflow.observe.status.captions import Caption, Narrator, describe_answer
from agentflow.observe.status.message_labels import message_label
from agentflow.observe.status.milestones import WORDS
from agentflow.observe.status.spacetime import SpaceTime
from agentflow.observe.status.statuses import MasterStatus

UNEXPIRED_SHARE: Final = 0.7
"""How far a timer that did not run out is drawn. The trace has only the timeouts that happened."""

TOGETHER_SECS: Final = 0.05
"""Equal answers to a candidate within this time share a caption, unless another caption comes between them."""

_STATES: Final = {
    "crash": "down",
    "stop": "down",
    "remove": "down",
    "pause": "paused",
    "resume": "up",
    "start": "up",
}
_FROM_LEADER: Final = (Raft.HEARTBEAT, Raft.APP, Raft.SNAP)


class Position(NamedTuple):
    """A point in a film. The number of a record orders what happens at one instant; by default it precedes them all."""

    time: float
    seq: float = -1


NEVER: Final = Position(math.inf)


class TimerSpan(msgspec.Struct, frozen=True):
    """An election timer that runs from `start`, has reached `share` of its timeout at `due`, and is reset at `end`."""

    master: NodeId
    start: float
    due: float
    end: float
    share: float


class MasterPhase(msgspec.Struct, frozen=True):
    """An interval during which a master's status did not change. `disk` describes that of a crashed one, if it is known."""

    start: Position
    end: Position
    master: MasterStatus
    disk: str = ""


class EntrySpan(msgspec.Struct, frozen=True):
    """An interval during which a master stored a log entry, either committed or not."""

    start: Position
    end: Position
    master: NodeId
    index: Index
    term: Term
    committed: bool


class FilmScript(msgspec.Struct, frozen=True):
    """The script of a film: the masters' states, their logs, and the captions in order.

    What still holds at the end of the film ends at `NEVER`, unlike what the last event has replaced.
    """

    phases: tuple[MasterPhase, ...]
    held: tuple[EntrySpan, ...]
    lines: tuple[Caption, ...]
    timers: tuple[TimerSpan, ...] = ()


def course(records: Iterable[Record], chart: SpaceTime) -> FilmScript:
    """Build the script of a film for the interval of a diagram.

    Examples
    --------
    >>> course([Record(0, 1.0, "a", "crash", type="kill")], SpaceTime("", 0.0, 2.0)).lines[0].text
    'a was killed'
    """
    kept = [record for record in records if record.time <= chart.end]
    narrator, phases, logs, lines = Narrator(), _Phases(), _Logs(), _Lines(chart)
    for record in kept:
        lines.read(record, narrator.read(record))
        phases.read(record, narrator)
        logs.read(record, narrator)
    captions = lines.ended()
    timers = tuple(each for each in _timers(kept) if each.due > max(chart.start, each.start))
    captions += _silences(timers, [each.time for each in captions], chart.start)
    return FilmScript(
        phases=tuple(each for each in phases.ended() if each.end.time >= chart.start),
        held=tuple(each for each in logs.ended() if each.end.time >= chart.start),
        lines=tuple(sorted(captions, key=lambda each: (each.time, each.seq))),
        timers=timers,
    )


# --- captions -----------------------------------------------------------------------------------------------


class _Lines:
    """Selects the captions of an interval, joins equal votes, and adds the requests of clients."""

    def __init__(self, chart: SpaceTime) -> None:
        self._start = chart.start
        families = {hop.message_label.family for hop in chart.hops}
        # The user has asked for elections alone, perhaps of a run with thousands of writes.
        self._hides_writes = families == {"election"} and "append" in dict(chart.hidden)
        self._captions: list[Caption] = []
        self._answers: dict[str, list[Record]] = {}
        """The votes and refusals that have no caption yet, by their words."""
        self._requests: set[tuple[str, int | None]] = set()

    def read(self, record: Record, caption: Caption | None) -> None:
        fact = record.payload
        if record.time < self._start:
            return
        if isinstance(fact, Voted | VoteIgnored):
            if any(record.time - same[0].time > TOGETHER_SECS for same in self._answers.values()):
                self._add_answers()
            self._answers.setdefault(describe_answer(fact), []).append(record)
            return
        if self._hides_writes and (record.kind == "send" or isinstance(fact, CommitAdvanced)):
            return
        if record.kind == "send":
            caption = self._of_client(record)
        if caption is not None:
            self._add_answers()
            self._captions.append(caption)

    def ended(self) -> list[Caption]:
        self._add_answers()
        return self._captions

    def _add_answers(self) -> None:
        """Give each group of equal answers a caption, at its last one."""
        for words, same in self._answers.items():
            voters = listed(sorted({each.node for each in same}))
            self._captions.append(Caption(same[-1].time, same[-1].seq, f"{voters} {words}"))
        self._answers = {}

    def _of_client(self, record: Record) -> Caption | None:
        """Return the caption of a request or a reply, unless it is only sent again."""
        words = message_label(record)
        if words.family != "client" or not words.label:
            return None
        text = (
            f"{record.source} {'replies to' if words.answer else 'asks'} {record.destination}: {words.label}"
        )
        request = (text, getattr(record.payload, "number", None))
        if request in self._requests:
            return None
        self._requests.add(request)
        return Caption(record.time, record.seq, text)


def _timers(records: Iterable[Record]) -> Iterator[TimerSpan]:
    """Yield the timers that ran out, and those of the followers that a candidate reached first."""
    roles: dict[NodeId, Record] = {}
    heard_at: dict[NodeId, float] = {}
    fault_at = timeout_at = 0.0
    for record in records:
        node, fact = record.node, record.payload
        if record.kind == "fault" or (record.kind in WORDS and node in roles):
            fault_at = record.time
        elif record.kind == "deliver" and record.type in _FROM_LEADER:
            heard_at[node] = record.time
        elif isinstance(fact, RoleChanged):
            before = roles.get(node, record)
            roles[node] = record
            start = max(before.time, fault_at, heard_at.get(node, 0.0))
            if fact.cause == "timeout":
                timeout_at = record.time
                yield TimerSpan(node, start, timeout_at, timeout_at, 1.0)
            elif fact.cause == "higher-term" and before.payload.role is Role.FOLLOWER:
                yield TimerSpan(node, start, timeout_at, record.time, UNEXPIRED_SHARE)


def _silences(timers: Iterable[TimerSpan], captioned: Sequence[float], start: float) -> list[Caption]:
    """Return a caption for the wait before each election's first timeout."""
    found = []
    previous = -math.inf
    for timer in sorted(timers, key=lambda each: each.due):
        if timer.start > previous:
            before = [at for at in captioned if start <= at < timer.due]
            halfway = (max(before) + timer.due) / 2 if before else start
            text = f"{timer.master} hears from no leader, so its election timer keeps running"
            found.append(Caption(max(halfway, timer.start), -1, text))
        previous = max(previous, timer.end)
    return found


# --- states and logs ----------------------------------------------------------------------------------------


class _Phases:
    """Follows the state, role, term and received votes of each master."""

    def __init__(self) -> None:
        self._ended: list[MasterPhase] = []
        self._current: dict[NodeId, MasterPhase] = {}

    def read(self, record: Record, narrator: Narrator) -> None:
        node, fact, change = record.node, record.payload, msgspec.structs.replace
        if isinstance(fact, RoleChanged):
            self._become(record, MasterStatus(node, "up", str(fact.role), fact.term))
            return
        if node not in self._current:
            return
        status = self._current[node].master
        if isinstance(fact, VoteCounted) and fact.granted and fact.voter not in status.votes:
            self._become(record, change(status, votes=(*status.votes, fact.voter)))
        elif record.kind == "restart":
            # A master keeps its term on disk, but not its role.
            self._become(record, MasterStatus(node, term=status.term))
        elif record.kind == "crash":
            self._become(record, change(status, state="down", votes=()), narrator.disk(node))
        elif record.kind in _STATES:
            self._become(record, change(status, state=_STATES[record.kind]))

    def _become(self, record: Record, status: MasterStatus, disk: str = "") -> None:
        here, before = Position(record.time, record.seq), self._current.get(record.node)
        if before is not None and before.master == status:
            return
        if before is not None:
            self._ended.append(msgspec.structs.replace(before, end=here))
        self._current[record.node] = MasterPhase(here, NEVER, status, disk)

    def ended(self) -> list[MasterPhase]:
        return [*self._ended, *self._current.values()]


class _Logs:
    """Follows the entries of each master."""

    def __init__(self) -> None:
        self._ended: list[EntrySpan] = []
        self._current: dict[tuple[NodeId, Index], EntrySpan] = {}
        self._known: dict[NodeId, tuple[Index, Index]] = {}
        """The last index and the commit index of each log when it was last read."""

    def read(self, record: Record, narrator: Narrator) -> None:
        if narrator.fact not in ("persist", "commit", "start", "snapshot"):
            return
        node = narrator.view.node(record.node)
        last, committed = self._known.get(record.node, (0, 0))
        first = 1
        if narrator.fact == "commit":
            first = committed + 1
        elif narrator.fact == "persist" and record.payload.snapshot is None:
            first = min((entry.index for entry in record.payload.entries), default=last + 1)
        for index in range(first, max(node.log.last, last) + 1):
            term = node.log.term(index) if node.log.base < index <= node.log.last else None
            self._store(record, index, term, index <= node.commit)
        self._known[record.node] = (node.log.last, node.commit)

    def _store(self, record: Record, index: Index, term: Term | None, committed: bool) -> None:
        here, key = Position(record.time, record.seq), (record.node, index)
        before = self._current.get(key)
        if before is not None and (before.term, before.committed) == (term, committed):
            return
        if before is not None:
            self._ended.append(msgspec.structs.replace(self._current.pop(key), end=here))
        if term is not None:
            self._current[key] = EntrySpan(here, NEVER, record.node, index, term, committed)

    def ended(self) -> list[EntrySpan]:
        return [*self._ended, *self._current.values()]
