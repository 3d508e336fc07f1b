"""The metrics of a whole cluster, whatever its nodes are.

Law: a cluster has one meter, made when its metrics are first read.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from tornado.web import Application

from agentflow._util.views import at_end
from agentflow.ids import NodeId
from agentflow.monitoring.meter import Meter
from agentflow.monitoring.metrics import MetricsPage, text_of
from agentflow.monitoring.metrics_samples import Reading, Sample, unpack_reading
from agentflow.transport.http import WebServer
from agentflow.transport.tcp import Tally

if TYPE_CHECKING:
    from agentflow.cluster.cluster import Cluster

__all__ = ["MetricsServer", "metrics_of", "serve"]

REST: Final = "other"
"""The value of `node` for clients, agents and nodes of people's own, and for the locks of a notebook's process."""

_servers: Final[weakref.WeakKeyDictionary[Cluster, dict[str, MetricsServer]]] = weakref.WeakKeyDictionary()


class MetricsServer:
    """Serves the metrics of a cluster until it is closed.

    Attributes
    ----------
    url : str
        What Prometheus reads.
    is_closed : bool
        Whether it serves no more.
    """

    def __init__(self, cluster: Cluster, listen: str | int) -> None:
        known = weakref.ref(cluster)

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


def serve(cluster: Cluster, listen: str | int) -> MetricsServer:
    """Serve a cluster's metrics; at a place where they are served already, it is the same server."""
    servers, place = _servers.setdefault(cluster, {}), str(listen)
    if place not in servers or servers[place].is_closed:
        servers[place] = server = MetricsServer(cluster, listen)
        at_end(cluster, server.close)
    return servers[place]


def metrics_of(cluster: Cluster) -> str:
    """Write the metrics of all nodes of a cluster."""
    meter = cluster._meter or cluster._driver.call(_meter_for, cluster)
    meter.catch_up()  # here, so that the nodes need not wait for it
    told = cluster._measures()
    readings = [unpack_reading(each) for each in told.values() if each is not None]
    silent = [node for node, each in told.items() if each is None]
    roles = _roles(cluster)
    down = Reading(tuple(Sample("node_up", (node, roles[node]), 0.0) for node in silent if node in roles))
    return text_of([cluster._driver.call(meter.read), *readings, down])


def _roles(cluster: Cluster) -> dict[NodeId, str]:
    deployment = cluster._deployment
    return {
        **dict.fromkeys(deployment.master_ids, "master"),
        **dict.fromkeys(deployment.worker_specs, "worker"),
    }


def _meter_for(cluster: Cluster) -> Meter:
    if cluster._meter is not None:  # another thread was first
        return cluster._meter
    known = weakref.ref(cluster)

    def there() -> Cluster:
        found = known()
        assert found is not None, "a cluster reads its own meter"
        return found

    def refused() -> Iterator[Tally]:
        elsewhere = _roles(there())
        for node, tallies in there().refusals().items():
            if node not in elsewhere:
                yield from tallies

    host, locks = cluster._deployment.host, cluster._locks.tally
    has_peers = bool(cluster.refusals())  # where all nodes are in one process, nobody connects
    cluster._meter = Meter(
        host, lambda: _roles(there()), REST, locks=locks, refused=refused if has_peers else None
    )
    return cluster._meter
