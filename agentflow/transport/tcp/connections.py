"""Establishes connections: dialling and accepting, the hello, simultaneous opens, and periodic renewal.

Invariant: two processes have one current connection, and it counts only once the hello has been answered. The
TLS 1.3 handshake is not enough, because a server rejects a certificate after the client's side of the
handshake has succeeded.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import secrets
import time
import weakref
from collections.abc import Callable
from typing import Final

import msgspec

from agentflow._util.system.forks import in_children
from agentflow.errors import Closed
from agentflow.ids import NodeId
from agentflow.serialization.versions import versions_here
from agentflow.transport.certificates import Role
from agentflow.transport.tcp.addresses import next_address_delay
from agentflow.transport.tcp.credentials import Credentials
from agentflow.transport.tcp.dialling import Dialler
from agentflow.transport.tcp.frames import PROTOCOL, Hello, Kind, Version, frame
from agentflow.transport.tcp.limits import Limits
from agentflow.transport.tcp.link import Link, Turns
from agentflow.transport.tcp.listener import NO_FILES, Listener, ShortageLog
from agentflow.transport.tcp.peer import Address, Peer, may_use_id
from agentflow.transport.tcp.refusals import Reason, Refusals
from agentflow.transport.tcp.requests import Requests

_all: Final[weakref.WeakSet[Connections]] = weakref.WeakSet()

_log = logging.getLogger("agentflow")

DRAIN_S: Final = 1.0
"""How often a replaced connection is checked. It is closed once no request is outstanding on it.

Frames that were sent on it may arrive after frames sent on its replacement.
"""

CLOSING_S: Final = 1.0
"""How long `close` waits for peers to read the remaining data."""

CROSSED: Final = b"crossed"
"""The body of the goodbye that closes the redundant one of two simultaneously opened connections."""


class Connections:
    """The links of a process. See `Links` for the remaining parameters.

    Parameters
    ----------
    hear : callable
        Called with each frame from an identified peer.
    requests : Requests
        Notified of closed links, and asked whether a link has outstanding requests.
    refusals : Refusals
        Records refused peers.
    turns : Turns or None
        See `Link`.
    """

    def __init__(
        self,
        credentials: Credentials,
        me: Peer,
        *,
        hear: Callable[[Link, Peer, int, bytes], None],
        requests: Requests,
        address_of: Callable[[NodeId], Address | None],
        changed: Callable[[Peer, bool], None],
        limits: Limits,
        rng: random.Random,
        refusals: Refusals,
        turns: Turns | None,
    ) -> None:
        self.connected: dict[NodeId, Link] = {}
        self._credentials = credentials
        self._me = me
        self._hear = hear
        self._requests = requests
        self._address_of = address_of
        self._changed = changed
        self._limits = limits
        self._rng = rng
        self._refusals = refusals
        self._turns = turns
        versions = {} if me.role is Role.MASTER else versions_here()  # masters never unpickle
        hello = Hello(PROTOCOL, credentials.cluster, me.id, secrets.token_hex(8), versions=versions)
        self._hello = msgspec.msgpack.encode(hello)
        self._dialler = Dialler(self._dial, self.connected, limits.retry_s, rng)
        self._links: set[Link] = set()
        self._awaiting_welcome: dict[NodeId, Link] = {}
        """Outgoing links that have sent their hello and have no reply yet."""
        self._replaced: dict[NodeId, str] = {}
        """For each peer id, the `life` of the process that was replaced last."""
        self._duplicates: dict[NodeId, str] = {}
        """For each peer id, the `life` of a second process with that id, which is refused until the first is gone."""
        self._unidentified: dict[Link, None] = {}
        """Accepted links that have not sent a hello, oldest first."""
        self._shortages = ShortageLog(me.id)
        self._listener = Listener(self._accept, self._shortages)
        self._closed = False
        _all.add(self)

    # --- dialling and accepting -----------------------------------------------------------------------

    async def listen(self, host: str, port: int) -> Address:
        """Accept connections, and return the bound address."""
        self._check_open()
        return await self._listener.listen(host, port)

    def keep(self, peer: NodeId) -> None:
        """Connect to a peer, and reconnect whenever the connection is lost."""
        self._check_open()
        self._dialler.keep(peer)

    def leave(self, peer: NodeId) -> None:
        """Disconnect from a peer and stop reconnecting."""
        self._dialler.leave(peer)
        if peer in self.connected:
            self.connected[peer].close()

    async def close(self) -> None:
        """Close all links."""
        self._closed = True
        await self._listener.close()
        await self._dialler.close()
        ended = [asyncio.ensure_future(link.ended.wait()) for link in self._links]
        for link in tuple(self._links):
            link.close()
        if ended:
            await asyncio.wait(ended, timeout=CLOSING_S)
            for link in tuple(self._links):
                link.abort()
            await asyncio.wait(ended)

    def _accept(self) -> Link:
        """Create the link for an incoming connection."""
        link = Link(self, self._credentials.context(server_side=True), self._limits, self._turns)
        self._links.add(link)
        self._unidentified[link] = None
        if self._closed:
            link.close()
        link.after(self._limits.hello_s, lambda late: late.refuse(Reason.SILENT))
        if len(self._unidentified) > self._limits.strangers:
            # A real peer sends its hello within milliseconds, so drop the connection that has been silent
            # longest.
            next(iter(self._unidentified)).refuse(Reason.CROWD)
        return link

    async def _dial(self, peer: NodeId) -> bool:
        """Make one attempt to connect to a peer; return whether anything was listening."""
        address = self._address_of(peer)
        if address is None:
            return False
        context = self._credentials.context(server_side=False)
        link = Link(self, context, self._limits, self._turns, dialled=peer)
        link.replaces = self.connected.get(peer)
        self._links.add(link)
        try:
            async with asyncio.timeout(self._limits.hello_s):
                await asyncio.get_running_loop().create_connection(
                    lambda: link, *address, happy_eyeballs_delay=next_address_delay(address[0])
                )
                await link.settled.wait()
        except (OSError, TimeoutError) as error:
            if error.errno in NO_FILES:
                self._shortages.add(error)
            _log.debug("%s could not connect to %s at %s: %s", self._me.id, peer, address, error)
        except (TypeError, ValueError, OverflowError):
            _log.exception("%s cannot connect to %s: its address %r is invalid", self._me.id, peer, address)
        finally:
            if link.peer is None:
                link.abort()
                self.lost(link)
        return bool(link.address)

    # --- the hello ------------------------------------------------------------------------------------

    def on_open(self, link: Link) -> None:
        """Check the peer's certificate. On an outgoing link, then send the hello."""
        identity = link.identity()
        if identity is None or identity.cluster != self._credentials.cluster:
            link.refuse(Reason.NOT_A_NODE, identity.uri if identity else "")
        elif link.dialled is None:
            return
        elif not may_use_id(identity, link.dialled):
            link.refuse(Reason.FALSE_NAME, f"{identity.name} answers where {link.dialled} should")
        elif self.connected.get(link.dialled) is not link.replaces:
            link.close()  # the peer has connected to us meanwhile
        else:
            self._awaiting_welcome[link.dialled] = link
            link.send(frame(Kind.HELLO, self._hello))

    def on_frame(self, link: Link, kind: int, body: bytes) -> None:
        """Handle a hello or a goodbye, and pass on other frames."""
        peer = link.peer
        if peer is not None and kind != Kind.GOODBYE:
            self._hear(link, peer, kind, body)
        elif kind == Kind.GOODBYE and (peer is not None or link.dialled is not None):
            if body == CROSSED:
                link.close()
            else:
                link.refuse(Reason.TURNED_AWAY, body.decode(errors="replace"))
        elif kind == (Kind.HELLO if link.dialled is None else Kind.WELCOME):
            self._on_hello(link, body)
        else:
            link.refuse(Reason.BAD_FRAME, f"a frame of kind {kind} before the hello")

    def _on_hello(self, link: Link, body: bytes) -> None:
        """Validate a hello, or the reply to ours."""
        try:
            version = msgspec.msgpack.decode(body, type=Version).protocol
            if version != PROTOCOL:
                link.refuse(Reason.OTHER_VERSION, f"it speaks version {version}, and this node {PROTOCOL}")
                return
            hello = msgspec.msgpack.decode(body, type=Hello)
        except (msgspec.DecodeError, RecursionError) as error:
            link.refuse(Reason.UNREADABLE, str(error))
            return
        identity = link.identity()
        assert identity is not None
        if hello.cluster != self._credentials.cluster:
            reason = Reason.OTHER_CLUSTER
        elif not may_use_id(identity, hello.id) or hello.id == self._me.id:
            reason = Reason.FALSE_NAME
        elif len(self.connected) >= self._limits.peers and hello.id not in self.connected:
            reason = Reason.FULL
        else:
            link.versions = hello.versions
            self._establish(link, Peer(hello.id, identity.role), hello.life)
            return
        link.refuse(reason)

    def _establish(self, link: Link, peer: Peer, life: str) -> None:
        """Make a link the peer's current connection, unless a simultaneously opened one takes precedence."""
        old, outgoing = self.connected.get(peer.id), self._awaiting_welcome.get(peer.id)
        if old is not None and old.life != life == self._duplicates.get(peer.id):
            link.refuse(Reason.NAMESAKE)
            return
        if link.dialled is None:
            is_outgoing = old is not None and old.life == life and old.dialled is not None
            if self._me.id < peer.id and (outgoing is not None or is_outgoing):
                # After a simultaneous open, keep the connection that the peer with the lower id dialled.
                if old is not None:
                    old.send(frame(Kind.PING))  # if the peer has lost it, this provokes a reset
                link.close(frame(Kind.GOODBYE, CROSSED))
                return
            if outgoing is not None:
                outgoing.close()
            link.send(frame(Kind.WELCOME, self._hello))
        self._awaiting_welcome.pop(peer.id, None)
        self._unidentified.pop(link, None)
        link.welcome(peer, life)
        self.connected[peer.id] = link
        self._schedule_renewal(link)
        if old is not None and old.life == life:
            old.after(DRAIN_S, self._drain)
            return
        if old is not None:
            if self._replaced.get(peer.id) == life:
                # A replaced process has reconnected, so two live processes use this id. Keep the earlier one.
                self._duplicates[peer.id] = old.life
                old.refuse(Reason.NAMESAKE)
            else:
                self._replaced[peer.id] = old.life
                old.close()
            self._notify(peer, here=False)
        self._notify(peer, here=True)

    # --- renewal and closing --------------------------------------------------------------------------

    def _schedule_renewal(self, link: Link) -> None:
        """Schedule a link's replacement, and close it at its maximum age or when the peer's certificate expires."""
        age_s = min(self._limits.age_s, max(0.0, link.expires() - time.time()))
        if link.dialled is None:
            link.after(age_s, Link.close)
            return
        renewed_s = age_s * self._rng.uniform(0.6, 0.9)

        def renew(old: Link) -> None:
            old.after(age_s - renewed_s, Link.close)
            if old.dialled is not None:
                self._dialler.renew(old.dialled)

        link.after(renewed_s, renew)

    def _drain(self, old: Link) -> None:
        """Close a replaced link once no request is outstanding on it."""
        if self._requests.busy(old):
            old.after(DRAIN_S, self._drain)
        else:
            old.close()

    def refused(self, link: Link, reason: Reason, detail: str = "") -> None:
        """Count and log a refusal."""
        self._unidentified.pop(link, None)
        identity = link.identity()
        who = link.peer.id if link.peer else identity.name if identity else link.dialled or ""
        self._refusals.add(reason, peer=who, address=link.address, detail=detail)

    def lost(self, link: Link) -> None:
        """Forget a closed link."""
        self._links.discard(link)
        self._unidentified.pop(link, None)
        if link.dialled is not None and self._awaiting_welcome.get(link.dialled) is link:
            del self._awaiting_welcome[link.dialled]
        self._requests.lost(link)
        peer = link.peer
        if peer is not None and self.connected.get(peer.id) is link:
            del self.connected[peer.id]
            self._notify(peer, here=False)

    def _notify(self, peer: Peer, *, here: bool) -> None:
        try:
            self._changed(peer, here)
        except Exception:
            _log.exception(
                "%s failed to handle the %s of %s", self._me.id, "arrival" if here else "loss", peer.id
            )

    def descriptors(self) -> list[int]:
        """Return the descriptors of all sockets."""
        listening = self._listener.descriptors()
        return [fd for fd in (*listening, *(link.fileno() for link in self._links)) if fd >= 0]

    def _check_open(self) -> None:
        if self._closed:
            raise Closed(f"the connections of {self._me.id} were closed; make new ones")


def _close_in_child() -> None:
    """Drop the sockets in a forked child, which would otherwise keep them open after its parent exits."""
    nowhere = os.open(os.devnull, os.O_RDWR)
    for connections in list(_all):
        for descriptor in connections.descriptors():
            # Replaced rather than closed, because the inherited socket objects will close these numbers.
            os.dup2(nowhere, descriptor, inheritable=False)
    os.close(nowhere)


in_children(_close_in_child)
