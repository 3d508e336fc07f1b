"""Relays messages between the agents of clients that cannot connect to each other.

The master stores only the set of registered clients. A message that cannot be forwarded is returned to its
sender. The clients' side is `agentflow.remote.relayed_bus`.
"""

from __future__ import annotations

from typing import Any

import msgspec

from agentflow.core.agents.messages import AgentMessage
from agentflow.core.agents.relayed import Attending, Neighbour
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.transport.tcp import Links


class AgentRelay:
    """Forwards messages between clients over a master's connections.

    Parameters
    ----------
    links : Links
        The master's connections.
    """

    def __init__(self, links: Links) -> None:
        self._links = links
        self._clients: dict[NodeId, None] = {}

    def handle(self, sent: Record) -> bool:
        """Handle a registration or a message for another client; return False if it is for the master itself."""
        if isinstance(sent.payload, Attending):
            self._register(sent.source)
        elif "/" not in sent.destination:
            return False
        elif not self._links.send(sent) and isinstance(sent.payload, AgentMessage):
            self._links.send(msgspec.structs.replace(sent, source=sent.destination, destination=sent.source))
        return True

    def _register(self, client: NodeId) -> None:
        others = [each for each in self._clients if each != client]
        self._clients[client] = None
        for other in others:
            self._send(other, Neighbour(client, self._links.me.id))
        for each in (*others, client):
            self._send(client, Neighbour(each, self._links.me.id))

    def lost(self, client: NodeId) -> None:
        """Notify the other clients that a client has disconnected."""
        if client in self._clients:
            del self._clients[client]
            for other in self._clients:
                self._send(other, Neighbour(client, self._links.me.id, is_here=False))

    def _send(self, client: NodeId, payload: Any) -> None:
        me = self._links.me.id
        self._links.send(Record(-1, 0.0, me, "send", source=me, destination=client, payload=payload))
