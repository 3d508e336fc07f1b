"""Returns the memory of a large run to the operating system once the run is forgotten.

Dropping the references is not enough. A workflow and its handles refer to each other, and an idle program may never start a
full collection. The allocator then keeps the freed columns.
"""

from __future__ import annotations

import gc
import weakref
from typing import Final

from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.objects.allocators import trim
from agentflow.objects.upkeep import Upkeep

MANY_TASKS: Final = 100_000
"""A run of this many tasks takes about 70 MB, and much longer than a full collection."""

DELAY_SECS: Final = 1.5
"""The time within which the followers, and a client's copy of the tables, have usually forgotten the run too."""


class Reclaimer:
    """Collects garbage and trims the allocators, on a thread of its own. Any thread may call it."""

    def __init__(self) -> None:
        self._upkeep = Upkeep("agentflow-reclaim", DELAY_SECS)

    def note_forgotten(self, run: RunProgress) -> None:
        """If a run is large, reclaim its memory soon, and again when the program drops its handle."""
        if len(run.ids) >= MANY_TASKS:
            run.compact()
            self._upkeep.request(_reclaim)
            weakref.finalize(run, self._upkeep.request, _reclaim).atexit = False

    def close(self) -> None:
        """Do what is due, and end the thread."""
        self._upkeep.close()


def _reclaim() -> None:
    if gc.isenabled():
        gc.collect()
    trim()
