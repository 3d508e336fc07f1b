"""Tells the attributes that hold an object's state from those that only remember what can be computed again."""

from __future__ import annotations

from collections.abc import Container
from typing import Any

from agentflow.errors.user_code import is_library_module


def own_attributes(value: Any) -> dict[str, Any]:
    """Return a copy of an object's `__dict__`, without running its code; empty if it has none."""
    if not type(value).__dictoffset__:
        return {}
    return dict(object.__getattribute__(value, "__dict__"))


def is_library_class(kind: type) -> bool:
    """Return whether a class belongs to a library. `__main__` may have a library's file, as under `python -m`."""
    return kind.__module__ != "__main__" and is_library_module(kind.__module__)


def is_cache(kind: type, name: str) -> bool:
    """Return whether an attribute is a cached property, or one that a library calls a cache."""
    descriptor = type(next((vars(base)[name] for base in kind.__mro__ if name in vars(base)), None))
    if "cache" in descriptor.__name__.lower():  # `functools.cached_property`, or a library's own
        return not hasattr(descriptor, "__set__")
    return is_library_class(kind) and "cache" in name.lower()


def lost_attributes(value: Any, kept: Container[str]) -> list[str]:
    """Name the attributes of an object that matter, and that are not among those which its pickle has `kept`.

    What a library leaves out of its own private attributes does not matter.

    Examples
    --------
    >>> from types import SimpleNamespace
    >>> lost_attributes(SimpleNamespace(url="a", region="b", _socket=None), ["url"])
    ['region']
    """
    kind = type(value)
    missing = [name for name in own_attributes(value) if type(name) is str and name not in kept]
    if missing and is_library_class(kind):
        missing = [name for name in missing if not name.startswith("_")]
    return [name for name in missing if not is_cache(kind, name)]
