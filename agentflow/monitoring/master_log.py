"""What masters tell those who run a cluster: who leads, why, and when nobody does.

Law: it only looks. What repeats itself is told once a minute.
"""

from __future__ import annotations

import logging
import math
import weakref
from typing import Final

from agentflow.core.machine import Machine, Note
from agentflow.core.nodes.master import Master
from agentflow.core.raft.events import Role, RoleChanged
from agentflow.ids import NodeId, Term
from agentflow.monitoring.work_log import WorkLog

__all__ = ["MasterLog"]

_log = logging.getLogger("agentflow")

PATIENCE_SECS: Final = 10.0
"""A cluster that has had no leader for so long needs somebody."""

REMIND_SECS: Final = 60.0
"""How often that is said."""

_WHY: Final = {
    "timeout": "it heard from no leader for an election time-out",
    "campaign": "a majority was connected and nobody led",
    "transfer": "the last leader handed over to it",
}
"""Why a master stood for election."""

_WHY_NOT: Final = {
    "check-quorum": "it heard from no majority of the masters for an election time-out",
    "higher-term": "another master began a later term",
    "append": "another master leads",
    "removed": "it is not one of the masters any more",
    "disk": "its disk failed",
}
"""Why a master leads no longer."""

_TROUBLES: Final = ("check-quorum", "disk")

_TOLD: Final = frozenset({"role", "serve", "apply"})
"""The kinds of notes that can lead to a line."""


class _Known:
    """What was told of one master."""

    def __init__(self, now: float) -> None:
        self.leader: tuple[NodeId | None, Term] | None = None
        self.cause = ""
        """Why it stands for election."""
        self.alone_since = now
        self.reminded_at = -math.inf
        self.work: WorkLog | None = None


class MasterLog:
    """Writes lines about the masters of this process, from what they note for the trace."""

    def __init__(self) -> None:
        self._known: weakref.WeakKeyDictionary[Master, _Known] = weakref.WeakKeyDictionary()
        """By machine: two clusters of a notebook have nodes of the same names."""

    def __call__(self, node_id: NodeId, machine: Machine, note: Note, now: float) -> None:
        """Look at one note; see `agentflow.runtime.ports.NoteObserver`."""
        if note.kind not in _TOLD or type(machine) is not Master or not _log.isEnabledFor(logging.WARNING):
            return
        try:
            self._look(node_id, machine, note, now)
        except Exception:  # a log that fails must not take a master with it
            _log.exception("a note of %s could not be told: %s", node_id, note.kind, extra={"node": node_id})

    def _look(self, node: NodeId, master: Master, note: Note, now: float) -> None:
        known = self._known.get(master)
        if known is None:
            known = self._known[master] = _Known(now)
        if type(note.payload) is RoleChanged:
            self._changed(node, note.payload, known, now)
        elif note.kind == "serve":
            known.work = WorkLog(node, master.raft.term, master.plane)
        elif note.kind == "apply":
            # A follower learns of its leader with the first entries, and notes no change of its role then.
            self._follows(node, (master.raft.leader, master.raft.term), known)
            if known.work is not None:
                known.work.applied(master.plane, note.payload.entries)

    def _follows(self, node: NodeId, leader: tuple[NodeId | None, Term], known: _Known) -> None:
        """Take note of who leads."""
        if leader[0] is None or leader == known.leader:
            return
        known.leader, known.cause = leader, ""
        if leader[0] != node:
            _log.info("%s follows %s in term %d", node, *leader, extra={"node": node, "term": leader[1]})

    def _changed(self, node: NodeId, change: RoleChanged, known: _Known, now: float) -> None:
        """Tell why a master leads, or leads no longer, or that nobody does."""
        term, before = change.term, known.leader
        facts = {"node": node, "term": term}
        if change.role is Role.LEADER:
            why = _WHY.get(known.cause, "a majority voted for it")
            _log.info("%s leads term %d: %s", node, term, why, extra=facts)
            known.leader, known.cause = (node, term), ""
            return
        if before is not None and before[0] == node:
            known.work = None
            why = _WHY_NOT.get(change.cause, change.cause)
            level = logging.WARNING if change.cause in _TROUBLES else logging.INFO
            _log.log(level, "%s no longer leads term %d: %s", node, before[1], why, extra=facts)
        if change.leader is not None:
            self._follows(node, (change.leader, term), known)
            return
        if before is not None:
            known.leader, known.alone_since = None, now
        if change.role is not Role.FOLLOWER:
            known.cause = known.cause or change.cause
        alone = now - known.alone_since
        if alone >= PATIENCE_SECS and now - known.reminded_at >= REMIND_SECS:
            known.reminded_at = now
            said = "%s has known no leader for %.0f s: that takes a majority of the masters, up and connected"
            _log.warning(said, node, alone, extra=facts)
