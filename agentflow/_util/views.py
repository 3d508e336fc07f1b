"""How an object finds its notebook views without importing the notebook package.

Law: a display never raises and never imports more than it needs. If a view fails, the text is shown, with a line that
says why.

`PROVIDER` is the one upward reference of the package. It is a name, imported on the first display, so
that a cluster in a script never loads the notebook.
"""

from __future__ import annotations

import contextlib
import html
import importlib
import re
import weakref
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Final, TypeVar

from agentflow._util.text import visible_lines
from agentflow.errors import InvalidConfig

PROVIDER: Final = "agentflow.notebook"

View = Callable[[Any], Any]
_V = TypeVar("_V", bound=View)
_registry: dict[tuple[str, type], View] = {}
_unshown: dict[int, str] = {}
"""Why an object's live view failed, kept until the other forms of the same display report it."""

_farewells: weakref.WeakKeyDictionary[Any, list[Callable[[], None]]] = weakref.WeakKeyDictionary()


def view(kind: str, subject: type) -> Callable[[_V], _V]:
    """Register a function as the view of this kind for objects of a type and its subclasses.

    Parameters
    ----------
    kind : str
        `text` and `html` are what every display carries; `display` shows the live view itself and says whether
        it did; `widget` gives it to be put into a layout. Others are asked for by name.
    subject : type
        What it shows.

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


def at_end(subject: Any, fn: Callable[[], None]) -> None:
    """Call `fn` when the object has ended."""
    _farewells.setdefault(subject, []).append(fn)


def ended(subject: Any) -> None:
    """Tell the views of an object that it will not change any more."""
    for fn in _farewells.pop(subject, ()):
        # A view's failure is not the object's.
        with contextlib.suppress(Exception):
            fn()


class Viewable:
    """Mixin for objects that a notebook cell can display. It costs nothing until then."""

    __slots__ = ()

    _aside: ClassVar[frozenset[str]] = frozenset()
    """Names for use within the package: Tab and `dir` leave them out."""

    def __dir__(self) -> list[str]:
        aside = {name for each in type(self).__mro__ for name in vars(each).get("_aside", ())}
        is_private = re.compile(r"_(?!_)").match
        return [name for name in super().__dir__() if name not in aside and not is_private(name)]

    def _repr_mimebundle_(self, include: Any = None, exclude: Any = None) -> Mapping[str, Any]:
        """Return every form in which a front end may show the object."""
        bundle: dict[str, Any] = {}
        failures = []
        for kind, mime in (("text", "text/plain"), ("html", "text/html")):
            try:
                draw = find(kind, type(self))
                if draw is not None:
                    bundle[mime] = draw(self)
            except Exception as error:
                # A picture must never break the experiment: the text says what failed.
                failures.append(f"({kind} view failed: {type(error).__name__}: {error})")
        if (why := _unshown.pop(id(self), "")) and "text/html" in bundle:
            bundle["text/html"] = f"<p>{html.escape(why)}</p>{bundle['text/html']}"
        failures += [why] if why else []
        text = bundle.get("text/plain") or repr(self)
        bundle["text/plain"] = visible_lines("\n".join([text, *failures]))
        return bundle

    def __rich__(self) -> Any:
        """Return what rich prints in a terminal: the object's rich view, or its text."""
        with contextlib.suppress(Exception):
            draw = find("rich", type(self))
            if draw is not None:
                return draw(self)
        # A name in brackets is a name and not rich's markup, so the text is wrapped.
        return importlib.import_module("rich.text").Text(self._repr_mimebundle_()["text/plain"])

    def _ipython_display_(self) -> None:
        """Show the live view where a notebook can hold one; raising sends IPython on to the other forms."""
        shown = False
        try:
            show = find("display", type(self))
            shown = show is not None and show(self)
        except Exception as error:
            _unshown[id(self)] = f"(live view failed: {type(error).__name__}: {error})"
        if not shown:
            raise NotImplementedError


class Watchable(Viewable):
    """Mixin for objects that have a live view."""

    __slots__ = ()

    def watch(self, part: str = "") -> Any:
        """Return the live view as a widget, to be shown or put into an ipywidgets layout.

        Parameters
        ----------
        part : str
            Show only one part of a cluster or simulation: `runs`, `queue`, `workers`, `locks`, `agents`, `messages` or
            `refused` peers; or all of it in a `line`.
        """
        make = find(f"widget {part}".strip(), type(self))
        if make is None:
            raise InvalidConfig(f"{type(self).__name__} has no live view {part!r}", field="part")
        return make(self)
