"""The views of a web page. Each is shared by all browsers, and the feed updates it as it would a widget.

A scene is read once per update, however many browsers show it. A new browser immediately gets the latest values.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from typing import Any, Final, Protocol

from agentflow.cluster.cluster import Cluster
from agentflow.errors import AgentflowError, InvalidConfig
from agentflow.notebook.custom_nodes import has_only_custom_nodes
from agentflow.notebook.live.feed import SYNCED, feed_of
from agentflow.notebook.live.kinds import KINDS
from agentflow.notebook.live.runs.run import RunScene
from agentflow.notebook.live.scene import Scene, short

PARTS: Final = frozenset({"cluster", "runs", "queue", "workers", "locks", "agents", "messages", "refused"})
"""The cluster views that a browser can open."""


class Browser(Protocol):
    """A subscriber of a view."""

    def show(self, address: str, name: str, value: bytes) -> None:
        """Send the latest value of a view's attribute."""
        ...


class SharedView:
    """One view of the page.

    Parameters
    ----------
    address : str
        The name by which browsers open it, such as `cluster` or `run/run-1`.
    scene : Scene
        The scene to show.
    keep : object
        An object to keep alive while the view is open, such as a run that has no other reference.
    """

    has_still: Final = False
    may_change: Final = False

    fixed = snapshot = b""
    failed = picture = ""

    def __init__(self, address: str, scene: Scene, keep: Any = None) -> None:
        self.address = address
        self.scene = scene
        self.values: dict[str, bytes] = {}
        self.keep = keep
        self._browsers: set[Browser] = set()
        self._lock = threading.Lock()

    def __setattr__(self, name: str, value: Any) -> None:
        if name in SYNCED:
            self.change(name, value.encode() if isinstance(value, str) else value)
        super().__setattr__(name, value)

    def change(self, name: str, value: bytes) -> None:
        """Store a value and, if it changed, send it to every browser."""
        with self._lock:
            if self.values.get(name, b"") == value:
                return
            self.values[name] = value
            for browser in self._browsers:
                browser.show(self.address, name, value)

    def subscribe(self, browser: Browser) -> None:
        """Subscribe a browser and send it the current values."""
        with self._lock:
            self._browsers.add(browser)
            for name, value in self.values.items():
                browser.show(self.address, name, value)

    def unsubscribe(self, browser: Browser, then: Callable[[], None]) -> None:
        """Unsubscribe a browser, and call `then` if it was the last."""
        with self._lock:
            self._browsers.discard(browser)
            if not self._browsers:
                then()

    def send(self, content: Any, buffers: Any = None) -> None:
        """Do nothing: replies go to the requesting browser, never to all."""


class ViewRegistry:
    """The open views of one page, by address.

    Parameters
    ----------
    cluster : Cluster
        The cluster that the page shows.
    control : bool
        Whether browsers may change the cluster.
    values : bool
        Whether they see the arguments and results of tasks, and the contents of messages.
    """

    def __init__(self, cluster: Cluster, *, control: bool, values: bool) -> None:
        self._shows_values = values
        self.control = control
        self.feed = feed_of(cluster)
        self._cluster = cluster
        self._views: dict[str, SharedView] = {}
        self._lock = threading.Lock()

    def greeting(self) -> dict[str, Any]:
        """Return the greeting for a new connection."""
        # The panel shows masters, so a cluster of only custom nodes starts with its messages instead.
        first = ["messages"] if has_only_custom_nodes(self._cluster) else ["cluster", "runs"]
        return {"title": short(self._cluster.name or "cluster"), "control": self.control, "first": first}

    def view(self, address: str) -> SharedView:
        """Return the view at an address, creating it if necessary.

        Raises
        ------
        InvalidConfig
            If the address is unknown.
        NoSuchTask
            If there is no such run.
        """
        kind, _, name = address.partition("/")
        with self._lock:
            known = self._views.get(address)
        if known is not None:
            return known
        if kind == "run" and name:
            run = self._cluster.attach(name)
            made = SharedView(address, RunScene(run), keep=run)
        elif kind in PARTS and not name:
            made = SharedView(address, KINDS[kind](self._cluster))
        else:
            raise InvalidConfig(f"this page has no view {address!r}", field="address")
        made.scene.shows_values = self._shows_values
        made.scene.is_in_notebook = False
        with self._lock:
            return self._views.setdefault(address, made)

    def refresh_run(self, view: SharedView) -> None:
        """Refresh a finished run, which another process may have retried."""
        if view.keep is not None:
            with contextlib.suppress(AgentflowError):
                self._cluster.attach(view.keep.id)

    def subscribe(self, view: SharedView, browser: Browser) -> None:
        """Subscribe a browser to a view and start updating it."""
        with self._lock:
            self._views[view.address] = view
        view.subscribe(browser)
        self.feed.add(view)

    def unsubscribe(self, view: SharedView, browser: Browser) -> None:
        """Unsubscribe a browser, and discard the view if it was the last."""

        def forget() -> None:
            self.feed.drop(view)
            with self._lock:
                self._views.pop(view.address, None)

        view.unsubscribe(browser, forget)
