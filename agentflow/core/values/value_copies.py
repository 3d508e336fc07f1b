"""Exact copies of user values, and a comparison that detects whether a value still matches its copy.

A copy has the same types as its original and shares only immutable objects with it. Objects that several
originals share are shared by their copies too.
"""

from __future__ import annotations

import copy
import dataclasses
import datetime
import decimal
import fractions
import functools
import pathlib
import sys
import types
from collections.abc import Hashable, Iterable
from enum import Enum
from typing import Any, Final

import msgspec

from agentflow.errors import InvalidConfig

ATOMS: Final = frozenset({type(None), bool, int, float, complex, str, bytes, type(...), range})
_VALUES: Final = (
    *(datetime.date, datetime.time, datetime.timedelta, datetime.tzinfo),
    *(decimal.Decimal, fractions.Fraction, Enum, type),
)
"""Immutable types whose `==` compares the whole value."""

_NO_DATA: Final = (
    *(types.FunctionType, types.BuiltinFunctionType, types.MethodType),
    *(types.ModuleType, types.GeneratorType, types.CoroutineType),
)


def library_of(kind: type) -> str:
    """Return the top-level package of a class. It is empty for one without a module, such as SymPy's `Function("f")`."""
    module = getattr(kind, "__module__", None)
    return module.partition(".")[0] if isinstance(module, str) else ""


@functools.lru_cache(256)
def is_constant(kind: type) -> bool:
    """Return whether the instances of a class are immutable or are code, and so need no copy.

    Examples
    --------
    >>> is_constant(datetime.date), is_constant(types.FunctionType), is_constant(list)
    (True, True, False)
    """
    library = library_of(kind)
    if library == "numpy":
        np = sys.modules["numpy"]
        return issubclass(kind, np.generic | np.dtype | np.ufunc) and not issubclass(kind, np.void)
    others = (types.FunctionType, types.ModuleType, pathlib.PurePath)
    return kind in ATOMS or kind is object or library == "pyarrow" or issubclass(kind, (*_VALUES, *others))


class CopyMemo(dict[int, Any]):
    """Copies several values together.

    It is also the memo for `copy.deepcopy`: a dict from an object's id to its copy.

    Attributes
    ----------
    needs_deep_compare : set
        The names of the values that contain an object which `==` does not compare completely; use `alike`
        for them.
    """

    def __init__(self) -> None:
        super().__init__()
        self.needs_deep_compare: set[Hashable] = set()
        self._name: Hashable = None
        self._owners: dict[int, Hashable] = {}
        self._shared_pairs: list[tuple[Hashable, Hashable]] = []
        self._originals: list[Any] = []
        """Keeps the originals alive, so that their ids are not reused."""

    def of(self, value: Any, name: Hashable = None) -> Any:
        """Copy a value. `name` identifies it in `sharing` and `needs_deep_compare`.

        Raises
        ------
        InvalidConfig, TypeError
            If it holds something that is not data: a function, a lock, an open file.

        Examples
        --------
        >>> memo, row = CopyMemo(), [0]
        >>> one, other = memo.of([row, row], "one"), memo.of({"row": row}, "other")
        >>> one[0] is one[1] is other["row"], one[0] is row
        (True, False)
        >>> memo.sharing()["one"] == {"one", "other"}
        True
        """
        self._name = name
        self._originals.append(value)
        return self._copy(value)

    def sharing(self) -> dict[Hashable, frozenset[Hashable]]:
        """Return, for each name, the group of names whose values share an object."""
        groups: dict[Hashable, frozenset[Hashable]] = {}
        for one, other in self._shared_pairs:
            group = groups.get(one, frozenset({one})) | groups.get(other, frozenset({other}))
            groups.update(dict.fromkeys(group, group))
        return groups

    def __setitem__(self, number: int, made: Any) -> None:
        self._owners[number] = self._name
        super().__setitem__(number, made)

    def get(self, number: int, default: Any = None) -> Any:
        """Return the existing copy of an object, and record if it belongs to another value."""
        made = super().get(number, default)
        if made is not default and (owner := self._owners[number]) != self._name:
            self._shared_pairs.append((owner, self._name))
        return made

    def _copy(self, value: Any) -> Any:
        kind = type(value)
        if kind in ATOMS:
            return value
        number = id(value)
        made = self.get(number, self)
        if made is not self:
            return made
        if kind is list:
            self[number] = made = []
            made.extend(map(self._copy, value))
        elif kind is dict:
            self[number] = made = {}
            for name, item in value.items():
                made[self._copy(name)] = self._copy(item)
        elif kind is tuple:
            made = tuple(map(self._copy, value))
            made = value if self._unchanged(value) else made
        elif kind is set:
            self[number] = made = set(map(self._copy, value))
        elif isinstance(value, _VALUES):
            made = value
        elif isinstance(value, _NO_DATA):
            raise InvalidConfig(f"a {kind.__name__} is not data")
        else:
            made = self._object(value, kind)
        return made

    def _unchanged(self, items: Iterable[Any]) -> bool:
        """Return whether all items are immutable, and so are their own copies."""
        return all(self._copy(item) is item for item in items)

    def _object(self, value: Any, kind: type) -> Any:
        fields = _fields(kind)
        if fields is None:
            self.needs_deep_compare.add(self._name)
        elif _is_frozen(kind) and self._unchanged(getattr(value, field) for field in fields):
            return value
        elif _is_plain(kind):
            made: Any = object.__new__(kind)
            self[id(value)] = made
            vars(made).update((name, self._copy(item)) for name, item in vars(value).items())
            return made
        return copy.deepcopy(value, self)


def _fields(kind: type) -> tuple[str, ...] | None:
    """Return the fields of a class whose `==` compares all of them; None for any other class."""
    if issubclass(kind, msgspec.Struct):
        whole = kind.__struct_config__.eq and kind.__eq__ is msgspec.Struct.__eq__
        return kind.__struct_fields__ if whole else None
    if dataclasses.is_dataclass(kind):
        fields = dataclasses.fields(kind)
        # A generated `__eq__` has no source file. A handwritten one may ignore fields.
        code = getattr(kind.__eq__, "__code__", None)
        whole = code is not None and code.co_filename == "<string>" and all(field.compare for field in fields)
        return tuple([field.name for field in fields]) if whole else None
    return None


def _is_plain(kind: Any) -> bool:
    """Return whether an instance can be copied through its `__dict__`, which is ten times faster than `deepcopy`."""
    return (
        kind.__new__ is object.__new__
        and kind.__reduce_ex__ is object.__reduce_ex__
        and kind.__reduce__ is object.__reduce__
        and kind.__getstate__ is object.__getstate__
        and not hasattr(kind, "__deepcopy__")
        and not hasattr(kind, "__slots__")
    )


def _is_frozen(kind: Any) -> bool:
    if issubclass(kind, msgspec.Struct):
        return bool(kind.__struct_config__.frozen)
    return bool(kind.__dataclass_params__.frozen)


def alike(one: Any, other: Any) -> bool:
    """Return whether two values have the same types and the same copyable state, regardless of their `__eq__`.

    Examples
    --------
    >>> alike([1, {"a"}], [1, {"a"}]), alike([1], [True]), alike(lambda: 1, lambda: 1)
    (True, False, False)
    """
    if one is other:
        return True
    kind = type(one)
    if kind is not type(other):
        return False
    if kind in ATOMS or kind in (set, frozenset) or isinstance(one, _VALUES):
        return bool(one == other) or (one != one and other != other)
    if kind in (list, tuple):
        return len(one) == len(other) and all(map(alike, one, other))
    if kind is dict:
        return len(one) == len(other) and all(map(alike, one.items(), other.items()))
    try:
        states = _state(one), _state(other)
    except TypeError:  # a function or a lock matches only itself
        return False
    return alike(*states)


def _state(value: Any) -> Any:
    """Return the state that `copy` and `pickle` would use."""
    reduced: Any = value.__reduce_ex__(4)
    if isinstance(reduced, str):
        return reduced
    # A class, its arguments and the attributes; then iterators over the items of a list and of a dict.
    return [*reduced[:3], *(list(items) for items in reduced[3:5] if items is not None)]
