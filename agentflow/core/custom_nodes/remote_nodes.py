"""Nodes whose object and code are in another process, as a student's are while they are graded.

A factory may return a mirror of such a node. The real `CallbackMachine`, or the model checker's real `LocalStates`, then
runs beside the object, and only events and effects cross between the processes. So nothing on this side knows the
callbacks or the members of `ctx`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from agentflow.core.custom_nodes.context import Context


class RemoteNode(Protocol):
    """The connection from a mirror to its node."""

    def machine(self, make: Callable[[], Any], ctx: Context, **options: Any) -> Any:
        """Return a machine that starts the node, which `make` has created, with options of `CallbackMachine.start`."""
        ...

    def take_memoized(self) -> set[str]:
        """Return the attributes that only getters, methods that returned a value, have changed since the last call."""
        ...

    def search(self, problem: Any, local: Any) -> Any:
        """Return the model checker's `RemoteStates` for the nodes in this node's process."""
        ...


class BoundToProcess(TypeError):
    """A mirror was pickled, but only this process is connected to its node."""


def remote_of(node: Any) -> RemoteNode | None:
    """Return the connection of a mirror, or None for an ordinary node."""
    mirrors = getattr(type(node), "__mirrors__", None)
    return None if mirrors is None else mirrors.link_of(node)
