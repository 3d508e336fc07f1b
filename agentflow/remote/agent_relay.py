"""How a client's process reaches others that it cannot connect to: through the masters.

Law: a client is there while a master is connected to both. All that is said to one client goes through one master, in order,
for as long as that master is there.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from typing import Any, Final

from agentflow.core.agents.relayed import Answered, Attending, Neighbour, Question
from agentflow.core.record import Record
from agentflow.errors import AgentflowError, NoResponders, Refused, RequestTimeout
from agentflow.ids import NodeId
from agentflow.transport.tcp import Address, Links, Peer, Role

__all__ = ["AgentRelay"]

BUS: Final = "bus"
"""What a process's bus is called where a node's name is expected."""

WELCOME_SECS: Final = 1.0
"""How long to wait for a master to tell which other clients there are."""


class AgentRelay:
    """Ways to other clients through the masters.

    Parameters
    ----------
    links : Links
        The connections to the masters.
    changed : callable
        Is told of each client that came (True) or went (False).
    serve : callable
        Answers their questions.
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
        self._is_attending = False
        self._known_to: set[NodeId] = set()
        """The masters that have told all clients they know."""
        self._heard = asyncio.Event()
        self._ways: dict[NodeId, list[NodeId]] = {}
        """The masters that are connected to a client; what is said to it goes through the first."""
        self._numbers = itertools.count()
        self._asked: dict[int, asyncio.Future[bytes]] = {}
        self._answering: set[asyncio.Task[None]] = set()

    # --- who is there ---------------------------------------------------------------------------------------

    async def listen(self) -> Address:
        """Let the others know of this process, and know them."""
        self._is_attending = True
        masters = {peer.id for peer in self._links.peers() if peer.role is Role.MASTER}
        for master in masters:
            self._attend(master)
        limit = asyncio.get_running_loop().time() + WELCOME_SECS
        while not self._known_to >= masters:
            self._heard.clear()
            try:
                async with asyncio.timeout_at(limit):
                    await self._heard.wait()
            except TimeoutError:
                break  # a master is stopped or has just ended; if it comes, it is heard
        return "", 0

    def _attend(self, master: NodeId) -> None:
        self._links.send(
            Record(-1, 0.0, self.me.id, "send", source=self.me.id, destination=master, payload=Attending())
        )

    def master_changed(self, master: NodeId, is_here: bool) -> None:
        """Take note that a master came or went."""
        if is_here:
            if self._is_attending:
                self._attend(master)
            return
        self._known_to.discard(master)
        for client in [client for client, ways in self._ways.items() if master in ways]:
            self._lose(client, master)

    def _meet(self, told: Neighbour) -> None:
        client, master = told.process, told.master
        if client == self.me.id:
            self._known_to.add(master)
            self._heard.set()
        elif not told.is_here:
            self._lose(client, master)
        elif client not in self._ways:
            self._ways[client] = [master]
            self._changed(Peer(client, Role.CLIENT), True)
        elif master not in self._ways[client]:
            self._ways[client].append(master)

    def _lose(self, client: NodeId, master: NodeId) -> None:
        ways = self._ways.get(client, [])
        if master not in ways:
            return
        ways.remove(master)
        if not ways:
            del self._ways[client]
            self._changed(Peer(client, Role.CLIENT), False)
        else:
            # What was on its way is lost, so it is to be told anew who is here.
            self._changed(Peer(client, Role.CLIENT), True)

    def keep(self, process: NodeId) -> None:
        """Do nothing: the masters keep the connections."""

    def leave(self, process: NodeId) -> None:
        """Do nothing, for the same reason."""

    # --- what is said ---------------------------------------------------------------------------------------

    def send(self, sent: Record) -> bool:
        """Send a message to a node or, through a master, to another client; False if it was surely not sent."""
        process, slash, _ = sent.destination.partition("/")
        ways = self._ways.get(process)
        if ways is None:
            return self._links.send(sent)
        if not slash or sent.source == self.me.id:
            # Between two clients both ends have a node's name.
            name = BUS if sent.source == self.me.id else sent.source
            to = sent.destination if slash else f"{process}/{BUS}"
            sent = Record(-1, sent.time, name, "send", source=name, destination=to, payload=sent.payload)
        return self._links.send(sent, ways[0])

    async def request(self, process: NodeId, body: bytes, timeout_s: float) -> bytes:
        """Ask another client and return its answer."""
        number = next(self._numbers)
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._asked[number] = answer
        try:
            if process not in self._ways or not self._say(process, Question(number, body)):
                raise NoResponders(f"{process} is not connected, and nothing was asked; ask again once it is")
            async with asyncio.timeout(timeout_s):
                return await answer
        except TimeoutError:
            raise RequestTimeout(f"{process} did not answer within {timeout_s:g} s; ask again") from None
        finally:
            del self._asked[number]

    def _say(self, process: NodeId, said: Any) -> bool:
        return self.send(
            Record(-1, 0.0, self.me.id, "send", source=self.me.id, destination=process, payload=said)
        )

    def took(self, sent: Record) -> bool:
        """Take a message that is for the relay; False if it is for others."""
        said = sent.payload
        if isinstance(said, Neighbour):
            self._meet(said)
        elif isinstance(said, Question):
            task = asyncio.ensure_future(self._answer(sent.source.partition("/")[0], said))
            self._answering.add(task)
            task.add_done_callback(self._answering.discard)
        elif isinstance(said, Answered):
            self._take_answer(said)
        else:
            return False
        return True

    async def _answer(self, process: NodeId, asked: Question) -> None:
        try:
            body: bytes | None = await self._serve(Peer(process, Role.CLIENT), asked.body)
        except AgentflowError:
            body = None
        self._say(process, Answered(asked.number, body))

    def _take_answer(self, said: Answered) -> None:
        answer = self._asked.get(said.number)
        if answer is None or answer.done():
            return
        if said.body is None:
            answer.set_exception(Refused("the other process refused; use one release in all processes"))
        else:
            answer.set_result(said.body)
