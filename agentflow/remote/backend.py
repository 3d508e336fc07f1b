"""The backend whose masters and workers are other processes."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from concurrent.futures import CancelledError
from itertools import repeat
from typing import Any, Final, NoReturn, Protocol, TypeVar

from agentflow._util.system.forks import ForkGuard
from agentflow.backends.custom_nodes import ONLY_IN_THIS_PROCESS, NodeFactory
from agentflow.backends.realtime_backend import RealtimeBackend, display_name
from agentflow.backends.telemetry import Telemetry
from agentflow.core.control.commands import ClientCommand, SubmitRun, TaskOptions
from agentflow.core.nodes.master import MasterConfig
from agentflow.core.record import Record
from agentflow.errors import Closed, InvalidConfig, Refused
from agentflow.execution.launching.overdue import overdue_of_run
from agentflow.execution.reach.search import Search
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.placer import fixed_executor
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.execution.worker.locks import ClusterLocks
from agentflow.ids import CLIENT, NodeId, RunId
from agentflow.objects import ObjectStore
from agentflow.observe.explaining import Machines
from agentflow.remote.agent_bus import ProcessBus
from agentflow.remote.followed_history import FollowedHistory
from agentflow.remote.homes.home import Home
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.mirrors import Mirrors, ask
from agentflow.remote.nodes import ProcessDeployment, ProcessHost, RemoteNodes
from agentflow.remote.resources import is_out_of_files
from agentflow.remote.shared_faults import SharedFaults
from agentflow.remote.submission_checks import WorkerVersions, check_sizes
from agentflow.remote.telemetry import RemoteTelemetry
from agentflow.runtime.loops import LoopThread
from agentflow.runtime.networked import NetworkedDriver
from agentflow.runtime.trace import Trace
from agentflow.runtime.wait import wait_until
from agentflow.serialization.pickling import has_bytecode, is_picklable
from agentflow.serialization.versions import versions_here
from agentflow.transport.network import Network
from agentflow.transport.tcp import Address, Credentials, Limits, Links, Peer, Role, Roster, Tally

_T = TypeVar("_T")

RETRY_SECS: Final = (0.02, 0.25)
"""The shortest and longest pause between connection attempts, which are cheap for nodes on this machine."""

REFRESH_SECS: Final = 0.25
"""The interval at which the mirrors are refreshed in the background."""

IDLE_REFRESH_SECS: Final = 1.0
"""The longer interval while the masters commit nothing, because each refresh wakes every node."""

HELLO_SECS: Final = 1.0
"""How long the first submission waits for the workers' handshakes, which report their versions."""

EXPIRY_WARNING_SECS: Final = 7 * 86400.0
"""Certificates that expire within this time are reported."""


class Site(Protocol):
    """Where the nodes run, and the behaviour that depends on it: `HomeSite` on this machine, `ConnectedSite` on several."""

    nodes: RemoteNodes
    """The processes."""
    deployment: ProcessDeployment
    """The same processes behind the interface of `Deployment`."""
    home: Home | None = None
    """The folder of a home."""
    stopped: Sequence[NodeId] = ()
    """The nodes on other machines that `shut_down` reached. It fills this same sequence."""

    @property
    def keep_bytes(self) -> int | None:
        """The limit that this client is to apply to the runs of all programs, if one was requested."""
        return None

    def why_gone(self) -> str:
        """Explain why the cluster no longer exists; empty if it does."""
        return ""

    def address_of(self, node_id: NodeId) -> Address | None:
        """Return the address of a node, if it is known."""
        ...

    def on_roster(self, master: NodeId, roster: Roster) -> None:
        """Handle a master's list of the masters."""
        return

    async def refresh(self, refresh_mirrors: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Call `refresh_mirrors`, and find the nodes that other clients have added or removed."""
        ...

    def diagnostics(self, common: dict[str, Any]) -> dict[str, Any]:
        """Return the fields of a `ClusterSnapshot` that add to or replace the common ones."""
        ...

    def prepare_calls(self, table: CallTable) -> None:
        """Add what the workers need to run these calls."""
        return

    def silence_worker(self, worker_id: NodeId) -> Callable[[], None] | None:
        """Implement `Backend.silence_worker`, or return None to have the worker paused."""
        return None

    def ensure_running(self) -> None:
        """Wait for a leader, starting nodes if that is possible and necessary."""
        ...

    def shut_down(self) -> str:
        """Stop all nodes; return a warning about those that could not be stopped, if any."""
        ...

    def close(self) -> None:
        """Release what this client holds here, after it has disconnected."""
        return


class RemoteBackend(RealtimeBackend):
    """A client of nodes in other processes. It reads them through local mirrors, which `read` refreshes.

    Parameters
    ----------
    credentials : Credentials
        This client's certificate.
    name, began, locks
        As for `RealtimeBackend`.
    config : MasterConfig
        The masters' settings.
    values : ObjectStore
        The store that all processes share.
    max_result_bytes, network, trace_limit
        As for `Cluster`.
    reopening : str
        As for `Backend`.
    make_bus, make_site : callable
        Called with this backend on the loop: `make_bus` before the links exist, and `make_site` after them.

    Attributes
    ----------
    process : str
        The name of this process among the others.
    on_gone : callable
        Called at each refresh once the cluster has been deleted or its history replaced.
    """

    driver: NetworkedDriver

    def __init__(
        self,
        credentials: Credentials,
        *,
        name: str,
        began: float,
        config: MasterConfig,
        values: ObjectStore,
        locks: ClusterLocks,
        max_result_bytes: int | None,
        network: Network | None,
        trace_limit: int,
        reopening: str,
        make_bus: Callable[[RemoteBackend], ProcessBus],
        make_site: Callable[[RemoteBackend], Site],
    ) -> None:
        self.process = f"{credentials.name}.{secrets.token_hex(4)}"
        self.on_gone: Callable[[], None] = lambda: None
        self._reopening = reopening
        self._has_submitted = False
        calls = CallRunner(values, max_result_bytes, clock=lambda: self.driver.now)
        network = Network() if network is None else network
        network.unless_told(0)
        self.host = ProcessHost(trace=Trace(trace_limit), network=network)
        self.merged = MergedTrace(trace_limit, self._local_name)
        self._merged_up_to = 0
        self.loops = LoopThread.acquire()
        in_a_child = f"open it there with {reopening}" if reopening else "connect there with af.connect(...)"
        driver = NetworkedDriver(
            self.host, began=began, loops=self.loops, fork_guard=ForkGuard(display_name(name), in_a_child)
        )
        super().__init__(name=name, began=began, driver=driver, calls=calls, locks=locks, client=self.process)
        locks.attach(driver)

        def connect() -> None:
            bus = driver.gateway = self._bus = make_bus(self)
            self.links = Links(
                credentials,
                self.process,
                receive=self._on_message,
                serve=bus.serve,
                changed=self._on_peer_changed,
                hear_roster=lambda master, roster: self.site.on_roster(master, roster),
                hear_standing=lambda peer, standing: self.history.on_standing(peer, standing),
                address_of=lambda node: self.site.address_of(node) or bus.address_of(node),
                limits=Limits(retry_s=RETRY_SECS),
                turns=driver,
            )
            bus.connect(self.links, self.merged)
            self.mirrors = Mirrors(
                self.links, self.merged, config, lambda: driver.now, lambda node: self.history.refuses(node)
            )
            self.history = FollowedHistory(self.mirrors.forget, self.mirrors.forget_all)
            self.site = make_site(self)
            self.faults = SharedFaults(network, self.process, self.site.nodes, self._local_name)
            for node in self.site.nodes.ids:
                self.links.keep(node)
            self.deployment.add_client(CLIENT)
            self._refreshing = self._refresh_in_background()

        driver.call(connect)
        # A home runs each program's tasks with that program's own interpreter and packages.
        self._versions = WorkerVersions(versions_here() if self.site.home is None else {})
        self._telemetry = RemoteTelemetry(
            self.mirrors,
            self.site.home,
            connected=self._connected,
            refresh=lambda: self.read(lambda: None),
            ask=lambda node, request, secs: self.run(ask(self.links, node, request, secs)),
            may_block=lambda: not (self.closed or self.loops.is_on_loop),
        )

    def run(self, coroutine: Coroutine[Any, Any, _T]) -> _T:
        """Run a coroutine on the loop and wait for its result."""
        return self.loops.start(coroutine).result()

    def _on_message(self, sent: Record) -> None:
        if not self.history.refuses(sent.source):
            self._bus.receive(sent)

    def _on_peer_changed(self, peer: Peer, is_connected: bool) -> None:
        standings = self.history.standings
        if not is_connected:
            standings.lose(peer.id)
        elif peer.role is Role.MASTER:
            # A master must learn which history this client has seen before it gets any command.
            self.links.send_standing(peer.id, standings.position)
        self._bus.on_peer_change(peer, is_connected)

    def _local_name(self, node_id: NodeId) -> NodeId:
        return node_id.removeprefix(f"{self.process}/")

    @property
    def deployment(self) -> ProcessDeployment:  # noqa: D102
        return self.site.deployment

    @property
    def reopening(self) -> str:  # noqa: D102
        return self._reopening

    def bus(self) -> ProcessBus:  # noqa: D102
        return self._bus

    # --- Time -----------------------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """Seconds since the start, by the masters' clock if that is ahead of this machine's."""
        return super().now if self.closed else self.driver.now + self.merged.ahead

    @property
    def has_pace(self) -> bool:  # noqa: D102
        return False

    def set_speed(self, speed: float) -> None:  # noqa: D102
        if speed != 1.0:
            raise Refused(
                "the nodes are processes, and their time is the machine's; a cluster without home= can be slowed down"
            )

    # --- Reading --------------------------------------------------------------------------------------------

    def read(self, fn: Callable[[], _T]) -> _T:
        """Refresh the mirrors, then call `fn` on the loop."""
        if not self.closed and not self.loops.is_on_loop:
            # Through the driver, which orders this before or after a `close` in another thread.
            refresh = self.driver.call(lambda: None if self.closed else self.loops.start(self._refresh_all()))
            if refresh is not None:
                # It is cancelled if closing has stopped the loop. The mirrors are then final.
                with contextlib.suppress(CancelledError):
                    refresh.result()
        return self.driver.call(fn)

    async def _refresh_all(self) -> None:
        """Refresh the nodes' state and the events of agents in other processes."""
        await self._bus.gather()
        await self.site.refresh(self._refresh_mirrors)

    async def _refresh_mirrors(self) -> None:
        nodes = self.site.nodes
        alive = [node for node in nodes.ids if nodes.state(node) in ("up", "starting")]
        self.history.review()
        if self.history.superseded or self.site.why_gone():
            self.on_gone()
        connected = {peer.id for peer in self.links.peers() if not self.history.refuses(peer.id)}
        own_records = self.host.trace.since(self._merged_up_to)
        self._merged_up_to = self.host.trace.next
        self.merged.add("", own_records)
        await self.mirrors.refresh(tuple(node for node in alive if node in connected))
        await self.faults.sync()

    def _refresh_in_background(self) -> asyncio.Future[None]:
        """Start a refresh and schedule the next, so that changes are noticed even if nothing calls `read`."""
        applied = self.mirrors.replica.applied

        def repeat() -> None:
            self._refreshing = self._refresh_in_background()

        def schedule_next(_: object) -> None:
            is_idle = self.mirrors.replica.applied == applied
            self.driver.after(IDLE_REFRESH_SECS if is_idle else REFRESH_SECS, repeat)

        task = asyncio.ensure_future(self.site.refresh(self._refresh_mirrors))
        task.add_done_callback(schedule_next)
        return task

    def workers(self) -> tuple[NodeId, ...]:
        """Return the workers, including those that other programs have just started."""
        return super().workers() if self.is_forked else self.read(super().workers)

    def records(self) -> Iterator[Record]:  # noqa: D102
        return self.read(super().records)

    def telemetry(self) -> Telemetry:  # noqa: D102
        return self._telemetry

    def _connected(self) -> set[NodeId]:
        return set() if self.closed else self.driver.call(lambda: {peer.id for peer in self.links.peers()})

    def refusals(self) -> dict[NodeId, tuple[Tally, ...]]:  # noqa: D102
        found = {node: report.refused for node, report in self.site.nodes.reports().items()}
        return {**found, self.process: self.links.refused.tallies()}

    def process_metrics(self) -> dict[NodeId, bytes | None]:  # noqa: D102
        return self.run(self.site.nodes.metrics())

    def diagnostics(self) -> dict[str, Any]:  # noqa: D102
        nodes = self.site.nodes
        workers = {
            node: report.worker
            for node in self.deployment.worker_specs
            if (report := self.mirrors.report(node)) is not None
            and report.worker is not None
            and nodes.state(node) != "down"
        }
        common: dict[str, Any] = {
            "asking": {attempt: locks for each in workers.values() for attempt, locks in each.asking.items()},
            "overdue": {attempt: text for each in workers.values() for attempt, text in each.overdue.items()},
            "troubles": {node: each.trouble for node, each in workers.items() if each.trouble},
            "waits": {attempt: run for each in workers.values() for attempt, run in each.waits.items()},
            "expiring": self._expiring_certificates(),
            "objections": self.history.objections(
                (tally for tallies in self.refusals().values() for tally in tallies),
                lambda node: node not in nodes.ids or nodes.state(node) != "up",
            ),
            "machines": self._machines(),
            "checked": (
                "the nodes' replies",
                "their certificates",
                "their open files",
                "the masters' disk space",
            ),
            "unchecked": ("the object store", "the lock database"),
        }
        if why := self.site.why_gone() or self.why_superseded():
            common["closed"] = f"{why}."
        return common | self.site.diagnostics(common)

    def _machines(self) -> Machines:
        """Return which nodes respond, and what they report about their machines."""
        nodes, connected = self.site.nodes, self._connected()
        states = {node: nodes.state(node) for node in nodes.ids}
        late = [node for node in states if node in connected and self.mirrors.is_late(node)]
        reports = {
            node: each for node, each in nodes.reports().items() if node in connected and node not in late
        }
        out_of_files = [node for node, report in reports.items() if report.is_out_of_files]
        return Machines(
            unanswered=[node for node in late if states[node] != "paused"],
            unreached=[node for node, state in states.items() if state == "up" and node not in connected],
            out_of_files=[*out_of_files, "this program"] if is_out_of_files() else out_of_files,
            free_bytes={
                node: each.free_bytes for node, each in reports.items() if each.free_bytes is not None
            },
        )

    def _expiring_certificates(self) -> dict[NodeId, float]:
        expiry = {node: report.expires for node, report in self.site.nodes.reports().items()}
        expiry[self.process.rpartition(".")[0]] = self.links.expires
        soon = time.time() + EXPIRY_WARNING_SECS
        return {node: at for node, at in expiry.items() if at < soon}

    def still_running(self, run: RunId) -> list[str]:  # noqa: D102
        def is_on_workers() -> bool:
            reports = map(self.mirrors.report, self.deployment.worker_specs)
            workers = [each.worker for each in reports if each is not None and each.worker is not None]
            return any(order.run == run for worker in workers for order in worker.running)

        self.wait(None, lambda: not self.read(is_on_workers), 2.0)
        return overdue_of_run(self.read(self.diagnostics)["overdue"].values(), run)

    # --- Whether the cluster still exists -------------------------------------------------------------------

    def why_superseded(self) -> str:
        """Return a message if the cluster was wiped or restored since this client connected, otherwise ""."""
        if not self.history.superseded:
            return ""
        return (
            f"the masters of {self.called} were wiped or restored since this program connected: "
            f"{self.history.superseded}. Its runs may be gone or have other ids; "
            f"{self.reopening or 'af.connect(...)'} opens what is there now"
        )

    def check_open(self) -> None:  # noqa: D102
        super().check_open()
        if why := self.why_superseded() or self.site.why_gone():
            raise Closed(why)

    def is_reusable(self) -> bool:  # noqa: D102
        return not (self.closed or self.read(self.why_superseded) or self.site.why_gone())

    def ensure_running(self) -> None:  # noqa: D102
        self.site.ensure_running()

    # --- Commands and submissions ---------------------------------------------------------------------------

    def check_sizes(self, commands: Sequence[ClientCommand]) -> None:  # noqa: D102
        check_sizes(commands, self.mirrors.tables_bytes)

    def place(self, run: SubmitRun, table: CallTable, search: Search) -> None:  # noqa: D102
        deployment = self.deployment
        for asked, number in set(zip(table.executors, run.option_of or repeat(0), strict=False)):
            able = [
                each for each in list(deployment.worker_specs.values()) if each.can_take(run.options[number])
            ]
            if asked and (
                self.site.home is None or {deployment.executor_of(each) for each in able} != {asked}
            ):
                raise fixed_executor(asked)

    def distant_place(self, options: TaskOptions) -> str:  # noqa: D102
        return "any machine of the cluster" if self.site.home is None else ""

    def sends_functions(self) -> bool:  # noqa: D102
        return True

    def prepare_calls(self, table: CallTable) -> None:  # noqa: D102
        def knows_all_versions() -> bool:
            state = self.site.nodes.state
            alive = {node for node in self.deployment.worker_specs if state(node) in ("up", "starting")}
            return self.links.versions().keys() >= alive

        if not self._has_submitted and not self.driver.is_on_loop:
            wait_until(None, lambda: self.driver.call(knows_all_versions), HELLO_SECS)
        self._has_submitted = True
        self._versions.check(self.links.versions(), lambda: is_picklable(table) and has_bytecode(table))
        table.settings = table.settings.for_nodes()
        self.site.prepare_calls(table)

    # --- Changing the nodes ---------------------------------------------------------------------------------

    def check_executor(self, executor: Any) -> None:  # noqa: D102
        check_executor(executor)

    def silence_worker(self, worker_id: NodeId) -> Callable[[], None]:  # noqa: D102
        return self.site.silence_worker(worker_id) or super().silence_worker(worker_id)

    def add_node(self, node_id: NodeId, make: NodeFactory) -> NoReturn:  # noqa: D102
        raise Refused(f"{node_id!r} cannot be added: {ONLY_IN_THIS_PROCESS}")

    def change_network(self, change: Callable[[], None]) -> None:
        """Change the network here and in every other process."""
        super().change_network(change)
        self.run(self.faults.publish())

    # --- Closing --------------------------------------------------------------------------------------------

    def check_can_shut_down(self) -> None:  # noqa: D102
        if self.site.home is None:
            self.check_open()
        elif self.closed:
            raise Closed(f"{self.called} is closed; {self.reopening}.shutdown() ends it")
        # After a wipe or a restore, the processes belong to a cluster that this client never opened.
        if not (self.is_forked or self.site.why_gone()) and (why := self.read(self.why_superseded)):
            raise Closed(why)

    def _stop(self, *, shut_down: bool) -> str:
        warning = self.site.shut_down() if shut_down else ""
        self.disconnect()
        return warning

    def disconnect(self) -> None:
        """Close the connections and the driver; the nodes keep running."""
        self.closed = True
        self.driver.call(lambda: self._refreshing.cancel())
        self._bus.end()
        self.loops.run(self.links.close())
        self.driver.close()
        self.site.close()


def check_executor(executor: Any) -> None:
    """Raise unless an executor is one that a worker process can create from its name."""
    if executor not in ("threads", "processes"):
        raise InvalidConfig(
            f"executor={executor!r} cannot be sent to another process; give a worker of a home 'threads' or "
            "'processes'",
            field="executor",
        )
