"""Shows objects in the notebook: as live views while the kernel lives, as pictures in the saved notebook.

Law: a saved notebook needs no kernel to show what was there. In JupyterLab and Notebook 7 our extension sees to that
(`notebook/labextension`), and a view stays alive after its subject has ended. Other front ends save what they were
sent, so there the picture takes the place of the view at its end, at the latest when the kernel shuts down. If nobody
watches, as in a scheduled run, displays are pictures from the beginning.

A pinned display keeps the picture of the moment at which it was shown, whatever later cells do. The pictures of other
displays are refreshed at the end of each cell.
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
    # Messages of more than 64 KB need a thread of pyzmq, which ends when the interpreter does. Loaded before `_end` is
    # registered, it ends after it.
    importlib.import_module("zmq.utils.garbage")

MOST: Final = 400
"""How many displays are kept up to date; beyond it the oldest stay as they are."""

MODE: Final = "AGENTFLOW_VIEWS"
"""The environment variable that overrides the guess of `attended`: `live` or `still`."""


Bundle = dict[str, Any]
"""One output in every form, by MIME type."""


class Widget(Protocol):
    """A live view or a dashboard."""

    def bundle(self, pinned: Bundle | None = None) -> Bundle:
        """Return the widget's MIME bundle; `pinned` is the static picture to save."""
        ...


class Display:
    """One place in a notebook where an object is shown; `pinned` is its picture if that never changes."""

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
        self._said = ""

    @property
    def subject(self) -> Any:
        """What is shown; None once no variable holds it."""
        return self._subject()

    @property
    def over(self) -> bool:
        """Whether its subject can no longer change."""
        subject = self.subject
        return subject is None or bool(getattr(subject, "closed", False) or getattr(subject, "done", False))

    def publish(self, bundle: Bundle, *, update: bool) -> None:
        """Send a bundle to the front end, unless it has it already."""
        from IPython.display import publish_display_data

        said = bundle["text/plain"] + bundle.get("text/html", "")
        if update and self.view is None and said == self._said:
            return
        self._said = said
        publish_display_data(bundle, transient={"display_id": self.id}, update=update)  # type: ignore[no-untyped-call]

    def freeze(self) -> None:
        """Replace it by the still."""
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


def attended() -> bool:
    """Whether somebody is likely to watch: the front end can ask a person for input."""
    said = os.environ.get(MODE)
    if said in ("live", "still"):
        return said == "live"
    if os.environ.get("SERVER_SOFTWARE", "").startswith("voila"):
        return True
    kernel = getattr(shell(), "kernel", None)
    return bool(getattr(kernel, "_allow_stdin", False))


def show(subject: Any, view: Widget | None, still: Callable[[], Bundle], *, pin: bool) -> bool:
    """Show an object in the notebook, as `still` draws it if there is no view; False outside a notebook.

    With `pin`, the saved notebook gets the picture of this moment.
    """
    if subject is None or shell() is None:
        return False
    _hook()
    display = Display(subject, view if attended() else None, still, still() if pin else None)
    bundle = (display.pinned or still()) if display.view is None else display.view.bundle(display.pinned)
    if display.view is not None or not pin:
        with _lock:
            _displays.append(display)
            del _displays[:-MOST]
    display.publish(bundle, update=False)
    return True


def freeze(subject: Any) -> None:
    """Bring the pictures of an object up to date for the last time."""
    with _lock:
        mine = [each for each in _displays if each.view is None and each.subject is subject]
        _displays[:] = [each for each in _displays if each not in mine]
    for display in mine:
        # The front end may have closed, or the picture fail; neither may disturb the cluster.
        with contextlib.suppress(Exception):
            display.freeze()


def is_displayed(view: object) -> bool:
    """Whether a view stands in the notebook by itself, and not in a layout of its user's."""
    with _lock:
        return any(each.view is view for each in _displays)


def replace(view: object, still: Bundle) -> None:
    """Put a still in the place of a live view, wherever it is displayed."""
    with _lock:
        mine = [each for each in _displays if each.view is view]
        _displays[:] = [each for each in _displays if each not in mine]
    for display in mine:
        if picture := display.pinned or still:
            with contextlib.suppress(Exception):
                display.publish(picture, update=True)


def _end() -> None:
    """Send the last pictures, those of clusters that end with the kernel too, while large messages can be sent."""
    freeze_all()
    for cluster in open_clusters():
        with contextlib.suppress(Exception):
            cluster.close()


def freeze_all() -> None:
    """Freeze every display, at the end of the kernel."""
    with _lock:
        left, _displays[:] = list(_displays), []
    for display in left:
        with contextlib.suppress(Exception):
            display.freeze()


def _hook() -> None:
    """Call us at the end of each cell and of the kernel."""
    found = shell()
    if found in _hooked:
        return
    _hooked.append(found)
    found.events.register("post_run_cell", _after_cell)


def _after_cell(_: Any) -> None:
    """Bring stills up to date before the cell ends: programs that execute notebooks read no later output."""
    with _lock:
        stills = [each for each in _displays if each.view is None]
    for display in stills:
        with contextlib.suppress(AgentflowError):
            display.freeze()
        if display.over:
            with _lock, contextlib.suppress(ValueError):
                _displays.remove(display)


atexit.register(_end)
