"""Accepts connections, also after the process has run out of file descriptors.

asyncio's own server logs a traceback and starts a timer for every pending connection that it cannot accept, a hundred at
a time, and Tornado's logs one in every turn of its loop. Here the socket is left alone for a moment, and one line is logged.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import socket
import sys
import time
from collections.abc import Callable
from typing import Any, Final

from agentflow.transport.tcp.peer import Address

__all__ = ["NO_FILES", "Acceptor", "Listener", "ShortageLog"]

_log = logging.getLogger("agentflow")

NO_FILES: Final = (errno.EMFILE, errno.ENFILE)
"""The errors of a process that cannot open another file."""

BACKLOG: Final = 100
RETRY_S: Final = 0.2
"""How long a socket is left alone after `accept` has failed."""

REMIND_S: Final = 60.0
"""The shortest time between two lines about connections that could not be made."""


class ShortageLog:
    """Logs that a process lacks the resources for a connection, at most once in `REMIND_S`."""

    def __init__(self, who: str) -> None:
        self._who = who
        self._logged_at = -math.inf

    def add(self, error: OSError) -> None:
        """Log the error, unless one was logged recently."""
        now = time.monotonic()
        if now - self._logged_at < REMIND_S:
            return
        self._logged_at = now
        advice = "; if this lasts, raise its limit (`ulimit -n`, or LimitNOFILE= in a systemd unit)"
        _log.error(
            "%s cannot make or accept connections: %s. It keeps trying%s",
            *(self._who, error.strerror, advice if error.errno in NO_FILES else ""),
        )


class Acceptor:
    """Accepts the connections of one listening socket on the running loop; not on Windows, whose loop cannot watch it.

    Parameters
    ----------
    listening : socket
        Is closed by `close`.
    take : callable
        Gets each accepted socket and the caller's address.
    shortages : ShortageLog
        Is told when a connection cannot be accepted.
    """

    def __init__(
        self, listening: socket.socket, take: Callable[[socket.socket, Any], None], shortages: ShortageLog
    ) -> None:
        self.socket = listening
        self._take = take
        self._shortages = shortages
        self._loop = asyncio.get_running_loop()
        listening.setblocking(False)
        self._watch()

    def close(self) -> None:
        """Stop accepting, and close the socket."""
        self._loop.remove_reader(self.socket)
        self.socket.close()

    def _watch(self) -> None:
        if self.socket.fileno() >= 0:
            self._loop.add_reader(self.socket, self._accept)

    def _accept(self) -> None:
        for _ in range(BACKLOG):
            try:
                accepted, address = self.socket.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as error:
                self._shortages.add(error)
                self._loop.remove_reader(self.socket)
                self._loop.call_later(RETRY_S, self._watch)
                return
            self._take(accepted, address)


class Listener:
    """The listening sockets of a process.

    Parameters
    ----------
    make : callable
        Returns the protocol for an accepted connection.
    shortages : ShortageLog
        Is told when a connection cannot be accepted.
    """

    def __init__(self, make: Callable[[], asyncio.BaseProtocol], shortages: ShortageLog) -> None:
        self._make = make
        self._shortages = shortages
        self._servers: list[asyncio.Server] = []
        self._acceptors: list[Acceptor] = []
        self._opening: set[asyncio.Task[None]] = set()

    async def listen(self, host: str, port: int) -> Address:
        """Accept connections at an address; return the address that was bound."""
        # Windows has no small limit of descriptors.
        is_asyncios = sys.platform == "win32"
        server = await asyncio.get_running_loop().create_server(
            self._make, host, port, start_serving=is_asyncios
        )
        name = server.sockets[0].getsockname()
        if is_asyncios:
            self._servers.append(server)
        else:
            bound = [each.dup() for each in server.sockets]
            server.close()
            for each in bound:
                each.listen(BACKLOG)
                self._acceptors.append(Acceptor(each, self._accepted, self._shortages))
        return name[0], name[1]

    def descriptors(self) -> list[int]:
        """Return the descriptors of the listening sockets."""
        served = [each.fileno() for server in self._servers for each in server.sockets]
        return [*served, *(each.socket.fileno() for each in self._acceptors)]

    async def close(self) -> None:
        """Stop listening; connections that were accepted already still get their protocol."""
        for server in self._servers:
            server.close()
        while self._acceptors:
            self._acceptors.pop().close()
        if self._opening:
            await asyncio.wait(self._opening)

    def _accepted(self, accepted: socket.socket, address: Any) -> None:
        task = asyncio.create_task(self._open(accepted))
        self._opening.add(task)
        task.add_done_callback(self._opening.discard)

    async def _open(self, accepted: socket.socket) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(self._make, accepted)
        except OSError as error:  # the caller has hung up already
            _log.debug("an accepted connection could not be used: %s", error)
            accepted.close()
