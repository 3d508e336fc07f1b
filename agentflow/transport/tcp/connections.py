"""Who is connected: calling and being called, the hello, connections that cross, and those that grow old.

Law: a pair of processes has one connection, and neither counts the other as connected before the hello is answered. Under
TLS 1.3 the handshake alone tells the caller nothing: a server refuses a certificate after the caller's part has succeeded.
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

from agentflow._util.forks import in_children
from agentflow._util.versions import versions_here
from agentflow.errors import Closed
from agentflow.ids import NodeId
from agentflow.transport.certificates import Role
from agentflow.transport.tcp.addresses import next_address_delay
from agentflow.transport.tcp.credentials import Credentials
from agentflow.transport.tcp.dialling import Dialler
from agentflow.transport.tcp.frames import Kind, frame
from agentflow.transport.tcp.limits import Limits
from agentflow.transport.tcp.link import Link, Turns
from agentflow.transport.tcp.listener import NO_FILES, Listener, ShortageLog
from agentflow.transport.tcp.peer import Address, Peer, may_call_itself
from agentflow.transport.tcp.refusals import Reason, Refusals
from agentflow.transport.tcp.requests import Requests
from agentflow.transport.tcp.wire import PROTOCOL, Hello, Version

__all__ = ["Connections"]

_all: Final[weakref.WeakSet[Connections]] = weakref.WeakSet()

_log = logging.getLogger("agentflow")

DRAIN_S: Final = 1.0
"""A connection that another has replaced is looked at so often: it ends when no answer is on its way.

What was sent on it may arrive after what is sent on the new one.
"""

CLOSING_S: Final = 1.0
"""So long `close` waits for others to take what was sent."""

CROSSED: Final = b"crossed"
"""What a goodbye says to one of two connections that crossed: the other one stays."""


class Connections:
    """The links of a process; `Links` has the parameters' meaning.

    Parameters
    ----------
    hear : callable
        Gets the frames of those that are connected.
    requests : Requests
        Is told of links that ended, and knows whether an answer is on its way.
    refusals : Refusals
        Where it is counted who was refused.
    turns : Turns or None
        As of `Link`.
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
        self._dialler = Dialler(self._call, self.connected, limits.retry_s, rng)
        self._links: set[Link] = set()
        self._calls: dict[NodeId, Link] = {}
        """Links that called somebody and have said hello; no answer has come."""
        self._replaced: dict[NodeId, str] = {}
        """For each name the life that another one has taken the place of last."""
        self._second: dict[NodeId, str] = {}
        """For each name the life that began while an earlier one went on: it waits until that has gone."""
        self._strangers: dict[Link, None] = {}
        """Links that were called and have heard no hello, the oldest first."""
        self._shortages = ShortageLog(me.id)
        self._listener = Listener(self._be_called, self._shortages)
        self._closed = False
        _all.add(self)

    # --- calling and being called ---------------------------------------------------------------------

    async def listen(self, host: str, port: int) -> Address:
        """Let others connect; return the address."""
        self._check_open()
        return await self._listener.listen(host, port)

    def keep(self, peer: NodeId) -> None:
        """Connect to a peer now, and again whenever the connection is lost."""
        self._check_open()
        self._dialler.keep(peer)

    def leave(self, peer: NodeId) -> None:
        """Connect to a peer no more, and end the connection that there is."""
        self._dialler.leave(peer)
        if peer in self.connected:
            self.connected[peer].close()

    async def close(self) -> None:
        """End all links."""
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

    def _be_called(self) -> Link:
        """Make the link for a connection that somebody opened."""
        link = Link(self, self._credentials.context(server_side=True), self._limits, self._turns)
        self._links.add(link)
        self._strangers[link] = None
        if self._closed:
            link.close()
        link.after(self._limits.hello_s, lambda late: late.refuse(Reason.SILENT))
        if len(self._strangers) > self._limits.strangers:
            # A true peer says hello within milliseconds: who has been silent longest makes room.
            next(iter(self._strangers)).refuse(Reason.CROWD)
        return link

    async def _call(self, peer: NodeId) -> bool:
        """Try once to connect to a peer; return whether somebody was there."""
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
            _log.exception(
                "%s cannot connect to %s: its address %r cannot be one", self._me.id, peer, address
            )
        finally:
            if link.peer is None:
                link.abort()
                self.lost(link)
        return bool(link.address)

    # --- the hello ------------------------------------------------------------------------------------

    def opened(self, link: Link) -> None:
        """Say hello to whom this process called, if that is who it seems to be."""
        identity = link.identity()
        if identity is None or identity.cluster != self._credentials.cluster:
            link.refuse(Reason.NOT_A_NODE, identity.uri if identity else "")
        elif link.dialled is None:
            return
        elif not may_call_itself(identity, link.dialled):
            link.refuse(Reason.FALSE_NAME, f"{identity.name} answers where {link.dialled} should")
        elif self.connected.get(link.dialled) is not link.replaces:
            link.close()  # the peer called meanwhile
        else:
            self._calls[link.dialled] = link
            link.send(frame(Kind.HELLO, self._hello))

    def heard(self, link: Link, kind: int, body: bytes) -> None:
        """Take a frame."""
        peer = link.peer
        if peer is not None and kind != Kind.GOODBYE:
            self._hear(link, peer, kind, body)
        elif kind == Kind.GOODBYE and (peer is not None or link.dialled is not None):
            if body == CROSSED:
                link.close()
            else:
                link.refuse(Reason.TURNED_AWAY, body.decode(errors="replace"))
        elif kind == (Kind.HELLO if link.dialled is None else Kind.WELCOME):
            self._greet(link, body)
        else:
            link.refuse(Reason.BAD_FRAME, f"a frame of kind {kind} before the hello")

    def _greet(self, link: Link, body: bytes) -> None:
        """Check a hello, or the answer to one."""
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
        elif not may_call_itself(identity, hello.id) or hello.id == self._me.id:
            reason = Reason.FALSE_NAME
        elif len(self.connected) >= self._limits.peers and hello.id not in self.connected:
            reason = Reason.FULL
        else:
            link.versions = hello.versions
            self._meet(link, Peer(hello.id, identity.role), hello.life)
            return
        link.refuse(reason)

    def _meet(self, link: Link, peer: Peer, life: str) -> None:
        """Count a link as connected, unless it crossed one that stays."""
        old, call = self.connected.get(peer.id), self._calls.get(peer.id)
        if old is not None and old.life != life == self._second.get(peer.id):
            link.refuse(Reason.NAMESAKE)
            return
        if link.dialled is None:
            called = old is not None and old.life == life and old.dialled is not None
            if self._me.id < peer.id and (call is not None or called):
                # Of two that cross, that one stays which the first by name has called.
                if old is not None:
                    old.send(frame(Kind.PING))  # if the peer has lost it, its kernel says so
                link.close(frame(Kind.GOODBYE, CROSSED))
                return
            if call is not None:
                call.close()
            link.send(frame(Kind.WELCOME, self._hello))
        self._calls.pop(peer.id, None)
        self._strangers.pop(link, None)
        link.welcome(peer, life)
        self.connected[peer.id] = link
        self._grow_old(link)
        if old is not None and old.life == life:
            old.after(DRAIN_S, self._drain)
            return
        if old is not None:
            if self._replaced.get(peer.id) == life:
                # A life that ended does not come back, so two processes have this name: the first of them stays.
                self._second[peer.id] = old.life
                old.refuse(Reason.NAMESAKE)
            else:
                self._replaced[peer.id] = old.life
                old.close()
            self._tell(peer, here=False)
        self._tell(peer, here=True)

    # --- ending ---------------------------------------------------------------------------------------

    def _grow_old(self, link: Link) -> None:
        """See to it that a link is replaced in time, and ends with its certificate or at its greatest age."""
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
        """End a replaced link once no answer is on its way."""
        if self._requests.busy(old):
            old.after(DRAIN_S, self._drain)
        else:
            old.close()

    def refused(self, link: Link, reason: Reason, detail: str = "") -> None:
        """Count and log what the other end did."""
        self._strangers.pop(link, None)
        identity = link.identity()
        who = link.peer.id if link.peer else identity.name if identity else link.dialled or ""
        self._refusals.add(reason, peer=who, address=link.address, detail=detail)

    def lost(self, link: Link) -> None:
        """Forget a link that has ended."""
        self._links.discard(link)
        self._strangers.pop(link, None)
        if link.dialled is not None and self._calls.get(link.dialled) is link:
            del self._calls[link.dialled]
        self._requests.lost(link)
        peer = link.peer
        if peer is not None and self.connected.get(peer.id) is link:
            del self.connected[peer.id]
            self._tell(peer, here=False)

    def _tell(self, peer: Peer, *, here: bool) -> None:
        try:
            self._changed(peer, here)
        except Exception:
            _log.exception("%s could not take that %s %s", self._me.id, peer.id, "came" if here else "went")

    def descriptors(self) -> list[int]:
        """Return the descriptors of all sockets."""
        listening = self._listener.descriptors()
        return [fd for fd in (*listening, *(link.fileno() for link in self._links)) if fd >= 0]

    def _check_open(self) -> None:
        if self._closed:
            raise Closed(f"the connections of {self._me.id} were closed; make new ones")


def _let_go() -> None:
    """Give up the sockets in a forked child, which would hold the port and the connections when the parent is gone."""
    nowhere = os.open(os.devnull, os.O_RDWR)
    for connections in list(_all):
        for descriptor in connections.descriptors():
            # Replaced and not closed: the objects that the child inherited close the number again.
            os.dup2(nowhere, descriptor, inheritable=False)
    os.close(nowhere)


in_children(_let_go)
