"""What messages carry: plain data, copied and checked before it is sent."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from agentflow.core.agents.messages import plain

if TYPE_CHECKING:
    from agentflow.agents.bus import Bus

__all__ = ["SCALAR", "as_content"]

SCALAR = frozenset((str, int, float, bool, type(None), bytes))
"""The types of content that need no copy."""


def as_content(value: Any, bus: Bus, what: str = "a message's content") -> Any:
    """Check and copy plain data that is to be sent."""
    codec = bus.codec
    if value.__class__ in SCALAR and codec is None:
        return value
    value = plain(value, what)
    if codec is not None:
        from agentflow.errors import InvalidConfig
        from agentflow.transport.codec import MessageCodec

        try:
            # By itself: within a message of agentflow's it goes through its bytes, whatever carries it.
            MessageCodec().encode(value)
        except (TypeError, ValueError, OverflowError) as error:
            raise InvalidConfig(f"{what} cannot be encoded: {error}", field="content") from None
    return value
