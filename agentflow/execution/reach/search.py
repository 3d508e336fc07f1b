"""Finds the user's code that some callables reach, and the variables that it uses.

A submission asks many questions about its functions: which definitions they use, which variables a process needs, which
ones concurrent calls share. It creates one `Search` and passes it to all that ask, so each function is examined once.

The search goes through variables, decorators, classes and modules. It does not enter containers or the attributes of
objects, so large data costs it nothing, and it runs none of the user's code.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Sequence
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

from agentflow.core.scheduling.signatures import name_of
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.introspection.code_reading import Use, reading_of
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.reach import (
    CALLED,
    CONTAINERS,
    SCALARS,
    VARIABLES,
    Links,
    Part,
    cells_of,
    members_along,
    parts_of,
    value_of,
    walk,
)


class Access(NamedTuple):
    """One use of a variable by a function. The examples are for `helpers.seen.append(x)`."""

    fn: Any
    use: Use
    """What the code says: the name "helpers" and the path `("seen", "append")`."""
    value: Any
    """The value of that name, or `ABSENT`."""
    members: list[tuple[ModuleType, str]]
    """Each module along the path, with the name that is looked up in it: `[(helpers, "seen")]`."""
    target: Any
    """The value at which the path leaves the modules: `helpers.seen`."""

    @property
    def name(self) -> str:
        """The name of the target."""
        return self.members[-1][1] if self.members else self.use.name

    @property
    def attributes(self) -> tuple[str, ...]:
        """The rest of the path after the target."""
        return (self.use.path or ())[len(self.members) :]


class Reached:
    """The record of what some callables reach, nearest first.

    It keeps the values of their variables alive, so a run may keep its `functions`, but not the record.

    Attributes
    ----------
    code : list
        The functions, classes and modules, also those of libraries.
    functions : list
        The user's functions among them.
    """

    def __init__(self, values: Iterable[Any], accesses: Callable[[FunctionType], list[Access]]) -> None:
        self.code = list(filter(is_code, values))
        self.functions: list[FunctionType] = list(filter(is_users_function, self.code))
        self._accesses_of = accesses

    @property
    def accesses(self) -> list[Access]:
        """Each use of a variable in the `functions`."""
        return [access for fn in self.functions for access in self._accesses_of(fn)]

    @property
    def names(self) -> set[str]:
        """The names of all globals and attributes in the `functions`."""
        return {name for fn in self.functions for name in reading_of(fn.__code__).names}

    @property
    def has_methods(self) -> bool:
        """Whether any of the `functions` is a method, which the code may never call."""
        return any("." in defined_name(fn) for fn in self.functions)


class Search:
    """Examines each object once, and answers from that. The thread that creates it owns it.

    It does not notice when the program assigns a variable, so it must not outlive its submission.

    Examples
    --------
    >>> cell = {}
    >>> exec("RATE = 2; tax = lambda x: RATE * x; price = lambda x: x + tax(x)", cell)
    >>> reached = Search().reached([cell["price"]])
    >>> reached.functions == [cell["price"], cell["tax"]], [access.name for access in reached.accesses]
    (True, ['tax', 'RATE'])
    """

    def __init__(self) -> None:
        self.accesses_of = functools.cache(accesses_of)
        self._parts: dict[int, tuple[Any, list[Part]]] = {}
        """By `id`. Each entry keeps its object alive."""
        self._records: dict[tuple[int, ...], Reached] = {}
        """By the `id` of each root."""

    def reached(self, roots: Iterable[Any]) -> Reached:
        """Return what some values reach. A class leads to all its methods."""
        roots = [root for root in roots if type(root) not in SCALARS]
        key = tuple(map(id, roots))
        if key not in self._records:
            self._records[key] = Reached(walk(roots, self._following, id), self.accesses_of)
        return self._records[key]

    def called(self, roots: Sequence[Any]) -> Reached:
        """Return what some callables reach, without the methods that no code names and what only those reach."""
        reached = self.reached(roots)
        if not reached.has_methods:
            return reached
        names = {"__call__", *map(name_of, roots)}

        def following(value: Any) -> list[Any]:
            return self._following(value) if is_named(value, names) else []

        # A method that has been named may name others.
        while True:
            values = list(walk(roots, following, id))
            skipped = [value for value in values if not is_named(value, names)]
            called = Reached([value for value in values if is_named(value, names)], self.accesses_of)
            names |= called.names
            if not any(is_named(method, names) for method in skipped):
                return called

    def parts_of(self, value: Any, links: Links) -> list[Part]:
        """List the parts of any value, for a search with rules of its own that also enters data."""
        if is_users_function(value):
            return [part for part in self._parts_toward_code(value) if part.link in links]
        return list(parts_of(value, links))

    def _following(self, value: Any) -> list[Any]:
        return [part.value for part in self._parts_toward_code(value) if type(part.value) not in SCALARS]

    def _parts_toward_code(self, value: Any) -> list[Part]:
        if id(value) not in self._parts:
            is_dead_end = type(value) is ModuleType or type(value) in CONTAINERS
            self._parts[id(value)] = (
                value,
                [] if is_dead_end else list(parts_of(value, _links_to_code(value))),
            )
        return self._parts[id(value)][1]


def functions_in(code: Iterable[Any]) -> list[FunctionType]:
    """List the user's functions that callables reach at present, for a single question."""
    return Search().reached(code).functions


def functions_called(code: Sequence[Any]) -> list[FunctionType]:
    """List the `functions_in` callables, without the methods that none of them names and what only those reach."""
    return Search().called(code).functions


def accesses_of(fn: FunctionType) -> list[Access]:
    """List the uses of variables in a function, and its `import` statements."""
    cells = cells_of(fn)
    found = []
    for use in reading_of(fn.__code__).uses:
        value = value_of(use, fn, cells)
        if use.path and (steps := members_along(value, use.path)):
            members = [(module, name) for (module, _), name in zip(steps, use.path, strict=False)]
            found.append(Access(fn, use, value, members, steps[-1][1]))
        else:
            found.append(Access(fn, use, value, [], value))
    return found


def _links_to_code(value: Any) -> Links:
    """Return the links by which a value leads to the user's code, without going through data."""
    kind = type(value)
    if kind is FunctionType:
        return CALLED | VARIABLES if is_users_function(value) else CALLED
    if issubclass(kind, type):
        return Links({"attribute", "class"} if is_users_class(value) else ())
    return CALLED | {"attribute" if issubclass(kind, Wrapper) else "class"}


def links_to_data(value: Any) -> Links:
    """Return the `_links_to_code`, and those into containers and the user's objects."""
    links: Links = _links_to_code(value) | {"item"}
    is_record = type(value) is SimpleNamespace or is_local(str(type(value).__module__))
    return links | {"attribute"} if is_record else links


def is_code(value: Any) -> bool:
    """Return whether a value is a function, a memoized function, a class or a module."""
    return type(value) in (FunctionType, MEMOIZED, ModuleType) or issubclass(type(value), type)


def is_users_function(value: Any) -> bool:
    """Return whether a value is a function that is not installed."""
    return type(value) is FunctionType and is_local(value.__globals__.get("__name__"))


def is_users_class(cls: type) -> bool:
    """Return whether a class is not installed."""
    return isinstance(cls.__module__, str) and is_local(cls.__module__)


def is_named(value: Any, names: set[str]) -> bool:
    """Return False for the function of a method that has none of these names."""
    return type(value) is not FunctionType or "." not in defined_name(value) or value.__name__ in names


def defined_name(fn: FunctionType) -> str:
    """Return the name in a function's `def`, after that of its class if it is a method."""
    return fn.__code__.co_qualname.rpartition(">.")[2]
