"""Opens a home, whose nodes are processes on this machine that outlive their clients."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import shlex
import time
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final

import msgspec

from agentflow.backends.checks import check_setting_types, checked_masters
from agentflow.backends.masters import master_config
from agentflow.core.raft import RaftConfig
from agentflow.core.raft.quorum import majority
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import Closed, InvalidConfig, Refused, TimedOut
from agentflow.execution.processes.run_code import CodeRecorder
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.worker.locks import ClusterLocks
from agentflow.ids import NodeId
from agentflow.observe.diagnosis import diagnose_cluster
from agentflow.observe.explaining import Machines
from agentflow.observe.explaining.findings import some
from agentflow.remote.agent_bus import ProcessBus
from agentflow.remote.agent_registry import AgentRegistry
from agentflow.remote.backend import RemoteBackend, Site, check_executor
from agentflow.remote.homes.home import Home, HomeSettings
from agentflow.remote.homes.home_clients import registered
from agentflow.remote.homes.home_nodes import HomeDeployment, HomeNodes
from agentflow.remote.homes.home_repair import certify, repair_settings
from agentflow.remote.homes.home_settings import changed_settings, given_arguments, new_settings
from agentflow.remote.homes.run_variables import VariableWriter, delete_unused_variables
from agentflow.remote.resources import write_error
from agentflow.remote.values import home_locks, home_values
from agentflow.transport.certificates import Role
from agentflow.transport.network import Network
from agentflow.transport.tcp import Address, Credentials
from agentflow.transport.tcp.listener import NO_FILES

USER: Final = "user"
"""The name in the certificate that a home issues to its clients."""

START_SECS: Final = 60.0
"""The timeout for starting the processes and electing a leader, which takes a second or two on an idle machine."""

ELECTION_SECS: Final = 10.0
"""The timeout for an election among masters that are already running."""

OBSERVE_SECS: Final = 5.0
"""How long an observer waits for a leader, in case an election is in progress."""

NEW_HOME: Final[dict[str, Any]] = {"executor": "threads", "lock_ttl_secs": 10.0}
"""The defaults that apply only to a new home."""


@dataclasses.dataclass(frozen=True)
class ObservedFolder:
    """The path of a home that is to be opened without starting any node, or with `starts_masters` only those."""

    path: str | os.PathLike[str]
    starts_masters: bool = False

    def __fspath__(self) -> str:
        return os.fspath(self.path)


def open_home(
    folder: str | os.PathLike[str],
    *,
    name: str | None,
    network: Network | None,
    trace_limit: int,
    keep_bytes: int | None,
    **requested: Any,
) -> RemoteBackend:
    """Create or open a home, start its nodes if necessary, and wait for a leader. The parameters are those of `Cluster`."""
    if requested["executor"] is not None:
        check_executor(requested["executor"])
    given, masters = given_arguments(requested), checked_masters(requested["masters"])
    check_setting_types(config=requested["config"], health=requested["health"], network=network, name=name)
    wanted = new_settings(**{**requested, **NEW_HOME, **given, "masters": masters})
    home, observe_only = Home(folder), isinstance(folder, ObservedFolder)
    repair_settings(home, wanted)
    settings, is_new = home.found(lambda: wanted)
    changes: tuple[str, ...] = ()
    if not is_new:
        home.check_release()
        settings, changes = changed_settings(home, settings, wanted, given)
    certify(home, settings.cluster, USER, Role.CLIENT)
    backend = RemoteBackend(
        Credentials(home.certificate_of(USER)),
        name=name or home.folder.name,
        began=settings.began,
        config=master_config(RaftConfig(**settings.raft), HealthCheckConfig(**settings.health)),
        values=home_values(home),
        locks=ClusterLocks(home_locks(home, settings), settings.lock_ttl_secs, is_checked=True),
        max_result_bytes=settings.max_result_bytes,
        network=network,
        trace_limit=trace_limit,
        reopening=f"af.Cluster(home={str(home.folder)!r})",
        make_bus=lambda backend: direct_bus(backend, home),
        make_site=lambda backend: HomeSite(backend, home, settings, observe_only=observe_only),
    )
    site = backend.site
    assert isinstance(site, HomeSite)
    try:
        home.check_unmoved(site.nodes.ids)
        if not observe_only:
            site.on_close.enter_context(registered(home, backend.process))
        if changes and not observe_only:
            site.change_settings(changes, lambda stored: changed_settings(home, stored, wanted, given)[0])
        if isinstance(folder, ObservedFolder) and folder.starts_masters:
            site.start_masters()
        else:
            site.ensure_running()
        if keep_bytes not in (None, settings.keep_bytes):  # clients apply it, so no node needs a restart
            with home.writing():
                home.change(lambda stored: msgspec.structs.replace(stored, keep_bytes=keep_bytes))
            backend.read(site.deployment.follow)
        if is_new or network is not None:
            backend.change_network(lambda: None)  # publishes this client's network
        else:
            backend.read(backend.faults.adopt)
    except BaseException:
        backend.disconnect()
        raise
    return backend


def direct_bus(backend: RemoteBackend, home: Home) -> ProcessBus:
    """Return a bus on which the clients of a home connect to each other directly."""
    return ProcessBus(backend.driver, backend, AgentRegistry(home, backend.process), backend.process)


class HomeSite(Site):
    """The nodes of a home. With `observe_only`, nodes that are down are not started."""

    nodes: HomeNodes
    deployment: HomeDeployment
    home: Home

    def __init__(
        self, backend: RemoteBackend, home: Home, settings: HomeSettings, *, observe_only: bool
    ) -> None:
        self._backend = backend
        self.home = home
        self._observe_only = observe_only
        self.on_close = contextlib.ExitStack()
        self._code = CodeRecorder()
        self._variables = VariableWriter(home, backend.process)
        self.nodes = backend.host.processes = HomeNodes(home, settings, backend.links, backend.mirrors)
        self.deployment = HomeDeployment(backend.host, self.nodes, backend.merged)

    @property
    def keep_bytes(self) -> int | None:  # noqa: D102
        return None if self._observe_only else self.nodes.settings.keep_bytes

    def why_gone(self) -> str:  # noqa: D102
        if not self.nodes.is_gone:
            return ""
        return (
            f"{self.home.folder} was deleted or moved, and {self._backend.called} with it; {self._backend.reopening} "
            "opens what is there now, or makes a new cluster"
        )

    def address_of(self, node_id: NodeId) -> Address | None:  # noqa: D102
        return self.home.address_of(node_id)

    async def refresh(self, refresh_mirrors: Callable[[], Coroutine[Any, Any, None]]) -> None:  # noqa: D102
        self.deployment.follow()
        # Otherwise a leader would seem to lead until its successor is elected, however long the home is stopped.
        for node_id in self.nodes.new_exits():
            self._backend.host.record_exit(node_id)
        await refresh_mirrors()

    def prepare_calls(self, table: CallTable) -> None:  # noqa: D102
        table.code = self._code.pack(self._variables.store())

    def diagnostics(self, common: dict[str, Any]) -> dict[str, Any]:  # noqa: D102
        machines = self._machines(common["machines"])
        if self.nodes.is_gone:
            return {"machines": machines}
        checked = (*common["checked"], "write access to the home")
        return {"machines": machines, "checked": checked, "unchecked": ("the lock database",)}

    def _machines(self, reported: Machines) -> Machines:
        """Add which processes exist, why others exited, and whether the folder is writable."""
        nodes, values = self.nodes, self.home.folder / "values"
        error = None if nodes.is_gone else write_error(values)
        states = {node: nodes.state(node) for node in nodes.ids}
        return msgspec.structs.replace(
            reported,
            unanswered=[
                node for node in (*reported.unanswered, *reported.unreached) if states[node] != "down"
            ],
            # A worker that hung before this client connected has never reported, so it appears to be starting.
            unreached=[
                node
                for node in nodes.settings.workers
                if states[node] == "starting" and self.home.address_of(node) is not None
            ],
            unwritable={} if error is None or error.errno in NO_FILES else {str(values): error},
            last_errors={
                node: text
                for node, state in states.items()
                if state == "down" and (text := nodes.last_error(node))
            },
        )

    # --- Starting and stopping ------------------------------------------------------------------------------

    def ensure_running(self) -> None:  # noqa: D102
        if self._observe_only:
            self._await_leader(OBSERVE_SECS)
        else:
            self._await_leader(START_SECS if self.nodes.ensure_running() else ELECTION_SECS)

    def start_masters(self) -> None:
        """Start the masters of a stopped home. The workers count as crashed, so a program that opens it starts them."""
        settings = self.nodes.settings
        with self.home.writing():
            for worker in settings.workers:
                self.home.mark_stopped(worker, False)
                self.home.supervise(worker)
        self.nodes.start(*settings.masters)
        self._await_leader(START_SECS)

    def change_settings(self, fields: Sequence[str], change: Callable[[HomeSettings], HomeSettings]) -> None:
        """Store new settings and stop the nodes, which read them only at startup. Raise if a run is unfinished."""
        backend, folder = self._backend, self.home.folder
        if self.nodes.has_majority:
            self._await_leader(ELECTION_SECS)
            if busy := backend.read(
                lambda: [run.id for run in backend.plane().runs.values() if not run.done]
            ):
                names = ", ".join(f"{field}=" for field in fields)
                raise InvalidConfig(
                    f"changing {names} restarts the processes of {folder}, which still work on {some(busy)}. "
                    f"Wait for that, or run `agentflow stop {shlex.quote(str(folder))}` and open it again: "
                    f"tasks that were running start again. Leave {names} out to open it as it is",
                    field=fields[0],
                )
        self.shut_down()
        with self.home.writing():
            self.home.change(change)

    def shut_down(self) -> str:  # noqa: D102
        if not self.nodes.is_gone:
            self._backend.run(self.nodes.shut_down_all())
            self.nodes.await_end()
        return ""

    def close(self) -> None:  # noqa: D102
        self.on_close.close()
        self.nodes.reap()
        delete_unused_variables(self.home)

    def _await_leader(self, timeout: float) -> None:
        backend = self._backend
        deadline, is_starting = time.monotonic() + timeout, timeout == START_SECS
        while backend.leader() is None:
            if why := backend.why_superseded():
                raise Closed(why)
            if not self._observe_only:
                backend.read(self._check_disks)
            if time.monotonic() > deadline or (is_starting and backend.read(self.nodes.has_failed_to_start)):
                self.home.check_local()
                # Running masters that cannot elect a leader are no error: the user may be opening the cluster to repair it.
                if self._observe_only or not is_starting:
                    return
                raise TimedOut(
                    f"no leader was elected; {diagnose_cluster(backend)} The nodes' logs are in {self.home.folder}/nodes"
                )
            time.sleep(0.01)

    def _check_disks(self) -> None:
        """Raise if too few masters still have their own disks to elect a leader."""
        masters, folder = self.nodes.settings.masters, self.home.folder
        objections = {name: each.objection for name, each in self._backend.history.standings.masters.items()}
        lost = {name: each.text for name, each in objections.items() if each and each.cause == "lost_disk"}
        if len(set(masters) - lost.keys()) < majority(masters):
            facts = "; ".join(f"{name} {text}" for name, text in sorted(lost.items()))
            raise Refused(
                f"{folder} cannot elect a leader: {facts}. Nothing was changed. End its processes with "
                f"`agentflow stop {folder}`. Then put the masters' own disks back, continue from the newest one with "
                "`agentflow recover`, or restore a backup"
            )
