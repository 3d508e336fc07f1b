"""Limits on the time, memory and connections that peers can consume."""

from __future__ import annotations

import msgspec

from agentflow.transport.certificates import Role


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits of `Links`.

    Parameters
    ----------
    frame_bytes : int
        The maximum size of a frame from a worker or a client.
    master_frame_bytes : int
        The maximum size of a frame from a master. A snapshot is one frame, so this equals SQLite's limit
        on a value.
    queue_bytes : int
        The size of the send queue to a peer. Further frames are dropped, but a nearly empty queue accepts
        any frame.
    hello_s : float
        The timeout for a new connection's hello.
    strangers : int
        The maximum number of connections that have not sent a hello. Beyond it, the oldest is closed.
    peers : int
        The maximum number of connected peers.
    requests : int
        The maximum number of concurrent requests from one peer.
    age_s : float
        The maximum age of a connection. It is replaced before that, so both certificates are checked again.
    retry_s : tuple of float
        The initial and the maximum delay between connection attempts.
    """

    frame_bytes: int = 64 * 2**20
    master_frame_bytes: int = 10**9
    queue_bytes: int = 16 * 2**20
    hello_s: float = 5.0
    strangers: int = 200
    peers: int = 2000
    requests: int = 100
    age_s: float = 3600.0
    retry_s: tuple[float, float] = (0.05, 2.0)

    def frame_bytes_of(self, sender: Role) -> int:
        """Return the maximum size of a frame from a process with this role."""
        return self.master_frame_bytes if sender is Role.MASTER else self.frame_bytes
