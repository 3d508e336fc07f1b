"""The fingerprint by which a copy of a variable is compared with what it was before some calls.

Unlike the digest of a key, it always exists and is quick to take. It leaves out code, which is watched by its variables,
and has only the length of a part that is too large or not understood.
"""

from __future__ import annotations

import enum
from types import FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from agentflow._util.diverting import original_of
from agentflow.core.values.value_copies import library_of
from agentflow.execution.fingerprints.calls import CODE_BYTES
from agentflow.execution.fingerprints.code_hash import entries_read
from agentflow.execution.fingerprints.configuration import without_attributes
from agentflow.execution.fingerprints.value_hash import Budget, ValueHash, flat_digest
from agentflow.execution.fingerprints.value_parts import Incomparable, Parts, TooLarge
from agentflow.execution.global_state.streams import stream_of
from agentflow.introspection.attributes import is_cache, own_attributes
from agentflow.introspection.global_generators import module_of_generator
from agentflow.introspection.lookup import is_a
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.own_generators import generator_classes
from agentflow.introspection.reach import CONTAINERS
from agentflow.objects.sizes import is_pandas

ARRAY_BYTES: Final = 1 << 23
"""How many bytes of a variable's arrays are hashed, beyond `CODE_BYTES`. Each takes a fraction of the time of other data."""

QUICK_BYTES: Final = 1 << 10
"""This is about ten objects, which take some tens of microseconds."""

_FLAT_ITEMS: Final = 100

_WITHOUT_STATE: Final = (FunctionType, MEMOIZED, ModuleType, type)

_FILLED_BY_READING: Final = ("matplotlib.colors", "spacy.strings", "spacy.vocab")
"""The modules whose objects fill a table as they are used, without a change to any answer."""


class CopyDigest(NamedTuple):
    """A digest, whether it `is_quick` to take, and whether its value `is_large`, so that it leaves a part out."""

    digest: bytes
    is_quick: bool = True
    is_large: bool = False


def digest_of_copy(value: Any) -> CopyDigest:
    """Return the fingerprint of a value.

    Examples
    --------
    >>> rows = [[0]]
    >>> before = digest_of_copy(rows)
    >>> rows[0].append(1)
    >>> digest_of_copy(rows) == before
    False
    """
    if type(value) in (list, dict) and len(value) <= _FLAT_ITEMS and (digest := flat_digest(value)):
        return CopyDigest(digest)
    hashed = _CopyHash()
    digest = hashed.digest_of(value)
    return CopyDigest(digest, hashed.spent_bytes <= QUICK_BYTES, hashed.is_large)


class _CopyHash(ValueHash):
    def __init__(self) -> None:
        super().__init__(Budget(CODE_BYTES))
        self.is_large = False
        self._array_bytes_left = ARRAY_BYTES
        self._depth = 0

    @property
    def spent_bytes(self) -> float:
        return (
            CODE_BYTES - self._budget.left + (ARRAY_BYTES - self._array_bytes_left) * CODE_BYTES / ARRAY_BYTES
        )

    def add(self, value: Any) -> None:
        self._depth += 1
        try:
            value = original_of(value)  # the cache replaces a copy's readers by their hooks
            # The base class hashes such a number differently once it has a template for its type.
            super().add(value.tobytes() if is_a(value, "numpy", "number", "bool_") else value)
        except TooLarge:
            self.is_large = True
            self._add_length(value)
            # Without any budget, each remaining item of a container would raise in turn.
            if self._budget.left <= 0 and self._depth > 1:
                raise
        except (Incomparable, RecursionError):
            self._add_length(value)
        finally:
            self._depth -= 1

    def _add_length(self, value: Any) -> None:
        """Add the length of a container, or the shape of a table. Another object might take any time to tell."""
        if issubclass(type(value), CONTAINERS):
            self._hash.update(b"length %d" % len(value))
        elif is_pandas(value):
            self._hash.update(str(value.shape).encode())

    def _add_array(self, array: Any) -> None:
        if not array.dtype.hasobject and array.nbytes <= self._array_bytes_left:
            self._array_bytes_left -= array.nbytes
            self._budget.left += array.nbytes
        super()._add_array(array)

    def add_other(self, value: Any) -> None:
        kind = type(value)
        # A process draws from its own global generator, and our objects, such as a loader, are meant to be used there.
        is_not_copied = module_of_generator(value) or library_of(kind) == "agentflow"
        # Nothing is lost with the state of a stream, from which no other copy draws.
        has_stream = issubclass(kind, generator_classes()) and stream_of(value) is not None
        if issubclass(kind, enum.Enum):
            self.add(value._name_)
        elif (
            issubclass(kind, _WITHOUT_STATE)
            or is_not_copied
            or has_stream
            or kind.__module__ in _FILLED_BY_READING
        ):
            self.write(b"code")
        elif (entries := entries_read(value)) is not value:
            self.add(entries)
        else:
            self.add_object(value)

    def parts_of(self, value: Any) -> Parts:
        if type(value).__module__.startswith("scipy.sparse") and hasattr(value, "sorted_indices"):
            return self._parts_of_sparse(value)
        try:
            parts = super().parts_of(value)
        except Incomparable:  # as for a subclass that pickles itself in its own way
            parts = tuple(own_attributes(value).items())
        caches = tuple(name for name in own_attributes(value) if is_cache(type(value), name))
        return without_attributes(parts, caches) if caches else parts

    def _parts_of_sparse(self, matrix: Any) -> Parts:
        """Return the entries of a compressed matrix in order, since reading one may sort them in place."""
        if matrix.data.nbytes > self._array_bytes_left:
            raise TooLarge
        ordered = matrix.sorted_indices()
        return ordered.shape, ordered.data, ordered.indices, ordered.indptr
