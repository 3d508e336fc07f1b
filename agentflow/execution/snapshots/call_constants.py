"""Finds the *constants* of some calls: the sentinels, strings and tuples that the program may compare with `is`.

    MISSING = object()
    def lookup(key):
        return table.get(key, MISSING)

    cluster.submit(lookup, "a").result() is MISSING

Unpickling would create another object, and the comparison would be false. `serialization.constants` keeps the identity of
the objects that are found here. Each adds to the time of every result, so the search is limited to what is near the
function. It runs at submission, on the submitting thread.
"""

from __future__ import annotations

import itertools
import re
import sys
from collections.abc import Iterator, Sequence
from types import FunctionType, ModuleType
from typing import Any, Final

from agentflow.core.scheduling import Call
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.values.plain_data import are_immutable
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.search import Search, is_users_function, links_to_data
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.introspection.reach import CONTAINERS, SCALARS, walk
from agentflow.objects.small_results import MAX_BYTES
from agentflow.serialization.constants import Constants, constant_for
from agentflow.serialization.pickling import is_found_by_name

MAX_ITEMS: Final = 64
"""How many items of containers are searched in all, and how many other globals `with_namespace` may add."""

MAX_OBJECTS: Final = 2000
"""How many objects are searched, the nearest first."""

MAX_GLOBAL_LENGTH: Final = 40
"""The longest string or tuple that `with_namespace` adds. A longer one is probably data, not a marker."""

_AUTOMATIC_NAME: Final = re.compile(r"_i*\d*|__\w*")
"""The globals that the user has not defined: IPython's history, such as `_`, `_3` and `_i3`, and those like `__name__`."""


def constants_in(search: Search, calls: Sequence[Call], *, with_namespace: bool = False) -> Constants:
    """Return the constants in the variables, attributes and arguments that some calls reach, but not in a map's items.

    `with_namespace` adds the short constants among the globals that the functions do not mention. A call may still get
    one in an item, and return it, as in `cluster.map(lambda x: x, [1, MISSING])`.

    Examples
    --------
    >>> __name__ = "__main__"  # as in a notebook
    >>> MISSING = "<missing>"
    >>> def lookup(key):
    ...     return {}.get(key, MISSING)
    >>> constants_in(Search(), [Call(lookup, (1,))]).values
    ['<missing>']
    """
    if type(calls) is CallColumns:
        calls = [calls.shared]
    roots = [part for call in calls for part in (call.fn, *call.args, *call.kwargs.values())]
    reached = list(itertools.islice(walk(roots, _LimitedSearch(search).parts_of, id), MAX_OBJECTS))
    values = list(filter(_is_constant, reached))
    if with_namespace:
        values += itertools.islice(_short_globals(reached), MAX_ITEMS)
    variables = _imported_variables(reached) if values else {}
    return Constants(constant_for(value, variables.get(id(value))) for value in values)


class _LimitedSearch:
    """Lists the parts of objects for one search, which enters containers until it has used up `MAX_ITEMS`."""

    def __init__(self, search: Search) -> None:
        self._search = search
        self._items_left = MAX_ITEMS

    def parts_of(self, value: Any) -> list[Any]:
        if type(value) in SCALARS:
            return []
        if isinstance(value, Wrapper):
            return [value.fn]
        if issubclass(type(value), CONTAINERS):
            if len(value) > self._items_left:
                return []
            self._items_left -= len(value)
        parts = self._search.parts_of(value, links_to_data(value))
        return [part.value for part in parts if not str(part.name).startswith("__")]  # such as `__doc__`


def _is_constant(value: Any) -> bool:
    """Return whether a value is immutable, may be part of a small result, and is another object after unpickling."""
    kind = type(value)
    if kind in (str, bytes):
        return 1 < len(value) <= MAX_BYTES  # Python has only one of each shorter string
    if kind is tuple:
        return 0 < len(value) <= MAX_BYTES and are_immutable([value], _is_scalar_or_sentinel)
    return kind is object


def _is_scalar_or_sentinel(kind: type) -> bool:
    return kind in SCALARS or kind is object


def _short_globals(reached: Sequence[Any]) -> Iterator[Any]:
    """Yield the short constants among all globals of the user's functions."""
    namespaces = {id(fn.__globals__): fn.__globals__ for fn in filter(is_users_function, reached)}
    for namespace in namespaces.values():
        for name, value in namespace.copy().items():  # a running task may assign a global
            is_sentinel = type(value) is object
            is_short = type(value) in (str, tuple) and len(value) <= MAX_GLOBAL_LENGTH
            if (is_sentinel or is_short) and not _AUTOMATIC_NAME.fullmatch(name) and _is_constant(value):
                yield value


def _imported_variables(reached: Sequence[Any]) -> dict[int, tuple[str, str]]:
    """Return the module and the name of each variable in the user's imported modules, by the `id` of its value.

    A process that imports `helpers` creates its own `helpers.MISSING`, and has to use that object for the constant.
    """
    modules = set()
    for value in reached:
        if type(value) is ModuleType:
            modules.add(value.__name__)
        elif type(value) is FunctionType and is_found_by_name(value):
            modules.add(value.__module__)
    imported = [module for module in modules if module in sys.modules and module != "__main__"]
    return {
        id(value): (module, name)
        for module in sorted(filter(is_local, imported))
        for name, value in vars(sys.modules[module]).copy().items()
    }
