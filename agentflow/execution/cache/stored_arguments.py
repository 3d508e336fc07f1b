"""What an entry keeps of its call's arguments, for `Cache.table`. No key depends on it.

Invariant: it has only small values of built-in types, so any program can read it. Every text in it is masked. It runs no
`__repr__` of the user's, which may be slow or show a secret.
"""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import functools
import inspect
import pickle
import re
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final

from agentflow._util.text import short_repr
from agentflow.core.scheduling import Call
from agentflow.errors.url_secrets import MASK
from agentflow.execution.cache.parameters import defaults_by_name, plain_call, python_function
from agentflow.execution.fingerprints.cache_key import ignored_by_task
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.execution.submission.joint_calls import JointCall
from agentflow.introspection.lookup import is_a
from agentflow.objects.value_text import is_secret, listed, masked, named_text, value_text

MAX_ARGUMENTS: Final = 32
TEXT_CHARS: Final = 200
"""A longer text is cut."""

TUPLE_ITEMS: Final = 8
"""A tuple or list of up to this many numbers is stored as it is."""

_NUMBERS: Final = frozenset({type(None), bool, int, float, complex})
_PLAIN: Final = _NUMBERS | {datetime.date, datetime.timedelta, decimal.Decimal}
_INT_BITS: Final = 256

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
    arguments = list(_by_name(call).items())[:MAX_ARGUMENTS]
    return {
        name: MASK if value is not None and _is_secret(name) else _stored(value)
        for name, value in arguments
        if name not in ignored
    }


_is_secret: Final = functools.lru_cache(1024)(is_secret)


def _by_name(call: Call) -> dict[str, Any]:
    """Return the arguments of a call and the defaults that it leaves, in the order of the parameters."""
    fn, args = call.fn, call.args
    if isinstance(fn, Wrapper):
        keywords = dict(call.kwargs)
        return fn.named_parts(args[0]) | _numbered(args[1:], 1) | keywords
    function, bound = python_function(fn)
    if function is not None and "__wrapped__" in function.__dict__:
        function, _ = python_function(inspect.unwrap(function))
    elif function is None and hasattr(fn, "__wrapped__"):
        function, bound = python_function(inspect.unwrap(fn))
    if function is None:
        return _numbered(args, 0) | call.kwargs
    code = function.__code__
    positional = code.co_varnames[bound : code.co_argcount]
    names = code.co_varnames[bound : code.co_argcount + code.co_kwonlyargcount]
    given = defaults_by_name(function) | dict(zip(positional, args, strict=False)) | call.kwargs
    if not all(map(given.__contains__, names)):  # a decorator adds arguments, so the positions mean nothing
        return dict.fromkeys(_numbered(args, 0), MASK) if any(map(_is_secret, names)) else _numbered(args, 0)
    return {name: given[name] for name in names} | _numbered(args[len(positional) :], len(positional)) | given


def _numbered(args: tuple[Any, ...], first: int) -> dict[str, Any]:
    """Name arguments without a parameter as `Run.table` does."""
    if len(args) == 1 and not first:
        return {"item": args[0]}
    return {f"item_{at}": value for at, value in enumerate(args, first)}


def _stored(value: Any) -> Any:
    """Return a small plain value itself, and a short text for any other."""
    if is_a(value, "numpy", "number", "bool_") and type(plain := value.item()) in _NUMBERS:
        value = plain
    elif is_a(value, "pandas", "Timestamp"):
        value = value.to_pydatetime(warn=False)
    kind = type(value)
    if kind is int and value.bit_length() > _INT_BITS:
        return "<int>"
    if kind in _PLAIN or (kind is datetime.datetime and value.tzinfo is None):
        return value
    if kind is datetime.datetime and value.utcoffset() is not None:
        return value.astimezone(datetime.UTC)  # the class of its zone may be a package's
    if kind in (tuple, list) and len(value) <= TUPLE_ITEMS and _NUMBERS.issuperset(map(type, value)):
        return value
    if issubclass(kind, str | PurePath) and not issubclass(kind, enum.Enum):
        # The end is masked before it is cut off, since the cut may separate a secret from its mark.
        text = _without_tokens(masked(str(value)[: 2 * TEXT_CHARS]))
        return text if len(text) <= TEXT_CHARS else f"{text[:TEXT_CHARS]}..."
    return _without_tokens(value_text(value, repr_of=_repr)[:TEXT_CHARS])


def _repr(value: Any, chars: int, *, is_field: bool = False) -> str:
    """Implement `value_text.Repr`. Of the user's objects, only dataclasses and named tuples show their contents."""
    kind = type(value)
    if issubclass(kind, enum.Enum):
        return f"{kind.__name__}.{value._name_}"
    if issubclass(kind, type | FunctionType | BuiltinFunctionType):
        return str(value.__name__)
    if kind is str:
        return repr(_without_tokens(value))
    if kind in _PLAIN or kind.__module__ in ("datetime", "numpy", "pathlib") or kind is range:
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
    return dict(zip(getattr(value, "_fields", ()), value, strict=False)) if isinstance(value, tuple) else {}


def _without_tokens(text: str) -> str:
    """Mask the words that look like random keys, since no list of the names of secrets is complete.

    Examples
    --------
    >>> _without_tokens("sk-proj-4fT9xQ2mZp7LwB3nVc8K and temperature_by_month_2024, 9f86d081884c7d659a2feaa0.csv")
    'sk-p*** and temperature_by_month_2024, 9f86d081884c7d659a2feaa0.csv'
    """
    return text if len(text) < _TOKEN_CHARS else _WORD.sub(_masked_word, text)


def _masked_word(match: re.Match[str]) -> str:
    word = match[0]
    is_random = any(
        len(_SWITCH.findall(run)) > 1 and any(map(str.isdigit, run)) for run in _RUN.findall(word)
    )
    return word[:4] + MASK if is_random else word
