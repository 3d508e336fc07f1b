"""The processes of a home: starting and ending them, and what each is at the moment.

Law: a process is `down` once nobody holds its lock, whoever ended it, and `up` once it has told what it is.
"""

from __future__ import annotations

import dataclasses
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from agentflow._util.janitor import start_detached
from agentflow.core.machine import Machine
from agentflow.core.raft import RaftConfig
from agentflow.core.raft.messages import Stored, Write
from agentflow.core.raft.quorum import majority
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.worker_spec import WorkerSpec
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.remote.home import Home, HomeSettings
from agentflow.remote.home_repair import certify
from agentflow.remote.home_settings import settings_of, spec_of
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.mirrors import Mirrors
from agentflow.remote.node_lock import Signal
from agentflow.remote.nodes import ProcessDeployment, RemoteNodes
from agentflow.remote.process_host import ProcessHost
from agentflow.remote.resources import is_out_of_files
from agentflow.runtime.ports import Disk
from agentflow.storage.sqlite import SqliteDisk
from agentflow.transport.certificates import Role
from agentflow.transport.tcp import Links

__all__ = ["HomeDeployment", "HomeNodes"]

BEGIN_SECS: Final = 1.0
"""How long a process may take from its beginning to its lock."""

END_SECS: Final = 5.0
"""How long a process may take to end before it is killed."""

LOG_TAIL_BYTES: Final = 4096

_ERROR: Final = re.compile(r"(?:^(?:\w+\.)*|has ended: \S+ failed: )([A-Z]\w+: .+)")
"""The last line of a traceback, or the line with which a node reports that it failed."""


class HomeNodes(RemoteNodes):
    """The nodes of a home.

    Parameters
    ----------
    home : Home
        The folder.
    settings : HomeSettings
        What it says now.
    links : Links
        The connections to the nodes.
    mirrors : Mirrors
        What the nodes told.
    """

    def __init__(self, home: Home, settings: HomeSettings, links: Links, mirrors: Mirrors) -> None:
        super().__init__(links, mirrors)
        self.home = home
        self.settings = settings
        self._launchers: list[subprocess.Popen[bytes]] = []
        self._begun: tuple[NodeId, ...] = ()
        self._told_to_end: set[NodeId] = set()
        self._logged: dict[NodeId, int] = {}
        """The size of each node's log when it was last started from here."""
        self.is_gone = False
        """Whether the folder was deleted or moved. What is at its place since is another cluster's, and is left alone."""

    @property
    def ids(self) -> tuple[NodeId, ...]:
        """Their ids, the masters first."""
        return (*self.settings.masters, *self.settings.workers)

    def change(self, change: Callable[[HomeSettings], HomeSettings]) -> None:
        """Change what the home says, and connect to the nodes that are new."""
        self._take(self.home.change(change))

    def follow(self) -> None:
        """Know the nodes that other clients added to the home, and not those that they removed."""
        try:
            settings = self.home.settings() if self.home.exists and not self.is_gone else None
        except InvalidConfig:  # it cannot be read at the moment; the nodes that are known can still be used
            return
        if settings is not None and settings.cluster == self.settings.cluster:
            self._take(settings)
        else:
            self.is_gone = True
            for node_id in self.ids:
                self._links.leave(node_id)

    def _take(self, settings: HomeSettings) -> None:
        before = set(self.ids)
        self.settings = settings
        for gone in before - set(self.ids):
            self._links.leave(gone)
            self._mirrors.forget(gone)
        for new in self.ids:
            if new not in before:
                self._links.keep(new)

    # --- what they are --------------------------------------------------------------------------------------

    def state(self, node_id: NodeId) -> str:
        """Return `up`, `paused`, `starting` or `down`."""
        if self.is_gone:
            return "down"
        if not self._is_alive(node_id):
            is_starting = any(each.poll() is None for each in self._launchers)
            return "starting" if is_starting and self._mirrors.report(node_id) is None else "down"
        if self.home.is_stopped(node_id):
            return "paused"
        return "up" if self._mirrors.report(node_id) is not None else "starting"

    def _is_alive(self, node_id: NodeId) -> bool:
        """Ask the node's lock file; go by the connection while this process cannot open a file."""
        if self.home.is_alive(node_id):
            return True
        return any(peer.id == node_id for peer in self._links.peers()) and is_out_of_files()

    def machine(self, node_id: NodeId) -> Machine | None:
        """Return the mirror of a master that is not down; workers have none."""
        return self._mirrors.master(node_id) if not self.is_gone and self._is_alive(node_id) else None

    def life(self, node_id: NodeId) -> int:
        """Return how often the node was started."""
        told = self.home.node(node_id)
        return 0 if told is None else told.life

    def last_error(self, node_id: NodeId) -> str:
        """Return the error in the last line of a node's log; empty if that line has none."""
        try:
            with self.home.log_of(node_id).open("rb") as log:
                log.seek(max(0, log.seek(0, os.SEEK_END) - LOG_TAIL_BYTES))
                last = log.read().decode(errors="replace").strip().rpartition("\n")[2]
        except OSError:  # it never ran
            return ""
        found = _ERROR.search(last)
        return "" if found is None else found[1]

    def has_failed_to_start(self) -> bool:
        """Whether so many masters that were started have ended with an error that the others cannot elect a leader."""
        masters = self.settings.masters
        failed = [
            each
            for each in masters
            if self.state(each) == "down"
            and self._log_bytes(each) > self._logged.get(each, 0)
            and self.last_error(each)
        ]
        return len(masters) - len(failed) < majority(masters)

    def _log_bytes(self, node_id: NodeId) -> int:
        log = self.home.log_of(node_id)
        return log.stat().st_size if log.exists() else 0

    def disk(self, node_id: NodeId) -> Disk | None:
        """Return the disk of a master that is down."""
        if self.is_gone or node_id not in self.settings.masters or self.home.is_alive(node_id):
            return None
        path = self.home.disk_of(node_id)
        return RestingDisk(path, node_id) if path.exists() else None

    # --- what is done to them -------------------------------------------------------------------------------

    def start(self, *nodes: NodeId) -> None:
        """Begin to start processes; those that live already stay."""
        self.home.upgrade()
        self._begun = nodes
        for node_id in nodes:
            self._certify(node_id)
            self._logged[node_id] = self._log_bytes(node_id)
            self._mirrors.forget(node_id)
        command = [sys.executable, "-m", "agentflow.server", str(self.home.folder), *nodes]
        self._launchers = [each for each in self._launchers if each.poll() is None]
        self._launchers.append(start_detached(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL))

    @property
    def has_majority(self) -> bool:
        """Whether enough masters are up to elect a leader."""
        masters = self.settings.masters
        up = [each for each in masters if self.home.is_alive(each) and not self.home.is_stopped(each)]
        return len(up) >= majority(masters)

    def ensure_majority(self) -> bool:
        """Start the cluster, or what it lacks if fewer masters are up than can elect a leader; return whether it did."""
        if self.has_majority:
            return False
        self.start(*(each for each in self.ids if not self.home.is_alive(each)))
        for node_id in self.ids:
            if self.home.is_stopped(node_id):
                self.resume(node_id)
        return True

    def _certify(self, node_id: NodeId) -> None:
        role = Role.MASTER if node_id in self.settings.masters else Role.WORKER
        certify(self.home, self.settings.cluster, node_id, role)

    def kill(self, node_id: NodeId) -> None:
        """End a process at once; it stays down until somebody starts it again."""
        self.home.mark_stopped(node_id, True)
        self.home.signal(node_id, Signal.KILL)
        self.home.await_end(node_id, END_SECS)
        self._mirrors.forget(node_id)

    def pause(self, node_id: NodeId) -> None:
        """Have a process stand still."""
        self.home.mark_stopped(node_id, True)
        self.home.signal(node_id, Signal.PAUSE)

    def resume(self, node_id: NodeId) -> None:
        """Let a process go on."""
        self.home.signal(node_id, Signal.RESUME)
        self.home.mark_stopped(node_id, False)

    def remove(self, node_id: NodeId) -> None:
        """Strike a node off the home, then end its process: one that is still starting finds that it is not wanted."""

        def strike(settings: HomeSettings) -> HomeSettings:
            return msgspec.structs.replace(
                settings,
                masters=tuple(each for each in settings.masters if each != node_id),
                workers={each: spec for each, spec in settings.workers.items() if each != node_id},
            )

        self.change(strike)
        self.kill(node_id)

    # --- the end --------------------------------------------------------------------------------------------

    async def shut_down_all(self) -> None:
        """Tell every process to end that can be told; `await_end` sees to those that are still starting."""
        self._told_to_end = {each for each in self.ids if self._mirrors.report(each) is not None}
        await super().shut_down_all()

    def reap(self) -> None:
        """Wait for the programs that started processes."""
        for each in self._launchers:
            each.wait()

    def _await_begun(self) -> None:
        """Wait until what was started just now can be ended: it lives from when it has its lock."""
        self.reap()
        limit = time.monotonic() + BEGIN_SECS
        for node_id in self._begun:
            while self._mirrors.report(node_id) is None and not self.home.is_alive(node_id):
                if time.monotonic() > limit:
                    return
                time.sleep(0.002)

    def await_end(self) -> list[NodeId]:
        """Wait until every process has ended; kill and name those that do not in time."""
        self._await_begun()
        limit, killed = time.monotonic() + END_SECS, []
        for node_id in self.ids:
            if node_id not in self._told_to_end:
                self.home.signal(node_id, Signal.END)  # it began just now, and has heard nothing yet
        for node_id in self.ids:
            left = 0.0 if self.home.is_stopped(node_id) else max(0.0, limit - time.monotonic())
            if not self.home.await_end(node_id, left):
                self.kill(node_id)
                killed.append(node_id)
        return killed


class RestingDisk:
    """The disk of a master that is down, opened only for a moment: the master may start again at any time."""

    blocking = True

    def __init__(self, path: Path, node_id: NodeId) -> None:
        self._open = partial(SqliteDisk, path, node_id)

    def load(self) -> Stored:
        """Return everything stored."""
        with closing(self._open()) as disk:
            return disk.load()

    def save(self, write: Write) -> None:
        """Make one write durable, or raise."""
        with closing(self._open()) as disk:
            disk.save(write)


class HomeDeployment(ProcessDeployment):
    """Masters and workers that are processes of a home.

    Parameters
    ----------
    host, merged
        As of `ProcessDeployment`.
    nodes : HomeNodes
        The processes.
    """

    _nodes: HomeNodes

    def __init__(self, host: ProcessHost, nodes: HomeNodes, merged: MergedTrace) -> None:
        settings = nodes.settings
        super().__init__(
            host,
            nodes,
            merged,
            raft=RaftConfig(**settings.raft),
            health=HealthCheckConfig(**settings.health),
            seed=settings.seed,
        )
        self._adopt(settings)

    def follow(self) -> None:
        """Know the nodes that the home names now: other clients add and remove some too."""
        self._nodes.follow()
        if self._nodes.settings != self._adopted:
            self._adopt(self._nodes.settings)

    def _adopt(self, settings: HomeSettings) -> None:
        self._adopted = settings
        self.health = HealthCheckConfig(**settings.health)
        self._know_here(settings.masters)
        self.worker_specs = {each: spec_of(worker) for each, worker in settings.workers.items()}

    # --- masters --------------------------------------------------------------------------------------------

    def start_master(self) -> NodeId:
        """Start a master that is not a member yet, unless a client that has gone left one; give its id."""
        if left := self.outsiders():
            return left[0]
        made: list[NodeId] = []

        def add(settings: HomeSettings) -> HomeSettings:
            count = settings.made[0] + 1
            made[:] = [f"master-{count}"]
            return msgspec.structs.replace(
                settings, masters=(*settings.masters, made[0]), made=(count, settings.made[1])
            )

        self._nodes.change(add)
        self._know(self._nodes.settings.masters)
        self._nodes.start(made[0])
        return made[0]

    def stop_master(self, node_id: NodeId) -> None:
        """End the process of a master that has left the members."""
        self.host.remove(node_id)
        self._know(self._nodes.settings.masters)

    # --- workers --------------------------------------------------------------------------------------------

    def add_worker(self, spec: WorkerSpec) -> NodeId:
        """Start a worker; give its id."""
        made: list[NodeId] = []

        def add(settings: HomeSettings) -> HomeSettings:
            count = settings.made[1] + 1
            while f"worker-{count}" in self.host.nodes:
                count += 1  # a client has that name
            made[:] = [f"worker-{count}"]
            return msgspec.structs.replace(
                settings,
                workers={**settings.workers, made[0]: settings_of(spec)},
                made=(settings.made[0], count),
            )

        self._nodes.change(add)
        self.worker_specs[made[0]] = dataclasses.replace(spec)
        self._nodes.start(made[0])
        return made[0]
