"""Running a node without a home: its command says what its process needs to know, and the other nodes are elsewhere.

Law: the process ends only when it is told to. What cannot work is refused before the node takes part in anything.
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
from typing import Any, Final, NoReturn

from agentflow.core.nodes.standing import Objection, Standing
from agentflow.core.raft import RaftConfig
from agentflow.deploy.worker_spec import WorkerSpec
from agentflow.errors import AgentflowError, InvalidConfig, NoResponders
from agentflow.execution.locks import ClusterLocks
from agentflow.ids import NodeId
from agentflow.objects.files import RemoteFiles
from agentflow.remote.defaults import HEALTH, raft_config
from agentflow.remote.operations import ClusterInfo
from agentflow.remote.values import ADDRESS, OBJECTS, checked_url, mark_place, open_place
from agentflow.runtime.wait import wait_until
from agentflow.server.master import MasterProcess
from agentflow.server.node import NodeProcess
from agentflow.server.task_programs import ending_programs
from agentflow.server.until_ended import log_to_stderr, run_until_ended
from agentflow.server.worker import WorkerProcess
from agentflow.storage.sqlite import SqliteDisk
from agentflow.transport.certificate_folder import began_at
from agentflow.transport.tcp import Address, Credentials, Role
from agentflow.transport.tcp.addresses import spell
from agentflow.transport.tcp.first_contact import credentials_for, find_masters, let_in, own_host, who_listens

__all__ = ["run_master", "run_worker"]

_log = logging.getLogger("agentflow")

TRACE_LIMIT: Final = 100_000
"""How many of the newest events a node keeps for those who ask."""

CONTACT_SECS: Final = 5.0
"""How long a worker that begins looks for a master."""

LEADER_SECS: Final = 5.0
"""How long a worker waits for a leader before it says that it is up; it registers only once there is one."""

LOCK_TTL_SECS: Final = 10.0
"""How long a lock outlives its holder."""

AGAIN_SECS: Final = 2.0
"""How often it asks who listens where no master has answered yet."""

FIRST_AGAIN_SECS: Final = 0.5
"""How often a worker that waits for its first master asks again."""

ANYWHERE: Final = ("0.0.0.0", "::")
"""To listen there is to listen at every address of the machine."""


class _Master(MasterProcess):
    """A master that introduces clients to the others."""

    raft: RaftConfig
    saves_members = True
    needs_all_founders = False

    def introduce(self) -> ClusterInfo:
        """Tell where the masters listen, and by which settings they go."""
        # Its own options may name masters that have left since.
        here = {self.id, *(peer.id for peer in self.links.peers()), *(self.members.names or self.masters)}
        there = {each: self.places[each] for each in self.masters if each in here and each in self.places}
        return ClusterInfo(there, _unusual(self.raft), dataclasses.asdict(HEALTH))


class _Worker(WorkerProcess):
    """A worker that looks for the masters at their addresses."""

    credentials: Credentials
    _search: asyncio.Task[None] | None = None

    def look_for(self, places: set[Address]) -> None:
        """Wait until a master lets this worker in, and go on to ask who listens at these addresses."""
        self._loops.run(let_in(self.links, CONTACT_SECS))
        self._search = self.driver.call(lambda: asyncio.ensure_future(self._ask_again(places)))

    def await_history(self, timeout_s: float | None) -> bool:
        """Wait until a master with a leader has said which history this is, or the worker ends; False if time ran out."""
        return wait_until(None, lambda: self.standings.is_bound or self.ended.is_set(), timeout_s)

    def open_values(self, url: str) -> RemoteFiles:
        """Open the history's values. If they are elsewhere, tell the masters why this worker stays out, and raise."""
        standing = self.standings.newest
        try:
            values = open_place(url, standing, waits_for_folder=False)
        except InvalidConfig as error:
            refused = Standing(objection=Objection("other_objects", f"was refused: {error}"))
            self.driver.call(lambda: [self.links.send_standing(each, refused) for each in self.masters])
            raise
        mark_place(values, standing)
        return values

    async def _ask_again(self, places: set[Address]) -> None:
        while places:
            await asyncio.sleep(AGAIN_SECS)
            for place in tuple(places):
                with contextlib.suppress(AgentflowError):  # it is asked again
                    master = await who_listens(self.credentials, place, CONTACT_SECS)
                    places.discard(place)
                    self.places[master.name] = place
                    self.meet((*self.masters, master.name))

    def close(self) -> None:
        """Stop the worker."""
        if self._search is not None:
            self.driver.call(self._search.cancel)
        super().close()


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
    """Be a master until the process is told to end; return its status.

    Parameters
    ----------
    name : str
        Its name, as its certificate has it.
    listen : tuple
        Host and port to listen at.
    peers : mapping
        Where each master listens, this one too.
    data : path
        The folder of its disk.
    tls : path
        The folder of its certificate.
    join : bool
        Whether it is to be added to masters that are there already.
    founders : sequence of str
        The masters that the cluster began with; one that is not among them joins. By default all peers.
    election_timeout_ms : float
        As of `RaftConfig`.
    metrics : str, optional
        Where to serve metrics and probes: `PORT` or `HOST:PORT`.
    ready : callable
        Gets a line when others can connect.
    log_json : bool
        Whether the log is JSON lines.
    """
    credentials = credentials_for(tls, Role.MASTER, name)
    if name not in peers:
        raise InvalidConfig(
            f"--peers names {', '.join(peers)}, but not {name}: name every master with its address, this one too",
            field="peers",
        )
    if strangers := [each for each in founders if each not in peers]:
        raise InvalidConfig(
            f"--founders names {', '.join(strangers)}, but --peers does not: every master needs an address there",
            field="founders",
        )
    members = [each for each in founders or peers if not (join and each == name)]
    raft = raft_config(election_timeout_ms, peers=members)
    began = began_at(credentials.cluster)
    log_to_stderr(name, json=log_json)
    master = _Master(name, began=began, credentials=credentials, masters=peers, trace_limit=TRACE_LIMIT)
    master.raft = raft

    def begin() -> None:
        pages = None if metrics is None else master.show(metrics)
        place = _listen(master, listen)
        disk = data / f"{name}.db"
        master.start(lambda: master.add(raft, HEALTH, lambda: SqliteDisk(disk, name), secrets.randbits(32)))
        ready(f"{name} listens at {spell(place)}")
        _tell_pages(name, pages, ready)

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
    """Be a worker until the process is told to end; return its status.

    Parameters
    ----------
    name : str
        Its name, as its certificate has it.
    masters : tuple
        Where the masters listen. One that does not answer yet is asked again and again.
    listen : tuple, optional
        Where clients can ask it how its tasks are; by default any port of the address by which it reaches a master.
    spec : WorkerSpec
        What it offers.
    objects : str
        The URL of the values.
    locks : str, optional
        The database of the locks that tasks declare.
    tls : path
        The folder of its certificate.
    wait_secs : float
        How long to ask again if no master answers at first.
    metrics : str, optional
        Where to serve metrics and probes: `PORT` or `HOST:PORT`.
    ready : callable
        Gets a line when a master has answered.
    log_json : bool
        Whether the log is JSON lines, with what tasks log.
    """
    credentials = credentials_for(tls, Role.WORKER, name)
    began = began_at(credentials.cluster)
    url = checked_url(objects)
    if locks is not None:
        ClusterLocks(locks)  # a database that cannot work is refused now, not at the first lock
    # The first process of a container gets no signal that it does not ask for.
    signal.signal(signal.SIGTERM, _leave)
    found, here = asyncio.run(_first_masters(credentials, masters, wait_secs))
    log_to_stderr(name, json=log_json)
    warn_of_a_file(name, locks)
    worker = _Worker(name, began=began, credentials=credentials, masters=found, trace_limit=TRACE_LIMIT)
    worker.credentials = credentials

    def begin() -> None:
        pages = None if metrics is None else worker.show(metrics)
        # A life that begins later has a greater number.
        life = int(10 * (time.time() - began))
        host, port = _listen(worker, listen or (here, 0))
        # Whoever connects to the cluster reads there where its workers and its values are.
        told = {ADDRESS: spell((here if host in ANYWHERE else host, port)), OBJECTS: url}
        offer = dataclasses.replace(spec, attributes={**spec.attributes, **told})
        worker.connect()
        worker.look_for(set(masters) - set(found.values()))

        def announce() -> None:
            ready(f"{name} works for {', '.join(found)}")
            _tell_pages(name, pages, ready)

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
        return run_until_ended(worker, begin)


def _unusual(raft: RaftConfig) -> dict[str, Any]:
    """Give the settings that are not the usual ones: an older client does not know all names."""
    usual = dataclasses.asdict(RaftConfig())
    return {name: value for name, value in dataclasses.asdict(raft).items() if value != usual[name]}


def warn_of_a_file(name: NodeId, locks: str | None) -> None:
    """Say that locks in a file hold on one machine: a task elsewhere would get the same lock at the same time."""
    if locks is not None and locks.startswith("sqlite:"):
        _log.warning(
            "%s has its locks in a file, which workers on other machines do not see; if there are any, name a database "
            "that all reach: --locks postgresql+psycopg://...",
            name,
        )


async def _first_masters(
    credentials: Credentials, addresses: tuple[Address, ...], wait_secs: float
) -> tuple[dict[NodeId, Address], str]:
    """Wait for a master; return those that answer, and the address from which this machine reaches the first."""
    limit = time.monotonic() + wait_secs
    while True:
        try:
            found = await find_masters(credentials, addresses, CONTACT_SECS)
            return found, await own_host(credentials, next(iter(found.values())), CONTACT_SECS)
        except NoResponders:
            if not time.monotonic() < limit:
                raise
        await asyncio.sleep(FIRST_AGAIN_SECS)


def _leave(*_: object) -> NoReturn:
    sys.exit(0)


def _tell_pages(name: NodeId, url: str | None, ready: Callable[[str], None]) -> None:
    if url is not None:
        ready(f"{name} has its metrics at {url}/metrics")


def _listen(node: NodeProcess, address: Address) -> Address:
    """Let others connect, or say why that cannot be."""
    try:
        return node.listen(address)
    except OSError as error:
        fact = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or error
        raise InvalidConfig(
            f"{node.id} cannot listen at {spell(address)}: {fact}; name a free port of this machine with --listen",
            field="listen",
        ) from None
