"""Connects to a cluster on several machines, whose nodes cannot be started from here."""

from __future__ import annotations

import dataclasses
import secrets
from collections.abc import Callable, Coroutine, Iterable
from datetime import timedelta
from pathlib import Path
from typing import Any, Final, NamedTuple

from agentflow._util.text import plural
from agentflow.backends.masters import master_config
from agentflow.core.nodes.standing import Objection, Standing
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import NoQuorum, Refused, TimedOut
from agentflow.execution.worker.locks import ClusterLocks, UnsharedLocks
from agentflow.ids import NodeId
from agentflow.observe.diagnosis import diagnose_cluster
from agentflow.remote.backend import RemoteBackend, Site
from agentflow.remote.connected_nodes import REACH_SECS, ConnectedDeployment, ConnectedNodes, until
from agentflow.remote.mirrors import ask
from agentflow.remote.operations import ClusterInfoRequest
from agentflow.remote.relayed_bus import RelayedBus
from agentflow.remote.values import OBJECTS, AnnouncedValues
from agentflow.runtime.loops import LoopThread
from agentflow.transport.certificate_folder import began_at
from agentflow.transport.tcp import Address, Credentials, Links, Role, Roster
from agentflow.transport.tcp.first_contact import credentials_for, find_masters, wait_for_peer

CONTACT_SECS: Final = 15.0
"""The default timeout for the masters' first reply."""

REPORT_SECS: Final = 5.0
"""How long a new client waits for the state of the masters that replied."""

FIRST_WORKER_SECS: Final = 5.0
"""How long the first submission waits for a worker to report the URL of the object store."""

ELECTION_SECS: Final = 5.0
"""How long to wait for a leader that is not strictly needed, in case an election is in progress."""


@dataclasses.dataclass(frozen=True)
class Contact:
    """How to reach a cluster: the arguments that are specific to `connect`."""

    addresses: tuple[Address, ...]
    tls: Path
    objects: str | None = None
    timeout_s: float | None = CONTACT_SECS
    needs_leader: bool = True


class _Discovered(NamedTuple):
    """The information that the masters report on first contact."""

    raft: RaftConfig
    health: HealthCheckConfig
    answered: dict[NodeId, Address]
    """The masters that replied, with the addresses used from here."""
    internal: dict[NodeId, Address]
    """The masters' addresses as the nodes use them. They differ from the others where ports are forwarded."""


def open_connection(
    contact: Contact,
    *,
    name: str | None,
    locks: str | None,
    lock_ttl_secs: timedelta | float,
    trace_limit: int,
) -> RemoteBackend:
    """Connect to the masters and wait for a leader."""
    credentials = credentials_for(contact.tls, Role.CLIENT)
    shared_locks = ClusterLocks(locks, lock_ttl_secs) if locks else UnsharedLocks()
    loops = LoopThread.acquire()
    try:
        timeout_s = CONTACT_SECS if contact.timeout_s is None else contact.timeout_s
        found = loops.run(_discover(credentials, contact.addresses, timeout_s))
    finally:
        loops.release()
    backend = RemoteBackend(
        credentials,
        name=name or credentials.cluster.rpartition(".")[0],
        began=began_at(credentials.cluster),
        config=master_config(found.raft, found.health),
        # The store calls these only when it is first used, after `site` is assigned.
        values=AnnouncedValues(
            lambda: site.await_store_urls(), lambda: site.await_standing(), contact.objects
        ),
        locks=shared_locks,
        max_result_bytes=None,
        network=None,
        trace_limit=trace_limit,
        reopening="",
        make_bus=lambda backend: RelayedBus(backend.driver, backend, backend.process),
        make_site=lambda backend: ConnectedSite(backend, contact, found),
    )
    assert isinstance(backend.site, ConnectedSite)
    site: ConnectedSite = backend.site
    try:
        backend.read(backend.faults.adopt)
        # The leader may report first, and a master that has just replied must not be shown as down.
        backend.wait(None, lambda: site.are_up(found.answered), REPORT_SECS)
        if contact.needs_leader:
            site.ensure_running()
        else:
            site.await_leader()
    except BaseException:
        backend.close(shut_down=False)
        raise
    return backend


async def _discover(
    credentials: Credentials, addresses: tuple[Address, ...], timeout_s: float
) -> _Discovered:
    answered = await find_masters(credentials, addresses, timeout_s)
    process = f"{credentials.name}.{secrets.token_hex(4)}"
    links = Links(credentials, process, receive=lambda _: None, address_of=answered.get)
    try:
        for master in answered:
            links.keep(master)
        await wait_for_peer(links, timeout_s)
        # Every master is asked, because one that waits to be admitted is the only one that knows its own address.
        await until(lambda: len(links.peers()) == len(answered), REACH_SECS)
        infos = [await ask(links, peer.id, ClusterInfoRequest(), timeout_s) for peer in links.peers()]
    finally:
        await links.close()
    internal = {name: address for info in infos for name, address in info.masters.items()}
    return _Discovered(RaftConfig(**infos[0].raft), HealthCheckConfig(**infos[0].health), answered, internal)


class ConnectedSite(Site):
    """The nodes of a cluster on several machines."""

    nodes: ConnectedNodes
    deployment: ConnectedDeployment

    def __init__(self, backend: RemoteBackend, contact: Contact, found: _Discovered) -> None:
        self.stopped: list[NodeId] = []
        self._backend = backend
        self._contact = contact
        addresses = dict(sorted({**found.internal, **found.answered}.items()))
        self.nodes = backend.host.processes = ConnectedNodes(
            addresses, found.internal, backend.links, backend.mirrors
        )
        self.deployment = ConnectedDeployment(
            backend.host, self.nodes, backend.merged, raft=found.raft, health=found.health
        )

    def address_of(self, node_id: NodeId) -> Address | None:  # noqa: D102
        return self.nodes.address_of(node_id)

    def on_roster(self, master: NodeId, roster: Roster) -> None:  # noqa: D102
        if master in self.nodes.masters and not self._backend.history.refuses(master):
            self.deployment.follow_masters(roster)

    async def refresh(self, refresh_mirrors: Callable[[], Coroutine[Any, Any, None]]) -> None:  # noqa: D102
        await refresh_mirrors()
        self.deployment.follow()  # afterwards, because the workers are read from the masters' tables

    def are_up(self, masters: Iterable[NodeId]) -> bool:
        """Return whether these masters have reported their state, ignoring those that have left the cluster."""
        nodes = self.nodes
        return self._backend.read(
            lambda: all(nodes.state(each) == "up" for each in masters if each in nodes.masters)
        )

    def await_leader(self) -> bool:
        """Wait for a leader; return False on timeout."""
        timeout = self._contact.timeout_s if self._contact.needs_leader else ELECTION_SECS
        return self._backend.wait(None, lambda: self._backend.leader() is not None, timeout)

    def ensure_running(self) -> None:  # noqa: D102
        if not self.await_leader():
            raise TimedOut(f"{self._backend.called} has no leader; {diagnose_cluster(self._backend)}")

    # --- The object store -----------------------------------------------------------------------------------

    def await_store_urls(self) -> dict[NodeId, str]:
        """Return the store URL of each live worker, waiting briefly for the first worker of a new cluster."""
        backend = self._backend
        if not backend.loops.is_on_loop:
            backend.wait(None, lambda: bool(backend.read(self._store_urls)), FIRST_WORKER_SECS)
        return backend.read(self._store_urls)

    def _store_urls(self) -> dict[NodeId, str]:
        workers = self.deployment.plane().workers.values()
        return {
            each.id: str(each.attributes[OBJECTS])
            for each in workers
            if each.alive and OBJECTS in each.attributes
        }

    def await_standing(self) -> Standing:
        """Return the masters' description of their history, waiting briefly for a new cluster to get one."""
        backend, standings = self._backend, self._backend.history.standings
        if not backend.loops.is_on_loop:
            backend.wait(None, lambda: standings.is_bound or standings.newest.has_runs, ELECTION_SECS)
        if standings.newest.identity is None and not standings.newest.has_runs:
            raise NoQuorum(
                f"{backend.called} has had no leader yet, so it has no place for values; nothing was stored"
            )
        return standings.newest

    def diagnostics(self, common: dict[str, Any]) -> dict[str, Any]:
        """Report workers that use different stores. The first workers of a cluster cannot be checked when they register."""
        urls = self._store_urls() if self._contact.objects is None else {}
        first = next(iter(urls), "")
        differing = {
            worker: Objection("other_objects", f"keeps values in {url}, but {first} in {urls[first]}")
            for worker, url in urls.items()
            if url != urls[first]
        }
        return {"objections": {**common["objections"], **differing}}

    # --- Stopping nodes -------------------------------------------------------------------------------------

    def silence_worker(self, worker_id: NodeId) -> Callable[[], None]:
        """Stop the worker's process, because it cannot be paused from here. This cannot be undone."""
        backend = self._backend
        if backend.read(lambda: self.nodes.state(worker_id)) == "up" and backend.run(
            self.nodes.end(worker_id)
        ):
            raise Refused(
                f"{worker_id} cannot be stopped from here; end its process on its machine, then remove it"
            )
        return lambda: None

    def shut_down(self) -> str:  # noqa: D102
        nodes = self.nodes
        alive = [node for node in nodes.ids if node in nodes.masters or nodes.state(node) == "up"]
        unreached = self._backend.run(nodes.end(*alive))
        self.stopped.extend(node for node in alive if node not in unreached)
        if not unreached:
            return ""
        return f"{plural(len(unreached), 'node')} could not be stopped: {', '.join(unreached)}. End them on their machines"
