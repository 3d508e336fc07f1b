"""The transport protocols that the runtime uses: `Wires` models the network, and `Codec` encodes messages."""

from __future__ import annotations

import random
from typing import Any, Protocol, TypeAlias

Plan: TypeAlias = tuple[tuple[float, ...], str]
"""The delay in seconds of each copy of a message (none if it is lost), and the reason for a loss."""


class Wires(Protocol):
    """A model of the network between the nodes of one host."""

    version: int
    """Incremented on every change, so that the host can record changes in the trace."""

    severed: bool
    """Whether any link is cut. If False, `blocked` returns "" for all nodes."""

    is_plain: bool
    """Whether every message arrives once and in order. If True, `delay` can be used in place of `plan`."""

    def plan(
        self, source: str, destination: str, now: float, rng: random.Random, traffic: Any = None
    ) -> Plan:
        """Decide when a message sent now arrives, or that it is lost. `traffic` tracks the messages in flight."""
        ...

    def delay(self, source: str, destination: str, now: float, rng: random.Random, traffic: Any) -> float:
        """Return the delay of a message sent now. Valid only while `is_plain` is true."""
        ...

    def blocked(self, source: str, destination: str) -> str:
        """Return why messages from `source` cannot reach `destination`, or "" if they can."""
        ...

    def describe(self) -> dict[str, Any]:
        """Return the settings that differ from a perfect network, as plain data."""
        ...


class Codec(Protocol):
    """Encodes messages to bytes and decodes them."""

    def encode(self, message: Any) -> bytes:
        """Encode a message."""
        ...

    def decode(self, data: bytes) -> Any:
        """Decode a message."""
        ...
