"""Membership changes: validating, applying and completing them.

A change takes effect on a node when that node applies it. Changes happen one at a time: the leader
accepts none until it has applied the previous one.

The thesis (4.1) lets a change take effect when it is appended. Like etcd, we wait until it is committed,
so that it never has to be rolled back. In return, a node must not campaign while it has a committed
change to apply; `elections` enforces that.
"""

from __future__ import annotations

from agentflow.core.raft import elections, reads, replication
from agentflow.core.raft.confchange import (
    ConfigChange,
    NewConfig,
    apply_change,
    decode_change,
    members,
)
from agentflow.core.raft.events import AutoLeave, ConfigChanged, ConfigIgnored, ProposalDropped
from agentflow.core.raft.messages import NORMAL, ConfState, Entry, EntryKind
from agentflow.core.raft.state import RaftState
from agentflow.errors import InvalidConfig
from agentflow.ids import Index


def restore(raft: RaftState, conf: ConfState, index: Index) -> None:
    """Switch to a stored configuration, and reset the progress of all members."""
    raft.tracker.progress = {}
    raft.tracker.switch(NewConfig(conf, frozenset(members(conf))), raft.log.last)
    raft.conf_history = [(index, conf)]
    raft.events.append(ConfigChanged(index, conf))


def apply_entry(raft: RaftState, entry: Entry) -> None:
    """Apply the membership change in a committed entry."""
    new = apply_change(raft.tracker.conf, decode_change(entry.data))
    raft.conf_history.append((entry.index, new.conf))
    raft.tracker.switch(new, raft.log.last)
    raft.events.append(ConfigChanged(entry.index, new.conf))
    if not raft.is_leader:
        return
    raft.seal = 0
    own_progress = raft.tracker.progress.get(raft.id)
    if own_progress is None or own_progress.is_learner:
        # A removed leader manages the log, without counting itself, only until the change is committed
        # (thesis 4.2.2). An applied change is committed.
        if raft.config.step_down_on_removal:
            elections.become_follower(raft, raft.term, None, cause="removed")
        return
    seal_if_due(raft)
    # A quorum of the new configuration may already have stored further entries.
    if replication.advance_commit(raft):
        reads.serve_postponed(raft)
        replication.broadcast(raft)
    else:
        # Probe new members now instead of at the next heartbeat.
        for node, progress in raft.tracker.progress.items():
            if node != raft.id:
                replication.send_append(raft, node, progress, if_empty=False)
    if raft.transferee is not None and raft.transferee not in raft.tracker.voters:
        elections.abort_transfer(raft, "removed")


def seal_if_due(raft: RaftState) -> None:
    """Append the empty entry, the *seal*, whose commit completes the membership change that was just applied.

    Followers use the old configuration until they learn that the change is committed, so they may still
    need the votes of removed members, and the commit index can be lost with the leader. However, a member
    stores the leader's commit index with each entry. Once the seal is on a majority, every majority
    includes a member that knows of the commit, even after a restart, and whose log is up-to-date enough
    to lead.
    """
    if not raft.config.seal_changes or not raft.is_leader or raft.tracker.conf.voters_outgoing:
        return
    # A new entry would put the transferee behind and cost it the election. `_wake` retries later.
    if raft.transferee is None and raft.id in raft.tracker.progress:
        replication.append(raft, (b"",))
        raft.seal = raft.log.last


def is_settled(raft: RaftState) -> bool:
    """Return whether the node is leader, no change is in progress, and the last one's seal is committed."""
    log = raft.log
    is_change_applied = not raft.tracker.conf.voters_outgoing and raft.pending_config_index <= log.applied
    return raft.is_leader and is_change_applied and 0 < raft.seal <= log.commit


def objection(raft: RaftState, change: ConfigChange) -> str:
    """Return why a change cannot be proposed now (`pending`, `joint` or `not-joint`), or an empty string."""
    if raft.config.disable_config_validation:
        return ""
    if raft.pending_config_index > raft.log.applied:
        return "pending"  # with two changes at once, majorities need not overlap (thesis 4.1)
    is_joint = bool(raft.tracker.conf.voters_outgoing)
    leaves_joint = not change.changes
    if is_joint and not leaves_joint:
        return "joint"
    if leaves_joint and not is_joint:
        return "not-joint"
    return ""


def _objection_to_forwarded(raft: RaftState, data: bytes) -> str:
    """Return why a forwarded change must not be appended. Once in the log, it could not be rejected."""
    change = decode_change(data)
    reason = objection(raft, change)
    if not reason and not raft.config.disable_config_validation:
        try:
            apply_change(raft.tracker.conf, change)
        except InvalidConfig:
            return "impossible"
    return reason


def entry_for_forwarded(raft: RaftState, index: Index, proposed: Entry) -> Entry:
    """Return the entry to append for a forwarded proposal; an invalid membership change becomes a no-op."""
    entry = Entry(index, raft.term, proposed.data, proposed.kind)
    if entry.kind is NORMAL:
        return entry
    reason = _objection_to_forwarded(raft, entry.data)
    if reason:
        pending, applied = raft.pending_config_index, raft.log.applied
        raft.events.append(ConfigIgnored(entry, raft.tracker.conf, reason, pending, applied))
        return Entry(index, raft.term)
    raft.pending_config_index = index
    return entry


def leave_joint_if_due(raft: RaftState) -> None:
    """Propose to leave the joint configuration, if it has been applied and has `auto_leave` set (thesis 4.3)."""
    conf = raft.tracker.conf
    if not conf.auto_leave or not raft.is_leader or raft.log.applied < raft.pending_config_index:
        return
    # During a leadership transfer this is left to the transferee, or retried later.
    is_member = raft.id in raft.tracker.progress
    if raft.transferee is not None or not is_member:
        reason = "transfer" if is_member else "removed"
        raft.events.append(ProposalDropped(raft.term, reason, raft.transferee))
        raft.events.append(AutoLeave(conf, refused=True))
        return
    raft.pending_config_index = raft.log.last + 1
    replication.append(raft, (b"",), EntryKind.CONF_CHANGE_V2)
    replication.broadcast(raft)
    raft.events.append(AutoLeave(conf))


def conf_at(raft: RaftState, index: Index) -> ConfState:
    """Return the configuration that was in effect once the entry at `index` was applied."""
    for since, conf in reversed(raft.conf_history):
        if since <= index:
            return conf
    raise AssertionError(f"no configuration is known at {index}")
