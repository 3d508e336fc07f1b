"""Reads the account of waiting from a backend; see `backends.waiting`. Call these functions inside `BackendView.read`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import inf
from typing import Final

from agentflow.backends.backend import BackendView
from agentflow.backends.waiting import Account, Stretch, Wait
from agentflow.backends.waiting.stretches import stretches
from agentflow.core.control.runs import RunState
from agentflow.core.record import Record
from agentflow.ids import RunId
from agentflow.observe.tables.elections import reigns_of

_LEADER_KINDS: Final = frozenset({"role", "crash", "pause", "resume"})


def account_of(backend: BackendView) -> Account:
    """Return the tasks that wait now."""
    telemetry = backend.telemetry()
    has_leader = not backend.closed and backend.deployment.leader() is not None
    return Account(backend.plane(), telemetry.unstarted(), telemetry.held(), has_leader=has_leader)


def waits_now(backend: BackendView) -> dict[RunId, tuple[Wait, ...]]:
    """Return what the tasks of each run wait for."""
    return account_of(backend).waits()


def stretches_of(backend: BackendView, run: RunState) -> list[Stretch]:
    """Return the history of a run. It takes time in proportion to the attempts of all runs that overlap it."""
    return stretches(account_of(backend), run, backend.now, list(_leaderless(backend.deployment.trace)))


def _leaderless(trace: Iterable[Record]) -> Iterator[tuple[float, float]]:
    """Yield the intervals without a leader that the trace still shows."""
    records = [each for each in trace if each.kind in _LEADER_KINDS]
    reigns = reigns_of(records)
    for at, reign in enumerate(reigns):
        if reign.ended is not None:
            successor = reigns[at + 1].started if at + 1 < len(reigns) else inf
            # After a short pause, a leader carries on without an election.
            resumed = [each.time for each in records if each.kind == "resume" and each.node == reign.leader]
            yield reign.ended, min([successor, *(time for time in resumed if time >= reign.ended)])
