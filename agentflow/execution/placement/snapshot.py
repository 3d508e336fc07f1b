"""The pickle of a run's function as it was at submission, with the globals and classes that it uses.

The arguments of a batch are pickled when it is sent, and refer to the objects of the snapshot by number. A large variable
is pickled before the rest, and the memory of a large array apart from it, so that it is the same blob in every snapshot.
"""

from __future__ import annotations

import functools
import io
import pickle
import threading
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

from agentflow._util.context_variables import setting
from agentflow._util.system.garbage import gc_paused
from agentflow.execution.placement.blobs import Blob, Blobs, read_blob
from agentflow.execution.placement.contents import Contents
from agentflow.execution.processes.file_cache import file_cache, forget_deleted
from agentflow.execution.submission.arguments import Wrapper
from agentflow.objects.copying import IMMUTABLE
from agentflow.objects.lending import LARGE_BUFFER_BYTES
from agentflow.objects.temporary_values import TemporaryValue
from agentflow.objects.value_files import pickle_value
from agentflow.serialization.numpy_nan import dump_all
from agentflow.serialization.pickling import BufferCallback, pickler_with, with_class_versions
from agentflow.serialization.sent_classes import add_classes, reading_calls

_objects: Final[ContextVar[Sequence[Any]]] = ContextVar("agentflow_snapshot")


class _Pickles(NamedTuple):
    """The successive pickles of one pickler and their buffers. The last pickle lists the numbered objects."""

    pickles: list[Blob]
    buffers: list[Blob]

    def load(self) -> list[Any]:
        file = io.BytesIO(b"".join(map(read_blob, self.pickles)))
        unpickler = pickle.Unpickler(file, buffers=map(read_blob, self.buffers))
        with gc_paused():  # the collector would search the new containers again and again
            loaded: list[list[Any]] = [unpickler.load() for _ in self.pickles]
        return loaded[-1]


class Snapshot:
    """Pickles some objects, or raises the error of doing so. Any thread may use it, and each has its own copy of them.

    Parameters
    ----------
    contents : Contents
        Has the functions, and the other objects to which calls will refer.
    blobs : Blobs
        Stores the parts.
    is_kept : bool
        Whether a process keeps its copy from one batch to the next even if that is small.

    Attributes
    ----------
    files : list of TemporaryValue
        Keep these alive while a process may read them.
    size_bytes, private_bytes : int
        The size of all parts, and of those that its copies cannot share.
    """

    def __init__(self, contents: Contents, blobs: Blobs, *, is_kept: bool) -> None:
        self.files: list[TemporaryValue] = []
        objects = self._originals = contents.objects  # they stay alive, so that their ids are not reused
        self._numbers = {id(obj): at for at, obj in enumerate(objects)}
        self._is_in_arguments, self._is_nested = bool(contents.passed), contents.has_nested_code
        self._copies: dict[int, list[Any]] = {}
        buffers: list[memoryview] = []

        def is_small(buffer: pickle.PickleBuffer) -> bool:
            if len(raw := buffer.raw()) >= LARGE_BUFFER_BYTES:
                buffers.append(raw)
            return len(raw) < LARGE_BUFFER_BYTES

        with with_class_versions():
            values = [*contents.large_variables(), objects]
            pickles = dump_all(functools.partial(pickler_with, contents.visit), values, is_small)
        self.private_bytes = sum(map(len, pickles))
        self.size_bytes = self.private_bytes + sum(map(len, buffers))
        self._parts = _Pickles(
            pickles=[self._own(blobs.add(memoryview(data))) for data in pickles],
            buffers=[self._own(blobs.add(data)) for data in buffers],
        )
        self._blobs, self._is_kept = blobs, is_kept or bool(self.files)

    @functools.cached_property
    def _token(self) -> bytes | TemporaryValue:
        """An empty file, which only this snapshot has. A process keeps its copy for as long as that exists."""
        return self._blobs.write(memoryview(b"")) if self._is_kept else b""

    def _own(self, stored: bytes | TemporaryValue) -> Blob:
        if isinstance(stored, bytes):
            return stored
        self.files.append(stored)
        return stored.path

    def __contains__(self, code: object) -> bool:
        return id(code) in self._numbers

    def check(self) -> None:
        """Raise the error of unpickling the objects, if there is one."""
        self._parts.load()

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
        return _read, (self._parts, path, self.size_bytes, pickled, list(map(pickle.PickleBuffer, buffers)))

    def _dumps(self, value: Any, /, *, buffer_callback: BufferCallback) -> bytes:
        def refer(obj: Any, usual: Callable[[Any], Any]) -> Any:
            return (_object_at, (self._numbers[id(obj)],)) if id(obj) in self._numbers else usual(obj)

        return dump_all(functools.partial(pickler_with, refer), [value], buffer_callback)[0]

    # --- For this process -----------------------------------------------------------------------------------

    def on_thread(self, call: functools.partial[Any]) -> functools.partial[Any]:
        """Return a call that has this thread's copies of the objects. Its classes remain the program's own."""
        thread = threading.get_ident()
        objects = self._copies.get(thread) or self._copies.setdefault(thread, self._parts.load())
        copied: functools.partial[Any] = self._copy_of(call, objects)
        return copied

    def _copy_of(self, fn: Any, objects: list[Any]) -> Any:
        if type(fn) is functools.partial:
            args, kwargs = fn.args, fn.keywords
            if self._is_in_arguments:
                args = tuple([self._argument(value, objects) for value in args])
                kwargs = {name: self._argument(value, objects) for name, value in kwargs.items()}
            return functools.partial(self._copy_of(fn.func, objects), *args, **kwargs)
        if isinstance(fn, Wrapper):
            wrapper = object.__new__(type(fn))  # `copy.copy` takes as long as a short call
            vars(wrapper).update(vars(fn), fn=self._copy_of(fn.fn, objects))
            return wrapper
        return objects[self._numbers[id(fn)]] if fn in self else fn

    def _argument(self, value: Any, objects: list[Any]) -> Any:
        if value in self:
            return objects[self._numbers[id(value)]]
        if not self._is_nested or type(value) in IMMUTABLE:
            return value
        try:
            pickled, buffers = pickle_value(value, self._dumps)
        except Exception:  # it is another task's result, since the submission has tried the other arguments
            return value
        has_reference = _object_at.__name__.encode() in pickled
        return _loads(objects, pickled, buffers) if has_reference else value


class _Sent:
    """Stands for a value in a pickle. An error of pickling names the parts of `__wrapped__`."""

    def __init__(self, value: Any, reduce: Callable[[], tuple[Any, ...]]) -> None:
        self.__wrapped__, self._reduce = value, reduce

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduce()


class _SentCall(functools.partial[Any]):
    """A call that an executor may either make as it is or pickle."""

    reduce: Callable[[], tuple[Any, ...]]

    def __reduce__(self) -> tuple[Any, ...]:
        return self.reduce()


def _read(parts: _Pickles, path: str, size: int, pickled: bytes, buffers: Sequence[Any]) -> Any:
    """Unpickle a value in another process, which loads the snapshot only once if it has the path of a token."""
    forget_deleted()
    with reading_calls() as classes:
        known: Any = file_cache().get(path) if path else None
        objects, classes = known or (parts.load(), classes)
    if path:
        file_cache().add(path, (objects, classes), size)
    add_classes(classes)
    return _loads(objects, pickled, buffers)


def _loads(objects: Sequence[Any], pickled: bytes, buffers: Sequence[Any]) -> Any:
    with setting(_objects, objects):
        return pickle.loads(pickled, buffers=buffers)


def _object_at(number: int) -> Any:
    return _objects.get()[number]
