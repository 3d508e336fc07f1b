"""Gives each thread that runs calls of `executor="auto"` its own copy of their snapshot.

A thread normally uses the program's own classes. If those have variables or data attributes, it has copies of the classes
too, as a process does.

Invariant: the results and errors of the calls are of the program's classes.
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
from agentflow.execution.placement.snapshot import Loaded, Snapshot
from agentflow.execution.submission.arguments import Wrapper
from agentflow.objects.copying import IMMUTABLE
from agentflow.objects.value_files import pickle_value
from agentflow.serialization.constants import Constants
from agentflow.serialization.exceptions import chain_of, pack_exception, unpack_exception
from agentflow.serialization.numpy_nan import BufferCallback
from agentflow.serialization.pickling import pickler_with
from agentflow.serialization.sent_classes import copying_classes, original_of

_replacements: Final[ContextVar[Sequence[Any]]] = ContextVar("agentflow_replacements")


class _Copy(NamedTuple):
    """One thread's objects, and its copies of classes by their definitions."""

    shared: Loaded
    classes: dict[str, type]


class ThreadCopies:
    """The copies of one snapshot. Any thread may use it, and touches only its own copy.

    Parameters
    ----------
    snapshot : Snapshot
        The snapshot.
    is_in_arguments : bool
        Whether some arguments are objects of the snapshot.
    is_nested : bool
        Whether some arguments contain such objects.
    copies_classes : bool
        Whether each thread has its own copies of the program's classes.
    """

    def __init__(
        self, snapshot: Snapshot, *, is_in_arguments: bool, is_nested: bool, copies_classes: bool
    ) -> None:
        self.copies_classes = copies_classes
        self._snapshot = snapshot
        self._is_in_arguments = is_in_arguments or copies_classes
        self._is_nested = is_nested or copies_classes
        self._copies: dict[int, _Copy] = {}

    def call_here(self, call: functools.partial[Any]) -> functools.partial[Any]:
        """Return a call that has this thread's copies of the objects."""
        thread = threading.get_ident()
        if (copy := self._copies.get(thread)) is None:
            classes: dict[str, type] = {}
            with self._loading(classes):
                copy = self._copies[thread] = _Copy(self._snapshot.load(), classes)
        copied: functools.partial[Any] = self._function(call, copy)
        return copied

    def _loading(self, classes: dict[str, type]) -> contextlib.AbstractContextManager[None]:
        return copying_classes(classes) if self.copies_classes else contextlib.nullcontext()

    def _function(self, fn: Any, copy: _Copy) -> Any:
        if type(fn) is functools.partial:
            args = fn.args
            kwargs = fn.keywords
            if self._is_in_arguments:
                args = tuple([self._argument(value, copy) for value in args])
                kwargs = {name: self._argument(value, copy) for name, value in kwargs.items()}
            return functools.partial(self._function(fn.func, copy), *args, **kwargs)
        if isinstance(fn, Wrapper):
            wrapper = object.__new__(type(fn))  # `copy.copy` takes as long as a short call
            vars(wrapper).update(vars(fn), fn=self._function(fn.fn, copy))
            return wrapper
        return self._counterpart(copy, fn)

    def _argument(self, value: Any, copy: _Copy) -> Any:
        if self._is_nested and type(value) not in IMMUTABLE:
            return _with_replaced(value, functools.partial(self._counterpart, copy), self._snapshot.constants)
        return self._counterpart(copy, value)

    def _counterpart(self, copy: _Copy, obj: Any) -> Any:
        """Return a thread's copy of an object, or the object itself if the snapshot lacks it."""
        if not self.copies_classes:
            return self._snapshot.copy_of(obj, copy.shared) if obj in self._snapshot else obj
        if isinstance(obj, type):
            return next((cls for cls in copy.classes.values() if original_of(cls) is obj), obj)
        if obj not in self._snapshot:
            return obj
        with copying_classes(copy.classes):
            return self._snapshot.copy_of(obj, copy.shared)


def with_program_classes(constants: Constants, run: Callable[..., Any], *args: Any) -> Any:
    """Call `run`, and replace the copies of classes in its result or its error by their originals."""
    with _errors_of_program_classes(constants):
        value = run(*args)
    if type(value) is CoroutineType:
        return _await_with_program_classes(constants, value)
    if type(value) in IMMUTABLE:
        return _original(value)
    return _with_replaced(value, _original, constants)


async def _await_with_program_classes(constants: Constants, coroutine: Coroutine[Any, Any, Any]) -> Any:
    with _errors_of_program_classes(constants):
        value = await coroutine
    return with_program_classes(constants, lambda: value)


@contextlib.contextmanager
def _errors_of_program_classes(constants: Constants) -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        contents = [(type(each), each.args, vars(each)) for each in chain_of(error)]
        has_copies = any(original_of(kind) is not kind for kind, _, _ in contents)
        if not has_copies and _with_replaced(contents, _original, constants) is contents:
            raise
        # It makes the round trip of an error from a process, which keeps its chain.
        converted = unpack_exception(pack_exception(error))
    else:
        return
    raise converted


def _original(obj: Any) -> Any:
    return original_of(obj) if isinstance(obj, type) else obj


def _with_replaced(value: Any, replace: Callable[[Any], Any], constants: Constants) -> Any:
    """Return a copy of a value in which objects are replaced, or the value itself if `replace` changes none."""
    replacements: list[Any] = []

    def reduce(obj: Any, usual: Callable[[Any], Any]) -> Any:
        if (replacement := replace(obj)) is obj:
            return usual(obj)
        replacements.append(replacement)
        return _replacement, (len(replacements) - 1,)

    def dumps(value: Any, /, *, buffer_callback: BufferCallback) -> bytes:
        return constants.dumps(value, buffer_callback, functools.partial(pickler_with, reduce))

    try:
        pickled, buffers = pickle_value(value, dumps)
    except Exception:  # a result on threads need not be picklable, and may be the argument of another task
        return value
    if not replacements:
        return value
    with setting(_replacements, replacements):
        return pickle.loads(pickled, buffers=map(bytearray, buffers))


def _replacement(number: int) -> Any:
    return _replacements.get()[number]
