"""Starts, stops and inspects the processes of a home.

A node is `down` when its lock file is not held, and `up` once its process has sent a report.
"""

from __future__ import annotations

import dataclasses
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from agentflow._util.system.janitor import start_detached
from agentflow.backends.worker_spec import WorkerSpec
from agentflow.core.machine import Machine
from agentflow.core.raft import RaftConfig
from agentflow.core.raft.messages import Stored, Write
from agentflow.core.raft.quorum import majority
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import InvalidConfig
from agentflow.executors.variables import variables_here
from agentflow.ids import NodeId
from agentflow.remote.end_lines import error_in
from agentflow.remote.homes.home import Home, HomeSettings
from agentflow.remote.homes.home_repair import certify
from agentflow.remote.homes.home_settings import settings_of, spec_of
from agentflow.remote.homes.node_lock import Signal
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.mirrors import Mirrors
from agentflow.remote.nodes import ProcessDeployment, ProcessHost, RemoteNodes
from agentflow.remote.operations import Shutdown
from agentflow.remote.resources import is_out_of_files
from agentflow.runtime.ports import Disk
from agentflow.storage.sqlite import SqliteDisk
from agentflow.transport.certificates import Role
from agentflow.transport.tcp import Links

END_SECS: Final = 5.0
"""How long a process may take to exit before it is killed."""

LOG_TAIL_BYTES: Final = 4096


class HomeNodes(RemoteNodes):
    """The masters and workers of a home.

    Parameters
    ----------
    home : Home
        The home.
    settings : HomeSettings
        Its current settings.
    links, mirrors
        See `RemoteNodes`.
    """

    def __init__(self, home: Home, settings: HomeSettings, links: Links, mirrors: Mirrors) -> None:
        super().__init__(links, mirrors)
        self.home = home
        self.settings = settings
        self._launchers: list[subprocess.Popen[bytes]] = []
        self._asked_to_stop: set[NodeId] = set()
        self._exited: dict[NodeId, int] = {}
        """The `life` of each node's last process that `new_exits` has returned."""
        self._log_sizes: dict[NodeId, int] = {}
        """The size of each node's log when this client last started it."""
        self.is_gone = False
        """Whether the folder was deleted or moved. A new cluster at the same path is never touched."""

    @property
    def ids(self) -> tuple[NodeId, ...]:
        """The ids of all nodes, masters first."""
        return (*self.settings.masters, *self.settings.workers)

    def change(self, change: Callable[[HomeSettings], HomeSettings]) -> None:
        """Change the home's settings, and connect to new nodes."""
        self._apply_settings(self.home.change(change))

    def follow(self) -> None:
        """Reload the settings, to see nodes that other clients have added or removed."""
        try:
            settings = self.home.settings() if self.home.exists and not self.is_gone else None
        except InvalidConfig:  # temporarily unreadable; the known nodes remain usable
            return
        if settings is not None and settings.cluster == self.settings.cluster:
            self._apply_settings(settings)
        else:
            self.is_gone = True
            for node_id in self.ids:
                self.links.leave(node_id)

    def _apply_settings(self, settings: HomeSettings) -> None:
        before = set(self.ids)
        self.settings = settings
        for gone in before - set(self.ids):
            self.links.leave(gone)
            self.mirrors.forget(gone)
        for new in self.ids:
            if new not in before:
                self.links.keep(new)

    # --- state ----------------------------------------------------------------------------------------------

    def state(self, node_id: NodeId) -> str:
        """Return `up`, `paused`, `starting` or `down`."""
        if self.is_gone:
            return "down"
        if not self._is_alive(node_id):
            is_starting = any(each.poll() is None for each in self._launchers)
            return "starting" if is_starting and self.mirrors.report(node_id) is None else "down"
        if self.home.is_stopped(node_id):
            return "paused"
        return "up" if self.mirrors.report(node_id) is not None else "starting"

    def _is_alive(self, node_id: NodeId) -> bool:
        """Check the node's lock file, or the connection if this process is out of file descriptors."""
        if self.home.is_alive(node_id):
            return True
        return any(peer.id == node_id for peer in self.links.peers()) and is_out_of_files()

    def new_exits(self) -> list[NodeId]:
        """Return the nodes that have ended since the last call, unless this client ended them."""
        # `kill` forgets a node's report.
        ended = {
            node_id: report.life
            for node_id, report in self.reports().items()
            if self._exited.get(node_id) != report.life and not self._is_alive(node_id)
        }
        self._exited |= ended
        return [node_id for node_id in ended if node_id not in self._asked_to_stop]

    def machine(self, node_id: NodeId) -> Machine | None:
        """Return the mirror of a master that is not down; workers have none."""
        return self.mirrors.master(node_id) if not self.is_gone and self._is_alive(node_id) else None

    def life(self, node_id: NodeId) -> int:
        """Return how many times the node has been started."""
        node_file = self.home.node(node_id)
        return 0 if node_file is None else node_file.life

    def last_error(self, node_id: NodeId) -> str:
        """Return the error in the last line of a node's log, or "" if there is none."""
        try:
            with self.home.log_of(node_id).open("rb") as log:
                log.seek(max(0, log.seek(0, os.SEEK_END) - LOG_TAIL_BYTES))
                last = log.read().decode(errors="replace").strip().rpartition("\n")[2]
        except OSError:  # it never ran
            return ""
        return error_in(last)

    def has_failed_to_start(self) -> bool:
        """Return whether so many masters have exited with an error that no leader can be elected."""
        masters = self.settings.masters
        failed = [
            each
            for each in masters
            if self.state(each) == "down"
            and self._log_bytes(each) > self._log_sizes.get(each, 0)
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
        return OfflineDisk(path, node_id) if path.exists() else None

    # --- control --------------------------------------------------------------------------------------------

    def start(self, *nodes: NodeId) -> None:
        """Start the nodes' processes without waiting for them. Nodes that are running are not affected."""
        self.home.check_local()
        self.home.upgrade()
        for node_id in nodes:
            self._asked_to_stop.discard(node_id)
            self._certify(node_id)
            self._log_sizes[node_id] = self._log_bytes(node_id)
            self.mirrors.forget(node_id)
        command = [sys.executable, "-m", "agentflow.server", str(self.home.folder), *nodes]
        self._launchers = [each for each in self._launchers if each.poll() is None]
        # Native libraries set variables that `os.environ` lacks. With those, a worker would suit none of our runs.
        self._launchers.append(
            start_detached(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, env=variables_here())
        )

    @property
    def has_majority(self) -> bool:
        """Whether enough masters are up to elect a leader."""
        masters = self.settings.masters
        up = [each for each in masters if self.home.is_alive(each) and not self.home.is_stopped(each)]
        return len(up) >= majority(masters)

    def ensure_running(self) -> bool:
        """Start the nodes that have crashed, since their supervisor may be gone too.

        If no majority of masters is up, start or resume all nodes, and return True.
        """
        down = [each for each in self.ids if not self.home.is_alive(each)]
        if self.has_majority:
            if crashed := list(filter(self.home.is_supervised, down)):
                self.start(*crashed)
            return False
        self.start(*down)
        for node_id in self.ids:
            if self.home.is_stopped(node_id):
                self.resume(node_id)
        return True

    def _certify(self, node_id: NodeId) -> None:
        role = Role.MASTER if node_id in self.settings.masters else Role.WORKER
        certify(self.home, self.settings.cluster, node_id, role)

    def kill(self, node_id: NodeId) -> None:
        """Kill a process. It is not restarted automatically."""
        self.home.check_local()
        self.home.mark_stopped(node_id, True)
        self.home.signal(node_id, Signal.KILL)
        self.home.await_end(node_id, END_SECS)
        self.mirrors.forget(node_id)

    def keep_down(self, node_id: NodeId) -> None:
        """Cancel the restart of a node that has crashed."""
        if not self.is_gone and self.home.is_supervised(node_id):
            self.kill(node_id)

    def pause(self, node_id: NodeId) -> None:
        """Suspend a process."""
        self.home.check_local()
        self.home.mark_stopped(node_id, True)
        self.home.signal(node_id, Signal.PAUSE)

    def resume(self, node_id: NodeId) -> None:
        """Resume a suspended process."""
        self.home.signal(node_id, Signal.RESUME)
        self.home.mark_stopped(node_id, False)

    def remove(self, node_id: NodeId) -> None:
        """Remove a node from the settings, then kill it.

        In this order, a process that is still starting exits itself.
        """

        def without_node(settings: HomeSettings) -> HomeSettings:
            return msgspec.structs.replace(
                settings,
                masters=tuple(each for each in settings.masters if each != node_id),
                workers={each: spec for each, spec in settings.workers.items() if each != node_id},
            )

        self.change(without_node)
        self.kill(node_id)

    # --- shutdown -------------------------------------------------------------------------------------------

    async def shut_down_all(self) -> None:
        """Ask every connected process to exit. `await_end` handles those that are still starting."""
        self._asked_to_stop = {each for each in self.ids if self.mirrors.report(each) is not None}
        await self.send_and_wait(Shutdown())

    def reap(self) -> None:
        """Wait for the launcher processes."""
        for each in self._launchers:
            each.wait()

    def await_end(self) -> None:
        """Wait until every process has exited. Kill those that do not exit in time."""
        self.reap()  # then the nodes that were just started hold their locks, and can be signalled
        self.home.end_supervision()
        limit = time.monotonic() + END_SECS
        for node_id in self.ids:
            if node_id not in self._asked_to_stop:
                self.home.signal(node_id, Signal.END)  # it has only just started, and got no request
        for node_id in self.ids:
            left = 0.0 if self.home.is_stopped(node_id) else max(0.0, limit - time.monotonic())
            if not self.home.await_end(node_id, left):
                self.kill(node_id)


class OfflineDisk:
    """The disk of a master that is down. It is opened for each call, because the master may restart at any time."""

    blocking = True

    def __init__(self, path: Path, node_id: NodeId) -> None:
        self._open = partial(SqliteDisk, path, node_id)

    def load(self) -> Stored:
        """Return the stored state."""
        with closing(self._open()) as disk:
            return disk.load()

    def save(self, write: Write) -> None:
        """Make one write durable, or raise."""
        with closing(self._open()) as disk:
            disk.save(write)


class HomeDeployment(ProcessDeployment):
    """A deployment that starts masters and workers at a home and records them in its settings.

    Parameters
    ----------
    host, merged
        See `ProcessDeployment`.
    nodes : HomeNodes
        The home's processes.
    """

    def __init__(self, host: ProcessHost, nodes: HomeNodes, merged: MergedTrace) -> None:
        settings = nodes.settings
        super().__init__(
            host,
            merged,
            raft=RaftConfig(**settings.raft),
            health=HealthCheckConfig(**settings.health),
            seed=settings.seed,
        )
        self._nodes = nodes
        self._adopt(settings)

    def follow(self) -> None:
        """Reload the list of nodes, which other clients may have changed."""
        self._nodes.follow()
        if self._nodes.settings != self._adopted:
            self._adopt(self._nodes.settings)

    def _adopt(self, settings: HomeSettings) -> None:
        self._adopted = settings
        self.health = HealthCheckConfig(**settings.health)
        self.set_local_masters(settings.masters)
        self.worker_specs = {each: spec_of(worker) for each, worker in settings.workers.items()}

    # --- masters --------------------------------------------------------------------------------------------

    def start_master(self) -> NodeId:
        """Start a master that is not a member yet and return its id. Reuse one left by an earlier client, if any."""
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
        self._announce_masters(self._nodes.settings.masters)
        self._nodes.start(made[0])
        return made[0]

    def stop_master(self, node_id: NodeId) -> None:
        """Stop the process of a master that has left the cluster."""
        self.host.remove(node_id)
        self._announce_masters(self._nodes.settings.masters)

    # --- workers --------------------------------------------------------------------------------------------

    def add_worker(self, spec: WorkerSpec) -> NodeId:
        """Start a worker and return its id."""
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
