"""Finds the places in a result where a function disagrees with itself, such as `fit_time`, and compares the rest.

A result is divided into the fields of its records: dicts, tuples, lists, the user's objects and the columns of a DataFrame.
An array, a column or a long list of scalars is one place, because some of its random elements would agree by chance.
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

MAX_FIELDS: Final = 16
"""A longer list or Series of scalars is taken for an array, and not for a record."""

MAX_DEPTH: Final = 20

Place: TypeAlias = tuple[Step, ...]


class Variation:
    """How the results of one call differ from each other here. The checking thread owns it.

    Parameters
    ----------
    result : Any
        The first result.
    peers : sequence
        With `batch_size=`, the results of some rows of the map. The numbers that they have in one place were probably
        one array, so they set the scale of rounding there.

    Attributes
    ----------
    result : Any
        A copy of the first result.
    repeats : int
        How many results it has compared with the first.
    is_irregular : bool
        Whether a place has differed in only some of them. Others may then have agreed by chance.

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
        self._varying: dict[Place, Closeness] = {}

    def add(self, result: Any) -> Mismatch | None:
        """Compare the result of one more call with the first, and return where they differ most."""
        fields = _fields(result, self.result)
        found = {field.place: field.mismatch for field in fields if field.mismatch}
        self.is_irregular |= self.repeats > 0 and found.keys() != self._varying.keys()
        self.repeats += 1
        for place, mismatch in found.items():
            self._varying[place] = max(mismatch.closeness, self._varying.get(place, Closeness.SAME))
        worst = _worst(list(found.values()))
        return worst and worst._replace(first=worst.second, second=worst.first)

    @property
    def skipped(self) -> list[Place]:
        """The places that certainly vary. One that merely cannot be compared is not skipped."""
        return [place for place, closeness in self._varying.items() if closeness is Closeness.DIFFERENT]

    @property
    def has_rest(self) -> bool:
        """Whether the result has a value that the user can see outside the skipped places, and not by mere chance."""
        fields = _fields(self.result, self.result)
        steady = sum(each.is_telling and self._variation_at(each.place) is Closeness.SAME for each in fields)
        # Among many coin flips, one may have come up the same in every repeat.
        may_be_chance = self.is_irregular and len(self._varying) > 2 * steady
        return steady > 0 and not may_be_chance

    def compare_rest(self, first: Any, second: Any) -> Mismatch | None:
        """Compare a value with a result of the call, except at the skipped places."""
        found = []
        for place, mismatch, _ in _fields(first, second):
            if mismatch is None or self._is_rounding_of_row(first, second, place):
                continue
            variation = self._variation_at(place)
            if variation is Closeness.SAME:
                found.append(mismatch)
            elif variation is Closeness.UNCLEAR:
                why = mismatch.why or "two calls here may differ in that place too"
                found.append(mismatch._replace(closeness=Closeness.UNCLEAR, why=why))
        return _worst(found)

    def _is_rounding_of_row(self, first: Any, second: Any, place: Place) -> bool:
        """Return whether two results are the same in a place, given that they are rows like the peers."""
        if not self._peers:
            return False
        one, other = _part_at(first, place), _part_at(second, place)
        if not _is_float(one) or type(one) is not type(other):
            return compare(one, other, ROW_SCALE_MAX) is None
        parts = (_part_at(peer, place) for peer in self._peers)
        scale = scale_of_singles(float(part) for part in parts if _is_float(part))
        return closeness_of(float(one), float(other), scale, ROW_SCALE_MAX) is Closeness.SAME

    def _variation_at(self, place: Place) -> Closeness:
        around = (place[:length] for length in range(len(place) + 1))
        return max(self._varying.get(each, Closeness.SAME) for each in around)


def _is_float(value: Any) -> bool:
    return isinstance(value, float) or is_a(value, "numpy", "float32")


def _part_at(value: Any, place: Place) -> Any:
    """Return what a value has in a place, or None if it lacks that."""
    for step in place:
        record = _record_of(value)
        value = record.parts.get(step) if record else None
    return value


def _worst(found: list[Mismatch]) -> Mismatch | None:
    return max(found, key=lambda mismatch: mismatch.closeness, default=None)


class _Field(NamedTuple):
    """A place that is not divided further. The place of its `mismatch` begins at the whole result."""

    place: Place
    mismatch: Mismatch | None
    is_telling: bool
    """False for None and for a private attribute, whose agreement says nothing about a result."""


class _Record(NamedTuple):
    """A divided value. `layout` has all that is not in its `parts`, by the template of a step."""

    layout: dict[str, Any]
    parts: dict[Step, Any]
    is_table: bool = False


def _fields(first: Any, second: Any) -> Iterator[_Field]:
    """Compare two values field by field. A record is one field if its keys, its length or its labels differ."""
    entered: dict[tuple[int, int], tuple[Any, Any]] = {}

    def visit(one: Any, other: Any, place: Place, *, is_whole: bool) -> Iterator[_Field]:
        is_divisible = not is_whole and len(place) < MAX_DEPTH and kind_of(one) == kind_of(other)
        mine = _record_of(one) if is_divisible else None
        theirs = _record_of(other) if mine else None
        if mine is None or theirs is None:
            yield _field(place, compare_outcomes(one, other), other)
        elif mismatch := _compare_layouts(mine, theirs):
            yield _field(place, mismatch, other)
        elif (id(one), id(other)) not in entered:  # values may have cycles and shared parts
            entered[id(one), id(other)] = one, other
            for step, part in theirs.parts.items():
                yield from visit(mine.parts[step], part, (*place, step), is_whole=mine.is_table)

    return visit(first, second, (), is_whole=False)


def _field(place: Place, mismatch: Mismatch | None, value: Any) -> _Field:
    is_private = any(step.is_attribute and str(step.keys[0]).startswith("_") for step in place)
    located = mismatch and mismatch._replace(place=(*place, *mismatch.place))
    return _Field(place, located, is_telling=value is not None and not is_private)


def _compare_layouts(first: _Record, second: _Record) -> Mismatch | None:
    found = [
        mismatch.within(template)
        for template, value in first.layout.items()
        if (mismatch := compare(value, second.layout[template]))
    ]
    if not found and first.parts.keys() != second.parts.keys():  # as with NaN, or objects without `==`
        keys = ([step.keys[0] for step in record.parts] for record in (first, second))
        return Mismatch(Closeness.UNCLEAR, next(keys), next(keys), "its keys cannot be matched")
    return _worst(found)


def _record_of(value: Any) -> _Record | None:
    """Divide a value, or return None if it is compared as a whole."""
    kind = type(value)
    if kind in NEVER_COPIED or kind is Raised:
        return None
    if isinstance(value, dict):
        keys = list(value) if isinstance(value, collections.OrderedDict) else set(value)
        parts = {Step("[{}]", (key,)): part for key, part in value.items()}
        return _Record({".keys()": keys, ".__dict__": attributes_of(value)}, parts)
    if isinstance(value, list | tuple):
        return _record_of_sequence(value)
    if library_of(kind) == "pandas":
        return _record_of_table(value)
    if has_only_attributes(kind) or kind is types.SimpleNamespace or is_a(value, "pydantic", "BaseModel"):
        attributes = attributes_of(value)
        parts = {Step(".{}", (name,)): part for name, part in attributes.items()}
        return _Record({".__dict__.keys()": set(attributes)}, parts)
    return None


def _record_of_sequence(value: Any) -> _Record | None:
    if names := getattr(type(value), "_fields", None):
        steps = [Step(".{}", (name,)) for name in names]
    elif len(value) > MAX_FIELDS and all(is_scalar(kind) for kind in set(map(type, value))):
        return None
    else:
        steps = [Step("[{}]", (at,)) for at in range(len(value))]
    layout = {", in its length": len(value), ".__dict__": attributes_of(value)}
    return _Record(layout, dict(zip(steps, value, strict=True)))


def _record_of_table(value: Any) -> _Record | None:
    if is_a(value, "pandas", "DataFrame") and value.columns.is_unique:
        layout = {".columns": value.columns, ".index": value.index, ".attrs": value.attrs}
        return _Record(
            layout, {Step("[{}]", (name,)): column for name, column in value.items()}, is_table=True
        )
    if is_a(value, "pandas", "Series") and value.index.is_unique and len(value) <= MAX_FIELDS:
        layout = {
            ".index": value.index,
            ".name": value.name,
            ".attrs": value.attrs,
            ".dtype": str(value.dtype),
        }
        # Iterating over the Series would convert single precision to double, which is compared more strictly.
        steps = [Step(".loc[{}]", (label,)) for label in value.index]
        return _Record(layout, dict(zip(steps, value.array, strict=True)))
    return None
