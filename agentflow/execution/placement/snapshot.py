"""The pickle of a run's function as it was at submission, with the globals and classes that it uses.

The arguments of a batch are pickled when it is sent, and refer to the objects of the snapshot by number. A large variable
is pickled before the rest, and the memory of a large array apart from it, so that it is the same blob in every snapshot.
An object that only one call uses has pickles of its own, which travel with that call.
"""

from __future__ import annotations

import functools
import io
import pickle
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from types import FunctionType
from typing import Any, Final, NamedTuple

from agentflow._util.context_variables import setting
from agentflow._util.system.garbage import gc_paused
from agentflow.execution.placement.blobs import Blob, Blobs, read_blob
from agentflow.execution.placement.contents import CallContents, large_variables
from agentflow.execution.placement.single_use import borrowed_by
from agentflow.execution.processes.file_cache import file_cache, forget_deleted
from agentflow.objects.lending import LARGE_BUFFER_BYTES
from agentflow.objects.temporary_values import TemporaryValue
from agentflow.objects.value_files import pickle_value
from agentflow.serialization.constants import Constants, knowing, load_all
from agentflow.serialization.numpy_nan import BufferCallback, dump_all
from agentflow.serialization.pickling import Reducer, pickler_with, with_class_versions
from agentflow.serialization.sent_classes import add_classes, reading_calls

_MODULE_ATTRIBUTES: Final[tuple[str, ...]] = ("__package__", "__name__", "__path__", "__file__")

_PADDING: Final = [object() for _ in range(32)]
"""Fills up the constants in the memo. Their number would otherwise change the pickle of an unchanged large variable."""


class Loaded(NamedTuple):
    """One copy of the objects that the calls of a snapshot share."""

    objects: list[Any]
    constants: Constants


_loaded: Final[ContextVar[Loaded]] = ContextVar("agentflow_snapshot")


class _Pickles(NamedTuple):
    """The successive pickles of one pickler, their buffers, and the numbers of the shared objects that they borrow."""

    pickles: list[Blob]
    buffers: list[Blob]
    borrowed: list[int]

    def load(self, shared: Loaded) -> Any:
        """Return the value of the last pickle."""
        known = _known(shared.constants, [shared.objects[number] for number in self.borrowed])
        with gc_paused():  # the collector would search the new containers again and again
            return load_all(known, list(map(read_blob, self.pickles)), map(read_blob, self.buffers))


def _known(constants: Constants, borrowed: list[Any]) -> list[Any]:
    """Return what the memo has before the first pickle."""
    return [*constants.values, *_PADDING[len(constants.values) % len(_PADDING) :], *borrowed]


class Snapshot:
    """Pickles some objects, or raises the error of doing so. Any thread may use it.

    Parameters
    ----------
    contents : CallContents
        Has the functions, and the other objects to which calls will refer.
    constants : Constants
        The objects that keep their identity.
    blobs : Blobs
        Stores the parts.
    is_kept : bool
        Whether a process keeps its copy from one batch to the next even if that is small.

    Attributes
    ----------
    files : list of TemporaryValue
        Keep these alive while a process may read them.
    size_bytes, private_bytes : int
        The size of all parts, and that of the parts which each copy has and cannot share.
    """

    def __init__(self, contents: CallContents, constants: Constants, blobs: Blobs, *, is_kept: bool) -> None:
        self.constants = constants
        self.files: list[TemporaryValue] = []
        self.size_bytes = 0
        self._blobs = blobs
        self._contents = contents
        """It keeps the objects alive, so that their ids are not reused."""
        self._stand_ins: dict[int, dict[str, Any]] = {}
        """As `globals_ref` in cloudpickle: the dict that the copies of some functions have as their globals."""
        self._apart: dict[int, _Pickles] = {}
        single = {id(obj): obj for obj in contents.used_once()}
        shared = {id(obj): obj for obj in contents.objects if id(obj) not in single}
        borrowed = borrowed_by(list(single.values()), list(shared.values()))
        for key, obj in list(single.items()):
            if key not in borrowed:
                shared[key] = single.pop(key)
            elif type(obj) is FunctionType:
                borrowed[key].append(self._stand_in_for(obj))
        shared |= {id(obj): obj for objects in borrowed.values() for obj in objects}
        with with_class_versions():
            self._shared, self._objects = self._pickle_shared(list(shared.values()), single)
            self._numbers = {id(obj): number for number, obj in enumerate(self._objects)}
            self._shared_bytes = self.size_bytes
            self._is_kept = is_kept or bool(self.files)
            for key, obj in single.items():
                if key not in self._numbers:
                    self._apart[key], _ = self._pickle([obj], borrowed[key], contents.visit)

    def _stand_in_for(self, fn: FunctionType) -> dict[str, Any]:
        """Return the dict that a function's copy has as its globals, with what cloudpickle would put into a new one."""
        module = {name: fn.__globals__[name] for name in _MODULE_ATTRIBUTES if name in fn.__globals__}
        return self._stand_ins.setdefault(id(fn.__globals__), module)

    def _pickle_shared(self, shared: list[Any], single: dict[int, Any]) -> tuple[_Pickles, list[Any]]:
        """Return the pickles of the shared objects, and those objects. A `single` one joins them if they contain it."""
        unseen = {id(getattr(obj, "__self__", obj)): obj for obj in single.values()}
        contained: list[Any] = []

        def visit(obj: Any, usual: Callable[[Any], Any]) -> Any:
            if id(obj) in unseen:
                contained.append(unseen.pop(id(obj)))
            return self._contents.visit(obj, usual)

        pickles, self.private_bytes = self._pickle([*large_variables(shared), (shared, contained)], [], visit)
        return pickles, shared + contained

    def _pickle(self, values: list[Any], borrowed: list[Any], visit: Reducer) -> tuple[_Pickles, int]:
        """Store the pickles of some values. Return them, and their size without the large buffers."""
        buffers: list[memoryview] = []

        def is_small(buffer: pickle.PickleBuffer) -> bool:
            if len(raw := buffer.raw()) >= LARGE_BUFFER_BYTES:
                buffers.append(raw)
            return len(raw) < LARGE_BUFFER_BYTES

        def new_pickler(file: io.BytesIO, buffer_callback: BufferCallback | None) -> Any:
            pickler: Any = pickler_with(visit, file, buffer_callback)
            pickler.globals_ref = self._stand_ins
            return pickler

        pickles = dump_all(knowing(_known(self.constants, borrowed), new_pickler), values, is_small)
        pickle_bytes = sum(map(len, pickles))
        self.size_bytes += pickle_bytes + sum(map(len, buffers))
        stored = _Pickles(
            pickles=[self._store(memoryview(data)) for data in pickles],
            buffers=[self._store(data) for data in buffers],
            borrowed=[self._numbers[id(each)] for each in borrowed],
        )
        return stored, pickle_bytes

    def _store(self, data: memoryview) -> Blob:
        stored = self._blobs.add(data)
        if isinstance(stored, bytes):
            return stored
        self.files.append(stored)
        return stored.path

    @functools.cached_property
    def _token(self) -> bytes | TemporaryValue:
        """An empty file, which only this snapshot has. A process keeps its copy for as long as that exists."""
        return self._blobs.write(memoryview(b"")) if self._is_kept else b""

    def __contains__(self, obj: object) -> bool:
        return id(obj) in self._numbers or id(obj) in self._apart

    def check(self) -> None:
        """Raise the error of unpickling the objects, if there is one."""
        shared = self.load()
        for pickles in self._apart.values():
            pickles.load(shared)

    # --- For this process -----------------------------------------------------------------------------------

    def load(self) -> Loaded:
        """Return a new copy of the shared objects."""
        return _load(self._shared, self.constants)

    def copy_of(self, obj: Any, shared: Loaded) -> Any:
        """Return what stands for one of its objects in a copy."""
        if (pickles := self._apart.get(id(obj))) is not None:
            return pickles.load(shared)
        return shared.objects[self._numbers[id(obj)]]

    # --- For other processes --------------------------------------------------------------------------------

    def around(self, value: Any) -> Any:
        """Return what a process on this machine unpickles as a value, with the snapshot's objects in it."""
        return _Sent(value, functools.partial(self._reduce, value))

    def around_call(self, call: functools.partial[Any]) -> functools.partial[Any]:
        """Do what `around` does, for a call."""
        sent = _SentCall(call.func, *call.args, **call.keywords)
        sent.reduce = functools.partial(self._reduce, call)
        return sent

    def _reduce(self, value: Any) -> tuple[Any, ...]:
        pickled, buffers = pickle_value(value, self._dumps)
        path = token.path if isinstance(token := self._token, TemporaryValue) else ""
        snapshot = self._shared, self.constants, path, self._shared_bytes
        return _read, (*snapshot, pickled, list(map(pickle.PickleBuffer, buffers)))

    def _dumps(self, value: Any, /, *, buffer_callback: BufferCallback) -> bytes:
        new_pickler = functools.partial(pickler_with, self._refer)
        return self.constants.dumps(value, buffer_callback, new_pickler)

    def _refer(self, obj: Any, usual: Callable[[Any], Any]) -> Any:
        if id(obj) in self._numbers:
            return _shared_object, (self._numbers[id(obj)],)
        if id(obj) in self._apart:
            return _object_apart, tuple(self._apart[id(obj)])
        return usual(obj)


class _Sent:
    """Stands for a value in a pickle. An error of pickling names the parts of `__wrapped__`."""

    def __init__(self, value: Any, reduce: Callable[[], tuple[Any, ...]]) -> None:
        self.__wrapped__ = value
        self._reduce = functools.cache(reduce)  # a pickle with a NaN is made twice

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduce()


class _SentCall(functools.partial[Any]):
    """A call that an executor may either make as it is or pickle."""

    reduce: Callable[[], tuple[Any, ...]]

    def __reduce__(self) -> tuple[Any, ...]:
        return self.reduce()


def _load(pickles: _Pickles, constants: Constants) -> Loaded:
    shared, contained = pickles.load(Loaded([], constants))
    return Loaded(shared + contained, constants)


def _read(
    pickles: _Pickles, constants: Constants, path: str, size: int, pickled: bytes, buffers: Sequence[Any]
) -> Any:
    """Unpickle a value in another process, which loads the snapshot only once if it has the path of a token."""
    forget_deleted()
    with reading_calls() as classes:
        known: Any = file_cache().get(path) if path else None
        shared, classes = known or (_load(pickles, constants), classes)
    if path:
        file_cache().add(path, (shared, classes), size)
    add_classes(classes)
    with setting(_loaded, shared):
        return pickle.loads(pickled, buffers=buffers)


def _shared_object(number: int) -> Any:
    return _loaded.get().objects[number]


def _object_apart(pickles: list[Blob], buffers: list[Blob], borrowed: list[int]) -> Any:
    return _Pickles(pickles, buffers, borrowed).load(_loaded.get())
