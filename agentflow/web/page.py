"""`Page`: the web server that `cluster.serve()` returns.

The page closes with its cluster, after sending the final state.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
import weakref
from concurrent.futures import TimeoutError as NotInTime
from typing import Any, Final
from urllib.parse import quote, urlsplit

from tornado.web import Application

from agentflow._util import views
from agentflow._util.system.forks import free_in_children, in_children
from agentflow.cluster.cluster import Cluster
from agentflow.errors import InvalidConfig
from agentflow.notebook.html import escape
from agentflow.transport.http import WebServer, read_listen
from agentflow.web.access import Access, local_names
from agentflow.web.connection import Connection
from agentflow.web.files import PageHandler, StaticHandler
from agentflow.web.shared_view import ViewRegistry

PORT: Final = 6768
"""The default port. If it is in use, a free port is chosen."""

FLUSH_SECS: Final = 1.0
"""How long `close` waits for browsers to receive the final state."""

PING_SECS: Final = 20


class Page:
    """A web page with a cluster's live views.

    Attributes
    ----------
    url : str
        The URL including the token, which each browser needs on its first visit.
    control : bool
        Whether browsers may change the cluster.
    """

    def __init__(
        self,
        cluster: Cluster,
        listen: str | int | None = None,
        *,
        control: bool = False,
        values: bool = False,
        token: str | None = None,
        public_host: str | None = None,
    ) -> None:
        self.control = control
        self.asked: Any = None
        """The arguments that `serve` was called with."""
        self.connections: set[Connection] = set()
        self.views = ViewRegistry(cluster, control=control, values=values)
        self._cluster = cluster
        self._is_closed = False
        host = read_listen(PORT if listen is None else listen)[0]
        self._access = access = Access(token, local_names(host), public_host or hub_origin())
        application = Application(
            [
                ("/", PageHandler, {"access": access}),
                (
                    "/live",
                    Connection,
                    {"access": access, "views": self.views, "connections": self.connections},
                ),
                (r"/((?:views/)?[\w-]+\.(?:js|css))", StaticHandler, {"access": access}),
            ],
            log_function=_skip_log,
            websocket_ping_interval=PING_SECS,
            websocket_max_message_size=1 << 16,
        )
        self._server = _server(application, listen)
        # The feed registered its own callback earlier, so it sends the final state before this runs.
        views.at_end(cluster, self.close)

    @property
    def url(self) -> str:
        """The local URL, including the token."""
        return f"{self._server.url}/?token={quote(self._access.token, safe='')}"

    @property
    def shown_url(self) -> str:
        """The URL to show in a notebook or log. A user-supplied token is hidden, because it outlives the server."""
        token = quote(self._access.token, safe="") if self._access.is_random else "..."
        return f"{proxied_url(self._server.url)}/?token={token}"

    def close(self) -> None:
        """Stop the server and leave the cluster running. Calling it again has no effect."""
        with _lock:
            if _pages.get(self._cluster) is self:
                del _pages[self._cluster]
        if self._is_closed:
            return
        self._is_closed = True
        why = "The cluster was closed." if self._cluster.closed else "The page was closed."
        ending = asyncio.run_coroutine_threadsafe(self._end_connections(why), self._server.loop)
        with contextlib.suppress(NotInTime):
            ending.result(FLUSH_SECS)
        self._server.close()

    async def _end_connections(self, why: str) -> None:
        await asyncio.gather(*(each.end(why) for each in tuple(self.connections)), return_exceptions=True)

    def __repr__(self) -> str:
        if self._is_closed:
            return f"<page of {self._cluster.called}, closed>"
        return f"<page of {self._cluster.called} at {self.shown_url}{'' if self.control else ', read only'}>"

    def _repr_html_(self) -> str:
        if self._is_closed:
            return f"<p>{escape(repr(self))}</p>"
        mode = "with control" if self.control else "read only"
        text = f"Open the page of {escape(self._cluster.called)}"
        if self._access.is_random:
            text = f"<a href='{escape(self.shown_url)}' target='_blank' rel='noopener'>{text}</a>"
        else:
            text = f"{text} at {escape(self.shown_url)}"
        return f"<p>{text}, {mode}</p>"


def _server(application: Application, listen: str | int | None) -> WebServer:
    if listen is not None:
        return WebServer(application, listen)
    try:
        return WebServer(application, PORT)
    except InvalidConfig:
        return WebServer(application)


def _skip_log(_: Any) -> None:
    """Disable the access log, which would appear in the notebook. Rejected clients get the reason in the response."""


_pages: weakref.WeakKeyDictionary[Cluster, Page] = weakref.WeakKeyDictionary()
_lock = free_in_children(threading.Lock())
in_children(_pages.clear)


def serve(cluster: Cluster, listen: str | int | None = None, **settings: Any) -> Page:
    """Return the cluster's page. An existing page is reused if its arguments match, and replaced otherwise.

    Parameters
    ----------
    cluster : Cluster
        The cluster to show.
    listen, **settings
        Passed to `Page`.
    """
    wanted = (listen, settings)
    with _lock:
        known = _pages.get(cluster)
    if known is not None:
        if known.asked == wanted:
            return known
        known.close()
    made = Page(cluster, listen, **settings)
    made.asked = wanted
    with _lock:
        _pages[cluster] = made
    return made


# --- JupyterHub, where the browser reaches a local port through jupyter-server-proxy ------------------------


def hub_origin() -> str:
    """Return the scheme and host of the user's Jupyter server, or "" if JupyterHub does not provide them."""
    parts = urlsplit(os.environ.get("JUPYTERHUB_PUBLIC_URL", ""))
    return f"{parts.scheme}://{parts.netloc}" if parts.netloc else ""


def proxied_url(url: str) -> str:
    """Return the URL at which a browser reaches a local server. On JupyterHub this may be only a path."""
    prefix, parts = os.environ.get("JUPYTERHUB_SERVICE_PREFIX"), urlsplit(url)
    if not prefix or parts.hostname not in ("127.0.0.1", "localhost"):  # the proxy forwards only to localhost
        return url
    return f"{hub_origin()}{prefix.rstrip('/')}/proxy/{parts.port}"
