"""Makes a callback see its sets in a chosen order, and notices calls of `hash` whose result differs between processes."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from types import BuiltinFunctionType, CodeType
from typing import Any, Final

from agentflow.introspection.bytecode import nested_code
from agentflow.introspection.queries import builds_a_set, loops_or_unpacks
from agentflow.model_checker.frozen import ThawedSet
from agentflow.model_checker.problem import user_location

ORDERS: Final[tuple[Callable[[list[Any]], list[Any]], ...]] = (
    lambda items: items,
    lambda items: items[::-1],
    lambda items: items[1:] + items[:1],
)
"""Permutations of a set's sorted members. Every pair occurs in both orders, and no member keeps its position."""

_CONSUMERS: Final = frozenset(
    {"list", "tuple", "dict", "deque", "Counter", "OrderedDict", "fromkeys", "extend", "extendleft", "update"}
    | {"iter", "enumerate", "zip", "map", "filter", "reduce", "sum", "str", "repr", "format", "join"}
    | {"max", "min", "sorted", "nlargest", "nsmallest", "mode"}
)
"""Functions of the standard library, besides `itertools`, that iterate over an argument and do not keep it."""


class HashOrder:
    """The hooks that instrumented code calls.

    Attributes
    ----------
    permute : callable
        One of `ORDERS`.
    iterated : dict
        An ordered set of the places that have iterated over a set of several members.
    set_type : type
        A set that iterates in the chosen order, also in code that is not instrumented.
    """

    def __init__(self, obstacles: dict[str, None]) -> None:
        self.permute = ORDERS[0]
        self.iterated: dict[str, None] = {}
        self._obstacles = obstacles
        order = self

        class OrderedSet(ThawedSet):
            def __iter__(self) -> Iterator[Any]:
                if len(self) > 1:
                    order.iterated[user_location()] = None
                return iter(order.permute(sorted(super().__iter__(), key=repr)))

            def __repr__(self) -> str:
                # The inherited method shows the name of this class, and in newer Pythons bypasses `__iter__`.
                return f"{{{', '.join(map(repr, self))}}}" if self else "set()"

            def pop(self) -> Any:
                return order._pop(self)

        def keeping_order(name: str) -> Callable[..., Any]:
            return lambda *args: self.iterable(getattr(set, name)(*args))

        for name in ("__sub__", "__and__", "__or__", "copy", "difference", "intersection", "union"):
            setattr(OrderedSet, name, keeping_order(name))
        self.set_type: type[set[Any]] = OrderedSet

    def iterable(self, value: Any) -> Any:
        """Return what to iterate over in place of `value`."""
        return self.set_type(value) if type(value) is set or type(value) is frozenset else value

    def callee(self, function: Any) -> Any:
        """Return what to call in place of `function`."""
        if function is hash:
            # A `__hash__` method only places its object in a set or a dict.
            return hash if sys._getframe(1).f_code.co_name == "__hash__" else self._hash
        name = getattr(function, "__name__", "")
        if isinstance(function, BuiltinFunctionType) and isinstance(function.__self__, set):
            return (lambda: self._pop(function.__self__)) if name == "pop" else function
        module = getattr(function, "__module__", None) or "builtins"
        if module != "itertools" and not (name in _CONSUMERS and module in sys.stdlib_module_names):
            return function
        return lambda *args, **options: function(
            *[self._hash if each is hash else self.iterable(each) for each in args],
            **{key: self._hash if each is hash else each for key, each in options.items()},
        )

    def _pop(self, members: Any) -> Any:
        for first in self.iterable(members):
            members.remove(first)
            return first
        return set.pop(members)

    def _hash(self, value: Any) -> int:
        if not _is_numeric(value):
            advice = "use zlib.crc32(repr(value).encode())"
            self._obstacles[f"{user_location()} calls hash, which differs between processes; {advice}"] = None
        return hash(value)


def _is_numeric(value: Any) -> bool:
    return all(map(_is_numeric, value)) if isinstance(value, tuple) else isinstance(value, int | float)


def may_depend_on_hashes(code: CodeType) -> bool:
    """Return whether code that cannot be instrumented calls `hash`, or both makes a set and iterates over something."""
    if code.co_name == "__hash__":
        return False
    names = {name for each in nested_code(code) for name in each.co_names}
    if "hash" in names:
        return True
    makes_a_set = not names.isdisjoint({"set", "frozenset"}) or builds_a_set(code)
    return makes_a_set and (not names.isdisjoint(_CONSUMERS | {"pop"}) or loops_or_unpacks(code))
