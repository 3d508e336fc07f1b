"""Pickles values between the student process and the grader.

Unpickling in the grader never runs student code. A class that exists only in the student process becomes
a shadow class with the same name and attributes but no methods, and turns back into the original when it
is sent back.
"""

from __future__ import annotations

import collections
import datetime
import decimal
import fractions
import functools
import io
import pickle
import types
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from enum import Enum
from typing import Any, Final

from agentflow.core.context import Context
from agentflow.core.stable import Remembered

__all__ = [
    "Opaque",
    "Shadow",
    "contains_opaque",
    "dumps_in_grader",
    "dumps_in_student",
    "loads_in_grader",
    "loads_in_student",
]

_KNOWN: Final = {
    (kind.__module__, kind.__qualname__): kind
    for kind in (
        *(
            bool,
            bytearray,
            bytes,
            complex,
            dict,
            float,
            frozenset,
            int,
            list,
            object,
            range,
            set,
            slice,
            str,
            tuple,
        ),
        *(Counter, OrderedDict, defaultdict, deque, decimal.Decimal, fractions.Fraction, uuid.UUID),
        *(datetime.date, datetime.datetime, datetime.time, datetime.timedelta, datetime.timezone),
    )
}
"""The classes that are unpickled as themselves in the grader."""

_CODE: Final = (type, types.FunctionType, types.BuiltinFunctionType, types.MethodType, types.ModuleType)


# --- in the student's process -----------------------------------------------------------------------------

_sent: list[Any] = []
"""The classes and functions that were sent to the grader, which refers to them by index."""

_numbers: dict[int, int] = {}


class _StudentPickler(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, Enum):
            return type(value), (value.value,)
        if type(value) is Remembered:
            return dict, (dict(value),)
        if isinstance(value, Context):  # a node may store its ctx, which the grader does not need
            return _shadow, (_number(Context), "ctx", "thing", ())
        if not isinstance(value, _CODE) or (_place(value) in _KNOWN and isinstance(value, type)):
            return NotImplemented
        return _shadow, (_number(value), getattr(value, "__name__", "thing"), *_form(value))


def _number(value: Any) -> int:
    if id(value) not in _numbers:
        _numbers[id(value)] = len(_sent)
        _sent.append(value)
    return _numbers[id(value)]


def _place(value: Any) -> tuple[Any, Any]:
    return getattr(value, "__module__", None), getattr(value, "__qualname__", None)


def _form(value: Any) -> tuple[str, tuple[Any, ...]]:
    """Return the kind of shadow that the grader should create for a class, and its fields or members."""
    if not isinstance(value, type):
        return "thing", ()
    if issubclass(value, Enum):
        plain = next((base for base in (str, int) if issubclass(value, base)), None)
        return "enum", (plain and plain.__name__, *((each.name, each.value) for each in value))
    if issubclass(value, tuple) and hasattr(value, "_fields"):
        return "fields", tuple(value._fields)
    base = next(
        (base for base in (dict, list, set, tuple, str, int, float) if issubclass(value, base)), object
    )
    return base.__name__, tuple(getattr(value, "__struct_fields__", ()))


def _original(number: int) -> Any:
    return _sent[number]


def dumps_in_student(value: Any) -> bytes:
    """Pickle a value for the grader."""
    buffer = io.BytesIO()
    _StudentPickler(buffer, protocol=5).dump(value)
    return buffer.getvalue()


def loads_in_student(data: bytes) -> Any:
    """Unpickle a value from the grader."""
    return pickle.loads(data)


# --- in the grader's process ------------------------------------------------------------------------------


class Opaque:
    """A reference to a function, module or other non-data object in the student process."""

    def __init__(self, number: int, name: str) -> None:
        self.number = number
        self.name = name

    def __call__(self, *_: Any) -> Any:
        """Raise, because the object can be called only in the student process."""
        raise LookupError(f"{self.name} is only in the student's process")

    def __deepcopy__(self, _: Any) -> Opaque:
        return self

    def __repr__(self) -> str:
        return f"<{self.name}>"


class Shadow:
    """The attributes of an instance whose class exists only in the student process."""

    _number: int
    _fields_in_order: tuple[str, ...] = ()

    def __init__(self, *args: Any) -> None:
        # Called only for a class whose objects are pickled as a call.
        vars(self).update(zip(self._fields_in_order, args, strict=False))
        vars(self)["_args"] = args

    def __setstate__(self, state: Any) -> None:
        named = state if isinstance(state, tuple) and len(state) == 2 else (state, None)
        if all(each is None or isinstance(each, dict) for each in named):
            for each in named:
                vars(self).update(each or {})
        else:
            vars(self)["_state"] = state

    def __reduce_ex__(self, protocol: Any) -> Any:
        state = dict(vars(self))
        args = state.pop("_args", None)
        if args is not None:
            return type(self), args
        made = super().__reduce_ex__(protocol)
        return (*made[:2], state.get("_state", made[2]), *made[3:])

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and vars(other) == vars(self)

    def __hash__(self) -> int:
        return hash((type(self).__name__, repr(self)))

    def __repr__(self) -> str:
        said = ", ".join(
            f"{name}={value!r}" for name, value in vars(self).items() if not name.startswith("_")
        )
        return f"{type(self).__name__}({said})"


@functools.lru_cache(maxsize=4096)
def _shadow(number: int, name: str, kind: str, form: tuple[Any, ...]) -> Any:
    """Create the grader's stand-in for a class or function."""
    if kind == "thing":
        return Opaque(number, name)
    made: Any
    if kind == "enum":
        functional: Any = Enum
        made = functional(name, form[1:], type={"str": str, "int": int}.get(form[0]))
    elif kind == "fields":
        with_names: Any = collections.namedtuple
        made = with_names(name, form)
    elif kind == "object":
        made = type(name, (Shadow,), {"_fields_in_order": form})
    else:
        made = type(name, (_KNOWN["builtins", kind],), {})
    made._student_id = number
    return made


class _GraderUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        """Allow only the classes that are known to be plain data."""
        if (module, name) == (__name__, "_shadow"):
            return _shadow
        if (module, name) in _KNOWN:
            return _KNOWN[module, name]
        raise pickle.UnpicklingError(f"{module}.{name} is not data")


class _GraderPickler(pickle.Pickler):
    has_opaque = False

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, Opaque):
            self.has_opaque = True
            return _original, (value.number,)
        if isinstance(value, type) and "_student_id" in vars(value):
            return _original, (vars(value)["_student_id"],)
        if isinstance(value, Enum) and "_student_id" in vars(type(value)):
            return type(value), (value.value,)
        return NotImplemented


def dumps_in_grader(value: Any) -> bytes:
    """Pickle a value for the student process."""
    buffer = io.BytesIO()
    _GraderPickler(buffer, protocol=5).dump(value)
    return buffer.getvalue()


def contains_opaque(value: Any) -> bool:
    """Return whether a value contains an `Opaque`, whose state is known only in the student process."""
    writer = _GraderPickler(io.BytesIO(), protocol=5)
    writer.dump(value)
    return writer.has_opaque


def loads_in_grader(data: bytes) -> Any:
    """Unpickle a value from the student process, without running any of its code.

    Examples
    --------
    >>> loads_in_grader(dumps_in_student({"votes": {"a", "b"}})) == {"votes": {"a", "b"}}
    True
    >>> import os
    >>> loads_in_grader(dumps_in_student([os.getcwd]))
    [<getcwd>]
    >>> loads_in_grader(pickle.dumps(os.getcwd))
    Traceback (most recent call last):
    ...
    _pickle.UnpicklingError: posix.getcwd is not data
    """
    return _GraderUnpickler(io.BytesIO(data)).load()
