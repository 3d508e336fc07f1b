"""Compares two values by content, and finds the place where they differ.

Invariant: values are the same only if every part of them was understood, and different only in a part that the user can
see. All else is unclear. An object's own `==` is never called: it may be missing, ignore fields, or return an array.
"""

from __future__ import annotations

import collections
import enum
import re
import sys
import types
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow._util.text import a_kind
from agentflow.cluster.run_check.closeness import (
    SCALE_MAX,
    Closeness,
    closeness_of,
    closeness_of_arrays,
    scale_of_singles,
)
from agentflow.core.scheduling import MapHandle, TaskHandle
from agentflow.core.values.value_copies import library_of
from agentflow.execution.fingerprints.value_parts import ArrayData, Incomparable, parts_of
from agentflow.execution.reach.local_code import is_local
from agentflow.introspection.lookup import is_a
from agentflow.introspection.reach import cells_of

MAX_UNMATCHED: Final = 100
"""How many keys or members that have no equal in the other value are compared with each other by content."""

_EXACT: Final = frozenset({type(None), bool, int, str, bytes, bytearray, range})
_SEQUENCES: Final = (list, tuple, collections.deque)
_CONTAINERS: Final = (*_SEQUENCES, dict, set, frozenset)
_DEFAULTS: Final = ("__defaults__", "__kwdefaults__")
_WITHOUT_STATE: Final = frozenset({"abc", "collections.abc", "typing"})
_ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+")

_CONTENTS: Final[dict[str, Callable[[Any], Any]]] = {
    "polars.DataFrame": lambda table: {"columns": table.columns, "data": table.to_dict()},
    "polars.Series": lambda column: {
        "name": column.name,
        "dtype": str(column.dtype),
        "data": column.to_list(),
    },
    "pyarrow.Table": lambda table: {"schema": str(table.schema), "data": table.to_pydict()},
    "xarray.DataArray": lambda array: array.to_dict(data="array"),
    "xarray.Dataset": lambda arrays: arrays.to_dict(data="array"),
}
"""For the classes whose `parts_of` are opaque bytes or private attributes, what they contain."""


class Absent(enum.Enum):
    """Stands for a key, a member or an attribute that only the other value has."""

    ABSENT = enum.auto()


class Step(NamedTuple):
    """One step into a value: a template such as `[{}]` or `.{}`, and what fills it."""

    template: str
    keys: tuple[Any, ...] = ()

    @property
    def is_attribute(self) -> bool:
        """Whether its key is a name, and not a value."""
        return self.template == ".{}"


class Mismatch(NamedTuple):
    """A `path` at which two values are not known to be the same, and what they have there. `why` says what is unclear."""

    closeness: Closeness
    first: Any
    second: Any
    why: str = ""
    path: tuple[Step, ...] = ()

    def within(self, template: str, *keys: Any) -> Mismatch:
        """Return it as seen from one step further out."""
        return self._replace(path=(Step(template, keys), *self.path))


_Part: TypeAlias = tuple[Any, Any, str, *tuple[Any, ...]]
"""The corresponding parts of two values, followed by the template and the keys of their `Step`."""


def compare(first: Any, second: Any, scale_max: float = SCALE_MAX) -> Mismatch | None:
    """Return the first certain difference, or else the first unclear place, or None if two values are the same.

    `scale_max` is that of `closeness_of`.

    Examples
    --------
    >>> compare({"a": [0.1 + 0.2, float("nan")]}, {"a": [0.3, float("nan")]})
    >>> found = compare({"a": [1, 2]}, {"a": [1, 3]})
    >>> [step.keys for step in found.path], found.first, found.second
    ([('a',), (1,)], 2, 3)
    """
    return _Comparison(scale_max).of(first, second)


def without_addresses(text: str) -> str:
    """Remove the memory addresses that default reprs contain."""
    return _ADDRESS.sub("", text)


class _Comparison:
    """One comparison. It remembers the pairs that it has entered, because values may have cycles and shared parts."""

    def __init__(self, scale_max: float) -> None:
        self._scale_max = scale_max
        self._found: dict[tuple[int, int], Mismatch | None] = {}
        self._entered: list[Any] = []
        """Keeps those pairs alive, so that no temporary object reuses an id."""

    def of(self, first: Any, second: Any, scale: float = 0.0) -> Mismatch | None:
        """Compare two values. For two floats, `scale` is the `scale_of_singles` in their sequences."""
        if first is second:
            return None
        kind = type(first)
        if kind is not type(second) and kind_of(first) != kind_of(second):
            return _different(first, second)
        if kind in _EXACT:
            return None if first == second else _different(first, second)
        if kind is float or kind is complex:
            return _graded(closeness_of(first, second, scale, self._scale_max), first, second)
        pair = id(first), id(second)
        if pair not in self._found:
            self._found[pair] = None
            self._entered += first, second
            try:
                self._found[pair] = self._of_compound(first, second)
            except Incomparable as error:
                self._found[pair] = _unclear(first, second, error.args[0])
            except RecursionError:
                self._found[pair] = _unclear(first, second, "it is nested too deeply")
            except Exception as error:  # a value's own code may raise anything
                self._found[pair] = _unclear(first, second, f"reading it raised {type(error).__name__}")
        return self._found[pair]

    def _of_parts(self, parts: Iterable[_Part], scale: float = 0.0) -> Mismatch | None:
        unclear = None
        for first, second, *step in parts:
            if (found := self.of(first, second, scale)) is None:
                continue
            if found.closeness is Closeness.DIFFERENT:
                return found.within(*step)
            unclear = unclear or found.within(*step)
        return unclear

    def _of_compound(self, first: Any, second: Any) -> Mismatch | None:
        kind = type(first)
        if kind is ArrayData:
            return self.of(first.array, second.array)
        if is_a(first, "numpy", "ndarray", "generic"):
            return self._of_arrays(first, second)
        if is_a(first, "pandas", "DataFrame", "Series", "Index"):
            return self._of_pandas(first, second)
        if is_a(first, "scipy.sparse", "spmatrix", "sparray"):
            return self._of_sparse(first, second)
        if is_a(first, "torch", "Tensor"):
            return self._of_tensors(first, second)
        if is_a(first, "bs4", "PageElement"):  # its attributes lead to all other nodes of its page
            return self.of(str.__str__(str(first)), str.__str__(str(second)))
        if contents := _CONTENTS.get(f"{library_of(kind)}.{kind.__name__}"):
            return self.of(contents(first), contents(second))
        if kind in _CONTAINERS:
            return self._of_containers(first, second)
        if issubclass(kind, _CONTAINERS):
            return _worst(self._of_containers(first, second), self._of_attributes(first, second))
        if issubclass(kind, TaskHandle | MapHandle):
            return None if first.id == second.id else _different(first, second)
        if issubclass(kind, enum.Enum):
            return (
                None
                if (first.name, first.value) == (second.name, second.value)
                else _different(first, second)
            )
        if issubclass(kind, type):
            return None if _name_of(first) == _name_of(second) else _different(first, second)
        if kind is types.FunctionType:
            return self._of_functions(first, second)
        if library_of(kind) == "matplotlib":  # its state depends on whether it was drawn or pickled
            return _unclear(first, second, "charts are not compared")
        if any(is_local(base.__module__) and _is_native(base) for base in kind.__mro__):
            return _unclear(first, second, f"the state of {a_kind(first)} cannot be read")
        if has_only_attributes(kind):
            return self._of_attributes(first, second)
        return self._of_library_objects(first, second)

    # --- Containers -----------------------------------------------------------------------------------------

    def _of_containers(self, first: Any, second: Any) -> Mismatch | None:
        if isinstance(first, tuple) and (fields := getattr(first, "_fields", None)):
            return self._of_parts(zip(first, second, [".{}"] * len(fields), fields, strict=True))
        if isinstance(first, _SEQUENCES):
            pairs = enumerate(zip(first, second, strict=False))
            scale = scale_of_singles(item for item in first if type(item) is float)
            items = self._of_parts(((one, other, "[{}]", at) for at, (one, other) in pairs), scale)
            return _worst(items, _extra_item(first, second))
        if not isinstance(first, dict):
            return self._of_members(first, second)
        found = self._of_mappings(first, second, "[{}]")
        if found is None and isinstance(first, collections.OrderedDict):
            return self._of_parts([(list(first), list(second), ".keys()")])
        return found

    def _of_mappings(self, first: Mapping[Any, Any], second: Mapping[Any, Any], step: str) -> Mismatch | None:
        keys = self._match(first, second)
        values = self._of_parts((first[one], second[other], step, one) for one, other in keys.pairs)
        if keys.only_first:
            key = keys.only_first[0]
            return _worst(values, keys.mismatch(first[key], Absent.ABSENT).within(step, key))
        if keys.only_second:
            key = keys.only_second[0]
            return _worst(values, keys.mismatch(Absent.ABSENT, second[key]).within(step, key))
        return values

    def _of_members(self, first: Collection[Any], second: Collection[Any]) -> Mismatch | None:
        members = self._match(first, second)
        if not (members.only_first or members.only_second):
            return None
        one = next(iter(members.only_first), Absent.ABSENT)
        other = next(iter(members.only_second), Absent.ABSENT)
        return members.mismatch(one, other).within(", in a member")

    def _match(self, first: Collection[Any], second: Collection[Any]) -> _Matching:
        """Pair up the keys or members of two values. A hash finds most, but no NaN, rounded number or plain object."""
        matching = _Matching()
        unpaired = {member: member for member in second}
        for member in first:
            if member in unpaired and self.of(member, unpaired[member]) is None:
                matching.pairs.append((member, unpaired.pop(member)))
            else:
                matching.only_first.append(member)
        matching.only_second = list(unpaired)
        if _EXACT.issuperset(map(type, (*matching.only_first, *matching.only_second))):
            return matching
        if max(len(matching.only_first), len(matching.only_second)) > MAX_UNMATCHED:
            matching.doubt = "too many of its keys or members have no equal"
        else:
            self._match_by_content(matching)
        if len(first) != len(second):
            matching.doubt = ""
        return matching

    def _match_by_content(self, matching: _Matching) -> None:
        members = matching.only_first
        matching.only_first = []
        for member in members:
            found = [self.of(member, other) for other in matching.only_second]
            if None in found:
                matching.pairs.append((member, matching.only_second.pop(found.index(None))))
            else:
                matching.only_first.append(member)
                matching.doubt = matching.doubt or next((each.why for each in found if each and each.why), "")

    # --- Objects --------------------------------------------------------------------------------------------

    def _of_attributes(self, first: Any, second: Any) -> Mismatch | None:
        return self._of_mappings(attributes_of(first), attributes_of(second), ".{}")

    def _of_functions(self, first: types.FunctionType, second: types.FunctionType) -> Mismatch | None:
        if first.__code__ != second.__code__:
            return _different(first, second)
        defaults = [(getattr(first, name), getattr(second, name), ".{}", name) for name in _DEFAULTS]
        return _worst(self._of_parts(defaults), self._of_mappings(cells_of(first), cells_of(second), ".{}"))

    def _of_library_objects(self, first: Any, second: Any) -> Mismatch | None:
        """Compare the parts that the cache would hash. Those may include what a library keeps for its own use."""
        first_parts = parts_of(first)
        second_parts = parts_of(second)
        inner = self.of(first_parts, second_parts)
        if inner is None:
            return None
        first_public = _public_state(first, first_parts)
        second_public = _public_state(second, second_parts)
        names = [name for name in first_public if name in second_public]
        visible = self._of_parts((first_public[name], second_public[name], ".{}", name) for name in names)
        if inner.closeness is Closeness.UNCLEAR:
            return visible or _unclear(first, second, inner.why)
        if without_addresses(repr(first)) != without_addresses(repr(second)):
            return _worst(visible, _different(first, second))
        return _worst(visible, _unclear(first, second, f"the internal state of {a_kind(first)} differs"))

    # --- Arrays and tables ----------------------------------------------------------------------------------

    def _of_arrays(self, first: Any, second: Any) -> Mismatch | None:
        np = sys.modules["numpy"]
        if first.shape != second.shape:
            return _different(first.shape, second.shape).within(".shape")
        dtypes = self._of_parts([(str(first.dtype), str(second.dtype), ".dtype")])
        are_texts = first.dtype.kind == second.dtype.kind and first.dtype.kind in "SU"
        if dtypes and not are_texts:  # the width of texts follows from their contents, which say more
            return dtypes
        if is_a(first, "numpy.ma", "MaskedArray"):
            masks = np.ma.getmaskarray(first), np.ma.getmaskarray(second), ".mask"
            return self._of_parts([masks, (first.filled(), second.filled(first.fill_value), "")])
        if first.dtype.names:
            return self._of_parts((first[name], second[name], "[{}]", name) for name in first.dtype.names)

        def step_to(at: int) -> Step:
            index = tuple(map(int, np.unravel_index(at, first.shape)))
            return Step(f"[{', '.join(['{}'] * len(index))}]" if index else "", index)

        elements = self._of_elements(np.asarray(first).ravel(), np.asarray(second).ravel(), step_to)
        return _worst(elements, dtypes, self._of_mappings(_added_to(first), _added_to(second), ".{}"))

    def _of_elements(self, first: Any, second: Any, step_to: Callable[[int], Step]) -> Mismatch | None:
        """Compare two flat NumPy arrays of one length and kind."""
        if first.dtype.hasobject:
            found = self._of_containers(first.tolist(), second.tolist())
            if found is None:
                return None
            position, *rest = found.path
            return found._replace(path=(step_to(position.keys[0]), *rest))
        if first.dtype.kind in "fc":
            grades = closeness_of_arrays(first, second, self._scale_max)
        else:
            are_missing = (first != first) & (second != second)  # NaT
            grades = ((first != second) & ~are_missing) * int(Closeness.DIFFERENT)
        if not grades.any():
            return None
        at = int(grades.argmax())
        found = _graded(Closeness(int(grades[at])), first[at], second[at])
        return found and found._replace(path=(step_to(at),))

    def _of_pandas(self, first: Any, second: Any) -> Mismatch | None:
        if first.shape != second.shape:
            return _different(first.shape, second.shape).within(".shape")
        if is_a(first, "pandas", "Index"):
            names = self._of_parts([(list(first.names), list(second.names), ".names")])
            return _worst(self._of_columns(first, second, lambda at: Step("[{}]", (at,))), names)
        own = ("columns", "index", "attrs") if first.ndim == 2 else ("index", "name", "attrs")
        added = [name for name in first._metadata if name != "_name"]
        labels = self._of_parts(
            (getattr(first, name, None), getattr(second, name, None), ".{}", name) for name in (*own, *added)
        )
        if labels and labels.closeness is Closeness.DIFFERENT:
            return labels
        if first.ndim == 1:
            cells = self._of_columns(first, second, lambda at: Step(".loc[{}]", (_label(first.index, at),)))
            return _worst(cells, labels)
        columns = zip(first.items(), second.items(), strict=True)
        return _worst(
            self._of_parts((one, other, "[{}]", name) for (name, one), (_, other) in columns), labels
        )

    def _of_columns(self, first: Any, second: Any, step_to: Callable[[int], Step]) -> Mismatch | None:
        """Compare the dtypes and the values of two Series or indexes of one length."""
        dtype = first.dtype
        if str(dtype) != str(second.dtype):
            return _different(str(dtype), str(second.dtype)).within(".dtype")
        if is_a(dtype, "pandas", "CategoricalDtype"):
            names = ("categories", "ordered")
            parts = [(getattr(dtype, name), getattr(second.dtype, name), ".dtype.{}", name) for name in names]
            if found := self._of_parts(parts):
                return found
        if is_a(dtype, "numpy", "dtype"):
            return self._of_elements(first.to_numpy(), second.to_numpy(), step_to)
        if first.array.equals(second.array):
            return None
        if dtype.kind == "f":  # as objects, they would lose their precision
            numbers = getattr(dtype, "numpy_dtype", float)
            arrays = [column.to_numpy(numbers, na_value=float("nan")) for column in (first, second)]
        else:
            arrays = [column.to_numpy(object) for column in (first, second)]
        return self._of_elements(arrays[0], arrays[1], step_to)

    def _of_sparse(self, first: Any, second: Any) -> Mismatch | None:
        """Compare two matrices whatever the order in which they store their elements, and the zeros among those."""
        np = sys.modules["numpy"]
        layout = [(first.shape, second.shape, ".shape"), (str(first.dtype), str(second.dtype), ".dtype")]
        if found := self._of_parts(layout):
            return found
        matrices = [matrix.tocsr(copy=True) for matrix in (first, second)]
        rows, columns = (matrices[0] != matrices[1]).nonzero()
        if not len(rows):
            return None
        # The largest element sets the scale of rounding, even if it is the same in both.
        largest = np.sort(abs(matrices[0].data))[-1:].astype(first.dtype)
        arrays = [np.append(np.asarray(matrix[rows, columns]).ravel(), largest) for matrix in matrices]
        return self._of_elements(
            arrays[0], arrays[1], lambda at: Step("[{}, {}]", (int(rows[at]), int(columns[at])))
        )

    def _of_tensors(self, first: Any, second: Any) -> Mismatch | None:
        dtypes = self._of_parts([(str(first.dtype), str(second.dtype), ".dtype")])
        return dtypes or self.of(first.numpy(force=True), second.numpy(force=True))


class _Matching:
    """The keys or members of two values, in `pairs` or without a partner. With a `doubt`, some may have one after all."""

    def __init__(self) -> None:
        self.pairs: list[tuple[Any, Any]] = []
        self.only_first: list[Any] = []
        self.only_second: list[Any] = []
        self.doubt = ""

    def mismatch(self, first: Any, second: Any) -> Mismatch:
        return _unclear(first, second, self.doubt) if self.doubt else _different(first, second)


def _different(first: Any, second: Any) -> Mismatch:
    return Mismatch(Closeness.DIFFERENT, first, second)


def _unclear(first: Any, second: Any, why: str) -> Mismatch:
    return Mismatch(Closeness.UNCLEAR, first, second, why)


def _graded(closeness: Closeness, first: Any, second: Any) -> Mismatch | None:
    if closeness is Closeness.UNCLEAR:
        return _unclear(first, second, "the difference is small, and may or may not be rounding")
    return None if closeness is Closeness.SAME else _different(first, second)


def _worst(*found: Mismatch | None) -> Mismatch | None:
    return max(filter(None, found), key=lambda mismatch: mismatch.closeness, default=None)


def _extra_item(first: Any, second: Any) -> Mismatch | None:
    at = min(len(first), len(second))
    if len(first) > at:
        return _different(first[at], Absent.ABSENT).within("[{}]", at)
    if len(second) > at:
        return _different(Absent.ABSENT, second[at]).within("[{}]", at)
    return None


def kind_of(value: Any) -> str:
    """Name a value's class. A stored run may have its own copy of a class, and some classes only say how data is held."""
    kind = type(value)
    if is_a(value, "pandas", "Index"):
        return "pandas.Index"
    is_lazy_row = is_a(value, "pandas", "Series") and library_of(kind) == "agentflow"
    if is_lazy_row or kind is getattr(sys.modules.get("numpy"), "memmap", None):
        return _name_of(kind.__mro__[1])
    return _name_of(kind)


def _name_of(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def has_only_attributes(kind: type) -> bool:
    """Return whether a class and its bases are the user's own, so that `attributes_of` returns all of its state."""
    return all(
        base.__module__ in _WITHOUT_STATE or (is_local(base.__module__) and not _is_native(base))
        for base in kind.__mro__[:-1]
    )


def _is_native(kind: type) -> bool:
    """Return whether a class is compiled, so that its instances may have state outside their attributes."""
    return isinstance(vars(kind).get("__new__"), types.BuiltinFunctionType)


def _label(index: Any, at: int) -> Any:
    return index[at : at + 1].tolist()[0]  # which converts NumPy's scalars


def _added_to(array: Any) -> dict[str, Any]:
    """Return the attributes of a subclass of NumPy's array, such as a unit."""
    return {} if is_a(array, "numpy", "memmap") else getattr(array, "__dict__", {})


def attributes_of(value: Any) -> dict[str, Any]:
    """Return the `__dict__` and the slots of an object, however its class pickles it."""
    state: Any = object.__getstate__(value)
    named, slots = state if type(state) is tuple else (state, None)
    return {**(named or {}), **(slots or {})}


def _public_state(value: Any, parts: tuple[Any, ...]) -> dict[str, Any]:
    """Return the attributes that a user reads, such as the `coef_` of a model."""
    if is_local(type(value).__module__):
        state = attributes_of(value)
    else:
        state = next((part for part in parts if type(part) is dict), {})
    if isinstance(value, BaseException):
        state = {"args": value.args, **state}
    return {name: part for name, part in state.items() if isinstance(name, str) and not name.startswith("_")}
