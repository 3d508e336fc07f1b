"""Tells the settings in a small global dict from counters, memo tables and results.

This only selects warnings. In doubt, as for a function without source, a key is no setting.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Sequence
from types import FunctionType
from typing import Any, Final

from agentflow.introspection.code_reading import Use, reading_of

MAX_KEYS: Final = 32

_OPERATOR: Final = r"[-+*/|&^%]"


def is_small_dict(value: Any) -> bool:
    """Return whether a value may hold settings, which a `Counter` or a `defaultdict` does not."""
    return type(value) is dict and len(value) <= MAX_KEYS


def keys_read(functions: Sequence[FunctionType], name: str, present: dict[Any, Any]) -> set[Any]:
    """Return the keys of a global dict that all calls may read. A computed key may belong to one call."""
    keys: set[Any] = set()
    for use in _uses(functions, name):
        if use.is_lookup or use.path == ("get",):
            keys.update([use.literal] if use.literal else ())
        elif not _is_write(use):
            keys.update(present, *(reading_of(fn.__code__).strings for fn in functions))
    return keys


def keys_overwritten(fn: FunctionType, name: str) -> set[Any]:
    """Return the keys that a function may set in a global dict, if it always writes before it reads.

    A memo table, a maximum and a value that is loaded on first use are read first.
    """
    first, value = _uses([fn], name)[0], fn.__globals__.get(name, {})
    if not (first.is_unconditional and _is_write(first) and is_small_dict(value)):
        return set()
    is_counter = _may_contain(fn, rf"\b{name}\[.*\]\s*{_OPERATOR}+=")
    if is_counter:
        return set()
    return {*reading_of(fn.__code__).strings, *(() if first.is_store else value)}


def may_write(functions: Sequence[FunctionType], name: str, key: Any) -> bool:
    """Return whether functions may assign a key of a global dict, also under another name."""
    if all(use.is_lookup or use.path == ("get",) for use in _uses(functions, name)):
        return False
    this_or_computed = rf"""['"]{re.escape(str(key))}['"]|[^'"].*"""
    assignment = rf"\[({this_or_computed})\]\s*{_OPERATOR}*=(?!=)|\.update\("
    return any(_may_contain(fn, assignment) for fn in functions)


def _uses(functions: Sequence[FunctionType], name: str) -> list[Use]:
    return [use for fn in functions for use in reading_of(fn.__code__).uses if use.name == name]


def _is_write(use: Use) -> bool:
    return use.is_store or use.path == ("update",)


def _may_contain(fn: FunctionType, pattern: str) -> bool:
    try:
        return bool(re.search(pattern, inspect.getsource(fn.__code__)))
    except Exception:  # there is no source, or its file was edited and cannot be tokenized
        return True
