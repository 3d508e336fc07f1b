"""A cluster at a home: its nodes are processes of this machine, and it outlives the notebook.

Law: `close` leaves it running and `shutdown` ends it.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import Any, Final

import msgspec

from agentflow._util.late_annotations import signature_of
from agentflow.cluster.cluster import Cluster
from agentflow.cluster.run_retention import KEPT_RUNS
from agentflow.core.raft import RaftConfig
from agentflow.core.raft.quorum import majority
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.checks import check_parts, checked_masters
from agentflow.deploy.worker_spec import MAX_TASKS, WORKERS
from agentflow.errors import Closed, InvalidConfig, Refused, TimedOut
from agentflow.execution.compile import CallTable
from agentflow.execution.locks import ClusterLocks
from agentflow.execution.run_code import CodeRecorder
from agentflow.observe.explaining import ClusterSnapshot, Machines
from agentflow.observe.explaining.findings import some
from agentflow.remote.agent_bus import ProcessBus
from agentflow.remote.agent_registry import AgentRegistry
from agentflow.remote.home import Home, HomeSettings
from agentflow.remote.home_nodes import HomeDeployment, HomeNodes
from agentflow.remote.home_repair import certify, repair_settings
from agentflow.remote.home_settings import changed_settings, new_settings
from agentflow.remote.process_cluster import NO_OWN_NODES, ProcessCluster
from agentflow.remote.process_host import ProcessHost
from agentflow.remote.resources import write_error
from agentflow.remote.values import home_locks, home_values
from agentflow.runtime.networked import NetworkedDriver
from agentflow.transport.certificates import Role
from agentflow.transport.network import Network
from agentflow.transport.tcp import Credentials
from agentflow.transport.tcp.listener import NO_FILES

__all__ = ["HomeCluster", "Onlooker"]

USER: Final = "user"
"""The name in the certificate that a home gives its clients."""

KEPT_BYTES: Final = 8 << 30
"""Bytes of values that stay on disk of runs that no variable holds."""

START_SECS: Final = 60.0
"""How long the first leader may take, processes included; on a quiet machine it takes a second or two."""

ELECTION_SECS: Final = 10.0
"""How long the masters of a cluster that runs may take to elect a leader."""

LOOK_SECS: Final = 5.0
"""How long somebody who only looks waits for a leader: an election may be under way."""

UNLESS_GIVEN: Final[dict[str, Any]] = {"executor": "threads", "lock_ttl_secs": 10.0}
"""What a new home gets for these arguments. They default to None, so that a home can be changed back to these values."""

WHY_NOT: Final = (
    "its nodes are processes that keep their values in the home, talk over TCP and go by the machine's clock"
)


def _check_others(given: Mapping[str, Any]) -> None:
    """Refuse arguments that only a cluster in this process has, unless they say what is usual."""
    known = signature_of(Cluster).parameters
    for name, value in given.items():
        if name not in known:
            raise TypeError(f"Cluster() got an unexpected keyword argument {name!r}")
        if value != known[name].default:
            why = NO_OWN_NODES if name == "nodes" else WHY_NOT
            raise InvalidConfig(f"{name}= cannot be combined with home=: {why}", field=name)


class HomeCluster(ProcessCluster):
    """A cluster at a home; `af.Cluster(home=...)` makes it, or finds it again."""

    _nodes: HomeNodes
    _deployment: HomeDeployment
    _ends = False
    """Whether its processes end when it is closed."""
    _looks_on = False
    """Whether it takes the cluster as it is, starting nothing."""
    _for_a_new_one = "name another home"

    def __init__(
        self,
        masters: int = 3,
        workers: int | Mapping[str, Any] = WORKERS,
        *,
        home: str | os.PathLike[str],
        max_tasks: int = MAX_TASKS,
        config: RaftConfig | None = None,
        name: str | None = None,
        health: HealthCheckConfig | None = None,
        network: Network | None = None,
        seed: int = 0,
        trace_limit: int = 250_000,
        max_result_bytes: int | None = None,
        locks: str | None = None,
        lock_ttl_secs: timedelta | float | None = None,
        keep_bytes: int = KEPT_BYTES,
        keep_runs: int = KEPT_RUNS,
        linger_secs: float | None = None,
        replace: bool = False,
        executor: Any = None,
        **others: Any,
    ) -> None:
        _check_others(others)
        if executor is not None:
            self._check_executor(executor)
        masters = checked_masters(masters)
        check_parts(config=config, health=health, network=network, name=name)
        asked: dict[str, Any] = {
            "masters": masters,
            "workers": workers,
            "max_tasks": max_tasks,
            "config": config,
            "health": health,
            "seed": seed,
            "linger_secs": linger_secs,
            "executor": executor,
            "max_result_bytes": max_result_bytes,
            "locks": locks,
            "lock_ttl_secs": lock_ttl_secs,
        }
        usual = signature_of(HomeCluster).parameters
        given = {field: value for field, value in asked.items() if value != usual[field].default}
        wanted = new_settings(**{**asked, **UNLESS_GIVEN, **given})
        self.home = Home(home)
        self._reopening = f"af.Cluster(home={str(self.home.folder)!r})"
        repair_settings(self.home, wanted)
        settings, is_new = self.home.found(lambda: wanted)
        changes: tuple[str, ...] = ()
        if not is_new:
            self.home.check_release()
            settings, changes = changed_settings(self.home, settings, wanted, given)
        certify(self.home, settings.cluster, USER, Role.CLIENT)
        self._settings = settings
        self._code = CodeRecorder()
        self._open(
            Credentials(self.home.certificate_of(USER)),
            name=name or self.home.folder.name,
            began=settings.began,
            raft=RaftConfig(**settings.raft),
            health=HealthCheckConfig(**settings.health),
            values=home_values(self.home),
            locks=ClusterLocks(home_locks(self.home, settings), settings.lock_ttl_secs, is_checked=True),
            max_result_bytes=settings.max_result_bytes,
            keep_bytes=keep_bytes,
            keep_runs=keep_runs,
            network=network,
            trace_limit=trace_limit,
            address_of=self.home.address_of,
            elsewhere=f"open it there with {self._reopening}",
        )
        try:
            self.home.check_unmoved(self._nodes.ids)
            if self._looks_on:
                self._find_leader(LOOK_SECS)
            else:
                if changes:
                    self._change(changes, lambda there: changed_settings(self.home, there, wanted, given)[0])
                self._open_again()
            if is_new or network is not None:
                self._rewire(lambda: None)
            else:
                self.read(self._wires.adopt)
        except BaseException:
            self._closed = True
            self._disconnect()
            raise
        self._opened()

    @classmethod
    def _kind_for(cls, arguments: Mapping[str, Any]) -> type:
        return cls

    def _goes_on(self) -> bool:
        return super()._goes_on() and not self._nodes.is_gone

    def _change(self, fields: Sequence[str], change: Callable[[HomeSettings], HomeSettings]) -> None:
        """Store other settings. Nodes read them when they start, so end those that run, unless that would interrupt a run."""
        if self._nodes.has_majority:
            self._find_leader(ELECTION_SECS)
            if busy := self.read(lambda: [run.id for run in self.plane().runs.values() if not run.done]):
                names = ", ".join(f"{field}=" for field in fields)
                raise InvalidConfig(
                    f"changing {names} restarts the processes of {self.home.folder}, which still work on {some(busy)}. "
                    f"Wait for that, or run `agentflow stop {shlex.quote(str(self.home.folder))}` and open it again: "
                    f"tasks that were running start again. Leave {names} out to open it as it is",
                    field=fields[0],
                )
        self._end_processes()
        with self.home.writing():
            self.home.change(change)

    def _end_processes(self) -> None:
        asyncio.run_coroutine_threadsafe(self._nodes.shut_down_all(), self._loops.loop).result()
        self._nodes.await_end()

    def _open_again(self) -> None:
        """Start it if it does not run, and wait for a leader."""
        self._find_leader(START_SECS if self._nodes.ensure_majority() else ELECTION_SECS)

    def _check_open(self) -> None:
        super()._check_open()
        if self._nodes.is_gone:
            raise Closed(self._gone())

    def _scene(self) -> ClusterSnapshot:
        scene = super()._scene()
        if self._nodes.is_gone:
            return msgspec.structs.replace(scene, closed=f"{self._gone()}.")
        checked = (*scene.checked, "writing in the home")
        return msgspec.structs.replace(scene, checked=checked, unchecked=("the database of locks",))

    def _machines(self) -> Machines:
        """Add what the home's folder shows: which processes exist, why others ended, and whether it can be written to."""
        found, values = super()._machines(), self.home.folder / "values"
        error = None if self._nodes.is_gone else write_error(values)
        states = {node: self._nodes.state(node) for node in self._nodes.ids}
        return msgspec.structs.replace(
            found,
            unanswered=[node for node in (*found.unanswered, *found.unreached) if states[node] != "down"],
            # A worker that was silent before this client came has told it nothing, and so seems to be starting.
            unreached=[
                node
                for node in self._nodes.settings.workers
                if states[node] == "starting" and self.home.address_of(node) is not None
            ],
            unwritable={} if error is None or error.errno in NO_FILES else {str(values): error},
            last_errors={
                node: said
                for node, state in states.items()
                if state == "down" and (said := self._nodes.last_error(node))
            },
        )

    def _gone(self) -> str:
        return (
            f"{self.home.folder} was deleted or moved, and {self.called} with it; {self._reopening} opens what is there "
            "now, or makes a new cluster"
        )

    def _prepare_calls(self, table: CallTable) -> None:
        super()._prepare_calls(table)
        table.code = self._code.pack()

    def _deploy(self, host: ProcessHost) -> HomeDeployment:
        self._nodes = host.processes = HomeNodes(self.home, self._settings, self._links, self._mirrors)
        return HomeDeployment(host, self._nodes, self._merged)

    async def _refresh(self) -> None:
        """Know the nodes that came and went, and bring the mirrors up to date."""
        self._deployment.follow()
        if self._nodes.is_gone:
            for run in list(self._runs.values()):
                run._end()
        await super()._refresh()

    def _make_bus(self, driver: NetworkedDriver) -> ProcessBus:
        return ProcessBus(driver, self, AgentRegistry(self.home, self._process), self._process)

    def shutdown(self) -> None:
        """End every process of the cluster; its runs and their values stay in the home."""
        if self._closed:
            raise Closed(f"{self.called} is closed; {self._reopening}.shutdown() ends it")
        self._ends = True
        self._close(stacklevel=3)

    def _leave(self) -> list[str]:
        """Leave the nodes, which go on unless they are to end."""
        if self._ends and not self._nodes.is_gone:
            self._end_processes()
        return super()._leave()

    def _find_leader(self, patience_s: float) -> None:
        """Wait for a leader; where masters live that cannot elect one, whoever opens the cluster may mend that."""
        limit = time.monotonic() + patience_s
        while self.leader is None:
            if self._history.superseded:
                raise Closed(self._superseded())
            if not self._looks_on:
                self.read(self._check_disks)
            if time.monotonic() > limit or (
                patience_s == START_SECS and self.read(self._nodes.has_failed_to_start)
            ):
                if self._looks_on or (patience_s == ELECTION_SECS and self.masters_up()):
                    return
                raise TimedOut(
                    f"no leader was elected; {self.diagnose()} The nodes' logs are in {self.home.folder}/nodes"
                )
            time.sleep(0.01)

    def _check_disks(self) -> None:
        """Refuse a home in which too few masters have their own disks to elect a leader."""
        masters = self._nodes.settings.masters
        said = {name: each.objection for name, each in self._history.standings.masters.items()}
        lost = {name: each.text for name, each in said.items() if each and each.cause == "lost_disk"}
        if len(set(masters) - lost.keys()) < majority(masters):
            facts = "; ".join(f"{name} {text}" for name, text in sorted(lost.items()))
            raise Refused(
                f"{self.home.folder} cannot elect a leader: {facts}. Nothing was changed. End its processes with "
                f"`agentflow stop {self.home.folder}`. Then put the masters' own disks back, go on from the newest one with "
                "`agentflow recover`, or restore a backup"
            )


class Onlooker(HomeCluster):
    """A cluster at a home as somebody finds it who only wants to look: what is down stays down."""

    _looks_on = True
