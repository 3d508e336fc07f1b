"""One Raft node in your own hands: start it, stop it, ask it for its vote, propose to it.

`RaftNode` is the machine of `agentflow.core.raft` on agentflow's loop, with a network and a disk. A cluster
uses the same machine without this wrapper.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import threading
import weakref
from collections.abc import Callable
from typing import Any, ClassVar

from agentflow._util.forks import Birthplace, free_in_children, in_children
from agentflow._util.views import Viewable
from agentflow.core.machine import (
    Woken,
)
from agentflow.core.nodes.raft_member import Committed as Committed
from agentflow.core.nodes.raft_member import Hello, Member, Nudge, Proposal, Vote
from agentflow.core.nodes.raft_member import VoteRequest as VoteRequest
from agentflow.core.nodes.raft_member import VoteResponse as VoteResponse
from agentflow.core.raft import (
    Campaign,
    RaftConfig,
    RaftMachine,
    RaftStatus,
    Stored,
)
from agentflow.errors import Closed, InvalidConfig, NotLeader, PeerDown, Refused, TimedOut
from agentflow.ids import NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.realtime import RealtimeDriver
from agentflow.runtime.trace import Trace
from agentflow.storage.base import Disk
from agentflow.storage.memory import MemoryDisk
from agentflow.transport.network import Network


class Proposer:
    """For a client that keeps many commands open: those of one moment go to the node together.

    It is used on agentflow's loop alone. What becomes of a command is told to its callback there: `Committed`,
    or the error that `RaftNode.propose` would raise. Nothing limits the time that takes.

    Parameters
    ----------
    node : RaftNode
        A node that runs.
    """

    def __init__(self, node: RaftNode) -> None:
        self._node = node.id
        self._driver = node._running().driver
        self._data: list[bytes] = []
        self._callbacks: list[Callable[[Any], None]] = []

    def propose(self, command: bytes, callback: Callable[[Any], None]) -> None:
        """Propose a command."""
        if not self._data:
            self._driver.call_soon(self._send)
        self._data.append(command)
        self._callbacks.append(callback)

    def _send(self) -> None:
        data, callbacks = tuple(self._data), self._callbacks
        self._data, self._callbacks = [], []

        def told(outcome: Any, final: bool) -> None:
            outcomes = outcome if isinstance(outcome, tuple) else [outcome] * len(callbacks)
            for callback, each in zip(callbacks, outcomes, strict=True):
                callback(each)

        self._driver.ask(self._node, Proposal(data), told)


class _Bus:
    """A host for all nodes on one `Network`; it ends with the last of them."""

    _of: ClassVar[weakref.WeakKeyDictionary[Network, _Bus]] = weakref.WeakKeyDictionary()
    _lock = free_in_children(threading.Lock())
    default = Network()

    def __init__(self, network: Network) -> None:
        self.host = Host(trace=Trace(100_000), network=network)
        self.driver = RealtimeDriver(
            self.host, birthplace=Birthplace("the node", "make and start nodes of this process's own")
        )
        self.users = 0

    @classmethod
    def acquire(cls, network: Network) -> _Bus:
        with cls._lock:
            bus = cls._of.get(network)
            if bus is None:
                bus = cls._of[network] = cls(network)
            bus.users += 1
            return bus

    def release(self, network: Network) -> None:
        with self._lock:
            self.users -= 1
            if self.users:
                return
            self._of.pop(network, None)
        self.driver.close()


# In a forked child the nodes are the parent's; those that are started here get a host of their own.
in_children(_Bus._of.clear)


class RaftNode(Viewable):
    """One member of a Raft cluster, started and stopped by hand; `id` is its name.

    Parameters
    ----------
    node_id : str
        Its name; one of `config.peers`, or added to them.
    config : RaftConfig
        Settings; by default elections within 5 s.
    network : Network, optional
        The wires; nodes on the same one hear each other. By default the kernel's own.
    storage : Disk, optional
        What it keeps term, vote and log on; by default memory that outlives `stop`.
    apply : callable, optional
        Called with each committed command's bytes, in order, on agentflow's loop.

    Examples
    --------
    >>> import agentflow as af
    >>> async def elect():
    ...     net = af.Network()
    ...     config = af.RaftConfig.fast(peers=["a", "b", "c"])
    ...     nodes = [RaftNode(name, config, network=net) for name in config.peers]
    ...     for node in nodes:
    ...         await node.start()
    ...     await nodes[0].start_election()
    ...     while not any(node.is_leader() for node in nodes):
    ...         await asyncio.sleep(0.01)
    ...     leader = next(node for node in nodes if node.is_leader())
    ...     done = await leader.propose(b"x = 1")
    ...     for node in nodes:
    ...         await node.stop()
    ...     return done.index > 0
    >>> af.run_sync(elect())
    True
    """

    def __init__(
        self,
        node_id: NodeId,
        config: RaftConfig | None = None,
        *,
        network: Network | None = None,
        storage: Disk | None = None,
        apply: Callable[[bytes], Any] | None = None,
    ) -> None:
        if not isinstance(node_id, str) or not node_id:
            raise InvalidConfig(f"a node's id must be a non-empty string, not {node_id!r}", field="node_id")
        if storage is not None and not callable(getattr(storage, "save", None)):
            raise InvalidConfig(
                f"storage={storage!r} is not a disk; give for example agentflow.storage.SqliteDisk(path, {node_id!r})",
                field="storage",
            )
        if (whose := getattr(storage, "node_id", node_id)) != node_id:
            raise InvalidConfig(
                f"{storage!r} holds the votes and the log of {whose}, so {node_id} cannot use it; give it a disk of its own",
                field="storage",
            )
        self.id = node_id
        self.config = config if config is not None else RaftConfig()
        self.network = network if network is not None else _Bus.default
        self.storage = storage if storage is not None else MemoryDisk(node_id)
        self._apply = apply
        self._bus: _Bus | None = None

    async def start(self) -> None:
        """Come to life from what its disk holds; it is there when this returns.

        Raises
        ------
        Refused
            If a node of this name is on the network already.
        StorageFailed
            If the disk cannot be read, or what it holds cannot be trusted: the node stays down.
        """
        if self._bus is not None:
            raise Refused(f"{self.id} is running; stop it before it is started again")
        bus = await asyncio.to_thread(_Bus.acquire, self.network)
        try:
            bus.driver.call(bus.host.add, self.id, self._make, self.storage)
        except BaseException:
            bus.release(self.network)
            raise
        self._bus = bus
        try:
            await self._ask(Hello(), patient=True)
        except BaseException as error:
            await self.stop()
            if isinstance(error, PeerDown):
                await asyncio.to_thread(self.storage.load)  # says why
            raise

    def _make(self, node_id: NodeId, stored: Stored | None, incarnation: int, now: float) -> Member:
        raft = RaftMachine(node_id, self.config, stored=stored or Stored(), seed=incarnation, now=now)
        return Member(raft, self._apply)

    async def stop(self) -> None:
        """Go down; the disk is kept. A second time does nothing."""
        bus, self._bus = self._bus, None
        if bus is not None and bus.driver.birthplace.is_here:
            bus.driver.call(bus.host.remove, self.id)
            await asyncio.to_thread(bus.release, self.network)

    async def start_election(self) -> None:
        """Stand for election now, as if the time-out had come."""
        await self._ask(Nudge(Campaign()))

    async def send_heartbeats(self) -> None:
        """Have the leader tell its followers at once that it is alive.

        Raises
        ------
        NotLeader
            If it does not lead.
        """
        if not self.is_leader():
            raise NotLeader(
                f"{self.id} does not lead, so it has no heartbeats to send", leader=self.get_leader()
            )
        bus = self._running()
        bus.driver.call(self._beat)

    def _beat(self) -> None:
        member = self._member()
        member.raft.heartbeat_due = member._now
        self._running().host.post(self.id, Woken())

    async def handle_vote_request(self, request: VoteRequest) -> VoteResponse:
        """Answer a candidate as Raft's rules say: at most one vote a term, to a log at least as good."""
        answer: VoteResponse = await self._ask(Vote(request))
        return answer

    def is_leader(self) -> bool:
        """Whether it leads, as far as it knows."""
        return bool(self._read(lambda member: member.raft.is_leader))

    def get_leader(self) -> NodeId | None:
        """Whom it follows."""
        leader: NodeId | None = self._read(lambda member: member.raft.leader)
        return leader

    def status(self) -> RaftStatus:
        """What it shows of itself."""
        status: RaftStatus = self._read(lambda member: member.raft.status())
        return status

    async def propose(self, command: bytes | str, forward: bool = False) -> Committed:
        """Have a command committed.

        Parameters
        ----------
        command : bytes or str
            What to append; text is encoded as UTF-8.
        forward : bool
            Pass it to the leader if this node is not it.

        Raises
        ------
        NotLeader
            If this node does not lead and is not to forward; or if the command lost its place to another's.
        TimedOut
            If a majority did not answer within `replication_timeout_ms`, or the node's disk failed: it may
            have taken effect.
        """
        data = command.encode() if isinstance(command, str) else command
        if not isinstance(data, bytes) or not data:
            raise InvalidConfig(
                f"a command must be non-empty bytes or text, not {command!r}", field="command"
            )
        if forward and not self.is_leader() and (leader := self.get_leader()) is not None:
            (result,) = await self._ask(Proposal((data,)), at=leader)
        else:
            (result,) = await self._ask(Proposal((data,)))
        if isinstance(result, NotLeader):
            raise result
        assert isinstance(result, Committed)
        return result

    # --- on the loop --------------------------------------------------------------------------------------

    def _running(self) -> _Bus:
        if self._bus is None:
            raise Closed(f"{self.id} is not running; await node.start() first")
        return self._bus

    def _member(self) -> Member:
        machine = self._running().host.machine(self.id)
        if machine is None:
            raise Closed(f"{self.id} is down: its disk or its `apply` failed; see the trace")
        assert isinstance(machine, Member)
        return machine

    def _read(self, look: Callable[[Member], Any]) -> Any:
        return self._running().driver.call(lambda: look(self._member()))

    async def _ask(self, request: Any, at: NodeId | None = None, *, patient: bool = False) -> Any:
        bus = self._running()
        future: concurrent.futures.Future[Any] = concurrent.futures.Future()

        def take(result: Any, final: bool) -> None:
            if future.set_running_or_notify_cancel():
                future.set_result(result)

        bus.driver.ask(at or self.id, request, take)
        limit = None if patient else self.config.replication_timeout_ms / 1000
        try:
            result = await asyncio.wait_for(asyncio.wrap_future(future), limit)
        except TimeoutError:
            raise TimedOut(
                f"{self.id}: no majority answered within {limit:g} s; the command may have taken effect, or may still do so"
            ) from None
        if isinstance(result, BaseException):
            raise result
        return result

    def __repr__(self) -> str:
        if self._bus is None:
            return f"<RaftNode {self.id} stopped>"
        if not self._bus.driver.birthplace.is_here:
            return f"<RaftNode {self.id} of this process's parent>"
        try:
            status, failure = self._read(lambda member: (member.raft.status(), member.raft.failure))
        except Closed:
            return f"<RaftNode {self.id} down>"
        failed = ", its disk failed" if failure else ""
        return f"<RaftNode {self.id} {status.role} term {status.term}{failed}>"
