"""The widgets of live views. This is the only module that imports anywidget, and it is loaded on first use.

Only the feed's thread writes the traits. Messages from the browser are passed to the feed, because the kernel
may call the handler on its main thread or on a subshell's.
"""

from __future__ import annotations

import functools
import sys
import uuid
import weakref
from collections.abc import Callable
from typing import Any

import anywidget
import ipywidgets
import traitlets

from agentflow._util.system.forks import in_children
from agentflow._util.views import find, offered
from agentflow.introspection.cells import is_marimo
from agentflow.notebook.graph_layout import is_warm
from agentflow.notebook.html import data_uri
from agentflow.notebook.html_parts import parts_of
from agentflow.notebook.live import outputs, session
from agentflow.notebook.live.feed import Feed, feed_of
from agentflow.notebook.live.frontend import module, style
from agentflow.notebook.live.runs.opened_run import RunOpener
from agentflow.notebook.live.scene import Scene
from agentflow.notebook.live.session import Bundle, is_interactive, shell
from agentflow.notebook.printing import as_pictures


class LazyWidget(ipywidgets.DOMWidget):  # type: ignore[misc]
    """A widget that opens its comm only in an interactive session, or when a layout refers to it.

    Notebook runners save the state of every open widget, which is 50 to 100 kB per view. Without a kernel the
    comm is always opened, because ipywidgets' `embed_minimal_html` exports only open widgets.
    """

    _is_asked_for = False

    def open(self) -> None:
        """Open the comm, unless the notebook is being executed non-interactively."""
        self._is_asked_for = self._is_asked_for or shell() is None or is_interactive()
        if self._is_asked_for:
            super().open()

    @property
    def is_closed(self) -> bool:
        """Whether the widget was opened and then closed."""
        return self._is_asked_for and self.comm is None

    @property
    def model_id(self) -> Any:
        """The id by which outputs and layouts refer to the widget. Reading it opens the comm."""
        if not self._is_asked_for:
            self._is_asked_for = True
            self.open()
        return super().model_id

    def _repr_mimebundle_(self, **kwargs: Any) -> tuple[Bundle, dict[str, Any]]:
        bundle = outputs.widget_bundle(self.model_id, self.preview())
        return offered(bundle, kwargs.get("include"), kwargs.get("exclude")), self.display_metadata


class LiveView(LazyWidget, anywidget.AnyWidget):
    """A live view, as returned by `watch()`. It can be placed in any ipywidgets layout."""

    fixed = traitlets.Bytes(b"").tag(sync=True)
    snapshot = traitlets.Bytes(b"").tag(sync=True)
    failed = traitlets.Unicode("").tag(sync=True)
    """Why there is no newer snapshot, or "": an error, or that the subject is gone or its cluster closed."""
    picture = traitlets.Unicode("").tag(sync=True)
    """The static picture as HTML, for the saved notebook."""
    printed = traitlets.List(traitlets.Unicode()).tag(sync=True)
    """Its words and pictures as data URIs, from which the browser makes the PNG during a save."""
    _id = traitlets.Unicode().tag(sync=True)
    """The `model_id`, which anywidget does not pass to the module."""

    has_still = True
    may_change = True
    is_handed_out = False
    """Whether `watch()` has returned it, so that a variable or a layout may refer to it."""

    def __init__(self, scene: Scene, feed: Feed) -> None:
        self._esm = module(scene.module)
        self._css = style()
        self.scene = scene
        self._feed = feed
        self._opener = RunOpener(self, feed)
        model_id = uuid.uuid4().hex
        super().__init__(model_id=model_id, _id=model_id)
        self.on_msg(self._heard)

    @traitlets.default("layout")  # type: ignore[untyped-decorator, unused-ignore]
    def _shared_width(self) -> ipywidgets.Layout:
        """Give each widget in a row an equal share of the width, regardless of its content."""
        # The view sets this width too, but a layout without it clears it if it arrives later.
        return ipywidgets.Layout(flex="1 1 auto", width="100%", min_width="0")

    @traitlets.observe("picture")  # type: ignore[untyped-decorator, unused-ignore]
    def _print(self, _: Any) -> None:
        self.printed = [data_uri(each) for each in as_pictures(parts_of(self.picture))]

    def open(self) -> None:
        """Open the comm on a subshell, so that clicks are handled while a cell occupies the main shell.

        Front ends may choose a subshell for their messages, but JupyterLab 4.7 does so only if configured to.
        ipykernel 7.4 otherwise asks the comm, which would choose the shell of the cell that created the
        widget.
        """
        super().open()
        if hasattr(self.comm, "handle_msg") and shell() is not None:
            # The comm's own method fires IPython's `post_execute`, on which Matplotlib closes the figures of the cell
            # that is running. There is no option against that, so this one comm calls the widget directly.
            self.comm.handle_msg = self._handle_msg
        # Neither name has a public equivalent. Without them, clicks wait for the end of the cell.
        if hasattr(self.comm, "_reply_subshell_for") and hasattr(_subshell_manager(), "_create_subshell"):
            self.comm._reply_subshell_for = lambda *_: _subshell()

    def _heard(self, _: Any, content: Any, buffers: Any) -> None:
        if isinstance(content, dict) and content.get("what") == "run":
            self._feed.submit(lambda: self._opener.on_message(content))
            return
        outputs.on_message(content)
        self._feed.on_message(self, content)

    @property
    def display_metadata(self) -> Bundle:
        """The metadata that anywidget gives an output. Colab draws the widget only with it."""
        shown = anywidget.AnyWidget._repr_mimebundle_(self)
        return shown[1] if shown else {}

    @property
    def is_simulation(self) -> bool:
        """Whether the subject is a simulation."""
        return self.scene.is_simulation

    @property
    def version(self) -> int:
        """A counter that changes when a finished subject changes again."""
        return self.scene.version

    def still(self) -> Bundle:
        """Return the current picture."""
        return self.scene.still()

    def preview(self) -> Bundle:
        """Return the current picture, or text if the live view would have to wait for Graphviz to compile."""
        if is_warm() or self.scene.subject is None or not is_interactive():
            return self.still()
        draw = find("text", type(self.scene.subject)) or repr
        text = {"text/plain": draw(self.scene.subject)}
        return {**text, "text/html": outputs.text_html(text)}

    def catch_up(self) -> None:
        """Bring the view up to date with a subject that has ended or was retried."""
        self._feed.catch_up(self)

    def release(self) -> None:
        """Close the view and its layout, unless the user's code may refer to it."""
        if not self.is_handed_out:
            self._feed.drop(self)
            self._opener.close()
            self.close()
            self.layout.close()

    def _ipython_display_(self) -> None:
        _display(self.scene.subject, self)

    def __repr__(self) -> str:
        return f"<live view of {self.scene.subject!r}>"


class Dashboard(LazyWidget, ipywidgets.VBox):  # type: ignore[misc]
    """A vertical stack of live views, as returned by `dashboard`."""

    @property
    def _views(self) -> list[LiveView]:
        return [each for each in self.children if isinstance(each, LiveView)]

    @property
    def display_metadata(self) -> Bundle:
        """The metadata that its views need, which is the same for all."""
        return next((view.display_metadata for view in self._views), {})

    @property
    def done(self) -> bool:
        """Whether the subjects of all views have ended."""
        return all(view.scene.ended for view in self._views)

    @property
    def is_simulation(self) -> bool:
        """Whether all views show simulations."""
        return all(view.is_simulation for view in self._views)

    @property
    def version(self) -> int:
        """A counter that changes when a finished subject changes again."""
        return sum(view.version for view in self._views)

    def still(self) -> Bundle:
        """Return the pictures of its views, in order."""
        return self._together(LiveView.still)

    def preview(self) -> Bundle:
        """Return the previews of its views, in order."""
        return self._together(LiveView.preview)

    def catch_up(self) -> None:
        """Bring its views up to date."""
        for view in self._views:
            view.catch_up()

    def release(self) -> None:
        """Stay open: the code that made the dashboard may display it again."""

    def _together(self, draw: Callable[[LiveView], Bundle]) -> Bundle:
        """Concatenate the views' bundles. A view whose subject was garbage collected has only text."""
        drawn = [draw(view) for view in self._views]
        return {
            "text/plain": "\n".join(each["text/plain"] for each in drawn) or repr(self),
            "text/html": "\n".join(each.get("text/html", "") for each in drawn),
        }

    def _ipython_display_(self) -> None:
        # Without a live view it is an ordinary box: it has no picture, and nothing loads `mount.js`.
        _display(self if self._views else None, self)

    def _display_(self) -> Any:
        """Return the stack for marimo, which has no ipywidgets layouts."""
        return sys.modules["marimo"].vstack(self.children)


def _display(subject: Any, view: outputs.Widget) -> None:
    """Display a widget. Raising makes IPython use `_repr_mimebundle_`."""
    if subject is None or shell() is None:
        raise NotImplementedError
    if is_interactive():
        outputs.show(subject, lambda: view, pin=view.is_simulation)
    else:
        session.show(subject, view.still, pin=view.is_simulation)


_widgets: weakref.WeakValueDictionary[tuple[type[Scene], int, str], LiveView] = weakref.WeakValueDictionary()
in_children(_widgets.clear)


def widget_of(kind: type[Scene], subject: Any, **look: Any) -> LiveView:
    """Return the widget that shows an object with a kind of scene. Displays with the same options share one widget."""
    key = (kind, id(subject), repr(look))
    # marimo closes a widget when the cell that created it runs again, so cells cannot share one.
    view = None if is_marimo() else _widgets.get(key)
    if view is None or view.is_closed or view.scene.subject is not subject:
        scene = kind(subject, **look)
        view = _widgets[key] = LiveView(scene, feed_of(scene.cluster))
    feed_of(view.scene.cluster).add(view)
    return view


def _subshell_manager() -> Any:
    """Return ipykernel's manager of subshells, or None."""
    thread = getattr(getattr(shell(), "kernel", None), "shell_channel_thread", None)
    return getattr(thread, "manager", None)


@functools.cache
def _subshell() -> str:
    """Create the subshell that all views share. Only the thread that routes replies may call this."""
    return str(_subshell_manager()._create_subshell())
