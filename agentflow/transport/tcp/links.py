"""A process's interface to the other processes of its cluster: messages, requests and announcements.

A received message is attributed to the name in the sender's certificate, and is delivered only if its
role permits it.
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
from agentflow.transport.tcp.frames import HEAD, Envelope, Kind, Roster, frame
from agentflow.transport.tcp.limits import Limits
from agentflow.transport.tcp.link import Link, Turns
from agentflow.transport.tcp.peer import Address, Peer, may_use_id
from agentflow.transport.tcp.permissions import RELAYED, allowed_types, permitted
from agentflow.transport.tcp.refusals import Reason, Refusals
from agentflow.transport.tcp.requests import Requests, Serve

_log = logging.getLogger("agentflow")

_T = TypeVar("_T")


class Links:
    """Connects a process to its peers, and exchanges messages and requests with them.

    All methods must be called on the same event loop.

    Parameters
    ----------
    credentials : Credentials
        This process's certificate.
    node_id : str
        The name in the certificate. A client appends a dot and a suffix for its process: `me.3f2a91`.
    receive : callable
        Called with each message, as a send record with a verified `source`. A node in a client's process is
        `me.3f2a91/notebook` to others and `notebook` to itself. `seq` and `cause` are -1, and `time` is 0.
    serve : callable, optional
        Handles requests: called with the peer and the body. Its exceptions are reported to the requester.
    address_of : callable, optional
        Returns a peer's address, or None if it is currently unknown. Called before each connection attempt.
    changed : callable, optional
        Called when a peer connects (True) or disconnects (False).
    hear_roster : callable, optional
        Called with a master's name and the roster that it sent.
    hear_standing : callable, optional
        Called with a peer and the standing that it sent.
    limits : Limits, optional
        The limits for peers.
    rng : Random, optional
        Adds jitter to reconnection delays.
    turns : Turns, optional
        The driver of the nodes that receive the messages.

    Raises
    ------
    InvalidConfig
        If the certificate does not match `node_id`.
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
        if not may_use_id(identity, node_id):
            expected = identity.name + (".PROCESS" if identity.role is Role.CLIENT else "")
            raise InvalidConfig(
                f"node_id={node_id!r} does not fit the certificate in {credentials.folder}, which is for {expected}",
                field="node_id",
            )
        limits = limits or Limits()
        self.me = Peer(node_id, identity.role)
        self._credentials = credentials
        self.refused = Refusals(node_id)
        """The refusals of peers and messages, by reason."""
        self._receive = receive
        self._hear_roster = hear_roster
        self._hear_standing = hear_standing
        self._frame_bytes = limits.frame_bytes_of(identity.role)
        self._codec = MessageCodec()
        self._accepted_types = {role: allowed_types(role, identity.role) for role in Role}
        self._envelopes = msgspec.msgpack.Decoder(Envelope)
        self._write = msgspec.msgpack.Encoder().encode
        self._requests = Requests(serve, at_once=limits.requests, frame_bytes=self._frame_bytes)
        self._connections = Connections(
            credentials,
            self.me,
            hear=self._on_frame,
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
        """Accept connections, and return the bound address. Port 0 picks a free port."""
        return await self._connections.listen(host, port)

    def keep(self, peer: NodeId) -> None:
        """Connect to a peer, and reconnect whenever the connection is lost."""
        self._connections.keep(peer)

    def leave(self, peer: NodeId) -> None:
        """Disconnect from a peer and stop reconnecting."""
        self._connections.leave(peer)

    @property
    def expires(self) -> float:
        """The Unix time at which this process's certificate expires."""
        return self._credentials.expires

    def peers(self) -> tuple[Peer, ...]:
        """Return the connected peers."""
        return tuple(link.peer for link in self._connected.values() if link.peer is not None)

    def versions(self) -> dict[NodeId, dict[str, str]]:
        """Return the Python and library versions of each connected worker. Thread-safe."""
        links = self._connected.copy().items()
        return {name: link.versions for name, link in links if link.peer and link.peer.role is Role.WORKER}

    async def close(self) -> None:
        """Close all connections, after waiting briefly for queued data to be sent."""
        await self._connections.close()
        await self._requests.close()

    # --- sending --------------------------------------------------------------------------------------

    def send(self, sent: Record, via: NodeId | None = None) -> bool:
        """Send a message; return False if it was definitely not sent, as without a connection or with a full queue.

        Parameters
        ----------
        sent : Record
            The message's send record. `source` is a node of this process, and `destination` a node of another.
        via : str, optional
            A master that should relay an agent's message to another client.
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
        envelope = Envelope(source, node, sent.message, sent.lamport, self._codec.encode(sent.payload))
        whole = frame(Kind.MESSAGE, self._write(envelope))
        if len(whole) - HEAD > self._frame_bytes:
            detail = f"{sent.type} to {process} has {len(whole)} bytes, and {self._frame_bytes} are allowed"
            self.refused.add(Reason.TOO_LONG, peer=self.me.id, detail=detail)
            return False
        return link.send(whole)

    def send_roster(self, peer: NodeId, roster: Roster) -> bool:
        """Send the list of masters to a peer; return False if it was definitely not sent."""
        link = self._connected.get(peer)
        return link is not None and link.send(frame(Kind.ROSTER, self._write(roster)))

    def send_standing(self, peer: NodeId, standing: Standing) -> bool:
        """Send this process's standing to a peer; return False if it was definitely not sent."""
        link = self._connected.get(peer)
        return link is not None and link.send(frame(Kind.STANDING, self._write(standing)))

    async def request(self, peer: NodeId, body: bytes, timeout_s: float) -> bytes:
        """Send a request to a connected peer and return its reply.

        Raises
        ------
        Refused
            If the request had no effect: there is no connection, a queue is full, or the peer refused it.
        RequestTimeout, Disconnected
            If it is unknown whether the request took effect.
        RemoteError
            If the peer's handler raised; `report` has the details.
        """
        if self.me.role is not Role.CLIENT:
            raise Refused(f"{self.me.id} is a {self.me.role}, and only clients make requests")
        link = self._connected.get(peer)
        if link is None:
            raise NoResponders(f"{peer} is not connected, so the request was not sent; retry once it is")
        return await self._requests.ask(link, body, timeout_s)

    # --- receiving ------------------------------------------------------------------------------------

    def _on_frame(self, link: Link, peer: Peer, kind: int, body: bytes) -> None:
        """Dispatch a frame from an identified peer."""
        if kind == Kind.MESSAGE:
            self._deliver(link, peer, body)
        elif kind == Kind.REQUEST and peer.role is not Role.CLIENT:
            link.refuse(Reason.NOT_PERMITTED, "a request")
        elif kind in (Kind.REQUEST, Kind.ANSWER, Kind.FAILED):
            self._requests.on_frame(link, kind, body)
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
            envelope = self._envelopes.decode(body)
            payload_type = self._codec.type_of(envelope.payload)
            # A message that the peer may not send is never decoded.
            payload = (
                self._codec.decode(envelope.payload)
                if payload_type in self._accepted_types[peer.role]
                else None
            )
        except (msgspec.DecodeError, Undecodable, RecursionError) as error:
            link.refuse(Reason.UNREADABLE, str(error))
            return
        has_names = envelope.source or envelope.destination
        if not permitted(peer, self.me.role, payload) or (
            has_names and not self._may_use_names(peer, envelope, payload)
        ):
            link.refuse(Reason.NOT_PERMITTED, payload_type.__name__)
            return
        kind = _type_of(payload)
        source, to = envelope.source, envelope.destination or self.me.id
        if not source:
            source = peer.id
        elif peer.role is Role.CLIENT:
            source = f"{peer.id}/{source}"
        sent = Record(
            -1, 0.0, source, "send", envelope.lamport, -1, envelope.message, source, to, kind, payload
        )
        try:
            self._receive(sent)
        except Exception:
            _log.exception("%s failed to handle a message from %s", self.me.id, source)

    def _may_use_names(self, peer: Peer, envelope: Envelope, payload: Any) -> bool:
        """Return whether a message may name a source or destination other than the two connected processes.

        Only clients contain named nodes, and masters relay the messages between their agents.
        """
        is_relayed = type(payload) in RELAYED
        return (
            not envelope.source or peer.role is Role.CLIENT or (is_relayed and "/" in envelope.source)
        ) and (
            not envelope.destination
            or self.me.role is Role.CLIENT
            or (is_relayed and "/" in envelope.destination)
        )


def _decoded(link: Link, body: bytes, kind: type[_T]) -> _T | None:
    """Decode a frame's body; close the link and return None if it is invalid."""
    try:
        return msgspec.msgpack.decode(body, type=kind)
    except (msgspec.DecodeError, RecursionError) as error:
        link.refuse(Reason.UNREADABLE, str(error))
        return None


def _type_of(payload: Any) -> str:
    """Return a message's type name, as it appears in the sender's trace."""
    kind = getattr(payload, "type", None)
    return kind if isinstance(kind, str) else type(payload).__name__
