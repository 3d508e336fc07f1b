"""Takes the snapshots of a batch's small results, as pickles where that is cheaper than copying them.

The *snapshot* of a result preserves it as the call returned it. It is usually a `SmallPickle` if the result has only
built-in types, and otherwise a copy from `small_results`. A pickle is faster to make, and also serves as the message from a
worker process and as the stored value. Only a reader loads it. The thread that runs a batch calls `ResultPickler.take` for
each result.

There are exceptions. A single number or string is its own snapshot. Built-in data is copied if it has a NaN, if it has a set
and stays in this process, or if the latest sample has decided against pickles; see `ResultPickler`.

Loading takes about as long as pickling. So a long pickle of flat data comes with the result itself, the *original*, if nothing
else refers to that or to a mutable part of it. The first reader gets the original, and later ones load the pickle.

Pickles have one drawback: each load creates all strings again, whereas copies share theirs. A million records would have a
million copies of each key. So the *shared* objects stay outside the pickles: the strings that recur in the batch, and the
function's constants, which the program may compare with `is`.

This uses pickle's *memo*, the numbered list of objects that were already written. For an object in its memo, a pickler
writes only the number. So the pickler starts with the shared objects in its memo, and `SmallPickle.load` puts the same
objects into the unpickler's memo:

    >>> key = "temperature"
    >>> pickler = _SharingPickler(shared=(key,))
    >>> data = pickler.dumps({key: 21})
    >>> b"temperature" in data
    False
    >>> SmallPickle(data, shared=(key,)).load()
    {'temperature': 21}

Numbers are always created again, which costs a reader about 24 bytes for each that a copy would share.
"""

from __future__ import annotations

import contextlib
import gc
import io
import math
import pickle
import re
import sys
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from agentflow._util.system.garbage import gc_paused
from agentflow.core.values.plain_data import ONE_PARENT
from agentflow.core.values.references import other_references
from agentflow.core.values.value_copies import ATOMS
from agentflow.objects.copying import NEVER_COPIED, CopyContext
from agentflow.objects.small_results import MAX_BYTES, small_copy
from agentflow.serialization.constants import MEMOIZE_BUFFER, memo_of

MAX_GAP: Final = 256
"""The most results between two samples."""

GAP_EXPONENT: Final = 4
"""After a sample at result `n`, the next follows result `n ** 4`, or `MAX_GAP` results if that is sooner."""

MAX_MEMORY_RATIO: Final = 1.5
"""A pickle may take this many times the memory of a copy, plus `SPARE_BYTES`."""

MAX_GROWTH: Final = 2
"""A pickle resembles the latest sample if it has at most this many times its length, plus `SPARE_BYTES`."""

SPARE_BYTES: Final = 128
"""A difference in size that does not matter, because the records of a task take more."""

SPARE_STRINGS: Final = 16
"""The most shared strings beyond those of the latest sample. Each adds to the time of every dump and load."""

ORIGINAL_FROM_BYTES: Final = 1000
"""A shorter pickle is loaded in less time than it takes to examine the original."""

ORIGINAL_FACTOR: Final = 16
"""An original takes up to about this many times the memory of its pickle: half for its containers, and half for its scalars."""

_PROTOCOL: Final = 4
"""The pickle protocol whose opcodes the patterns below look for."""

# The next two patterns find the values that a round trip would change. They may also match inside a string or a number,
# which only means that the result is copied. `take` first looks for a single byte of each, which is much faster.

_NAN: Final = re.compile(pickle.BINFLOAT + rb"[\x7f\xff]\xf8")
"""A float that starts as NaN does, with either sign. Loading creates another NaN, so `value is np.nan` would be false."""
_NAN_BYTE: Final = 0xF8

_SET: Final = re.compile(b"[" + pickle.EMPTY_SET + pickle.FROZENSET + b"]" + pickle.MEMOIZE)
"""A set or a frozenset. Loading may change its order, as sending it to another process does in any case."""
_SET_BYTE: Final = ord(pickle.EMPTY_SET)
_FROZENSET_BYTE: Final = ord(pickle.FROZENSET)


class SmallPickle(msgspec.Struct, frozen=True, gc=False):
    """A pickle that expects the `shared` strings and constants at the beginning of its memo."""

    data: bytes
    shared: tuple[Any, ...]
    original: list[Any] | None = None
    """Holds the value itself, if at all, until one thread pops it."""

    def load(self) -> Any:
        """Return the value, or a copy of it, which nothing else refers to."""
        if self.original:
            with contextlib.suppress(IndexError):  # another thread was quicker
                return self.original.pop()
        # Each `MEMOIZE_BUFFER` is two opcodes: take the next object from `buffers`, and append it to the memo.
        return pickle.loads(MEMOIZE_BUFFER * len(self.shared) + self.data, buffers=self.shared)


def values_of(snapshots: Iterable[Any]) -> list[Any]:
    """Return the results that snapshots stand for. The caller must not modify them."""
    with gc_paused():  # the collector would search the new containers again and again
        return [each.load() if type(each) is SmallPickle else each for each in snapshots]


def copies_of(snapshots: list[Any]) -> list[Any]:
    """Return private copies of the results that snapshots stand for."""
    if NEVER_COPIED.issuperset(map(type, snapshots)):
        return snapshots
    context = CopyContext()

    def copy(value: Any) -> Any:
        context.memo.clear()  # two tasks may have the same result
        return context.copy(value)

    with gc_paused():
        return [each.load() if type(each) is SmallPickle else copy(each) for each in snapshots]


class ResultPickler:
    """Takes the snapshots of one batch's results. The thread that runs the batch owns it.

    Examining every result would be too slow, so only *samples* are examined: results 1, 2, 17, 274, 531 and so on, and any
    whose pickle is much longer than that of the latest sample. A sample updates the shared strings, and decides whether
    the following results are pickled or copied. A reader gets an equal value from either.

    Parameters
    ----------
    is_sent : bool
        Whether the results leave this process. Even a copy is then pickled later, to be sent, so copying would neither keep
        the order of a set nor share a string.
    constants : sequence
        The immutable objects that keep their identity in the results.

    Examples
    --------
    The second sample shows that the key recurs:

    >>> records = [{"number": n} for n in range(3)]
    >>> pickler = ResultPickler(is_sent=False)
    >>> [pickler.take(record)[0].shared for record in records]
    [(), ('number',), ('number',)]

    A result that is mostly other text is copied:

    >>> snapshot, size = ResultPickler(is_sent=False).take(["word " * 100])
    >>> type(snapshot)
    <class 'list'>
    """

    def __init__(self, *, is_sent: bool, constants: Sequence[Any] = ()) -> None:
        self._is_sent = is_sent
        self._constants = constants
        self._pickler = _SharingPickler(shared=tuple(constants))
        self._sampled_strings: dict[int, str | bytes] = {}
        """The strings of all samples, by `id`."""
        self._recurring_strings: list[str | bytes] = []
        self._count = 0
        """The number of results so far, without single numbers and strings."""
        self._sample_after = 0
        """The next sample is due when `_count` exceeds this."""
        self._is_pickling = False
        self._max_pickle_bytes = 0
        """A result with a longer pickle does not resemble the latest sample, and becomes the next."""

    def take(self, value: Any) -> tuple[Any, int]:
        """Return the snapshot of a small result and its size in bytes. For any other value the size is 0."""
        if type(value) in ATOMS:  # an immutable number or string is its own snapshot
            size = value.__sizeof__()
            return (value, size) if size <= MAX_BYTES else (None, 0)
        self._count += 1
        data = self._pickler.dumps(value) if self._is_pickling else b""
        if self._count > self._sample_after or len(data) > self._max_pickle_bytes:
            data = self._sample(value)
        has_nan = _NAN_BYTE in data and _NAN.search(data)
        may_reorder = (
            not self._is_sent and (_SET_BYTE in data or _FROZENSET_BYTE in data) and _SET.search(data)
        )
        if not data or has_nan or may_reorder:
            return small_copy(value)
        return SmallPickle(data, self._pickler.shared), len(data)

    def with_original(self, snapshot: Any, box: list[Any]) -> Any:
        """Return a snapshot from `take`, with its result `box[0]` if the first reader may have that."""
        if type(snapshot) is not SmallPickle or self._is_sent:
            return snapshot
        # A dict from which most keys were deleted is as large as before.
        is_kept = _size_if_private_and_flat(box) <= ORIGINAL_FACTOR / 2 * len(snapshot.data)
        return SmallPickle(snapshot.data, snapshot.shared, box) if is_kept else snapshot

    def _sample(self, value: Any) -> bytes:
        """Decide from a result whether to pickle it and the following ones. Return its pickle, or b"" if not."""
        self._sample_after = min(self._count**GAP_EXPONENT, self._count + MAX_GAP)
        self._is_pickling = False
        if not self._pickler.dumps(value):
            return b""
        strings, copy_bytes = _strings_and_size(value, self._constants)
        duplicated_bytes = 0 if self._is_sent else self._duplicated_bytes(strings)
        self._share_recurring(strings)
        data = self._pickler.dumps(value)
        if len(data) + duplicated_bytes > MAX_MEMORY_RATIO * copy_bytes + SPARE_BYTES:
            return b""
        self._is_pickling = True
        self._max_pickle_bytes = MAX_GROWTH * len(data) + SPARE_BYTES
        return data

    def _duplicated_bytes(self, strings: list[str | bytes]) -> int:
        """Return the size of the strings of a sample that exist elsewhere too, and that are not going to be shared.

        In `lambda text: {"text": text}`, the argument holds the string as well. A copy of the result would need no memory
        for it, whereas loading a pickle creates it a second time. Its reference count shows that something else holds it.
        """
        own_references = 3  # from its container in the result, from `strings`, and from the variable `string`
        size = 0
        for string in strings:
            exists_elsewhere = other_references([string]) > own_references
            if exists_elsewhere and id(string) not in self._sampled_strings:
                size += sys.getsizeof(string)
        return size

    def _share_recurring(self, strings: list[str | bytes]) -> None:
        """Share those strings of a sample that an earlier sample had too, and a few that were shared before."""
        recurring = {id(each): each for each in strings if id(each) in self._sampled_strings}
        shared_before = [each for each in self._recurring_strings if id(each) not in recurring]
        self._sampled_strings |= {id(each): each for each in strings}
        self._recurring_strings = [*recurring.values(), *shared_before[:SPARE_STRINGS]]
        self._pickler.share((*self._constants, *self._recurring_strings))


def _size_if_private_and_flat(box: list[Any]) -> float:
    """Return the bytes of the containers in the built-in data `box[0]`, or infinity unless it is private and flat.

    That means that it has no other references, and holds only scalars, or only dicts of scalars that are its own. The garbage
    collector would search any other data again and again, which costs more than loading it. Before Python 3.14 it does not
    track such dicts.
    """
    if other_references(box):
        return math.inf
    items = gc.get_referents(box[0])
    kinds = set(map(type, items))
    if kinds <= ATOMS:
        return sys.getsizeof(box[0])
    if kinds != {dict} or any(map(gc.is_tracked, items)) or max(map(sys.getrefcount, items)) > ONE_PARENT:
        return math.inf
    if not ATOMS.issuperset(map(type, gc.get_referents(*items))):
        return math.inf
    return sys.getsizeof(box[0]) + sum(map(dict.__sizeof__, items))


def _strings_and_size(value: Any, constants: Sequence[Any]) -> tuple[list[str | bytes], int]:
    """Return the strings in built-in data, without the constants, and the size of its containers, which a copy takes."""
    # After a dump, the memo lists every string and container in the value. That is faster than a search in Python.
    pickler = _BuiltInPickler(io.BytesIO(), _PROTOCOL)
    pickler.memo = memo_of(constants)
    pickler.dump(value)
    parts = [part for number, part in pickler.memo.copy().values() if number >= len(constants)]
    strings = [part for part in parts if type(part) in ATOMS]
    container_bytes = sum([sys.getsizeof(part) for part in parts if type(part) not in ATOMS])
    return strings, container_bytes


class _SharingPickler:
    """Makes independent pickles of small built-in data, each of which refers to the `shared` objects by number."""

    def __init__(self, shared: tuple[Any, ...]) -> None:
        self.shared = shared
        self._file = _LatestPickle()
        self._pickler = _BuiltInPickler(self._file, _PROTOCOL)
        self._template = pickle.Pickler(self._file, _PROTOCOL)
        """It only holds the initial memo. A pickler copies another's memo faster than it reads one from a dict."""
        self.share(shared)

    def share(self, shared: tuple[Any, ...]) -> None:
        """Set the shared objects of the following pickles."""
        self.shared = shared
        self._template.memo = memo_of(shared)
        self._pickler.memo = self._template.memo

    def dumps(self, value: Any) -> bytes:
        """Return the pickle of small built-in data, and b"" for any other value."""
        try:
            self._pickler.dump(value)
        except (pickle.PicklingError, RuntimeError):  # the latter if it is too deep, or a thread changes it
            return b""
        finally:
            # The dump has added the value's parts to the memo, and the next pickle must not refer to them.
            self._pickler.memo = self._template.memo
        return self._file.data


class _BuiltInPickler(pickle.Pickler):
    """Refuses all but the exact built-in types, without running any of the user's code."""

    def reducer_override(self, value: Any) -> Any:
        # The pickler calls this for every other object, before that object's own `__reduce__`.
        raise pickle.PicklingError("not built-in data")


class _LatestPickle:
    """A file for one small pickle. A pickler writes 64 kB at a time, so little is wasted on a large value.

    It keeps only the latest write. That is the whole pickle, because `MAX_BYTES` is below 64 kB: a pickle that takes several
    writes has one that is too long, and is refused.
    """

    __slots__ = ("data",)

    def write(self, data: bytes) -> None:
        if len(data) > MAX_BYTES:
            raise pickle.PicklingError("not small")
        self.data = data
