"""The lanes of a cluster's locks, as a part of the panel and of `watch("locks")`."""

from __future__ import annotations

import time
from functools import partial
from typing import Any, Final

from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.ids import CLIENT
from agentflow.notebook.html import image
from agentflow.notebook.live.scene import ClusterReading, Pace
from agentflow.notebook.pictures import leases
from agentflow.observe.status.lease_chart import LeaseChart, lease_chart, lease_version
from agentflow.runtime.host import Host
from agentflow.runtime.wait import PATIENCE_SECS, within

LANES: Final = 5
CLOCK_SECS: Final = 1.0
"""How often held locks are redrawn while nothing happens but the passing of time."""


class LocksSection:
    """Draws the lanes for one view, on the feed's thread. While no lock is held or awaited, it draws nothing anew."""

    def __init__(self, lanes: int = LANES) -> None:
        self._lanes = lanes
        self._pace = Pace(share=0.02, least_secs=0.3)
        self._version: object = None
        self._redraw_at: float | None = None
        self._data: dict[str, Any] | None = None

    def snapshot(self, reading: ClusterReading) -> dict[str, Any] | None:
        """Return the drawing, or None if no lock has been used."""
        backend = backend_of(reading.cluster)
        if (version := lease_version(backend)) is None:
            return None
        has_aged = self._redraw_at is not None and time.monotonic() >= self._redraw_at
        # The last snapshot of a cluster cannot be put off.
        if backend.closed or (self._pace.is_due and (version != self._version or has_aged)):
            with self._pace.spending(reading):
                chart = lease_chart(backend, self._lanes)
                body, height = leases.lanes(chart, leases.WIDE)
            self._data = {
                "text": leases.summary(chart),
                "svg": body,
                "size": [leases.WIDE, height],
                "buttons": backend.read(lambda: _buttons(chart, backend.deployment.host)),
            }
            self._version = version
            self._redraw_at = time.monotonic() + CLOCK_SECS if chart.is_active else None
        return self._data

    @staticmethod
    def still(cluster: ClusterAPI, lanes: int = LANES) -> str:
        """Return the picture as HTML, or "" if no lock has been used or the cluster's loop does not respond."""
        backend = backend_of(cluster)
        if lease_version(backend) is None:
            return ""
        read = partial(lease_chart, backend, lanes)
        chart = read() if backend.moves_time or backend.closed else within(PATIENCE_SECS, read)
        if chart is None:
            return ""
        return image(leases.leases_svg(chart), f"locks: {leases.summary(chart)}")


def _buttons(chart: LeaseChart, host: Host) -> list[tuple[str, str]]:
    """Offer to pause each node that holds a lock, and to resume each paused one that held any."""
    shown = [lease for lane in chart.lanes for lease in lane.leases if lease.is_reported]
    holding = {lease.holder.owner for lease in shown if lease.ending == "held"}
    nodes = {lease.holder.owner for lease in shown}.intersection(host.nodes) - {CLIENT}
    states = {node: host.state(node) for node in sorted(nodes)}
    return [
        *(("pause", node) for node, state in states.items() if state == "up" and node in holding),
        *(("resume", node) for node, state in states.items() if state == "paused"),
    ]
