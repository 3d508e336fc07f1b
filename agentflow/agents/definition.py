"""Tells a function that was defined again, as by an edited cell, from another function of the same name."""

from __future__ import annotations

import functools
import inspect
import linecache
from collections.abc import Callable
from types import CodeType
from typing import Any, NamedTuple


class Definition(NamedTuple):
    """One compiled `def` statement. All closures, bound methods and partials of it have the same `code`."""

    module: str
    code: CodeType
    source: list[str]
    """The lines of the file or cell; empty if they are unknown."""

    def replaces(self, earlier: Definition) -> bool:
        """Return whether this is another version of the same function."""
        code, other = self.code, earlier.code
        if code is other or (self.module, code.co_qualname) != (earlier.module, other.co_qualname):
            return False
        # One text may define a name twice, as in the branches of an `if`.
        in_same_text = bool(self.source) and self.source == earlier.source
        return not in_same_text or code.co_firstlineno == other.co_firstlineno


def definition_of(fn: Callable[..., Any]) -> Definition | None:
    """Return the definition behind a function's decorators and partials, or None if it has no Python code."""
    fn = inspect.unwrap(fn)
    if isinstance(fn, functools.partial):
        return definition_of(fn.func)
    code = getattr(fn, "__code__", None)
    if not isinstance(code, CodeType):
        return None
    linecache.checkcache(code.co_filename)  # the module may have been edited and reloaded
    return Definition(fn.__module__, code, linecache.getlines(code.co_filename))
