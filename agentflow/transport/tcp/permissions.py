"""Who may say what: by the roles in the certificates of both ends, and always in one's own name.

Law: what is not listed is refused. Plain data is for nodes that share a process.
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

__all__ = ["PASSED_ON", "PERMITTED", "permitted", "sayings"]

PASSED_ON: Final = frozenset({AgentMessage, Presence, Reset, relayed.Question, relayed.Answered})
"""What clients say to one another, and a master passes on."""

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
            messages.Progress,
            messages.Gone,
            messages.Greet,
            messages.Redirect,
            relayed.Neighbour,
        }
    )
    | PASSED_ON,
    (Role.WORKER, Role.MASTER): frozenset({messages.Enrol, messages.Pulse, Report}),
    (Role.CLIENT, Role.MASTER): frozenset(
        {messages.Ask, messages.Asks, messages.Follow, messages.Unfollow, relayed.Attending}
    )
    | PASSED_ON,
    (Role.CLIENT, Role.CLIENT): frozenset({AgentMessage, Presence, Reset}),
}
"""The types of message that the first role may send to the second."""

_NONE: Final[frozenset[type]] = frozenset()


def sayings(sender: Role, receiver: Role) -> frozenset[type]:
    """Return the types of message that one role may say to the other."""
    return PERMITTED.get((sender, receiver), _NONE)


def permitted(sender: Peer, receiver: Role, message: Any) -> bool:
    """Whether the sender may say this to a node of that role.

    Examples
    --------
    >>> permitted(Peer("w1", Role.WORKER), Role.MASTER, messages.Pulse(1, ()))
    True
    >>> permitted(Peer("w1", Role.WORKER), Role.MASTER, messages.Greet(1))
    False
    """
    kind = type(message)
    if kind not in sayings(sender.role, receiver):
        return False
    # A master's vote counts by the name in the message.
    return kind is not Message or message.source == sender.id
