"""A cluster whose nodes are processes, as a client's process has it.

Law: what this kind of cluster cannot do is refused, with the reason.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from agentflow._util.forks import Birthplace
from agentflow._util.versions import versions_here
from agentflow.check import History, Outcome, Verdict
from agentflow.check.masters_tables import judge_tasks
from agentflow.cluster.handles import WorkerHandle
from agentflow.cluster.work_here import WorkHere
from agentflow.core.control.commands import ClientCommand
from agentflow.core.raft import RaftConfig
from agentflow.core.record import Record
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.makers import Maker
from agentflow.deploy.masters import master_config
from agentflow.errors import Closed, InvalidConfig, Refused, Unpicklable
from agentflow.execution.call_runner import CallRunner
from agentflow.execution.compile import CallTable
from agentflow.execution.locks import ClusterLocks
from agentflow.executors.pickling import has_bytecode, is_picklable
from agentflow.ids import CLIENT, NodeId, RunId
from agentflow.objects import ObjectStore
from agentflow.observe.explaining import ClusterSnapshot, Machines
from agentflow.remote.agent_bus import ProcessBus
from agentflow.remote.followed_history import FollowedHistory
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.mirrors import Mirrors
from agentflow.remote.nodes import ProcessDeployment, RemoteNodes
from agentflow.remote.process_host import ProcessHost
from agentflow.remote.relayed_bus import RelayedBus
from agentflow.remote.resources import is_out_of_files
from agentflow.remote.shared_faults import SharedFaults
from agentflow.remote.shared_runs import SharedRuns
from agentflow.remote.submission_checks import WorkerVersions, check_sizes
from agentflow.runtime.loops import LoopThread
from agentflow.runtime.networked import NetworkedDriver
from agentflow.runtime.trace import Trace
from agentflow.runtime.wait import wait_until
from agentflow.transport.network import Network
from agentflow.transport.tcp import Address, Credentials, Limits, Links, Peer, Role, Roster, Tally

if TYPE_CHECKING:
    from agentflow.agents.bus import Bus

_T = TypeVar("_T")

RETRY_SECS: Final = (0.02, 0.25)
"""Shortest and longest pause between two tries to connect: to look whether a node of this machine listens costs little."""

NO_OWN_NODES: Final = (
    "classes with callbacks run in the process that defines them, and the nodes of this cluster are other processes; "
    "af.Cluster(nodes=...) without a home runs them"
)

NOT_TOLD: Final = (
    "the masters are other processes, and what one did just before it was killed is told nowhere; a cluster without a home "
    "is judged whole"
)

BACKGROUND_SECS: Final = 0.25
"""How often the mirrors are renewed while nobody reads."""

HELLO_SECS: Final = 1.0
"""How long the first submission waits for the connections to the workers, whose hellos name their versions."""

RENEW_SECS: Final = 7 * 86400.0
"""Certificates that expire within this time are reported."""

QUIET_SECS: Final = 1.0
"""The same while the masters decide nothing: each time wakes every node."""


class ProcessCluster(SharedRuns):
    """What clusters have in common whose nodes are processes; each kind says where these are."""

    _nodes: RemoteNodes
    _bus: ProcessBus

    def _open(
        self,
        credentials: Credentials,
        *,
        name: str,
        began: float,
        raft: RaftConfig,
        health: HealthCheckConfig,
        values: ObjectStore,
        locks: ClusterLocks,
        max_result_bytes: int | None,
        keep_bytes: int,
        keep_runs: int,
        network: Network | None,
        trace_limit: int,
        address_of: Callable[[NodeId], Address | None],
        elsewhere: str,
    ) -> None:
        """Connect to the nodes; `elsewhere` says how a forked child gets a cluster of its own."""
        self._setup()
        self.name = name
        self.began = began
        self._adapting = []
        self._process = f"{credentials.name}.{secrets.token_hex(4)}"
        """What the other processes call this one."""
        self._locks = locks
        self._versions = WorkerVersions(versions_here())
        self._has_submitted = False
        self._bench = CallRunner(values, max_result_bytes, clock=lambda: self._driver.now)
        self._remember(keep_bytes, keep_runs)
        wires = Network() if network is None else network
        wires.unless_told(0)
        host = ProcessHost(trace=Trace(trace_limit), network=wires)
        self._loops = LoopThread.acquire()
        self._driver = driver = NetworkedDriver(
            host, began=began, loops=self._loops, birthplace=Birthplace(self.called, elsewhere)
        )
        self._merged = MergedTrace(trace_limit, self._called_here)
        self._told_records = 0

        def begin() -> None:
            bus = driver.gateway = self._bus = self._make_bus(driver)
            links = self._links = Links(
                credentials,
                self._process,
                receive=self._hear,
                serve=bus.serve,
                changed=self._changed,
                hear_roster=self._hear_roster,
                hear_standing=lambda peer, standing: self._history.hear(peer, standing),
                address_of=lambda node: address_of(node) or bus.address_of(node),
                limits=Limits(retry_s=RETRY_SECS),
                turns=driver,
            )
            bus.connect(links, self._merged)
            self._mirrors = Mirrors(links, self._merged, master_config(raft, health), lambda: driver.now)
            self._history = FollowedHistory(self._mirrors.forget, self._mirrors.forget_all)
            self._deployment = self._deploy(host)
            self._wires = SharedFaults(wires, self._process, self._nodes, self._called_here)
            for node in self._nodes.ids:
                links.keep(node)
            self._deployment.add_client(CLIENT)

        self._driver.call(begin)
        self._driver.call(self._background)

    def _deploy(self, host: ProcessHost) -> ProcessDeployment:
        """Make the nodes, and what reads and changes the nodes."""
        raise NotImplementedError

    def _hear(self, sent: Record) -> None:
        if not self._history.refuses(sent.source):
            self._bus.hear(sent)

    def _changed(self, peer: Peer, is_here: bool) -> None:
        """Tell a master, before anything else, which history this client has seen."""
        standings = self._history.standings
        if not is_here:
            standings.lose(peer.id)
        elif peer.role is Role.MASTER:
            self._links.send_standing(peer.id, standings.position)
        self._bus.changed(peer, is_here)

    def _hear_roster(self, master: NodeId, roster: Roster) -> None:
        """Take a master's word on who the masters are; at a home the folder says it."""

    def _make_bus(self, driver: NetworkedDriver) -> ProcessBus:
        """Make the bus that joins the agents of all clients."""
        return RelayedBus(driver, self, self._process)

    def _called_here(self, node_id: NodeId) -> NodeId:
        return node_id.removeprefix(f"{self._process}/")

    # --- reading --------------------------------------------------------------------------------------------

    def _now(self) -> float:
        return self._driver.now + self._merged.ahead

    def read(self, fn: Callable[[], _T]) -> _T:
        """Ask the nodes what they are, then call `fn` between two turns of the loop."""
        if not self._closed and not self._loops.is_on_loop:
            self._driver.birthplace.check()
            asyncio.run_coroutine_threadsafe(self._refresh_all(), self._loops.loop).result()
        return self._driver.call(fn)

    async def _refresh_all(self) -> None:
        """Do so with what happened to the agents of other processes."""
        await self._bus.gather()
        await self._refresh()

    async def _refresh(self) -> None:
        """Bring the mirrors up to date, and the merged trace with them."""
        there = tuple(node for node in self._nodes.ids if self._nodes.state(node) in ("up", "starting"))
        self._history.review()
        if self._history.superseded:
            for run in list(self._runs.values()):
                run._end()
        connected = {peer.id for peer in self._links.peers() if not self._history.refuses(peer.id)}
        host = self._deployment.host
        news = host.trace.since(self._told_records)
        self._told_records = host.trace.next
        self._merged.add("", news)
        await self._mirrors.refresh(tuple(node for node in there if node in connected))
        await self._wires.sync()

    def _background(self) -> None:
        """Look at the nodes now and then: what changes by itself is to be noticed."""
        before = self._mirrors.replica.applied

        def rest(_: object) -> None:
            is_quiet = self._mirrors.replica.applied == before
            self._driver.after(QUIET_SECS if is_quiet else BACKGROUND_SECS, self._background)

        task = asyncio.ensure_future(self._refresh())
        task.add_done_callback(rest)
        self._looking = task

    @property
    def workers(self) -> Mapping[NodeId, WorkerHandle]:
        """The workers, by id, whoever started them."""
        if self._driver.birthplace.is_here:
            self.read(lambda: None)
        return super().workers

    def records(self) -> Any:
        """The trace of all nodes, oldest first."""
        return self.read(lambda: iter(self._deployment.trace))

    def history(
        self, request: Callable[[Any], Any] | None = None, answer: Callable[[Any], Any] | None = None
    ) -> History:
        """Return what clients of keys asked and were answered, as far as it was told: it is never `whole`."""
        history = super().history(request, answer)
        history.whole = False
        return history

    def _judgements(self, decisions: Sequence[str], steps: int) -> list[Verdict]:
        tasks = self.read(lambda: judge_tasks(self.plane()))
        return [tasks, Verdict("raft", Outcome.UNKNOWN, NOT_TOLD)]

    def refusals(self) -> dict[NodeId, tuple[Tally, ...]]:
        """Whom each process refused since it began, this one included."""
        found = {node: report.refused for node, report in self._nodes.reports().items()}
        return {**found, self._process: self._links.refused.tallies()}

    def _measures(self) -> dict[NodeId, bytes | None]:
        asking = self._nodes.metrics()
        return asyncio.run_coroutine_threadsafe(asking, self._loops.loop).result()

    def _scene(self) -> ClusterSnapshot:
        scene = super(WorkHere, self)._scene()
        reports = {
            node: report.worker
            for node in self._deployment.worker_specs
            if (report := self._mirrors.report(node)) is not None
            and report.worker is not None
            and self._nodes.state(node) != "down"
        }
        return msgspec.structs.replace(
            scene,
            asking={
                attempt: locks for report in reports.values() for attempt, locks in report.asking.items()
            },
            overdue={
                attempt: said for report in reports.values() for attempt, said in report.overdue.items()
            },
            troubles={node: report.trouble for node, report in reports.items() if report.trouble},
            queued={attempt for report in reports.values() for attempt in report.queued},
            waits={attempt: run for report in reports.values() for attempt, run in report.waits.items()},
            expiring=self._expiring(),
            closed=f"{self._superseded()}." if self._history.superseded else scene.closed,
            objections=self._history.objections(
                (tally for tallies in self.refusals().values() for tally in tallies),
                lambda node: node not in self._nodes.ids or self._nodes.state(node) != "up",
            ),
            machines=self._machines(),
            checked=(
                "the answers of the nodes",
                "their certificates",
                "their open files",
                "the masters' disk space",
            ),
            unchecked=("the store of values", "the database of locks"),
        )

    def _machines(self) -> Machines:
        """Collect which nodes answer, and what those that do report about their machines."""
        connected = {peer.id for peer in self._links.peers()}
        states = {node: self._nodes.state(node) for node in self._nodes.ids}
        late = [node for node in states if node in connected and self._mirrors.is_late(node)]
        reports = {
            node: report
            for node, report in self._nodes.reports().items()
            if node in connected and node not in late
        }
        starved = [node for node, report in reports.items() if report.is_out_of_files]
        return Machines(
            unanswered=[node for node in late if states[node] != "paused"],
            unreached=[node for node, state in states.items() if state == "up" and node not in connected],
            out_of_files=[*starved, "this program"] if is_out_of_files() else starved,
            free_bytes={
                node: report.free_bytes for node, report in reports.items() if report.free_bytes is not None
            },
        )

    def _expiring(self) -> dict[NodeId, float]:
        """Return whose certificates expire soon, this client's own among them."""
        known = {node: report.expires for node, report in self._nodes.reports().items()}
        known[self._process.rpartition(".")[0]] = self._links.expires
        soon = time.time() + RENEW_SECS
        return {node: at for node, at in known.items() if at < soon}

    def _overdue_of(self, run: RunId) -> list[str]:
        def left() -> list[str]:
            found = self._scene().overdue.values()
            return [said for said in found if f" of {run} (" in said]

        def is_run() -> bool:
            reports = (self._mirrors.report(node) for node in self._deployment.worker_specs)
            return any(
                order.run == run
                for report in reports
                if report is not None and report.worker is not None
                for order in report.worker.running
            )

        self.wait(None, lambda: not self.read(is_run), 2.0)
        return self.read(left)

    def _goes_on(self) -> bool:
        return not self._closed and not self.read(lambda: self._history.superseded)

    def _check_open(self) -> None:
        super()._check_open()
        if self._history.superseded:
            raise Closed(self._superseded())

    def why_no_retry(self, run: RunId) -> str:
        """Say why a run cannot be retried, also if the masters have gone on with another history; empty if it can."""
        return self._superseded() if self._history.superseded else super().why_no_retry(run)

    def _superseded(self) -> str:
        return (
            f"the masters of {self.called} were wiped or restored since this program connected: "
            f"{self._history.superseded}. Its runs may be gone or have other ids; "
            f"{self._reopening or 'af.connect(...)'} opens what is there now"
        )

    # --- what is done to it ---------------------------------------------------------------------------------

    def _rewire(self, change: Callable[[], None]) -> None:
        """Change the wires of every process."""
        super()._rewire(change)
        asyncio.run_coroutine_threadsafe(self._wires.publish(), self._loops.loop).result()

    def _retire(self, node_id: NodeId) -> None:
        """Nothing of a worker runs here."""

    def _check_sizes(self, commands: Sequence[ClientCommand]) -> None:
        check_sizes(commands, self._mirrors.tables_bytes)

    def _prepare_calls(self, table: CallTable) -> None:
        def has_heard_all() -> bool:
            workers = [
                node
                for node in self._deployment.worker_specs
                if self._nodes.state(node) in ("up", "starting")
            ]
            return self._links.versions().keys() >= set(workers)

        if not self._has_submitted and not self._driver.is_on_loop:
            wait_until(None, lambda: self._driver.call(has_heard_all), HELLO_SECS)
        self._has_submitted = True
        self._versions.check(self._links.versions(), lambda: is_picklable(table) and has_bytecode(table))

    def _may_bundle(self) -> bool:
        return all(
            each.master.reads_asks for each in self._nodes.reports().values() if each.master is not None
        )

    def _check_executor(self, executor: Any) -> None:
        if executor not in ("threads", "processes"):
            raise InvalidConfig(
                f"executor={executor!r} cannot be sent to another process; give a worker of a home 'threads' or "
                "'processes'",
                field="executor",
            )

    def _add_node(self, node_id: NodeId, make: Maker) -> None:
        raise Refused(f"{node_id!r} cannot be added: {NO_OWN_NODES}")

    has_pace = False

    @property
    def speed(self) -> float:
        """Always 1: the processes go by the machine's clock."""
        return 1.0

    @speed.setter
    def speed(self, value: float) -> None:
        if value != 1.0:
            raise Refused(
                "the nodes are processes, and their time is the machine's; a cluster without home= can be slowed down"
            )

    def _lay_bus(self) -> Bus:
        return self._bus

    def _new_key(self) -> str:
        self._submissions += 1
        return f"{self._process}/{self._submissions}"

    # --- the end --------------------------------------------------------------------------------------------

    def _leave(self) -> list[str]:
        """Leave the nodes, which go on; no function runs here."""
        self._disconnect()
        return []

    def _disconnect(self) -> None:
        self._driver.call(lambda: self._looking.cancel())
        self._bus.end()
        self._loops.run(self._links.close())
        self._driver.close()
        self._nodes.reap()

    def __reduce__(self) -> str:
        raise Unpicklable(
            "a cluster stays in the process that opened it, so a task cannot submit to it. Let the task return a "
            "Workflow, whose tasks then run in its place",
            culprit="a Cluster",
        )
