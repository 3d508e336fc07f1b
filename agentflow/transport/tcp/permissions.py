"""The message types that each role may send to each other role.

Any type that is not listed is refused. That includes plain data, which only nodes in the same process can
exchange.
"""

from __future__ import annotations

from typing import Any, Final

from agentflow.core.agents import relayed
from agentflow.core.agents.messages import AgentMessage, Presence, Reset
from agentflow.core.control.commands import Report
from agentflow.core.nodes import messages
from agentflow.core.raft.messages import Message
from agentflow.transport.certificates import Role
from agentflow.transport.tcp.peer import Peer

RELAYED: Final = frozenset({AgentMessage, Presence, Reset, relayed.Question, relayed.Answered})
"""The messages between clients that a master relays."""

PERMITTED: Final[dict[tuple[Role, Role], frozenset[type]]] = {
    (Role.MASTER, Role.MASTER): frozenset({Message}),
    (Role.MASTER, Role.WORKER): frozenset(
        {messages.Orders, messages.Stranger, messages.Greet, messages.Redirect}
    ),
    (Role.MASTER, Role.CLIENT): frozenset(
        {
            messages.Tell,
            messages.Tells,
            messages.Unsure,
            messages.Updates,
            messages.Gone,
            messages.Greet,
            messages.Redirect,
            relayed.Neighbour,
        }
    )
    | RELAYED,
    (Role.WORKER, Role.MASTER): frozenset({messages.Enrol, messages.Pulse, messages.Leaving, Report}),
    (Role.CLIENT, Role.MASTER): frozenset({messages.Ask, messages.Asks, messages.Follow, relayed.Attending})
    | RELAYED,
    (Role.CLIENT, Role.CLIENT): frozenset({AgentMessage, Presence, Reset}),
}
"""The types of message that the first role may send to the second."""

_NONE: Final[frozenset[type]] = frozenset()


def allowed_types(sender: Role, receiver: Role) -> frozenset[type]:
    """Return the message types that one role may send to another."""
    return PERMITTED.get((sender, receiver), _NONE)


def permitted(sender: Peer, receiver: Role, message: Any) -> bool:
    """Return whether a peer may send this message to a process with the role `receiver`.

    Examples
    --------
    >>> permitted(Peer("w1", Role.WORKER), Role.MASTER, messages.Pulse(1, ()))
    True
    >>> permitted(Peer("w1", Role.WORKER), Role.MASTER, messages.Greet(1))
    False
    """
    kind = type(message)
    if kind not in allowed_types(sender.role, receiver):
        return False
    # Raft counts votes by the name in the message, so that must be the sender's own.
    return kind is not Message or message.source == sender.id
