"""Takes the snapshot of a small result as its pickle, if the result has only built-in types.

That pickle is also the message from a worker process and the stored value. Only a reader loads it, and gets a private copy.

Loading a pickle creates all of its strings again, whereas copies share theirs. So the strings that recur in a batch, such as
the keys of records, stay outside its pickles, and a result that is mostly other text is copied instead. The constants of
the function stay outside too, since the program may look for them with `is`.
Numbers are always created again, which costs a reader about 24 bytes for each that a copy would share.
"""

from __future__ import annotations

import io
import pickle
import re
import sys
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from agentflow._util.system.garbage import gc_paused
from agentflow.core.values.references import other_references
from agentflow.core.values.value_copies import ATOMS
from agentflow.objects.copying import IMMUTABLE, CopyContext
from agentflow.objects.small_results import MAX_BYTES, small_copy
from agentflow.serialization.constants import MEMOIZE_BUFFER, memo_of

MAX_GAP: Final = 256
"""The most results between two that are examined."""

SPARE_BYTES: Final = 128
"""A pickle may take this much more memory than a copy. That is less than the records of its task."""

SPARE_STRINGS: Final = 16
"""The most shared strings beyond those of the latest sample. Each adds to the time of every dump and load."""

_NAN: Final = re.compile(rb"G[\x7f\xff]\xf8")
"""Loading changes the identity of NaN, on which `value is np.nan` and `[nan] == [nan]` depend."""

_SET: Final = re.compile(rb"[\x8f\x91]\x94")
"""Loading may change the order of a set, as sending it to another process does in any case."""


class SmallPickle(msgspec.Struct, frozen=True, gc=False):
    """A pickle that expects the `shared` strings and constants at the beginning of its memo."""

    data: bytes
    shared: tuple[Any, ...]

    def load(self) -> Any:
        """Return a new copy of the value."""
        return pickle.loads(MEMOIZE_BUFFER * len(self.shared) + self.data, buffers=self.shared)


def values_of(snapshots: Iterable[Any]) -> list[Any]:
    """Return the results that snapshots stand for. The caller must not modify them."""
    with gc_paused():  # the collector would search the new containers again and again
        return [each.load() if type(each) is SmallPickle else each for each in snapshots]


def copies_of(snapshots: list[Any]) -> list[Any]:
    """Return private copies of the results that snapshots stand for."""
    if IMMUTABLE.issuperset(map(type, snapshots)):
        return snapshots
    context = CopyContext()

    def copy(value: Any) -> Any:
        context.memo.clear()  # two tasks may have the same result
        return context.copy(value)

    with gc_paused():
        return [each.load() if type(each) is SmallPickle else copy(each) for each in snapshots]


class Snapshots:
    """Takes the snapshots of one batch's results. Its thread owns it.

    A few results are examined, and decide between pickles and copies for those that follow. A reader gets an equal value
    from either.

    Parameters
    ----------
    is_sent : bool
        Whether the results leave this process, and so are pickled in any case.
    constants : sequence
        The immutable objects that a reader gets themselves.

    Examples
    --------
    >>> snapshots = Snapshots(is_sent=False)
    >>> stored, size = [snapshots.take({"number": n}) for n in range(3)][-1]
    >>> stored.load(), stored.shared
    ({'number': 2}, ('number',))
    """

    def __init__(self, *, is_sent: bool, constants: Sequence[Any] = ()) -> None:
        self._is_sent = is_sent
        self._constants = constants
        self._file = _LatestPickle()
        self._pickler = _BuiltInPickler(self._file, 4)
        self._primed = pickle.Pickler(self._file, 4)
        """Only holds the memo of the shared strings, which is copied faster than a dict is read."""
        self._recurring: list[str | bytes] = []
        self._shared: tuple[Any, ...] = ()
        self._seen: dict[int, str | bytes] = {}
        """The strings of all samples, by `id`."""
        self._count = self._next_sample = 0
        self._longest = 0
        """The longest pickle that resembles the latest sample; 0 while results are copied."""
        self._share([])

    def take(self, value: Any) -> tuple[Any, int]:
        """Return the snapshot of a small result and its size in bytes. For any other value the size is 0."""
        if type(value) in ATOMS:
            size = value.__sizeof__()
            return (value, size) if size <= MAX_BYTES else (None, 0)
        self._count += 1
        data = self._dump(value) if self._longest else b""
        if self._count > self._next_sample or len(data) > self._longest:
            data = self._sample(value)
        # Looking for one byte is much faster than the pattern.
        has_nan = 0xF8 in data and _NAN.search(data)
        may_reorder = not self._is_sent and (0x8F in data or 0x91 in data) and _SET.search(data)
        if not data or has_nan or may_reorder:
            return small_copy(value)
        return SmallPickle(data, self._shared), len(data)

    def _dump(self, value: Any) -> bytes:
        """Return the pickle of small built-in data, and b"" for any other value."""
        try:
            self._pickler.dump(value)
        except (pickle.PicklingError, RuntimeError):  # the latter if it is too deep, or a thread changes it
            return b""
        finally:
            self._pickler.memo = self._primed.memo
        return self._file.data

    def _sample(self, value: Any) -> bytes:
        """Learn from a result what to do with the next ones. Return its pickle, or b"" if it is to be copied."""
        self._longest, self._next_sample = 0, min(self._count**4, self._count + MAX_GAP)
        if not self._dump(value):
            return b""
        strings, copy_bytes = _strings_and_size(value, self._constants)
        # Beside its container, this list and the variable, an argument or a global may refer to a string.
        borrowed = [] if self._is_sent else [each for each in strings if other_references([each]) > 3]
        string_bytes = sum([sys.getsizeof(each) for each in borrowed if id(each) not in self._seen])
        self._share(strings)
        data = self._dump(value)
        if len(data) + string_bytes > 1.5 * copy_bytes + SPARE_BYTES:
            return b""
        self._longest = 2 * len(data) + SPARE_BYTES
        return data

    def _share(self, strings: list[str | bytes]) -> None:
        """Share the constants, and those strings of a sample that an earlier one had too."""
        recurring = {id(each): each for each in strings if id(each) in self._seen}
        earlier = [each for each in self._recurring if id(each) not in recurring]
        self._seen |= {id(each): each for each in strings}
        self._recurring = [*recurring.values(), *earlier[:SPARE_STRINGS]]
        self._shared = (*self._constants, *self._recurring)
        self._primed.memo = memo_of(self._shared)
        self._pickler.memo = self._primed.memo


def _strings_and_size(value: Any, constants: Sequence[Any]) -> tuple[list[str | bytes], int]:
    """Return the other strings in built-in data, and the bytes of its containers, which a copy would take."""
    pickler = _BuiltInPickler(io.BytesIO(), 4)
    pickler.memo = memo_of(constants)
    pickler.dump(value)
    parts = [part for at, part in pickler.memo.copy().values() if at >= len(constants)]
    size = sum([sys.getsizeof(part) for part in parts if type(part) not in ATOMS])
    return [part for part in parts if type(part) in ATOMS], size


class _BuiltInPickler(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        # It is asked about all but the exact built-in types, and before any of their hooks.
        raise pickle.PicklingError("not built-in data")


class _LatestPickle:
    """A file for one small pickle. A pickler writes 64 kB at a time, so little is wasted on a large value."""

    __slots__ = ("data",)

    def write(self, data: bytes) -> None:
        if len(data) > MAX_BYTES:
            raise pickle.PicklingError("not small")
        self.data = data
