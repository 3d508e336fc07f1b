"""The bus of clients on several machines, which need not be able to reach one another.

Law: a name is asked for before it is taken. Of two processes that ask at once, the first by name gets it.
"""

from __future__ import annotations

from typing import Final

from agentflow.agents.bus import BusMember
from agentflow.cluster.base import ClusterBase
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.remote.agent_bus import ProcessBus
from agentflow.remote.agent_registry import NoRegistry
from agentflow.remote.agent_relay import AgentRelay
from agentflow.remote.merged_trace import MergedTrace
from agentflow.runtime.networked import NetworkedDriver
from agentflow.transport.tcp import Links, Peer, Role

__all__ = ["RelayedBus"]

CLAIM: Final = b"claim "
"""Asks a process, with a name after it, whether an agent there has it."""


class RelayedBus(ProcessBus):
    """A bus whose processes talk through the masters; the parameters are those of `ProcessBus`."""

    def __init__(self, driver: NetworkedDriver, cluster: ClusterBase, process: NodeId) -> None:
        super().__init__(driver, cluster, NoRegistry(), process)
        self._process = process
        self._claimed: set[NodeId] = set()

    def connect(self, links: Links, merged: MergedTrace) -> None:
        """Use these connections to the masters."""
        self._relay = AgentRelay(links, super().changed, self.serve)
        self.use(self._relay, merged)

    def changed(self, peer: Peer, is_here: bool) -> None:
        """Take note that a master came or went."""
        if peer.role is Role.MASTER:
            self._relay.master_changed(peer.id, is_here)

    def hear(self, sent: Record) -> None:
        """Take what came from a master."""
        if not self._relay.took(sent):
            super().hear(sent)

    def reserve(self, name: NodeId) -> None:
        """Take a name for a new agent; refuse one that an agent of another process has."""
        self._claimed.add(name)
        super().reserve(name)
        question = CLAIM + name.encode()
        answers = {} if self.here else self._loops.run(self._others.ask(lambda process: question))
        owner = next((each for each, answer in answers.items() if answer), self._home_of.get(name))
        if owner is not None:
            self._claimed.discard(name)
            raise InvalidConfig(
                f"an agent {name!r} exists already, in process {owner}; close it there, or choose another name",
                field="agent_id",
            )

    def left(self, agent: BusMember) -> None:
        """Remove a closed agent, and leave its name to others."""
        super().left(agent)
        if agent.id not in self.agents:
            self._claimed.discard(agent.id)

    async def serve(self, peer: Peer, body: bytes) -> bytes:
        """Answer another process; nothing means that a name is free."""
        if not body.startswith(CLAIM):
            return await super().serve(peer, body)
        name = body.removeprefix(CLAIM).decode()
        is_mine = name in self.agents or (name in self._claimed and self._process < peer.id)
        return b"taken" if is_mine else b""
