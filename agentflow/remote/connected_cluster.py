"""A cluster on several machines, as a client has it: `af.connect` finds its masters by their addresses.

Law: `close` leaves it running and `shutdown` ends every node that can be reached. Nothing is started from here.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import warnings
from collections.abc import Iterable, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Any, Final, NoReturn

import msgspec

from agentflow._util.paths import path_of
from agentflow._util.text import plural
from agentflow.cluster.autoscale import Adaptive
from agentflow.cluster.cluster import Cluster, LeftRunning
from agentflow.cluster.run_retention import KEPT_RUNS
from agentflow.core.control.commands import RemoveWorker
from agentflow.core.nodes.standing import Objection, Standing
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.checks import checked_timeout, checked_type
from agentflow.errors import NoQuorum, Refused, TimedOut
from agentflow.execution.locks import ClusterLocks, UnsharedLocks
from agentflow.ids import CLIENT, NodeId
from agentflow.observe.explaining import ClusterSnapshot
from agentflow.remote.connected_nodes import REACH_SECS, ConnectedDeployment, ConnectedNodes, until
from agentflow.remote.mirrors import ask
from agentflow.remote.operations import ClusterInfo, ClusterInfoRequest
from agentflow.remote.process_cluster import ProcessCluster
from agentflow.remote.process_host import ProcessHost
from agentflow.remote.values import OBJECTS, AnnouncedValues
from agentflow.runtime.loops import LoopThread
from agentflow.transport.certificate_folder import began_at
from agentflow.transport.network import Network
from agentflow.transport.tcp import Address, Credentials, Links, Role, Roster
from agentflow.transport.tcp.addresses import read_addresses
from agentflow.transport.tcp.first_contact import credentials_for, find_masters, wait_for_peer

__all__ = ["ConnectedCluster", "connect", "reach"]

KEPT_BYTES: Final = 8 << 30
"""Bytes of values that stay of runs that no variable holds."""

CONTACT_SECS: Final = 15.0
"""How long the masters may take to answer, unless it is said otherwise."""

REPORT_SECS: Final = 5.0
"""How long a new client waits for the state of the masters that answered it."""

FIRST_WORKER_SECS: Final = 5.0
"""How long the first submission waits for a worker, which tells where values are kept."""

ELECTION_SECS: Final = 5.0
"""How long somebody who can do without a leader waits for one: an election may be under way."""


def connect(
    masters: str | Iterable[str],
    *,
    tls: str | os.PathLike[str],
    name: str | None = None,
    objects: str | None = None,
    locks: str | None = None,
    lock_ttl_secs: timedelta | float = 10.0,
    keep_bytes: int = KEPT_BYTES,
    keep_runs: int = KEPT_RUNS,
    trace_limit: int = 250_000,
    timeout: float = 15.0,
    replace: bool = False,
) -> Cluster:
    """Connect to a cluster on several machines, whose nodes `agentflow master` and `agentflow worker` started.

    Parameters
    ----------
    masters : str or iterable of str
        Where they listen: "m1.lab:6767,m2.lab:6767,m3.lab:6767". One that answers is enough.
    tls : str or path
        The folder of your certificate, as `agentflow certs` makes it.
    name : str, optional
        What sentences call the cluster; by default the name that its certificates have.
    objects : str, optional
        The URL of the values; by default the workers tell it.
    locks : str, optional
        The database of the locks, the same as the workers'.
    lock_ttl_secs : timedelta or float
        How long a lock outlives its holder.
    keep_bytes, keep_runs, trace_limit : int
        As of `Cluster`.
    timeout : float
        Seconds to wait for a leader.
    replace : bool
        Close the connection of the same name or cell, and take its place. Otherwise the same arguments give the same one.

    Returns
    -------
    Cluster
        `close()` leaves the nodes running, `shutdown()` ends them. What cannot be done to other machines from here, such as
        killing a node, is refused.

    Raises
    ------
    InvalidConfig
        If an address or the certificate cannot be used.
    NoResponders
        If no master answers.
    Refused
        If somebody else answers, or does not accept your certificate.
    TimedOut
        If there is no leader in time.
    """
    checked_type("name", name, str, '"etl"')
    checked_type("objects", objects, str, '"s3://bucket/values"')
    return ConnectedCluster(
        read_addresses(masters),
        path_of(tls, "tls"),
        name=name,
        objects=objects,
        locks=locks,
        lock_ttl_secs=lock_ttl_secs,
        keep_bytes=keep_bytes,
        keep_runs=keep_runs,
        trace_limit=trace_limit,
        timeout_s=checked_timeout(timeout),
        replace=replace,
    )


def reach(masters: str, tls: str | os.PathLike[str]) -> ConnectedCluster:
    """Connect whether or not a master leads: to see what is wrong, or to end the nodes."""
    return ConnectedCluster(read_addresses(masters), path_of(tls, "tls"), needs_leader=False)


async def _introduced(
    credentials: Credentials, addresses: tuple[Address, ...], timeout_s: float
) -> tuple[ClusterInfo, dict[NodeId, Address], dict[NodeId, Address]]:
    """Return the cluster's settings, the masters that answer with their addresses, and where nodes find the masters.

    The addresses differ where ports are forwarded.
    """
    found = await find_masters(credentials, addresses, timeout_s)
    process = f"{credentials.name}.{secrets.token_hex(4)}"
    links = Links(credentials, process, receive=lambda _: None, address_of=found.get)
    try:
        for master in found:
            links.keep(master)
        await wait_for_peer(links, timeout_s)
        # Each one that answers is asked: only a master that waits to be admitted knows where it listens itself.
        await until(lambda: len(links.peers()) == len(found), REACH_SECS)
        told = [await ask(links, peer.id, ClusterInfoRequest(), timeout_s) for peer in links.peers()]
    finally:
        await links.close()
    known = {name: place for each in told for name, place in each.masters.items()}
    return told[0], found, known


class ConnectedCluster(ProcessCluster):
    """A cluster whose nodes run on several machines; `af.connect` makes it."""

    _nodes: ConnectedNodes
    _deployment: ConnectedDeployment
    told_to_end: Sequence[NodeId] = ()
    """The nodes that `shutdown` reached."""
    _ends = False
    """Whether its nodes end when it is closed."""

    def __init__(
        self,
        addresses: tuple[Address, ...],
        tls: Path,
        *,
        name: str | None = None,
        objects: str | None = None,
        locks: str | None = None,
        lock_ttl_secs: timedelta | float = 10.0,
        keep_bytes: int = KEPT_BYTES,
        keep_runs: int = KEPT_RUNS,
        trace_limit: int = 250_000,
        timeout_s: float | None = CONTACT_SECS,
        replace: bool = False,
        needs_leader: bool = True,
    ) -> None:
        credentials = credentials_for(tls, Role.CLIENT)
        shared = ClusterLocks(locks, lock_ttl_secs) if locks else UnsharedLocks()
        self._leader_s = timeout_s if needs_leader else ELECTION_SECS
        contact_s = CONTACT_SECS if timeout_s is None else timeout_s
        loops = LoopThread.acquire()
        try:
            introduction, answered, self._known = loops.run(_introduced(credentials, addresses, contact_s))
        finally:
            loops.release()
        self._found = dict(sorted({**self._known, **answered}.items()))
        self._raft = RaftConfig(**introduction.raft)
        self._health = HealthCheckConfig(**introduction.health)
        self._unreached: list[NodeId] = []
        self._knows_place = objects is not None
        self._open(
            credentials,
            name=name or credentials.cluster.rpartition(".")[0],
            began=began_at(credentials.cluster),
            raft=self._raft,
            health=self._health,
            values=AnnouncedValues(self._announced, self._standing, objects),
            locks=shared,
            max_result_bytes=None,
            keep_bytes=keep_bytes,
            keep_runs=keep_runs,
            network=Network(),
            trace_limit=trace_limit,
            address_of=lambda node: self._nodes.address_of(node),
            elsewhere="connect there with af.connect(...)",
        )
        self.read(self._wires.adopt)
        self._opened()
        try:
            # The leader may answer first; a master that has just answered must not be taken to be down.
            self.wait(None, lambda: self._are_up(answered), REPORT_SECS)
            if needs_leader:
                self._open_again()
            else:
                self._has_leader()
        except BaseException:
            self.close()
            raise

    def _are_up(self, masters: Iterable[NodeId]) -> bool:
        """Whether these masters have reported their state, except those that have left the cluster."""
        nodes = self._nodes
        return self.read(lambda: all(nodes.state(each) == "up" for each in masters if each in nodes.masters))

    def _deploy(self, host: ProcessHost) -> ConnectedDeployment:
        self._nodes = host.processes = ConnectedNodes(self._found, self._known, self._links, self._mirrors)
        return ConnectedDeployment(host, self._nodes, self._merged, raft=self._raft, health=self._health)

    def _hear_roster(self, master: NodeId, roster: Roster) -> None:
        if master in self._nodes.masters and not self._history.refuses(master):
            self._deployment.follow_masters(roster)

    def _announced(self) -> dict[NodeId, str]:
        """Where each worker that is up keeps values; a cluster that begins gets a moment for its first worker."""
        if not self._loops.is_on_loop:
            self.wait(None, lambda: bool(self.read(self._places)), FIRST_WORKER_SECS)
        return self.read(self._places)

    def _places(self) -> dict[NodeId, str]:
        workers = self._deployment.plane().workers.values()
        return {
            each.id: str(each.attributes[OBJECTS])
            for each in workers
            if each.alive and OBJECTS in each.attributes
        }

    def _scene(self) -> ClusterSnapshot:
        """Add the workers that disagree on the place of the values: the first ones of a cluster cannot be checked."""
        scene, places = super()._scene(), {} if self._knows_place else self._places()
        first = next(iter(places), "")
        odd = {
            worker: Objection("other_objects", f"keeps values in {url}, but {first} in {places[first]}")
            for worker, url in places.items()
            if url != places[first]
        }
        return msgspec.structs.replace(scene, objections={**scene.objections, **odd})

    def _standing(self) -> Standing:
        """Return what the masters say of their history, once they have one."""
        standings = self._history.standings
        if not self._loops.is_on_loop:
            self.wait(None, lambda: standings.is_bound or standings.newest.has_runs, ELECTION_SECS)
        if standings.newest.identity is None and not standings.newest.has_runs:
            raise NoQuorum(
                f"{self.called} has had no leader yet, so it has no place for values; nothing was stored"
            )
        return standings.newest

    def _open_again(self) -> None:
        """Wait until a master leads."""
        if not self._has_leader():
            raise TimedOut(f"{self.called} has no leader; {self.diagnose()}")

    def _has_leader(self) -> bool:
        """Whether a master leads, or does in time."""
        return self.wait(None, lambda: self.leader is not None, self._leader_s)

    async def _refresh(self) -> None:
        """Bring the mirrors up to date, and know the workers that came and went."""
        await super()._refresh()
        self._deployment.follow()

    # --- what other machines do -----------------------------------------------------------------------------

    def add_worker(self, *args: Any, **settings: Any) -> NoReturn:
        """Refuse: workers are started on their machines and register themselves."""
        raise Refused(
            "workers of this cluster are started on their machines and register themselves: `agentflow worker NAME ...`"
        )

    def adapt(self, *args: Any, **settings: Any) -> Adaptive:
        """Refuse, as `add_worker` does."""
        self.add_worker()

    def _strike_off(self, worker_id: NodeId) -> None:
        """End a worker's process, then have the masters forget the worker: one that lives would register again."""
        if self.read(lambda: self._nodes.state(worker_id)) == "up" and self._end(worker_id):
            raise Refused(
                f"{worker_id} cannot be told to end from here; end its process on its machine, then remove it"
            )
        self._command(CLIENT, RemoveWorker(worker_id))

    def _end(self, *nodes: NodeId) -> list[NodeId]:
        ending = self._nodes.end(*nodes)
        return asyncio.run_coroutine_threadsafe(ending, self._loops.loop).result()

    # --- the end --------------------------------------------------------------------------------------------

    def shutdown(self) -> None:
        """End every node that can be reached; a warning names the others."""
        self._check_open()
        self._ends = True
        self._close(stacklevel=3)
        if self._unreached:
            warnings.warn(
                f"{plural(len(self._unreached), 'node')} could not be told to end: {', '.join(self._unreached)}. End them on "
                "their machines",
                LeftRunning,
                stacklevel=2,
            )

    def _leave(self) -> list[str]:
        if self._ends:
            alive = [
                node
                for node in self._nodes.ids
                if node in self._nodes.masters or self._nodes.state(node) == "up"
            ]
            self._unreached = self._end(*alive)
            self.told_to_end = [node for node in alive if node not in self._unreached]
        return super()._leave()
