"""Describes a class as data, from which the grader builds its mirror."""

from __future__ import annotations

import dataclasses
import enum
import hashlib
import inspect
import types
from collections.abc import Callable
from typing import Any, Final, Literal

import msgspec

from agentflow.introspection.late_annotations import signature_of
from agentflow.labs.exercises.isolation.pickling import is_data_base

ENUMS: Final[dict[str, Any]] = {
    each.__name__: each for each in (enum.IntFlag, enum.Flag, enum.IntEnum, enum.StrEnum, enum.Enum)
}

_OF_THE_MIRROR: Final = frozenset(
    f"__{name}__"
    for name in (
        *("new", "init", "post_init", "del", "init_subclass", "subclasshook", "class_getitem", "set_name"),
        *("dir", "getattribute", "setattr", "delattr", "get", "set", "delete"),
        *("copy", "deepcopy", "annotate", "annotate_func"),
        *("reduce", "reduce_ex", "getstate", "setstate", "getnewargs", "getnewargs_ex", "replace"),
    )
)
"""The special methods by which Python creates and copies objects. They concern the mirror, and are not forwarded."""


class Outline(msgspec.Struct):
    """A class without its code.

    Attributes
    ----------
    bases : list
        The number of each base class, or the module and name of one that is plain data.
    form : str
        "dataclass", "namedtuple", "struct", one of `ENUMS`, or "" for a plain class.
    fields : dict
        The fields of a record, with their options.
    options : dict
        The options of a dataclass or struct.
    members : dict
        How each method or property is bound.
    parameters : dict
        For each method, the name and kind of each parameter, and whether it has a default.
    """

    name: str
    fingerprint: str
    bases: list[int | tuple[str, str]]
    form: str = ""
    fields: dict[str, dict[Literal["compare", "repr", "init"], bool]] = {}
    options: dict[Literal["eq", "order", "frozen", "unsafe_hash"], bool] = {}
    members: dict[str, Literal["method", "classmethod", "property"]] = {}
    parameters: dict[str, list[tuple[str, int, bool]]] = {}


def has_callbacks(kind: type) -> bool:
    """Return whether the instances of a class can act as nodes."""
    return any(name.startswith("on_") for base in kind.__mro__ for name in vars(base))


def fingerprint(kind: type) -> str:
    """Return a text by which the two processes recognize that they have the same class."""
    methods = sorted(
        (name, each.__code__.co_code)
        for name, each in _own(kind).items()
        if inspect.isfunction(each) and each.__module__ == kind.__module__
    )
    fields = [list(getattr(kind, name, ())) for name in ("__dataclass_fields__", "__match_args__")]
    members = [(each.name, repr(each.value)) for each in kind] if issubclass(kind, enum.Enum) else []
    return hashlib.sha256(
        repr((kind.__module__, kind.__name__, fields, members, methods)).encode()
    ).hexdigest()


def outline_of(kind: Any, number: Callable[[type], int]) -> Outline:
    """Describe a class; `number` assigns numbers to its bases."""
    bases = [each for each in kind.__bases__ if each not in (object, msgspec.Struct, *ENUMS.values())]
    made = Outline(
        kind.__name__,
        fingerprint(kind),
        [(each.__module__, each.__name__) if is_data_base(each) else number(each) for each in bases],
    )
    config = None
    if issubclass(kind, enum.Enum):
        made.form = next(name for name, base in ENUMS.items() if issubclass(kind, base))
    elif issubclass(kind, msgspec.Struct):
        made.form, config = "struct", kind.__struct_config__
        made.fields = {name: {} for name in kind.__struct_fields__}
    elif issubclass(kind, tuple) and "_fields" in vars(kind):
        made.form, made.fields = "namedtuple", {name: {} for name in kind._fields}
    elif "__dataclass_params__" in vars(kind):
        made.form, config = "dataclass", kind.__dataclass_params__
        for each in dataclasses.fields(kind):
            made.fields[each.name] = {"compare": each.compare, "repr": each.repr, "init": each.init}
    for option in ("eq", "order", "frozen", "unsafe_hash"):
        if hasattr(config, option):
            made.options[option] = bool(getattr(config, option))
    for name, member in _own(kind).items():
        if isinstance(member, classmethod | staticmethod):
            made.members[name] = "classmethod"
        elif hasattr(type(member), "__get__"):
            made.members[name] = "method" if callable(member) else "property"
        if inspect.isfunction(member) and not name.startswith("_"):
            made.parameters[name] = [
                (each.name, int(each.kind), each.default is not each.empty)
                for each in signature_of(member).parameters.values()
            ]
    return made


def constants_of(kind: type) -> dict[str, Any]:
    """Return the defaults, constants and nested classes of a class; for an enum, the values of its members."""
    if issubclass(kind, enum.Enum):
        return {name: each._value_ for name, each in kind.__members__.items()}
    return {name: each for name, each in _own(kind).items() if not hasattr(type(each), "__get__")}


def _own(kind: type) -> dict[str, Any]:
    """Return the attributes of a class, without those that the mirror gets from its form."""
    fields = {
        *getattr(kind, "__members__", ()),
        *(vars(kind).get("_fields", ()) if issubclass(kind, tuple) else ()),
    }
    return {
        name: member
        for name, member in vars(kind).items()
        if name not in fields and _is_written(name, member)
    }


def _is_written(name: str, member: Any) -> bool:
    if name in _OF_THE_MIRROR or name == "_abc_impl" or isinstance(member, types.MemberDescriptorType):
        return False
    if isinstance(member, types.FunctionType | classmethod):
        wrapper: Any = member
        code = getattr(inspect.unwrap(wrapper), "__code__", None)
        if code and code.co_qualname.startswith(("__create_fn__", "namedtuple.", "Enum.", "Flag.")):
            return False
    if name.startswith("_") and name.endswith("_"):
        return name.startswith("__") and callable(member) and hasattr(type(member), "__get__")
    return True
