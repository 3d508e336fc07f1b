"""The connections of a process to the others of its cluster: what is said on them.

Law: what arrives is handed on under the name that the sender's certificate gives it, and only if its role may say it.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable
from typing import Any, TypeVar

import msgspec

from agentflow.core.nodes.standing import Standing
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig, NoResponders, Refused
from agentflow.ids import NodeId
from agentflow.transport.certificates import Role
from agentflow.transport.codec import MessageCodec, Undecodable
from agentflow.transport.tcp.connections import Connections
from agentflow.transport.tcp.credentials import Credentials
from agentflow.transport.tcp.frames import HEAD, Kind, frame
from agentflow.transport.tcp.limits import Limits
from agentflow.transport.tcp.link import Link, Turns
from agentflow.transport.tcp.peer import Address, Peer, may_call_itself
from agentflow.transport.tcp.permissions import PASSED_ON, permitted, sayings
from agentflow.transport.tcp.refusals import Reason, Refusals
from agentflow.transport.tcp.requests import Requests, Serve
from agentflow.transport.tcp.wire import Letter, Roster

__all__ = ["Links"]

_log = logging.getLogger("agentflow")

_T = TypeVar("_T")


class Links:
    """Connects a process to others, sends and hears messages, asks and answers requests.

    All methods are called on one loop, that of the first of them.

    Parameters
    ----------
    credentials : Credentials
        Who this process is.
    node_id : str
        The name in the certificate; a client adds a dot and a name for this process: `me.3f2a91`.
    receive : callable
        Gets each message, as the record of its sending. `source` is who sent it, as the certificate says; a node in a
        client's process is `me.3f2a91/notebook` elsewhere and `notebook` there. `seq` and `cause` are -1, `time` is 0.
    serve : callable, optional
        Answers requests: gets who asks, and the body. What it raises is raised where the request was made.
    address_of : callable, optional
        Tells where a peer listens, None if that is not known at present. It is asked before each try to connect.
    changed : callable, optional
        Is told of each peer that came (True) or went (False).
    hear_roster : callable, optional
        Gets the name of a master, and what it says of who the masters are.
    hear_standing : callable, optional
        Gets a peer, and what it says of its history.
    limits : Limits, optional
        How much others may take.
    rng : Random, optional
        Spreads the tries to connect.
    turns : Turns, optional
        The driver of the nodes that messages are for.

    Raises
    ------
    InvalidConfig
        If the certificate is not for this node.
    """

    def __init__(
        self,
        credentials: Credentials,
        node_id: NodeId,
        *,
        receive: Callable[[Record], None],
        serve: Serve | None = None,
        address_of: Callable[[NodeId], Address | None] = lambda peer: None,
        changed: Callable[[Peer, bool], None] = lambda peer, here: None,
        hear_roster: Callable[[NodeId, Roster], None] = lambda master, roster: None,
        hear_standing: Callable[[Peer, Standing], None] = lambda peer, standing: None,
        limits: Limits | None = None,
        rng: random.Random | None = None,
        turns: Turns | None = None,
    ) -> None:
        identity = credentials.identity
        if not may_call_itself(identity, node_id):
            expected = identity.name + (".PROCESS" if identity.role is Role.CLIENT else "")
            raise InvalidConfig(
                f"node_id={node_id!r} does not fit the certificate in {credentials.folder}, which is for {expected}",
                field="node_id",
            )
        limits = limits or Limits()
        self.me = Peer(node_id, identity.role)
        self._credentials = credentials
        self.refused = Refusals(node_id)
        """Who was refused, why and how often."""
        self._receive = receive
        self._hear_roster = hear_roster
        self._hear_standing = hear_standing
        self._frame_bytes = limits.frame_bytes_of(identity.role)
        self._codec = MessageCodec()
        self._hears = {role: sayings(role, identity.role) for role in Role}
        self._letters = msgspec.msgpack.Decoder(Letter)
        self._write = msgspec.msgpack.Encoder().encode
        self._requests = Requests(serve, at_once=limits.requests, frame_bytes=self._frame_bytes)
        self._connections = Connections(
            credentials,
            self.me,
            hear=self._hear,
            requests=self._requests,
            address_of=address_of,
            changed=changed,
            limits=limits,
            rng=rng or random.Random(),
            refusals=self.refused,
            turns=turns,
        )
        self._connected = self._connections.connected

    # --- connecting -----------------------------------------------------------------------------------

    async def listen(self, host: str = "127.0.0.1", port: int = 0) -> Address:
        """Let others connect; return the address, with the port that was free if `port` is 0."""
        return await self._connections.listen(host, port)

    def keep(self, peer: NodeId) -> None:
        """Connect to a peer at once, and again whenever the connection is lost."""
        self._connections.keep(peer)

    def leave(self, peer: NodeId) -> None:
        """Connect to a peer no more, and end the connection that there is."""
        self._connections.leave(peer)

    @property
    def expires(self) -> float:
        """Unix time at which the certificate of this process expires."""
        return self._credentials.expires

    def peers(self) -> tuple[Peer, ...]:
        """Return those that are connected now."""
        return tuple(link.peer for link in self._connected.values() if link.peer is not None)

    def versions(self) -> dict[NodeId, dict[str, str]]:
        """Return the versions of Python and of libraries that each connected worker has; from any thread."""
        links = self._connected.copy().items()
        return {name: link.versions for name, link in links if link.peer and link.peer.role is Role.WORKER}

    async def close(self) -> None:
        """End all connections, and wait a moment until others have what was sent."""
        await self._connections.close()
        await self._requests.close()

    # --- sending --------------------------------------------------------------------------------------

    def send(self, sent: Record, via: NodeId | None = None) -> bool:
        """Send a message, given as the record of its sending; False if it was surely not sent.

        That is so without a connection, and if too much waits for the peer already.

        Parameters
        ----------
        sent : Record
            `source` is a node of this process, `destination` one elsewhere.
        via : str, optional
            A master that is to pass it on. It receives an agent's message for another process, and sends the record as
            it came.
        """
        process, _, node = sent.destination.partition("/")
        if via is not None and via != process:
            process, node = via, sent.destination
        link = self._connected.get(process)
        if link is None:
            return False
        assert link.peer is not None
        if not permitted(self.me, link.peer.role, sent.payload):
            self.refused.add(Reason.NOT_PERMITTED, peer=self.me.id, detail=f"{sent.type} to {process}")
            return False
        source = "" if sent.source == self.me.id else sent.source
        letter = Letter(source, node, sent.message, sent.lamport, self._codec.encode(sent.payload))
        whole = frame(Kind.MESSAGE, self._write(letter))
        if len(whole) - HEAD > self._frame_bytes:
            detail = f"{sent.type} to {process} has {len(whole)} bytes, and {self._frame_bytes} are allowed"
            self.refused.add(Reason.TOO_LONG, peer=self.me.id, detail=detail)
            return False
        return link.send(whole)

    def send_roster(self, peer: NodeId, roster: Roster) -> bool:
        """Tell a peer who the masters are; False if it was surely not sent."""
        link = self._connected.get(peer)
        return link is not None and link.send(frame(Kind.ROSTER, self._write(roster)))

    def send_standing(self, peer: NodeId, standing: Standing) -> bool:
        """Tell a peer which history this process belongs to; False if it was surely not sent."""
        link = self._connected.get(peer)
        return link is not None and link.send(frame(Kind.STANDING, self._write(standing)))

    async def request(self, peer: NodeId, body: bytes, timeout_s: float) -> bytes:
        """Ask a connected peer and return its answer.

        Raises
        ------
        Refused
            If nothing took place: there is no connection, too much is under way, or the other side refused.
        RequestTimeout, Disconnected
            If it is not known whether it did.
        RemoteError
            If it failed there; `report` says how.
        """
        if self.me.role is not Role.CLIENT:
            raise Refused(f"{self.me.id} is a {self.me.role}, and only clients make requests")
        link = self._connected.get(peer)
        if link is None:
            raise NoResponders(f"{peer} is not connected, and nothing was asked; ask again once it is")
        return await self._requests.ask(link, body, timeout_s)

    # --- hearing --------------------------------------------------------------------------------------

    def _hear(self, link: Link, peer: Peer, kind: int, body: bytes) -> None:
        """Take a frame of a peer that is known."""
        if kind == Kind.MESSAGE:
            self._deliver(link, peer, body)
        elif kind == Kind.REQUEST and peer.role is not Role.CLIENT:
            link.refuse(Reason.NOT_PERMITTED, "a request")
        elif kind in (Kind.REQUEST, Kind.ANSWER, Kind.FAILED):
            self._requests.heard(link, kind, body)
        elif kind == Kind.ROSTER:
            self._read_roster(link, peer, body)
        elif kind == Kind.STANDING:
            if (standing := _decoded(link, body, Standing)) is not None:
                self._hear_standing(peer, standing)
        elif kind != Kind.PING:
            link.refuse(Reason.BAD_FRAME, f"a frame of kind {kind}")

    def _read_roster(self, link: Link, peer: Peer, body: bytes) -> None:
        if peer.role is not Role.MASTER:
            link.refuse(Reason.NOT_PERMITTED, "a roster")
        elif (roster := _decoded(link, body, Roster)) is not None:
            self._hear_roster(peer.id, roster)

    def _deliver(self, link: Link, peer: Peer, body: bytes) -> None:
        try:
            letter = self._letters.decode(body)
            said = self._codec.type_of(letter.payload)
            # What the peer may not say is not even read.
            payload = self._codec.decode(letter.payload) if said in self._hears[peer.role] else None
        except (msgspec.DecodeError, Undecodable, RecursionError) as error:
            link.refuse(Reason.UNREADABLE, str(error))
            return
        has_names = letter.source or letter.destination
        if not permitted(peer, self.me.role, payload) or (
            has_names and not self._may_name(peer, letter, payload)
        ):
            link.refuse(Reason.NOT_PERMITTED, said.__name__)
            return
        kind = _type_of(payload)
        source, to = letter.source, letter.destination or self.me.id
        if not source:
            source = peer.id
        elif peer.role is Role.CLIENT:
            source = f"{peer.id}/{source}"
        sent = Record(-1, 0.0, source, "send", letter.lamport, -1, letter.message, source, to, kind, payload)
        try:
            self._receive(sent)
        except Exception:
            _log.exception("%s could not take a message of %s", self.me.id, source)

    def _may_name(self, peer: Peer, letter: Letter, payload: Any) -> bool:
        """Whether a message may be from and for others than the two processes that are connected.

        Nodes live in the processes of clients, and a master passes on what their agents say to one another.
        """
        passed_on = type(payload) in PASSED_ON
        return (not letter.source or peer.role is Role.CLIENT or (passed_on and "/" in letter.source)) and (
            not letter.destination or self.me.role is Role.CLIENT or (passed_on and "/" in letter.destination)
        )


def _decoded(link: Link, body: bytes, kind: type[_T]) -> _T | None:
    """Return what a frame holds; end the link if it cannot be read."""
    try:
        return msgspec.msgpack.decode(body, type=kind)
    except (msgspec.DecodeError, RecursionError) as error:
        link.refuse(Reason.UNREADABLE, str(error))
        return None


def _type_of(payload: Any) -> str:
    """Return the word for a message's type, as its sender's trace has it."""
    kind = getattr(payload, "type", None)
    return kind if isinstance(kind, str) else type(payload).__name__
