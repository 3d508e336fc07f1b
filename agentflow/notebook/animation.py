"""Spares the frames of an animation their PNGs, each of which takes a process to draw.

A cell counts as an animation from the moment that it clears or updates an output after showing a picture. Its further
pictures are *frames*. They are sent without a PNG, and when the cell ends, an update adds one to those that are still shown.
An update never creates an output, so one that is sent in vain does no harm.

A picture in an `Output` widget gets no PNG, since no export includes the contents of a widget.
"""

from __future__ import annotations

import functools
import sys
import threading
import uuid
from collections.abc import Callable, Mapping
from types import FrameType
from typing import Any

from agentflow._util.views import view
from agentflow.introspection.cells import current_cell, current_shell
from agentflow.notebook.printing import printable


@view("png", dict)
def with_png_unless_frame(bundle: dict[str, Any]) -> dict[str, Any]:
    """Return the MIME bundle that an object offers to IPython, with a PNG unless it is displayed as a frame."""
    # The result of a cell is not published by `display`, so it could not be updated.
    call = _call_of_display()
    if call is None:
        return printable(bundle)
    if _is_in_output_widget():
        return bundle
    cell = _running_cell()
    if cell is not None and cell.takes_as_frame(call.f_locals.get("objs", ()), bundle["text/html"]):
        return bundle
    return printable(bundle)


def is_frame() -> bool:
    """Return whether an output that is published now should have no PNG. If so, pass it to `add_frame` afterwards."""
    if _is_in_output_widget():
        return True
    cell = _running_cell()
    return cell is not None and cell.is_animation


def add_frame(display_id: str, add_png: Callable[[], None]) -> None:
    """Call `add_png` at the end of the cell, unless the output has been replaced by then."""
    if _cell is not None and not _is_in_output_widget():
        _cell.add_frame(display_id, add_png)


class _Cell:
    """Follows the outputs of the running cell, from its first picture on. The main thread owns it.

    Attributes
    ----------
    publisher : DisplayPublisher
        That of the shell. `%%capture` replaces it for a while.
    is_animation : bool
        Whether the cell has cleared or updated an output.
    """

    def __init__(self, publisher: Any) -> None:
        self.publisher = publisher
        self.is_animation = False
        self._has_hook = hasattr(publisher, "register_hook")  # from ipykernel 6.25 on
        self._frames: dict[str, Callable[[], None]] = {}
        """For each frame that is still shown, by its display id, the function that adds its PNG."""
        self._own_ids: set[str] = set()
        """The frames that this cell has created. Clearing it leaves those that it has updated in other cells."""
        self._is_clear_pending = False
        self._next_html: str | None = None
        """The HTML of the frame that `display` is about to publish."""
        self._latest_object: object = None
        if self._has_hook:
            publisher.register_hook(self._on_message)

    def takes_as_frame(self, objects: tuple[object, ...], html: str) -> bool:
        """Return whether a picture is a frame, given the arguments of the call of `display` that is to publish it."""
        if self._has_hook:
            self._next_html = html if self.is_animation else None
            return self.is_animation
        # Only ipykernel tells what is cleared. Elsewhere an object that is displayed again counts as a frame.
        is_repeated = len(objects) == 1 and objects[0] is self._latest_object
        self._latest_object = objects[0] if objects else None
        return is_repeated

    def add_frame(self, display_id: str, add_png: Callable[[], None]) -> None:
        """Record a frame that has been published as a new output."""
        self._frames[display_id] = add_png
        self._own_ids.add(display_id)

    def _on_message(self, message: dict[str, Any]) -> dict[str, Any]:
        """Note what a message to the front end replaces, and give a frame a display id if it has none."""
        if _is_in_output_widget():
            return message
        kind, content = message["msg_type"], message["content"]
        if kind == "clear_output":
            self.is_animation = True
            self._is_clear_pending = True
            if not content["wait"]:
                self._clear()
            return message
        is_update = kind == "update_display_data"
        if is_update:
            self.is_animation = True
        elif self._is_clear_pending:
            self._clear()
        display_id = content["transient"].get("display_id")
        self._frames.pop(display_id, None)
        if self._next_html is not None and content["data"].get("text/html") == self._next_html:
            self._next_html = None
            display_id = display_id or f"agentflow-{uuid.uuid4().hex}"
            content["transient"] = {**content["transient"], "display_id": display_id}
            self._frames[display_id] = functools.partial(self._add_png, content)
            if not is_update:
                self._own_ids.add(display_id)
        return message

    def _clear(self) -> None:
        self._is_clear_pending = False
        for display_id in self._own_ids:
            self._frames.pop(display_id, None)
        self._own_ids.clear()

    def _add_png(self, content: dict[str, Any]) -> None:
        data = printable(content["data"])
        if data != content["data"]:
            self.publisher.publish(data, content["metadata"], transient=content["transient"], update=True)

    def end(self) -> None:
        """Stop following the cell, and add the PNGs of the frames that it has left."""
        if self._has_hook:
            self.publisher.unregister_hook(self._on_message)
        for add_png in self._frames.values():
            add_png()


_cell: _Cell | None = None


def _running_cell() -> _Cell | None:
    """Return the cell that this thread is running, or None if a picture needs its PNG at once."""
    global _cell
    shell = current_shell()
    is_running = shell is not None and shell.displayhook.exec_result is not None
    if not (is_running and _is_main_thread()) or _is_console():
        return None
    if _open_widgets() is None:  # clearing a widget would look like clearing the cell
        return None
    if _cell is None:
        _cell = _Cell(shell.display_pub)
        if _end_cell not in shell.events.callbacks["post_execute"]:
            shell.events.register("post_execute", _end_cell)
    return _cell if _cell.publisher is shell.display_pub else None


def _end_cell() -> None:
    global _cell
    # The event also follows each message to a widget, which another thread may handle during a cell.
    if _cell is not None and _is_main_thread():
        ended, _cell = _cell, None
        ended.end()


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _is_console() -> bool:
    """Return whether the front end may be the Qt console, which ignores updates and shows a picture only as its PNG."""
    return bool(_request().get("content", {}).get("allow_stdin")) and current_cell() is None


def _call_of_display() -> FrameType | None:
    """Return the stack frame of IPython's `display`, if this thread is in a call of it."""
    module = sys.modules.get("IPython.display")
    frame: FrameType | None = sys._getframe(1) if module else None
    while module and frame and frame.f_code is not getattr(module.display, "__code__", None):
        frame = frame.f_back
    return frame


def _is_in_output_widget() -> bool:
    """Return whether an `Output` widget captures the outputs of the current request, as in `with out:`."""
    widgets = _open_widgets()
    if not widgets:
        return False
    output_class = sys.modules["ipywidgets"].Output
    request_id = _request().get("header", {}).get("msg_id")
    return any(isinstance(each, output_class) and each.msg_id == request_id for each in widgets)


def _open_widgets() -> list[Any] | None:
    """List the open widgets, or return None if this version of ipywidgets does not tell."""
    module = sys.modules.get("ipywidgets.widgets.widget")
    if module is None:
        return []
    # The registry has no public name from ipywidgets 8 on.
    registry = getattr(module, "_instances", vars(module.Widget).get("widgets"))
    return list(registry.values()) if isinstance(registry, Mapping) else None


def _request() -> dict[str, Any]:
    """Return the message to which the shell's outputs belong, as `Output` does. It is empty without ipykernel."""
    return getattr(current_shell(), "get_parent", dict)() or {}
