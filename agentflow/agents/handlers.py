"""Maps message types and subjects to an agent's handlers.

Exactly one handler receives a message: the newest one with a matching subject pattern, else the one for
its type, else the default. Registering a handler for the same topic replaces the old one, so a notebook
cell can be rerun.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, Final

from agentflow.core.agents.messages import AgentMessage, MessageType
from agentflow.core.agents.subjects import as_pattern, matches

Handler = Callable[[AgentMessage], Any]

MESSAGE_TYPES: Final = frozenset(MessageType)


def as_topic(word: Any) -> str:
    """Validate a message type or a subject pattern, and return it as a plain string.

    Examples
    --------
    >>> as_topic(MessageType.HEARTBEAT), as_topic("sensors.*")
    ('heartbeat', 'sensors.*')
    """
    return str(MessageType(word)) if isinstance(word, str) and word in MESSAGE_TYPES else as_pattern(word)


class Handlers:
    """An agent's handlers."""

    def __init__(self) -> None:
        self._by_type: dict[str, tuple[Handler, bool]] = {}
        self._by_pattern: dict[str, tuple[Handler, bool]] = {}
        self._default: tuple[Handler, bool] | None = None

    def add(self, fn: Handler, topics: tuple[str, ...]) -> tuple[str, ...]:
        """Register a handler; return those of its topics that are subject patterns."""
        if any(map(inspect.isasyncgenfunction, _callables(fn))):
            fn = _as_coroutine_function(fn)
        entry = (fn, not _is_async(fn))
        if not topics:
            self._default = entry
        patterns = []
        for topic in topics:
            if topic in MESSAGE_TYPES:
                self._by_type[topic] = entry
            else:
                patterns.append(topic)
                others = {key: value for key, value in self._by_pattern.items() if key != topic}
                self._by_pattern = {topic: entry, **others}
        return tuple(patterns)

    def find(self, message: AgentMessage) -> tuple[Handler, bool] | None:
        """Return the handler for a message and whether it is synchronous, or None if there is no handler."""
        if message.subject:
            for pattern, entry in self._by_pattern.items():
                if matches(pattern, message.subject):
                    return entry
        return self._by_type.get(message.msg_type, self._default)

    def topics(self) -> tuple[str, ...]:
        """Return every topic that has a handler."""
        return (*self._by_pattern, *self._by_type, *(("everything else",) if self._default else ()))


def _is_async(fn: Any) -> bool:
    return any(map(inspect.iscoroutinefunction, _callables(fn)))


def _callables(fn: Any) -> tuple[Any, Any]:
    """Return a callable and its `__call__`, so that callable objects are inspected too."""
    return fn, getattr(fn, "__call__", None)  # noqa: B004


def _as_coroutine_function(fn: Handler) -> Handler:
    """Wrap an async generator function: calling it never blocks, so it needs no thread."""

    async def make_generator(message: AgentMessage) -> Any:
        return fn(message)

    return make_generator
