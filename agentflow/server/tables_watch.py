"""A master watches the size of its tables: clients go by it when they refuse new work."""

from __future__ import annotations

import logging
import math
from typing import Final

from agentflow.core.control.snapshot import save
from agentflow.core.nodes.master import Master
from agentflow.remote.submission_checks import MAKE_ROOM, TABLES_BYTES

__all__ = ["TablesWatch"]

_log = logging.getLogger("agentflow")

MEASURE_SECS: Final = 20.0
"""How often tables that are full are measured, if they have changed."""


class TablesWatch:
    """Says so when the tables grow large, and measures those that are full again: no image of them is due for long."""

    def __init__(self) -> None:
        self._measured_at = -math.inf
        self._measured_index = 0
        self._warned_of_bytes = 0

    def look(self, master: Master, now: float) -> None:
        """Do what is due."""
        since, applied = master.compaction, master.raft.applied
        is_stale = applied != self._measured_index and now - self._measured_at >= MEASURE_SECS
        if since.image_bytes > TABLES_BYTES and is_stale:
            self._measured_at, self._measured_index = now, applied
            since.image_bytes = len(save(master.plane))
        size = since.image_bytes
        if size > TABLES_BYTES // 3 and size != self._warned_of_bytes:
            self._warned_of_bytes = size
            said = "the tables of %s have %.0f MB, and take nothing new past %.0f MB: %s"
            _log.warning(
                said, master.id, size / 1e6, TABLES_BYTES / 1e6, MAKE_ROOM, extra={"node": master.id}
            )
