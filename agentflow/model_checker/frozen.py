"""Converts a node's state to a hashable value, and back to new objects.

The frozen value is both the key by which states are compared and the only copy that the search keeps. It
preserves the order of dicts, slots, closures, and which attributes refer to the same object. It does not
preserve the order of sets.

Invariant: `thaw(freeze(x))` behaves like `x`, unless `freeze` raises `TypeError` or records an obstacle.
"""

from __future__ import annotations

import copy
import enum
import functools
import types
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from agentflow.core.custom_nodes.stable import Remembered
from agentflow.introspection.slots import slots_of

Frozen: TypeAlias = Any
"""An integer, string, bytes or None; or a tuple that begins with a builtin type or a `Tag`."""

_ITSELF: Final = frozenset({int, str, bytes, type(None)})
_CONSTANTS: Final = (type, types.ModuleType, enum.Enum, types.CodeType, type(Ellipsis), type(NotImplemented))
_EMPTY: Final = object()


class Tag(enum.Enum):
    """The first item of a frozen value that is not a builtin container."""

    SEEN = enum.auto()
    """A reference to an object that occurred earlier, by its number."""
    CONSTANT = enum.auto()
    """A class, a function or an object that all nodes share; it is never copied."""
    OBJECT = enum.auto()
    REDUCED = enum.auto()
    METHOD = enum.auto()
    FUNCTION = enum.auto()
    SELF_COPYING = enum.auto()
    WAITING = enum.auto()
    """A node with suspended callbacks: its frozen value, and the number of the step that led to it."""
    CALL = enum.auto()
    """A call or a reply: the frozen message, and the `call` of its `Send`."""

    __hash__ = object.__hash__  # an enum's own hash is a Python function, which is slow


class ThawedSet(set[Any]):
    """Base class for the sets that `thaw` may create instead of `set`; they are frozen as plain sets."""


class Original:
    """Holds an object that defines `__deepcopy__`. All instances compare equal, so it does not affect the key."""

    def __init__(self, value: Any) -> None:
        self.value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Original)

    def __hash__(self) -> int:
        return 0


class Freezer:
    """Freezes and thaws values.

    Parameters
    ----------
    shared : mapping
        By `id`, objects that are referred to and never copied.
    obstacles : dict
        Receives an entry for each object whose state may not be captured completely.

    Examples
    --------
    >>> freezer, log = Freezer({}, {}), [1]
    >>> one, other = freezer.thaw(freezer.freeze([log, log]))
    >>> one is other, one is log, freezer.freeze({"b", "a"}) == freezer.freeze({"a", "b"})
    (True, False, True)
    >>> freezer.freeze({"a": 1, "b": 1}) == freezer.freeze({"b": 1, "a": 1}), freezer.freeze(1) == freezer.freeze(True)
    (False, False)
    """

    def __init__(self, shared: Mapping[int, Any], obstacles: dict[str, None]) -> None:
        self._shared, self._obstacles = shared, obstacles
        self._constants: list[Any] = []
        self._constant_of: dict[int, Frozen] = {}
        self._seen: dict[int, int] = {}
        self._made: list[Any] = []
        """The numbered objects. While freezing, this keeps temporary objects alive, so that no `id` is reused."""
        self._set: type[set[Any]] = set

    def freeze(self, value: Any, known: Sequence[Any] = ()) -> Frozen:
        """Freeze a value. The `known` objects are left out; `thaw` takes their replacements."""
        if type(value) in _ITSELF:
            return value
        self._made = list(known)
        self._seen = {id(each): number for number, each in enumerate(known)}
        return self._freeze(value)

    def thaw(self, frozen: Frozen, known: Sequence[Any] = (), set_type: type[set[Any]] = set) -> Any:
        """Create new objects from a frozen value."""
        self._made, self._set = list(known), set_type
        return self._thaw(frozen)

    # --- freezing ------------------------------------------------------------------------------------------

    def _freeze(self, value: Any) -> Frozen:
        kind, freeze = type(value), self._freeze
        if kind in _ITSELF:
            return value
        if kind is tuple:
            return (tuple, *[each if type(each) in _ITSELF else freeze(each) for each in value])
        if kind is bool:
            return bool, value
        if kind is float:
            return float, repr(value)
        address = id(value)
        if address in self._seen:
            return Tag.SEEN, self._seen[address]
        if address in self._shared:
            return self._constant(value)
        if kind is dict or kind is Remembered:
            self._number(value)
            pairs = dict.items(value)
            return (dict, *[x if type(x) in _ITSELF else freeze(x) for pair in pairs for x in pair])
        if kind is list:
            self._number(value)
            return (list, *[each if type(each) in _ITSELF else freeze(each) for each in value])
        if kind is frozenset:
            return frozenset, self._members(value)
        if kind is set or issubclass(kind, ThawedSet):
            self._number(value)
            return set, self._members(set.__iter__(value))
        return self._freeze_object(value, kind)

    def _number(self, value: Any) -> None:
        self._seen[id(value)] = len(self._made)
        self._made.append(value)

    def _constant(self, value: Any) -> Frozen:
        if id(value) not in self._constant_of:
            self._constant_of[id(value)] = (Tag.CONSTANT, len(self._constants))
            self._constants.append(value)
        return self._constant_of[id(value)]

    def _members(self, members: Any) -> Hashable:
        before = len(self._made)
        frozen = [self._freeze(each) for each in members]
        # Numbered objects must be thawed in the order of their numbers.
        return frozenset(frozen) if len(self._made) == before else (tuple, *frozen)

    def _freeze_object(self, value: Any, kind: Any) -> Frozen:
        freeze = self._freeze
        if issubclass(kind, _CONSTANTS):
            return self._constant(value)
        if kind is types.FunctionType:
            is_local = "<locals>" in value.__code__.co_qualname
            return self._freeze_function(value) if is_local else self._constant(value)
        if kind is types.MethodType:
            return Tag.METHOD, freeze(value.__func__), freeze(value.__self__)
        slots, is_mutable = _layout(kind)
        if is_mutable:
            self._number(value)
        if slots is None:
            return self._freeze_reduced(value, is_mutable)
        attributes = value.__dict__ if kind.__dictoffset__ else {}
        fields = [(name, x if type(x) in _ITSELF else freeze(x)) for name, x in attributes.items()]
        if hasattr(kind, "__deepcopy__"):
            self._obstacles[f"{kind.__name__} defines __deepcopy__, so it may have hidden state"] = None
            return Tag.SELF_COPYING, self._constant(kind), is_mutable, tuple(fields), Original(value)
        held = [(number, _slot(value, slot)) for number, slot in enumerate(slots)]
        filled = [(number, freeze(each)) for number, each in held if each is not _EMPTY]
        return Tag.OBJECT, self._constant(kind), is_mutable, (*fields, *filled)

    def _freeze_reduced(self, value: Any, is_mutable: bool) -> Frozen:
        reduced = value.__reduce_ex__(4)
        if isinstance(reduced, str):
            return (
                Tag.REDUCED,
                is_mutable,
                self._constant(_same),
                (tuple, self._constant(value)),
                None,
                None,
                None,
            )
        if hasattr(value, "strides") and type(getattr(value, "base", None)) is type(value):
            self._obstacles["a node keeps a view of an array; keep an index or a copy instead"] = None
        make, args, state, items, pairs = (*reduced, None, None, None)[:5]
        if state is None and isinstance(value, dict):  # the subclasses in `collections` leave it out
            state = getattr(value, "__dict__", None) or None
        parts = (make, args, state, items and tuple(items), pairs and tuple(pairs))
        return (Tag.REDUCED, is_mutable, *map(self._freeze, parts))

    def _freeze_function(self, function: Any) -> Frozen:
        self._number(function)
        cells, own = [], []
        for cell in function.__closure__ or ():
            if id(cell) in self._seen or id(cell) in self._shared:
                cells.append(self._freeze(cell))
            else:
                self._number(cell)
                cells.append(None)
                own.append(cell)
        filled = [(number, cell.cell_contents) for number, cell in enumerate(own) if cell != types.CellType()]
        rest = (function.__defaults__, function.__kwdefaults__, dict(vars(function)), tuple(filled))
        code, namespace = self._constant(function.__code__), self._constant(function.__globals__)
        return Tag.FUNCTION, code, namespace, tuple(cells), self._freeze(rest)

    # --- thawing -------------------------------------------------------------------------------------------

    def _thaw(self, frozen: Frozen) -> Any:
        if type(frozen) is not tuple:
            return frozen
        tag, thaw = frozen[0], self._thaw
        made: Any
        if tag is tuple:
            return tuple([thaw(each) if type(each) is tuple else each for each in frozen[1:]])
        if tag is dict or tag is list:
            self._made.append(made := tag())
            items = [thaw(each) if type(each) is tuple else each for each in frozen[1:]]
            if tag is dict:
                made.update(zip(items[::2], items[1::2], strict=True))
            else:
                made.extend(items)
            return made
        if tag is bool or tag is float:
            return tag(frozen[1])
        if tag is set:
            self._made.append(made := self._set())
            made.update(self._thaw_members(frozen[1]))
            return made
        if tag is frozenset:
            return frozenset(self._thaw_members(frozen[1]))
        if tag is Tag.SEEN:
            return self._made[frozen[1]]
        if tag is Tag.CONSTANT:
            return self._constants[frozen[1]]
        if tag is Tag.METHOD:
            return types.MethodType(thaw(frozen[1]), thaw(frozen[2]))
        if tag is Tag.FUNCTION:
            return self._thaw_function(*frozen[1:])
        return self._thaw_reduced(*frozen[1:]) if tag is Tag.REDUCED else self._thaw_object(*frozen[1:])

    def _thaw_members(self, members: Frozen) -> Any:
        return map(self._thaw, members) if type(members) is frozenset else self._thaw(members)

    def _thaw_object(
        self, of: Frozen, is_mutable: bool, fields: Frozen, original: Original | None = None
    ) -> Any:
        kind = self._constants[of[1]]
        made = object.__new__(kind) if original is None else copy.deepcopy(original.value)
        if is_mutable:
            self._made.append(made)
        for name, frozen in fields:
            value = self._thaw(frozen) if type(frozen) is tuple else frozen
            if type(name) is int:
                (_layout(kind)[0] or ())[name].__set__(made, value)
            else:
                made.__dict__[name] = value
        return made

    def _thaw_reduced(self, is_mutable: bool, make: Frozen, args: Frozen, *rest: Frozen) -> Any:
        number = len(self._made)
        if is_mutable:
            self._made.append(None)
        made = self._thaw(make)(*self._thaw(args))
        if is_mutable:
            self._made[number] = made
        state, items, pairs = map(self._thaw, rest)
        if state is not None:
            _set_state(made, state)
        for item in items or ():
            made.append(item)
        for key, item in pairs or ():
            made[key] = item
        return made

    def _thaw_function(self, code: Frozen, namespace: Frozen, cells: Frozen, rest: Frozen) -> Any:
        number = len(self._made)
        self._made.append(None)
        own = [types.CellType() for each in cells if each is None]
        self._made += own
        unused = iter(own)
        closure = tuple(next(unused) if each is None else self._thaw(each) for each in cells)
        function = types.FunctionType(self._thaw(code), self._thaw(namespace), closure=closure)
        self._made[number] = function
        function.__defaults__, function.__kwdefaults__, attributes, filled = self._thaw(rest)
        vars(function).update(attributes)
        for index, value in filled:
            own[index].cell_contents = value
        return function


@functools.lru_cache(maxsize=1024)
def _layout(kind: Any) -> tuple[tuple[Any, ...] | None, bool]:
    """Return the slots of a class (None if only pickling knows its state), and whether identity matters."""
    is_frozen = getattr(getattr(kind, "__dataclass_params__", None), "frozen", False)
    hashes_value = kind.__hash__ not in (None, object.__hash__)
    is_plain = kind.__reduce_ex__ is object.__reduce_ex__ and kind.__reduce__ is object.__reduce__
    try:
        object.__new__(kind)
    except TypeError:  # it has a base that is written in C
        is_plain = False
    if not is_plain:
        return None, not hashes_value
    return tuple(slots_of(kind)), not is_frozen


def _slot(value: Any, slot: Any) -> Any:
    try:
        return slot.__get__(value)
    except AttributeError:  # not assigned yet
        return _EMPTY


def _same(value: Any) -> Any:
    return value


def _set_state(made: Any, state: Any) -> None:
    """Apply the state of a reduced object, as `pickle` does."""
    set_state: Callable[[Any], None] | None = getattr(made, "__setstate__", None)
    if set_state is not None:
        set_state(state)
        return
    attributes, slots = state if isinstance(state, tuple) else (state, None)
    if attributes:
        made.__dict__.update(attributes)
    for name, value in (slots or {}).items():
        setattr(made, name, value)
