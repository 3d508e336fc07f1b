"""Finds the strings in a call's arguments, which may lead to other inputs.

A query names globals in a string, and a string from lxml's `xpath` leads to its document. Such a string is hashed as its text,
so that a scraper keeps its results when the rest of a page changes. The document counts only for code that names `getparent`.
"""

from __future__ import annotations

import functools
import gc
import sys
from collections.abc import Iterable
from types import FunctionType
from typing import Any, Final

from agentflow.core.scheduling import MapHandle, TaskHandle
from agentflow.core.scheduling.argument_search import ATOMS
from agentflow.core.values.value_copies import library_of
from agentflow.execution.fingerprints.value_hash import is_code
from agentflow.execution.reach.search import functions_called
from agentflow.introspection.code_reading import reading_of
from agentflow.serialization.documents import has_document, is_xpath_string, path_to, root_of

WITHOUT_CODE: Final = ATOMS | {TaskHandle, MapHandle}


def names_getparent(functions: Iterable[FunctionType]) -> bool:
    """Return whether functions may follow a string from `xpath` to its document."""
    is_imported = "lxml.etree" in sys.modules
    return is_imported and any("getparent" in reading_of(fn.__code__).names for fn in functions)


def unhashed_document(call: functools.partial[Any]) -> str:
    """Return the reason not to cache a call that may have read a document through the result of another task, or ""."""
    if "lxml.etree" not in sys.modules or not names_getparent(functions_called([call.func])):
        return ""
    if not origins_of(strings_in((call.args, call.keywords))):
        return ""
    return "it may call getparent() on a string from another task, whose document cannot be compared"


def origins_of(strings: Iterable[str]) -> list[Any]:
    """Return the document of each string from `xpath`, and its place there."""
    origins: list[Any] = []
    text: Any
    for text in filter(is_xpath_string, strings):
        if (parent := text.getparent()) is not None:
            origins += [root_of(parent), (path_to(parent), text.is_tail, text.attrname)]
    return origins


def strings_in(value: Any) -> list[str]:
    """List the strings in an argument, except those in code, arrays and tables."""
    strings: list[str] = []
    seen: set[int] = set()
    level = [value]
    while level:
        strings += [item for item in level if isinstance(item, str)]
        holders = {
            id(item): item
            for item in level
            if type(item) not in WITHOUT_CODE and id(item) not in seen and not is_code(item)
            if library_of(type(item)) not in ("numpy", "pandas") and not has_document(item)
        }
        seen.update(holders)
        level = gc.get_referents(*holders.values())
        level += [key for holder in holders.values() if type(holder) is dict for key in holder]
    return strings
