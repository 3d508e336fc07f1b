"""What all browsers see of one scene. The feed of the cluster writes it as it writes the widget of a notebook.

Law: however many browsers look, the scene is read once. A browser that comes later gets the newest values at once.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from typing import Any, Final, Protocol, overload

from agentflow.cluster.cluster import Cluster
from agentflow.errors import AgentflowError, InvalidConfig
from agentflow.notebook.custom_nodes import are_alone
from agentflow.notebook.live.feed import feed_of
from agentflow.notebook.live.kinds import KINDS
from agentflow.notebook.live.run import RunScene
from agentflow.notebook.live.scene import Scene, short

__all__ = ["Browser", "SharedView", "ViewRegistry"]

PARTS: Final = frozenset({"cluster", "runs", "queue", "workers", "locks", "agents", "messages", "refused"})
"""The views of a cluster that a browser can ask for."""


class Browser(Protocol):
    """A browser that shows the view."""

    def show(self, address: str, name: str, value: bytes) -> None:
        """Send it the newest value of an attribute."""
        ...


class Sent:
    """An attribute that every browser gets when it changes."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    @overload
    def __get__(self, view: None, owner: type) -> Sent: ...
    @overload
    def __get__(self, view: SharedView, owner: type) -> bytes: ...
    def __get__(self, view: SharedView | None, owner: type) -> bytes | Sent:
        return self if view is None else view.values.get(self._name, b"")

    def __set__(self, view: SharedView, value: bytes | str) -> None:
        view.change(self._name, value.encode() if isinstance(value, str) else value)


class SharedView:
    """A view of the page.

    Parameters
    ----------
    address : str
        What browsers ask for: `cluster`, `run/run-1`.
    scene : Scene
        What it shows.
    keep : object
        What must not go while a browser shows it, such as a run that no variable holds.
    """

    has_still: Final = False
    may_change: Final = False

    fixed = Sent()
    snapshot = Sent()
    failed = Sent()
    picture = ""

    def __init__(self, address: str, scene: Scene, keep: Any = None) -> None:
        self.address = address
        self.scene = scene
        self.values: dict[str, bytes] = {}
        self.keep = keep
        self._browsers: set[Browser] = set()
        self._lock = threading.Lock()

    def change(self, name: str, value: bytes) -> None:
        """Send every browser a new value."""
        with self._lock:
            if self.values.get(name, b"") == value:
                return
            self.values[name] = value
            for browser in self._browsers:
                browser.show(self.address, name, value)

    def enter(self, browser: Browser) -> None:
        """Have a browser that shows it from now on."""
        with self._lock:
            self._browsers.add(browser)
            for name, value in self.values.items():
                browser.show(self.address, name, value)

    def leave(self, browser: Browser, then: Callable[[], None]) -> None:
        """Have one browser less; call `then` if it was the last."""
        with self._lock:
            self._browsers.discard(browser)
            if not self._browsers:
                then()

    def send(self, content: Any, buffers: Any = None) -> None:
        """Send nothing: each browser asks for itself, and gets its own answers."""


class ViewRegistry:
    """The open views of one page, by address.

    Parameters
    ----------
    cluster : Cluster
        The cluster that the page shows.
    control : bool
        Whether browsers may change the cluster.
    """

    def __init__(self, cluster: Cluster, *, control: bool) -> None:
        self.control = control
        self.feed = feed_of(cluster)
        self._cluster = cluster
        self._views: dict[str, SharedView] = {}
        self._lock = threading.Lock()

    def facts(self) -> dict[str, Any]:
        """What a browser is told first."""
        # The panel is one of masters; of nodes of one's own alone, what they say to each other is worth seeing.
        first = ["messages"] if are_alone(self._cluster) else ["cluster", "runs"]
        return {"title": short(self._cluster.name or "cluster"), "control": self.control, "first": first}

    def view(self, address: str) -> SharedView:
        """Return the view of this address, the same for all browsers.

        Raises
        ------
        InvalidConfig
            If there is none.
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
        with self._lock:
            return self._views.setdefault(address, made)

    def look_again(self, view: SharedView) -> None:
        """Find out whether a run that had ended goes on: another process may have tried it again."""
        if view.keep is not None:
            with contextlib.suppress(AgentflowError):
                self._cluster.attach(view.keep.id)

    def enter(self, view: SharedView, browser: Browser) -> None:
        """Show a view to a browser."""
        with self._lock:
            self._views[view.address] = view
        view.enter(browser)
        self.feed.add(view)

    def leave(self, view: SharedView, browser: Browser) -> None:
        """Show it no longer; what nobody looks at is forgotten."""

        def forget() -> None:
            self.feed.drop(view)
            with self._lock:
                self._views.pop(view.address, None)

        view.leave(browser, forget)
