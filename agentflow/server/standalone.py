"""Runs a node without a home, configured by the options of `agentflow master` or `agentflow worker`.

Such a node has no idle timeout. Invalid options are rejected before it joins the cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
import os
import secrets
import signal
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from agentflow._util.system.git_ignore import ignore_in_git
from agentflow.backends.worker_spec import WorkerSpec
from agentflow.core.nodes.standing import Objection, Standing
from agentflow.errors import AgentflowError, InvalidConfig, NoResponders
from agentflow.execution.worker.locks import ClusterLocks
from agentflow.ids import NodeId
from agentflow.objects.files import RemoteFiles
from agentflow.remote.defaults import HEALTH, raft_config
from agentflow.remote.values import ADDRESS, OBJECTS, checked_url, mark_place, open_place
from agentflow.runtime.wait import wait_until
from agentflow.server.lifecycle import log_to_stderr, run_until_ended
from agentflow.server.master import MasterProcess
from agentflow.server.node import NodeProcess, NodeSettings
from agentflow.server.task_programs import ending_programs
from agentflow.server.worker import WorkerProcess
from agentflow.storage.sqlite import SqliteDisk
from agentflow.transport.certificate_folder import began_at
from agentflow.transport.tcp import Address, Credentials, Role
from agentflow.transport.tcp.addresses import format_address, socket_error_text
from agentflow.transport.tcp.first_contact import (
    credentials_for,
    find_masters,
    identify,
    local_host_for,
    wait_for_peer,
)

_log = logging.getLogger("agentflow")

TRACE_LIMIT: Final = 100_000
"""How many of the newest events a node keeps for clients."""

CONTACT_SECS: Final = 5.0
"""The timeout of one attempt to reach a master."""

LEADER_SECS: Final = 5.0
"""How long a worker waits for a leader before it announces that it is up. It registers once there is one."""

LOCK_TTL_SECS: Final = 10.0
"""How long a lock outlives its holder."""

PROBE_SECS: Final = 2.0
"""How often a worker probes the addresses at which no master has replied yet."""

RETRY_SECS: Final = 0.5
"""How often a starting worker retries while no master replies."""

ANYWHERE: Final = ("0.0.0.0", "::")
"""The wildcard addresses, which match every interface of the machine."""


class _Worker(WorkerProcess):
    """A worker that finds the masters by their addresses."""

    def __init__(self, settings: NodeSettings) -> None:
        super().__init__(settings)
        self._credentials = settings.credentials

    def discover_masters(self, addresses: set[Address]) -> None:
        """Wait until a master accepts this worker, then keep probing these addresses in the background."""
        self.run(wait_for_peer(self.links, CONTACT_SECS))
        search = self.driver.call(lambda: asyncio.ensure_future(self._keep_probing(addresses)))
        self.on_close.callback(self.driver.call, search.cancel)

    def await_history(self, timeout_s: float | None) -> bool:
        """Wait until a master that knows a leader has reported the history, or the worker exits; False on timeout."""
        return wait_until(None, lambda: self.standings.is_bound or self.ended.is_set(), timeout_s)

    def open_values(self, url: str) -> RemoteFiles:
        """Open the history's store. If `url` is the wrong one, report that to the masters and raise."""
        standing = self.standings.newest
        try:
            values = open_place(url, standing, waits_for_folder=False)
        except InvalidConfig as error:
            refused = Standing(objection=Objection("other_objects", f"was refused: {error}"))
            self.driver.call(lambda: [self.links.send_standing(each, refused) for each in self.masters])
            raise
        mark_place(values, standing)
        return values

    async def _keep_probing(self, addresses: set[Address]) -> None:
        while addresses:
            await asyncio.sleep(PROBE_SECS)
            for address in tuple(addresses):
                with contextlib.suppress(AgentflowError):  # retried in the next round
                    master = await identify(self._credentials, address, CONTACT_SECS)
                    addresses.discard(address)
                    self.addresses[master.name] = address
                    self.set_masters((*self.masters, master.name))


def run_master(
    name: NodeId,
    *,
    listen: Address,
    peers: Mapping[NodeId, Address],
    data: Path,
    tls: Path,
    join: bool,
    founders: Sequence[NodeId] = (),
    election_timeout_ms: float,
    metrics: str | None,
    ready: Callable[[str], None],
    log_json: bool = False,
) -> int:
    """Run a master until the process is asked to exit; return the exit status.

    Parameters
    ----------
    name : str
        The master's name, as in its certificate.
    listen : tuple
        The host and port to listen at.
    peers : mapping
        The address of every master, including this one.
    data : path
        The folder for its disk.
    tls : path
        The folder with its certificate.
    join : bool
        Whether it joins an existing cluster.
    founders : sequence of str
        The cluster's initial masters; by default all peers. A master that is not among them joins.
    election_timeout_ms : float
        See `RaftConfig`.
    metrics : str, optional
        Where to serve metrics and probes: `PORT` or `HOST:PORT`.
    ready : callable
        Called with a message once the master accepts connections.
    log_json : bool
        Whether to log JSON lines.
    """
    credentials = credentials_for(tls, Role.MASTER, name)
    if name not in peers:
        raise InvalidConfig(
            f"--peers names {', '.join(peers)}, but not {name}: name every master with its address, this one too",
            field="peers",
        )
    if unknown := [each for each in founders if each not in peers]:
        raise InvalidConfig(
            f"--founders names {', '.join(unknown)}, but --peers does not: every master needs an address there",
            field="founders",
        )
    members = [each for each in founders or peers if not (join and each == name)]
    raft = raft_config(election_timeout_ms, peers=members)
    began = began_at(credentials.cluster)
    log_to_stderr(name, json=log_json)
    settings = NodeSettings(name, began, credentials, peers, TRACE_LIMIT)

    def open_disk() -> SqliteDisk:
        disk = SqliteDisk(data / f"{name}.db", name)
        ignore_in_git(data, f"{name}.db*", "before-recovery-*")
        return disk

    master = MasterProcess(settings, raft, HEALTH, open_disk, is_standalone=True)

    def begin() -> None:
        metrics_url = _serve_http(master, metrics)
        address = _listen(master, listen)
        master.start(lambda: master.add(secrets.randbits(32)))
        ready(f"{name} listens at {format_address(address)}")
        _announce_metrics(name, metrics_url, ready)

    return run_until_ended(master, begin)


def run_worker(
    name: NodeId,
    *,
    masters: tuple[Address, ...],
    listen: Address | None,
    spec: WorkerSpec,
    objects: str,
    locks: str | None,
    tls: Path,
    wait_secs: float = 0.0,
    metrics: str | None,
    ready: Callable[[str], None],
    log_json: bool = False,
) -> int:
    """Run a worker until the process is asked to exit; return the exit status.

    Parameters
    ----------
    name : str
        The worker's name, as in its certificate.
    masters : tuple
        The masters' addresses. Those that do not reply are retried.
    listen : tuple, optional
        Where it accepts clients' status requests; by default a free port on the interface that reaches a master.
    spec : WorkerSpec
        Its slots and resources.
    objects : str
        The URL of the values.
    locks : str, optional
        The URL of the lock database.
    tls : path
        The folder with its certificate.
    wait_secs : float
        How long to keep retrying if no master replies at first. If positive, an outage of the store is awaited too.
    metrics : str, optional
        Where to serve metrics and probes: `PORT` or `HOST:PORT`.
    ready : callable
        Called with a message once a master has replied.
    log_json : bool
        Whether to log JSON lines, including the tasks' records.
    """
    credentials = credentials_for(tls, Role.WORKER, name)
    began = began_at(credentials.cluster)
    if locks is not None:
        ClusterLocks(locks)  # fail now rather than at the first lock
    # Process 1 of a container ignores signals for which it has no handler. The worker has nothing to close yet, and
    # Python would drop a `SystemExit` that is raised during a finalizer, which every import runs.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    url = checked_url(objects, waits=wait_secs > 0)
    found, here = asyncio.run(_first_masters(credentials, masters, wait_secs))
    log_to_stderr(name, json=log_json)
    warn_if_locks_are_local(name, locks)
    worker = _Worker(NodeSettings(name, began, credentials, found, TRACE_LIMIT))

    def begin() -> None:
        metrics_url = _serve_http(worker, metrics)
        # Derived from the clock, so that each start has a higher number than the last.
        life = int(10 * (time.time() - began))
        host, port = _listen(worker, listen or (here, 0))
        # Clients find the workers and the values through these attributes.
        attributes = {ADDRESS: format_address((here if host in ANYWHERE else host, port)), OBJECTS: url}
        offer = dataclasses.replace(spec, attributes={**spec.attributes, **attributes})
        worker.connect()
        worker.discover_masters(set(masters) - set(found.values()))

        def announce() -> None:
            ready(f"{name} works for {', '.join(found)}")
            _announce_metrics(name, metrics_url, ready)

        has_leader = worker.await_history(LEADER_SECS)
        if not has_leader:
            announce()
            worker.await_history(None)
        if worker.ended.is_set():
            return
        values = worker.open_values(url)
        worker.driver.call(
            lambda: worker.add(
                offer,
                HEALTH,
                values,
                life=life,
                locks_url=locks,
                lock_ttl_secs=LOCK_TTL_SECS,
                max_result_bytes=None,
            )
        )
        if has_leader:
            announce()

    with ending_programs():
        status = run_until_ended(worker, begin)
    if worker.has_left_calls:
        # Python would wait for the threads that these tasks have started, while the tasks run again elsewhere.
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)
    return status


def warn_if_locks_are_local(name: NodeId, locks: str | None) -> None:
    """Warn about a SQLite lock database, which cannot exclude tasks on other machines."""
    if locks is not None and locks.startswith("sqlite:"):
        _log.warning(
            "%s has its locks in a file, which workers on other machines do not see; if there are any, name a database "
            "that all reach: --locks postgresql+psycopg://...",
            name,
        )


async def _first_masters(
    credentials: Credentials, addresses: tuple[Address, ...], wait_secs: float
) -> tuple[dict[NodeId, Address], str]:
    """Wait for a master; return those that reply, and this machine's address on the route to the first."""
    limit = time.monotonic() + wait_secs
    while True:
        try:
            found = await find_masters(credentials, addresses, CONTACT_SECS)
            return found, await local_host_for(credentials, next(iter(found.values())), CONTACT_SECS)
        except NoResponders:
            if not time.monotonic() < limit:
                raise
        await asyncio.sleep(RETRY_SECS)


def _serve_http(node: NodeProcess, listen: str | None) -> str | None:
    """Serve a node's metrics and probes until it closes, if an address is given; return their URL."""
    if listen is None:
        return None
    from agentflow.server.endpoints import serve_endpoints  # tornado is slow to import

    server = serve_endpoints(node, listen)
    node.on_close.callback(server.close)
    return server.url


def _announce_metrics(name: NodeId, url: str | None, ready: Callable[[str], None]) -> None:
    if url is not None:
        ready(f"{name} has its metrics at {url}/metrics")


def _listen(node: NodeProcess, address: Address) -> Address:
    """Accept connections, or raise `InvalidConfig` with the reason why the address cannot be bound."""
    try:
        return node.listen(address)
    except OSError as error:
        raise InvalidConfig(
            f"{node.id} cannot listen at {format_address(address)}: {socket_error_text(error)}; name a free port of this machine with --listen",
            field="listen",
        ) from None
