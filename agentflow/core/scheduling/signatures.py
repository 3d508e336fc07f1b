"""Checks the arguments of tasks against their functions' signatures, which are inspected once and cached.

A call is rejected only if the function's own signature rules it out. Functions without a signature, such as some
builtins, accept any call.
"""

from __future__ import annotations

import functools
import inspect
import sys
import warnings
from collections.abc import Callable, Iterable, Mapping
from types import BuiltinFunctionType, CodeType, FunctionType
from typing import Any, Final

import msgspec

from agentflow.core.scheduling.check_settings import SPELLINGS, nearest
from agentflow.core.scheduling.suggestions import OF_OPTIONS
from agentflow.errors import InvalidConfig
from agentflow.errors.tracebacks import level_of_caller
from agentflow.errors.user_code import is_library_module
from agentflow.introspection.late_annotations import signature_of
from agentflow.introspection.memoized import MEMOIZED, as_undecorated

_POSITIONAL: Final = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
_NAMED: Final = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)

ABOUT_RUNNING: Final = (
    "priority",
    "retries",
    "timeout",
    "backoff",
    "resources",
    "duration",
    "locks",
    "retry_on",
)
"""Options whose names are rarely function parameters, so a similar keyword is probably a misspelling."""


MANY: Final = sys.maxsize

CACHE_SIZE: Final = 1000
"""The size limit of the cache, because a program may create new functions indefinitely."""


class MisspeltOption(UserWarning):
    """Warns that a keyword argument passed to a function looks like a misspelt task option."""


class PassesKeywords:
    """A callable of ours that passes its keyword arguments on to the user's function `fn`."""

    fn: Callable[..., Any]


class FunctionInfo(msgspec.Struct, frozen=True):
    """The parameters of a function.

    Attributes
    ----------
    names : frozenset
        The parameters that can be passed by keyword, including those of a function that it wraps.
    is_async : bool
        Whether it is a coroutine function.
    least, most : int
        The minimum and maximum number of positional arguments.
    takes_any : bool
        Whether it accepts arbitrary keywords, or its keywords are unknown.
    signature : inspect.Signature, optional
        The signature against which arguments are checked.
    """

    names: frozenset[str]
    is_async: bool
    least: int = 0
    most: int = MANY
    takes_any: bool = True
    signature: inspect.Signature | None = None
    _checked: set[tuple[Any, ...]] = set()

    def check(
        self, fn: Any, count: int, words: Iterable[str], options: Mapping[str, str], sure: Iterable[str] = ()
    ) -> None:
        """Reject a call that does not fit the signature, and warn about keywords that resemble task options.

        Parameters
        ----------
        fn : callable
            The function.
        count : int
            The number of positional arguments.
        words : iterable of str
            The keywords passed to the function.
        options : mapping
            The task options, each with its field of `TaskNode`.
        sure : iterable of str
            Further keywords, which were passed in `kwargs=` and so are certainly meant for the function.
        """
        shape = (count, *words, None, *sure)
        if shape in self._checked:
            return
        self._check_names(fn, words, options)
        try:
            if self.signature is not None:
                self.signature.bind(*[None] * count, **dict.fromkeys((*words, *sure)))
        except TypeError as error:
            name = name_of(fn)
            raise InvalidConfig(
                f"{name} cannot be called like this: {error}. Its arguments follow the function, as in "
                f"add({name}, 1, 2); those of @flow.task(...) come before the options, and cluster.map({name}, "
                f"first, second) takes one of each list; for a list of tuples, write cluster.starmap({name}, tuples)",
                field="args",
            ) from None
        self._checked.add(shape)

    def _check_names(self, fn: Any, words: Iterable[str], options: Mapping[str, str]) -> None:
        for word in words:
            if word in self.names:
                continue
            meant = option_meant(word, options)
            if not self.takes_any:
                own = nearest(word, self.names)
                advice = "" if own is None and meant is None else f"; did you mean {own or meant}=?"
                if own is None and word in OF_OPTIONS:
                    advice = f", and the option for that is {OF_OPTIONS[word]}"
                elif own is None and word == "batch_size":
                    advice = "; as an option, it belongs to map, imap and apply"
                takes = f"it has {', '.join(sorted(self.names))}" if self.names else "it has none"
                raise InvalidConfig(
                    f"{name_of(fn)} has no parameter {word!r}{advice or f'; {takes}'}", field=word
                )
            # `cache=False` applies to the task as well, so nothing is lost.
            if word in options and word != "cache":
                warnings.warn(
                    f"{word}= is passed to {name_of(fn)}, which accepts any keyword; if you mean the option of its task, "
                    f"write {word}=af.Option(...), and otherwise kwargs={{{word!r}: ...}}",
                    MisspeltOption,
                    stacklevel=level_of_caller(),
                )
            elif meant in ABOUT_RUNNING:
                warnings.warn(
                    f"{word}= is passed to {name_of(fn)}; if you mean the option {meant}= of its task, write that, "
                    f"and otherwise kwargs={{{word!r}: ...}}",
                    MisspeltOption,
                    stacklevel=level_of_caller(),
                )


def option_meant(word: str, options: Mapping[str, str]) -> str | None:
    """Return the option that a misspelt keyword probably means, or None.

    Examples
    --------
    >>> options = {"retries": "retries", "timeout": "timeout_secs", "after": "dependencies"}
    >>> [option_meant(word, options) for word in ("retry", "timeout_secs", "depends_on", "colour")]
    ['retries', 'timeout', 'after', None]
    """
    by_field = {SPELLINGS.get(option, field): option for option, field in options.items()}
    return by_field.get(SPELLINGS.get(word, word)) or nearest(word, options)


_known: dict[tuple[CodeType, str | None], FunctionInfo] = {}


def inspect_function(fn: Any) -> FunctionInfo:
    """Return the parameters of a function. `inspect.signature` is slow, so results are cached by code object."""
    # A cached signature would keep the user's default values alive.
    if type(fn) is not FunctionType or fn.__dict__ or fn.__defaults__ or fn.__kwdefaults__:
        return _inspect(fn)
    found = _known.get(key := (fn.__code__, fn.__module__))
    if found is None:
        if len(_known) >= CACHE_SIZE:
            _known.clear()
        found = _known[key] = _inspect(fn)
    return msgspec.structs.replace(found, _checked=set())  # each workflow issues its own warnings


def _inspect(fn: Any) -> FunctionInfo:
    fn = as_undecorated(fn)
    is_async = inspect.iscoroutinefunction(fn)
    names = keywords_of(fn)
    while isinstance(fn, MEMOIZED):
        fn = fn.__wrapped__
    if hasattr(fn, "__signature__"):
        return FunctionInfo(names, is_async)  # A custom signature may not match what it accepts.
    try:
        # Use the wrapper's signature, because a decorator may add or consume arguments.
        signature = signature_of(fn, follow_wrapped=False)
    except (TypeError, ValueError):
        return FunctionInfo(names, is_async)
    takes_any = any(each.kind is inspect.Parameter.VAR_KEYWORD for each in signature.parameters.values())
    module = getattr(fn, "__module__", None)
    if not isinstance(fn, functools.partial) and (not isinstance(module, str) or is_library_module(module)):
        # For library functions, check only the keywords and leave the number of arguments to the library.
        return FunctionInfo(names, is_async, takes_any=takes_any)
    least, most = 0, 0
    for each in signature.parameters.values():
        if each.kind is inspect.Parameter.VAR_POSITIONAL:
            most = MANY
        elif each.kind in _POSITIONAL:
            most += 1
            least += each.default is each.empty
        elif each.kind is inspect.Parameter.KEYWORD_ONLY and each.default is each.empty:
            least = MANY
    return FunctionInfo(names, is_async, least, most, takes_any, signature)


def takes_keyword(fn: Any, word: str) -> bool:
    """Return whether a function may accept a keyword: it names it, has `**kwargs`, or its signature is unknown.

    Examples
    --------
    >>> [takes_keyword(fn, "cache") for fn in (lambda cache: 0, lambda **kwargs: 0, lambda x: 0)]
    [True, True, False]
    """
    while isinstance(fn, PassesKeywords):
        fn = fn.fn
    # The `**kwargs` of a decorator, such as one that retries, only pass on a keyword that its code does not mention.
    while isinstance(fn, FunctionType) and hasattr(fn, "__wrapped__"):
        code = fn.__code__
        if not code.co_flags & inspect.CO_VARKEYWORDS or word in (*code.co_varnames, *code.co_consts):
            break
        fn = fn.__wrapped__
    is_conversion = any(fn is each for each in (bool, bytes, int, str))
    if is_conversion or (
        isinstance(fn, BuiltinFunctionType) and fn.__module__ in ("builtins", "math", "time")
    ):
        return word in keywords_of(fn)  # many have no signature, but none takes arbitrary keywords
    about = inspect_function(fn)
    return about.takes_any or word in about.names


def name_of(fn: Any) -> str:
    """Return the default name of a task that calls this function.

    Examples
    --------
    >>> import functools
    >>> name_of(functools.partial(max, 1)), name_of(lambda: 0)
    ('max', 'lambda')
    """
    while isinstance(fn, functools.partial):
        fn = fn.func
    name: str = getattr(fn, "__name__", None) or type(fn).__name__
    return name.strip("<>")


def keywords_of(fn: Any) -> frozenset[str]:
    """Return the names of the parameters that can be passed by keyword."""
    try:
        parameters = signature_of(fn).parameters.values()
    except (TypeError, ValueError):
        return frozenset()
    return frozenset(each.name for each in parameters if each.kind in _NAMED)
