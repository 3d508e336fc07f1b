"""The pictures of agents and locks in a view. Each appears once it has something to show.

They are the view's `fixed` data, and are sent only when they have changed, so an idle one costs no bandwidth.
"""

from __future__ import annotations

import math
import time
import weakref
from typing import Any, Final

import msgspec

from agentflow.notebook.live.agents import AgentsSection
from agentflow.notebook.live.locks import LocksSection
from agentflow.notebook.live.scene import BYTES_PER_SECOND, ClusterReading

LEAST_SECS: Final = 0.25


class Sections:
    """Updates the sections of one view within its bandwidth, on the feed's thread."""

    def __init__(self, **sections: AgentsSection | LocksSection) -> None:
        self._sections = sections
        self._due = -math.inf
        self._seen: weakref.WeakSet[ClusterReading] = weakref.WeakSet()
        self.data: dict[str, Any] = dict.fromkeys(sections)

    def update(self, reading: ClusterReading) -> bool:
        """Bring `data` up to date if that is due, and return whether it has changed."""
        now = time.monotonic()
        # The last reading of a cluster cannot be put off, and the feed repeats it until nothing changes.
        if reading in self._seen or (now < self._due and not reading.cluster.closed):
            return False
        self._seen.add(reading)
        data = {name: section.snapshot(reading) for name, section in self._sections.items()}
        if data == self.data:
            return False
        self.data = data
        self._due = now + max(LEAST_SECS, len(msgspec.json.encode(data)) / BYTES_PER_SECOND)
        return True
