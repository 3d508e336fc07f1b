"""Takes the values of unreferenced runs off Dask and Ray, since an adaptive cluster keeps each worker that holds one.

Such runs are within `keep_bytes`. Their results stay readable as after the cluster is closed: see `detach_some`. Any other
value is recomputed if it is read.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Collection, Iterable
from typing import Final, NamedTuple

from agentflow.backends.realtime_backend import RealtimeBackend
from agentflow.errors import ObjectLost
from agentflow.executors.timeouts import Alarms
from agentflow.ids import AttemptId, RunId
from agentflow.objects.base import Key
from agentflow.objects.engine_values import EngineValue, detach_some, leaves

LINGER_SECS: Final = 5.0
"""How long an unreferenced run stays on its engine. In a loop, later runs displace it by then or reuse its arguments."""


class Leftover(NamedTuple):
    """The attempts of a run, those whose values other runs have too, and the keys of its calls."""

    own: Collection[AttemptId]
    shared: Collection[AttemptId]
    payloads: Collection[Key]


class EngineLeftovers:
    """Frees engines of the runs that stay unreferenced. The loop owns it, and fetches on other threads.

    Parameters
    ----------
    backend : RealtimeBackend
        The cluster.
    find : callable
        Returns what a run has in the store, or None if it was freed or is in use again.
    """

    def __init__(self, backend: RealtimeBackend, find: Callable[[RunId], Leftover | None]) -> None:
        self._backend = backend
        self._find = find
        self._due: dict[RunId, float] = {}

    def add(self, run: RunId) -> None:
        """Note that a run has become unreferenced."""
        if not self._due:
            self._backend.driver.after(LINGER_SECS, self._sweep)
        self._due[run] = time.monotonic() + LINGER_SECS

    def _sweep(self) -> None:
        now = time.monotonic()
        due = [run for run, at in self._due.items() if at <= now]
        self._due = {run: at for run, at in self._due.items() if at > now}
        if self._due:
            self._backend.driver.after(LINGER_SECS / 2, self._sweep)
        if leftovers := list(filter(None, map(self._find, due))):
            Alarms.aside(self._vacate, leftovers)

    def _vacate(self, leftovers: list[Leftover]) -> None:
        objects = self._backend.calls.objects
        for own, shared, payloads in leftovers:
            values = self._on_engine(own) - self._on_engine(shared)
            detach_some(values)
            for each in values:
                each.leave_engine()
            for attempt in own:
                objects.derived(("value", attempt)).clear()
            for key in payloads:
                with contextlib.suppress(ObjectLost):  # it was released, and its arguments with it
                    objects.get(key).shipped.clear()

    def _on_engine(self, attempts: Iterable[AttemptId]) -> set[EngineValue]:
        objects = self._backend.calls.objects
        return set(leaves(objects.on_engine(("value", attempt)) for attempt in attempts))
