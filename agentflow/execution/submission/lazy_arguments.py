"""Copies only the rows that a call looks up in a long dict or list of plain data.

Even in C, copying a table of 50,000 rows takes thousands of times as long as a call that reads one of them. If
a function's bytecode only indexes, searches, measures or iterates over a parameter, the function cannot tell
what type it has, and gets a `LazyCopy`. Any other use, such as passing it on, gets an ordinary copy:

    def price(name, products):
        return products[name]["price"]  # copies one row

    def report(name, products):
        return render(name, products)  # copies the whole table

`copy_call` is the entry point for all calls with mutable arguments, on the thread that makes the call.

Invariant: every mutable object that a call obtains is its own copy, with the aliasing of an ordinary one.
"""

from __future__ import annotations

import copy
import re
import threading
import types
import weakref
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeAlias

from agentflow.execution.reach.wrappers import Wrapper
from agentflow.introspection.code_reading import read_only_parameters, reading_of
from agentflow.objects.bulk_copies import CopyLayout
from agentflow.objects.copying import NEVER_COPIED, CopyContext

LAZY_FROM_ITEMS: Final = 1000
"""A shorter dict or list always gets an ordinary copy."""

ROWS_PER_LOOKUP: Final = 32
"""A lazy lookup costs at most as much as copying this many rows in bulk.

So after 100 lookups in a table of 3,200 rows, the call gets a complete copy, and has spent at most twice its cost.
"""

_LOOKUPS: Final = ("__contains__", "__getitem__", "__len__", "get")
_TABLES: Final = (dict, list)

_QUERY: Final = (
    r"(?im)\bselect\s"  # SQL
    r"|~"  # a formula: y ~ name
    r"|(^\s*from\s+|\bjoin\s+|[-+*/@(=]\s*){name}\b"  # from name, join name, 2 * name, C(name)
    r"|\b{name}\s*[-+*/<>[]"  # name > 2, name[0]
    r"|^{name}$"  # the name alone
)
"""Matches a text in which a library may evaluate the variable `name`. Words around the name are not enough."""

_CallParts: TypeAlias = tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]


def copy_call(context: CopyContext, fn: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> _CallParts:
    """Return a private copy of a stored function and its arguments, to be called in this process."""
    values = (*args, *kwargs.values()) if kwargs else args
    for value in values:
        if type(value) in _TABLES and len(value) >= LAZY_FROM_ITEMS:
            return _copy_lazily(context, fn, args, kwargs)
    return _copy_whole(context, fn, args, kwargs)


def _copy_whole(context: CopyContext, fn: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> _CallParts:
    copy_all = context.copy_all
    if type(fn) not in NEVER_COPIED:
        fn = copy_all(fn)
    return fn, tuple(map(copy_all, args)), copy_all(kwargs) if kwargs else kwargs


def _copy_lazily(context: CopyContext, fn: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> _CallParts:
    """Copy a call, with a `LazyCopy` for each long table that the function only reads."""
    # The key of an argument is its position or its keyword.
    arguments: list[tuple[int | str, Any]] = [*enumerate(args), *kwargs.items()]
    lazy_layouts = {}
    for key, value in arguments:
        layout = _layout_if_lazy(context, value)
        if layout and _is_only_read(fn, key):
            lazy_layouts[key] = layout
    if not lazy_layouts:
        return _copy_whole(context, fn, args, kwargs)
    context.has_loose_items = True  # rows will be copied apart from their tables
    lock = threading.RLock()
    copies = [
        LazyCopy(context, lock, value, lazy_layouts[key]) if key in lazy_layouts else context.copy_all(value)
        for key, value in context.keep_alive(arguments)
    ]
    return fn, tuple(copies[: len(args)]), dict(zip(kwargs, copies[len(args) :], strict=True))


def _layout_if_lazy(context: CopyContext, value: Any) -> CopyLayout | None:
    """Return the layout of a long table of stored plain data, unless an ordinary copy is likely to be faster."""
    if type(value) not in _TABLES or len(value) < LAZY_FROM_ITEMS:
        return None
    if type(value) is list and type(value[0]) in NEVER_COPIED:
        return None
    layout = context.hint_for(value)
    return layout if isinstance(layout, CopyLayout) and not layout.is_read_widely else None


def _is_only_read(fn: Any, key: int | str) -> bool:
    """Return whether a function certainly only reads the argument with this position or keyword."""
    if isinstance(fn, Wrapper) and isinstance(key, str) and fn.forwards(key):
        fn = fn.fn
    if type(fn) is not types.FunctionType:
        return False
    code = fn.__code__
    if isinstance(key, int):
        if key >= code.co_argcount:  # it goes to *args
            return False
        name = code.co_varnames[key]
    else:
        if key in code.co_varnames[: code.co_posonlyargcount]:  # it goes to **kwargs
            return False
        name = key
    if name not in read_only_parameters(code, has_builtin_len="len" not in fn.__globals__, may_bind=False):
        return False
    return not is_named_in_text(fn, name)


def is_named_in_text(fn: types.FunctionType, name: str) -> bool:
    """Return whether a query or formula in a function names a variable, which a library may then read from its frame."""
    # A query may be put together from several strings.
    text = "\n".join(text for text in reading_of(fn.__code__).strings if text != fn.__doc__)
    return bool(re.search(rf"\b{name}\b", text) and re.search(_QUERY.format(name=name), text))


class LazyCopy:
    """A stand-in for a call's copy of a dict or list."""

    # The lookups are slots, so that the methods of a complete copy can replace them. A long loop of lookups then
    # runs no Python code of ours.
    __slots__ = (*_LOOKUPS, "__weakref__", "_rows")

    def __init__(self, context: CopyContext, lock: threading.RLock, stored: Any, layout: CopyLayout) -> None:
        self._rows = _Rows(context, lock, stored, layout, weakref.ref(self))
        _forward(self, self._rows, type(stored))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._rows.whole(), name)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._rows.whole())

    def __repr__(self) -> str:
        return repr(self._rows.whole())

    def __reduce__(self) -> tuple[Any, ...]:
        return copy.copy, (self._rows.whole(),)  # it may be in the closure of a function that is pickled


def _forward(lazy: LazyCopy, target: Any, kind: type) -> None:
    """Make `target` answer those lookups of a lazy copy that a `kind` of table has."""
    for name in _LOOKUPS:
        if hasattr(kind, name):
            setattr(lazy, name, getattr(target, name))


class _Rows:
    """Answers the lookups of a `LazyCopy` from the stored value, until a complete copy is cheaper.

    The call's threads share it. `_lock` guards the copying; a lost count of a lookup only delays the complete copy.
    """

    def __init__(
        self,
        context: CopyContext,
        lock: threading.RLock,
        stored: Any,
        layout: CopyLayout,
        lazy: weakref.ref[LazyCopy],
    ) -> None:
        self._context = context
        self._lock = lock  # the call's inner functions may run on several threads
        self._stored = stored
        self._layout = layout
        self._lazy = lazy
        self._lookups_left = len(stored) // ROWS_PER_LOOKUP

    def __len__(self) -> int:
        return len(self._source())

    def __contains__(self, key: Any) -> bool:
        # A list compares its rows, which the call may have changed.
        return key in (self._source() if type(self._stored) is dict else self.whole())

    def __getitem__(self, key: Any) -> Any:
        if type(key) is slice and type(self._stored) is list and self._source() is self._stored:
            return [self[index] for index in range(len(self._stored))[key]]
        with self._lock:
            source = self._source()
            return self._context.copy_all(source[key]) if source is self._stored else source[key]

    def get(self, key: Any, default: Any = None, /) -> Any:
        return self[key] if key in self else default

    def whole(self) -> Any:
        """Return the complete copy, which contains the rows that were copied before."""
        with self._lock:
            copied = self._context.copy_all(self._stored)
        self._layout.is_read_widely = True  # later calls get an ordinary copy at once
        lazy = self._lazy()
        if lazy is not None:
            _forward(lazy, copied, type(copied))
        return copied

    def _source(self) -> Any:
        """Count a lookup, and return what should answer it: the stored table or the complete copy."""
        self._lookups_left -= 1
        # If another argument or a row refers to the table, the call has a complete copy, and may have changed it.
        is_lazy = self._lookups_left > 0 and id(self._stored) not in self._context.memo
        return self._stored if is_lazy else self.whole()
