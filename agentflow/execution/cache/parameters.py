"""Gives a call one form for all the spellings that its function cannot tell apart.

Only the code of the function itself says what it can tell. A decorator with `*args, **kwargs` sees whether an argument
came by position, and any function with `**kwargs` sees the order of those keywords.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable
from types import FunctionType, MethodType
from typing import Any, TypeAlias

import msgspec

from agentflow.core.scheduling import Call
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.values.value_copies import is_constant
from agentflow.execution.reach.wrappers import Wrapper, unwrapped
from agentflow.introspection.memoized import as_undecorated, without_memoize
from agentflow.introspection.reach import defaults_of

Name: TypeAlias = str | int
"""A parameter, a position among `*args`, or "**" followed by a keyword among `**kwargs`."""


def plain_call(call: Call) -> Call:
    """Return a call without the partials and wrappers that only rearrange its arguments, and without `Cache.memoize`.

    Examples
    --------
    >>> call = plain_call(Call(functools.partial(pow, 2, mod=3), (5,)))
    >>> call.fn is pow, call.args, call.kwargs
    (True, (2, 5), {'mod': 3})
    """
    while True:
        fn = call.fn
        if type(fn) is functools.partial:
            call = Call(fn.func, (*fn.args, *call.args), fn.keywords | call.kwargs)
        elif isinstance(fn, Wrapper) and call.args and fn.only_rearranges(call.args[0]):
            call = fn.inner_call(call)
        elif (inner := without_memoize(fn)) is not fn:
            call = Call(inner, call.args, call.kwargs)
        else:
            return call


def row_arguments(call: Call) -> set[int | str]:
    """Return the positions and keywords in the `plain_call` at which a function with `batch_size=` gets lists."""
    fn, item = call.fn, call.args[0]
    args, kwargs = (item,), dict[str, Any]()
    if isinstance(fn, Wrapper) and fn.only_rearranges(item):
        args, kwargs = fn.split(item)
        fn = fn.fn
    first = len(plain_call(Call(fn)).args)
    return {*range(first, first + len(args)), *kwargs}


# Stored in the cache as an array: the order of its fields must stay.
class Parameters(msgspec.Struct, frozen=True, array_like=True):
    """The named parameters of a function, and the digests of its immutable defaults.

    Attributes
    ----------
    positional : tuple of str
        Those that can be passed by position.
    keywords : tuple of str
        Those that can be passed by keyword.
    """

    positional: tuple[str, ...] = ()
    keywords: tuple[str, ...] = ()
    defaults: dict[str, bytes] = {}

    def bind(self, count: int, keywords: Iterable[str]) -> list[tuple[Name, int]]:
        """Name the arguments of a call, in an order that all its spellings share. Each has its position in the call.

        A call that Python refuses has other names than any that it accepts.

        Examples
        --------
        >>> Parameters(("a", "b"), ("a", "b", "c")).bind(1, ["z", "c", "b", "a"])
        [('a', 0), ('b', 3), ('c', 2), ('**z', 1), ('**a', 4)]
        """
        named = {name: at for at, name in enumerate(self.positional[:count])}
        others: list[tuple[Name, int]] = [(at, at) for at in range(len(named), count)]
        for at, keyword in enumerate(keywords, count):
            if keyword in self.keywords and keyword not in named:
                named[keyword] = at
            else:
                others.append((f"**{keyword}", at))
        return [*sorted(named.items()), *others]


def parameters_of(fn: Any, digest_of_value: Callable[[Any], bytes]) -> Parameters:
    """Return the parameters of a function, a method or a callable object. Native code and classes have none that are known."""
    function, bound = python_function(fn)
    if function is None:
        return Parameters()
    code = function.__code__
    names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    # A task gets a copy of a list that it is passed, but the very list that is its default.
    constants = {name: value for name, value in defaults_by_name(function).items() if _is_immutable(value)}
    return Parameters(
        positional=names[bound : code.co_argcount],
        keywords=names[max(code.co_posonlyargcount, min(bound, code.co_argcount)) :],
        defaults={name: digest_of_value(value) for name, value in constants.items()},
    )


def python_function(fn: Any) -> tuple[FunctionType | None, int]:
    """Return the function that receives a call of `fn`, if it is written in Python, and how many arguments it has already."""
    if type(fn) is FunctionType:
        return fn, 0
    if isinstance(fn, type | Wrapper):
        return None, 0
    method: Any
    if type(fn) is MethodType:
        method = fn.__func__
    else:
        method = next((vars(base)["__call__"] for base in type(fn).__mro__ if "__call__" in vars(base)), None)
    method = without_memoize(method)
    return (method, 1) if type(method) is FunctionType else (None, 0)


def owner_of(fn: Any) -> str:
    """Return the name of the class that defines a method, or "" for any other function.

    Examples
    --------
    >>> owner_of(Parameters.bind), owner_of(Parameters().bind), owner_of(owner_of)
    ('Parameters', 'Parameters', '')
    """
    fn = as_undecorated(unwrapped(fn))
    if type(fn) is MethodType:  # `%autoreload` gives its function the name of another class
        kind = fn.__self__ if isinstance(fn.__self__, type) else type(fn.__self__)
        return next((base.__name__ for base in kind.__mro__ if name_of(fn) in vars(base)), "")
    *_, owner, _ = f".{fn.__qualname__ if type(fn) is FunctionType else ''}".split(".")
    return "" if owner in ("<locals>", "__autoreload_class__") else owner


def defaults_by_name(function: FunctionType) -> dict[str, Any]:
    """Return the defaults of a function's parameters."""
    return dict(defaults_of(function)) | (function.__kwdefaults__ or {})


def _is_immutable(value: Any) -> bool:
    kind: type = type(value)
    return all(map(_is_immutable, value)) if kind is tuple else is_constant(kind)
