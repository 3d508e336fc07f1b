"""Displays objects in the notebook: as live views while the kernel runs, and as pictures in the saved file.

A saved notebook must show its outputs without a kernel. In JupyterLab and Notebook 7, `notebook/labextension`
saves the pictures, and a view stays interactive after its subject has ended. Other front ends save the last
output that they received, so there the view is replaced by its picture when its subject ends or the kernel
shuts down. In a non-interactive session, such as a scheduled run, all displays are pictures.

A pinned display keeps the picture from when it was shown. Other pictures are refreshed at the end of each cell.
"""

from __future__ import annotations

import atexit
import contextlib
import importlib
import os
import sys
import threading
import uuid
import weakref
from collections.abc import Callable
from typing import Any, Final, Protocol

from agentflow._util.forks import free_in_children, in_children
from agentflow.cluster.cluster import open_clusters
from agentflow.errors import AgentflowError

with contextlib.suppress(ImportError):
    # pyzmq needs a helper thread for messages over 64 KB, and stops it at exit. Importing it before `_end` is
    # registered makes it stop after `_end` has run.
    importlib.import_module("zmq.utils.garbage")

MAX_DISPLAYS: Final = 400
"""The maximum number of displays that are refreshed. Older ones keep their last content."""

MODE: Final = "AGENTFLOW_VIEWS"
"""The environment variable that overrides `is_interactive`: `live` or `still`."""


Bundle = dict[str, Any]
"""A MIME bundle: the representations of one output, by MIME type."""


class Widget(Protocol):
    """A live view or a dashboard."""

    def bundle(self, pinned: Bundle | None = None) -> Bundle:
        """Return the widget's MIME bundle; `pinned` is the static picture to save."""
        ...


class Display:
    """One notebook output that shows an object. `pinned` is its picture if that must not change."""

    def __init__(
        self,
        subject: Any,
        view: Widget | None = None,
        still: Callable[[], Bundle] = dict,
        pinned: Bundle | None = None,
    ) -> None:
        self.id = f"agentflow-{uuid.uuid4().hex}"
        self._subject = weakref.ref(subject)
        self.view = view
        self.still = still
        self.pinned = pinned
        self._content = ""

    @property
    def subject(self) -> Any:
        """The object shown, or None once it has been garbage collected."""
        return self._subject()

    @property
    def over(self) -> bool:
        """Whether its subject can no longer change."""
        subject = self.subject
        return subject is None or bool(getattr(subject, "closed", False) or getattr(subject, "done", False))

    def publish(self, bundle: Bundle, *, update: bool) -> None:
        """Send a bundle to the front end, unless it is unchanged."""
        from IPython.display import publish_display_data

        text = bundle["text/plain"] + bundle.get("text/html", "")
        if update and self.view is None and text == self._content:
            return
        self._content = text
        publish_display_data(bundle, transient={"display_id": self.id}, update=update)  # type: ignore[no-untyped-call]

    def freeze(self) -> None:
        """Replace the output with its static picture."""
        if self.pinned or self.subject is not None:
            self.publish(self.pinned or self.still(), update=True)


_lock = free_in_children(threading.Lock())
_displays: list[Display] = []
in_children(_displays.clear)
_hooked: list[Any] = []


def shell() -> Any:
    """Return the IPython shell of a notebook's kernel; None elsewhere."""
    module = sys.modules.get("IPython")
    found = module.get_ipython() if module is not None else None
    return found if getattr(found, "kernel", None) is not None else None


def is_interactive() -> bool:
    """Whether the session is interactive, judging by whether the front end accepts `input()`."""
    text = os.environ.get(MODE)
    if text in ("live", "still"):
        return text == "live"
    if os.environ.get("SERVER_SOFTWARE", "").startswith("voila"):
        return True
    kernel = getattr(shell(), "kernel", None)
    return bool(getattr(kernel, "_allow_stdin", False))


def show(subject: Any, view: Widget | None, still: Callable[[], Bundle], *, pin: bool) -> bool:
    """Display a view, or the result of `still` if there is none. Return False outside a notebook.

    With `pin`, the saved notebook keeps the picture of this moment.
    """
    if subject is None or shell() is None:
        return False
    _hook()
    display = Display(subject, view if is_interactive() else None, still, still() if pin else None)
    bundle = (display.pinned or still()) if display.view is None else display.view.bundle(display.pinned)
    if display.view is not None or not pin:
        with _lock:
            _displays.append(display)
            del _displays[:-MAX_DISPLAYS]
    display.publish(bundle, update=False)
    return True


def freeze(subject: Any) -> None:
    """Refresh an object's static pictures for the last time."""
    with _lock:
        mine = [each for each in _displays if each.view is None and each.subject is subject]
        _displays[:] = [each for each in _displays if each not in mine]
    for display in mine:
        # A closed front end or a failing picture must not affect the cluster.
        with contextlib.suppress(Exception):
            display.freeze()


def is_displayed(view: object) -> bool:
    """Whether a view is a notebook output by itself, rather than part of a user's layout."""
    with _lock:
        return any(each.view is view for each in _displays)


def replace(view: object, still: Bundle) -> None:
    """Replace a live view with a static picture wherever it is displayed."""
    with _lock:
        mine = [each for each in _displays if each.view is view]
        _displays[:] = [each for each in _displays if each not in mine]
    for display in mine:
        if picture := display.pinned or still:
            with contextlib.suppress(Exception):
                display.publish(picture, update=True)


def _end() -> None:
    """Send the final pictures at exit, and close open clusters, while pyzmq can still send large messages."""
    freeze_all()
    for cluster in open_clusters():
        with contextlib.suppress(Exception):
            cluster.close()


def freeze_all() -> None:
    """Replace every display with its static picture."""
    with _lock:
        left, _displays[:] = list(_displays), []
    for display in left:
        with contextlib.suppress(Exception):
            display.freeze()


def _hook() -> None:
    """Register the callback that runs after each cell, once per shell."""
    found = shell()
    if found in _hooked:
        return
    _hooked.append(found)
    found.events.register("post_run_cell", _after_cell)


def _after_cell(_: Any) -> None:
    """Refresh static pictures before the cell ends, because notebook runners ignore later output."""
    with _lock:
        stills = [each for each in _displays if each.view is None]
    for display in stills:
        with contextlib.suppress(AgentflowError):
            display.freeze()
        if display.over:
            with _lock, contextlib.suppress(ValueError):
                _displays.remove(display)


atexit.register(_end)
