"""Finds what the calls of a function are made of, by pickling them: their code, their size, and what must not be copied."""

from __future__ import annotations

import functools
import itertools
import math
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final

from agentflow._util.live_handles import LiveHandle
from agentflow._util.text import a_kind
from agentflow.core.scheduling import Call, MapHandle, TaskHandle
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.handles import arguments_of
from agentflow.core.values.small_data import object_cells
from agentflow.core.values.value_copies import library_of
from agentflow.errors import Unpicklable
from agentflow.execution.cache.fingerprints.code_origin import is_local
from agentflow.execution.engines.dask_tasks import DaskData, DaskNode
from agentflow.execution.engines.future_arguments import FutureArgument, future_types
from agentflow.execution.submission.arguments import Wrapper, shared_part, unwrapped
from agentflow.execution.task_context.once_per_process import OncePerProcess
from agentflow.introspection.attributes import lost_attributes, own_attributes
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.reach import Links, reach
from agentflow.objects.arrays import is_file
from agentflow.objects.copying import IMMUTABLE, is_pickled_by_library, parts_of, reduces_as
from agentflow.objects.sizes import UNKNOWN_BYTES, is_pandas, size_bytes
from agentflow.serialization.memo_tokens import follow_memo
from agentflow.serialization.pickling import dumps, is_found_by_name, pickler_with, unpack
from agentflow.serialization.sent_classes import definition_of, regard_as_copy

_CODE: Final = (FunctionType, MEMOIZED, OncePerProcess, type)

_DATA_LIBRARIES: Final = frozenset(
    {"PIL", "numpy", "pandas", "polars", "pyarrow", "scipy", "torch", "xarray"}
)
"""Their arguments are not searched for code, which would take as long as sending them."""

_LOCAL_MODULES: Final = ("duckdb", "_duckdb", "multiprocessing", "concurrent.futures.process")
"""They use a connection of this process, or find the program's functions and variables by name."""

_FRAME_BYTES: Final = 30_000
"""Pickling even an empty DataFrame takes as long as this many bytes do."""

_LARGE_BYTES: Final = 2 * UNKNOWN_BYTES

_SLOTS: Final = ("__dict__", "__weakref__", "__annotate_func__")

_REPLACED_WHOLE: Final = (FunctionType, object)

_LEFT_OUT: Final = (tuple, ())
"""The reduction of an object whose parts need not be searched."""


def is_sent_by_value(code: Any) -> bool:
    """Return whether a function or a class is copied to another process, instead of being imported there."""
    if isinstance(code, type) and not is_local(code.__module__):
        return False
    return isinstance(code, _CODE) and not is_found_by_name(code)


def large_variables(objects: Sequence[Any]) -> list[Any]:
    """Return the large data that the pickle of some objects will contain, the largest first."""

    def links_of(value: Any) -> Links:
        is_copied = type(value) is FunctionType and is_sent_by_value(value)
        return Links({"closure", "default", "global"} if is_copied else {"function", "argument", "owner"})

    # An instance of the user's class would bring along the variables of its methods.
    data = [value for value in reach(objects, links_of) if not is_local(type(value).__module__)]
    large = [value for value in data if size_bytes(value) >= _LARGE_BYTES]
    return sorted(large, key=size_bytes, reverse=True)


class CallContents:
    """The parts of some calls. The submitting thread owns it.

    Parameters
    ----------
    is_strict : bool
        Whether to raise for an argument that cannot be pickled, and for any object that only works in this process.

    Attributes
    ----------
    callees : dict
        The functions and callable objects below any wrappers, by `id`.
    passed : dict
        The code and the sentinels in the arguments that another process cannot import, by `id`.
    code : dict
        All functions and classes that were met, by `id`.
    has_nested_code : bool
        Whether a function or a sentinel is inside an argument, instead of being one.
    modules : set of str
        The modules that a process imports to read the calls.
    namespaces : set of type
        The classes that `visit` turns into new ones, so that a thread does not share them with the program.
    argument_bytes : int
        An estimate of the size of the arguments.
    has_objects : bool
        Whether `visit` has met more than code and built-in data.
    incomplete : str
        Describes an object whose copy lacks an attribute, if there is one.
    """

    def __init__(self, *, is_strict: bool) -> None:
        self.callees: dict[int, Any] = {}
        self.passed: dict[int, Any] = {}
        self.code: dict[int, Any] = {}
        self.argument_bytes = 0
        self.incomplete = ""
        self.has_objects = self.has_nested_code = False
        self.modules: set[str] = set()
        self.namespaces: set[type] = set()
        self._is_strict = is_strict
        self._uses: Counter[int] = Counter()
        """How many calls have an object as their function or as an argument, by `id`."""
        # A longer-lived cache would keep the user's classes alive.
        self._is_local_type: Callable[[type], bool] = functools.cache(_is_local_type)
        self._pickles_itself: Callable[[type], bool] = functools.cache(_pickles_itself)
        self._whole_shapes: set[tuple[object, ...]] = set()
        """The classes, each with the names of some attributes, whose instances have been examined."""

    @property
    def objects(self) -> list[Any]:
        """What a snapshot has to contain."""
        return list((self.callees | self.passed).values())

    def used_once(self) -> list[Any]:
        """Return the functions and callable objects that each belong to one call, if there are several."""
        found = [obj for obj in self.objects if self._uses[id(obj)] == 1 and not isinstance(obj, type)]
        return found if len(found) > 1 else []

    def add_calls(self, calls: Sequence[Call]) -> None:
        """Find the functions of some calls, and search their arguments."""
        has_several_calls = len(calls) > 1
        columns = calls.columns if type(calls) is CallColumns else []
        calls = [calls.shared] if type(calls) is CallColumns else calls
        bound = list(map(self._add_callee, {id(call.fn): call.fn for call in calls}.values()))
        arguments = list(itertools.chain(*bound, arguments_of(calls), *columns))
        pickler = pickler_with(self._search, self, self.write)
        try:
            pickler.dump([value for value in arguments if type(value) in _REPLACED_WHOLE])
            self.has_nested_code = False
            pickler.clear_memo()
            pickler.dump([value for value in arguments if type(value) not in _REPLACED_WHOLE])
        except Exception:  # otherwise only the call that has this argument fails, when it is sent
            if self._is_strict:
                raise
        if has_several_calls and len(self.objects) > 1:
            parts = [*(unwrapped(call.fn) for call in calls), *arguments_of(calls)]
            if columns:  # all calls of a map have its other parts
                parts = [*parts, *parts, *itertools.chain(*columns)]
            self._uses.update(map(id, filter(callable, parts)))

    def write(self, data: Any) -> None:
        """Count a part of the pickled arguments."""
        self.argument_bytes += memoryview(data).nbytes

    def visit(self, obj: Any, usual: Callable[[Any], Any]) -> Any:
        """Note a part of the functions while they are pickled, and return its usual reduction."""
        if type(obj) is type and obj in self.namespaces:
            settings = {name: value for name, value in vars(obj).items() if name not in _SLOTS}
            return _copy_of_namespace, (obj.__name__, settings, definition_of(obj))
        if type(obj) is MEMOIZED and is_sent_by_value(obj):
            follow_memo(obj)
        self._note(obj)
        self.has_objects |= not isinstance(obj, _CODE) and type(obj).__module__ != "builtins"
        return usual(obj)

    def _add_callee(self, fn: Any) -> list[Any]:
        """Note what a call's function wraps, and return the arguments that are bound to it."""
        if isinstance(fn, Wrapper):
            self.modules.add(type(fn).__module__)
            return self._add_callee(fn.fn)
        if type(fn) is functools.partial:
            return [*fn.args, *fn.keywords.values(), *self._add_callee(fn.func)]
        is_built_in = type(fn) is BuiltinFunctionType and isinstance(fn.__self__, ModuleType)
        is_object = not (isinstance(fn, _CODE) or is_built_in) and shared_part(fn) is not None
        if not (is_object or is_sent_by_value(fn)):
            return [fn]
        self.callees[id(fn)] = fn
        return []

    def _search(self, obj: Any, usual: Callable[[Any], Any]) -> Any:
        """Reduce a part of the arguments, for a pickle that is never read."""
        kind = type(obj)
        if obj is tuple:  # that of `_LEFT_OUT`
            return NotImplemented
        if self._note(obj) or kind in (TaskHandle, MapHandle):
            return _LEFT_OUT
        self.modules.add(str(obj.__module__ if isinstance(obj, _CODE) else kind.__module__))
        if kind is object or is_sent_by_value(obj):
            self.passed[id(obj)] = obj
            self.has_nested_code |= not isinstance(obj, type)
        elif is_pandas(obj):
            self.argument_bytes += _FRAME_BYTES + 8 * math.prod(obj.shape)
            return tuple, (object_cells(obj),)
        elif kind.__name__ == "ndarray" and obj.dtype.hasobject:
            return usual(obj)
        elif library_of(kind) in _DATA_LIBRARIES and not callable(obj):
            self.argument_bytes += getattr(obj, "nbytes", None) or size_bytes(obj)
        elif kind not in IMMUTABLE:
            return usual(obj)
        return _LEFT_OUT

    def _note(self, obj: Any) -> bool:
        """Collect code, and return whether an object only works in this process."""
        kind = type(obj)
        culprit = ""
        if isinstance(obj, (*_CODE, ModuleType, BuiltinFunctionType)):
            self.code[id(obj)] = obj
            module = obj.__name__ if isinstance(obj, ModuleType) else str(obj.__module__)
            culprit = module if module.startswith(_LOCAL_MODULES) else ""
        elif self._is_local_type(kind) or _is_outside_memory(obj):
            culprit = a_kind(obj)
        elif lost := self._lost_attribute(obj):
            self.incomplete = f"{a_kind(obj)}, whose pickle lacks its attribute `{lost}`"
            culprit = f"{self.incomplete}," if self._is_strict else ""
        if culprit and self._is_strict:
            raise Unpicklable(f"{culprit} works only in this process", culprit=culprit)
        return bool(culprit)

    def _lost_attribute(self, obj: Any) -> str:
        """Name an attribute that the copy of an object would lack, or return "". One object stands for all like it."""
        if not self._pickles_itself(type(obj)):
            return ""
        if not (self._is_strict or is_pickled_by_library(type(obj))):
            return ""  # the user has written the class for processes, and has asked for them
        shape = (type(obj), *own_attributes(obj))
        if shape in self._whole_shapes or not lost_attributes(obj, ()):
            return ""
        self._whole_shapes.add(shape)
        match parts_of(obj):
            case (_, _, dict(state), *_) if not lost_attributes(obj, state):
                return ""
        # Its constructor or its `__setstate__` may make them again.
        return next(iter(lost_attributes(obj, own_attributes(unpack(dumps(obj))))), "")


def _copy_of_namespace(name: str, settings: dict[str, Any], definition: str) -> type:
    copy = type(name, (), settings)
    regard_as_copy(copy, definition)
    return copy


def _is_local_type(kind: type) -> bool:
    """Return whether the copy of an instance would not do what it does. A finalizer shows that it owns something."""
    if issubclass(kind, (LiveHandle, DaskData, DaskNode, FutureArgument, *future_types())):
        return True
    return hasattr(kind, "__del__") or library_of(kind) == "asyncio" or kind.__module__ == "matplotlib.figure"


def _pickles_itself(kind: type) -> bool:
    """Return whether a class decides which attributes its instances keep. Exceptions have a mechanism of their own."""
    return bool(kind.__dictoffset__) and not (reduces_as(kind, object) or issubclass(kind, BaseException))


def _is_outside_memory(obj: Any) -> bool:
    """Return whether an object is an array in a mapped file, or on a GPU."""
    if issubclass(type(obj), getattr(sys.modules.get("numpy"), "ndarray", ())):
        return is_file(obj)
    return issubclass(type(obj), getattr(sys.modules.get("torch"), "Tensor", ())) and not obj.is_cpu
