"""Logs what masters do: changes of leadership, and on the leader, events of workers, tasks and runs.

It only observes the machines. Events of workers, tasks and runs are logged once they are committed, one
line each. A condition that persists is logged once a minute.
"""

from __future__ import annotations

import logging
import math
import weakref
from collections import Counter
from typing import Any, Final

from agentflow.backends.run_duration import elapsed_secs
from agentflow.core.control.commands import (
    AttemptState,
    ClientOp,
    MarkUnhealthy,
    RegisterWorker,
    RemoveWorker,
    RetryRun,
    WorkerLost,
    decode,
)
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import AttemptRow, RunState, StateCode
from agentflow.core.machine import Machine, Note
from agentflow.core.nodes.master import Master
from agentflow.core.raft.events import Role, RoleChanged
from agentflow.ids import NodeId, RunId, Term

_log = logging.getLogger("agentflow")

LEADERLESS_SECS: Final = 10.0
"""How long a master may be without a leader before it logs a warning."""

REMIND_SECS: Final = 60.0
"""The interval at which that warning is repeated."""

_ELECTION_REASONS: Final = {
    "timeout": "it heard from no leader for an election timeout",
    "campaign": "a majority was connected and there was no leader",
    "transfer": "the previous leader transferred leadership to it",
}
"""The reasons why a master started an election, by `RoleChanged.cause`."""

_STEP_DOWN_REASONS: Final = {
    "check-quorum": "it heard from no majority of the masters for an election timeout",
    "higher-term": "another master began a later term",
    "append": "another master leads",
    "removed": "it was removed from the cluster",
    "disk": "its disk failed",
}
"""The reasons why a leader stepped down."""

_WARNING_CAUSES: Final = ("check-quorum", "disk")

_LOGGED_KINDS: Final = frozenset({"role", "serve", "apply"})
"""The kinds of note that can lead to a log line."""

MAX_FAILURE_LINES: Final = 20
"""The number of failed attempts per run that are logged individually. The run's last line counts all."""

_FAILED: Final = (AttemptState.FAILED, AttemptState.TIMED_OUT)


class _MasterState:
    """What has been logged about one master."""

    def __init__(self, now: float) -> None:
        self.leader: tuple[NodeId | None, Term] | None = None
        self.cause = ""
        """Why it started its current election."""
        self.leaderless_since = now
        self.reminded_at = -math.inf
        self.work: _WorkLog | None = None


class MasterLog:
    """Logs the events of this process's masters, from the notes that they add to the trace."""

    def __init__(self) -> None:
        self._states: weakref.WeakKeyDictionary[Master, _MasterState] = weakref.WeakKeyDictionary()
        """Keyed by machine, because two clusters in one notebook have nodes with the same names."""

    def __call__(self, node_id: NodeId, machine: Machine, note: Note, now: float) -> None:
        """Handle one note; see `agentflow.runtime.ports.NoteObserver`."""
        if (
            note.kind not in _LOGGED_KINDS
            or type(machine) is not Master
            or not _log.isEnabledFor(logging.WARNING)
        ):
            return
        try:
            self._handle_note(node_id, machine, note, now)
        except Exception:  # a logging error must not crash the master
            _log.exception(
                "a note of %s could not be logged: %s", node_id, note.kind, extra={"node": node_id}
            )

    def _handle_note(self, node: NodeId, master: Master, note: Note, now: float) -> None:
        state = self._states.get(master)
        if state is None:
            state = self._states[master] = _MasterState(now)
        if type(note.payload) is RoleChanged:
            self._log_role_change(node, note.payload, state, now)
        elif note.kind == "serve":
            state.work = _WorkLog(node, master.raft.term, master.plane)
        elif note.kind == "apply":
            # A follower can learn of its leader from an append, without a change of role.
            self._log_leader(node, (master.raft.leader, master.raft.term), state)
            if state.work is not None:
                state.work.applied(master.plane, note.payload.entries)

    def _log_leader(self, node: NodeId, leader: tuple[NodeId | None, Term], state: _MasterState) -> None:
        """Log a new leader, unless it is already known."""
        if leader[0] is None or leader == state.leader:
            return
        state.leader, state.cause = leader, ""
        if leader[0] != node:
            _log.info("%s follows %s in term %d", node, *leader, extra={"node": node, "term": leader[1]})

    def _log_role_change(self, node: NodeId, change: RoleChanged, state: _MasterState, now: float) -> None:
        """Log that a master became leader, stepped down, or has been without a leader for too long."""
        term, before = change.term, state.leader
        extra = {"node": node, "term": term}
        if change.role is Role.LEADER:
            why = _ELECTION_REASONS.get(state.cause, "a majority voted for it")
            _log.info("%s leads term %d: %s", node, term, why, extra=extra)
            state.leader, state.cause = (node, term), ""
            return
        if before is not None and before[0] == node:
            state.work = None
            why = _STEP_DOWN_REASONS.get(change.cause, change.cause)
            level = logging.WARNING if change.cause in _WARNING_CAUSES else logging.INFO
            _log.log(level, "%s no longer leads term %d: %s", node, before[1], why, extra=extra)
        if change.leader is not None:
            self._log_leader(node, (change.leader, term), state)
            return
        if before is not None:
            state.leader, state.leaderless_since = None, now
        if change.role is not Role.FOLLOWER:
            state.cause = state.cause or change.cause
        leaderless = now - state.leaderless_since
        if leaderless >= LEADERLESS_SECS and now - state.reminded_at >= REMIND_SECS:
            state.reminded_at = now
            message = "%s has known no leader for %.0f s: an election needs a majority of the masters to be up and connected"
            _log.warning(message, node, leaderless, extra=extra)


class _WorkLog:
    """Logs the events of workers, tasks and runs in a leader's tables, from the start of its leadership.

    Parameters
    ----------
    node : str
        The leader.
    term : int
        Its term.
    plane : Plane
        Its tables.
    """

    def __init__(self, node: NodeId, term: Term, plane: Plane) -> None:
        self._extra: dict[str, Any] = {"node": node, "term": term}
        self._runs_made = plane.made[0]
        self._tries_seen = {run.id: len(run.history) for run in plane.runs.values() if not run.done}
        """For each open run, how many rows of its attempt history have been handled."""
        self._failures: Counter[RunId] = Counter()

    def applied(self, plane: Plane, entries: tuple[Any, ...]) -> None:
        """Log the effects of entries that were just applied."""
        for entry in entries:
            if entry.data and not entry.kind:
                for op in decode(entry.data).ops:
                    self._handle_op(op, plane)
        made = plane.made[0]
        if made > self._runs_made:
            self._tries_seen.update((f"run-{number}", 0) for number in range(self._runs_made + 1, made + 1))
            self._runs_made = made
        for run_id, seen in list(self._tries_seen.items()):
            run = plane.runs.get(run_id)
            if run is not None and len(run.history) > seen:
                self._tries_seen[run_id] = len(run.history)
                for row in run.history[seen:]:
                    if row.state in _FAILED:
                        self._failed(run, row)
            if run is None or run.done:
                del self._tries_seen[run_id]
                if run is not None:
                    self._ended(run)

    def _handle_op(self, op: Any, plane: Plane) -> None:
        if type(op) is RegisterWorker:
            message = "worker %s registered: group %s, %d slots"
            _log.info(message, op.worker, op.group, op.slots, extra={**self._extra, "worker": op.worker})
        elif type(op) is WorkerLost and op.is_excused:
            message = "worker %s was %s. Its tasks are rescheduled, which does not count against them"
            _log.info(message, op.worker, op.reason, extra={**self._extra, "worker": op.worker})
        elif type(op) is WorkerLost:
            message = "worker %s is lost: %s. Its tasks are rescheduled"
            _log.warning(message, op.worker, op.reason, extra={**self._extra, "worker": op.worker})
        elif type(op) is ClientOp:
            command = op.command
            if type(command) is RemoveWorker:
                extra = {**self._extra, "worker": command.worker}
                _log.info(
                    "worker %s was removed at the request of %s", command.worker, op.client, extra=extra
                )
            elif type(command) is MarkUnhealthy:
                extra = {**self._extra, "worker": command.worker}
                _log.warning(
                    "%s marked worker %s unhealthy: %s", op.client, command.worker, command.error, extra=extra
                )
            elif type(command) is RetryRun and (run := plane.runs.get(command.run)) is not None:
                self._tries_seen.setdefault(run.id, len(run.history))

    def _failed(self, run: RunState, row: AttemptRow) -> None:
        self._failures[run.id] += 1
        if self._failures[run.id] > MAX_FAILURE_LINES:
            return
        is_last = run.state[row.task] == StateCode.FAILED
        why = "timed out" if row.error is None else f"{row.error.type}: {row.error.message}"
        name = run.ids[row.task]
        _log.log(
            logging.WARNING if is_last else logging.INFO,
            "task %r of %s (%r) failed on %s, try %d%s: %s",
            *(name, run.id, run.name, row.worker, row.number, "" if is_last else ", and will be retried"),
            why.partition("\n")[0],
            extra={**self._extra, "run": run.id, "task": name, "attempt": row.attempt, "worker": row.worker},
        )

    def _ended(self, run: RunState) -> None:
        failures = self._failures.pop(run.id, 0)
        counts = {state.name.lower(): run.counts[state] for state in StateCode if run.counts[state]}
        tries = f"; {failures} tries failed" if failures > MAX_FAILURE_LINES else ""
        _log.log(
            logging.WARNING if run.counts[StateCode.FAILED] else logging.INFO,
            "%s (%r) of %s ended after %.1f s: %s%s",
            *(run.id, run.name, run.client, elapsed_secs(run, run.finished_at)),
            ", ".join(f"{count} {state}" for state, count in counts.items()),
            tries,
            extra={**self._extra, "run": run.id},
        )
