"""The view of a run inside another widget. `static/opened.js` is the browser's side.

Its messages travel through that widget, because not every front end lets one widget display another.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from agentflow.cluster.runs.run import Run
from agentflow.errors import AgentflowError, Closed
from agentflow.notebook.live.feed import SYNCED, Feed, View
from agentflow.notebook.live.frontend import module
from agentflow.notebook.live.runs.run import RunScene
from agentflow.notebook.live.scene import Scene, word


class RunOpener:
    """Keeps at most one run open for a widget. Its messages are handled on the feed's action thread."""

    def __init__(self, parent: View, feed: Feed) -> None:
        self._parent = parent
        self._feed = feed
        self._view: _RunView | None = None
        self._token: Any = None
        """The browser's name for the open view."""

    def on_message(self, message: Mapping[str, Any]) -> None:
        """Open a `run`, pass `content` on to its view, or else close it."""
        if "run" in message:
            self.close()
            self._open(message)
        elif self._view is not None and message.get("token") == self._token:
            if "content" in message:
                self._feed.on_message(self._view, message["content"])
            else:
                self.close()

    def close(self) -> None:
        """Stop updating the open run, and release it."""
        view, self._view = self._view, None
        if view is not None:
            self._feed.drop(view)

    def _open(self, message: Mapping[str, Any]) -> None:
        parent, token = self._parent, message.get("token")

        def post(content: Mapping[str, Any], buffers: Any = None) -> None:
            parent.send({"what": "run", "token": token, **content}, buffers)

        try:
            if (cluster := parent.scene.cluster) is None:
                raise Closed("the cluster of this run is gone: no variable refers to it")
            run = cluster.attach(word(message, "run"))
        except AgentflowError as error:
            post({"error": f"{type(error).__name__}: {error}"})
            return
        post({"module": module(RunScene.module)})
        self._token, self._view = token, _RunView(_OpenedScene(run), post)
        self._feed.add(self._view)


class _OpenedScene(RunScene):
    """The scene of a run that may have no variable. It keeps the run alive."""

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self._opened = run


class _RunView:
    """A `View` that posts each change of an attribute."""

    has_still = False
    may_change = True
    fixed = snapshot = b""
    failed = picture = ""

    def __init__(self, scene: Scene, post: Callable[[Mapping[str, Any], Any], None]) -> None:
        self.scene = scene
        self._post = post

    def __setattr__(self, name: str, value: Any) -> None:
        if name in SYNCED and value != getattr(self, name):
            self._post({"set": name}, [value.encode() if isinstance(value, str) else value])
        super().__setattr__(name, value)

    def send(self, content: Any, buffers: Any = None) -> None:
        self._post({"content": content}, buffers)
