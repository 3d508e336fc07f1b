"""The pickler for functions, arguments and results that leave this process.

It extends cloudpickle so that functions keep their file names and cell sources for tracebacks, cached
functions keep their caches between tasks, and the user's classes are versioned. `packing` adds explanations
for failures.

Stored pickles refer to `_in_file`, `_with_cache` and `_with_kept_cache` by name, so these must not be renamed
or moved.
"""

from __future__ import annotations

import copyreg
import functools
import hashlib
import io
import linecache
import pickle
import sys
import types
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from contextvars import ContextVar
from typing import Any, Protocol, TypeAlias, TypeVar, cast

from agentflow._util import stored_names
from agentflow._util.context_variables import setting
from agentflow._util.patching import BORROWED
from agentflow._util.system.garbage import gc_paused
from agentflow.core.values.value_copies import library_of
from agentflow.introspection.bytecode import string_literals
from agentflow.introspection.cells import cell_lines, is_ipythons_open, register_cell
from agentflow.introspection.global_generators import (
    global_generator,
    is_native_draw,
    module_of_generator,
    native_draw,
)
from agentflow.introspection.global_names import formula_names, global_names
from agentflow.introspection.late_annotations import cloud_pickler
from agentflow.introspection.lazy_imports import LAZY_IMPORT, resolve_lazy_imports, resolved
from agentflow.introspection.lookup import find_named
from agentflow.introspection.memoized import MEMOIZED
from agentflow.serialization.constants import NO_CONSTANTS, Constants
from agentflow.serialization.documents import Documents, is_attribute_view, is_pickled_as_position
from agentflow.serialization.memo_tokens import memo_token
from agentflow.serialization.numpy_nan import BufferCallback as BufferCallback
from agentflow.serialization.numpy_nan import dump_all, is_string_dtype, reduce_string_dtype
from agentflow.serialization.sent_classes import reading_calls, reduce_class
from agentflow.serialization.tensors import reduce_weights
from agentflow.serialization.versions import check_bytecode, python_here

_T = TypeVar("_T")

_MAX_FORMULA_CHARS = 2000
"""A longer string is taken for a document, and is not searched for names."""

Reducer: TypeAlias = Callable[[Any, Callable[[Any], Any]], Any]
"""A function of an object and the default reducer, which returns the same as a pickler's `reducer_override`."""

_reducers: list[Reducer] = []

REDUCERS_BY_TYPE: dict[type, Callable[[Any], Any]] = {}
"""Like `copyreg.dispatch_table`, for this pickler alone. Modules add to it when they are imported."""


class PickleLinks(Protocol):
    """Connects a pickle to others. The members replace those of cloudpickle's pickler."""

    globals_ref: dict[int, dict[str, Any]]

    def persistent_id(self, obj: Any) -> Any:
        """Return what stands for an object that is in another pickle, or None."""
        ...


def unpack(data: bytes) -> Any:
    """Unpickle a value."""
    if len(data) < 1 << 16:
        return stored_names.loads(data)
    with gc_paused():  # the collector would search the new containers again and again
        return stored_names.loads(data)


def unpack_call(data: bytes) -> Any:
    """Unpickle a call, restoring the user's classes in it to their state when it was pickled."""
    with reading_calls():
        return unpack(data)


def is_picklable(value: Any) -> bool:
    """Return whether a value can be pickled."""
    try:
        dumps(value)
    except Exception:
        return False
    return True


def has_bytecode(value: Any) -> bool:
    """Return whether a value's pickle contains bytecode, which only this version of Python can run.

    Examples
    --------
    >>> has_bytecode([pow, 2]), has_bytecode([lambda: 2])
    (False, True)
    """
    return find_pickled(value, types.CodeType) is not None


def find_pickled(value: Any, kind: type[_T], skipped: tuple[type, ...] = ()) -> _T | None:
    """Return the first instance of a class in a value's pickle, without looking into instances of `skipped`."""
    found: list[_T] = []

    class Pickler(_pickler()):  # type: ignore[misc]
        def reducer_override(self, obj: Any) -> Any:
            if isinstance(obj, kind):
                found.append(obj)
            return (tuple, ()) if isinstance(obj, left_out) else super().reducer_override(obj)

    left_out = (kind, *skipped)
    with suppress(Exception):  # `pack` explains it when the value is sent
        Pickler(io.BytesIO(), buffer_callback=lambda _: False).dump(value)
    return found[0] if found else None


def dumps(
    value: Any,
    buffer_callback: BufferCallback | None = None,
    links: PickleLinks | None = None,
    constants: Constants = NO_CONSTANTS,
) -> bytes:
    """Pickle a value, either with `links` or with `constants`. Errors are raised unchanged."""

    def new_pickler(file: io.BytesIO, callback: BufferCallback | None) -> Any:
        pickler = _pickler()(file, buffer_callback=callback)
        if links is not None:
            pickler.globals_ref = links.globals_ref
        return pickler

    if links is None:
        return constants.dumps(value, buffer_callback, new_pickler)
    return dump_all(new_pickler, [value], buffer_callback, links.persistent_id)[0]


def dumps_with(reduce: Reducer, value: Any, /, *, buffer_callback: BufferCallback) -> bytes:
    """Pickle a value, with a reducer of its own for functions, classes and modules."""
    return dump_all(functools.partial(pickler_with, _only_for_code(reduce)), [value], buffer_callback)[0]


def pickler_with(reduce: Reducer, file: Any, buffer_callback: BufferCallback | None) -> pickle.Pickler:
    """Return a pickler that passes every object but built-in data to a reducer."""
    pickler = _with_own_reducer(_pickler())(file, buffer_callback=buffer_callback)
    pickler.own_reducer = reduce
    return cast("pickle.Pickler", pickler)


def _only_for_code(reduce: Reducer) -> Reducer:
    return lambda obj, usual: reduce(obj, usual) if isinstance(obj, _CODE) else usual(obj)


def add_reducer(reduce: Reducer) -> None:
    """Register a reducer for functions, classes and modules, for the lifetime of this process."""
    _reducers.append(_only_for_code(reduce))
    _pickler.cache_clear()


class _DispatchTable(dict[type, Any]):
    """Reducers by type, and behind them those of `copyreg`. Unlike a `ChainMap`, it is searched without running Python code."""

    __missing__ = copyreg.dispatch_table.__getitem__


@functools.cache
def _pickler() -> Any:
    """Return the pickler class.

    Unlike cloudpickle's, it preserves the file names of functions, for tracebacks. It also includes the
    source of notebook cells, which have no file.
    """
    import cloudpickle

    plain = cloudpickle.Pickler.dispatch_table

    def reduce(code: types.CodeType) -> tuple[Any, ...]:
        make, given = plain[types.CodeType](code)
        # The functions of a cell share its list of lines, so it is pickled once.
        return _in_file, (make, given, code.co_filename, cell_lines(code.co_filename), python_here())

    own = {types.CodeType: reduce, MEMOIZED: _reduce_cached, functools.cached_property: _reduce_property}

    class Pickler(cloud_pickler()):  # type: ignore[misc]
        @property
        def dispatch_table(self) -> _DispatchTable:
            # cloudpickle chains its own table to that of `copyreg`.
            return _DispatchTable(plain.maps[0] | REDUCERS_BY_TYPE | own)

        @functools.cached_property
        def documents(self) -> Documents:
            return Documents()

        def reducer_override(self, obj: Any) -> Any:
            if _is_data_type(type(obj)):
                return reduce_string_dtype(obj) if is_string_dtype(obj) else NotImplemented
            if module := module_of_generator(obj):
                return global_generator, (module,)
            if is_native_draw(obj):
                return native_draw, (obj.__name__,)
            if weights := reduce_weights(obj):
                return weights
            if is_pickled_as_position(obj):
                return self.documents.reduce(obj)
            if is_attribute_view(obj):  # lxml copies it as a dict, but cannot pickle it
                return dict, (obj.items(),)
            if type(obj) is types.MethodType and is_attribute_view(obj.__self__):
                return getattr, (obj.__self__, obj.__name__)  # lxml's own function would crash on that dict
            if issubclass(type(obj), BaseException) and (reduce_exception := _exception_reducer.get()):
                return reduce_exception(obj)
            if isinstance(obj, type):
                _load_lazy_module(str(obj.__module__))
            reduced = super().reducer_override(obj)
            if (
                reduced is NotImplemented or len(reduced) == 2
            ):  # not a function or class that is pickled by value
                return reduced
            if isinstance(obj, type):
                return reduce_class(obj, reduced, _version_of)
            if LAZY_IMPORT and type(obj) is types.FunctionType:
                resolve_lazy_imports(obj)  # only now is it known to be pickled by value
                reduced = super().reducer_override(obj)
            match reduced[2]:  # with another layout, reading one of `_other_globals` raises NameError
                case (_, {"__globals__": dict(sent)}):
                    sent.update(_other_globals(obj, sent))
                    for failed in [name for name in sent if type(sent[name]) is LAZY_IMPORT]:
                        del sent[failed]
                    # The built-in is looked up at each call, whereas a copy would miss the hooks that observe files.
                    if is_ipythons_open(sent.get("open")):
                        del sent["open"]
            return reduced

    return functools.reduce(_with, _reducers, Pickler)


_DATA_LIBRARIES = ("numpy", "pandas", "pyarrow", "datetime", "decimal", "pathlib")
_DATA_BASES = (object, tuple, list, dict, slice)

_data_types: weakref.WeakKeyDictionary[type, bool] = weakref.WeakKeyDictionary()
"""A cache, which any thread may fill. It must not keep every redefinition of a class alive."""


def _is_data_type(kind: type) -> bool:
    """Return whether none of our reducers concerns a type. Asking them all would take longer than pickling its instances."""
    try:
        return _data_types[kind]
    except KeyError:
        is_data = _data_types[kind] = all(map(_is_data_base, kind.__mro__))
        return is_data


def _is_data_base(base: type) -> bool:
    if library_of(base) in _DATA_LIBRARIES:
        return not base.__module__.startswith("numpy.random")  # the global generator is pickled by name
    is_record = "__dataclass_fields__" in vars(base) or "_fields" in vars(base)
    return base in _DATA_BASES or is_record or base.__module__ == "__main__"


def _load_lazy_module(name: str) -> None:
    """Import a module that its package loads on first use, such as `numpy.rec`, to which `recarray` belongs.

    Otherwise cloudpickle sends its classes by value, and they overwrite the methods of the receiver's own.
    """
    package, _, module = name.rpartition(".")
    if name not in sys.modules and package in sys.modules:
        getattr(sys.modules[package], module, None)


def _other_globals(function: types.FunctionType, sent: dict[str, Any]) -> dict[str, Any]:
    """Return the globals that cloudpickle misses: those of class bodies, model formulas and `df.query("@limit")`.

    Such a name may match a global by coincidence, so values that cannot be pickled are skipped.
    """
    known = function.__globals__
    values = (*string_literals(function.__code__), *sent.values(), *(function.__defaults__ or ()))
    short = {each for each in values if type(each) is str and len(each) <= _MAX_FORMULA_CHARS}
    in_formulas = formula_names(sorted(each for each in short if each != function.__doc__))
    named = dict.fromkeys([*global_names(function.__code__), *in_formulas])
    names = [name for name in named if name in known and name not in sent]
    if not names or _is_probed.get():
        return {}
    with setting(_is_probed, True):
        return {name: known[name] for name in names if is_picklable(resolved(known, name))}


_is_probed: ContextVar[bool] = ContextVar("agentflow_is_probed", default=False)
_has_versions: ContextVar[bool] = ContextVar("agentflow_has_versions", default=False)
_exception_reducer: ContextVar[Callable[[Any], Any] | None] = ContextVar(
    "agentflow_exception_reducer", default=None
)


def with_exception_reducer(reduce: Callable[[Any], Any] | None) -> AbstractContextManager[None]:
    """Pickle exceptions with this reducer, or as usual if it is None."""
    return setting(_exception_reducer, reduce)


def with_class_versions() -> AbstractContextManager[None]:
    """Pickle classes with a digest of their state, so that later pickles cannot alter them.

    See `sent_classes`.
    """
    return setting(_has_versions, True)


def _version_of(cls: type) -> bytes:
    return _digest(cls) if _has_versions.get() else b""


def _reduce_cached(cached: Any) -> str | tuple[Any, ...]:
    """Reduce an `lru_cache` function so that each process keeps its cache from one task to the next.

    By default it is pickled by name, even if it was defined in a notebook or script that no other process can
    import.
    """
    if is_found_by_name(cached):
        return str(cached.__qualname__)
    limits = cached.cache_parameters()
    function, settings = cached.__wrapped__, (limits["maxsize"], limits["typed"])
    if _is_compared.get():
        return _with_cache, (function, *settings)
    return _with_kept_cache, (
        function,
        f"{cached.__module__}.{cached.__qualname__}",
        _digest(function) + memo_token(cached),
        *settings,
    )


_is_compared: ContextVar[bool] = ContextVar("agentflow_is_compared", default=False)
"""Whether a function is being pickled only for its digest, in which case the caches of its callees do not matter."""


def _digest(code: Any) -> bytes:
    """Return a digest that changes when a function or class, or anything that it reads, is edited."""
    found = hashlib.blake2b(digest_size=16)
    with setting(_is_compared, True), setting(_has_versions, False):
        found.update(dumps(code, lambda buffer: found.update(buffer.raw())))
    return found.digest()


_kept: dict[str, tuple[Any, Any]] = {}
"""This process's caches for the functions of tasks, by name. An edited function's cache replaces the old one."""

_calls: ContextVar[Callable[..., Any]] = ContextVar("agentflow_calls")
"""The function that a cache calls on a miss."""


def _with_kept_cache(
    function: Callable[..., Any], name: str, digest: bytes, maxsize: int | None, typed: bool
) -> Any:
    """Attach the cache that earlier tasks have filled to a newly unpickled function.

    Misses call the new function, so that it reads the same globals as the rest of its task.
    """
    cache: Any
    key, (known, cache) = (digest, maxsize, typed), _kept.get(name, (None, None))
    if known != key:
        cache = _with_cache(lambda *args, **kwargs: _calls.get()(*args, **kwargs), maxsize, typed)
        _kept[name] = key, cache

    def call(*args: Any, **kwargs: Any) -> Any:
        token = _calls.set(function)
        try:
            return cache(*args, **kwargs)
        finally:
            _calls.reset(token)

    cached: Any = _with_cache(functools.update_wrapper(call, function), 0, typed)
    cached.__wrapped__ = function
    for method in ("cache_info", "cache_clear", "cache_parameters"):
        setattr(cached, method, getattr(cache, method))
    return cached


def kept_cache(name: str) -> Any:
    """Return the cache that this process keeps for a function that was sent to it, or None."""
    return _kept.get(name, (None, None))[1]


def forget_kept_caches() -> None:
    """Have the functions that are unpickled from now on begin with empty caches."""
    _kept.clear()


def _with_cache(function: Callable[..., Any], maxsize: int | None, typed: bool) -> Any:
    return functools.lru_cache(maxsize, typed)(function)


def is_found_by_name(decorated: Any) -> bool:
    """Return whether another process can obtain this decorated function by importing its module."""
    import cloudpickle

    found = find_named(decorated.__module__, getattr(decorated, "__qualname__", ""))
    by_value = {"__main__", *cloudpickle.list_registry_pickle_by_value()}
    return found is decorated and decorated.__module__ not in by_value


def _reduce_property(cached: functools.cached_property[Any]) -> tuple[Any, ...]:
    """Reduce a `cached_property` without the lock that it has before Python 3.12."""
    return functools.cached_property, (cached.func,), {"attrname": cached.attrname}


@functools.lru_cache(1)
def _with_own_reducer(pickler: Any) -> Any:
    """Return a subclass whose instances each set `own_reducer`. Making a class takes longer than pickling a small value."""
    return _with(pickler, None)


def _with(pickler: Any, reduce: Reducer | None) -> Any:
    class Pickler(pickler):  # type: ignore[misc]
        def reducer_override(self, obj: Any) -> Any:
            return (reduce or self.own_reducer)(obj, super().reducer_override)

    return Pickler


_CODE = (types.FunctionType, MEMOIZED, type, types.ModuleType)


def _in_file(
    make: Callable[..., types.CodeType],
    given: tuple[Any, ...],
    name: str,
    cell: list[str] | None = None,
    python: str = "",
) -> types.CodeType:
    check_bytecode(python, next(part for part in given if isinstance(part, bytes)))
    if cell is not None and name not in linecache.cache:
        BORROWED.undo_later((linecache, name), linecache.cache.pop, name, None)
        register_cell(name, cell)
    return make(*given).replace(co_filename=name)
