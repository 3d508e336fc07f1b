"""Connects the agents of clients on several machines, which may be unable to reach each other, through the masters.

A client is reachable while some master is connected to both ends. All messages to one client go through the
same master, and so arrive in order, for as long as that master stays connected.
`agentflow.server.agent_relay` is the masters' side.

Before using a name, a process asks all others whether they have it. If two ask at once, the lower process
id wins.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from typing import Any, Final

from agentflow.agents.bus import BusMember
from agentflow.backends.backend import Backend
from agentflow.core.agents.relayed import Answered, Attending, Neighbour, Question
from agentflow.core.record import Record
from agentflow.errors import AgentflowError, InvalidConfig, NoResponders, Refused, RequestTimeout
from agentflow.ids import NodeId
from agentflow.remote.agent_bus import ProcessBus
from agentflow.remote.agent_registry import NoRegistry
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.other_clients import ClientLinks
from agentflow.runtime.networked import NetworkedDriver
from agentflow.transport.tcp import Address, Links, Peer, Role

CLAIM: Final = b"claim "
"""The prefix of a request that asks whether a process has an agent of a given name."""

BUS: Final = "bus"
"""The node name that stands in for a process's bus in relayed messages."""

REGISTER_SECS: Final = 1.0
"""How long to wait for a master's list of clients."""


class RelayedBus(ProcessBus):
    """A `ProcessBus` that routes through the masters."""

    def __init__(self, driver: NetworkedDriver, backend: Backend, process: NodeId) -> None:
        super().__init__(driver, backend, NoRegistry(), process)
        self._process = process
        self._claimed: set[NodeId] = set()

    def connect(self, links: ClientLinks, merged: MergedTrace) -> None:
        """Use these connections to the masters."""
        assert isinstance(links, Links)
        self._relay = RelayedLinks(links, super().on_peer_change, self.serve)
        super().connect(self._relay, merged)

    def on_peer_change(self, peer: Peer, is_here: bool) -> None:
        """Handle a master that has connected or disconnected."""
        if peer.role is Role.MASTER:
            self._relay.master_changed(peer.id, is_here)

    def receive(self, sent: Record) -> None:
        """Handle a message that arrived from a master."""
        if not self._relay.handle(sent):
            super().receive(sent)

    def reserve(self, name: NodeId) -> None:
        """Claim a name for a new agent; raise `InvalidConfig` if another process has it."""
        self._claimed.add(name)
        super().reserve(name)
        answers = self.ask_others(CLAIM + name.encode())
        owner = next((each for each, answer in answers.items() if answer), self.process_of(name))
        if owner is not None:
            self._claimed.discard(name)
            raise InvalidConfig(
                f"an agent {name!r} exists already, in process {owner}; close it there, or choose another name",
                field="agent_id",
            )

    def left(self, agent: BusMember) -> None:
        """Remove a closed agent and release its name."""
        super().left(agent)
        if agent.id not in self.agents:
            self._claimed.discard(agent.id)

    async def serve(self, peer: Peer, body: bytes) -> bytes:
        """Handle a request from another process. An empty reply to a claim means that the name is free."""
        if not body.startswith(CLAIM):
            return await super().serve(peer, body)
        name = body.removeprefix(CLAIM).decode()
        is_mine = name in self.agents or (name in self._claimed and self._process < peer.id)
        return b"taken" if is_mine else b""


class RelayedLinks:
    """Implements `ClientLinks` by routing through the masters.

    Parameters
    ----------
    links : Links
        The connections to the masters.
    changed : callable
        Called with each client that becomes reachable (True) or unreachable (False).
    serve : callable
        Handles the requests of other clients.
    """

    def __init__(
        self,
        links: Links,
        changed: Callable[[Peer, bool], None],
        serve: Callable[[Peer, bytes], Awaitable[bytes]],
    ) -> None:
        self.me = links.me
        self._links = links
        self._changed = changed
        self._serve = serve
        self._is_registered = False
        self._synced_masters: set[NodeId] = set()
        """The masters that have sent their full list of clients."""
        self._list_received = asyncio.Event()
        self._routes: dict[NodeId, list[NodeId]] = {}
        """The masters that are connected to each client. Messages go through the first."""
        self._numbers = itertools.count()
        self._pending: dict[int, asyncio.Future[bytes]] = {}
        self._answering: set[asyncio.Task[None]] = set()

    # --- routes ---------------------------------------------------------------------------------------------

    async def listen(self) -> Address:
        """Register with the masters, and wait for their lists of clients."""
        self._is_registered = True
        masters = {peer.id for peer in self._links.peers() if peer.role is Role.MASTER}
        for master in masters:
            self._send_control(master, Attending())
        limit = asyncio.get_running_loop().time() + REGISTER_SECS
        while not self._synced_masters >= masters:
            self._list_received.clear()
            try:
                async with asyncio.timeout_at(limit):
                    await self._list_received.wait()
            except TimeoutError:
                break  # a master is paused or has just exited; its list is applied if it arrives later
        return "", 0

    def master_changed(self, master: NodeId, is_here: bool) -> None:
        """Handle a master that has connected or disconnected."""
        if is_here:
            if self._is_registered:
                self._send_control(master, Attending())
            return
        self._synced_masters.discard(master)
        for client in [client for client, routes in self._routes.items() if master in routes]:
            self._lose(client, master)

    def _on_neighbour(self, neighbour: Neighbour) -> None:
        client, master = neighbour.process, neighbour.master
        if client == self.me.id:
            self._synced_masters.add(master)
            self._list_received.set()
        elif not neighbour.is_here:
            self._lose(client, master)
        elif client not in self._routes:
            self._routes[client] = [master]
            self._changed(Peer(client, Role.CLIENT), True)
        elif master not in self._routes[client]:
            self._routes[client].append(master)

    def _lose(self, client: NodeId, master: NodeId) -> None:
        routes = self._routes.get(client, [])
        if master not in routes:
            return
        routes.remove(master)
        if not routes:
            del self._routes[client]
            self._changed(Peer(client, Role.CLIENT), False)
        else:
            # Messages in flight may be lost, so treat it as a new connection and announce our agents again.
            self._changed(Peer(client, Role.CLIENT), True)

    def keep(self, process: NodeId) -> None:
        """Do nothing: the masters maintain the connections."""

    def leave(self, process: NodeId) -> None:
        """Do nothing: the masters maintain the connections."""

    # --- messages -------------------------------------------------------------------------------------------

    def send(self, sent: Record) -> bool:
        """Send a message to a node, or to a client through a master; return False if it was definitely not sent."""
        process, slash, _ = sent.destination.partition("/")
        routes = self._routes.get(process)
        if routes is None:
            return self._links.send(sent)
        if not slash or sent.source == self.me.id:
            # A relayed message needs a node name at both ends.
            name = BUS if sent.source == self.me.id else sent.source
            to = sent.destination if slash else f"{process}/{BUS}"
            sent = Record(-1, sent.time, name, "send", source=name, destination=to, payload=sent.payload)
        return self._links.send(sent, routes[0])

    async def request(self, process: NodeId, body: bytes, timeout_s: float) -> bytes:
        """Send a request to another client and return its reply."""
        number = next(self._numbers)
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._pending[number] = answer
        try:
            if process not in self._routes or not self._send_control(process, Question(number, body)):
                raise NoResponders(
                    f"{process} is not connected, so the request was not sent; retry once it is"
                )
            async with asyncio.timeout(timeout_s):
                return await answer
        except TimeoutError:
            raise RequestTimeout(
                f"{process} did not answer within {timeout_s:g} s; retry the request"
            ) from None
        finally:
            del self._pending[number]

    def _send_control(self, process: NodeId, payload: Any) -> bool:
        return self.send(
            Record(-1, 0.0, self.me.id, "send", source=self.me.id, destination=process, payload=payload)
        )

    def handle(self, sent: Record) -> bool:
        """Handle a message of the relay protocol; return False for any other message."""
        payload = sent.payload
        if isinstance(payload, Neighbour):
            self._on_neighbour(payload)
        elif isinstance(payload, Question):
            task = asyncio.ensure_future(self._answer(sent.source.partition("/")[0], payload))
            self._answering.add(task)
            task.add_done_callback(self._answering.discard)
        elif isinstance(payload, Answered):
            self._on_answer(payload)
        else:
            return False
        return True

    async def _answer(self, process: NodeId, asked: Question) -> None:
        try:
            body: bytes | None = await self._serve(Peer(process, Role.CLIENT), asked.body)
        except AgentflowError:
            body = None
        self._send_control(process, Answered(asked.number, body))

    def _on_answer(self, payload: Answered) -> None:
        answer = self._pending.get(payload.number)
        if answer is None or answer.done():
            return
        if payload.body is None:
            answer.set_exception(
                Refused("the other process refused the request; use the same release in all processes")
            )
        else:
            answer.set_result(payload.body)
