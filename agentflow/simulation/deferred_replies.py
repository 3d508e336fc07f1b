"""Holds the replies to commands until the end of the step in which they arrive.

Their callbacks make requests, and a replay can repeat those only between steps.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from agentflow.backends.backend import Callback
from agentflow.simulation.world import World


class DeferredReplies:
    """The replies that are still to come; it is true while there are any. The backend's `turn` guards it."""

    def __init__(self) -> None:
        self._awaited: dict[Callback, World] = {}
        self._arrived: deque[tuple[Callback, Any, bool]] = deque()

    def __bool__(self) -> bool:
        return bool(self._awaited)

    def defer(self, world: World, callback: Callback) -> Callback:
        """Return a callback that leaves its replies to `pass_on`."""
        self._awaited[callback] = world
        return lambda reply, final: self._arrived.append((callback, reply, final))

    def pass_on(self, world: World) -> None:
        """Call the callbacks of the replies that have arrived. Those of a world that was rewound are dropped."""
        self._awaited = {callback: its for callback, its in self._awaited.items() if its is world}
        while self._arrived:
            callback, reply, final = self._arrived.popleft()
            if callback in self._awaited:
                if final:
                    del self._awaited[callback]
                callback(reply, final)
