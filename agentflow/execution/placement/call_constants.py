"""Finds the sentinels, strings and tuples that calls can name, and that the program may therefore look for with `is`."""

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
from agentflow.execution.cache.fingerprints.code_origin import is_local
from agentflow.execution.submission.arguments import Wrapper
from agentflow.execution.submission.definitions import is_users_function, links_to_data
from agentflow.introspection.reach import CONTAINERS, SCALARS, parts_of, walk
from agentflow.objects.small_results import MAX_BYTES
from agentflow.serialization.constants import Constants, constant_for
from agentflow.serialization.pickling import is_found_by_name

MAX_ITEMS: Final = 64
"""How many items of containers are searched in all. Each constant adds to the time of every result."""

MAX_OBJECTS: Final = 2000
"""How many objects are searched, the nearest first."""

SHORT: Final = 40

_HISTORY: Final = re.compile(r"_i*\d*|__\w*")


def constants_in(calls: Sequence[Call], *, with_namespace: bool = False) -> Constants:
    """Return the constants in the variables, attributes and arguments that some calls reach, but not in a map's items.

    `with_namespace` adds the short ones among the other globals, which a call may pass on from its arguments.
    """
    calls = [calls.shared] if type(calls) is CallColumns else calls
    items_left = MAX_ITEMS

    def following(value: Any) -> list[Any]:
        nonlocal items_left
        if isinstance(value, Wrapper):
            return [value.fn]
        if issubclass(type(value), CONTAINERS):
            if len(value) > items_left:
                return []
            items_left -= len(value)
        parts = [] if type(value) in SCALARS else parts_of(value, links_to_data(value))
        return [part.value for part in parts if not str(part.name).startswith("__")]

    roots = [part for call in calls for part in (call.fn, *call.args, *call.kwargs.values())]
    reached = list(itertools.islice(walk(roots, following, id), MAX_OBJECTS))
    values = list(filter(_is_constant, reached))
    if with_namespace:
        values += itertools.islice(_short_globals(reached), MAX_ITEMS)
    variables = dict(_imported_variables(reached)) if values else {}
    return Constants(constant_for(value, variables.get(id(value))) for value in values)


def _is_constant(value: Any) -> bool:
    """Return whether a value is immutable, may be part of a small result, and is another object after unpickling."""
    kind = type(value)
    if kind in (str, bytes):
        return 1 < len(value) <= MAX_BYTES  # Python has only one of each shorter string
    if kind is tuple:
        return 0 < len(value) <= MAX_BYTES and are_immutable([value], _is_atom)
    return kind is object


def _short_globals(reached: Sequence[Any]) -> Iterator[Any]:
    """Yield the short constants in the namespaces of the user's functions, apart from IPython's history."""
    for namespace in {
        id(fn.__globals__): fn.__globals__ for fn in filter(is_users_function, reached)
    }.values():
        for name, value in namespace.copy().items():
            is_short = type(value) is object or (type(value) in (str, tuple) and len(value) <= SHORT)
            if is_short and not _HISTORY.fullmatch(name) and _is_constant(value):
                yield value


def _is_atom(kind: type) -> bool:
    return kind in SCALARS or kind is object


def _imported_variables(reached: Sequence[Any]) -> Iterator[tuple[int, tuple[str, str]]]:
    """Yield the id of each variable's value in the user's modules that another process imports, with their names."""
    modules = {value.__name__ for value in reached if type(value) is ModuleType}
    modules |= {
        value.__module__ for value in reached if type(value) is FunctionType and is_found_by_name(value)
    }
    for module in sorted(filter(is_local, modules & sys.modules.keys() - {"__main__"})):
        for name, value in vars(sys.modules[module]).copy().items():
            yield id(value), (module, name)
