"""What each node is, and since when; what was done to it and to the network; and what it says beside its messages.

Law: read record after record, in the order of the trace.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from agentflow.core.raft.events import RoleChanged
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.observe.status.milestones import went
from agentflow.observe.status.own_marks import RANKS, OwnMarks
from agentflow.observe.status.spacetime_parts import Cut, Incident, Stretch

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
