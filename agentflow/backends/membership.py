"""Takes masters that were asked to join or leave through Raft's configuration changes.

- A request is kept until it is fulfilled, across leader changes, whether or not a caller still waits for it.
- Every change uses a joint configuration, so there are never two independent majorities.
- A new master catches up as a learner before it votes.
- A leaving master transfers its leadership first, and is stopped only when any majority of the others can
  elect a leader.
- A change does not start if a majority of the new configuration is unreachable, because it could then
  neither finish nor be undone.
"""

from __future__ import annotations

from collections.abc import Iterable

from agentflow.backends.masters import MasterNodes
from agentflow.core.raft import ConfigChange, ConfState, RaftMachine, Transfer, Transition
from agentflow.core.raft.confchange import members
from agentflow.core.raft.quorum import majority
from agentflow.ids import Index, NodeId

MIN_POLL_SECS = 0.002
"""The polling interval after a step. It doubles while nothing changes, up to a tenth of the election timeout."""


class MembershipChanges:
    """The masters that are joining or leaving."""

    def __init__(self, masters: MasterNodes) -> None:
        self._masters = masters
        self.joining: dict[NodeId, bool] = {}
        """The masters that are started but do not vote yet, and whether a caller waits for each."""
        self.leaving: dict[NodeId, bool] = {}
        """The masters to remove and stop, and whether a caller waits for each."""
        self._begun: set[NodeId] = set()
        """Those that a leader has been asked to remove, which may then happen at any time."""
        self.left: set[NodeId] = set()
        """Those that left after their caller had given up."""
        self._rounds: dict[NodeId, tuple[Index, float]] = {}
        """The target index and start time of each learner's current catch-up round."""
        self._interval = MIN_POLL_SECS
        self._is_polling = False

    def join(self, node_id: NodeId) -> None:
        """Make a master that has been started a voter."""
        self.joining[node_id] = True
        self._poll_soon()

    def leave(self, node_id: NodeId) -> None:
        """Remove a master from the configuration and then stop it. This cancels a pending join."""
        self.joining.pop(node_id, None)
        self.leaving[node_id] = True
        self._poll_soon()

    def abandoned(self) -> NodeId | None:
        """Return a master that is still joining and that no caller waits for, if there is one."""
        return next((node for node, is_awaited in self.joining.items() if not is_awaited), None)

    def stop_waiting(self, node_id: NodeId) -> None:
        """Record that no caller waits for this master.

        Its change continues, unless it is a removal that has not started.
        """
        if node_id in self.joining:
            self.joining[node_id] = False
        elif node_id in self._begun:
            self.leaving[node_id] = False
        else:
            self.leaving.pop(node_id, None)

    def missing_without(self, node_id: NodeId) -> tuple[NodeId, ...]:
        """Return the masters that the leader cannot reach, if the others would lack a majority without this one."""
        conf = self._masters.membership()
        if conf is None or node_id not in conf.voters:
            return ()
        staying = [each for each in conf.voters if each != node_id]
        unreachable = self._unreachable(staying)
        return unreachable if len(staying) - len(unreachable) < majority(staying) else ()

    def has_majority(self) -> bool:
        """Return whether there is a leader that can reach a majority."""
        conf = self._masters.membership()
        return conf is not None and len(conf.voters) - len(self._unreachable(conf.voters)) >= majority(
            conf.voters
        )

    def _unreachable(self, masters: Iterable[NodeId]) -> tuple[NodeId, ...]:
        host, leader = self._masters.host, self._masters.leader()
        blocked = host.network.blocked
        return tuple(
            each
            for each in masters
            if leader is None
            or not (self._masters.is_up(each) or host.state(each) == "starting")
            or blocked(each, leader)
            or blocked(leader, each)
        )

    # --- Steps --------------------------------------------------------------------------------------------

    def _poll_soon(self) -> None:
        self._interval = MIN_POLL_SECS
        if not self._is_polling:
            self._is_polling = True
            self._masters.host.driver.after(0.0, self._poll)

    def _poll(self) -> None:
        """Take the next step if possible, and poll again while requests are pending."""
        self._is_polling = bool(self.joining or self.leaving)
        if not self._is_polling:
            return
        slowest = self._masters.raft.election_timeout / 10
        self._interval = MIN_POLL_SECS if self._advance() else min(2 * self._interval, slowest)
        self._masters.host.driver.after(self._interval, self._poll)

    def _advance(self) -> bool:
        """Take the next step if there is a leader and no step is in progress; return whether one was taken."""
        leader = self._masters.leader()
        machine = None if leader is None else self._masters.master(leader)
        if machine is None or not machine.raft.is_settled or machine.raft.transferee is not None:
            return False
        raft = machine.raft
        self._drop_fulfilled(raft.conf)
        request = self._departure(raft) or self._arrival(raft)
        if request is None:
            return False
        self._masters.ask_master(machine.id, request)
        return True

    def _drop_fulfilled(self, conf: ConfState) -> None:
        """Drop the requests that are fulfilled, and stop the masters that have left."""
        for node_id in [each for each in self.joining if each in conf.voters]:
            del self.joining[node_id]
            self._rounds.pop(node_id, None)
        for node_id in [each for each in self.leaving if each not in members(conf)]:
            if not self.leaving.pop(node_id):
                self.left.add(node_id)
            self._rounds.pop(node_id, None)
            self._begun.discard(node_id)
            self._masters.stop_master(node_id)

    def _departure(self, raft: RaftMachine) -> ConfigChange | Transfer | None:
        conf = raft.conf
        for node_id in self.leaving:
            self._begun.add(node_id)
            if self.missing_without(node_id):
                continue
            if node_id != raft.id:
                return ConfigChange.of(remove=[node_id], transition=Transition.IMPLICIT)
            successors = [
                each for each in conf.voters if each not in self.leaving and self._masters.is_up(each)
            ]
            if successors:
                progress = raft.tracker.progress
                return Transfer(
                    max(successors, key=lambda each: (progress[each].is_active, progress[each].match))
                )
        return None

    def _arrival(self, raft: RaftMachine) -> ConfigChange | None:
        for node_id in self.joining:
            if node_id not in raft.conf.learners:
                return ConfigChange.of(learn=[node_id])
            if self._has_caught_up(raft, node_id) and not self._unreachable([node_id]):
                return ConfigChange.of(add=[node_id], transition=Transition.IMPLICIT)
        return None

    def _has_caught_up(self, raft: RaftMachine, node_id: NodeId) -> bool:
        """Return whether a learner finished a round within an election timeout (Raft thesis, 4.2.1)."""
        now = self._masters.host.driver.now
        goal, since = self._rounds.setdefault(node_id, (raft.last_index, now))
        if raft.tracker.progress[node_id].match < goal:
            return False
        del self._rounds[node_id]
        return now - since <= self._masters.raft.election_timeout
