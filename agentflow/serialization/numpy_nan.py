"""Pickles `np.nan` by its name, so that `value is np.nan` and `labels[np.nan]` still hold after unpickling.

A pickler offers a float to no hook but `persistent_id`, which makes it several times slower. So only a pickle that turns
out to contain a NaN is made again with that hook. Its result is an ordinary pickle, which any reader can load.
"""

from __future__ import annotations

import io
import os
import pickle
import struct
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final, TypeAlias

BufferCallback: TypeAlias = Callable[[pickle.PickleBuffer], Any]

NewPickler: TypeAlias = Callable[[io.BytesIO, BufferCallback | None], Any]
"""Returns a pickler that accepts the attribute `persistent_id`, given its file and its `buffer_callback`."""

_ANY_NAN: Final = pickle.BINFLOAT + struct.pack(">d", float("nan"))

_ID: Final = 1 << 62 | int.from_bytes(os.urandom(7))
"""The persistent id of `np.nan`. It is random, so that no data contains it."""

_BY_ID: Final = pickle.LONG1 + b"\x08" + _ID.to_bytes(8, "little") + pickle.BINPERSID
_BY_NAME: Final = pickle.GLOBAL + b"numpy\nnan\n"
"""The two are equally long, so replacing one by the other leaves the lengths of a pickle's frames right."""


def is_numpy_nan(value: Any) -> bool:
    """Return whether a value is `np.nan` itself, without importing NumPy."""
    return type(value) is float and value is getattr(sys.modules.get("numpy"), "nan", None)


def is_string_dtype(value: Any) -> bool:
    """Return whether a value is a `pd.StringDtype`, without importing pandas."""
    return type(value).__name__ == "StringDtype" and type(value).__module__.startswith("pandas")


def reduce_string_dtype(dtype: Any) -> tuple[Any, ...]:
    """Reduce a `pd.StringDtype` so that its missing value does not make a second pickle necessary.

    Nearly every table of pandas 3 has this type, if only for its labels. It replaces any NaN that it is given by `np.nan`,
    so it gets the negative one, which has other bytes.
    """
    make, arguments, *rest = dtype.__reduce_ex__(5)
    return make, tuple(-each if is_numpy_nan(each) else each for each in arguments), *rest


def plain_dumps(value: Any, /, *, buffer_callback: BufferCallback | None = None) -> bytes:
    """Pickle a value with the standard pickler and protocol 5.

    Examples
    --------
    >>> import numpy as np
    >>> [each is np.nan for each in pickle.loads(plain_dumps([np.nan, float("nan")]))]
    [True, False]
    """
    if buffer_callback is None and not _may_have_nan(data := pickle.dumps(value, protocol=5)):
        return data  # this takes a fraction of the time for a small value
    return dump_all(plain_pickler, [value], buffer_callback)[0]


def plain_pickler(file: io.BytesIO, buffer_callback: BufferCallback | None) -> pickle.Pickler:
    """Implement `NewPickler` with the standard pickler."""
    return _PlainPickler(file, 5, buffer_callback=buffer_callback)


class _PlainPickler(pickle.Pickler):
    """Unlike its base class, it accepts attributes in every version of Python."""


def dump_all(
    new_pickler: NewPickler,
    values: Sequence[Any],
    buffer_callback: BufferCallback | None = None,
    persistent_id: Callable[[Any], Any] | None = None,
) -> list[bytes]:
    """Return the successive pickles of one pickler. Both callbacks are called as if the values were pickled once."""
    nan = getattr(sys.modules.get("numpy"), "nan", None)
    if nan is None:
        return _dump_all(new_pickler, values, buffer_callback, persistent_id)
    if persistent_id is not None:  # this pickler is slow in any case
        pickles = _dump_all(
            new_pickler, values, buffer_callback, lambda obj: _ID if obj is nan else persistent_id(obj)
        )
    else:
        are_in_band: list[Any] = []

        def decide(buffer: pickle.PickleBuffer) -> Any:
            are_in_band.append(buffer_callback is None or buffer_callback(buffer))
            return are_in_band[-1]

        pickles = _dump_all(new_pickler, values, decide, None)
        if not any(map(_may_have_nan, pickles)):
            return pickles
        pickles.clear()
        decisions = iter(are_in_band)
        pickles = _dump_all(
            new_pickler, values, lambda _: next(decisions), lambda obj: _ID if obj is nan else None
        )
    return [data.replace(_BY_ID, _BY_NAME) for data in pickles]


def _may_have_nan(data: bytes) -> bool:
    # The last bytes are zeros, which many arrays are full of. In those, a search without them is several times as fast.
    at = data.find(_ANY_NAN[:3])
    return at >= 0 and data.find(_ANY_NAN, at) >= 0


def _dump_all(
    new_pickler: NewPickler,
    values: Sequence[Any],
    buffer_callback: BufferCallback | None,
    persistent_id: Callable[[Any], Any] | None,
) -> list[bytes]:
    file = io.BytesIO()
    pickler = new_pickler(file, buffer_callback)
    if persistent_id is not None:
        pickler.persistent_id = persistent_id
    pickles = []
    for value in values:
        file.seek(0)
        file.truncate()
        pickler.dump(value)
        pickles.append(file.getvalue())
    return pickles
