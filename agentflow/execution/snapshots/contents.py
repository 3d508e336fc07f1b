"""Finds what the calls of a function contain: their code, their size, and the objects that must not be copied.

*Code* means functions and classes. Code is *sent by value* if another process cannot import it, as when a notebook defines
it. A *sentinel* is a bare `object()`. The result of the search is a `CallContents`.

The search is done by pickling, because only the pickler knows what a pickle will contain: any class may define
`__reduce__`. For each object other than built-in data, the pickler calls a *reducer*, `reducer(obj, usual)`. Ours record
the object. They then return `usual(obj)`, so that the pickler goes on to the object's parts, or a replacement. Most
replacements have no parts. That of a DataFrame has its cells of Python objects, and that of a settings class its settings.

    >>> import io
    >>> met = []
    >>> def record(obj, usual):
    ...     met.append(obj)
    ...     return usual(obj)
    >>> pickler_with(record, io.BytesIO(), None).dump({"rows": [1, 2], "options": {"key": len}})
    >>> met
    [<built-in function len>]

There are two searches, both on the submitting thread:

1. `placer` calls `CallContents.add_calls`, which searches the arguments. That pickle is measured and discarded.
2. `snapshot` pickles the functions with their variables, and uses `reduce_variable` as its reducer. That pickle is kept.
"""

from __future__ import annotations

import functools
import itertools
import math
from collections import Counter
from collections.abc import Callable, Sequence
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final

from agentflow.core.scheduling import Call, MapHandle, TaskHandle
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.handles import arguments_of
from agentflow.core.values.small_data import object_cells
from agentflow.core.values.value_copies import library_of
from agentflow.errors import Unpicklable
from agentflow.execution.reach.wrappers import Wrapper, shared_part, unwrapped
from agentflow.execution.snapshots.uncopyable import CopyCheck, culprit_in_code
from agentflow.execution.task_context.copied_variables import CODE_TYPES, is_sent_by_value
from agentflow.introspection.memoized import MEMOIZED
from agentflow.objects.copying import NEVER_COPIED
from agentflow.objects.sizes import is_pandas, size_bytes
from agentflow.serialization.memo_tokens import follow_memo
from agentflow.serialization.pickling import pickler_with
from agentflow.serialization.sent_classes import definition_of, regard_as_copy

_CODE_OR_MODULE: Final = (*CODE_TYPES, BuiltinFunctionType, ModuleType)
_FUNCTION_OR_SENTINEL: Final = (FunctionType, object)

_DATA_LIBRARIES: Final = frozenset(
    {"PIL", "numpy", "pandas", "polars", "pyarrow", "scipy", "torch", "xarray"}
)
"""Their objects are not searched for code, which would take as long as sending them."""

_FRAME_BYTES: Final = 30_000
"""Pickling even an empty DataFrame takes as long as this many bytes do."""

_CELL_BYTES: Final = 8
"""The size of a number, or of a reference, in a DataFrame."""

_ADDED_BY_PYTHON: Final = ("__dict__", "__weakref__", "__annotate_func__")
"""The attributes that Python creates for each class, and that a copy must not take from the original."""

_SKIP_PARTS: Final = (tuple, ())
"""A reducer returns this to have an object pickled as `tuple()`, so that the pickler never reaches the object's parts."""


class CallContents:
    """What the searches have found in the calls of one function. The submitting thread owns it.

    Parameters
    ----------
    is_strict : bool
        Whether the searches raise for an argument that cannot be pickled, and for any object whose copy would not work.

    Examples
    --------
    >>> __name__ = "__main__"  # as in a notebook
    >>> def score(options): ...
    >>> def weight(row): ...
    >>> contents = CallContents(is_strict=True)
    >>> contents.add_calls([Call(score, ({"weight": weight},))])
    >>> list(contents.callees.values()) == [score], list(contents.passed.values()) == [weight]
    (True, True)
    >>> contents.has_nested_code
    True
    """

    def __init__(self, *, is_strict: bool) -> None:
        self.is_strict = is_strict
        self.callees: dict[int, Any] = {}
        """The called functions that are sent by value, and the called objects, without their wrappers, by `id`."""
        self.passed: dict[int, Any] = {}
        """The sentinels in the arguments, and the code in them that is sent by value, by `id`."""
        self.has_nested_code = False
        """Whether a function or a sentinel is inside an argument, as in `f([weight])`, unlike `f(weight)`."""
        self.argument_bytes = 0
        """An estimate of the size of all arguments."""
        self.modules: set[str] = set()
        """The modules that a process imports to read the calls. Only `add_calls` fills it, and not the second search."""
        self.code: dict[int, Any] = {}
        """All code that either search has met, and also the modules and built-in functions, by `id`.

        The second search does not add the classes in `namespaces`.
        """
        self.has_objects = False
        """Whether the second search has met more than code and built-in data. Unpickling such an object may fail."""
        self.namespaces: set[type] = set()
        """The classes that only hold settings; see `sharing.namespaces_in`. Set it before the second search."""
        self._copy_check = CopyCheck(is_strict=is_strict)
        self._uses: Counter[int] = Counter()
        """How many calls have a callable as their function or as an argument, by `id`."""

    @property
    def objects(self) -> list[Any]:
        """The callees and the passed objects, which a snapshot has to contain."""
        return list((self.callees | self.passed).values())

    @property
    def incomplete(self) -> str:
        """Describes an object whose copy lacks an attribute, or is ""."""
        return self._copy_check.incomplete

    def used_once(self) -> list[Any]:
        """Return the functions and callable objects that each belong to one call, if there are several."""
        found = [obj for obj in self.objects if self._uses[id(obj)] == 1 and not isinstance(obj, type)]
        return found if len(found) > 1 else []

    def add_calls(self, calls: Sequence[Call]) -> None:
        """Record the functions of some calls, and search their arguments."""
        has_several_calls = len(calls) > 1
        columns: Sequence[Sequence[Any]] = ()
        if type(calls) is CallColumns:
            # A map has one call with what all have in common, and the columns of its items.
            columns = calls.columns
            calls = [calls.shared]
        functions = {id(call.fn): call.fn for call in calls}
        bound = [self._add_function(fn) for fn in functions.values()]
        _search_arguments(self, list(itertools.chain(*bound, arguments_of(calls), *columns)))
        if has_several_calls and len(self.objects) > 1:
            self._uses.update(_count_uses(calls, columns))

    def add_part(self, obj: Any) -> bool:
        """Record an object that a search has met. Return whether its copy would work; if strict, raise if not."""
        if isinstance(obj, _CODE_OR_MODULE):
            self.code[id(obj)] = obj
            culprit = culprit_in_code(obj)
        else:
            culprit = self._copy_check.culprit_in_object(obj)
        if culprit and self.is_strict:
            raise Unpicklable(f"{culprit} works only in this process", culprit=culprit)
        return not culprit

    def _add_function(self, fn: Any) -> list[Any]:
        """Record the callee inside a call's function. Return the other parts, which are searched like arguments."""
        if isinstance(fn, Wrapper):
            self.modules.add(type(fn).__module__)
            return self._add_function(fn.fn)
        if type(fn) is functools.partial:
            return [*fn.args, *fn.keywords.values(), *self._add_function(fn.func)]
        if is_sent_by_value(fn) or _is_called_object(fn):
            self.callees[id(fn)] = fn
            return []
        return [fn]  # such as `math.sqrt`, which is imported, or `frame.describe`, which is data


def _is_called_object(fn: Any) -> bool:
    """Return whether a callable is an object whose state all calls share, such as `model` or `model.predict`."""
    is_built_in_function = type(fn) is BuiltinFunctionType and isinstance(fn.__self__, ModuleType)
    is_code = isinstance(fn, CODE_TYPES) or is_built_in_function
    # `shared_part` is None for a callable that counts as data, such as the method `frame.describe` of a DataFrame.
    return not is_code and shared_part(fn) is not None


def _count_uses(calls: Sequence[Call], columns: Sequence[Sequence[Any]]) -> Counter[int]:
    """Count the calls that have each callable, by `id`. Only the difference between one and several matters."""
    parts = [*(unwrapped(call.fn) for call in calls), *arguments_of(calls)]
    if columns:
        parts *= 2  # the one call of a map stands for several
        parts += itertools.chain(*columns)
    return Counter(map(id, filter(callable, parts)))


# --- The first search: arguments --------------------------------------------------------------------------------


class _ByteCounter:
    """A file that counts what a pickler writes, and discards it."""

    def __init__(self) -> None:
        self.size_bytes = 0

    def write(self, data: Any) -> None:
        self.size_bytes += memoryview(data).nbytes


def _search_arguments(contents: CallContents, arguments: list[Any]) -> None:
    """Pickle some arguments, and record their parts and their size in `contents`."""
    counter = _ByteCounter()
    reducer = functools.partial(_reduce_argument, contents)
    pickler = pickler_with(reducer, counter, buffer_callback=counter.write)
    try:
        # A reducer cannot tell how deep an object is. So the functions and sentinels that are arguments themselves are
        # pickled first, and any that it meets after them is nested. `_reduce_argument` sets `has_nested_code` for each
        # one that it meets, so the flag is reset between the two pickles.
        pickler.dump([value for value in arguments if type(value) in _FUNCTION_OR_SENTINEL])
        contents.has_nested_code = False
        pickler.clear_memo()  # otherwise it would skip the second `weight` in `f(weight, [weight])`
        pickler.dump([value for value in arguments if type(value) not in _FUNCTION_OR_SENTINEL])
    except Exception:
        if contents.is_strict:
            raise
        # Only the call that has this argument fails, when it is sent.
    contents.argument_bytes += counter.size_bytes


def _reduce_argument(contents: CallContents, obj: Any, usual: Callable[[Any], Any]) -> Any:
    """Record a part of the arguments, and tell the pickler whether to search inside it."""
    if obj is tuple:  # it comes from `_SKIP_PARTS`, so reducing it to that again would never end
        return NotImplemented
    kind = type(obj)
    is_copyable = contents.add_part(obj)
    if not is_copyable or kind in (TaskHandle, MapHandle):  # the call gets a result instead of a handle
        return _SKIP_PARTS
    contents.modules.add(str(obj.__module__ if isinstance(obj, CODE_TYPES) else kind.__module__))
    is_sentinel = kind is object
    if is_sentinel or is_sent_by_value(obj):
        contents.passed[id(obj)] = obj
        contents.has_nested_code |= not isinstance(obj, type)
        return _SKIP_PARTS  # the second search finds its variables
    if is_pandas(obj):
        contents.argument_bytes += _FRAME_BYTES + _CELL_BYTES * math.prod(obj.shape)
        return tuple, (object_cells(obj),)  # only the columns of Python objects can contain code
    if kind.__name__ == "ndarray" and obj.dtype.hasobject:
        return usual(obj)
    if library_of(kind) in _DATA_LIBRARIES and not callable(obj):
        contents.argument_bytes += getattr(obj, "nbytes", None) or size_bytes(obj)
        return _SKIP_PARTS
    return _SKIP_PARTS if kind in NEVER_COPIED else usual(obj)


# --- The second search: the functions and their variables -------------------------------------------------------


def reduce_variable(contents: CallContents, obj: Any, usual: Callable[[Any], Any]) -> Any:
    """Record a part of a snapshot in `contents`, and return its reduction. This pickle is loaded, so it skips nothing."""
    if type(obj) is type and obj in contents.namespaces:
        # A thread that unpickles a class normally gets the program's own, and would see later changes to the settings.
        settings = {name: value for name, value in vars(obj).items() if name not in _ADDED_BY_PYTHON}
        return _copy_of_namespace, (obj.__name__, settings, definition_of(obj))
    if type(obj) is MEMOIZED and is_sent_by_value(obj):
        follow_memo(obj)  # so that the program's `cache_clear()` also reaches the copies
    contents.add_part(obj)
    if not isinstance(obj, CODE_TYPES) and type(obj).__module__ != "builtins":
        contents.has_objects = True
    return usual(obj)


def _copy_of_namespace(name: str, settings: dict[str, Any], definition: str) -> type:
    """Build a new class with these settings, and register it as a copy of the program's class.

    `definition` comes from `definition_of`: it is the id that a class has in common with its copies. Without
    `regard_as_copy`, the new class would count as an unrelated one when a call's result is pickled.
    """
    copy = type(name, (), settings)
    regard_as_copy(copy, definition)
    return copy
