"""Hooks the native readers that a call holds, as in a partial, a default or a dict.

Without a cache the program takes such references while no hook is in place, and a function that is sent to another process
has all its globals that way. The submission finds them by name, and the call's process replaces each by its `Proxy`.
"""

from __future__ import annotations

import functools
import importlib
import sys
import weakref
from collections.abc import Sequence
from typing import Any, Final

from agentflow.execution.cache.observing.hints import Hints
from agentflow.execution.cache.observing.hooks import FILE_HOOKS
from agentflow.execution.cache.observing.patches import bypasses_hook, hooked
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.fingerprints.value_hash import is_code
from agentflow.execution.reach.search import links_to_data
from agentflow.introspection.global_names import global_names
from agentflow.introspection.reach import CONTAINERS, Links, cells_of, parts_of, reach

_NAMES: Final = {name for hooks in FILE_HOOKS.values() for name in " ".join(hooks).split()}

_PUBLIC_MODULES: Final = {
    "_duckdb": "duckdb",
    "_sqlite3": "sqlite3",
    "pyarrow._csv": "pyarrow.csv",
    "pyarrow._json": "pyarrow.json",
}
"""Unpickling a reader imports only its extension module, and its hook waits for the public one."""

_MAX_ITEMS: Final = 32
"""A longer container in an argument is taken for data, and is not searched."""

_searched: Final[dict[int, tuple[weakref.ref[Any], Hints, str]]] = {}
"""By the id of some code, the last hints of the submission for which it was searched, and the result. Any thread sets one."""


def reader_in(fingerprinter: Fingerprinter) -> str:
    """Name a native reader that the calls which have been marked may hold, or return ""."""
    names = []
    for hashed in map(fingerprinter.hash_of, fingerprinter.hashed_code()):
        own = [str(getattr(native, "__name__", "")) for native in hashed.natives]
        for fn in hashed.functions:
            # The built-in name is looked up at each call, so the most common reader needs no search.
            if "open" in own and "open" in global_names(fn.__code__) and "open" not in fn.__globals__:
                own.remove("open")
        names += own
    names += [name.decode().rpartition(":")[2] for name in fingerprinter.installed_in_arguments()]
    return min(_NAMES.intersection(names), default="")


def hook_readers(call: functools.partial[Any], hints: Sequence[Hints]) -> str:
    """Hook the readers that a call holds, if its last hints name one. Return the name of one that is left, or ""."""
    left = ""
    if hints[-1].unhooked or any(map(bypasses_hook, call.args)):  # a task may return one
        for extension, public in _PUBLIC_MODULES.items():
            if extension in sys.modules:
                importlib.import_module(public)
        for holder in reach([call], _links_in_arguments):
            _hook_parts(holder, _links_in_arguments(holder))
            if is_code(holder):
                left = left or _hook_code(holder, hints)
    return left


def _links_in_arguments(value: Any) -> Links:
    is_data = issubclass(type(value), CONTAINERS) and len(value) > _MAX_ITEMS
    return Links() if is_data or is_code(value) else links_to_data(value)


def _hook_code(code: Any, hints: Sequence[Hints]) -> str:
    if (known := _searched.get(id(code))) and known[1] is hints[-1]:
        return known[2]
    for holder in reach([code], links_to_data):
        _hook_parts(holder, links_to_data(holder))
    # The fingerprint also looks into what cannot be changed, such as a library's objects.
    left = next((fn.__name__ for fn in Fingerprinter().hash_of(code).natives if bypasses_hook(fn)), "")
    if type(code).__weakrefoffset__:
        _searched[id(code)] = weakref.ref(code, functools.partial(_searched.pop, id(code))), hints[-1], left
    return left


def _hook_parts(holder: Any, links: Links) -> None:
    """Replace the readers that an object refers to directly or in tuples."""
    for link, name, old in parts_of(holder, links):
        if (new := hooked(old)) is old or new is holder:
            continue
        if type(holder) is functools.partial:
            keywords = {key: hooked(value) for key, value in holder.keywords.items()}
            state = hooked(holder.func), hooked(holder.args), keywords, vars(holder) or None
            holder.__setstate__(state)  # type: ignore[attr-defined]
        elif type(holder) is staticmethod:
            staticmethod.__init__(holder, new)
        elif link == "global":
            holder.__globals__[name] = new
        elif link == "closure":
            holder.__closure__[list(cells_of(holder)).index(name)].cell_contents = new
        elif link == "default" and type(name) is int:
            holder.__defaults__ = hooked(holder.__defaults__)
        elif link == "default":
            holder.__kwdefaults__[name] = new
        elif link == "item" and isinstance(holder, dict | list):
            holder[name] = new
        elif link == "attribute":
            (type if isinstance(holder, type) else object).__setattr__(holder, name, new)
