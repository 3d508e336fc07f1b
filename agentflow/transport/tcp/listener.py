"""Accepts connections, and recovers when the process runs out of file descriptors.

In that situation asyncio's server logs a traceback and starts a timer for each pending connection, a hundred
at a time, and Tornado's logs one in every iteration of its loop. This module pauses accepting instead, and
logs one line.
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

_log = logging.getLogger("agentflow")

NO_FILES: Final = (errno.EMFILE, errno.ENFILE)
"""The error numbers for running out of file descriptors."""

BACKLOG: Final = 100
RETRY_S: Final = 0.2
"""How long to pause after `accept` has failed."""

REMIND_S: Final = 60.0
"""The minimum interval between log lines about failed connections."""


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
    """Accepts connections on one socket from the running loop. Not for Windows, whose loop lacks `add_reader`.

    Parameters
    ----------
    listening : socket
        The listening socket, which `close` closes.
    on_accept : callable
        Called with each accepted socket and its peer's address.
    shortages : ShortageLog
        Logs failures to accept.
    """

    def __init__(
        self,
        listening: socket.socket,
        on_accept: Callable[[socket.socket, Any], None],
        shortages: ShortageLog,
    ) -> None:
        self.socket = listening
        self._on_accept = on_accept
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
            self._on_accept(accepted, address)


class Listener:
    """The listening sockets of a process.

    Parameters
    ----------
    make : callable
        Returns the protocol for an accepted connection.
    shortages : ShortageLog
        Logs failures to accept.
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
        uses_asyncio_server = sys.platform == "win32"
        server = await asyncio.get_running_loop().create_server(
            self._make, host, port, start_serving=uses_asyncio_server
        )
        name = server.sockets[0].getsockname()
        if uses_asyncio_server:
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
        except OSError as error:  # the peer has already disconnected
            _log.debug("an accepted connection could not be used: %s", error)
            accepted.close()
