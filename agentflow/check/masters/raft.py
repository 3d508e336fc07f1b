"""Checks all properties of Raft in one pass over a trace.

The checkers need only the trace and, for liveness, the times at which faults were healed.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable

from agentflow.check.masters.judge import Judge, Panel
from agentflow.check.masters.raft_safety import (
    AppliedOnce,
    CommitMonotone,
    CommitStored,
    DiskKeeps,
    ElectionSafety,
    LeaderAppendOnly,
    LeaderCompleteness,
    LogMatching,
    OneVote,
    PersistBeforeSpeaking,
    StateMachineSafety,
)
from agentflow.check.masters.raft_service import AcknowledgedKept, LivesAfterHealing, ReadsFresh
from agentflow.check.masters.raft_view import RaftView
from agentflow.check.verdict import Verdict
from agentflow.core.record import Record
from agentflow.ids import NodeId

SAFETY: tuple[type[Judge], ...] = (
    ElectionSafety,
    OneVote,
    LeaderAppendOnly,
    LogMatching,
    LeaderCompleteness,
    StateMachineSafety,
    CommitMonotone,
    CommitStored,
    PersistBeforeSpeaking,
    DiskKeeps,
    AcknowledgedKept,
    ReadsFresh,
)
"""The checkers that take no options, unlike `AppliedOnce` and `LivesAfterHealing`."""


def raft_panel(
    *,
    voters: Iterable[NodeId] = (),
    healed: Iterable[float] = (),
    within: float = 10.0,
    effects: Callable[[Record], Iterable[Hashable]] | None = None,
) -> Panel:
    """Return a `Panel` of all Raft checkers, to be fed records during a run.

    Parameters
    ----------
    voters : iterable of str
        The voting members, if the trace does not record them.
    healed : iterable of float
        The times at which all faults were healed; see `LivesAfterHealing`.
    within : float
        The seconds that the cluster may take to recover after each of them.
    effects : callable, optional
        Returns the ids of the commands that took effect in a record; see `AppliedOnce`.

    Examples
    --------
    >>> from agentflow.core.raft.events import Role, RoleChanged
    >>> panel = raft_panel()
    >>> panel.feed(Record(0, 1.0, "m1", "role", payload=RoleChanged(Role.LEADER, term=2)))
    >>> panel.feed(Record(1, 1.1, "m2", "role", payload=RoleChanged(Role.LEADER, term=2)))
    <Verdict violated: election safety: m1 and m2 both lead term 2 (t=1.1 s)>
    """
    view = RaftView(tuple(voters))
    judges = [judge(view) for judge in SAFETY]
    judges.append(AppliedOnce(view, effects))
    healed = tuple(healed)
    if healed:
        judges.append(LivesAfterHealing(view, healed=healed, within=within))
    return Panel(judges, view)


def judge_raft(
    records: Iterable[Record],
    *,
    voters: Iterable[NodeId] = (),
    healed: Iterable[float] = (),
    within: float = 10.0,
    effects: Callable[[Record], Iterable[Hashable]] | None = None,
    now: float | None = None,
) -> Verdict:
    """Check all properties of Raft on a trace.

    Parameters
    ----------
    records : iterable of Record
        The trace. If its oldest records are missing, as in a bounded trace that is full, visible
        violations are still reported, but the verdict is otherwise unknown.
    voters, healed, within, effects
        As for `raft_panel`.
    now : float, optional
        When the run ended; by default at its last record.

    Examples
    --------
    >>> judge_raft([])
    <Verdict ok: raft>
    """
    panel = raft_panel(voters=voters, healed=healed, within=within, effects=effects)
    panel.feed_all(records)
    return panel.finish(now)
