"""How much a peer may take of a process: time, memory and connections."""

from __future__ import annotations

import msgspec

from agentflow.transport.certificates import Role

__all__ = ["Limits"]


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits of `Links`.

    Parameters
    ----------
    frame_bytes : int
        The greatest length of a frame that a worker or a client sends.
    master_frame_bytes : int
        The same of a master, whose tables travel in one: as much as SQLite stores in one value.
    queue_bytes : int
        So much may wait for a peer that does not read; what comes then is not sent. A queue that is nearly empty takes any
        frame.
    hello_s : float
        Seconds in which a new connection must have said who it is.
    strangers : int
        So many connections may be there that have not; one more, and that which has been silent longest is ended.
    peers : int
        So many may be connected at once.
    requests : int
        So many requests of one peer are answered at once.
    age_s : float
        The greatest age of a connection. Before that a new one takes its place, for which both show their certificates anew.
    retry_s : tuple of float
        The first and the greatest pause between two tries to connect.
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
        """Return the greatest length of a frame that a process of this role sends."""
        return self.master_frame_bytes if sender is Role.MASTER else self.frame_bytes
