"""Results as the cache stores them, and the references to them that a run holds instead.

A class from a notebook or script is stored as its digest. An instance comes back as one of the reading run's class with
that digest, so it passes `isinstance` after a restart.
"""

from __future__ import annotations

import functools
import random
import sys
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any, Final

import msgspec

from agentflow._util.system.forks import in_children
from agentflow.core.control.commands import FIRST_CACHED
from agentflow.errors import ObjectLost, Unpicklable
from agentflow.execution.cache.folder import folder_at
from agentflow.execution.fingerprints.package_versions import version_of
from agentflow.execution.fingerprints.value_parts import is_small_array
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.worker.cached_results import CachedResult
from agentflow.ids import AttemptId
from agentflow.objects.base import ObjectStore, lost
from agentflow.objects.copying import register_shared
from agentflow.objects.lending import StoredValue
from agentflow.objects.value_files import Damaged, pack_value, pickle_value, unpack_value
from agentflow.serialization.numpy_nan import plain_dumps
from agentflow.serialization.pickling import dumps_with

_REFERENCE_BYTES: Final = 200
_RECEIPT_BYTES: Final = 220
_DIGEST_BYTES: Final = 72
"""Sizes in memory. Measuring each of these objects would take longer than looking its result up."""

_classes: Final[ContextVar[Mapping[bytes, type]]] = ContextVar("agentflow_cached_classes")


# Pickled into homes: its module, its name and the order of its fields must stay.
class Receipt(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What the keys of later tasks need to know about a result.

    Attributes
    ----------
    digest : bytes
        Equal digests mean equal values. Empty if unknown.
    token : bytes
        Identifies the execution that produced it, for tasks that wait for it without taking its value. Empty if the
        result is not in the cache.
    items : tuple of bytes, optional
        For the list of a dynamic map's items or results, the digest of each.
    unstored_reason : str
        Why the result is not in the cache.
    is_hit : bool
        Whether the object store holds a `CachedValue` for it.
    stale_reason : str
        Why the entry that the cache had for it was out of date.
    created : float
        For a hit, when the result was computed, in seconds since the epoch.
    """

    digest: bytes = b""
    token: bytes = b""
    items: tuple[bytes, ...] | None = None
    unstored_reason: str = ""
    is_hit: bool = False
    stale_reason: str = ""
    created: float = 0.0


# Pickled into homes: its module, its name and the order of its fields must stay.
class CachedValue(CachedResult, frozen=True, array_like=True):
    """Stands for a result in the cache, or for the list of such `parts`. `packed` is the value if it is small."""

    receipt: Receipt
    folder: str = ""
    key: bytes = b""
    size: int = 0
    packed: bytes | None = None
    classes: Mapping[bytes, type] | None = None
    parts: tuple[CachedValue, ...] | None = None

    def load(self, attempt: AttemptId) -> Any:
        """Return a private copy of the value, which is that of `attempt`, or raise `ObjectLost`."""
        if self.parts is not None:
            return [part.load(attempt) for part in self.parts]
        try:
            packed = self.packed or folder_at(self.folder).packed_value(self.key, self.receipt.digest)
            return unpack_with(packed, self.classes or {})
        except (Damaged, Unpicklable) as error:
            folder_at(self.folder).remove(self.key)
            raise lost(("value", attempt), f"cannot be read from the cache ({error})") from None
        except OSError:
            raise lost(("value", attempt), f"is not in the cache in {self.folder} any more") from None

    def put(self, objects: ObjectStore, attempt: AttemptId) -> int:  # noqa: D102
        size = 0
        for value in (self, *(self.parts or ())):
            size += _REFERENCE_BYTES + len(value.packed or b"") + _size_of(value.receipt)
        return objects.put(("value", attempt), StoredValue(self), size)

    def is_evicted(self) -> bool:  # noqa: D102
        return self.packed is None and folder_at(self.folder).find(self.key) is None


register_shared(CachedValue, Receipt)


_tokens: Final = random.Random()
"""Not `os.urandom`: a system call for each result would pass the GIL from thread to thread."""
in_children(_tokens.seed)


def new_token() -> bytes:
    """Return a `Receipt.token` that no other execution has."""
    return _tokens.randbytes(16)


def put_receipt(objects: ObjectStore, attempt: AttemptId, receipt: Receipt) -> None:
    """Store the receipt of an attempt's value."""
    objects.put(("receipt", attempt), StoredValue(receipt), _size_of(receipt))


def _size_of(receipt: Receipt) -> int:
    return _RECEIPT_BYTES + _DIGEST_BYTES * len(receipt.items or ())


def receipt_of(objects: ObjectStore, attempt: AttemptId) -> Receipt | None:
    """Return the receipt of an attempt's value; None if its run did not use a cache."""
    try:
        if attempt >= FIRST_CACHED:
            found: Receipt = objects.kept(("value", attempt)).value.receipt
        elif ("receipt", attempt) in objects:
            found = objects.kept(("receipt", attempt)).value
        else:
            return None
    except ObjectLost:
        return None
    return found


class Packed(msgspec.Struct, frozen=True, gc=False):
    """The parts of a value's file, and the `versions` and `classes` of its `Entry`."""

    parts: list[bytes | memoryview]
    versions: tuple[str, ...] = ()
    classes: tuple[bytes, ...] = ()


def pack(value: Any, digests: Mapping[int, bytes], *, is_built_in: bool = False) -> Packed:
    """Pickle a value. `digests` has those of the run's classes, by `id`. A class's own code may raise anything."""
    if is_built_in:  # creating our pickler takes longer than pickling a small value
        return Packed(pack_value(plain_dumps(value), []))
    if is_small_array(value):
        return Packed(pack_value(plain_dumps(value), []), (version_of("numpy"),))
    packages: set[str] = set()
    classes: list[bytes] = []

    def reduce(code: Any, usual: Callable[[Any], Any]) -> Any:
        if (digest := digests.get(id(code))) is not None:
            classes.append(digest)
            return _class_with, (digest,)
        module = getattr(code, "__module__", None)
        if isinstance(module, str) and not is_local(module):
            packages.add(module.partition(".")[0])
        return usual(code)

    parts = pack_value(*pickle_value(value, functools.partial(dumps_with, reduce)))
    installed = [name for name in packages if name not in sys.stdlib_module_names and name != "agentflow"]
    versions = map(version_of, sorted(installed))
    return Packed(parts, tuple(versions), tuple(classes))


def unpack_with(packed: Any, classes: Mapping[bytes, type]) -> Any:
    """Unpickle a value, given the classes that it refers to by their digests. Raises like `unpack_value`."""
    token = _classes.set(classes)
    try:
        # It becomes the memory of the value's arrays, which must be writable.
        return unpack_value(bytearray(packed) if type(packed) is bytes else packed)
    finally:
        _classes.reset(token)


def _class_with(digest: bytes) -> type:
    """Return the reading run's class. Entries refer to this function by name."""
    return _classes.get()[digest]
