"""Recognizes the objects that can be pickled, but whose copies would not work like the originals.

An object that cannot be pickled, such as a lock, raises an error by itself. These would fail later, or silently:

- It belongs to this process. The copy of a matplotlib figure draws a picture that nobody sees, and the copy of an
  object with `__del__` may release a resource that the original still uses. Agents, futures, the tasks of Dask, the
  objects of asyncio, memory maps and tensors on a GPU belong here too.
- It is code that depends on this process, such as `duckdb.sql`, which uses the process's default connection.
- Its pickle is incomplete. `requests.Session` pickles a fixed list of attributes, and drops those of a subclass.

`contents` asks about each object that it meets, on the thread that submits the calls. An answer is the *culprit*: a
description of the object for messages, or "" if its copy works.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Iterator
from types import FunctionType, ModuleType
from typing import Any, Final

from agentflow._util.live_handles import EngineObject, LiveHandle, future_types
from agentflow._util.text import a_kind
from agentflow.core.values.value_copies import library_of
from agentflow.introspection.attributes import is_library_class, lost_attributes, own_attributes
from agentflow.introspection.code_reading import reading_of
from agentflow.objects.arrays import is_file
from agentflow.objects.copying import is_pickled_by_library, parts_of, reduces_as
from agentflow.serialization.pickling import dumps, unpack

_PROCESS_BOUND_MODULES: Final = ("duckdb", "_duckdb", "multiprocessing", "concurrent.futures.process")
"""They use a connection of this process, or find the program's functions and variables by name."""


def culprit_in_code(code: Any) -> str:
    """Return the module of a function, a class or a module, if that works only in this process.

    Examples
    --------
    >>> import multiprocessing
    >>> culprit_in_code(multiprocessing), culprit_in_code(len)
    ('multiprocessing', '')
    """
    module = code.__name__ if isinstance(code, ModuleType) else str(code.__module__)
    return module if module.startswith(_PROCESS_BOUND_MODULES) else ""


class CopyCheck:
    """Examines the objects of one function's calls, and caches its answers by class. The submitting thread owns it.

    Parameters
    ----------
    is_strict : bool
        Whether an object with an incomplete pickle is a culprit. That is so for `executor="auto"`, which can stay on
        threads. A user who has asked for processes gets them, with a warning if a subclass of theirs loses what
        they have added.

    Attributes
    ----------
    incomplete : str
        Describes the latest object that was found to have an incomplete pickle, or is "".

    Examples
    --------
    >>> class Client:
    ...     def __getstate__(self):
    ...         return {"host": self.host}
    >>> client = Client()
    >>> client.host = "db"
    >>> client.region = "north"
    >>> CopyCheck(is_strict=True).culprit_in_object(client)
    'a Client, whose pickle lacks its attribute `region`,'
    """

    def __init__(self, *, is_strict: bool) -> None:
        self.incomplete = ""
        self._is_strict = is_strict
        # A longer-lived cache would keep the user's classes alive.
        self._is_process_bound: Callable[[type], bool] = functools.cache(_is_process_bound)
        self._has_own_pickling: Callable[[type], bool] = functools.cache(_has_own_pickling)
        self._examined: set[tuple[object, ...]] = set()
        """A class and the names of the attributes, for each object that `_lost_attribute` has examined."""

    def culprit_in_object(self, obj: Any) -> str:
        """Describe an object other than code if its copy would not work, or return ""."""
        kind = type(obj)
        if self._is_process_bound(kind) or _is_outside_memory(obj):
            return a_kind(obj)
        if not self._has_own_pickling(kind):
            return ""
        # Whoever has written a class's pickling knows its attributes, but not those that a subclass adds.
        inherits_pickling = not is_library_class(kind) and is_pickled_by_library(kind)
        if not (self._is_strict or inherits_pickling):
            return ""
        lost = self._lost_attribute(obj)
        if not lost:
            return ""
        self.incomplete = f"{a_kind(obj)}, whose pickle lacks its attribute `{lost}`"
        return f"{self.incomplete}," if self._is_strict else ""  # the message continues after the comma

    def _lost_attribute(self, obj: Any) -> str:
        """Name an attribute that the copy of an object would lack, or return "".

        This may take a round trip through pickle, so it examines only the first object with a class and attribute names.
        """
        shape = (type(obj), *own_attributes(obj))
        if shape in self._examined:
            return ""
        has_attributes_to_lose = bool(lost_attributes(obj, kept=()))
        if not has_attributes_to_lose:
            return ""
        self._examined.add(shape)
        match parts_of(obj):  # as from `__reduce__`: the constructor, its arguments, and the state
            case (_, _, dict(state), *_) if not lost_attributes(obj, kept=state):
                return ""
        # The state lacks some attributes, but the constructor or `__setstate__` may create them again.
        copy = unpack(dumps(obj))
        lost = lost_attributes(obj, kept=own_attributes(copy))
        if not self._is_strict:
            lost = [name for name in lost if not _belongs_to_library(type(obj), name)]
        return lost[0] if lost else ""


def _belongs_to_library(kind: type, name: str) -> bool:
    """Return whether only a library's bases of a class mention an attribute, and so have left it out on purpose."""
    mentioning = [base for base in kind.__mro__ if any(name in names for names in _names_in_methods(base))]
    return bool(mentioning) and all(map(is_library_class, mentioning))


def _names_in_methods(kind: type) -> Iterator[frozenset[str]]:
    for member in vars(kind).values():
        method = member.fget if isinstance(member, property) else member
        if isinstance(method, FunctionType):
            yield reading_of(method.__code__).names


def _is_process_bound(kind: type) -> bool:
    """Return whether the instances of a class work only in the process that has created them."""
    is_handle = issubclass(kind, (LiveHandle, EngineObject, *future_types()))
    owns_resource = hasattr(kind, "__del__")
    is_figure = kind.__module__ == "matplotlib.figure"
    return is_handle or owns_resource or is_figure or library_of(kind) == "asyncio"


def _has_own_pickling(kind: type) -> bool:
    """Return whether a class decides which attributes its instances keep in a pickle."""
    if issubclass(kind, BaseException):
        return False  # `serialization.exceptions` keeps their attributes
    has_instance_dict = bool(kind.__dictoffset__)
    return has_instance_dict and not reduces_as(kind, object)


def _is_outside_memory(obj: Any) -> bool:
    """Return whether an object is an array in a mapped file, or a tensor on a GPU. This imports neither library."""
    if issubclass(type(obj), getattr(sys.modules.get("numpy"), "ndarray", ())):
        return is_file(obj)
    return issubclass(type(obj), getattr(sys.modules.get("torch"), "Tensor", ())) and not obj.is_cpu
