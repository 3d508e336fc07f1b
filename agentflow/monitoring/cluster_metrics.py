"""The metrics of a whole cluster, whatever its nodes are.

Law: a cluster has one meter, made when its metrics are first read.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Iterator
from typing import Final

from tornado.web import Application

from agentflow._util.views import at_end
from agentflow.deploy.realtime_backend import RealtimeBackend
from agentflow.ids import NodeId
from agentflow.monitoring.meter import Meter
from agentflow.monitoring.metrics import MetricsPage, text_of
from agentflow.monitoring.metrics_samples import Reading, Sample, unpack_reading
from agentflow.transport.http import WebServer
from agentflow.transport.tcp import Tally

__all__ = ["MetricsServer", "metrics_of", "serve"]

REST: Final = "other"
"""The value of `node` for clients, agents and nodes of people's own, and for the locks of a notebook's process."""

_servers: Final[weakref.WeakKeyDictionary[RealtimeBackend, dict[str, MetricsServer]]] = (
    weakref.WeakKeyDictionary()
)


class MetricsServer:
    """Serves the metrics of a cluster until it is closed.

    Attributes
    ----------
    url : str
        What Prometheus reads.
    is_closed : bool
        Whether it serves no more.
    """

    def __init__(self, backend: RealtimeBackend, listen: str | int) -> None:
        known = weakref.ref(backend)

        async def read() -> str:
            there = known()
            assert there is not None, "the server ends with its cluster"
            return await asyncio.to_thread(metrics_of, there)

        application = Application([("/metrics", MetricsPage, {"read": read})], log_function=lambda _: None)
        self.is_closed = False
        self._server = WebServer(application, listen)
        self.url = f"{self._server.url}/metrics"

    def close(self) -> None:
        """Serve them no more."""
        self.is_closed = True
        self._server.close()

    def __repr__(self) -> str:
        return f"<metrics at {self.url}>"


def serve(backend: RealtimeBackend, listen: str | int) -> MetricsServer:
    """Serve a cluster's metrics; at a place where they are served already, it is the same server."""
    servers, place = _servers.setdefault(backend, {}), str(listen)
    if place not in servers or servers[place].is_closed:
        servers[place] = server = MetricsServer(backend, listen)
        at_end(backend, server.close)
    return servers[place]


def metrics_of(backend: RealtimeBackend) -> str:
    """Write the metrics of all nodes of a cluster."""
    meter = backend.meter or backend.driver.call(_meter_for, backend)
    meter.catch_up()  # here, so that the nodes need not wait for it
    told = backend.process_metrics()
    readings = [unpack_reading(each) for each in told.values() if each is not None]
    silent = [node for node, each in told.items() if each is None]
    roles = _roles(backend)
    down = Reading(tuple(Sample("node_up", (node, roles[node]), 0.0) for node in silent if node in roles))
    return text_of([backend.driver.call(meter.read), *readings, down])


def _roles(backend: RealtimeBackend) -> dict[NodeId, str]:
    deployment = backend.deployment
    return {
        **dict.fromkeys(deployment.master_ids, "master"),
        **dict.fromkeys(deployment.worker_specs, "worker"),
    }


def _meter_for(backend: RealtimeBackend) -> Meter:
    meter: Meter | None = backend.meter
    if meter is not None:  # another thread was first
        return meter
    known = weakref.ref(backend)

    def there() -> RealtimeBackend:
        found = known()
        assert found is not None, "a cluster reads its own meter"
        return found

    def refused() -> Iterator[Tally]:
        elsewhere = _roles(there())
        for node, tallies in there().refusals().items():
            if node not in elsewhere:
                yield from tallies

    host, locks = backend.deployment.host, backend.locks.tally
    has_peers = bool(backend.refusals())  # where all nodes are in one process, nobody connects
    meter = backend.meter = Meter(
        host, lambda: _roles(there()), REST, locks=locks, refused=refused if has_peers else None
    )
    return meter
