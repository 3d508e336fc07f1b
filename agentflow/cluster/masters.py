"""The masters of a cluster: they come and go while it works, and one hands leadership to another."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from agentflow.cluster.faults import Faults
from agentflow.cluster.handles import MasterHandle, Nodes
from agentflow.deploy.checks import checked_timeout
from agentflow.errors import NoSuchNode, Refused, TimedOut
from agentflow.ids import NodeId

MEMBERSHIP_SECS = 10.0
"""How long a change of the masters may take, unless it is said otherwise."""


class Masters(Faults):
    """The part of a cluster that can change who its masters are, and which of them leads."""

    @property
    def masters(self) -> Mapping[NodeId, MasterHandle]:
        """The masters, by id: those that vote. One that is still joining is not among them yet."""
        return Nodes(self._voters(), lambda node: MasterHandle(self, node))

    def _voters(self) -> tuple[NodeId, ...]:
        return self.read(lambda: self._deployment.voters)

    def add_master(self, *, timeout: float | None = MEMBERSHIP_SECS) -> MasterHandle:
        """Start one more master: it learns the log first, and votes when it has it.

        When this returns, any majority of the masters can lead, the new one among them.

        Parameters
        ----------
        timeout : float, optional
            Seconds to wait for it to vote; None is as long as it takes.

        Returns
        -------
        MasterHandle
            The new master.

        Raises
        ------
        Refused
            If nobody leads; then no master was started.
        TimedOut
            If it does not vote in time. It joins as soon as it can; until then, another `add_master()` waits for this
            one instead of starting a second, and `remove_master` calls it off.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.run_until(lambda s: s.leader)
        >>> sim.add_master().id, len(sim.masters)
        ('master-4', 4)
        """
        limit = checked_timeout(timeout)
        deployment = self._deployment

        def begin() -> NodeId:
            if deployment.leader() is None:
                raise Refused("there is no leader to admit a master; cluster.diagnose() says why")
            return deployment.add_master()

        node_id = self.read(begin)
        if not self._await_change(node_id, lambda: node_id not in deployment.changes.joining, limit):
            raise TimedOut(
                f"{node_id} did not become a voter{_within(limit)}. It joins as soon as it can: add_master() waits for it "
                f"again, remove_master({node_id!r}) cancels that, cluster.diagnose() says what prevents it"
            )
        return MasterHandle(self, node_id)

    def remove_master(self, master: Any, *, timeout: float | None = MEMBERSHIP_SECS) -> None:
        """Take a master away, for good.

        It is stopped when any majority of the others can lead without it, and then this returns.

        Parameters
        ----------
        master : str or handle
            Which one; if it leads, another is made the leader first. It may be down.
        timeout : float, optional
            Seconds to wait for that; None is as long as it takes.

        Raises
        ------
        Refused
            If it is the only one, or if the others, as many as are up and connected, could not lead without it.
        TimedOut
            If it has not left in time; the message says whether it still will. Asking again waits again.
        """
        limit = checked_timeout(timeout)
        deployment = self._deployment
        named = getattr(master, "id", master)
        if isinstance(named, str) and named in deployment.changes.left:
            return  # it has left since a call that gave up waiting
        node_id = self._node(master)

        def begin() -> None:
            self._check_departure(node_id)
            deployment.remove_master(node_id)

        self.read(begin)
        if self._await_change(node_id, lambda: node_id not in deployment.master_ids, limit):
            return
        if self.read(lambda: node_id in deployment.changes.leaving):
            raise TimedOut(
                f"{node_id} has not left{_within(limit)}. It leaves as soon as the other masters agree on it: "
                f"remove_master({node_id!r}) waits for that again, cluster.diagnose() says what prevents it"
            )
        raise TimedOut(
            f"{node_id} is still a master: no leader could begin to remove it{_within(limit)}; cluster.diagnose() "
            "says why"
        )

    def _check_departure(self, node_id: NodeId) -> None:
        """Refuse to remove what is no master, or the last one."""
        deployment = self._deployment
        voters = deployment.voters
        if node_id not in deployment.master_ids:
            raise NoSuchNode(
                f"{node_id!r} is not a master; the masters are {', '.join(voters)}", node=node_id
            )
        others = [each for each in voters if each != node_id and each not in deployment.changes.leaving]
        if not others:
            raise Refused(f"{node_id} is the only master; close the cluster instead")
        if deployment.leader() == node_id and not any(map(deployment.is_up, others)):
            raise Refused(f"{node_id} leads and no other master is up; restart one first")
        changes = deployment.changes
        if (missed := changes.missed_without(node_id)) and changes.has_majority():
            raise Refused(
                f"{node_id} cannot leave while {' and '.join(missed)} cannot be reached: the others would lack a majority "
                f"and nobody could lead. Bring {missed[0]} back or remove it first"
            )

    def _await_change(self, node_id: NodeId, done: Callable[[], bool], limit: float | None) -> bool:
        """Wait for a master to come or go; whoever gives up, in whatever way, leaves it to the cluster."""
        came = False
        try:
            came = self.wait(None, lambda: self.read(done), limit)
        finally:
            if not came:
                self.read(lambda: self._deployment.let_go(node_id))
        return came

    def transfer_leadership(self, to: Any, *, timeout: float | None = None) -> None:
        """Let another master lead: it is brought up to date first, so nobody is without a leader for long.

        Parameters
        ----------
        to : str or handle
            The master that shall lead.
        timeout : float, optional
            Seconds to wait for it; by default two election time-outs.

        Raises
        ------
        Refused
            If nobody leads, or the master is down.
        TimedOut
            If it does not lead in time; the old leader then goes on, or another is elected.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.run_until(lambda s: s.leader)
        >>> heir = next(node for node in sim.masters if node != sim.leader)
        >>> sim.transfer_leadership(heir)
        >>> sim.leader == heir
        True
        """
        heir = self._node(to)
        deployment = self._deployment
        voters = self.read(lambda: deployment.voters)
        if heir not in voters:
            raise NoSuchNode(f"{heir!r} is not a voting master; these are: {', '.join(voters)}", node=heir)
        if self.read(lambda: deployment.host.state(heir)) != "up":
            raise Refused(f"{heir} is not up, so it cannot lead; restart or resume it first")
        if self.read(deployment.leader) == heir:
            return
        self.read(lambda: deployment.transfer(heir))

        def ask_again() -> None:
            if deployment.leader() not in (None, heir):
                deployment.transfer(heir)

        # A leader gives a transfer up after one election time-out, be it for one lost message.
        patience = deployment.raft.election_timeout
        limit = left = 2 * patience if timeout is None else timeout
        while not self.wait(None, lambda: self.read(deployment.leader) == heir, min(left, patience)):
            left -= patience
            if left <= 0:
                raise TimedOut(f"{heir} does not lead after {limit:g} s; cluster.diagnose() says why")
            self.read(ask_again)


def _within(limit: float | None) -> str:
    return "" if limit is None else f" within {limit:g} s"
