"""The HTTP server for metrics, dashboards and webhooks.

It runs on its own thread and event loop, so neither a busy notebook cell nor a slow browser delays a node.
Tornado is slow to import, so import this module only where a server is started.
"""

from __future__ import annotations

import asyncio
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
from agentflow.transport.tcp.addresses import format_address, read_address, socket_error_text
from agentflow.transport.tcp.listener import Acceptor, ShortageLog
from agentflow.transport.tcp.peer import Address

LOOPBACK: Final = "127.0.0.1"

MAX_BODY_BYTES: Final = 1 << 20
"""The default limit on the size of a request."""


class WebServer:
    """Serves a Tornado application from its creation until `close`.

    Parameters
    ----------
    application : tornado.web.Application
        The application. Its handlers run on `loop`.
    listen : str or int
        `PORT` for loopback only, or `HOST:PORT`. Port 0 picks a free port.
    field : str
        The `field` attribute of errors. Their messages name the address, since it may come from an
        argument or an option.
    max_body_bytes : int
        Larger requests are rejected before they are read.

    Raises
    ------
    InvalidConfig
        If the address cannot be bound.

    Examples
    --------
    >>> from tornado.web import Application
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
            # Tornado's `bind_sockets` leaks its socket if the port is in use.
            listening = socket.create_server((host, port), family=AF_INET6 if ":" in host else AF_INET)
        except OSError as error:
            raise InvalidConfig(
                f"cannot listen at {format_address((host, port))}: {socket_error_text(error)}; name a free port of this machine instead",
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
        """The server's URL for a browser on this machine."""
        host, port = self.address
        return f"http://{format_address(({'0.0.0.0': LOOPBACK, '::': '::1'}.get(host, host), port))}"

    def close(self) -> None:
        """Close all connections, and stop the loop and its thread. Idempotent."""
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
    """Tracks all its connections, because Tornado forgets those that were upgraded to WebSockets."""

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
            self._acceptor = Acceptor(listening, self._on_accept, ShortageLog(name))

    def _on_accept(self, accepted: socket.socket, address: Any) -> None:
        self.handle_stream(IOStream(accepted, max_buffer_size=self.max_buffer_size), address)

    def stop(self) -> None:
        super().stop()
        if self._acceptor is not None:
            self._acceptor.close()

    def handle_stream(self, stream: IOStream, address: tuple[Any, ...]) -> None:
        self.streams.add(stream)
        super().handle_stream(stream, address)


def read_listen(listen: str | int, field: str = "listen") -> Address:
    """Parse `PORT` or `HOST:PORT`. A port alone means loopback.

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
        pass  # the message below also mentions the form `PORT`
    raise InvalidConfig(
        f"{listen!r} is not a place to listen; write PORT for this machine alone, or HOST:PORT",
        field=field,
    )
