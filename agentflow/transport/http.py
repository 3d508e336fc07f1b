"""A web server for what a cluster shows beside its work: figures, pages, hooks.

Law: it has a thread and an event loop of its own, so that neither a busy cell nor a slow browser holds up a node, and
`close` ends both with every connection.

Tornado comes with JupyterLab. It is imported here alone, and this module only by what serves.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import threading
import weakref
from socket import AF_INET, AF_INET6
from typing import Any, Final

from tornado.httpserver import HTTPServer
from tornado.iostream import IOStream
from tornado.web import Application

from agentflow.errors import InvalidConfig
from agentflow.transport.tcp.addresses import read_address, spell
from agentflow.transport.tcp.listener import Acceptor, ShortageLog
from agentflow.transport.tcp.peer import Address

__all__ = ["WebServer", "read_listen"]

LOOPBACK: Final = "127.0.0.1"

MAX_BODY_BYTES: Final = 1 << 20
"""How much a request may carry, unless something else is said."""


class WebServer:
    """Serves a Tornado application from the moment it is made until it is closed.

    Parameters
    ----------
    application : tornado.web.Application
        What answers. Its handlers run in `loop`.
    listen : str or int
        `PORT`, which other machines do not reach, or `HOST:PORT`; port 0 is any free one.
    field : str
        The `field` of errors. Their words name the place instead: it may come from an argument or from an option.
    max_body_bytes : int
        A request with more than that is refused before it is read.

    Raises
    ------
    InvalidConfig
        If it cannot listen there.

    Examples
    --------
    >>> from tornado.web import Application
    >>> from agentflow.transport.http import WebServer
    >>> server = WebServer(Application([]))
    >>> server.url
    'http://127.0.0.1:...'
    >>> server.close()
    """

    def __init__(
        self,
        application: Application,
        listen: str | int = 0,
        *,
        field: str = "listen",
        max_body_bytes: int = MAX_BODY_BYTES,
    ) -> None:
        host, port = read_listen(listen, field)
        try:
            # Tornado's own `bind_sockets` leaves its socket open where the port is taken.
            listening = socket.create_server((host, port), family=AF_INET6 if ":" in host else AF_INET)
        except OSError as error:
            fact = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or error
            raise InvalidConfig(
                f"cannot listen at {spell((host, port))}: {fact}; name a free port of this machine instead",
                field=field,
            ) from None
        self.address: Address = (host, listening.getsockname()[1])
        self.loop = asyncio.new_event_loop()
        self._server = _Server(application, max_body_size=max_body_bytes)
        self._thread = threading.Thread(
            target=self._serve, args=(listening,), name="agentflow-web", daemon=True
        )
        self._thread.start()

    @property
    def url(self) -> str:
        """Where a browser on this machine finds it."""
        host, port = self.address
        return f"http://{spell(({'0.0.0.0': LOOPBACK, '::': '::1'}.get(host, host), port))}"

    def close(self) -> None:
        """End every connection, the loop and its thread. A second time does nothing."""
        if self._thread.is_alive():
            self.loop.call_soon_threadsafe(self.loop.stop)
            self._thread.join()

    def _serve(self, listening: socket.socket) -> None:
        asyncio.set_event_loop(self.loop)
        self.loop.call_soon(self._server.accept_on, listening, f"the web server at {self.url}")
        try:
            self.loop.run_forever()
        finally:
            self.loop.run_until_complete(self._end())
            self.loop.run_until_complete(self.loop.shutdown_asyncgens())
            self.loop.run_until_complete(self.loop.shutdown_default_executor())
            self.loop.close()

    async def _end(self) -> None:
        self._server.stop()
        for stream in tuple(self._server.streams):
            stream.close()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)


class _Server(HTTPServer):
    """Remembers its connections: Tornado lets go of one that became a WebSocket."""

    def initialize(self, *args: Any, **options: Any) -> None:
        super().initialize(*args, **options)
        self.streams: weakref.WeakSet[IOStream] = weakref.WeakSet()
        self._acceptor: Acceptor | None = None

    def accept_on(self, listening: socket.socket, name: str) -> None:
        """Serve the connections of a socket, without flooding the log when descriptors run out."""
        if sys.platform == "win32":
            listening.setblocking(False)
            self.add_socket(listening)
        else:
            self._acceptor = Acceptor(listening, self._take, ShortageLog(name))

    def _take(self, accepted: socket.socket, address: Any) -> None:
        self.handle_stream(IOStream(accepted, max_buffer_size=self.max_buffer_size), address)

    def stop(self) -> None:
        super().stop()
        if self._acceptor is not None:
            self._acceptor.close()

    def handle_stream(self, stream: IOStream, address: tuple[Any, ...]) -> None:
        self.streams.add(stream)
        super().handle_stream(stream, address)


def read_listen(listen: str | int, field: str = "listen") -> Address:
    """Read where to listen; a port alone means this machine alone.

    Examples
    --------
    >>> from agentflow.transport.http import read_listen
    >>> read_listen(9464), read_listen("0.0.0.0:9464")
    (('127.0.0.1', 9464), ('0.0.0.0', 9464))
    """
    text = str(listen).strip()
    try:
        if text.isascii() and text.isdecimal():
            return read_address(f"{LOOPBACK}:{text}", free=True)
        if text.rpartition(":")[2].isdecimal():
            return read_address(text, free=True)
    except InvalidConfig:
        pass  # the words below know that a port alone will do
    raise InvalidConfig(
        f"{listen!r} is not a place to listen; write PORT for this machine alone, or HOST:PORT",
        field=field,
    )
