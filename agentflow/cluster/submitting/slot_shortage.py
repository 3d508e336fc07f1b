"""Counts a cluster's slots, and says so when they are too few to reach a `max_running=`."""

from __future__ import annotations

import logging
import math
from collections import Counter

from agentflow._util.text import plural
from agentflow.backends.backend import Backend
from agentflow.backends.extra_slots import MAX_THREADS
from agentflow.core.control.commands import Cap, SubmitRun
from agentflow.executors.adapter import MAX_DEPTH

_log = logging.getLogger("agentflow")


class SlotShortage:
    """Reports each cap of one cluster once. Any thread may call it; a race only repeats the line."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._reported: set[Cap] = set()

    def check(self, command: SubmitRun) -> None:
        """Log a warning if the slots will limit a run's calls before their cap does."""
        counts = Counter(command.option_of or {0: len(command.ids)})
        for at, options in enumerate(command.options):
            cap = options.cap
            if cap is None or options.share is not None or cap in self._reported:
                continue
            calls = math.ceil(counts[at] / options.joint.size) if options.joint else counts[at]
            wanted = min(cap.count, calls)
            if wanted > 1:  # a single call is not worth reading the cluster's state
                self._compare(cap, wanted, options.group)

    def _compare(self, cap: Cap, wanted: int, group: str | None) -> None:
        slots = count_slots(self._backend, group, with_drained=True)
        remedy = "Add workers, raise max_workers= or max_tasks="
        if self._backend.adds_slots(group):
            slots, remedy = max(slots, MAX_THREADS), "Set max_tasks="
        if slots < wanted:
            self._reported.add(cap)
            _log.warning(
                "max_running=%d of %s is limited by the cluster's %s, since each call takes one. "
                "%s, or use an async def function, whose calls share a slot",
                cap.count,
                cap.function,
                plural(slots, "slot"),
                remedy,
            )


def count_slots(backend: Backend, group: str | None, *, with_drained: bool = False) -> int:
    """Return the slots of the workers that take the tasks of a group, or those without one; at least 1.

    `with_drained` adds the slots that `resume` would bring back, for a decision that lasts as long as a run.
    """

    def count() -> int:
        specs, workers = backend.deployment.worker_specs, backend.plane().workers
        able = [node for node in workers.values() if node.takes_tasks or (with_drained and node.alive)]
        slots = sum(min(node.slots, MAX_DEPTH * node.parallelism) for node in able if node.serves(group))
        # Workers register a moment after they have started.
        starting = [specs[name] for name in specs.keys() - workers.keys()]
        return slots + sum(spec.max_tasks for spec in starting if spec.serves(group))

    return max(1, backend.read(count))
