"""What makes nodes of the user's own: a class with callbacks, or a function that gives one.

Law: a class that was defined again under its name, as one does in a notebook, is the newer one from the next life of a
node on.
"""

from __future__ import annotations

import functools
import sys
import types
from collections.abc import Callable
from typing import Any, TypeAlias

from agentflow.core.topology import Topology, named_nodes
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId

__all__ = ["Maker", "as_defined_now", "checked_maker", "checked_nodes"]

Maker: TypeAlias = Callable[[], Any]


def checked_maker(make: Any, where: str, field: str) -> None:
    """Refuse what makes no nodes; `where` are words to begin with."""
    if not callable(make):
        kind = type(make).__name__
        if isinstance(make, tuple | list):
            raise InvalidConfig(
                f"{where}{make!r} makes no nodes; names with classes go into a dict, as in {{'a': Echo, 'b': Echo}}",
                field=field,
            )
        raise InvalidConfig(
            f"{where}{make!r} makes no nodes; give the class itself, {kind}, or a function without arguments that "
            f"makes one: each life of a node is a new {kind}",
            field=field,
        )


def checked_nodes(nodes: Any, topology: Topology = "complete") -> dict[NodeId, Maker]:
    """Return the nodes by name, and refuse what makes none; `named_nodes` says what may be given.

    Examples
    --------
    >>> checked_nodes(None), checked_nodes({"a": dict})
    ({}, {'a': <class 'dict'>})
    """
    own = named_nodes({} if nodes is None else nodes, topology)
    for node_id, make in own.items():
        checked_maker(make, f"{node_id!r}: ", "nodes")
        if isinstance(node_id, str) and node_id.encode(errors="ignore").decode() != node_id:
            raise InvalidConfig(
                f"the node's name {node_id!r} contains half a surrogate pair, which UTF-8 cannot encode",
                field="nodes",
            )
    return own


def as_defined_now(make: Maker) -> Maker:
    """Return the class or function that its module has under the same name now; if there is none, `make` itself.

    Examples
    --------
    >>> as_defined_now(dict), as_defined_now(functools.partial(dict, a=1))
    (<class 'dict'>, functools.partial(<class 'dict'>, a=1))
    >>> as_defined_now({"a": 1}.copy)()
    {'a': 1}
    """
    if isinstance(make, functools.partial):
        inner = as_defined_now(make.func)
        return make if inner is make.func else functools.partial(inner, *make.args, **make.keywords)
    if isinstance(make, types.MethodType):
        return make  # by its name one finds the function, which lacks the object
    named = _name_of(make)
    found: Any = sys.modules.get(str(named[0]))
    for part in str(named[1]).split("."):
        found = getattr(found, part, None)
    return found if callable(found) and _name_of(found) == named else make


def _name_of(thing: Any) -> tuple[Any, Any]:
    return getattr(thing, "__module__", None), getattr(thing, "__qualname__", None)
