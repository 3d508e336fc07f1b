"""Changes of the membership: masters that were asked to join or to leave, until they have.

Law: a request is kept until it is fulfilled, whoever leads meanwhile and whether or not a caller still waits for it. The
membership changes through a joint configuration, so two majorities never exist at once. A new master is brought up to
date before it votes. A master that leaves hands leadership on first, and it is stopped only when any majority of the
others can elect a leader without its vote. A change does not begin if too few of the new members could be reached to
decide anything, because such a change could neither go on nor be taken back.
"""

from __future__ import annotations

from collections.abc import Iterable

from agentflow.core.raft import ConfigChange, ConfState, RaftMachine, Transfer, Transition
from agentflow.core.raft.confchange import members
from agentflow.core.raft.quorum import majority
from agentflow.deploy.masters import MasterNodes
from agentflow.ids import Index, NodeId

FIRST_LOOK_SECS = 0.002
"""How soon it looks again after something was done; then ever later, up to a tenth of an election time-out."""


class MembershipChanges:
    """The masters that are on their way in or out.

    Parameters
    ----------
    masters : MasterNodes
        Whose masters.
    """

    def __init__(self, masters: MasterNodes) -> None:
        self._masters = masters
        self.joining: dict[NodeId, bool] = {}
        """Started, and no voters yet; true while somebody waits for them."""
        self.leaving: dict[NodeId, bool] = {}
        """To be removed and stopped; true while somebody waits for that."""
        self._begun: set[NodeId] = set()
        """Those that a leader was asked to remove: from then on it may happen any time."""
        self.left: set[NodeId] = set()
        """Those that left after whoever had asked for it had given up."""
        self._rounds: dict[NodeId, tuple[Index, float]] = {}
        """Up to where each learner is to come in this round, and since when it tries."""
        self._pause = FIRST_LOOK_SECS
        self._is_due = False

    def join(self, node_id: NodeId) -> None:
        """Have a master that was started become a voter."""
        self.joining[node_id] = True
        self._soon()

    def leave(self, node_id: NodeId) -> None:
        """Have a master become no member, and then stop it; one that was still joining joins no more."""
        self.joining.pop(node_id, None)
        self.leaving[node_id] = True
        self._soon()

    def abandoned(self) -> NodeId | None:
        """Name a master that is still joining and that nobody waits for."""
        return next((node for node, is_awaited in self.joining.items() if not is_awaited), None)

    def stop_waiting(self, node_id: NodeId) -> None:
        """Nobody waits for this master any more; it comes or goes all the same, unless no leader heard of it."""
        if node_id in self.joining:
            self.joining[node_id] = False
        elif node_id in self._begun:
            self.leaving[node_id] = False
        else:
            self.leaving.pop(node_id, None)

    def missing_without(self, node_id: NodeId) -> tuple[NodeId, ...]:
        """Name the masters out of the leader's reach, if without this one the others would lack a majority."""
        conf = self._masters.membership()
        if conf is None or node_id not in conf.voters:
            return ()
        staying = [each for each in conf.voters if each != node_id]
        missed = self._missed(staying)
        return missed if len(staying) - len(missed) < majority(staying) else ()

    def has_majority(self) -> bool:
        """Whether the leader, if there is one, has a majority in reach."""
        conf = self._masters.membership()
        return conf is not None and len(conf.voters) - len(self._missed(conf.voters)) >= majority(conf.voters)

    def _missed(self, masters: Iterable[NodeId]) -> tuple[NodeId, ...]:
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

    # --- doing it -----------------------------------------------------------------------------------------

    def _soon(self) -> None:
        self._pause = FIRST_LOOK_SECS
        if not self._is_due:
            self._is_due = True
            self._masters.host.driver.after(0.0, self._look)

    def _look(self) -> None:
        """Do what can be done now, and look again later while there are wishes."""
        self._is_due = bool(self.joining or self.leaving)
        if not self._is_due:
            return
        slowest = self._masters.raft.election_timeout / 10
        self._pause = FIRST_LOOK_SECS if self._advance() else min(2 * self._pause, slowest)
        self._masters.host.driver.after(self._pause, self._look)

    def _advance(self) -> bool:
        """Take the next step, if the last one is done and there is a leader to take it; True if one was taken."""
        leader = self._masters.leader()
        machine = None if leader is None else self._masters.master(leader)
        if machine is None or not machine.raft.is_settled or machine.raft.transferee is not None:
            return False
        raft = machine.raft
        self._strike_off(raft.conf)
        request = self._departure(raft) or self._arrival(raft)
        if request is None:
            return False
        self._masters.ask_master(machine.id, request)
        return True

    def _strike_off(self, conf: ConfState) -> None:
        """Forget the wishes that are fulfilled, and stop those that have left."""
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
            heirs = [each for each in conf.voters if each not in self.leaving and self._masters.is_up(each)]
            if heirs:
                progress = raft.tracker.progress
                return Transfer(max(heirs, key=lambda each: (progress[each].is_active, progress[each].match)))
        return None

    def _arrival(self, raft: RaftMachine) -> ConfigChange | None:
        for node_id in self.joining:
            if node_id not in raft.conf.learners:
                return ConfigChange.of(learn=[node_id])
            if self._has_caught_up(raft, node_id) and not self._missed([node_id]):
                return ConfigChange.of(add=[node_id], transition=Transition.IMPLICIT)
        return None

    def _has_caught_up(self, raft: RaftMachine, node_id: NodeId) -> bool:
        """Whether a learner keeps pace: it had a log's length within an election time-out (Raft thesis, 4.2.1)."""
        now = self._masters.host.driver.now
        goal, since = self._rounds.setdefault(node_id, (raft.last_index, now))
        if raft.tracker.progress[node_id].match < goal:
            return False
        del self._rounds[node_id]
        return now - since <= self._masters.raft.election_timeout
