"""Fingerprints the value of a module's variable, and pickles it for another process.

A fingerprint is the digest of a pickle, which is several times as quick as the cache's hash. That pickle leaves out what
differs between two imports of one file, such as the state of an unseeded generator. Equal values may still have different
fingerprints, as sets of strings do. Before a process replaces its own value, it therefore takes a `second_look`.

A value that cannot be sent is known by its *outline*: its type, its size, and its plain settings.
"""

from __future__ import annotations

import enum
import hashlib
import importlib
import io
import pickle
import sys
from collections.abc import Callable, Collection, Iterator
from types import FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from agentflow._util.diverting import original_of
from agentflow._util.system.garbage import gc_paused
from agentflow.errors import Unpicklable
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.plain_data import entries_of
from agentflow.execution.snapshots.blobs import Blob, Blobs, read_blob
from agentflow.execution.snapshots.uncopyable import CopyCheck
from agentflow.execution.task_context.copied_variables import is_sent_by_value
from agentflow.execution.task_context.once_per_process import OncePerProcess
from agentflow.introspection.global_generators import given_seed, is_own_generator
from agentflow.introspection.lookup import find_named
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.reach import ABSENT, CONTAINERS, SCALARS, closure_of, wrapped_by
from agentflow.objects.sizes import is_pandas
from agentflow.objects.temporary_values import TemporaryValue
from agentflow.objects.value_files import pickle_value
from agentflow.serialization.numpy_nan import BufferCallback, dump_all
from agentflow.serialization.pickling import is_found_by_name, pickler_with, with_class_versions
from agentflow.serialization.sent_classes import reading_calls
from agentflow.task_output import captured_output

_CODE: Final = (FunctionType, MEMOIZED, OncePerProcess, ModuleType, type)

_SPECIAL: Final = (*CONTAINERS, *SCALARS, enum.Enum)
"""A subclass of these has more than its attributes."""

_OBJECT_BYTES: Final = 256
"""An instance of a class takes as long to fingerprint as this many bytes of built-in data do."""

_ARRAY_SHARE: Final = 1 / 8
"""The share of that time which a byte of an array takes."""

SMALL_BYTES: Final = 1 << 18
"""Up to this weight, a fingerprint takes a few milliseconds at most."""

COMPARED_BYTES: Final = 1 << 25
"""Up to this weight, it takes some tenths of a second. That is 32 MiB of built-in data, or 256 MiB of arrays.

It is also about 130,000 instances of classes. A larger value has only its `outline`, so most edits inside it are missed.
"""

_MAX_CHARS: Final = 1000

TOO_LARGE: Final = "it is too large"


class Fingerprint(NamedTuple):
    """What a value is compared by."""

    digest: bytes
    obstacle: str = ""
    """Why the value cannot be sent, or "". The digest is then that of its outline."""
    is_complete: bool = True
    """Whether the digest covers all of the value."""
    weight_bytes: float = 0.0
    code: tuple[Any, ...] = ()
    """The functions, classes and modules in the value."""


def fingerprint(value: Any, modules: Collection[str], limit_bytes: float = COMPARED_BYTES) -> Fingerprint:
    """Return the fingerprint of a value. `modules` are the user's modules that may have its sentinels.

    Examples
    --------
    >>> import random, threading
    >>> fingerprint([random.Random()], ()).digest == fingerprint([random.Random()], ()).digest
    True
    >>> fingerprint({"lock": threading.Lock()}, ()).obstacle
    "cannot pickle '_thread.lock' object"
    """
    if value is ABSENT:
        return Fingerprint(b"absent")
    if _is_stream(value):  # after `from sys import stdout`, each process has one of another class
        return Fingerprint(b"stream", "a stream works only in this process", is_complete=False)
    digest = _Digest(modules, limit_bytes)
    try:
        with with_class_versions():
            return digest.of(value)
    except Exception as error:  # a class's own `__reduce__` may raise anything
        obstacle = str(error) or type(error).__name__
        return Fingerprint(outline(value), obstacle, False, digest.weight_bytes, tuple(digest.code))


def _is_stream(value: Any) -> bool:
    """Return whether a value is an open file, a kernel's output, or our proxy of one."""
    kind = type(value)
    is_file = issubclass(kind, io.IOBase) and kind not in (io.StringIO, io.BytesIO)
    return is_file or kind.__module__ == captured_output.__name__


def second_look(
    value: Any, modules: Collection[str], set_up: Collection[str], made_anew: Collection[str] = ()
) -> bytes:
    """Return a slower digest of a small value. It ignores the order of sets, and some attributes.

    Those are the attributes that are `set_up`, and the attributes and keys that are `made_anew` by each import, such as
    `self.created = time.time()`. If there are any such names, the seeds of generators do not count either.

    Examples
    --------
    >>> second_look([{0, 8}], (), ()) == second_look([{8, 0}], (), ())
    True
    """
    try:
        with with_class_versions():
            return _Digest(modules, SMALL_BYTES, set_up, made_anew, is_canonical=True).of(value).digest
    except Exception:  # as in `fingerprint`
        return outline(value, {*set_up, *made_anew})


def outline(value: Any, set_up: Collection[str] = (), depth: int = 2) -> bytes:
    """Return a digest of the little that can be compared of any value.

    Times and flags are left out, since an object with a lock or a connection often keeps its state in them.
    """
    kind = type(value)
    parts: list[Any] = [kind.__module__, kind.__qualname__]
    if issubclass(kind, CONTAINERS):
        parts.append(len(value))
    elif is_pandas(value) or kind.__name__ == "ndarray":
        parts.append(value.shape)
    for name, entry in ({} if issubclass(kind, list | tuple) else entries_of(value)).items():
        if name.startswith("_") or name in set_up:
            continue
        if _is_setting(entry):
            parts.append((name, entry))
        elif type(entry) is dict and entry and depth > 1:
            parts.append((name, outline(entry, set_up, depth - 1)))
    return hashlib.sha256(ascii(parts).encode()).digest()


def _is_setting(value: Any) -> bool:
    """Return whether a value is short, and is no time or measurement, which have more digits than people write."""
    if type(value) is float:
        return float(f"{value:.6g}") == value
    return value is None or type(value) is int or (type(value) is str and len(value) <= _MAX_CHARS)


class _Digest:
    """Takes one fingerprint. It is also the file of its pickler."""

    def __init__(
        self,
        modules: Collection[str],
        limit_bytes: float,
        set_up: Collection[str] = (),
        made_anew: Collection[str] = (),
        *,
        is_canonical: bool = False,
    ) -> None:
        self.weight_bytes = 0.0
        self.code: list[Any] = []
        self._limit_bytes = limit_bytes
        self._set_up = frozenset(set_up)
        self._made_anew = frozenset(made_anew)
        self._is_canonical = is_canonical
        self._hash = hashlib.sha256()
        self._is_complete = True
        self._singletons = _Singletons(modules)
        self._strict_check = CopyCheck(is_strict=True)
        self._library_check = CopyCheck(is_strict=False)

    def of(self, value: Any) -> Fingerprint:
        if type(value) in SCALARS:  # making a pickler takes longer than the rest
            self.write(pickle.dumps(value))
        else:
            pickler: Any = pickler_with(self._reduce, self, self._add_buffer)
            if self._is_canonical:
                pickler.persistent_id = self._canonical
            pickler.fast = _is_flat(value)
            pickler.dump(value)
        return Fingerprint(self._hash.digest(), "", self._is_complete, self.weight_bytes, tuple(self.code))

    def write(self, data: Any) -> None:
        self._spend(len(data))
        self._hash.update(data)

    def _add_buffer(self, buffer: pickle.PickleBuffer) -> bool:
        memory = buffer.raw()
        self._spend(len(memory) * _ARRAY_SHARE)
        self._hash.update(memory)
        return False

    def _spend(self, weight_bytes: float) -> None:
        self.weight_bytes += weight_bytes
        if self.weight_bytes > self._limit_bytes:
            raise Unpicklable(TOO_LARGE)

    def _reduce(self, obj: Any, usual: Callable[[Any], Any]) -> Any:
        if obj is list:  # it comes from `_described`
            return NotImplemented
        obj = original_of(obj)  # the cache replaces readers by their hooks
        if isinstance(obj, _CODE):
            self.code.append(obj)
            return _described(*_identity(obj)) if _is_imported_code(obj) else usual(obj)
        self._spend(_OBJECT_BYTES)
        if is_own_generator(obj):
            self._is_complete = False
            return _described(type(obj).__name__, None if self._made_anew else given_seed(obj))
        if reference := self._singletons.reduce(obj):
            self.code += filter(None, [wrapped_by(obj)])
            return reference
        if (
            self._set_up
            and is_local(type(obj).__module__)
            and hasattr(obj, "__dict__")
            and not isinstance(obj, _SPECIAL)
        ):
            others = {name: part for name, part in vars(obj).items() if name not in self._set_up}
            return _described(type(obj), others)
        # A library leaves out of a pickle what its copy does not need.
        check = self._strict_check if is_local(type(obj).__module__) else self._library_check
        if culprit := check.culprit_in_object(obj):
            raise Unpicklable(f"{culprit.rstrip(',')} works only in this process")
        return usual(obj)

    def _canonical(self, obj: Any) -> Any:
        """Implement `persistent_id`, which is the only hook of a pickler that gets sets and dicts."""
        if type(obj) in (set, frozenset):
            return sorted(obj, key=repr)
        if type(obj) is dict and not self._made_anew.isdisjoint(obj):
            return [
                (key, part) for key, part in obj.items() if key not in self._made_anew or entries_of(part)
            ]
        return None


def _is_flat(value: Any) -> bool:
    """Return whether a value is a container of scalars.

    Its pickler needs no memo, which for a long lookup table takes most of the time and as much memory as the table.
    """
    if type(value) not in (dict, list, tuple, set, frozenset):
        return False
    parts = [value, value.values()] if type(value) is dict else [value]
    return all(SCALARS.issuperset(map(type, part)) for part in parts)


def _described(*parts: Any) -> tuple[Any, ...]:
    """Return a reduction to a list. Its items are pickled last, so they may refer to the object itself."""
    return list, (), None, iter(parts)


def _is_imported_code(code: Any) -> bool:
    """Return whether code was made by a module that the other process imports too, as its lambdas are."""
    if type(code) is not FunctionType:
        return not is_sent_by_value(code) and not isinstance(code, ModuleType)
    module = code.__globals__.get("__name__")
    return (
        module != "__main__" and getattr(sys.modules.get(str(module)), "__dict__", None) is code.__globals__
    )


def _identity(code: Any) -> Iterator[Any]:
    yield f"{code.__module__}:{code.__qualname__}"
    # The closures of one function and the lambdas of one module have the same name.
    if type(code) is FunctionType and "<" in code.__qualname__ and not is_found_by_name(code):
        yield f"{code.__code__.co_firstlineno}"
        yield from closure_of(code).values()


class _Singletons:
    """Recognizes the objects that must not be copied because they are known by their identity.

    These are the sentinels of the user's modules, what a library exports, such as `os.environ`, and what a decorator such as
    `numba.njit` has made of a module's function.
    """

    def __init__(self, modules: Collection[str]) -> None:
        self._modules = modules
        self._by_type: dict[type, dict[int, tuple[str, str]]] = {}

    def reduce(self, obj: Any) -> tuple[Any, ...] | None:
        kind = type(obj)
        fn = wrapped_by(obj)
        is_decorated = type(fn) is FunctionType and fn.__module__ != "__main__"
        if is_decorated and find_named(fn.__module__, fn.__qualname__) is obj:
            return _exported, (fn.__module__, fn.__qualname__)
        if kind not in self._by_type:
            self._by_type[kind] = self._find(kind)
        found = self._by_type[kind].get(id(obj))
        return (_exported, found) if found else None

    def _find(self, kind: type) -> dict[int, tuple[str, str]]:
        home = str(kind.__module__)
        if kind is object:
            modules = sorted(self._modules)
        elif home == "builtins" or is_local(home):
            return {}
        else:
            modules = [home.partition(".")[0], home]
        return {
            id(value): (module, name)
            for module in modules
            for name, value in getattr(sys.modules.get(module), "__dict__", {}).copy().items()
            if type(value) is kind
        }


def _exported(module: str, name: str) -> Any:
    importlib.import_module(module)
    return find_named(module, name)


class Pickled(NamedTuple):
    """A value for another process on this machine."""

    data: Blob
    buffers: list[Blob]

    def load(self) -> Any:
        """Return a copy of the value."""
        with gc_paused(), reading_calls():
            return pickle.loads(read_blob(self.data), buffers=map(read_blob, self.buffers))


def store(value: Any, modules: Collection[str], blobs: Blobs) -> tuple[Pickled, list[TemporaryValue]]:
    """Pickle a value, or raise. Keep the returned files alive while a process may load it."""
    singletons = _Singletons(modules)

    def reduce(obj: Any, usual: Callable[[Any], Any]) -> Any:
        is_data = not isinstance(obj, _CODE)
        return (is_data and singletons.reduce(obj)) or usual(obj)

    def new_pickler(file: io.BytesIO, buffer_callback: BufferCallback | None) -> pickle.Pickler:
        pickler = pickler_with(reduce, file, buffer_callback)
        pickler.fast = _is_flat(value)
        return pickler

    def dumps(value: Any, /, *, buffer_callback: BufferCallback) -> bytes:
        return dump_all(new_pickler, [value], buffer_callback)[0]

    with with_class_versions():
        data, buffers = pickle_value(value, dumps)
    stored = [blobs.add(part) for part in (memoryview(data), *buffers)]
    first, *others = [part if isinstance(part, bytes) else part.path for part in stored]
    return Pickled(first, others), [part for part in stored if isinstance(part, TemporaryValue)]
