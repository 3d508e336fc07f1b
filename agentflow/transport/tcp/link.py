"""One connection: TLS, framing and a bounded send queue.

A link delivers no frame before the TLS handshake is complete, and its memory stays within its limits
whatever the peer does.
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

HELLO_BYTES: Final = 4096
"""The maximum size of a frame from a peer that has not been identified."""

BUFFER_BYTES: Final = 64 * 1024
"""The size of the read buffer. It is reused, because allocating it would cost more than handling a message."""

FLUSH_BYTES: Final = 4096
"""A queue of this size is written at once, so that the peer can start working."""

CHUNK_BYTES: Final = 256 * 1024
"""The most that is encrypted in one iteration of the event loop, so that other work is not starved."""

LOST_S: Final = 20
"""How long another machine may be silent at the TCP level before the connection is closed."""

LINGER_S: Final = 5.0
"""How long the peer may take to read the remaining data after a link is closed."""


class Turns(Protocol):
    """The driver that runs this process's nodes. See `RealtimeDriver`."""

    passes: int
    """The number of passes over the nodes that the driver has started."""

    def call_soon(self, fn: Callable[[], None]) -> None:
        """Schedule a function on the event loop."""
        ...

    def defer_turns(self) -> bool:
        """Postpone running the nodes until `resume_turns`; return whether that must be called."""
        ...

    def resume_turns(self) -> None:
        """Run the nodes that have pending work."""
        ...


class Owner(Protocol):
    """Receives the events of a link."""

    def on_open(self, link: Link) -> None:
        """Handle a completed TLS handshake. The peer may still reject our certificate."""
        ...

    def on_frame(self, link: Link, kind: int, body: bytes) -> None:
        """Handle a received frame."""
        ...

    def refused(self, link: Link, reason: Reason, detail: str = "") -> None:
        """Record a violation by the peer, for which the link is being closed."""
        ...

    def lost(self, link: Link) -> None:
        """Handle the end of the connection."""
        ...


class Link(asyncio.BufferedProtocol):
    """One end of a connection.

    Parameters
    ----------
    owner : Owner
        Receives the link's events.
    context : SSLContext
        The TLS settings of this end.
    limits : Limits
        The limits for the peer.
    turns : Turns or None
        The driver of the nodes that receive the messages, if there is one.
    dialled : str, optional
        The node that was dialled; None for an accepted connection.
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
        """The peer, once the hellos have been exchanged."""
        self.replaces: Link | None = None
        """The link to the same peer that existed when this one was dialled."""
        self.life = ""
        """The random id of the peer's process."""
        self.versions: dict[str, str] = {}
        """The peer's versions of Python and of libraries."""
        self.address = ""
        self.closing = False
        self.settled = asyncio.Event()
        """Set once the hellos have been exchanged, or the connection has ended."""
        self.ended = asyncio.Event()
        self.timer: asyncio.TimerHandle | None = None
        """The link's one pending timeout: for the hello, for its renewal, or for closing."""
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

    # --- identity -------------------------------------------------------------------------------------

    def identity(self) -> Identity | None:
        """Return the identity in the peer's certificate; None before the handshake, or if it names no node."""
        names = [value for kind, value in self._tunnel.certificate.get("subjectAltName", ()) if kind == "URI"]
        return Identity.parse(names[0]) if len(names) == 1 else None

    def expires(self) -> float:
        """Return the Unix time at which the other end's certificate expires."""
        return float(ssl.cert_time_to_seconds(self._tunnel.certificate["notAfter"]))

    def welcome(self, peer: Peer, life: str) -> None:
        """Mark the peer as identified, and raise the frame limit to that of its role."""
        self.peer, self.life = peer, life
        self._reader.limit = self._limits.frame_bytes_of(peer.role)
        self._buffer = memoryview(bytearray(BUFFER_BYTES))
        self.settled.set()

    def after(self, delay_s: float, fn: Callable[[Link], None]) -> None:
        """Replace the link's timer with one that calls `fn(link)` after a delay.

        It is cancelled when the link ends.
        """
        if self.timer is not None:
            self.timer.cancel()
        self.timer = self._loop.call_later(delay_s, fn, self)

    # --- sending --------------------------------------------------------------------------------------

    def send(self, frame: bytes) -> bool:
        """Send a frame; return False if the queue is full or the link is closing.

        The first frame of a driver pass is written at once, for latency. Later ones are batched.
        """
        size, before = len(frame), self._waiting_bytes
        if self.closing or (before > FLUSH_BYTES and before + size > self._limits.queue_bytes):
            return False
        self._waiting.append(frame)
        self._waiting_bytes = before + size
        if self._paused:
            return True
        turn = self._turns.passes if self._turns else -1
        is_first, self._sent_in = not before and turn != self._sent_in, turn
        if size < CHUNK_BYTES and (is_first or before <= FLUSH_BYTES < before + size):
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
        while waiting and size < CHUNK_BYTES:
            piece = waiting.popleft()
            if len(piece) > CHUNK_BYTES:
                whole = memoryview(piece)
                waiting.appendleft(whole[CHUNK_BYTES:])
                piece = whole[:CHUNK_BYTES]
            pieces.append(piece)
            size += len(piece)
        self._waiting_bytes -= size
        transport.write(self._tunnel.encrypt(pieces[0] if len(pieces) == 1 else b"".join(pieces)))
        if waiting and not self._paused and not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._flush)

    def pause_writing(self) -> None:
        """Queue frames instead of writing them, because the peer is not reading."""
        self._paused = True

    def resume_writing(self) -> None:
        """Write the queued frames."""
        self._paused = False
        self._flush()

    # --- receiving ------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the TLS handshake."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        if self.closing:
            transport.abort()
            return
        keep_alive(transport.get_extra_info("socket"))
        name: Any = transport.get_extra_info("peername")
        self.address = f"{name[0]}:{name[1]}" if name else ""
        if self.dialled is not None:
            self._tunnel.handshake()
            transport.write(self._tunnel.to_send())

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer to read into."""
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Process received bytes."""
        if self.closing:
            return
        data = self._buffer[:nbytes]  # taken now, because `welcome` replaces the buffer
        tunnel = self._tunnel
        try:
            if not tunnel.is_open:
                done = tunnel.handshake(data)
                self._write(tunnel.to_send())
                if not done:
                    return
                self._owner.on_open(self)
                data = data[:0]
            self._process_data(data)
        except ssl.SSLError as error:
            self.refuse(reason_of(error), getattr(error, "verify_message", "") or error.reason or "")
        except BadFrame as error:
            self.refuse(Reason.BAD_FRAME, str(error))
        else:
            if tunnel.ended:
                self._end()

    def _process_data(self, data: memoryview) -> None:
        """Decrypt data and deliver its frames. The nodes run once, after all of them."""
        on_frame, feed, turns = self._owner.on_frame, self._reader.feed, self._turns
        holds = turns is not None and turns.defer_turns()
        try:
            for plaintext in self._tunnel.decrypt(data):
                for kind, body in feed(plaintext):
                    on_frame(self, kind, body)
                    if self.closing:
                        return
        finally:
            if turns is not None and holds:
                turns.resume_turns()

    def connection_lost(self, exc: Exception | None) -> None:
        """Release the queue and notify the owner."""
        self._end()
        self._waiting.clear()
        self._waiting_bytes = 0
        self.settled.set()
        self.ended.set()
        if self.timer is not None:
            self.timer.cancel()
        self._owner.lost(self)

    def _end(self) -> None:
        """Close this side after the peer has closed its side."""
        if self._reader.inside:
            self.refuse(Reason.CUT_OFF)
        self.close()

    # --- closing --------------------------------------------------------------------------------------

    def refuse(self, reason: Reason, detail: str = "") -> None:
        """Close the link because of a violation by the peer, and send it the reason if possible."""
        if not self.closing:
            self._owner.refused(self, reason, detail)
            self.close(frame(Kind.GOODBYE, reason.value.encode()))

    def close(self, last: bytes = b"") -> None:
        """Send the queued frames and `last`, then close. If the peer does not read them, abort after `LINGER_S`."""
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
        self.after(LINGER_S, Link.abort)

    def fileno(self) -> int:
        """Return the descriptor of the socket, -1 if there is none."""
        return self._transport.get_extra_info("socket").fileno() if self._transport else -1

    def abort(self) -> None:
        """Close the link at once, and discard queued frames."""
        self.closing = True
        if self._transport is not None:
            self._transport.abort()

    def _write(self, data: bytes) -> None:
        if data and self._transport is not None:
            self._transport.write(data)


def keep_alive(sock: socket.socket) -> None:
    """Enable TCP keepalive, which detects a lost machine. A paused process is not affected: its kernel replies."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    # Where an option is missing, the system's default applies.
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
