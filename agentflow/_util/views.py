"""A registry of notebook views, which lets objects display themselves without importing the notebook package.

`PROVIDER` is imported on the first display, so a script never loads it. A display never raises: if a view
fails, the object's text is shown with the reason.
"""

from __future__ import annotations

import contextlib
import importlib
import re
import weakref
from collections.abc import Callable, Collection, Mapping
from types import SimpleNamespace
from typing import Any, ClassVar, Final, TypeVar

from agentflow._util.text import visible_lines
from agentflow.errors import InvalidConfig

PROVIDER: Final = "agentflow.notebook"
PNG: Final = "image/png"

View = Callable[[Any], Any]
_V = TypeVar("_V", bound=View)
_registry: dict[tuple[str, type], View] = {}
_live_view_errors: dict[int, str] = {}
"""Why an object's live view failed, kept until the static display reports it."""

_end_callbacks: weakref.WeakKeyDictionary[Any, list[Callable[[], None]]] = weakref.WeakKeyDictionary()


def view(kind: str, subject: type) -> Callable[[_V], _V]:
    """Register a function as the view of this kind for objects of a type and its subclasses.

    Parameters
    ----------
    kind : str
        `text` and `html` are part of every display; `display` shows the live view and returns whether it did;
        `widget` returns the live view for a layout. Other kinds are looked up by name.
    subject : type
        The type that the view displays.

    Examples
    --------
    >>> class Thing(Viewable): ...
    >>> @view("html", Thing)
    ... def thing_html(thing):
    ...     return "<b>a thing</b>"
    >>> Thing()._repr_mimebundle_()["text/html"]
    '<b>a thing</b>'
    """

    def register(function: _V) -> _V:
        _registry[kind, subject] = function
        return function

    return register


def find(kind: str, subject: type) -> View | None:
    """Return the view of this kind for a type, importing the notebook package if needed."""
    importlib.import_module(PROVIDER)
    for base in subject.__mro__:
        if (found := _registry.get((kind, base))) is not None:
            return found
    return None


def offered(
    bundle: dict[str, Any], include: Collection[str] | None, exclude: Collection[str] | None
) -> dict[str, Any]:
    """Add to a MIME bundle what exporters need, and return the types that IPython's arguments select."""

    def is_selected(mime: str) -> bool:
        return (not include or mime in include) and mime not in (exclude or ())

    if is_selected(PNG) and "text/html" in bundle and (printable := find("png", dict)):
        bundle = printable(bundle)
    return {mime: data for mime, data in bundle.items() if is_selected(mime)}


def at_end(subject: Any, fn: Callable[[], None]) -> None:
    """Register a callback for when an object is closed or finishes."""
    _end_callbacks.setdefault(subject, []).append(fn)


def ended(subject: Any) -> None:
    """Notify the views of an object that it will not change again."""
    for fn in _end_callbacks.pop(subject, ()):
        # A failing view must not prevent the object from closing.
        with contextlib.suppress(Exception):
            fn()


class Viewable:
    """Base class of objects that a notebook cell can display."""

    __slots__ = ()

    _hidden: ClassVar[frozenset[str]] = frozenset()
    """Attributes for use within the package, which `dir` and tab completion omit."""

    def __dir__(self) -> list[str]:
        hidden = {name for each in type(self).__mro__ for name in vars(each).get("_hidden", ())}
        is_private = re.compile(r"_(?!_)").match
        return [name for name in super().__dir__() if name not in hidden and not is_private(name)]

    def _repr_mimebundle_(self, include: Any = None, exclude: Any = None) -> Mapping[str, Any]:
        """Return the text, HTML and PNG representations."""
        import html

        bundle: dict[str, Any] = {}
        failures = []
        for kind, mime in (("text", "text/plain"), ("html", "text/html")):
            try:
                draw = find(kind, type(self))
                if draw is not None:
                    bundle[mime] = draw(self)
            except Exception as error:
                # A failing view must not break the cell, so the text reports the error.
                failures.append(f"({kind} view failed: {type(error).__name__}: {error})")
        if (why := _live_view_errors.pop(id(self), "")) and "text/html" in bundle:
            bundle["text/html"] = f"<p>{html.escape(why)}</p>{bundle['text/html']}"
        failures += [why] if why else []
        text = bundle.get("text/plain") or repr(self)
        bundle["text/plain"] = visible_lines("\n".join([text, *failures]))
        return offered(bundle, include, exclude)

    def __rich__(self) -> Any:
        """Return the renderable for rich: the object's terminal view, or its text."""
        with contextlib.suppress(Exception):
            draw = find("rich", type(self))
            if draw is not None:
                return draw(self)
        # Wrapped in Text, so that rich does not read brackets in a name as markup.
        return importlib.import_module("rich.text").Text(self._repr_mimebundle_(exclude=[PNG])["text/plain"])

    def _ipython_display_(self) -> None:
        """Display the live view if the front end supports it. Raising makes IPython use the static forms."""
        if not self._try_live_view("display"):
            raise NotImplementedError

    def _try_live_view(self, kind: str) -> Any:
        """Return the result of a view, or None if there is no such view or it fails."""
        try:
            show = find(kind, type(self))
            return None if show is None else show(self)
        except Exception as error:
            _live_view_errors[id(self)] = f"(live view failed: {type(error).__name__}: {error})"
            return None


class Watchable(Viewable):
    """Base class of objects that have a live view."""

    __slots__ = ()

    def watch(self, part: str = "", **look: Any) -> Any:
        """Return the live view as a widget, to be shown or put into an ipywidgets layout.

        Parameters
        ----------
        part : str
            Show only one part of a cluster or simulation: `runs`, `queue`, `workers`, `locks`, `agents`, `messages` or
            `refused` peers; or all of it in a `line`.
        **look
            For a simulation of custom nodes, `state` colours the nodes and `edges` marks edges, as in `film()`.
        """
        make = find(f"widget {part}".strip(), type(self))
        if make is None:
            raise InvalidConfig(f"{type(self).__name__} has no live view {part!r}", field="part")
        return make(self, **look)

    def _display_(self) -> Any:
        """Return what marimo displays: the live view, or else an object with only the static forms."""
        return self._try_live_view("marimo") or SimpleNamespace(_repr_mimebundle_=self._repr_mimebundle_)
