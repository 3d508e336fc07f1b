"""Resolves the `lazy import` statements of Python 3.15, whose placeholders can be neither pickled nor hashed."""

from __future__ import annotations

import contextlib
import sys
import types
from typing import Any, Final

from agentflow.introspection.code_reading import reading_of

LAZY_IMPORT: Final = getattr(types, "LazyImportType", None)


def resolve_lazy_imports(fn: types.FunctionType) -> None:
    """Import what a function names through its globals, as running all its branches would."""
    for use in reading_of(fn.__code__).uses if LAZY_IMPORT else ():
        value = resolved(fn.__globals__, use.name) if use.scope == "global" else None
        for name in use.path or ():
            if type(value) is not types.ModuleType:
                break
            # After `lazy import xml.dom`, the package has no placeholder for its module.
            pending, prefix = list(getattr(sys, "lazy_modules", ())), f"{value.__name__}.{name}."
            if name not in vars(value) and any(f"{each}.".startswith(prefix) for each in pending):
                with contextlib.suppress(Exception):
                    getattr(value, name)
            value = resolved(vars(value), name)


def resolved(namespace: dict[str, Any], name: str) -> Any:
    """Return a variable after its lazy import. If that fails the placeholder stays, since the code may never use it.

    A function that names the placeholder is not cached, and finds the name undefined in another process.
    """
    if type(namespace.get(name)) is LAZY_IMPORT:
        with contextlib.suppress(Exception):
            namespace[name] = namespace[name].resolve()
    return namespace.get(name)
