"""How objects other than containers are copied: by `__deepcopy__` or `__reduce_ex__`, as `copy.deepcopy` does.

Law: an object that owns a resource, as a lock or a file, is not copied.
"""

from __future__ import annotations

import copyreg
import sys
import threading
import weakref
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

from agentflow._util.global_generators import module_of_generator
from agentflow.errors import Unpicklable

if TYPE_CHECKING:
    from agentflow.objects.copying import Copying

_REDUCING: Final = ("__reduce_ex__", "__reduce__", "__getstate__")
_CONTAINERS: Final = (OrderedDict, defaultdict, deque, dict, list)
_RESOURCES: Final = frozenset({type(threading.Lock()), type(threading.RLock()), weakref.finalize})


def as_it_is(copying: Copying, value: Any) -> Any:
    """Return the value itself."""
    return value


def pinned(copying: Copying, value: Any) -> Any:
    """Return the value itself, and note that a copy would not do in its place, not even after a spill to disk."""
    copying.pinned[id(value)] = value
    return value


def copy_object(copying: Copying, value: Any) -> Any:
    """Copy an object of any class."""
    return pinned(copying, value) if module_of_generator(value) else copying.whole(value, _anew)


def _anew(copying: Copying, value: Any) -> Any:
    kind = type(value)
    if kind in _RESOURCES or hasattr(kind, "__del__"):
        refuse(copying, value)  # an object with a finalizer owns something that its copy would not
    is_plain = all(getattr(kind, name) is getattr(object, name) for name in _REDUCING)
    if is_plain:
        attributes = getattr(value, "__dict__", None)
        if type(attributes) is dict and not _RESOURCES.isdisjoint(map(type, list(attributes.values()))):
            refuse(copying, value)  # said here, before the other attributes are copied for nothing
    deep = getattr(kind, "__deepcopy__", None)
    if deep is not None:
        copying.look_away()
        made = copying.memo[id(value)] = deep(value, copying.memo)
        if type(made) is kind or "__deepcopy__" in vars(kind):
            return made
        del copying.memo[id(value)]  # the inherited method knows only its own class, as that of `array.array`
    parts = parts_of(value)
    if isinstance(parts, str) or (is_plain and _is_constant(value, parts)):
        return pinned(copying, value)
    return _build(copying, value, *copying.keep_alive(parts))


def copy_by_parts(copying: Copying, value: Any) -> Any:
    """Copy an object as `pickle` would, whatever its `__deepcopy__` and `__del__` are."""
    return copying.whole(value, _by_parts)


def _by_parts(copying: Copying, value: Any) -> Any:
    return _build(copying, value, *copying.keep_alive(parts_of(value)))


def parts_of(value: Any) -> Any:
    """Return what `pickle` would rebuild an object from: a name, or the tuple of `__reduce_ex__`."""
    reduce = copyreg.dispatch_table.get(type(value))
    return value.__reduce_ex__(4) if reduce is None else reduce(value)


def reduces_as(kind: type, base: type) -> bool:
    """Whether a class leaves it to a base class how its objects are pickled."""
    names = (*_REDUCING, "__setstate__")
    return all(getattr(kind, name, None) is getattr(base, name, None) for name in names)


def refuse(copying: Copying, value: Any) -> Any:
    """Say that a value cannot be copied; `Copying.whole` then hands on the object that holds it."""
    raise TypeError(f"a {type(value).__name__} cannot be copied")


def _build(
    copying: Copying,
    value: Any,
    make: Callable[..., Any],
    args: tuple[Any, ...],
    state: Any = None,
    items: Iterable[Any] | None = None,
    pairs: Iterable[tuple[Any, Any]] | None = None,
    setter: Callable[[Any, Any], Any] | None = None,
) -> Any:
    """Build an object anew from what its `__reduce_ex__` returned; as in `pickle`, the items precede the state."""
    copy = copying.copy
    given = [copy(each) for each in args]
    if id(value) in copying.memo:  # one of the arguments contains it
        return copy(value)
    made = copying.memo[id(value)] = make(*given)
    if items is not None or pairs is not None:
        _fill(copying, value, made, items, pairs)
    if state is not None:
        _set_state(made, copy(state), setter)
    return made


def _fill(
    copying: Copying,
    value: Any,
    made: Any,
    items: Iterable[Any] | None,
    pairs: Iterable[tuple[Any, Any]] | None,
) -> None:
    """Put copies of its items into a container.

    The methods of a subclass are bypassed where possible: they may need attributes that are not set yet, or convert
    an item a second time.
    """
    copy, kind = copying.copy, type(made)
    base: Any = next((each for each in _CONTAINERS if issubclass(kind, each)), None)
    if base is None or kind is not type(value) or not reduces_as(kind, base):
        base = kind
    elif pairs is None:
        items = base.__iter__(value)
    else:
        pairs = base.items(value)
    if items is not None and (copies := [copy(each) for each in copying.keep_alive(list(items))]):
        if hasattr(base, "extend"):
            base.extend(made, copies)
        else:
            for each in copies:
                made.append(each)
    for key, item in copying.keep_alive(list(() if pairs is None else pairs)):
        base.__setitem__(made, copy(key), copy(item))


def _set_state(made: Any, state: Any, setter: Callable[[Any, Any], Any] | None) -> None:
    if setter is not None:
        setter(made, state)
    elif hasattr(type(made), "__setstate__"):  # the object's own `__getattr__` may answer to any name
        made.__setstate__(state)
    else:
        attributes, slots = state if type(state) is tuple and len(state) == 2 else (state, None)
        if attributes:
            made.__dict__.update(attributes)
        for name, item in (slots or {}).items():
            setattr(made, name, item)


def _is_constant(value: Any, parts: tuple[Any, ...]) -> bool:
    """Whether an object without state is a constant of its module, as `MISSING = Missing()`, which `is` must find."""
    if any(part is not None for part in parts[2:]):
        return False
    module = sys.modules.get(type(value).__module__)
    return any(
        each is value and name.isupper() for name, each in list(getattr(module, "__dict__", {}).items())
    )


def is_read_once(value: Any) -> bool:
    """Whether only the first reader gets its items, as with a generator. A file opened for writing has none."""
    if not hasattr(type(value), "__next__") and not hasattr(type(value), "__anext__"):
        return False
    readable = getattr(value, "readable", None)
    try:
        return not callable(readable) or bool(readable())
    except ValueError:  # it is closed
        return False


def read_once(value: Any) -> Unpicklable:
    """Make the error for a value of which the second reader would get nothing."""
    kind = a_kind(value)
    return Unpicklable(
        f"{kind} can be read only once, and the next reader would get nothing; return a list of its items",
        culprit=kind,
    )


def a_kind(value: Any) -> str:
    """Name the type of a value with its article: "a generator"."""
    kind = type(value).__name__
    return f"{'an' if kind[:1].lower() in 'aeiou' else 'a'} {kind}"
