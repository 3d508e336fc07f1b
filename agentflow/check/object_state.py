"""Reads the state that one object stores, for the checks that notice when it changes."""

from __future__ import annotations

import contextlib
import enum
import functools
import pickle
import types
import warnings
from typing import Any

from agentflow.introspection.slots import slot_values


def own_attributes(owner: Any) -> dict[str, Any]:
    """Return the attributes that an object stores itself, including those in slots."""
    found = dict(getattr(owner, "__dict__", ()))
    if not isinstance(owner, type | types.ModuleType | types.FunctionType):
        found |= slot_values(owner)
    elif isinstance(owner, enum.EnumType):
        found.pop("_value2member_map_", None)  # where a `Flag` caches the combinations of its members
    return found


@functools.lru_cache(maxsize=512)
def descriptor_names(kind: type, *descriptors: type) -> set[str]:
    """Return the names under which a class or its bases define one of these kinds of descriptor."""
    members = (item for base in kind.__mro__ for item in vars(base).items())
    return {name for name, member in members if isinstance(member, descriptors)}


def state_bytes(value: Any) -> bytes:
    """Summarize a library's object, such as an array, a counter or a generator, to see whether it changes."""
    if isinstance(value, types.GeneratorType):
        frame = value.gi_frame
        return repr(frame and (frame.f_lasti, frame.f_locals)).encode()
    if cached := descriptor_names(value.__class__, functools.cached_property):
        # Such an object changes when it is only read, as a networkx graph does.
        own = {
            key: each for key, each in own_attributes(value).items() if key not in cached and key[:2] != "__"
        }
        value = own or value
    # If it cannot be pickled, its repr is all that can be seen.
    with (
        warnings.catch_warnings(action="ignore", category=DeprecationWarning),
        contextlib.suppress(Exception),
    ):
        return pickle.dumps(value)
    return repr(value).encode()
