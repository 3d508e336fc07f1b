"""Computes a digest of a value that is the same in every process.

Invariant: equal digests imply equal types, contents and order, and the same sharing of mutable parts. `1`,
`1.0` and `True` differ, as do `0.0` and `-0.0`. Only the order of a set is ignored, because it varies between
processes.

Hashing a pickle would not work: it depends on whether equal strings are the same object, and it refers to
code by name.
"""

from __future__ import annotations

import enum
import functools
import hashlib
import itertools
import marshal
import math
import operator
import types
from collections.abc import Collection, Sequence
from typing import Any, Final

import msgspec

from agentflow._util.text import a_kind
from agentflow.core.scheduling import MapHandle, TaskHandle
from agentflow.core.values.value_copies import library_of
from agentflow.execution.fingerprints.code_origin import installed_name
from agentflow.execution.fingerprints.configuration import (
    client_parts,
    login_cookies,
    named_class,
    without_derived,
)
from agentflow.execution.fingerprints.files import File
from agentflow.execution.fingerprints.value_parts import (
    METHODS,
    ArrayData,
    Incomparable,
    Parts,
    TensorPlace,
    TooLarge,
    has_identity,
    least_bytes,
    parts_of,
)
from agentflow.execution.reach.local_code import is_local
from agentflow.introspection.lookup import is_a
from agentflow.introspection.reach import SCALARS
from agentflow.objects.copying import CopyContext
from agentflow.serialization.documents import has_document, is_xpath_string, path_to, root_of

_HANDLES: Final = (TaskHandle, MapHandle)
_TEXTS: Final = frozenset({str, bytes})
_ROWS: Final = frozenset({list, tuple, dict})
_CONTAINERS: Final = _ROWS | {set, frozenset}

_OBJECT_BYTES: Final = 64
"""The cost that is charged to a budget for each object that Python code visits."""

_ITEM_BYTES: Final = 4
"""The minimum cost of an item in a container."""

_MARSHAL_VERSION: Final = 2
"""The last format that does not depend on reference counts or on interning."""

_LABEL: Final = b"%b %d "
"""The tag and the length that come before each piece of data."""

_templates: Final[dict[type, NumberTemplate]] = {}
"""For the types of NumPy numbers that have been met. Any thread adds to it, in single operations."""


class Budget:
    """The number of bytes that may still be hashed."""

    __slots__ = ("left",)

    def __init__(self, size_bytes: float) -> None:
        self.left = size_bytes

    def require(self, size_bytes: int) -> None:
        """Raise `TooLarge` if fewer than `size_bytes` bytes are left."""
        if size_bytes > self.left:
            raise TooLarge


class ValueHash:
    """Hashes data. A subclass implements `add_other` to define how code and other objects are hashed.

    It and its budget belong to the thread that hashes.

    Attributes
    ----------
    seen : dict
        The mutable objects visited so far and their serial numbers, by `id`. Holding them prevents the reuse
        of an id.
    installed : set of bytes
        The installed modules, functions and classes that were met, with their versions.
    has_whole_clients : bool
        Whether all parts of a client count, and not only its `client_parts`. Set it before hashing.
    has_filtered_client : bool
        Whether `has_whole_clients` would have changed the digest.
    counts_extras : bool
        Whether derived attributes count, and the variables that ordinary words seem to name. Set it before hashing.
    may_have_extras : bool
        Whether `counts_extras` may change the digest.
    is_built_in : bool
        Whether it has met only scalars and built-in containers.
    """

    is_built_in = True
    has_whole_clients = has_filtered_client = counts_extras = may_have_extras = False

    def __init__(self, budget: Budget) -> None:
        self.seen: dict[int, tuple[int, Any]] = {}
        self.installed: set[bytes] = set()
        self._budget = budget
        self._first_offsets: dict[int, int] = {}
        self._hash = hashlib.sha256()

    def digest_of(self, value: Any) -> bytes:
        """Hash a value.

        Raises
        ------
        Incomparable
            If a part of it is not understood, or the budget does not suffice.
        """
        try:
            self.add(value)
        except Incomparable:
            raise
        except RecursionError:
            raise Incomparable("it is nested too deeply") from None
        except Exception as error:
            # Raised by an object's own code, or because another thread modified the object meanwhile.
            raise Incomparable(f"reading it raised {type(error).__name__}: {error}") from error
        return self._hash.digest()

    def digest_or_empty(self, value: Any) -> bytes:
        """Hash a value, and return empty bytes if it is incomparable."""
        try:
            return self.digest_of(value)
        except Incomparable:
            return b""

    def add(self, value: Any) -> None:
        """Add a value to the hash."""
        kind = type(value)
        if kind in SCALARS:
            if kind in _TEXTS:  # check the budget before `marshal` copies it
                self._budget.require(len(value))
            self.write_plain(value)
            return
        self._budget.left -= _OBJECT_BYTES
        if kind in _CONTAINERS:
            self._budget.require(len(value) * _ITEM_BYTES)
            if kind in (tuple, frozenset) or self.is_new(value):
                self._add_container(value)
            return
        self.is_built_in = False
        if kind in _templates:
            self.write_number(_templates[kind], _marshalled(value))
        elif kind is ArrayData:
            self._add_array(value.array)
        elif kind is TensorPlace:
            self._add_place(value)
        else:
            self.add_other(value)

    def add_other(self, value: Any) -> None:
        """Add a value that is not a scalar, a built-in container or an array."""
        raise NotImplementedError

    def write(self, tag: bytes, data: Any = b"") -> None:
        """Write tagged bytes to the hash, and charge them to the budget."""
        size = len(data)
        if size > self._budget.left:
            raise TooLarge
        self._budget.left -= size
        self._hash.update(_LABEL % (tag, size))
        self._hash.update(data)

    def write_installed(self, name: str) -> None:
        """Write the name and version of installed code."""
        self.installed.add(encoded := name.encode())
        self.write(b"installed", encoded)

    def write_plain(self, value: Any) -> None:
        """Write a scalar, or a built-in container of scalars or of flat rows."""
        self.write(b"plain", marshal.dumps(value, _MARSHAL_VERSION))

    def write_number(self, template: NumberTemplate, data: bytes) -> None:
        """Write what `add_object` would for a NumPy number."""
        if self._budget.left < 0:
            raise TooLarge
        self.installed |= template.installed
        self._hash.update(template.head + data + template.tail)

    def is_new(self, value: Any) -> bool:
        """Number a mutable object and return True on its first visit.

        On later visits, write its number and return False.
        """
        known = self.seen.get(id(value))
        if known is None:
            self.seen[id(value)] = len(self.seen), value
        else:
            self.write(b"again", b"%d" % known[0])
        return known is None

    def _add_container(self, value: Any) -> None:
        kind = type(value)
        items = [*value, *value.values()] if kind is dict else value
        self.write(kind.__name__.encode(), b"%d" % len(value))
        if kind in (set, frozenset):
            is_flat = self._are_scalars(items)
            items = sorted(items, key=_marshalled if is_flat else self._trial_digest)
        if self._are_scalars(items) or self._take_rows(items):
            self.write_plain(items)
        else:
            for item in items:
                self.add(item)

    def _are_scalars(self, items: Collection[Any]) -> bool:
        if not SCALARS.issuperset(map(type, items)):
            return False
        # Check the budget before `marshal` copies the texts.
        if self._budget.left < math.inf and not _TEXTS.isdisjoint(map(type, items)):
            self._budget.require(sum(map(operator.length_hint, items)))
        return True

    def _take_rows(self, rows: Collection[Any]) -> bool:
        """Number the rows and return True if all are flat and unshared, so that `marshal` can write them."""
        kinds = set(map(type, rows))
        if len(kinds) != 1 or kinds.isdisjoint(_ROWS):
            return False
        self._budget.require(sum(map(len, rows)) * _ITEM_BYTES)
        cells = itertools.chain(rows, map(dict.values, rows)) if dict in kinds else rows
        if not self._are_scalars(list(itertools.chain.from_iterable(cells))):
            return False
        if tuple in kinds:
            return True
        numbered = dict(zip(map(id, rows), enumerate(rows, len(self.seen)), strict=True))
        if len(numbered) < len(rows) or not self.seen.keys().isdisjoint(numbered):
            return False
        self.seen.update(numbered)
        return True

    def _trial_digest(self, item: Any) -> bytes:
        """Hash one item of a set separately, as its sort key."""
        outer, self._hash, count = self._hash, hashlib.sha256(), len(self.seen)
        self.add(item)
        digest, self._hash = self._hash.digest(), outer
        self.forget_after(count)
        return digest

    def forget_after(self, count: int) -> None:
        """Forget all but the first `count` objects in `seen`, so that the next visit hashes them again."""
        while len(self.seen) > count:
            self.seen.popitem()

    def _add_array(self, array: Any) -> None:
        self._budget.require(array.nbytes)
        # The memory layout affects `ravel("K")` and the rounding of sums.
        axes = sorted(range(array.ndim), key=lambda at: (array.shape[at] > 1) * -abs(array.strides[at]))
        dtype = array.dtype
        self.write(b"array")
        is_simple = dtype.kind in "biufcmMSUO" and dtype.fields is None and not dtype.metadata
        self.add((dtype.str if is_simple else dtype, array.shape, tuple(axes)))
        elements = array.transpose(axes).ravel()
        if dtype.names:  # the padding between the fields is not initialised
            self.add(tuple(ArrayData(elements[name]) for name in dtype.names))
        elif dtype.hasobject:
            self.add(tuple(elements.tolist()))
        elif elements.nbytes:
            self.write(b"elements", elements.view("u1").data)

    def _add_place(self, place: TensorPlace) -> None:
        """Add how a tensor overlaps an earlier one, since a write to either may show in the other."""
        if self.is_new(place.storage):
            self._first_offsets[id(place.storage)] = place.offset_bytes
        else:
            self.write_plain(place.offset_bytes - self._first_offsets.get(id(place.storage), 0))

    def add_object(self, value: Any) -> None:
        """Add an object as its class and its parts; see `parts_of`."""
        if _is_numpy_number(value):
            _templates[type(value)] = NumberTemplate(type(value))
        self._add_parts(value)

    def parts_of(self, value: Any) -> Parts:
        """Return the parts of an object that count."""
        return parts_of(value)

    def _add_parts(self, value: Any) -> None:
        if not has_identity(value) or self.is_new(value):
            self._budget.require(least_bytes(value))
            self.write(b"object")
            if library_of(type(value)) != "pytz":  # pytz creates a class for each zone; the parts identify it
                self.add(named_class(type(value)))
            parts = self.parts_of(value)
            if not self.counts_extras and (unused := without_derived(value, parts)):
                parts, self.may_have_extras = unused, True
            if not self.has_whole_clients and (filtered := client_parts(type(value), parts)):
                # Passing a session is how a program names an account, which must not get the results of another.
                logins = login_cookies(value) if isinstance(self, ArgumentHash) else ()
                parts, self.has_filtered_client = (*filtered, *logins), True
            self.add(parts)


_encode: Final = msgspec.msgpack.Encoder().encode


def digest_of(*parts: Any) -> bytes:
    """Return the digest of some bytes, numbers, strings and sequences of these, as for the key of an entry."""
    return hashlib.sha256(_encode(parts)).digest()


def combine_digests(digests: Sequence[bytes]) -> bytes:
    """Return a digest of several, or empty bytes if one of them is unknown."""
    return digest_of("all", digests) if all(digests) else b""


def flat_digest(value: Any) -> bytes:
    """Return the digest of a scalar, or of a tuple, list or dict of scalars; empty bytes for any other value.

    Such a value has no code and no shared parts, so it needs none of the state of a `ValueHash`.

    Examples
    --------
    >>> flat_digest({"a": 1}) == ArgumentHash(Budget(100)).digest_of({"a": 1}), flat_digest([[1]])
    (True, b'')
    """
    kind, head = type(value), b""
    try:
        if kind in _ROWS:
            head = _head_of(kind.__name__, len(value))
            if kind is dict:
                value = [*value, *value.values()]
            if not SCALARS.issuperset(map(type, value)):
                return b""
        elif kind not in SCALARS:
            return b""
        data = marshal.dumps(value, _MARSHAL_VERSION)
    except Exception:  # as for a text of 2 GB; a `ValueHash` gives the reason
        return b""
    hashed = hashlib.sha256(head + _LABEL % (b"plain", len(data)))
    hashed.update(data)
    return hashed.digest()


@functools.lru_cache(256)
def _head_of(container: str, length: int) -> bytes:
    digits = b"%d" % length
    return _LABEL % (container.encode(), len(digits)) + digits


def small_array_digest(array: Any) -> bytes:
    """Return the digest of a value for which `is_small_array` holds, much faster than a `ValueHash` does.

    Examples
    --------
    >>> import numpy as np
    >>> small_array_digest(np.eye(2)) == ArgumentHash(Budget(1000)).digest_of(np.eye(2))
    True
    """
    return hashlib.sha256(_head_of_array(array.dtype.str, array.shape) + array.tobytes()).digest()


@functools.lru_cache(1024)
def _head_of_array(dtype: str, shape: tuple[int, ...]) -> bytes:
    """Return what a `ValueHash` writes before the elements of such an array, which come last."""
    import numpy as np

    recorder, array = _Recorder(), np.empty(shape, dtype)
    recorder.add_object(array)
    return b"".join(recorder.labelled())[: -array.nbytes]


def _is_numpy_number(value: Any) -> bool:
    """Return whether a value is a NumPy scalar whose type determines its dtype."""
    return (
        is_a(value, "numpy", "generic")
        and value.dtype.type is type(value)
        and value.dtype.char in "?bBhHiIlLqQefdFD"
    )


def _marshalled(scalar: Any) -> bytes:
    return marshal.dumps(scalar, _MARSHAL_VERSION)  # it takes any buffer for bytes, a NumPy number too


def is_code(value: Any) -> bool:
    """Return whether an argument counts as code, which is hashed at submission with everything that it reaches.

    Partials and the methods of arrays and tables do not count, since they are copied with the arguments.
    Nor do the class methods of libraries, or the nodes of a document, although those of Beautiful Soup are callable.
    """
    kind = type(value)
    if kind is types.FunctionType:
        return True
    if kind is functools.partial or kind is TaskHandle or has_document(value):
        return False
    if issubclass(kind, METHODS):
        owner = value.__self__
        if isinstance(owner, type):
            return not installed_name(owner)
        return library_of(type(owner)) not in ("numpy", "pandas")
    return callable(value) or kind is File or issubclass(kind, types.ModuleType)


class ArgumentHash(ValueHash):
    """Hashes the data in an argument, and collects the code in it without hashing that.

    Attributes
    ----------
    code : dict
        The parts for which `is_code` is true, and the documents of nodes, with their serial numbers, by `id`.
    """

    def __init__(self, budget: Budget) -> None:
        super().__init__(budget)
        self.code: dict[int, tuple[int, Any]] = {}
        self._objects: list[Any] = []

    def check_private(self) -> None:
        """Raise `Incomparable` unless the value is a private copy that cannot have changed since submission."""
        context = CopyContext()
        context.one_shots = []
        for value in self._objects:
            # A library's `__deepcopy__` is trusted. The user's own may share anything.
            copier = next((base for base in type(value).__mro__ if "__deepcopy__" in vars(base)), None)
            is_array = type(value) is ArrayData
            # An empty view shows whether an array is file-backed.
            probe = value.array[None][:0] if is_array else value
            may_be_shared = is_local(copier.__module__) if copier else context.copy_all(probe) is probe
            if may_be_shared or has_document(value):
                kind = "an array in a file" if is_array else a_kind(value)
                raise Incomparable(
                    f"{kind} is shared with the task, and was not hashed when the earlier run was submitted",
                    "reuse this run next time",
                )

    def add_other(self, value: Any) -> None:
        """Add a handle or an object. Code is only numbered and collected in `code`."""
        if isinstance(value, _HANDLES):
            self.write(b"result of", ascii((type(value).__name__, value.id)).encode())
        elif callable(value) and (name := installed_name(value)):
            self.write_installed(name)
        elif is_code(value):
            self._add_code(value)
        elif has_document(value):
            self._add_node(value)
        elif type(value) is object:
            raise Incomparable("a bare object() has nothing but its identity", "use None or an enum member")
        elif isinstance(value, enum.Enum):  # its attributes are hashed with its class
            self.write(b"member")
            self.add((type(value), value._name_, value._value_))
        else:
            # A string from `xpath` is shared with the task, but its text cannot change.
            if id(value) not in self.seen and has_identity(value) and not is_xpath_string(value):
                self._objects.append(value)
            self.add_object(value)

    def _add_code(self, code: Any) -> None:
        number, _ = self.code.setdefault(id(code), (len(self.code), code))
        self.write(b"code", ascii((number, _name_of(code))).encode())

    def _add_node(self, node: Any) -> None:
        """Add a node as its place. Tasks share its document, so that is hashed like code: at submission, and once for all."""
        self._objects.append(node)
        self._add_code(root_of(node))
        # A document is hashed as markup, which does not show where one text ends and the next begins.
        text = str.__str__(node) if isinstance(node, str) else None
        self.write(b"node")
        self.add((path_to(node), text))

    def _add_array(self, array: Any) -> None:
        self._objects.append(ArrayData(array))
        super()._add_array(array)

    def _trial_digest(self, item: Any) -> bytes:
        outer, self.code = self.code, {}
        digest = super()._trial_digest(item)
        self.code = outer
        return digest


class NumberTemplate:
    """What is written around the bytes of a NumPy number, which is the same for all of one type. It never changes.

    Writing that again is much faster than taking each number apart. A shorter form would change the keys of stored results.

    Attributes
    ----------
    before, after : list
        The arguments of the calls of `write`.
    head, tail : bytes
        What those add to the hash.
    """

    def __init__(self, kind: type) -> None:
        recorder, data = _Recorder(), _marshalled(kind(1))
        recorder.add_object(kind(1))
        at = recorder.writes.index((b"plain", data))
        self.before, self.after = recorder.writes[:at], recorder.writes[at + 1 :]
        labelled = recorder.labelled()
        self.head, self.tail = b"".join(labelled[: at + 1]).removesuffix(data), b"".join(labelled[at + 1 :])
        self.installed = recorder.installed


class _Recorder(ArgumentHash):
    def __init__(self) -> None:
        super().__init__(Budget(math.inf))
        self.writes: list[tuple[bytes, bytes]] = []

    def write(self, tag: bytes, data: Any = b"") -> None:
        self.writes.append((tag, data))

    def add_object(self, value: Any) -> None:
        self._add_parts(value)

    def labelled(self) -> list[bytes]:
        """Return what each write would have added to the hash."""
        return [_LABEL % (tag, len(piece)) + piece for tag, piece in self.writes]


def _name_of(code: Any) -> str:
    """Return a name for code that is good enough to sort a set by."""
    if type(code) is File:
        return str(code)
    return code.__name__ if isinstance(code, type | types.FunctionType) else ""
