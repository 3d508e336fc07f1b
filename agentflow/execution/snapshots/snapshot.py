"""The pickle of a run's function as it was at submission, with the globals and classes that it uses.

`placer` takes the snapshot on the submitting thread. Each thread or process that runs calls loads its own *copy* of it, so
the calls do not see what the program changes later:

    >>> __name__ = "__main__"  # as in a notebook
    >>> rate = 2
    >>> def scale(x):
    ...     return rate * x
    >>> from agentflow.core.scheduling import Call
    >>> contents = CallContents(is_strict=True)
    >>> contents.add_calls([Call(scale, (10,))])
    >>> blobs = Blobs(new_path=lambda: "unused")  # nothing here is large enough for a file
    >>> snapshot = PickledFunction(contents, Constants(), blobs, is_kept=False)
    >>> rate = 3

A thread loads a copy, and looks up the function in it:

    >>> snapshot.copy_of(scale, snapshot.load())(10)
    20

A process gets the snapshot with a batch. The batch is pickled only when it is sent, so wherever it has an object of the
snapshot, its pickle has that object's *number*: its index in the copy.

    >>> sent = pickle.dumps(snapshot.around([scale, 10]))
    >>> fn, x = pickle.loads(sent)
    >>> fn(x)
    20

The numbered objects are the *shared* ones, which are pickled together. A *single-use* object, which only one call needs,
is pickled apart and sent with that call; see `single_use`. *Constants*, such as a sentinel, are the same object in every
copy; see `call_constants`. Pickles and the memory of large arrays are stored as `blobs`, which are files if they are large.

"Shared" here means that the calls which use one copy have the object in common. It is unrelated to `Variables.SHARED`,
under which calls use the program's own variables and there is no snapshot.

Threads load copies only under `Variables.COPIED`. Under `Variables.BY_WORKER` they use the program's own variables, and only
processes load the snapshot.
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
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.snapshots.blobs import Blob, Blobs, read_blob
from agentflow.execution.snapshots.contents import CallContents, reduce_variable
from agentflow.execution.snapshots.file_cache import file_cache, forget_deleted
from agentflow.execution.snapshots.single_use import Division, SingleUse, divide
from agentflow.execution.task_context.copied_variables import is_sent_by_value
from agentflow.introspection.reach import Links, reach
from agentflow.objects.lending import LARGE_BUFFER_BYTES
from agentflow.objects.sizes import UNKNOWN_BYTES, size_bytes
from agentflow.objects.temporary_values import TemporaryValue
from agentflow.objects.value_files import pickle_value
from agentflow.serialization.constants import Constants, knowing, load_all
from agentflow.serialization.numpy_nan import BufferCallback, dump_all
from agentflow.serialization.pickling import Reducer, pickler_with, with_class_versions
from agentflow.serialization.sent_classes import add_classes, reading_calls

_LARGE_VARIABLE_BYTES: Final = 2 * UNKNOWN_BYTES
"""It is above `UNKNOWN_BYTES`, so that a value does not count as large only because its size is unknown."""

_PADDING: Final = [object() for _ in range(32)]
"""Placeholders that round up the number of constants; see `_initial_memo`."""


class Loaded(NamedTuple):
    """One copy of a snapshot."""

    objects: list[Any]
    """The shared objects, by number."""
    constants: Constants


class _Pickles(NamedTuple):
    """One pickled value: either the shared objects, or a single-use object."""

    pickles: list[Blob]
    """Successive pickles of one pickler. The last has the value, and refers to the large variables in the others."""
    buffers: list[Blob]
    """The memory of large arrays."""
    borrowed: list[int]
    """The numbers of the shared objects that the value refers to."""

    def load(self, copy: Loaded) -> Any:
        """Unpickle the value, with the constants and the borrowed objects of a copy."""
        memo = _initial_memo(copy.constants, [copy.objects[number] for number in self.borrowed])
        with gc_paused():  # the collector would search the new containers again and again
            return load_all(memo, list(map(read_blob, self.pickles)), map(read_blob, self.buffers))


def _initial_memo(constants: Constants, borrowed: list[Any]) -> list[Any]:
    """Return the objects that a pickle only refers to. Pickler and unpickler both start with them in their memos.

    A pickle refers to objects by their index in the memo. Without the padding, one more constant would shift all
    indexes, and an unchanged large variable would get another pickle and another file.
    """
    padding = _PADDING[len(constants.values) % len(_PADDING) :]
    return [*constants.values, *padding, *borrowed]


class PickledFunction:
    """The snapshot of a function.

    It pickles the objects of some calls, or raises the error of doing so. Any thread may then use it.

    Parameters
    ----------
    contents : CallContents
        Its `objects` are pickled. What the pickler meets inside them is recorded in it.
    constants : Constants
        The objects that keep their identity.
    blobs : Blobs
        Stores the pickles and buffers.
    is_kept : bool
        Whether a process keeps its copy from one batch to the next. It always keeps one that it has read from files.

    Attributes
    ----------
    files : list of TemporaryValue
        Keep these alive while a process may read them.
    size_bytes : int
        The size of all pickles and buffers.
    private_bytes : int
        The memory that each copy needs for itself. It excludes large arrays, which the copies map from one file.
    """

    def __init__(self, contents: CallContents, constants: Constants, blobs: Blobs, *, is_kept: bool) -> None:
        self.constants = constants
        self._blobs = blobs
        self._contents = contents
        """It keeps the single-use objects alive, so that their ids are not reused."""
        division = divide(contents.objects, contents.used_once())
        writer = _Writer(contents, division, constants, blobs)

        # Each class is pickled with a digest of its attributes. A later pickle of the class with other attributes then
        # gives another copy, and does not alter the one that these calls use.
        with with_class_versions():
            self._shared, self._shared_objects = writer.pickle_shared()
        self._numbers = {id(obj): number for number, obj in enumerate(self._shared_objects)}
        self._shared_bytes = writer.size_bytes
        self.private_bytes = writer.pickle_bytes
        self._is_kept = is_kept or bool(writer.files)

        with with_class_versions():
            self._single_use = {
                id(each.obj): writer.pickle_single_use(each, self._numbers)
                for each in division.single_use
                if id(each.obj) not in self._numbers
            }
        self.files = writer.files
        self.size_bytes = writer.size_bytes

    def __contains__(self, obj: object) -> bool:
        return id(obj) in self._numbers or id(obj) in self._single_use

    def check(self) -> None:
        """Raise the error of unpickling the objects, if there is one."""
        copy = self.load()
        for pickles in self._single_use.values():
            pickles.load(copy)

    # --- For threads of this process ------------------------------------------------------------------------

    def load(self) -> Loaded:
        """Return a new copy."""
        return _load(self._shared, self.constants)

    def copy_of(self, obj: Any, copy: Loaded) -> Any:
        """Return the counterpart of one of the snapshot's objects in a copy."""
        if id(obj) in self._single_use:
            return self._single_use[id(obj)].load(copy)
        return copy.objects[self._numbers[id(obj)]]

    # --- For other processes on this machine ----------------------------------------------------------------

    def around(self, value: Any) -> Any:
        """Wrap a value for pickling. It is unpickled as that value, with the snapshot's objects taken from a copy."""
        return _Sent(value, functools.partial(self._reduce_sent, value))

    def around_call(self, call: functools.partial[Any]) -> functools.partial[Any]:
        """Wrap a call as `around` does. The wrapper can also be called without being pickled."""
        sent = _SentCall(call.func, *call.args, **call.keywords)
        sent.reduce = functools.partial(self._reduce_sent, call)
        return sent

    def _reduce_sent(self, value: Any) -> tuple[Any, ...]:
        """Return a wrapper's `__reduce__`: a call of `_read` with the snapshot and the pickle of the value."""
        pickled, buffers = pickle_value(value, self._dumps_with_numbers)
        marker_path = self._marker.path if self._marker is not None else None
        snapshot = (self._shared, self.constants, marker_path, self._shared_bytes)
        return _read, (*snapshot, pickled, list(map(pickle.PickleBuffer, buffers)))

    def _dumps_with_numbers(self, value: Any, /, *, buffer_callback: BufferCallback) -> bytes:
        new_pickler = functools.partial(pickler_with, self._reduce_to_number)
        return self.constants.dumps(value, buffer_callback, new_pickler)

    def _reduce_to_number(self, obj: Any, usual: Callable[[Any], Any]) -> Any:
        """Pickle a shared object as its number, and a single-use object as it was pickled at submission."""
        if id(obj) in self._numbers:
            return _shared_object, (self._numbers[id(obj)],)
        if id(obj) in self._single_use:
            return _object_apart, tuple(self._single_use[id(obj)])
        return usual(obj)

    @functools.cached_property
    def _marker(self) -> TemporaryValue | None:
        """An empty file that is deleted with this snapshot, or None if processes do not keep their copies.

        A process caches its copy under that path, and frees the copy when the file is gone.
        """
        if not self._is_kept:
            return None
        written = self._blobs.write(memoryview(b""))
        return written if isinstance(written, TemporaryValue) else None


def _load(pickles: _Pickles, constants: Constants) -> Loaded:
    """Unpickle what `_Writer.pickle_shared` has pickled."""
    # No copy exists yet. The shared objects borrow nothing, so an empty one serves to pass the constants.
    shared, also_shared = pickles.load(Loaded([], constants))
    return Loaded(shared + also_shared, constants)


# --- Taking a snapshot ------------------------------------------------------------------------------------------


class _Writer:
    """Pickles and stores the objects of one snapshot, and totals what it has stored. It lives only for that time."""

    def __init__(
        self, contents: CallContents, division: Division, constants: Constants, blobs: Blobs
    ) -> None:
        self.files: list[TemporaryValue] = []
        self.pickle_bytes = 0
        self.size_bytes = 0
        """The size of the pickles and the buffers together."""
        self._reduce_variable = functools.partial(reduce_variable, contents)
        self._division = division
        self._constants = constants
        self._blobs = blobs

    def pickle_shared(self) -> tuple[_Pickles, list[Any]]:
        """Pickle the shared objects. Return the pickles, and the objects in the order of their numbers.

        The pickler may meet a single-use object that `divide` has missed, as in `flow.add(shards[0].total)` if a shared
        function also uses the long list `shards`. That object becomes shared, or else a copy would have it twice.
        """
        shared = self._division.shared
        also_shared: list[Any] = []
        # For a method such as `shard.total`, the pickler would meet `shard`.
        not_met = {id(getattr(obj, "__self__", obj)): obj for obj, _ in self._division.single_use}

        def reducer(obj: Any, usual: Callable[[Any], Any]) -> Any:
            if id(obj) in not_met:
                also_shared.append(not_met.pop(id(obj)))
            return self._reduce_variable(obj, usual)

        # Each large variable comes first in a pickle of its own, which stays the same file when a small variable changes.
        # The reducer fills `also_shared` while `shared` is pickled, so it is complete when the pickler reaches it.
        values = [*_large_variables(shared), (shared, also_shared)]
        pickles, buffers = self._pickle(values, reducer, borrowed=[])
        return _Pickles(pickles, buffers, borrowed=[]), shared + also_shared

    def pickle_single_use(self, single_use: SingleUse, numbers: dict[int, int]) -> _Pickles:
        """Pickle a single-use object. `numbers` has the number of each shared object, by `id`."""
        pickles, buffers = self._pickle([single_use.obj], self._reduce_variable, single_use.borrowed)
        return _Pickles(pickles, buffers, borrowed=[numbers[id(obj)] for obj in single_use.borrowed])

    def _pickle(
        self, values: list[Any], reducer: Reducer, borrowed: list[Any]
    ) -> tuple[list[Blob], list[Blob]]:
        """Pickle some values with one pickler. Return the stored pickles, and the stored large buffers."""
        large_buffers: list[memoryview] = []

        def keep_in_pickle(buffer: pickle.PickleBuffer) -> bool:
            memory = buffer.raw()
            if len(memory) < LARGE_BUFFER_BYTES:
                return True
            large_buffers.append(memory)
            return False

        def new_pickler(file: io.BytesIO, buffer_callback: BufferCallback | None) -> Any:
            pickler: Any = pickler_with(reducer, file, buffer_callback)
            # cloudpickle gives the copies of a module's functions one dict of globals, which it looks up here. All our
            # picklers get the same dicts, so that a single-use function has the same globals as the shared ones.
            pickler.globals_ref = self._division.copied_globals
            return pickler

        memo = _initial_memo(self._constants, borrowed)
        # `knowing` starts each pickler with this memo, so that it refers to those objects instead of pickling them.
        pickles = dump_all(knowing(memo, new_pickler), values, keep_in_pickle)
        self.pickle_bytes += sum(map(len, pickles))
        stored_pickles = [self._store(memoryview(data)) for data in pickles]
        stored_buffers = [self._store(data) for data in large_buffers]
        return stored_pickles, stored_buffers

    def _store(self, data: memoryview) -> Blob:
        self.size_bytes += len(data)
        stored = self._blobs.add(data)
        if isinstance(stored, bytes):
            return stored
        self.files.append(stored)
        return stored.path


def _large_variables(objects: Sequence[Any]) -> list[Any]:
    """Return the large data that the pickle of some objects will contain, the largest first."""

    # `reach` follows only these kinds of references: the variables of a function that is sent by value, the
    # function and arguments of a partial, and the object that owns a bound method.
    def links_of(value: Any) -> Links:
        if type(value) is FunctionType and is_sent_by_value(value):
            return Links({"closure", "default", "global"})
        return Links({"function", "argument", "owner"})

    # An instance of the user's class would bring along the variables of its methods, which may change.
    data = [value for value in reach(objects, links_of) if not is_local(type(value).__module__)]
    large = [value for value in data if size_bytes(value) >= _LARGE_VARIABLE_BYTES]
    return sorted(large, key=size_bytes, reverse=True)


# --- Sending a value to a process -------------------------------------------------------------------------------


class _Sent:
    """The wrapper of `PickledFunction.around`. An error of pickling names the parts of `__wrapped__`."""

    def __init__(self, value: Any, reduce: Callable[[], tuple[Any, ...]]) -> None:
        self.__wrapped__ = value
        # To keep the identity of `numpy.nan`, `dump_all` may pickle a message twice. The cache avoids repeating our part.
        self._reduce = functools.cache(reduce)

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduce()


class _SentCall(functools.partial[Any]):
    """The wrapper of `PickledFunction.around_call`, which an executor may either call or pickle."""

    reduce: Callable[[], tuple[Any, ...]]

    def __reduce__(self) -> tuple[Any, ...]:
        return self.reduce()


# --- Reading it there. The unpickler calls these functions. -----------------------------------------------------

_loaded: Final[ContextVar[Loaded]] = ContextVar("agentflow_snapshot")
"""The copy in which numbers are looked up, while `_read` unpickles a value."""


def _read(
    pickles: _Pickles,
    constants: Constants,
    marker_path: str | None,
    shared_bytes: int,
    pickled: bytes,
    buffers: Sequence[Any],
) -> Any:
    """Load a copy of the snapshot, unless this process has kept one. Then unpickle the value, `pickled`."""
    forget_deleted()
    kept: Any = file_cache().get(marker_path) if marker_path else None
    if kept is None:
        with reading_calls() as classes:  # collects the classes that the unpickler meets
            copy = _load(pickles, constants)
    else:
        copy, classes = kept
    if marker_path:
        file_cache().add(marker_path, (copy, classes), shared_bytes)
    add_classes(classes)  # the inputs of the calls must be instances of the copy's classes
    with setting(_loaded, copy):
        return pickle.loads(pickled, buffers=buffers)


def _shared_object(number: int) -> Any:
    return _loaded.get().objects[number]


def _object_apart(pickles: list[Blob], buffers: list[Blob], borrowed: list[int]) -> Any:
    """Unpickle a single-use object."""
    return _Pickles(pickles, buffers, borrowed).load(_loaded.get())
