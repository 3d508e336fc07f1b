"""Detects state that nodes share because they run in one process: class attributes, defaults, closures and globals.

Nodes must communicate only by messages, so everything that their code can reach without an instance is watched.
"""

from __future__ import annotations

import collections
import enum
import functools
import operator
import sys
import types
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any, Final, NamedTuple, Self

from agentflow.check.object_state import own_attributes, state_bytes
from agentflow.check.verdict import Verdict, violated
from agentflow.core.custom_nodes.context import ATOMS
from agentflow.errors.suspect_results import warn_of_results
from agentflow.errors.user_code import is_library_module
from agentflow.introspection.global_names import assigned_globals, global_names
from agentflow.introspection.reach import ABSENT, content_of, defaults_of

SHARING = "nodes share only messages"

_WRAPPED: Final = ("__func__", "__wrapped__", "fget", "fset", "func", "args", "keywords")
"""Where methods, properties, partials and caches keep the function that they wrap."""

_WRAPPERS: Final = (
    *(types.MethodType, staticmethod, classmethod, property),
    *(functools.partial, functools.partialmethod, functools.cached_property, type(functools.cache(len))),
)


class _Watched(NamedTuple):
    """A mutable object and its initial content."""

    name: str
    read: Callable[[], list[Any]]
    first: list[Any]
    write: Callable[[list[Any]], None] | None

    def has_changed(self) -> bool:
        now = self.read()
        if self.write is None:
            return now != self.first
        return len(now) != len(self.first) or not all(map(operator.is_, now, self.first))


class SharedState:
    """The mutable state that all nodes made by one class or function can reach.

    Parameters
    ----------
    make : object
        The class, a function that makes a node, or something else that nodes can reach.
    has_globals : bool
        Whether to watch the global variables and closures of its functions too.
    without : container of int
        The ids of objects to leave out.

    Attributes
    ----------
    objects : dict
        Every shared object, by its `id`.

    Examples
    --------
    >>> class Node:
    ...     votes = []
    >>> shared = SharedState(Node)
    >>> Node().votes.append("a")
    >>> shared.changed(), Node.votes
    ('votes', ['a'])
    >>> shared.restore()
    >>> shared.changed(), Node.votes
    ('', [])
    """

    def __init__(self, make: Any, *, has_globals: bool = True, without: Container[int] = ()) -> None:
        self.make = make
        self.objects: dict[int, Any] = {}
        self._watched: list[_Watched] = []
        self._modules = {each.__module__ for each in getattr(make, "__mro__", ())} - sys.stdlib_module_names
        left = collections.deque[tuple[str, Any]]([("", make)])
        while left:
            name, value = left.popleft()
            if type(value) in ATOMS or value is ABSENT or id(value) in self.objects or id(value) in without:
                continue
            self.objects[id(value)] = value
            left.extend(self._watch(name, value))
            if has_globals and isinstance(value, types.FunctionType):
                left.extend(self._watch_variables(value))

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self  # a copy of a simulation uses the same classes

    @property
    def size(self) -> int:
        """How many references or bytes `changed` compares."""
        return sum(len(each.first if each.write else each.first[0]) for each in self._watched)

    def has_changed(self) -> bool:
        """Return whether anything has changed."""
        return any(each.has_changed() for each in self._watched)

    def changed(self) -> str:
        """Return the name of a shared variable that has changed, or "" if none has."""
        changes = (each for each in self._watched if each.has_changed())
        return next((each.name or _changed_attribute(each) for each in changes), "")

    def restore(self) -> None:
        """Undo the changes, except those inside objects of libraries."""
        for each in self._watched:
            if each.write is not None and each.has_changed():
                each.write(each.first)

    def _add(
        self, name: str, read: Callable[[], list[Any]], write: Callable[[list[Any]], None] | None
    ) -> list[Any]:
        self._watched.append(_Watched(name, read, read(), write))
        return self._watched[-1].first

    def _watch(self, name: str, value: Any) -> Iterator[tuple[str, Any]]:
        """Watch one object, and yield what it refers to with the name that the user knows it by."""
        parts: list[Any] = []
        if isinstance(value, type | types.ModuleType):
            if self._is_users(value):
                yield from self._watch_attributes("", value)
                parts += getattr(value, "__mro__", ())
        elif isinstance(value, types.FunctionType):
            yield from self._watch_attributes("", value)
            yield from defaults_of(value)
            yield from (value.__kwdefaults__ or {}).items()
            parts.append(getattr(value, "__wrapped__", None))
        elif isinstance(value, _WRAPPERS):
            parts += [getattr(value, each, None) for each in (*_WRAPPED, "__self__")]
        elif isinstance(value, dict):
            parts += self._add(name, lambda: [*value, *value.values()], functools.partial(_refill, value))
        elif isinstance(value, list | set | collections.deque):
            parts += self._add(name, lambda: list(value), functools.partial(_refill, value))
        elif isinstance(value, tuple | frozenset):
            parts += value
        elif isinstance(value, types.SimpleNamespace) or self._is_users(type(value)):
            if not isinstance(value, enum.Enum):
                parts += [each for _, each in self._watch_attributes(name, value)]
                parts.append(type(value))
        elif not hasattr(type(value), "__get__"):
            self._add(name, lambda: [state_bytes(value)], None)
        yield from ((name, each) for each in parts)

    def _watch_attributes(self, name: str, owner: Any) -> Iterator[tuple[str, Any]]:
        def read() -> list[Any]:
            found = {key: value for key, value in own_attributes(owner).items() if key[:2] != "__"}
            return [*found, *found.values()]

        def write(first: list[Any]) -> None:
            before, now = _pairs(first), _pairs(read())
            for key in now.keys() - before.keys():
                delattr(owner, key)
            for key, value in before.items():
                if now.get(key, ABSENT) is not value:
                    setattr(owner, key, value)

        self._add(name, read, write)
        # Of the special attributes, only the methods are the user's.
        return (
            (key, value)
            for key, value in own_attributes(owner).items()
            if key[:2] != "__" or isinstance(value, types.FunctionType)
        )

    def _watch_variables(self, function: types.FunctionType) -> Iterator[tuple[str, Any]]:
        """Watch the closure of a function and the globals that it names."""
        code, namespace = function.__code__, function.__globals__
        if not self._is_users(function):
            return
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            self.objects[id(cell)] = cell
            first = self._add(name, functools.partial(_read_cell, cell), functools.partial(_write_cell, cell))
            yield name, first[0]
        for name in (*global_names(code), *assigned_globals(code)):
            read = functools.partial(_read_global, namespace, name)
            write = functools.partial(_write_global, namespace, name)
            yield name, self._add(name, read, write)[0]

    def _is_users(self, defined: Any) -> bool:
        """Return whether a class, function or module is the user's, and not a library's."""
        if isinstance(defined, types.FunctionType):
            module = defined.__globals__.get("__name__") or ""
        else:
            module = defined.__name__ if isinstance(defined, types.ModuleType) else defined.__module__
        if module in self._modules:
            return True
        return module.partition(".")[0] != "agentflow" and not is_library_module(module)


def sharing_message(shared: SharedState, name: str) -> str:
    """Explain that nodes share the variable `name`."""
    kind = shared.make.__name__ if isinstance(shared.make, type) else "a class"
    return f"all nodes of {kind} share one {name!r}, which is impossible on separate machines: create it in on_start"


def judge_sharing(classes: Iterable[SharedState]) -> Verdict:
    """Check whether nodes have changed state that they all share.

    Examples
    --------
    >>> class Node:
    ...     def __init__(self, votes=[]):
    ...         self.votes = votes
    >>> shared = SharedState(Node)
    >>> Node().votes.append("a")
    >>> print(judge_sharing([shared]).explanation)
    all nodes of Node share one 'votes', which is impossible on separate machines: create it in on_start
    """
    for shared in classes:
        if name := shared.changed():
            return violated(SHARING, sharing_message(shared, name), shared=name)
    return Verdict(SHARING)


def warn_of_sharing(classes: Iterable[SharedState]) -> None:
    """Warn about shared state. It is not an error, because it may only collect values for debugging."""
    verdict = judge_sharing(classes)
    if verdict.is_violated:
        warn_of_results(verdict.explanation)


def _pairs(keys_then_values: list[Any]) -> dict[Any, Any]:
    half = len(keys_then_values) // 2
    return dict(zip(keys_then_values[:half], keys_then_values[half:], strict=True))


def _changed_attribute(watched: _Watched) -> str:
    before, now = _pairs(watched.first), _pairs(watched.read())
    changed = (key for key in now | before if now.get(key, ABSENT) is not before.get(key, ABSENT))
    return str(next(changed, "variable"))


def _refill(container: Any, first: list[Any]) -> None:
    container.clear()
    if isinstance(container, dict):
        for key, value in _pairs(first).items():
            container[key] = value
    else:
        (container.update if isinstance(container, set) else container.extend)(first)


def _read_cell(cell: types.CellType) -> list[Any]:
    return [content_of(cell)]


def _write_cell(cell: types.CellType, first: list[Any]) -> None:
    if first[0] is ABSENT:
        del cell.cell_contents
    else:
        cell.cell_contents = first[0]


def _read_global(namespace: dict[str, Any], name: str) -> list[Any]:
    return [namespace.get(name, ABSENT)]


def _write_global(namespace: dict[str, Any], name: str, first: list[Any]) -> None:
    if first[0] is ABSENT:
        del namespace[name]
    else:
        namespace[name] = first[0]
