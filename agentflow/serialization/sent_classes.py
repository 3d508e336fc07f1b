"""Pickles classes that are defined in a notebook or script, which are sent by value.

cloudpickle keeps one class per definition in a process, and every pickle that contains the class
overwrites its attributes and methods. This module keeps one copy per definition and version instead. The
version is a digest of the class when the run was submitted, so two runs in one worker do not share a
class that changed between them.

Invariant: unpickling never modifies a class that was defined in this process.
Invariant: a task's inputs are instances of the classes sent with its call, whichever run produced them.
"""

from __future__ import annotations

import enum
import functools
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow._util.context_variables import setting
from agentflow._util.system.forks import free_in_children

Classes: TypeAlias = Mapping[str, type]
"""Classes by the id of their definition."""


class _Identity(NamedTuple):
    definition: str
    version: bytes


class _Scope(NamedTuple):
    classes: dict[str, type]
    is_calls: bool
    is_private: bool = False


_lock: Final = free_in_children(threading.RLock())
_originals: Final[weakref.WeakValueDictionary[str, type]] = weakref.WeakValueDictionary()
_copies: Final[weakref.WeakValueDictionary[_Identity, type]] = weakref.WeakValueDictionary()
_identities: Final[weakref.WeakKeyDictionary[type, _Identity]] = weakref.WeakKeyDictionary()
"""The identity of each copy."""
_empty: Final[weakref.WeakSet[type]] = weakref.WeakSet()
"""Copies that have no attributes yet."""
_kept: Final[weakref.WeakSet[type]] = weakref.WeakSet()
"""Copies whose attributes later pickles leave alone."""
_scope: Final[ContextVar[_Scope | None]] = ContextVar("agentflow_classes", default=None)


@contextmanager
def reading_calls() -> Iterator[Classes]:
    """Enter a scope for unpickling calls.

    Their classes are updated from the pickle and collected in the yielded mapping.
    """
    scope = _Scope({}, is_calls=True)
    with setting(_scope, scope):
        yield scope.classes


@contextmanager
def reading_inputs(classes: Classes) -> Iterator[None]:
    """Enter a scope for unpickling the inputs of a call that was sent with `classes`."""
    with setting(_scope, _Scope(dict(classes), is_calls=False)):
        yield


def copying_classes(classes: dict[str, type]) -> AbstractContextManager[None]:
    """Enter a scope for unpickling calls with private copies of their classes, even where those were defined.

    The copies are collected in `classes`, and those that it has already are used again.
    """
    return setting(_scope, _Scope(classes, is_calls=True, is_private=True))


def add_classes(classes: Classes) -> None:
    """Add classes that were unpickled earlier to the enclosing `reading_calls`."""
    if (scope := _scope.get()) is not None:
        scope.classes.update(classes)


def classes_in_use() -> Classes:
    """Return the classes of the enclosing `reading_calls` or `reading_inputs`; none outside of them."""
    scope = _scope.get()
    return {} if scope is None else scope.classes


def is_copy(cls: type) -> bool:
    """Return whether a class came from another process, by value."""
    return cls in _identities


def original_of(cls: type) -> type:
    """Return the class of which this is a copy if that was defined in this process, and otherwise the class itself."""
    identity = _identities.get(cls)
    return cls if identity is None else _originals.get(identity.definition, cls)


def definition_of(cls: type) -> str:
    """Return the id of a class's definition, and recognize it in pickles from now on, as if it had been sent."""
    from cloudpickle.cloudpickle import _get_or_create_tracker_id

    if (identity := _identities.get(cls)) is not None:
        return identity.definition
    definition: str = _get_or_create_tracker_id(cls)
    _originals[definition] = cls
    return definition


def regard_as_copy(cls: type, definition: str) -> None:
    """Record that another library may have brought a class here, so that pickling it does not make it the original."""
    with _lock:
        if _originals.get(definition) is not cls:
            _identities.setdefault(cls, _Identity(definition, b""))


def keep_attributes(cls: type) -> None:
    """Keep later pickles from resetting a copy, if it has a version. An edited class then has another copy."""
    with _lock:
        if _identities[cls].version:
            _kept.add(cls)


def reduce_class(cls: type, reduced: tuple[Any, ...], version_of: Callable[[type], bytes]) -> tuple[Any, ...]:
    """Rewrite cloudpickle's reduction of a class to use this module's tracking.

    Parameters
    ----------
    cls : type
        A class that is pickled by value.
    reduced : tuple
        cloudpickle's result. The last but one argument of its constructor is the id of the definition.
    version_of : callable
        Returns the version of a class that was defined in this process.
    """
    match reduced:
        case make, (*args, str(definition), extra), (dict(attributes), _) as state, None, None, set_state:
            attributes.pop("__slotnames__", None)  # a cache that pickling an instance adds
        case _:  # this version has another layout, and tracks the class itself
            return reduced
    if issubclass(cls, enum.Enum) and (members := _member_attributes(cls)):
        set_state = functools.partial(_set_enum_state, set_state, members)
    identity = _identities.get(cls)
    is_original = identity is None
    if identity is None:
        _originals[definition] = cls
        identity = _Identity(definition, version_of(cls))
    found_by = (make, (*args, None, extra), *identity)
    return (
        _find_class,
        found_by,
        (set_state, state, identity.definition, is_original),
        None,
        None,
        _fill_class,
    )


def _member_attributes(cls: type[enum.Enum]) -> list[tuple[str, str, Any]]:
    """Return what an enum's `__init__` has set on its members. cloudpickle sends only their values."""
    return [
        (each.name, name, value)
        for each in cls
        for name, value in vars(each).items()
        if not (name.startswith("_") and name.endswith("_"))
    ]


def _set_enum_state(
    set_state: Callable[[type, Any], Any], members: list[tuple[str, str, Any]], cls: Any, state: Any
) -> None:
    set_state(cls, state)
    for member, name, value in members:
        vars(cls[member])[name] = value


def _find_class(make: Callable[..., type], args: tuple[Any, ...], definition: str, version: bytes) -> type:
    identity = _Identity(definition, version)
    if (scope := _scope.get()) is not None and scope.is_private:
        if definition not in scope.classes:
            scope.classes[definition] = make(*args)
            with _lock:
                _identities[scope.classes[definition]] = identity
                _empty.add(scope.classes[definition])
        return scope.classes[definition]
    with _lock:
        for found in (_originals.get(definition), classes_in_use().get(definition), _copies.get(identity)):
            if found is not None:
                return found
    made = make(*args)  # it runs `__init_subclass__`, which may import or unpickle
    with _lock:
        if _copies.setdefault(identity, made) is made:
            _identities[made] = identity
            _empty.add(made)
        return _copies[identity]


def _fill_class(cls: type, sent: tuple[Callable[[type, Any], Any], Any, str, bool]) -> None:
    """Set the attributes of a copy if it is new, or if the pickle contains calls or comes from the defining process."""
    set_state, state, definition, is_original = sent
    if cls not in _identities:
        return
    scope = _scope.get()
    if scope is None:
        is_replaced = is_original
    else:
        is_replaced = definition not in scope.classes and (is_original or scope.is_calls)
        if scope.is_calls:
            scope.classes[definition] = cls
    with _lock:
        if (is_replaced and cls not in _kept) or cls in _empty:
            set_state(cls, state)
            _empty.discard(cls)
