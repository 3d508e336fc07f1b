"""Gives each thread that runs calls of `executor="auto"` its own copy of their function and its variables.

A call then behaves on a thread as it would in a process. The copies are unpickled from the function's *snapshot*. The
thread that is about to make a call passes it through `ThreadCopies.call_here`, which swaps the program's objects for that
thread's copies.

Classes are normally not copied. They are if one has a data attribute that the calls may read, or a method that uses the
program's data; `ClassAndModuleState.describe_class_data` in `sharing` has the cases. For example:

    class Tally:
        count = 0

    def work(x):
        Tally.count += 1    # must not change the program's class, since it would not in a process
        return Tally()

The result of `work` is then an instance of the thread's copy of `Tally`, for which the program's `isinstance` would be
false. So the worker makes such calls through `with_program_classes`, which converts what they return or raise.

Invariant: the results and errors of the calls are of the program's classes, unless a result cannot be pickled.
Likewise, an argument that cannot be pickled keeps the program's objects inside it.
"""

from __future__ import annotations

import contextlib
import functools
import pickle
import threading
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextvars import ContextVar
from types import CoroutineType
from typing import Any, Final, NamedTuple

from agentflow._util.context_variables import setting
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.execution.snapshots.snapshot import Loaded, PickledFunction
from agentflow.objects.copying import NEVER_COPIED
from agentflow.objects.value_files import pickle_value
from agentflow.serialization.constants import Constants
from agentflow.serialization.exceptions import chain_of, pack_exception, unpack_exception
from agentflow.serialization.numpy_nan import BufferCallback
from agentflow.serialization.pickling import pickler_with
from agentflow.serialization.sent_classes import copying_classes, original_of

_replacements: Final[ContextVar[Sequence[Any]]] = ContextVar("agentflow_replacements")
"""While `_with_replaced` unpickles a value, the objects that its pickle refers to by number."""


class _Copy(NamedTuple):
    """One thread's copy of a snapshot."""

    loaded: Loaded
    classes: dict[str, type]
    """The thread's copies of classes, if any. A key is the id that `sent_classes` gives to a class and all its copies."""


class ThreadCopies:
    """The copies of one snapshot. It needs no lock, because each thread touches only its own copy.

    Parameters
    ----------
    snapshot : PickledFunction
        The pickled function.
    is_in_arguments : bool
        Whether the arguments have objects of the snapshot, as in `apply(helper)` with a notebook's function `helper`.
    is_nested : bool
        Whether such an object is inside an argument, as in `apply([helper])`. Finding it there takes a pickle.
    copies_classes : bool
        Whether each thread has its own copies of the program's classes.
    """

    def __init__(
        self, snapshot: PickledFunction, *, is_in_arguments: bool, is_nested: bool, copies_classes: bool
    ) -> None:
        self.copies_classes = copies_classes
        self.compared: set[object] = set()
        """The variables that `worker.missing_set_up` has compared. Any thread may add to it."""
        self._snapshot = snapshot
        # Any argument may be, or contain, an instance of a copied class.
        self._swaps_arguments = is_in_arguments or copies_classes
        """Whether any argument may need a swap. If not, only the function is swapped."""
        self._looks_inside_arguments = is_nested or copies_classes
        """Whether the parts of an argument may need a swap too, as in `apply([helper])`."""
        self._by_thread: dict[int, _Copy] = {}

    def call_here(self, call: functools.partial[Any]) -> functools.partial[Any]:
        """Return an equivalent call that uses the current thread's copies."""
        thread = threading.get_ident()
        copy = self._by_thread.get(thread)
        if copy is None:
            copy = self._new_copy()
            self._by_thread[thread] = copy
        swapped: functools.partial[Any] = self._swap_callable(copy, call)
        return swapped

    def _new_copy(self) -> _Copy:
        classes: dict[str, type] = {}
        if not self.copies_classes:
            return _Copy(self._snapshot.load(), classes)
        with copying_classes(classes):  # unpickling fills `classes`
            return _Copy(self._snapshot.load(), classes)

    def _swap_callable(self, copy: _Copy, fn: Any) -> Any:
        """Rebuild the partials and agentflow's wrappers around the user's function, with the thread's copy inside."""
        if type(fn) is functools.partial:
            args = fn.args
            kwargs = fn.keywords
            if self._swaps_arguments:
                args = tuple([self._swap_argument(copy, value) for value in args])
                kwargs = {name: self._swap_argument(copy, value) for name, value in kwargs.items()}
            return functools.partial(self._swap_callable(copy, fn.func), *args, **kwargs)
        if isinstance(fn, Wrapper):
            wrapper = object.__new__(type(fn))  # the standard `copy.copy` takes as long as a short call
            vars(wrapper).update(vars(fn), fn=self._swap_callable(copy, fn.fn))
            return wrapper
        return self._swap_object(copy, fn)

    def _swap_argument(self, copy: _Copy, value: Any) -> Any:
        """Return an argument in which the thread's copies replace the program's objects.

        If looking inside it fails, because it cannot be pickled, the argument is returned as it is.
        """
        if self._looks_inside_arguments and type(value) not in NEVER_COPIED:
            return _with_replaced(value, functools.partial(self._swap_object, copy), self._snapshot.constants)
        return self._swap_object(copy, value)

    def _swap_object(self, copy: _Copy, obj: Any) -> Any:
        """Return the thread's copy of an object, or the object itself if the thread has none."""
        if self.copies_classes and isinstance(obj, type):
            return next((cls for cls in copy.classes.values() if original_of(cls) is obj), obj)
        if obj not in self._snapshot:
            return obj
        if not self.copies_classes:
            return self._snapshot.copy_of(obj, copy.loaded)
        # An object that only one call uses is unpickled now, and must get the same classes as the rest of the copy.
        with copying_classes(copy.classes):
            return self._snapshot.copy_of(obj, copy.loaded)


def with_program_classes(constants: Constants, run: Callable[..., Any], *args: Any) -> Any:
    """Call `run`, and replace the copies of classes in its result or its error by their originals."""
    with _errors_of_program_classes(constants):
        value = run(*args)
    if type(value) is CoroutineType:
        return _await_with_program_classes(constants, value)
    if type(value) in NEVER_COPIED:
        return _original(value)
    return _with_replaced(value, _original, constants)


async def _await_with_program_classes(constants: Constants, coroutine: Coroutine[Any, Any, Any]) -> Any:
    with _errors_of_program_classes(constants):
        value = await coroutine
    # `with_program_classes` converts what a callable returns, so the finished value is wrapped in one.
    return with_program_classes(constants, lambda: value)


@contextlib.contextmanager
def _errors_of_program_classes(constants: Constants) -> Iterator[None]:
    """Raise an error of the block again, converted to the program's classes if it involves copies."""
    try:
        yield
    except BaseException as error:
        if not _involves_copies(error, constants):
            raise
        # Packing and unpacking, as for an error from a process, restores the original classes and keeps the chain.
        converted = unpack_exception(pack_exception(error))
    else:
        return
    # Inside the `except` block, Python would make the unconverted error its `__context__`.
    raise converted


def _involves_copies(error: BaseException, constants: Constants) -> bool:
    """Return whether an error or one of its causes is of a copied class, or has one in its arguments or attributes."""
    chain = list(chain_of(error))
    if any(original_of(type(each)) is not type(each) for each in chain):
        return True
    parts = [(type(each), each.args, vars(each)) for each in chain]
    return _with_replaced(parts, _original, constants) is not parts


def _original(obj: Any) -> Any:
    """Return the program's class for a copy of it, and any other object unchanged."""
    return original_of(obj) if isinstance(obj, type) else obj


def _with_replaced(value: Any, replace: Callable[[Any], Any], constants: Constants) -> Any:
    """Return a copy of a value with `replace(part)` for each part, or the value itself if `replace` changes none.

    Pickle does the work, because it can take any object apart and rebuild it. A part that is to be replaced is pickled as
    the call `_replacement(number)`, so unpickling puts the replacement itself there. `constants` keep their identity.
    """
    replacements: list[Any] = []

    def reduce(obj: Any, usual: Callable[[Any], Any]) -> Any:
        replacement = replace(obj)
        if replacement is obj:
            return usual(obj)
        replacements.append(replacement)
        return _replacement, (len(replacements) - 1,)

    def dumps(value: Any, /, *, buffer_callback: BufferCallback) -> bytes:
        return constants.dumps(value, buffer_callback, functools.partial(pickler_with, reduce))

    try:
        pickled, buffers = pickle_value(value, dumps)
    except Exception:  # values that stay on threads need not be picklable
        return value
    if not replacements:
        return value
    with setting(_replacements, replacements):
        return pickle.loads(pickled, buffers=map(bytearray, buffers))


def _replacement(number: int) -> Any:
    return _replacements.get()[number]
