"""The parameters of functions, looked up once for all tasks that call them.

Law: a call is refused only if the function's own signature rules it out. A function without a signature, as some
builtins, takes any call.
"""

from __future__ import annotations

import functools
import inspect
import sys
import warnings
from collections.abc import Iterable, Mapping
from types import CodeType, FunctionType
from typing import Any, Final

import msgspec

from agentflow._util.late_annotations import signature_of
from agentflow._util.tracebacks import level_of_caller
from agentflow._util.user_code import is_library_module
from agentflow.core.scheduling.check_settings import SPELLINGS, nearest
from agentflow.core.scheduling.names_elsewhere import OF_OPTIONS
from agentflow.errors import InvalidConfig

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
"""Options whose names few functions use for a parameter of their own."""


MANY: Final = sys.maxsize

MOST_KNOWN: Final = 1000
"""So many functions are remembered: a program may make new ones for ever."""


class MisspeltOption(UserWarning):
    """A keyword is passed to the function, and looks like an option of its task."""


class Function(msgspec.Struct, frozen=True):
    """The parameters of a function.

    Attributes
    ----------
    names : frozenset
        Its parameters that can be given by name, those of the function that it wraps too.
    is_async : bool
        Whether what it returns is awaited.
    least, most : int
        How many positional arguments it needs, and how many it takes.
    takes_any : bool
        Whether it takes keywords of any name, or does not say which.
    signature : inspect.Signature, optional
        Checks the number of arguments.
    """

    names: frozenset[str]
    is_async: bool
    least: int = 0
    most: int = MANY
    takes_any: bool = True
    signature: inspect.Signature | None = None
    _good: set[tuple[Any, ...]] = set()

    def check(
        self, fn: Any, count: int, words: Iterable[str], options: Mapping[str, str], sure: Iterable[str] = ()
    ) -> None:
        """Refuse a call that the function would refuse; warn of a keyword that is nearly an option.

        Parameters
        ----------
        fn : callable
            The function.
        count : int
            How many arguments it gets by position.
        words : iterable of str
            The keywords that it gets.
        options : mapping
            The task's own keywords.
        sure : iterable of str
            Keywords that certainly belong to the function.
        """
        shape = (count, *words, None, *sure)
        if shape in self._good:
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
                "first, second) takes one of each list",
                field="args",
            ) from None
        self._good.add(shape)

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
                takes = f"it has {', '.join(sorted(self.names))}" if self.names else "it has none"
                raise InvalidConfig(
                    f"{name_of(fn)} has no parameter {word!r}{advice or f'; {takes}'}", field=word
                )
            if meant in ABOUT_RUNNING:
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


_known: dict[tuple[CodeType, str | None], Function] = {}


def look_at(fn: Any) -> Function:
    """Look up the parameters of a function: once for the same code, because Python takes long for it."""
    # With defaults, the answer would keep objects of the user's alive.
    if type(fn) is not FunctionType or fn.__dict__ or fn.__defaults__ or fn.__kwdefaults__:
        return _look_at(fn)
    found = _known.get(key := (fn.__code__, fn.__module__))
    if found is None:
        if len(_known) >= MOST_KNOWN:
            _known.clear()
        found = _known[key] = _look_at(fn)
    return msgspec.structs.replace(found, _good=set())  # each workflow warns for itself


def _look_at(fn: Any) -> Function:
    is_async = inspect.iscoroutinefunction(fn)
    names = keywords_of(fn)
    while isinstance(fn, functools._lru_cache_wrapper):
        fn = fn.__wrapped__
    if hasattr(fn, "__signature__"):
        return Function(names, is_async)  # It says what to show, which need not be what it takes.
    try:
        # Not that of the function inside: a decorator may give arguments of its own, or take some.
        signature = signature_of(fn, follow_wrapped=False)
    except (TypeError, ValueError):
        return Function(names, is_async)
    takes_any = any(each.kind is inspect.Parameter.VAR_KEYWORD for each in signature.parameters.values())
    module = getattr(fn, "__module__", None)
    if not isinstance(fn, functools.partial) and (not isinstance(module, str) or is_library_module(module)):
        # Libraries' functions say of their keywords what is so; how many arguments they take is for them to say.
        return Function(names, is_async, takes_any=takes_any)
    least, most = 0, 0
    for each in signature.parameters.values():
        if each.kind is inspect.Parameter.VAR_POSITIONAL:
            most = MANY
        elif each.kind in _POSITIONAL:
            most += 1
            least += each.default is each.empty
        elif each.kind is inspect.Parameter.KEYWORD_ONLY and each.default is each.empty:
            least = MANY
    return Function(names, is_async, least, most, takes_any, signature)


def name_of(fn: Any) -> str:
    """Name a task after its function.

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
    """The names of a function's parameters that can be given by name."""
    try:
        parameters = signature_of(fn).parameters.values()
    except (TypeError, ValueError):
        return frozenset()
    return frozenset(each.name for each in parameters if each.kind in _NAMED)
