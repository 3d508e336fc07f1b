"""Functions, arguments and results as bytes, for work that leaves this process.

Law: the error names the part that cannot be pickled. "cannot pickle '_thread.lock' object" does not help; "variable
'cache' of load() (a lock)" does.
"""

from __future__ import annotations

import functools
import hashlib
import io
import linecache
import pickle
import sys
import types
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from itertools import islice
from typing import Any, TypeAlias

from agentflow._util.global_generators import global_generator, module_of_generator
from agentflow._util.global_names import global_names, quoted_names
from agentflow._util.late_annotations import cloud_pickler
from agentflow._util.sent_classes import reading_calls, reduce_class
from agentflow._util.versions import check_bytecode, python_here
from agentflow.errors import Unpicklable

_DEPTH = 6
_WIDTH = 1000
MAKE_IT = "make it inside the task (with @af.once_per_process, once for all tasks of a process)"
ADVICE = f"{MAKE_IT}, or run the task with executor='threads'"
_LIST = "it can be read only once; make a list of its items"


BufferCallback: TypeAlias = Callable[[pickle.PickleBuffer], Any]

Reducer: TypeAlias = Callable[[Any, Callable[[Any], Any]], Any]
"""Takes an object and what usually reduces it; returns what `reducer_override` of a pickler does."""

_reducers: list[Reducer] = []


def pack(
    value: Any, subject: str, *, advice: str = ADVICE, buffer_callback: BufferCallback | None = None
) -> bytes:
    """Return the bytes of `value`, or raise `Unpicklable` naming the part of it that fails.

    Parameters
    ----------
    value : Any
        A call, its arguments included, or a result.
    subject : str
        What it is, for the message: "the result".
    advice : str
        What to do if a part of it cannot be pickled.
    buffer_callback : callable, optional
        As for `pickle.dumps`.

    Examples
    --------
    >>> from threading import Lock
    >>> cache = Lock()
    >>> pack(functools.partial(print, [1, cache]), "the call")
    Traceback (most recent call last):
    ...
    agentflow.errors.Unpicklable: the call cannot be sent to another process: argument 1 of print(), item 1
    (a lock) cannot be pickled (...); make it inside the task (with @af.once_per_process, once for all tasks
    of a process), or run the task with executor='threads'
    """
    try:
        return dumps(value, buffer_callback)
    except Unpicklable as error:  # a part of it explains itself why it cannot be sent
        raise Unpicklable(
            f"{subject} cannot be sent to another process: {error}", culprit=error.culprit
        ) from None
    except Exception as error:
        culprit, inner = find_culprit(value)
        if isinstance(inner, Iterator) and not isinstance(inner, io.IOBase):
            advice = _LIST
        part = f"{culprit} cannot be pickled" if culprit else f"{_kind(value)} cannot be pickled"
        reason = f"{type(error).__name__}: {error}"
        raise Unpicklable(
            f"{subject} cannot be sent to another process: {part} ({reason}); {advice}", culprit=culprit
        ) from None


def unpack(data: bytes) -> Any:
    """Return what `pack` packed."""
    return pickle.loads(data)


def unpack_call(data: bytes) -> Any:
    """Return a call that `pack` packed; the notebook's classes in it are as they were then."""
    with reading_calls():
        return unpack(data)


def find_culprit(value: Any) -> tuple[str, Any]:
    """Return the path to the innermost part of `value` that cannot be pickled ("" if there is none), and that part.

    Examples
    --------
    >>> from threading import Lock
    >>> def outer():
    ...     guard = {"lock": Lock()}
    ...     def task(): return guard
    ...     return task
    >>> find_culprit(outer())[0]
    "variable 'guard' of task(), item 'lock' (a lock)"
    """
    if not isinstance(value, types.FunctionType):
        value = getattr(value, "__wrapped__", value)  # the user's own function, if a call wraps its task
    steps: list[str] = []
    been = {id(value)}
    for _ in range(_DEPTH):
        for step, part in islice(_parts(value), _WIDTH):
            if id(part) not in been and not can_travel(part):
                been.add(id(part))
                steps.append(step)
                value = part
                break
        else:
            break
    return f"{', '.join(steps)} ({_kind(value)})" if steps else "", value


def _parts(value: Any) -> Iterator[tuple[str, Any]]:
    """Name the parts that a pickle of `value` contains."""
    if isinstance(value, functools.partial):
        name = _name(value.func)
        yield f"function {name}", value.func
        for number, part in enumerate(value.args):
            yield f"argument {number + 1} of {name}", part
        for key, part in value.keywords.items():
            yield f"argument {key!r} of {name}", part
    elif isinstance(value, types.MethodType):
        yield f"the object of method {_name(value.__func__)}", value.__self__
    elif isinstance(value, types.FunctionType):
        yield from _function_parts(value)
    elif isinstance(value, dict):
        for key, part in value.items():
            yield f"key {key!r}", key
            yield f"item {key!r}", part
    elif isinstance(value, (list, tuple, set, frozenset)):
        for number, part in enumerate(value):
            yield f"item {number}", part
    else:
        for key, part in getattr(value, "__dict__", {}).items():
            yield f"attribute {key!r} of {_kind(value)}", part


def _function_parts(function: types.FunctionType) -> Iterator[tuple[str, Any]]:
    name, code = _name(function), function.__code__
    for variable, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        try:
            yield f"variable {variable!r} of {name}", cell.cell_contents
        except ValueError:  # the cell is still empty
            continue
    for number, part in enumerate(function.__defaults__ or ()):
        yield f"default {number + 1} of {name}", part
    for key, part in (function.__kwdefaults__ or {}).items():
        yield f"default {key!r} of {name}", part
    for variable in global_names(code):
        if variable in function.__globals__:
            yield f"global variable {variable!r} of {name}", function.__globals__[variable]


def can_travel(value: Any) -> bool:
    """Whether a value can be pickled."""
    try:
        dumps(value)
    except Exception:
        return False
    return True


def has_bytecode(value: Any) -> bool:
    """Whether the pickle of a value contains code, which only this release of Python can run.

    Examples
    --------
    >>> has_bytecode([pow, 2]), has_bytecode([lambda: 2])
    (False, True)
    """
    found = []

    class Pickler(_pickler()):  # type: ignore[misc]
        def reducer_override(self, obj: Any) -> Any:
            if isinstance(obj, types.CodeType):
                found.append(obj)
            return super().reducer_override(obj)

    Pickler(io.BytesIO(), buffer_callback=lambda _: False).dump(value)
    return bool(found)


def dumps(value: Any, buffer_callback: BufferCallback | None = None) -> bytes:
    """Pickle by cloudpickle, with whatever error that raises."""
    buffer = io.BytesIO()
    _pickler()(buffer, buffer_callback=buffer_callback).dump(value)
    return buffer.getvalue()


def add_reducer(reduce: Reducer) -> None:
    """Have functions, classes and modules pickled in another way, for as long as this process lives."""
    _reducers.append(reduce)
    _pickler.cache_clear()


@functools.cache
def _pickler() -> Any:
    """A pickler that sends functions with the names of their files, for tracebacks; cloudpickle's does not.

    The lines of a notebook's cell go with them: it has a name like a file, and there is none.
    """
    import cloudpickle

    plain = cloudpickle.Pickler.dispatch_table

    def reduce(code: types.CodeType) -> tuple[Any, ...]:
        make, given = plain[types.CodeType](code)
        return _in_file, (make, given, code.co_filename, _cell(code.co_filename), python_here())

    class Pickler(cloud_pickler()):  # type: ignore[misc]
        dispatch_table = plain.new_child(
            {
                types.CodeType: reduce,
                functools._lru_cache_wrapper: _reduce_cached,
                functools.cached_property: _reduce_property,
            }
        )

        def reducer_override(self, obj: Any) -> Any:
            if module := module_of_generator(obj):
                return global_generator, (module,)
            reduced = super().reducer_override(obj)
            if reduced is NotImplemented or len(reduced) == 2:  # no function or class that goes by value
                return reduced
            if isinstance(obj, type):
                return reduce_class(obj, reduced, _version_of)
            _, slots = reduced[2]
            slots["__globals__"].update(_quoted_globals(obj))
            return reduced

    return functools.reduce(_with, _reducers, Pickler)


def _quoted_globals(function: types.FunctionType) -> dict[str, Any]:
    """Return the globals that a function names only in strings, as in `df.query("@limit")`.

    A word may be there by chance, so one whose value cannot be pickled is left out.
    """
    names = quoted_names(function.__code__)
    if not names or _is_probed.get():
        return {}
    known = function.__globals__
    with _setting(_is_probed, True):
        return {name: known[name] for name in names if name in known and can_travel(known[name])}


_is_probed: ContextVar[bool] = ContextVar("agentflow_is_probed", default=False)
_has_versions: ContextVar[bool] = ContextVar("agentflow_has_versions", default=False)


def with_class_versions() -> AbstractContextManager[None]:
    """Pickle classes with a digest of their present state, so that no later pickle changes them; see `sent_classes`."""
    return _setting(_has_versions, True)


def _version_of(cls: type) -> bytes:
    return _digest(cls) if _has_versions.get() else b""


@contextmanager
def _setting(flag: ContextVar[bool], value: bool) -> Iterator[None]:
    token = flag.set(value)
    try:
        yield
    finally:
        flag.reset(token)


def _reduce_cached(cached: Any) -> str | tuple[Any, ...]:
    """Send a function of a notebook or script that has a cache so that each process keeps the cache from task to task.

    It names itself, and neither pickle nor cloudpickle asks whether another process has that name.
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
        _digest(function),
        *settings,
    )


_is_compared: ContextVar[bool] = ContextVar("agentflow_is_compared", default=False)
"""Whether a function is pickled only to compare it: then the caches of those that it calls do not matter."""


def _digest(code: Any) -> bytes:
    """Return what changes when a function or class, or anything that it reads, is edited."""
    found = hashlib.blake2b(digest_size=16)
    with _setting(_is_compared, True), _setting(_has_versions, False):
        found.update(dumps(code, lambda buffer: found.update(buffer.raw())))
    return found.digest()


_kept: dict[str, tuple[Any, Any]] = {}
"""By name, the caches of functions that tasks brought here. That of an edited function takes the place of the old one."""

_calls: ContextVar[Callable[..., Any]] = ContextVar("agentflow_calls")
"""What a cache calls for a value that it does not have."""


def _with_kept_cache(
    function: Callable[..., Any], name: str, digest: bytes, maxsize: int | None, typed: bool
) -> Any:
    """Give a task's function the cache that earlier tasks have filled.

    The function stays the task's own: it reads the same globals as the rest of the task.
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


def _with_cache(function: Callable[..., Any], maxsize: int | None, typed: bool) -> Any:
    return functools.lru_cache(maxsize, typed)(function)


def is_found_by_name(decorated: Any) -> bool:
    """Whether another process finds what a decorator made by importing its module."""
    import cloudpickle

    found: Any = sys.modules.get(decorated.__module__)
    for part in getattr(decorated, "__qualname__", "").split("."):
        found = getattr(found, part, None)
    by_value = {"__main__", *cloudpickle.list_registry_pickle_by_value()}
    return found is decorated and decorated.__module__ not in by_value


def _reduce_property(cached: functools.cached_property[Any]) -> tuple[Any, ...]:
    """Leave out the lock that a cached property has before Python 3.12."""
    return functools.cached_property, (cached.func,), {"attrname": cached.attrname}


def _with(pickler: Any, reduce: Reducer) -> Any:
    class Pickler(pickler):  # type: ignore[misc]
        def reducer_override(self, obj: Any) -> Any:
            usual = super().reducer_override
            return reduce(obj, usual) if isinstance(obj, _CODE) else usual(obj)

    return Pickler


_CODE = (types.FunctionType, functools._lru_cache_wrapper, type, types.ModuleType)


def _cell(name: str) -> list[str] | None:
    """Return the lines of a notebook's cell; it is one list for all functions of the cell, so they are pickled once."""
    known: Any = linecache.cache.get(name)
    # Lines without the time of a file were put there by whoever compiled them.
    return known[2] if known is not None and len(known) == 4 and known[1] is None else None


def _in_file(
    make: Callable[..., types.CodeType],
    given: tuple[Any, ...],
    name: str,
    cell: list[str] | None = None,
    python: str = "",
) -> types.CodeType:
    check_bytecode(python, next(part for part in given if isinstance(part, bytes)))
    if cell is not None and name not in linecache.cache:
        linecache.cache[name] = sum(map(len, cell)), None, cell, name
    return make(*given).replace(co_filename=name)


def _name(function: Any) -> str:
    return f"{getattr(function, '__name__', type(function).__name__)}()"


def _kind(value: Any) -> str:
    word = type(value).__name__
    return f"{'an' if word[:1].lower() in 'aeiou' else 'a'} {word}"
