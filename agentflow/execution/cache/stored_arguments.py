"""What an entry keeps of its call's arguments, for `Cache.table`. No key depends on it.

Invariant: it has only small values of built-in types, so any program can read it. Every text in it is masked. It runs no
`__repr__` of the user's, which may be slow or show a secret.

If a function has a parameter with the name of a secret and a decorator of the user's, all its positional arguments are
masked.
"""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import functools
import itertools
import pickle
import re
from collections.abc import Collection
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any, Final

from agentflow._util.text import plural, short_repr
from agentflow.core.scheduling import Call
from agentflow.errors.url_secrets import MASK
from agentflow.execution.cache.parameters import defaults_by_name, plain_call, python_function
from agentflow.execution.fingerprints.cache_key import ignored_by_task
from agentflow.execution.fingerprints.files import File
from agentflow.execution.reach.search import is_users_function
from agentflow.execution.reach.wrappers import ChunkWrapper, Wrapper
from agentflow.execution.submission.joblib_calls import JoblibTask
from agentflow.execution.submission.joint_calls import JointCall
from agentflow.introspection.lookup import is_a
from agentflow.introspection.reach import parts_of, reach, wrapped_by
from agentflow.objects.value_text import is_secret, listed, masked, named_text, value_text

MAX_ARGUMENTS: Final = 32
TEXT_CHARS: Final = 200
"""A longer text is cut."""

TUPLE_ITEMS: Final = 8
"""A tuple or list of up to this many numbers is stored as it is."""

_PLAIN: Final = frozenset(
    {type(None), bool, int, float, complex, datetime.date, datetime.timedelta, decimal.Decimal}
)
_NEVER_SECRET: Final = (type(None), bool)
_INT_BITS: Final = 256

_NAME_CHARS: Final = 30
_TOKEN_CHARS: Final = 20
_WORD: Final = re.compile(rf"(?<![\w-])[\w-]{{{_TOKEN_CHARS},}}+(?!\.[A-Za-z]\w{{0,7}}\b)", re.ASCII)
"""A long word that is not the stem of a file's name."""
_RUN: Final = re.compile(r"[A-Za-z0-9]{16,}")
_SWITCH: Final = re.compile(r"\d[A-Za-z]|[a-z][A-Z]")


def pack_arguments(call: functools.partial[Any]) -> tuple[bytes, ...]:
    """Return the `Entry.arguments` of a call that is about to be made; for a joint call, those of each item."""
    fn = call.func
    if type(fn) is JointCall:
        items, *constants = call.args
        calls = [Call(fn.fn, (item, *constants), call.keywords) for item in items]
    else:
        calls = [Call(fn, call.args, call.keywords)]
    return tuple([pickle.dumps(_described(plain_call(each))) for each in calls])


def unpack_arguments(packed: bytes) -> dict[str, Any]:
    """Return the arguments by name. An entry of an earlier release has none."""
    arguments: dict[str, Any] = pickle.loads(packed) if packed else {}
    return arguments


def _described(call: Call) -> dict[str, Any]:
    ignored = ignored_by_task(call.fn)
    arguments = itertools.islice(_by_name(call, ignored).items(), MAX_ARGUMENTS)
    return {
        name: MASK if type(value) not in _NEVER_SECRET and _is_secret(name) else _stored(value)
        for name, value in arguments
        if name not in ignored
    }


_is_secret: Final = functools.lru_cache(1024)(is_secret)


def _by_name(call: Call, ignored: Collection[str]) -> dict[str, Any]:
    """Return the arguments of a plain call, by the names that decide whether they are masked."""
    fn, args = call.fn, call.args
    if type(fn) is FunctionType:
        return _bound(call, ignored)
    if isinstance(fn, JoblibTask):
        inner = plain_call(Call(args[0], args[1:], call.kwargs))
        own = ignored_by_task(inner.fn)
        return {name: value for name, value in _bound(inner, own).items() if name not in own}
    if isinstance(fn, ChunkWrapper):
        keywords = {name: value for name, value in call.kwargs.items() if name != "args"}  # as for `apply`
        return {"chunk": f"<{plural(len(args[0]), 'item')}>"} | keywords
    if isinstance(fn, Wrapper):
        others = _bound(plain_call(fn.inner_call(call)), ignored)
        return fn.named_parts(args[0]) | {
            name: value for name, value in others.items() if value is not args[0]
        }
    if type(fn) is MethodType and not isinstance(fn.__self__, type):
        return {"self": fn.__self__} | _bound(call, ignored)
    return _bound(call, ignored)


def _bound(call: Call, ignored: Collection[str]) -> dict[str, Any]:
    """Return the arguments of a call and the defaults that it leaves, in the order of the parameters."""
    args = call.args
    function, bound, has_own_decorator = _innermost(call.fn)
    if function is None:
        return _numbered(args, 0) | call.kwargs
    code = function.__code__
    positional = code.co_varnames[bound : code.co_argcount]
    names = code.co_varnames[bound : code.co_argcount + code.co_kwonlyargcount]
    # The user's decorator may insert an argument, so that any position may be that of a secret.
    if has_own_decorator and any(_is_secret(name) or name in ignored for name in positional):
        return dict.fromkeys(_numbered(args, 0), MASK) | call.kwargs
    given = defaults_by_name(function) | call.kwargs | dict(zip(positional, args, strict=False))
    if not all(map(given.__contains__, names)):  # it has inserted one
        return _numbered(args, 0) | call.kwargs
    ordered = {name: given[name] for name in names}
    if len(args) > len(positional):
        ordered |= _numbered(args[len(positional) :], len(positional))
    return ordered | given


def _innermost(fn: Any) -> tuple[FunctionType | None, int, bool]:
    """Return the `python_function` below any decorators, or that of a class, and whether a decorator is the user's."""
    if isinstance(fn, type):
        makers = (each for each in (fn.__init__, fn.__new__) if type(each) is FunctionType)  # type: ignore[misc]
        return next(makers, None), 1, False
    function, bound = python_function(fn)
    outermost = function or fn
    # Looking for an attribute that is missing takes as long as the rest.
    if (function and not function.__dict__) or wrapped_by(outermost) is None:
        return function, bound, False
    *decorators, inner = reach([outermost], lambda _: frozenset({"wrapped"}))
    return python_function(inner)[0], bound, any(map(is_users_function, decorators))


def _numbered(args: tuple[Any, ...], first: int) -> dict[str, Any]:
    """Name arguments without a parameter as `Run.table` does."""
    if len(args) == 1 and not first:
        return {"item": args[0]}
    return {f"item_{at}": value for at, value in enumerate(args, first)}


def _stored(value: Any) -> Any:
    """Return a small plain value itself, and a short text for any other."""
    if _is_small(value):
        return value
    if type(value) is not str:
        value = _as_built_in(value)
    kind = type(value)
    if _is_small(value) or (kind is datetime.datetime and value.tzinfo is None):
        return value
    if kind is datetime.datetime and (offset := value.utcoffset()) is not None:
        return value.replace(tzinfo=datetime.timezone(offset))  # the class of its zone may be a package's
    if kind in (tuple, list) and len(value) <= TUPLE_ITEMS and all(map(_is_small, value)):
        return value
    if kind is str:
        # The end is masked before it is cut off, since the cut may separate a secret from its mark.
        text = _without_tokens(_up_to_secret(masked(value[: 2 * TEXT_CHARS])))
        return text if len(text) <= TEXT_CHARS else f"{text[:TEXT_CHARS]}..."
    if issubclass(kind, str):  # its class may be meant to hide it
        return _repr(value, TEXT_CHARS)
    return _without_tokens(value_text(value, repr_of=_repr)[:TEXT_CHARS])


def _as_built_in(value: Any) -> Any:
    """Convert a path, or a scalar of NumPy or pandas. Return any other value as it is."""
    if issubclass(type(value), File | PurePath) or is_a(value, "numpy", "str_"):
        return str(value)
    if is_a(value, "numpy", "number", "bool_") and value.dtype.kind != "m":
        return value.item()
    if is_a(value, "pandas", "Timestamp"):
        return value.to_pydatetime(warn=False)
    return value.to_pytimedelta() if is_a(value, "pandas", "Timedelta") else value


def _is_small(value: Any) -> bool:
    return value.bit_length() <= _INT_BITS if type(value) is int else type(value) in _PLAIN


def _repr(value: Any, chars: int, *, is_field: bool = False) -> str:
    """Implement `value_text.Repr`. Dataclasses and named tuples show their fields, and other objects their numbers."""
    kind = type(value)
    if issubclass(kind, enum.Enum):
        return f"{kind.__name__}.{value._name_}"
    if issubclass(kind, type | FunctionType | BuiltinFunctionType):
        return str(value.__name__)
    if kind is str:
        return repr(_without_tokens(_up_to_secret(value)))
    if _is_small(value) or kind.__module__ in ("datetime", "numpy", "pathlib") or kind is range:
        return short_repr(value, chars)
    if not is_field and (fields := _fields_of(value)):
        of_field = functools.partial(_repr, is_field=True)
        texts = (f"{name}={named_text(name, field, 1, of_field)}" for name, field in fields.items())
        return kind.__name__ + listed("()", texts, len(fields), depth=1)
    return f"<{kind.__name__}>"


def _fields_of(value: Any) -> dict[str, Any]:
    if dataclasses.is_dataclass(value):
        shown = (field.name for field in dataclasses.fields(value) if field.repr)
        return {name: getattr(value, name, None) for name in shown}
    if isinstance(value, tuple):
        return dict(zip(getattr(value, "_fields", ()), value, strict=False))
    attributes = (part for part in parts_of(value, frozenset({"attribute"})) if type(part.name) is str)
    return {name: part for _, name, part in attributes if type(part) in (int, float) and name[:1] != "_"}


def _up_to_secret(text: str) -> str:
    """Mask all that follows the name of a secret and a colon, as in a header or in YAML.

    Examples
    --------
    >>> _up_to_secret("Host: example.org, Authorization: Bearer tiger")
    'Host: example.org, Authorization: ***'
    """
    parts = text.split(": ")
    for at, part in enumerate(parts[:-1]):
        if _is_secret(part[-_NAME_CHARS:].rpartition(" ")[2]):
            return ": ".join([*parts[: at + 1], MASK])
    return text


def _without_tokens(text: str) -> str:
    """Mask the words that look like random keys, since no list of the names of secrets is complete.

    Examples
    --------
    >>> _without_tokens("sk-proj-4fT9xQ2mZp7LwB3nVc8K and temperature_by_month_2024, 9f86d081884c7d659a2feaa0.csv")
    'sk-p*** and temperature_by_month_2024, 9f86d081884c7d659a2feaa0.csv'
    """
    may_have_one = len(text) >= _TOKEN_CHARS and max(map(len, text.split()), default=0) >= _TOKEN_CHARS
    return _WORD.sub(_masked_word, text) if may_have_one else text


def _masked_word(match: re.Match[str]) -> str:
    word = match[0]
    is_random = any(
        len(_SWITCH.findall(run)) > 1 and any(map(str.isdigit, run)) for run in _RUN.findall(word)
    )
    return word[:4] + MASK if is_random else word
