"""What a node with callbacks may do, and all it may know of the world.

Law: nothing happens while a callback runs. What it does is collected here, and performed when it has returned.
"""

from __future__ import annotations

import copy
import math
import random
from typing import Any, Final

from agentflow._util import numeric
from agentflow.core.machine import Answer, Effect, Note, Send
from agentflow.core.stable import Remembered
from agentflow.core.value_copies import CopyMemo
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId

__all__ = ["ATOMS", "Context", "ContextState", "plain_copy", "state_of"]

ATOMS: Final[frozenset[type]] = frozenset({str, int, float, bool, bytes, type(None)})
"""What has no parts that could change is not copied."""


class Context:
    """What a node may do, and all it may know of the world; handed to every callback.

    Attributes
    ----------
    id : str
        The node's own name.
    peers : tuple of str
        The names of all others.
    now : float
        The node's own clock, in seconds; it may be wrong.
    random : random.Random
        Chance, fixed by the seed of the run.
    request : int or None
        In `on_local`, what to hand to `reply(..., to=request)` later; else None.
    """

    def __init__(self, node_id: NodeId, peers: tuple[NodeId, ...], rng: random.Random, now: float) -> None:
        self._state = ContextState(now, rng)
        self.id = node_id
        self.peers = peers
        self.random = rng
        self.now = now
        self.request: int | None = None

    def send(self, to: NodeId, msg: Any) -> None:
        """Send a copy of `msg` to one node, oneself included; it may be lost.

        What arrives is what was sent: tuples as tuples, your own classes as themselves. Neither side sees what
        the other does to its copy.
        """
        if type(to) is not str and not isinstance(to, str):
            raise InvalidConfig(f"a message goes to a node by its name, not to {to!r}", field="to")
        self._state.effects.append(Send(to, msg if type(msg) in ATOMS else plain_copy(msg)))

    def broadcast(self, msg: Any) -> None:
        """Send a copy of `msg` to every peer."""
        for peer in self.peers:
            self.send(peer, msg)

    def reply(self, msg: Any, to: int | None = None) -> None:
        """Answer whoever is asking: the sender of the message, or the node's user.

        Parameters
        ----------
        msg : Any
            The answer.
        to : int, optional
            The `ctx.request` of an earlier `on_local`, to answer that one now.
        """
        if to is None and self.request is None and self._state.source is not None:
            self._state.effects.append(
                Send(self._state.source, msg if type(msg) in ATOMS else plain_copy(msg))
            )
            return
        if isinstance(to, str):
            raise InvalidConfig(
                f"reply(to=...) takes the ctx.request of an on_local, not {to!r}; send({to!r}, ...) speaks to a node",
                field="to",
            )
        token = self.request if to is None else to
        if token is not None:
            self._state.effects.append(Answer(token, plain_copy(msg)))
        else:
            raise InvalidConfig(
                "nobody is asking here; keep ctx.request in on_local and reply(..., to=request)"
            )

    def set_timer(self, name: str, seconds: float) -> None:
        """Have `on_timer(name, ctx)` called in so many seconds, in place of the time set before.

        A crash takes the timers away: `on_recover` sets them again, or `on_start` where there is no `on_recover`.
        """
        delay = numeric.seconds(seconds)
        if delay is None or not 0 <= delay < math.inf:
            raise InvalidConfig(f"timer {name!r} cannot ring in {seconds!r} seconds; give a number from 0 up")
        # Behind those set before it: in which order timers were set says which of them can ring first.
        state = self._state
        state.timers.pop(name, None)
        state.timers[name] = state.now + delay

    def set_timer_once(self, name: str, seconds: float) -> None:
        """Set the timer unless it is set already."""
        if name not in self._state.timers:
            self.set_timer(name, seconds)

    def cancel_timer(self, name: str) -> None:
        """Have the timer not ring; nothing happens if it is not set."""
        self._state.timers.pop(name, None)

    def log(self, text: str, **facts: Any) -> None:
        """Put a line into the trace."""
        self._state.effects.append(Note("log", {"text": text, **CopyMemo().of(facts)}))

    def decide(self, value: Any) -> None:
        """Put a decision into the trace, where judges look for it."""
        self._state.effects.append(Note("decide", CopyMemo().of(value)))


class ContextState:
    """The side of a `Context` that faces the runtime; user code does not see it.

    Attributes
    ----------
    now : float
        The node's clock. The model checker watches reads of `ctx.now`, but not of this.
    random : random.Random
        The seeded generator that the context was created with.
    source : str or None
        The sender of the message that is being handled.
    timers : dict
        The due time of each pending timer, in the order in which the timers were set.
    effects : list
        The effects that callbacks have requested and the machine has not collected yet.
    """

    __slots__ = ("effects", "now", "random", "source", "timers")

    def __init__(self, now: float, rng: random.Random) -> None:
        self.now = now
        self.random = rng
        self.source: NodeId | None = None
        self.timers: dict[str, float] = {}
        self.effects: list[Effect] = []


def state_of(ctx: Context) -> ContextState:
    """Return the runtime's side of a context.

    This is a function so that the attributes of `ctx` are exactly the API that nodes may use.
    """
    return ctx._state


def plain_copy(value: Any) -> Any:
    """Copy a message, so that sender and receiver share nothing.

    Raises
    ------
    InvalidConfig
        If a set is in it: its order differs from process to process, and with it the run. Or if it holds what
        cannot be copied.

    Examples
    --------
    >>> plain_copy({"votes": ["a"]})
    {'votes': ['a']}
    >>> plain_copy({"votes": {"a"}})
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: a set has no order that would be the same in every run; ...
    """
    kind = value.__class__
    if kind in ATOMS:
        return value
    if kind is dict or kind is Remembered:
        for key, item in value.items():
            if type(key) is not str or type(item) not in ATOMS:
                break
        else:
            return dict(value)  # as most messages are
        return {
            key if type(key) in ATOMS else plain_copy(key): item if type(item) in ATOMS else plain_copy(item)
            for key, item in value.items()
        }
    if kind is list:
        return [item if type(item) in ATOMS else plain_copy(item) for item in value]
    if kind is tuple:
        return tuple([item if type(item) in ATOMS else plain_copy(item) for item in value])
    if kind in (set, frozenset):
        raise InvalidConfig(
            "a set has no order that would be the same in every run; send sorted(...) instead",
            field="message",
        )
    try:
        return copy.deepcopy(value)
    except TypeError as error:
        raise InvalidConfig(
            f"a {kind.__name__} cannot be sent: {error}. Send data: numbers, text, lists, dicts, dataclasses",
            field="message",
        ) from error
