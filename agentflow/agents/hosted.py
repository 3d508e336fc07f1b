"""An agent's machine on a host: it tells when the agent has crashed.

Law: a machine that has crashed does not start again; the next start makes a new one.
"""

from __future__ import annotations

from collections.abc import Callable

from agentflow.core.agents.directory import Directory
from agentflow.core.agents.machine import AgentConfig, AgentMachine
from agentflow.ids import NodeId

__all__ = ["HostedAgent"]


class HostedAgent(AgentMachine):
    """An agent's machine that tells its `AgentCommunication` when it crashes.

    Parameters
    ----------
    agent_id, directory, config, life
        As for `AgentMachine`.
    fell : callable
        Called with the machine when it crashes.
    """

    def __init__(
        self,
        agent_id: NodeId,
        directory: Directory,
        config: AgentConfig,
        life: int,
        *,
        fell: Callable[[HostedAgent], None],
    ) -> None:
        super().__init__(agent_id, directory, config, life)
        self.over = False
        self._fell = fell

    def on_crash(self) -> None:
        """Note the crash; called by the host."""
        self.over = True
        self._fell(self)
