"""Asking a cluster why: why a task does not move, what is wrong with the nodes, where a message went."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

import msgspec

from agentflow.cluster.base import ClusterBase
from agentflow.cluster.run_progress import RunProgress
from agentflow.ids import RunId, TaskId
from agentflow.observe.explaining import (
    ClusterSnapshot,
    Explanation,
    diagnose,
    explain_message,
    explain_task,
    first_left,
    locks_of,
)

if TYPE_CHECKING:
    from agentflow.core.agents.messages import AgentMessage
    from agentflow.locks import LockInfo


class Diagnosis(ClusterBase):
    """The part of a cluster that answers in words; `agentflow.observe.explaining` finds the answers."""

    def explain(self, run: RunProgress, task: TaskId) -> Explanation:
        """Say why a task is where it is; see `Run.explain`."""
        return self._explain(run.id, task)

    def _explain(self, run: RunId, task: TaskId) -> Explanation:
        locks = self.read(lambda: locks_of(self.plane(), run, task))
        leases = self._leases(locks) if locks else {}

        def look() -> Explanation:
            return explain_task(msgspec.structs.replace(self._scene(), leases=leases), run, task)

        return self.read(look)

    def why_left(self, run: RunId) -> Explanation:
        """Say why the first of a run's tasks that has not settled does not move."""
        task = self.read(lambda: first_left(self._scene(), run))
        return self._explain(run, task or "")

    def _leases(self, locks: Collection[str]) -> dict[str, LockInfo]:
        """Say who holds these locks."""
        return {}

    def _scene(self) -> ClusterSnapshot:
        """Give the cluster as it is, to be explained."""
        again = f"{self._reopening} opens it again" if self._reopening else "af.Cluster(...) makes a new one"
        closed = f"{self.called} is closed. {again}." if self._closed else ""
        return ClusterSnapshot(
            self._deployment, self.plane(), self.now, closed=closed[:1].upper() + closed[1:]
        )

    def diagnose(self, message: AgentMessage | str | None = None) -> Explanation:
        """Say in words what is wrong with the cluster, or that nothing is; or where a message went.

        Parameters
        ----------
        message : AgentMessage or str, optional
            A message of an agent, or its id, as `send_to_agent` gives it.

        Returns
        -------
        Explanation
            A text, a line a finding. `causes` names them, and the facts are attributes.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.run_until(lambda s: s.leader)
        >>> for master in ("master-2", "master-3"):
        ...     sim.kill(master)
        >>> said = sim.run_for(10).diagnose()
        >>> print(said[:77])
        There is no leader: 1 of 3 masters is up, and a majority needs 2. master-2 an
        >>> said.cause, said.down
        ('lost_quorum', ('master-2', 'master-3'))
        """
        if message is not None:
            return self._where(message)
        if self._closed:
            return diagnose(self._scene())
        return self.read(lambda: diagnose(self._scene()))

    def _where(self, message: AgentMessage | str) -> Explanation:
        records = self.read(lambda: list(self.records()))
        return explain_message(records, message, self._on_wires())

    def _on_wires(self) -> dict[str, float]:
        """When the agents' messages that are under way arrive, where that can be known."""
        return {}
