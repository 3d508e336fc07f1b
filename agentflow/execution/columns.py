"""Many objects of one class, pickled column by column.

Law: what reads the pickle gets the objects, and needs nothing of this module: releases from 0.4 on can.

Pickled one by one, each object costs a call of the pickler's Python code; a column of plain values costs none.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

__all__ = ["Columns"]


class Columns:
    """Stands for `into(map(make, *columns))` in a pickle.

    Examples
    --------
    >>> import pickle
    >>> pickle.loads(pickle.dumps(Columns(list, complex, [1, 2], [3, 4])))
    [(1+3j), (2+4j)]
    """

    def __init__(
        self, into: Callable[[Iterable[Any]], Any], make: Callable[..., Any], *columns: Sequence[Any]
    ) -> None:
        self._into = into
        self._rows = _Rows(make, columns)

    def __reduce__(self) -> tuple[Any, ...]:
        return self._into, (self._rows,)


class _Rows:
    def __init__(self, make: Callable[..., Any], columns: tuple[Sequence[Any], ...]) -> None:
        self._parts = (make, *columns)

    def __reduce__(self) -> tuple[Any, ...]:
        return map, self._parts
