"""One connection: TLS, frames, and a bounded queue of what is to be sent.

Law: a link hands on no frame before TLS is open, and takes no more memory than its limits say, whatever the other end
does or leaves undone.
"""

from __future__ import annotations

import asyncio
import errno
import socket
import ssl
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from agentflow.ids import NodeId
from agentflow.transport.certificates import Identity
from agentflow.transport.tcp.frames import BadFrame, FrameReader, Kind, frame
from agentflow.transport.tcp.limits import Limits
from agentflow.transport.tcp.peer import Peer
from agentflow.transport.tcp.refusals import Reason
from agentflow.transport.tcp.tunnel import Tunnel, reason_of

__all__ = ["Link", "Owner", "Turns"]

HELLO_BYTES: Final = 4096
"""The greatest frame of a peer that is not known yet."""

BUFFER_BYTES: Final = 64 * 1024
"""So much is read from the kernel at once. The buffer is kept: to take a new one for each message costs more than the rest of it."""

AT_ONCE: Final = 4096
"""So much does not wait for more, so that the other end has something to do meanwhile."""

PIECE: Final = 256 * 1024
"""So many bytes are sealed in one turn of the loop, so that others get their turn too."""

LOST_S: Final = 20
"""So many seconds another machine may be silent, on the level of TCP, until it counts as lost."""

FAREWELL_S: Final = 5.0
"""So long the other end may take to read what was sent before a link was closed."""


class Turns(Protocol):
    """Who hands messages to the nodes of this process, and takes from them what they say; see `RealtimeDriver`."""

    passes: int
    """How often it has begun to take turns."""

    def call_soon(self, fn: Callable[[], None]) -> None:
        """Call a function on the loop before long."""
        ...

    def defer_turns(self) -> bool:
        """Take no turn until `resume_turns`; return whether that must be called."""
        ...

    def resume_turns(self) -> None:
        """Take the turn that is due now."""
        ...


class Owner(Protocol):
    """Who is told what happens on a link."""

    def opened(self, link: Link) -> None:
        """Both certificates were accepted, as far as this end knows."""
        ...

    def heard(self, link: Link, kind: int, body: bytes) -> None:
        """A frame came."""
        ...

    def refused(self, link: Link, reason: Reason, detail: str = "") -> None:
        """The other end did what it may not; the link is ending."""
        ...

    def lost(self, link: Link) -> None:
        """The connection has ended."""
        ...


class Link(asyncio.BufferedProtocol):
    """One end of a connection.

    Parameters
    ----------
    owner : Owner
        Is told what happens.
    context : SSLContext
        Certificates and rules of this end.
    limits : Limits
        What the other end may take.
    turns : Turns or None
        Whom what is heard is for; None if it is nobody who takes turns.
    dialled : str, optional
        The node that was called; None if this end was called.
    """

    def __init__(
        self,
        owner: Owner,
        context: ssl.SSLContext,
        limits: Limits,
        turns: Turns | None,
        dialled: NodeId | None = None,
    ) -> None:
        self.dialled = dialled
        self.peer: Peer | None = None
        """Who is at the other end, once the hello is answered."""
        self.replaces: Link | None = None
        """The link to the same peer that was there when this one was begun."""
        self.life = ""
        """What the other process calls this life of its."""
        self.versions: dict[str, str] = {}
        """Those of Python and of libraries in the other process."""
        self.address = ""
        self.closing = False
        self.settled = asyncio.Event()
        """Set once the hello is answered, or never will be."""
        self.ended = asyncio.Event()
        self.timer: asyncio.TimerHandle | None = None
        """What is to happen to this link next: the end of the time for a hello, or of its own."""
        self._owner = owner
        self._limits = limits
        self._tunnel = Tunnel(context, server_side=dialled is None)
        self._reader = FrameReader(HELLO_BYTES)
        self._buffer = memoryview(bytearray(HELLO_BYTES))
        self._loop = asyncio.get_running_loop()
        self._turns = turns
        self._soon: Callable[[Callable[[], None]], object] = (
            turns.call_soon if turns else self._loop.call_soon
        )
        self._transport: asyncio.Transport | None = None
        self._waiting: deque[bytes | memoryview] = deque()
        self._waiting_bytes = 0
        self._sent_in = -1
        self._scheduled = False
        self._paused = False

    # --- who is there ---------------------------------------------------------------------------------

    def identity(self) -> Identity | None:
        """Return who the other end is by its certificate; None before TLS is open, and if it names no node."""
        names = [value for kind, value in self._tunnel.certificate.get("subjectAltName", ()) if kind == "URI"]
        return Identity.parse(names[0]) if len(names) == 1 else None

    def expires(self) -> float:
        """Return the Unix time at which the other end's certificate expires."""
        return float(ssl.cert_time_to_seconds(self._tunnel.certificate["notAfter"]))

    def welcome(self, peer: Peer, life: str) -> None:
        """Let the other end say more than hello."""
        self.peer, self.life = peer, life
        self._reader.limit = self._limits.frame_bytes_of(peer.role)
        self._buffer = memoryview(bytearray(BUFFER_BYTES))
        self.settled.set()

    def after(self, delay_s: float, fn: Callable[[Link], None]) -> None:
        """Call `fn` with this link in so many seconds, instead of what was to happen before, unless it has ended."""
        if self.timer is not None:
            self.timer.cancel()
        self.timer = self._loop.call_later(delay_s, fn, self)

    # --- sending --------------------------------------------------------------------------------------

    def send(self, frame: bytes) -> bool:
        """Send a frame; False if the queue is full or the link is ending.

        The first of a turn leaves at once, because somebody may wait for it, and the others together.
        """
        size, before = len(frame), self._waiting_bytes
        if self.closing or (before > AT_ONCE and before + size > self._limits.queue_bytes):
            return False
        self._waiting.append(frame)
        self._waiting_bytes = before + size
        if self._paused:
            return True
        turn = self._turns.passes if self._turns else -1
        is_first, self._sent_in = not before and turn != self._sent_in, turn
        if size < PIECE and (is_first or before <= AT_ONCE < before + size):
            self._write_out()
        if self._waiting and not self._scheduled:
            self._scheduled = True
            self._soon(self._flush)
        return True

    def _flush(self) -> None:
        self._scheduled = False
        self._write_out()

    def _write_out(self) -> None:
        transport, waiting = self._transport, self._waiting
        if transport is None or not waiting or transport.is_closing():
            return
        pieces: list[bytes | memoryview] = []
        size = 0
        while waiting and size < PIECE:
            piece = waiting.popleft()
            if len(piece) > PIECE:
                whole = memoryview(piece)
                waiting.appendleft(whole[PIECE:])
                piece = whole[:PIECE]
            pieces.append(piece)
            size += len(piece)
        self._waiting_bytes -= size
        transport.write(self._tunnel.seal(pieces[0] if len(pieces) == 1 else b"".join(pieces)))
        if waiting and not self._paused and not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._flush)

    def pause_writing(self) -> None:
        """Keep what comes in the queue: the other end does not read."""
        self._paused = True

    def resume_writing(self) -> None:
        """Go on sending."""
        self._paused = False
        self._flush()

    # --- hearing --------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin the handshake."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        if self.closing:
            transport.abort()
            return
        keep_alive(transport.get_extra_info("socket"))
        name: Any = transport.get_extra_info("peername")
        self.address = f"{name[0]}:{name[1]}" if name else ""
        if self.dialled is not None:
            self._tunnel.shake_hands()
            transport.write(self._tunnel.to_send())

    def get_buffer(self, sizehint: int) -> memoryview:
        """Tell where bytes from the wire are to be put."""
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Take bytes from the wire."""
        if self.closing:
            return
        data = self._buffer[:nbytes]  # `welcome` puts another buffer in the place of this one
        tunnel = self._tunnel
        try:
            if not tunnel.is_open:
                done = tunnel.shake_hands(data)
                self._write(tunnel.to_send())
                if not done:
                    return
                self._owner.opened(self)
                data = data[:0]
            self._hear(data)
        except ssl.SSLError as error:
            self.refuse(reason_of(error), getattr(error, "verify_message", "") or error.reason or "")
        except BadFrame as error:
            self.refuse(Reason.BAD_FRAME, str(error))
        else:
            if tunnel.ended:
                self._end()

    def _hear(self, data: memoryview) -> None:
        """Hand on what these bytes say, all of it in one turn."""
        heard, feed, turns = self._owner.heard, self._reader.feed, self._turns
        holds = turns is not None and turns.defer_turns()
        try:
            for said in self._tunnel.unseal(data):
                for kind, body in feed(said):
                    heard(self, kind, body)
                    if self.closing:
                        return
        finally:
            if turns is not None and holds:
                turns.resume_turns()

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell the owner."""
        self._end()
        self._waiting.clear()
        self._waiting_bytes = 0
        self.settled.set()
        self.ended.set()
        if self.timer is not None:
            self.timer.cancel()
        self._owner.lost(self)

    def _end(self) -> None:
        """End this side too: nothing more comes."""
        if self._reader.inside:
            self.refuse(Reason.CUT_OFF)
        self.close()

    # --- ending ---------------------------------------------------------------------------------------

    def refuse(self, reason: Reason, detail: str = "") -> None:
        """End the link because of what the other end did, and tell it if it can be told."""
        if not self.closing:
            self._owner.refused(self, reason, detail)
            self.close(frame(Kind.GOODBYE, reason.value.encode()))

    def close(self, last: bytes = b"") -> None:
        """Send what is queued, then this last frame, and end; a moment later even if the other end does not read."""
        if self.closing:
            return
        self.closing = True
        transport, tunnel = self._transport, self._tunnel
        if transport is None:
            return  # `connection_made` will end it
        if tunnel.is_open:
            transport.write(tunnel.end(b"".join((*self._waiting, last))))
            self._waiting.clear()
        else:
            transport.write(tunnel.to_send())
        transport.close()
        self.after(FAREWELL_S, Link.abort)

    def fileno(self) -> int:
        """Return the descriptor of the socket, -1 if there is none."""
        return self._transport.get_extra_info("socket").fileno() if self._transport else -1

    def abort(self) -> None:
        """End the link at once."""
        self.closing = True
        if self._transport is not None:
            self._transport.abort()

    def _write(self, data: bytes) -> None:
        if data and self._transport is not None:
            self._transport.write(data)


def keep_alive(sock: socket.socket) -> None:
    """Have the kernel end a connection whose other machine is gone; that of a stopped process answers."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    # Not every system has all of these; without them it takes as long as its settings say.
    for option, value in (
        ("TCP_KEEPIDLE", LOST_S // 2),
        ("TCP_KEEPALIVE", LOST_S // 2),  # the same on macOS
        ("TCP_KEEPINTVL", LOST_S // 8),
        ("TCP_KEEPCNT", 4),
        ("TCP_USER_TIMEOUT", LOST_S * 1000),
    ):
        if hasattr(socket, option):
            try:
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
            except OSError as error:  # Python may know an option that the system does not
                if error.errno != errno.ENOPROTOOPT:
                    raise
