"""`AgentProxy`: what a task in another process gets in place of an agent.

Stored runs refer to `agent_at` by name.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator
from typing import Any, Final, NoReturn

import msgspec

from agentflow._util.live_handles import LiveHandle
from agentflow.agents.call import Call
from agentflow.agents.proxies.connection import Arguments, Connection, connection_to
from agentflow.agents.proxies.messages import Reference
from agentflow.agents.proxies.server import owned_here
from agentflow.agents.stream import END, Stream
from agentflow.core.agents.messages import AgentMessage, plain
from agentflow.errors import Refused
from agentflow.execution.global_state.calls import note_handle_use

_WITH_CONTENT: Final = frozenset({"publish", "request", "request_all", "stream"})
"""The methods whose second parameter is `content`."""

_RETURN_CALLS: Final = frozenset(
    {
        "broadcast",
        "handle_message",
        "publish",
        "request",
        "request_all",
        "send_to_agent",
        "subscribe",
        "unsubscribe",
    }
)
_METHODS: Final = _RETURN_CALLS | {"cancel", "explain", "get_history", "stats", "stream"}
_PROPERTIES: Final = frozenset({"closed", "dead_letters", "peers", "subscriptions"})
_ONLY_IN_OWNER: Final = frozenset({"audit_to", "close", "on", "replay", "start"})


def agent_at(reference: Reference, agent_id: str) -> Any:
    """Return a proxy for an agent, or the agent itself in its owner."""
    return owned_here(reference) or AgentProxy(reference, agent_id)


class AgentProxy(LiveHandle):
    """Forwards the methods of an `AgentCommunication` to its owner. It is immutable."""

    def __init__(self, reference: Reference, agent_id: str) -> None:
        self._reference = reference
        self.id = agent_id

    def __getattr__(self, name: str) -> Any:
        if name in _METHODS:
            return functools.partial(self._forward, name)
        if name in _PROPERTIES:
            return self._connection().ask(self._reference, name, None)[1]
        if name in _ONLY_IN_OWNER:
            return lambda *args, **kwargs: self._refuse(name)
        if name == "frames":
            self._refuse(name)
        raise AttributeError(f"an agent has no attribute {name!r}", name=name, obj=self)

    def _connection(self) -> Connection:
        note_handle_use()
        return connection_to(self._reference)

    def _forward(self, name: str, /, *args: Any, **kwargs: Any) -> Any:
        arguments, connection = _sendable(name, args, kwargs), self._connection()
        if name in _RETURN_CALLS:
            return connection.start(self._reference, name, arguments)
        number, value = connection.ask(self._reference, name, arguments)
        return Stream(_RemoteParts(connection, number), value) if name == "stream" else value

    def _refuse(self, name: str) -> NoReturn:
        raise Refused(
            f"agent {self.id!r} lives in the program that created it, so a task in another process cannot use "
            f"`{name}`; do that in the program, and let the task send messages",
            agent=self.id,
        )

    def __enter__(self, *_: object) -> NoReturn:
        self._refuse("with")

    __exit__ = __aenter__ = __aexit__ = __enter__

    def __reduce__(self) -> tuple[Any, ...]:
        return agent_at, (self._reference, self.id)

    def __repr__(self) -> str:
        return f"<agent {self.id!r} of another process>"


def _sendable(method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Arguments:
    """Make contents plain here, so that they fail as on a thread, and the owner needs none of the task's classes."""

    def convert(parameter: int | str, value: Any) -> Any:
        if isinstance(value, AgentMessage):
            return msgspec.structs.replace(value, content=plain(value.content))
        if method in _WITH_CONTENT and parameter in (1, "content"):
            return plain(value)
        return tuple(value) if isinstance(value, Iterator) else value  # of names or topics

    return (
        tuple(convert(at, value) for at, value in enumerate(args)),
        {name: convert(name, value) for name, value in kwargs.items()},
    )


class _RemoteParts:
    """The `Parts` of a stream that the owner buffers until `close`. Any thread may use it."""

    def __init__(self, connection: Connection, number: int) -> None:
        self.bus = connection
        self.ended = False
        self._number = number

    def next(self) -> Call[Any]:
        return Call.ended(self.bus, END) if self.ended else self.bus.start(self._number, "next", ((), {}))

    def close(self) -> None:
        self.ended = True
        self.bus.cancel(self._number)
