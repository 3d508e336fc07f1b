"""One instant of the nodes that a user wrote: what properties are asked about.

Law: a state is read, never changed. The nodes in it are the real ones, or copies that others look at too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

from agentflow._util.other_names import Advising, by_other_name
from agentflow.ids import NodeId

__all__ = ["Asked", "InFlight", "State", "is_about_down_node"]

_NOTHING: Final[Mapping[Any, Any]] = {}


class InFlight(msgspec.Struct, frozen=True):
    """A message that is under way."""

    source: NodeId
    destination: NodeId
    message: Any


class Asked(msgspec.Struct, frozen=True):
    """What a node's own user told it, and what the node replied so far.

    `began` and `ended` are places in the order of all requests and answers; `ended` is -1 until the first answer.
    """

    node: NodeId
    message: Any
    answers: tuple[Any, ...] = ()
    began: int = 0
    ended: int = -1


class State(Mapping[NodeId, Any], Advising):
    """Nodes by name, and what is between them; a node that is down is not in it.

    Attributes
    ----------
    down : tuple of str
        The names of the nodes that are down: `len(state) + len(state.down)` is how many there are.
    decided : mapping
        What each node has given to `ctx.decide`, in order and over all its lives; a node that decided nothing is not in
        it.
    asked : tuple of Asked
        What the users of the nodes told them, and were answered.
    messages : tuple of InFlight
        The messages under way. Whoever makes a state may give a function that lists them: few properties ask.
    now : float
        The time in seconds.

    Examples
    --------
    >>> class Node:
    ...     leader = "b"
    >>> state = State({"a": Node(), "b": Node()}, decided={"a": ("x",)})
    >>> {node.leader for node in state.values()}, state["a"].leader, state.decided
    ({'b'}, 'b', {'a': ('x',)})
    """

    __slots__ = ("_messages", "_nodes", "asked", "decided", "down", "now")

    _other_names = by_other_name({"decided": "decisions", "now": "time", "values() or items()": "nodes"})

    def __init__(
        self,
        nodes: Mapping[NodeId, Any],
        *,
        decided: Mapping[NodeId, tuple[Any, ...]] = _NOTHING,
        asked: tuple[Asked, ...] = (),
        messages: tuple[InFlight, ...] | Callable[[], tuple[InFlight, ...]] = (),
        now: float = 0.0,
        down: tuple[NodeId, ...] = (),
    ) -> None:
        self._nodes = nodes
        self.decided = decided
        self.asked = asked
        self.now = now
        self.down = down
        self._messages = messages

    @property
    def messages(self) -> tuple[InFlight, ...]:
        """The messages under way."""
        if callable(self._messages):
            self._messages = self._messages()
        return self._messages

    def _meant(self, name: str) -> str:
        return f"state[{name!r}]" if name in self._nodes else super()._meant(name)

    def __getitem__(self, node_id: NodeId) -> Any:
        try:
            return self._nodes[node_id]
        except KeyError:
            others = (
                ", ".join(self._nodes) or "none; nodes start when time first moves, so run_for(0) starts them"
            )
            raise KeyError(f"{node_id} is not up; these are: {others}") from None

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._nodes)

    def __len__(self) -> int:
        return len(self._nodes)

    def __repr__(self) -> str:
        return f"<State t={self.now:g} s: {', '.join(self._nodes) or 'no node is up'}>"


def is_about_down_node(error: BaseException | None, state: State) -> bool:
    """Whether an error is that of `state[name]` for a node that is down."""
    said = str(error.args[0]) if type(error) is KeyError and error.args else ""
    return any(said.startswith(f"{name} is not up;") for name in state.down)
