"""The members of a bus and their subscriptions, shared by all its agents.

Invariant: readers always see a consistent table. Every change builds a new one and swaps it in
atomically, so any thread may read while another subscribes.

It has the role of the interest graph in nats-server. Faults affect messages, not the directory: an agent
that is down or partitioned is still listed, and messages to it are lost on the network, where the trace
shows them.
"""

from __future__ import annotations

from agentflow.core.agents.messages import MessageType
from agentflow.core.agents.subjects import EMPTY, Branch
from agentflow.ids import NodeId


class Directory:
    """The agents of a bus and their subscriptions.

    Examples
    --------
    >>> directory = Directory()
    >>> directory.join("a"), directory.join("b")
    (1, 1)
    >>> directory.subscribe("b", ("sensors.*",))
    >>> directory.route("sensors.room1", MessageType.NOTIFICATION)
    ('b',)
    >>> directory.others("a")
    ('b',)
    """

    def __init__(self) -> None:
        self.agents: tuple[NodeId, ...] = ()
        self.present: frozenset[NodeId] = frozenset()
        self._tree: Branch = EMPTY
        self._patterns: dict[NodeId, tuple[str, ...]] = {}
        self._lives: dict[NodeId, int] = {}
        self._last_seqs: dict[NodeId, dict[NodeId, int]] = {}

    # --- members ----------------------------------------------------------------------------------------

    def join(self, who: NodeId) -> int:
        """Register a starting agent, and return its *life*: how often an agent of this name has started."""
        if who not in self.present:
            self.agents = (*self.agents, who)
            self.present = self.present | {who}
        self._lives[who] = life = self._lives.get(who, 0) + 1
        return life

    def leave(self, who: NodeId) -> None:
        """Remove an agent and its subscriptions, but keep the sequence numbers that it has seen."""
        self.unsubscribe(who)
        self.agents = tuple(name for name in self.agents if name != who)
        self.present = self.present - {who}

    def add_remote(self, who: NodeId) -> None:
        """Add an agent of another process, whose sequence numbers start afresh."""
        self.remove_remote(who)
        self.agents = (*self.agents, who)
        self.present = self.present | {who}

    def remove_remote(self, who: NodeId) -> None:
        """Remove an agent of another process, and the sequence numbers seen from it."""
        self.leave(who)
        for last_seqs in self._last_seqs.values():
            last_seqs.pop(who, None)

    def others(self, who: NodeId) -> tuple[NodeId, ...]:
        """Return all agents except the given one."""
        return tuple(name for name in self.agents if name != who)

    def last_seqs(self, who: NodeId) -> dict[NodeId, int]:
        """Return the highest sequence number that an agent has seen from each sender; it survives crashes."""
        return self._last_seqs.setdefault(who, {})

    # --- subscriptions ------------------------------------------------------------------------------------

    def subscribe(self, who: NodeId, patterns: tuple[str, ...]) -> None:
        """Subscribe an agent to subject patterns and message types."""
        tree = self._tree
        for pattern in patterns:
            tree = tree.add(pattern, who)
        self._tree = tree
        known = self._patterns.get(who, ())
        self._patterns = {**self._patterns, who: tuple(dict.fromkeys((*known, *patterns)))}

    def unsubscribe(self, who: NodeId, patterns: tuple[str, ...] | None = None) -> None:
        """Remove the given subscriptions of an agent, or all of them."""
        known = self._patterns.get(who, ())
        gone = known if patterns is None else patterns
        tree = self._tree
        for pattern in gone:
            tree = tree.remove(pattern, who)
        self._tree = tree
        kept = tuple(pattern for pattern in known if pattern not in gone)
        rest = {name: value for name, value in self._patterns.items() if name != who}
        self._patterns = {**rest, who: kept} if kept else rest

    def subscriptions(self, who: NodeId) -> tuple[str, ...]:
        """Return an agent's subscriptions, oldest first."""
        return self._patterns.get(who, ())

    def route(self, subject: str, msg_type: MessageType) -> tuple[NodeId, ...]:
        """Return the recipients of a published message, each once, however many of its patterns match.

        They are the agents with a pattern that matches the subject, and those subscribed to the message's type.
        """
        tree = self._tree
        found = tree.find(subject)
        by_type = tree.branches.get(msg_type)
        if by_type is not None:
            found.update(by_type.here)
        return tuple(sorted(found))
