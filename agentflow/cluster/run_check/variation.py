"""Finds the parts of a result that vary from call to call, such as `fit_time`, so that a check can compare the rest.

A result is taken as a tree. Dicts, tuples, lists, the user's objects and DataFrames are containers, and what they hold is
compared leaf by leaf. A path leads from the result to a leaf; the verdict calls it a place. Suppose that a call gives:

    path           in the run      repeated        repeated again
    ["score"]      0.8             0.9             0.9              steady, so the run's 0.8 is a difference
    ["fit"].secs   1.7             1.5             1.2              varies, so it is skipped
    ["weights"]    array([0, 5])   array([1, 3])   array([1, 4])    varies, so the whole array is skipped

An array, a column or a long list of scalars is one leaf, because some of its random elements would agree by chance.
"""

from __future__ import annotations

import collections
import types
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.cluster.run_check.closeness import ROW_SCALE_MAX, Closeness, closeness_of, scale_of_singles
from agentflow.cluster.run_check.comparison import (
    Mismatch,
    Step,
    attributes_of,
    compare,
    has_only_attributes,
    kind_of,
)
from agentflow.cluster.run_check.outcomes import Raised, compare_outcomes
from agentflow.core.values.value_copies import library_of
from agentflow.introspection.lookup import is_a
from agentflow.objects.copying import NEVER_COPIED, CopyContext, is_scalar

MAX_RECORD_LENGTH: Final = 16
"""A longer list or Series of scalars is taken for an array, and is one leaf."""

MAX_DEPTH: Final = 20
"""A container that is nested this deep is one leaf."""

Path: TypeAlias = tuple[Step, ...]
"""The subscripts and attributes that lead from a result to a value in it. The result itself has the empty path."""


class Variation:
    """How the results of one call differ from each other when the check repeats it. The checking thread owns it.

    Parameters
    ----------
    result : Any
        The first result.
    peers : sequence
        With `batch_size=`, the results of some rows of the map. The numbers that they have at one path were probably
        one array, so they set the scale of rounding there.

    Attributes
    ----------
    result : Any
        A copy of the first result.
    repeats : int
        How many results it has compared with the first.
    is_irregular : bool
        Whether a leaf has differed in only some of them. Others may then have agreed by chance.

    Examples
    --------
    >>> variation = Variation({"score": 0.9, "secs": 1.5})
    >>> _ = variation.add({"score": 0.9, "secs": 1.2})
    >>> [step.keys for step in variation.skipped[0]], variation.has_rest
    ([('secs',)], True)
    >>> variation.compare_rest({"score": 0.9, "secs": 7.0}, variation.result)
    >>> variation.compare_rest({"score": 0.8, "secs": 7.0}, variation.result).first
    0.8
    """

    def __init__(self, result: Any, peers: Sequence[Any] = ()) -> None:
        self._peers = peers
        self.repeats = 0
        self.is_irregular = False
        self.result = CopyContext().copy_all(result)  # the function may return the same object each time
        self._varying: dict[Path, Closeness] = {}
        """The worst mismatch so far at each path that has had one."""

    def add(self, result: Any) -> Mismatch | None:
        """Compare the result of one more call with the first, and return where they differ most."""
        leaves = _leaves(result, self.result)
        found = {leaf.path: leaf.mismatch for leaf in leaves if leaf.mismatch}
        self.is_irregular |= self.repeats > 0 and found.keys() != self._varying.keys()
        self.repeats += 1
        for path, mismatch in found.items():
            self._varying[path] = max(mismatch.closeness, self._varying.get(path, Closeness.SAME))
        worst = _worst(list(found.values()))
        if worst is None:
            return None
        # The new result was the left operand of the comparison, but the caller names the earlier one first.
        return worst._replace(first=worst.second, second=worst.first)

    @property
    def skipped(self) -> list[Path]:
        """The paths that certainly vary. One that merely cannot be compared is not skipped."""
        return [path for path, closeness in self._varying.items() if closeness is Closeness.DIFFERENT]

    @property
    def has_rest(self) -> bool:
        """Whether the result has a value that the user can see outside the skipped paths, and not by mere chance."""
        leaves = _leaves(self.result, self.result)  # comparing it with itself lists its leaves
        steady = sum(each.is_evidence and self._variation_at(each.path) is Closeness.SAME for each in leaves)
        # Among many coin flips, one may have come up the same in every repeat.
        may_be_chance = self.is_irregular and len(self._varying) > 2 * steady
        return steady > 0 and not may_be_chance

    def compare_rest(self, first: Any, second: Any) -> Mismatch | None:
        """Compare a value with a result of the call, except at the skipped paths."""
        found = []
        for path, mismatch, _ in _leaves(first, second):
            if mismatch is None or self._is_rounding_of_row(first, second, path):
                continue
            variation = self._variation_at(path)
            if variation is Closeness.SAME:
                found.append(mismatch)
            elif variation is Closeness.UNCLEAR:
                # The leaf may vary by itself, so the mismatch can be neither skipped nor held against the run.
                why = mismatch.why or "two calls here may differ in that place too"
                found.append(mismatch._replace(closeness=Closeness.UNCLEAR, why=why))
        return _worst(found)

    def _is_rounding_of_row(self, first: Any, second: Any, path: Path) -> bool:
        """Return whether two results differ at a path only by the rounding that a batch may cause."""
        if not self._peers:  # the task has no `batch_size=`
            return False
        one, other = _value_at(first, path), _value_at(second, path)
        if not _is_float(one) or type(one) is not type(other):
            return compare(one, other, ROW_SCALE_MAX) is None
        # A single number has no neighbours to show the scale of its rounding, so those of the other rows stand in.
        numbers = (_value_at(peer, path) for peer in self._peers)
        scale = scale_of_singles(float(each) for each in numbers if _is_float(each))
        return closeness_of(float(one), float(other), scale, ROW_SCALE_MAX) is Closeness.SAME

    def _variation_at(self, path: Path) -> Closeness:
        """Return how much the value at a path varies. It varies with any container above it that varies as a whole."""
        prefixes = (path[:length] for length in range(len(path) + 1))
        return max(self._varying.get(prefix, Closeness.SAME) for prefix in prefixes)


def _is_float(value: Any) -> bool:
    return isinstance(value, float) or is_a(value, "numpy", "float32")


def _value_at(value: Any, path: Path) -> Any:
    """Return what a value has at a path, or None if it lacks that."""
    for step in path:
        container = _split(value)
        value = container.children.get(step) if container else None
    return value


def _worst(found: list[Mismatch]) -> Mismatch | None:
    return max(found, key=lambda mismatch: mismatch.closeness, default=None)


class _Leaf(NamedTuple):
    """The comparison of two values that are not split further. The path of its `mismatch` begins at the whole result."""

    path: Path
    mismatch: Mismatch | None
    is_evidence: bool
    """False for None and for a private attribute, whose agreement says nothing about a result."""


class _Container(NamedTuple):
    """A value that is split into its children."""

    metadata: dict[str, Any]
    """All else that must agree, such as its keys or its index, by the text that names it in a verdict."""
    children: dict[Step, Any]
    is_table: bool = False
    """Whether it is a DataFrame. Its columns are leaves, however short they are."""


def _leaves(first: Any, second: Any) -> Iterator[_Leaf]:
    """Compare two values leaf by leaf. A container counts as one leaf if its keys, its length or its labels differ."""
    # Values may have cycles and shared children. The pairs are kept alive, so that their ids are not reused.
    entered: dict[tuple[int, int], tuple[Any, Any]] = {}

    def visit(one: Any, other: Any, path: Path, *, is_leaf: bool) -> Iterator[_Leaf]:
        may_split = not is_leaf and len(path) < MAX_DEPTH and kind_of(one) == kind_of(other)
        mine = _split(one) if may_split else None
        theirs = _split(other) if mine else None
        if mine is None or theirs is None:
            yield _leaf(path, compare_outcomes(one, other), other)
        elif mismatch := _compare_metadata(mine, theirs):
            yield _leaf(path, mismatch, other)  # their children may not correspond
        elif (id(one), id(other)) not in entered:
            entered[id(one), id(other)] = one, other
            for step, child in theirs.children.items():
                yield from visit(mine.children[step], child, (*path, step), is_leaf=mine.is_table)

    return visit(first, second, (), is_leaf=False)


def _leaf(path: Path, mismatch: Mismatch | None, value: Any) -> _Leaf:
    is_private = any(step.is_attribute and str(step.keys[0]).startswith("_") for step in path)
    located = mismatch and mismatch._replace(path=(*path, *mismatch.path))
    return _Leaf(path, located, is_evidence=value is not None and not is_private)


def _compare_metadata(first: _Container, second: _Container) -> Mismatch | None:
    found = [
        mismatch.within(template)
        for template, value in first.metadata.items()
        if (mismatch := compare(value, second.metadata[template]))
    ]
    if not found and first.children.keys() != second.children.keys():  # as with NaN, or objects without `==`
        first_keys = [step.keys[0] for step in first.children]
        second_keys = [step.keys[0] for step in second.children]
        return Mismatch(Closeness.UNCLEAR, first_keys, second_keys, "its keys cannot be matched")
    return _worst(found)


def _split(value: Any) -> _Container | None:
    """Split a container into its children, or return None for a leaf."""
    kind = type(value)
    if kind in NEVER_COPIED or kind is Raised:
        return None
    if isinstance(value, dict):
        # The order of the keys counts only where `==` counts it.
        keys = list(value) if isinstance(value, collections.OrderedDict) else set(value)
        children = {Step("[{}]", (key,)): child for key, child in value.items()}
        return _Container({".keys()": keys, ".__dict__": attributes_of(value)}, children)
    if isinstance(value, list | tuple):
        return _split_sequence(value)
    if library_of(kind) == "pandas":
        return _split_pandas(value)
    if has_only_attributes(kind) or kind is types.SimpleNamespace or is_a(value, "pydantic", "BaseModel"):
        attributes = attributes_of(value)
        children = {Step(".{}", (name,)): child for name, child in attributes.items()}
        return _Container({".__dict__.keys()": set(attributes)}, children)
    return None


def _split_sequence(value: Any) -> _Container | None:
    if names := getattr(type(value), "_fields", None):  # a named tuple
        steps = [Step(".{}", (name,)) for name in names]
    elif len(value) > MAX_RECORD_LENGTH and all(is_scalar(kind) for kind in set(map(type, value))):
        return None
    else:
        steps = [Step("[{}]", (at,)) for at in range(len(value))]
    metadata = {", in its length": len(value), ".__dict__": attributes_of(value)}
    return _Container(metadata, dict(zip(steps, value, strict=True)))


def _split_pandas(value: Any) -> _Container | None:
    """Split a DataFrame into columns, or a short Series into values. A repeated label would give two children one path."""
    if is_a(value, "pandas", "DataFrame") and value.columns.is_unique:
        metadata = {".columns": value.columns, ".index": value.index, ".attrs": value.attrs}
        return _Container(
            metadata, {Step("[{}]", (name,)): column for name, column in value.items()}, is_table=True
        )
    if is_a(value, "pandas", "Series") and value.index.is_unique and len(value) <= MAX_RECORD_LENGTH:
        metadata = {
            ".index": value.index,
            ".name": value.name,
            ".attrs": value.attrs,
            ".dtype": str(value.dtype),
        }
        # Iterating over the Series would convert single precision to double, which is compared more strictly.
        steps = [Step(".loc[{}]", (label,)) for label in value.index]
        return _Container(metadata, dict(zip(steps, value.array, strict=True)))
    return None
