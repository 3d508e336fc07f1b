"""`cache_key`, by which the user leaves something out of a function's fingerprint.

The declaration is an attribute of the function and consists of built-in types, so it is pickled and hashed with it.
Keys and stored pickles contain the name of that attribute, and those of this module and of `cache_key`.
"""

from __future__ import annotations

import functools
import types
from collections.abc import Callable, Collection
from typing import Any, Final, TypeVar

from agentflow._util.text import short_repr
from agentflow.core.scheduling import Call
from agentflow.errors import InvalidConfig
from agentflow.execution.fingerprints.code_origin import installed_name
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.wrappers import Wrapper, function_in
from agentflow.introspection.late_annotations import signature_of
from agentflow.introspection.memoized import without_memoize

F = TypeVar("F", bound=Callable[..., Any])

ALL_GLOBALS: Final = "*"
"""Is among the ignored names of a function that has a version."""

_ATTRIBUTE: Final = "_agentflow_cache_key"


def cache_key(*, ignore: str | Collection[str] = (), version: int | str | None = None) -> Callable[[F], F]:
    """Decorate a function to say what the cache and `reuse=` need not compare.

    Parameters
    ----------
    ignore : str or list of str
        Names whose values do not affect the result: variables and environment variables that the function or its
        helpers use, and its parameters when it is the function of a task or is memoized. They may hold anything, and may change,
        also while calls wait to read them.
        "random" stores a result although the call drew unseeded random numbers, and "clock" although it asks for the date.
    version : int or str, optional
        Vouch for the function: its own code, arguments and closure count, and this version takes the place of all the
        globals and helpers that it uses. Change it when they change.

    Returns
    -------
    callable
        A decorator that returns the function itself.

    Raises
    ------
    InvalidConfig
        If `ignore` holds anything but names, or the decorated object is not a Python function of your own.

    Examples
    --------
    >>> import tempfile, agentflow as af
    >>> memo = {}
    >>> @af.cache_key(ignore="memo")
    ... def square(x):
    ...     return memo.setdefault(x, x * x)
    >>> with tempfile.TemporaryDirectory() as folder, af.Cluster(masters=1, workers=1, cache=folder) as cluster:
    ...     cluster.submit(square, 3).result(), len(cluster.outdated(cluster.submit, square, 3))
    (9, 0)
    """
    names = list(ignore) if isinstance(ignore, list | tuple | set | frozenset) else [ignore]
    if not all(isinstance(name, str) and name.isidentifier() for name in names):
        # The value is not shown: it may be the secret that was meant to be left out.
        raise InvalidConfig("ignore takes the names of variables, as in ignore=['client']", field="ignore")
    if version is not None and type(version) not in (int, float, str):
        raise InvalidConfig(
            f"version must be a number or a string, not {short_repr(version)}", field="version"
        )

    def declare(fn: F) -> F:
        if (inner := without_memoize(fn)) is not fn:
            vars(fn)[_ATTRIBUTE] = vars(declare(inner))[_ATTRIBUTE]
            return fn
        if type(fn) is not types.FunctionType or installed_name(fn):
            raise InvalidConfig(
                f"cache_key needs a function of your own, not {short_repr(fn)}; write it directly above the def",
                field="fn",
            )
        earlier, earlier_version = vars(fn).get(_ATTRIBUTE, ((), None))
        ignored = {*earlier, *names, *([] if version is None else [ALL_GLOBALS])}
        vars(fn)[_ATTRIBUTE] = tuple(sorted(ignored)), earlier_version if version is None else version
        return fn

    return declare


def how_to_ignore(variable: str) -> str:
    """Return the advice to leave a variable out of the key, or, without one, to vouch for the function."""
    if not variable:
        return "To vouch for the function, decorate it with @af.cache_key(version=1)"
    return f'If it does not affect the result, decorate the function with @af.cache_key(ignore="{variable}")'


def ignored_by(fn: types.FunctionType) -> tuple[str, ...]:
    """Return the names that were declared for this very function, and not copied to it by `functools.wraps`."""
    declared = vars(fn).get(_ATTRIBUTE)
    if declared is None or declared == getattr(vars(fn).get("__wrapped__"), _ATTRIBUTE, None):
        return ()
    return tuple(declared[0])


def version_declared(fn: types.FunctionType) -> int | str | None:
    """Return the version that was declared for a function, if any."""
    version: int | str | None = vars(fn).get(_ATTRIBUTE, ((), None))[1]
    return version


def ignored_by_task(fn: Any) -> tuple[str, ...]:
    """Return the names that were declared for the function of a task, inside any wrappers."""
    fn = function_in(fn)
    if type(fn) not in (types.FunctionType, types.MethodType):
        return ()
    return tuple(getattr(fn, _ATTRIBUTE, ((),))[0])


def without_ignored(call: Call) -> Call:
    """Return a call without the values of its function's ignored parameters."""
    if not (ignored := ignored_by_task(call.fn)):
        return call
    fn = call.fn
    if type(fn) is functools.partial:
        bound = without_ignored(Call(fn.func, fn.args, fn.keywords))
        fn = functools.partial(bound.fn, *bound.args, **bound.kwargs)
    positions = {at for at, name in enumerate(positional_names(fn)) if name in ignored}
    args = tuple(None if at in positions else value for at, value in enumerate(call.args))
    return Call(fn, args, {name: value for name, value in call.kwargs.items() if name not in ignored})


def positional_names(fn: Any) -> list[str]:
    """Return the parameters that the positional arguments of a call fill, as far as they are known."""
    if isinstance(fn, Wrapper):  # its first argument is a row or a chunk
        return []
    # The user's decorator may insert arguments, so that positions in the inner signature mean nothing.
    is_own = type(fn) is not types.FunctionType or is_local(fn.__globals__.get("__name__"))
    try:
        parameters = signature_of(fn, follow_wrapped=not is_own).parameters.values()
    except (TypeError, ValueError):  # many built-in functions have no signature
        return []
    return [parameter.name for parameter in parameters if parameter.kind < parameter.VAR_POSITIONAL]
