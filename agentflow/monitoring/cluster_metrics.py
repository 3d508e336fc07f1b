"""Collects and serves the metrics of a whole cluster, whether its nodes run in this process or in others.

A cluster has one `Meter`, which is created when its metrics are first read.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Iterator
from typing import Final

from tornado.web import Application

from agentflow._util.views import at_end
from agentflow.backends.realtime_backend import RealtimeBackend
from agentflow.ids import NodeId
from agentflow.monitoring.meter import Meter
from agentflow.monitoring.metrics import MetricsPage, text_of
from agentflow.monitoring.metrics_samples import Reading, Sample, unpack_reading
from agentflow.transport.http import WebServer
from agentflow.transport.tcp import Tally

REST: Final = "other"
"""The `node` label of clients, agents, custom nodes and the locks of this process."""

_servers: Final[weakref.WeakKeyDictionary[RealtimeBackend, dict[str, MetricsServer]]] = (
    weakref.WeakKeyDictionary()
)


class MetricsServer:
    """An HTTP server for the metrics of a cluster.

    Attributes
    ----------
    url : str
        The URL for Prometheus to scrape.
    is_closed : bool
        Whether the server has stopped.
    """

    def __init__(self, backend: RealtimeBackend, listen: str | int) -> None:
        reference = weakref.ref(backend)

        async def read() -> str:
            found = reference()
            assert found is not None, "the server ends with its cluster"
            return await asyncio.to_thread(metrics_of, found)

        application = Application([("/metrics", MetricsPage, {"read": read})], log_function=lambda _: None)
        self.is_closed = False
        self._server = WebServer(application, listen)
        self.url = f"{self._server.url}/metrics"

    def close(self) -> None:
        """Stop the server."""
        self.is_closed = True
        self._server.close()

    def __repr__(self) -> str:
        return f"<metrics at {self.url}>"


def serve(backend: RealtimeBackend, listen: str | int) -> MetricsServer:
    """Start serving a cluster's metrics, or return the server that is already running at this address."""
    servers, address = _servers.setdefault(backend, {}), str(listen)
    if address not in servers or servers[address].is_closed:
        servers[address] = server = MetricsServer(backend, listen)
        at_end(backend, server.close)
    return servers[address]


def metrics_of(backend: RealtimeBackend) -> str:
    """Return the metrics of all nodes of a cluster, in Prometheus' text format."""
    meter = backend.meter or backend.driver.call(_meter_for, backend)
    meter.catch_up()  # in this thread, so that the event loop is not blocked
    replies = backend.process_metrics()
    readings = [unpack_reading(each) for each in replies.values() if each is not None]
    silent = [node for node, each in replies.items() if each is None]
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
    if meter is not None:  # another thread has just created it
        return meter
    owner: RealtimeBackend = weakref.proxy(backend)  # only the cluster reads its meter

    def refused() -> Iterator[Tally]:
        processes = _roles(owner)
        for node, tallies in owner.refusals().items():
            if node not in processes:
                yield from tallies

    host, locks = backend.deployment.host, backend.locks.tally
    has_peers = bool(backend.refusals())  # a cluster in one process accepts no connections
    meter = backend.meter = Meter(
        host, lambda: _roles(owner), REST, locks=locks, refused=refused if has_peers else None
    )
    return meter
