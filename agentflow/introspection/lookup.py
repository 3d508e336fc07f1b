"""Looks up classes and functions by name, without importing anything."""

import sys
from typing import Any


def find_named(module: str, qualname: str) -> Any:
    """Return the object with a qualified name in an imported module, or None."""
    found: Any = sys.modules.get(module)
    for part in qualname.split("."):
        found = getattr(found, part, None)
    return found


def is_a(value: Any, module: str, *names: str) -> bool:
    """Return whether a value is an instance of one of a library's classes, without importing the library."""
    return issubclass(type(value), tuple(getattr(sys.modules.get(module), name, ()) for name in names))
