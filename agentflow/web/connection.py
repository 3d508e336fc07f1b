"""The WebSocket connection to one browser.

The feed never blocks on a browser: it queues frames in an outbox, and they are sent as fast as the
browser reads them.

A frame from the server is a line of JSON, a line feed, and a binary payload. The browser sends JSON:
`{"open": address}`, `{"close": address}`, or `{"to": address, "content": ...}` for a message from a view.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections import OrderedDict
from collections.abc import Hashable
from typing import Any, Final

import msgspec
from tornado.websocket import WebSocketClosedError, WebSocketHandler

from agentflow.errors import AgentflowError
from agentflow.web.access import Access
from agentflow.web.files import GuardedHandler
from agentflow.web.shared_view import SharedView, ViewRegistry

MAX_VIEWS: Final = 16
"""How many views a browser may have open at once."""

TOO_SLOW: Final = 1013
"""The WebSocket close code for "try again later"."""


class BrowserMessage(msgspec.Struct):
    """A message from the browser."""

    open: str = ""
    close: str = ""
    to: str = ""
    content: Any = None


def frame(head: dict[str, Any], payload: bytes = b"") -> bytes:
    r"""Encode a frame.

    Examples
    --------
    >>> frame({"view": "cluster"}, b"{}")
    b'{"view":"cluster"}\n{}'
    """
    return msgspec.json.encode(head) + b"\n" + payload


class Connection(WebSocketHandler, GuardedHandler):
    """Handles the WebSocket of one browser."""

    def initialize(self, access: Access, views: ViewRegistry, connections: set[Connection]) -> None:  # type: ignore[override]
        """Store the page's views, and the set in which this connection registers itself while open."""
        super().initialize(access)
        self._registry = views
        self._connections = connections
        self._views: dict[str, SharedView] = {}
        self._outbox = Outbox()
        self._has_frames = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._is_ending = False

    def check_origin(self, origin: str) -> bool:
        """Whether the request comes from this server's own page. `prepare` has already checked this."""
        return self._access.is_same_origin(origin, self.request.headers.get("Host", ""))

    # --- sending ------------------------------------------------------------------------------------

    def open(self, *args: str, **kwargs: str) -> None:
        """Start the sender task and send the greeting."""
        self._sending = asyncio.ensure_future(self._send_all())
        self._connections.add(self)
        self._put(frame({"hello": self._registry.greeting()}))

    def show(self, address: str, name: str, value: bytes) -> None:
        """Send the newest value of an attribute of a view, from any thread."""
        self._put(frame({"view": address, "set": name}, value), (address, name))

    def send_message(self, address: str, content: Any, payload: bytes = b"") -> None:
        """Send a message to a view, from any thread."""
        self._put(frame({"view": address, "content": content}, payload))

    def _put(self, sent: bytes, value: Any = None) -> None:
        has_room = self._outbox.put(sent, value)
        with contextlib.suppress(RuntimeError):  # the server's loop has just closed
            self._loop.call_soon_threadsafe(self._has_frames.set if has_room else self._close_as_too_slow)

    def _close_as_too_slow(self) -> None:
        self.close(TOO_SLOW, "too slow")

    async def _send_all(self) -> None:
        with contextlib.suppress(WebSocketClosedError):
            while True:
                while (sent := self._outbox.take()) is not None:
                    await self.write_message(sent, binary=True)
                if self._is_ending:
                    return
                await self._has_frames.wait()
                self._has_frames.clear()

    async def end(self, why: str) -> None:
        """Flush the outbox and send the reason for closing."""
        self._put(frame({"ended": why}))
        self._is_ending = True
        self._has_frames.set()
        await self._sending

    # --- receiving ---------------------------------------------------------------------------------------

    async def on_message(self, message: str | bytes) -> None:
        """Open a view, close a view, or forward a view's message to the feed."""
        try:
            request = msgspec.json.decode(message, type=BrowserMessage)
        except msgspec.DecodeError:
            return  # our own page never sends malformed JSON
        if request.open and request.open not in self._views and len(self._views) < MAX_VIEWS:
            await self._open_view(request.open)
        elif request.close:
            self._close_view(request.close)
        elif (view := self._views.get(request.to)) is not None:
            if view.scene.ended:
                await asyncio.to_thread(self._registry.refresh_run, view)
            self._registry.feed.on_message(
                view, request.content, ReplyChannel(self, request.to, self._registry.control)
            )

    async def _open_view(self, address: str) -> None:
        try:
            # Attaching to a run may query the masters, which can block.
            view = await asyncio.to_thread(self._registry.view, address)
        except AgentflowError as error:
            self._put(frame({"view": address, "error": str(error)}))
            return
        if self.ws_connection is None:
            return
        self._views[address] = view
        self._put(frame({"view": address, "module": view.scene.module}))
        self._registry.subscribe(view, self)

    def _close_view(self, address: str) -> None:
        if (view := self._views.pop(address, None)) is not None:
            self._registry.unsubscribe(view, self)

    def on_close(self) -> None:
        """Unsubscribe from all views."""
        self._connections.discard(self)
        self._has_frames.set()
        self._sending.cancel()
        for address in tuple(self._views):
            self._close_view(address)


class ReplyChannel:
    """Routes the feed's replies to one view in one browser."""

    def __init__(self, connection: Connection, address: str, may_change: bool) -> None:
        self._connection = connection
        self._address = address
        self.may_change = may_change

    def send(self, content: Any, buffers: Any = None) -> None:
        """Send a reply to the view."""
        self._connection.send_message(self._address, content, buffers[0] if buffers else b"")


# --- the send queue -----------------------------------------------------------------------------------------

MAX_QUEUED_BYTES: Final = 64 << 20


class Outbox:
    """A thread-safe queue of frames for one browser.

    Only the newest frame of each value is kept, so a slow browser skips snapshots but misses no messages.

    Examples
    --------
    >>> outbox = Outbox()
    >>> for frame, value in ((b"early", "snapshot"), (b"answer", None), (b"late", "snapshot")):
    ...     _ = outbox.put(frame, value)
    >>> outbox.take(), outbox.take(), outbox.take()
    (b'answer', b'late', None)
    """

    def __init__(self) -> None:
        self._frames: OrderedDict[Hashable, bytes] = OrderedDict()
        self._bytes = 0
        self._lock = threading.Lock()

    def put(self, frame: bytes, value: Hashable = None) -> bool:
        """Queue a frame, replacing any older frame for the same `value`. Return False if the queue is too large."""
        with self._lock:
            key = object() if value is None else value
            self._bytes += len(frame) - len(self._frames.pop(key, b""))
            self._frames[key] = frame
            return self._bytes <= MAX_QUEUED_BYTES

    def take(self) -> bytes | None:
        """Remove the oldest frame and return it; None if there is none."""
        with self._lock:
            if not self._frames:
                return None
            _, frame = self._frames.popitem(last=False)
            self._bytes -= len(frame)
            return frame
