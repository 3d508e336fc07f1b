"""The grader's mirrors of the classes in a student process.

A mirror has the name, bases, fields and constants of its class, and its instances have the attributes of theirs. Its
constructor, methods and properties run in the student process. The mirror of a node stays linked to its object (see
`node_link`); any other instance is a copy, which is sent along with each call.
"""

from __future__ import annotations

import abc
import collections
import copy
import dataclasses
import inspect
import types
from collections.abc import Callable
from typing import Any, Final, NoReturn

import msgspec

from agentflow.core.custom_nodes.context import Context
from agentflow.core.custom_nodes.remote_nodes import BoundToProcess
from agentflow.labs.exercises.isolation.class_outline import ENUMS, Outline, has_callbacks
from agentflow.labs.exercises.isolation.connection import Connection, Ungradable
from agentflow.labs.exercises.isolation.node_link import Links, NodeLink
from agentflow.labs.exercises.isolation.pickling import CONTAINERS, by_number, data_class, reduce_instance
from agentflow.labs.exercises.isolation.teacher_code import TeacherCode

_MODULE: Final = "<solution>"
"""The module of all mirrors. Under its real name, a restart would look up the class in this process."""

_NUMBER: Final = "__number__"
"""The attribute that has the number of a mirrored class, or of an object that is not data."""


class MirrorType(abc.ABCMeta):
    """The class of mirrors, and of a test's subclasses of them. A mirror may derive from the teacher's abstract class."""

    __mirrors__: Mirrors

    def __call__(cls, /, *args: Any, **kwargs: Any) -> Any:
        """Create an instance in the student process."""
        return cls.__mirrors__.links.call(cls, *args, **kwargs)

    def __setattr__(cls, name: str, value: Any) -> None:
        if _NUMBER in vars(cls) and not name.startswith("__"):
            raise Ungradable(
                f"it assigns to {cls.__name__}.{name}, which would change the solution for later tests; set it in a "
                "subclass"
            )
        super().__setattr__(name, value)


def is_mirror(value: Any) -> bool:
    """Return whether a class or an object stands for one in a student process."""
    return hasattr(value, "__mirrors__")


def apply(function: Callable[[Any], Any], kind: Any) -> Any:
    """Return `function(kind)`, computed in the process that has the code of the class."""
    return kind.__mirrors__.links.call(function, kind) if is_mirror(kind) else function(kind)


class Mirrors:
    """Translates between the classes and objects of one student process and their mirrors."""

    def __init__(self, connection: Connection, teachers: dict[str, type], package: str) -> None:
        self._connection = connection
        self._teacher_code = TeacherCode(connection, teachers, package, self._number_of)
        self._outlines: dict[int, Outline] = {}
        self._classes: dict[int, Any] = {}
        self._references: dict[int, Any] = {}
        self.links = Links(connection, self._reduce, self._resolve, self._teacher_code.originals)

    def __reduce__(self) -> NoReturn:
        raise BoundToProcess("a solution that is being graded cannot be sent to another process")

    def link_of(self, node: Any) -> NodeLink | None:
        """Return the link of a mirrored node; None for a copy."""
        return self.links.of(node)

    # --- to the student process ---------------------------------------------------------------------------

    def _number_of(self, value: Any) -> int | None:
        """Return the number of a class or object that the student process has exported."""
        if value is MirrorType:
            return 0  # `ABCMeta`, its first export
        has_number = is_mirror(value if isinstance(value, type) else type(value))
        return getattr(value, "__dict__", {}).get(_NUMBER) if has_number else None

    def _reduce(self, value: Any) -> Any:
        number = self._number_of(value)
        if number is None and isinstance(value, type | types.FunctionType):
            number = self._teacher_code.number(value)
        if number is not None:
            return by_number, (number,)
        if is_mirror(type(value)):
            return reduce_instance(value)
        if isinstance(value, Context):
            raise Ungradable(
                "it passes the ctx of one of its own nodes to the solution; make that node a subclass of the solution"
            )
        if isinstance(value, types.BuiltinMethodType) and isinstance(value.__self__, CONTAINERS):
            raise Ungradable(
                f"it gives {value.__qualname__} to the solution, which would act on a copy; read the node's "
                "attributes or replies instead"
            )
        self._teacher_code.check_may_send(value)
        return NotImplemented

    # --- from the student process -------------------------------------------------------------------------

    def _resolve(self, number: int, kind: int | None = None, name: str = "") -> Any:
        """Return the class with a number or, given the number of its class, a reference to an object."""
        if kind is not None:
            if number not in self._references:
                made = self._references[number] = object.__new__(self._mirror(kind, is_reference=True))
                vars(made).update({_NUMBER: number, "__name__": name})
            return self._references[number]
        if number in self._teacher_code.sent:
            return self._teacher_code.sent[number]
        own = self._teacher_code.classes.get(self._outline(number).fingerprint)
        return self._mirror(number) if own is None or has_callbacks(own) else own

    def _outline(self, number: int) -> Outline:
        if number not in self._outlines:
            # Validated JSON, because `dataclasses` and `namedtuple` compile the names of fields after checking them.
            self._outlines[number] = msgspec.json.decode(
                self._connection.request("outline", number), type=Outline
            )
        return self._outlines[number]

    def _mirror(self, number: int, *, is_reference: bool = False) -> Any:
        if number in self._classes:
            return self._classes[number]
        outline = self._outline(number)
        bases = [self._mirror(each) if isinstance(each, int) else data_class(*each) for each in outline.bases]
        if number in self._classes:  # a constant of a base refers to it
            return self._classes[number]
        own = self._teacher_code.classes.get(outline.fingerprint)
        if is_reference:
            bases = [each for each in bases if is_mirror(each)]
        elif type(own) in (type, abc.ABCMeta) and not hasattr(own, "__del__"):
            bases = [*filter(is_mirror, bases), own]  # for `isinstance` with the teacher's base class
        members = self.links.request("constants", number) if outline.form in ENUMS else {}
        made = self._classes[number] = _empty_class(outline, tuple(bases), members)
        namespace = {name: self._member(made, name, outline) for name in outline.members}
        namespace |= {"__module__": _MODULE, "__mirrors__": self, _NUMBER: number}
        if outline.form in ENUMS:  # a member's own attributes, which its `__init__` sets
            namespace["__getattr__"] = _enum_attribute
        for name, each in namespace.items():
            type.__setattr__(made, name, each)
        if has_callbacks(made):
            made.__setattr__, made.__deepcopy__ = _assign, _copy_node
        if outline.form not in ENUMS:
            for name, each in self.links.request("constants", number).items():
                type.__setattr__(made, name, each)
        return made

    def _member(self, kind: type, name: str, outline: Outline) -> Any:
        """Return a method or property that runs in the student process."""

        def forward(target: Any, /, *args: Any, **kwargs: Any) -> Any:
            if name == "__getattr__" and args[0].startswith("__"):  # `copy` asks this of an empty object
                raise AttributeError(args[0])
            # A report draws its runs after the process has ended.
            if name in ("__repr__", "__str__") and self._connection.is_closed:
                return _described(target)
            return self.links.use(target, kind, name, None if binding == "property" else args, kwargs)

        binding = outline.members[name]
        forward.__name__, forward.__qualname__ = name, f"{outline.name}.{name}"
        if name in outline.parameters:
            parameter: Any = inspect.Parameter
            vars(forward)["__signature__"] = inspect.Signature(
                [
                    parameter(each, position, default=... if has_default else parameter.empty)
                    for each, position, has_default in outline.parameters[name]
                ]
            )
        if binding == "property":
            return property(forward)
        return classmethod(forward) if binding == "classmethod" else forward


def _empty_class(outline: Outline, bases: tuple[Any, ...], members: dict[str, Any]) -> Any:
    """Create a class of the outline's form, with the methods that Python generates for it."""
    name = outline.name
    options: Any = outline.options
    fields: Any = outline.fields
    if outline.form in ENUMS:
        mixed = next(
            (base for base in (str, int, float, tuple) if any(issubclass(each, base) for each in bases)), None
        )
        return ENUMS[outline.form](name, members, type=mixed if outline.form == "Enum" else None)
    if outline.form == "struct":
        structs = tuple(each for each in bases if issubclass(each, msgspec.Struct))
        return msgspec.defstruct(name, list(fields), bases=structs or None, **options)
    if outline.form == "namedtuple":
        named: Any = collections.namedtuple
        bases = (named(name, list(fields), rename=True, module=_MODULE),)
    made = MirrorType(name, bases, {"__module__": _MODULE})
    made.__abstractmethods__ = frozenset()  # the student process checks them
    if outline.form != "dataclass":
        return made
    declared = [(each, Any, dataclasses.field(**flags)) for each, flags in fields.items()]
    return dataclasses.make_dataclass(name, declared, bases=(made,), init=False, **options)


def _described(value: Any) -> str:
    fields = (f"{name}={each!r}" for name, each in getattr(value, "__dict__", {}).items() if name[0] != "_")
    return f"{type(value).__name__}({', '.join(fields)})"


def _enum_attribute(member: Any, name: str) -> Any:
    links = type(member).__mirrors__.links
    if name.startswith("_") or links.connection.is_closed:
        raise AttributeError(name)
    return links.call(getattr, member, name)


def _assign(node: Any, name: str, value: Any) -> None:
    if link := node.__mirrors__.link_of(node):
        link.run("assign", name, value)
    else:
        vars(node)[name] = value


def _copy_node(node: Any, memo: dict[int, Any]) -> Any:
    if link := node.__mirrors__.link_of(node):
        return copy.deepcopy(link, memo).mirror()
    clone = memo[id(node)] = object.__new__(type(node))
    vars(clone).update(copy.deepcopy(vars(node), memo))
    return clone
