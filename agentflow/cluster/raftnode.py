"""`RaftNode`, a single Raft node that the user starts, stops and sends requests to.

It runs the state machine of `agentflow.core.raft` on agentflow's loop, with a network and a disk. A
cluster uses the same state machine without this wrapper.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import dataclasses
import re
import threading
import weakref
from collections.abc import Callable
from typing import Any, ClassVar

from agentflow._util.system.forks import ForkGuard, free_in_children, in_children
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


class _SharedHost:
    """The host shared by all nodes on one `Network`. It is closed with the last of them.

    `_lock` guards `_of` and `users`, and the loop owns the host.
    """

    _of: ClassVar[weakref.WeakKeyDictionary[Network, _SharedHost]] = weakref.WeakKeyDictionary()
    _lock = free_in_children(threading.Lock())
    default = Network()

    def __init__(self, network: Network) -> None:
        self.host = Host(trace=Trace(100_000), network=network)
        self.driver = RealtimeDriver(
            self.host, fork_guard=ForkGuard("the node", "create and start new nodes there")
        )
        self.users = 0

    @classmethod
    def acquire(cls, network: Network) -> _SharedHost:
        with cls._lock:
            shared = cls._of.get(network)
            if shared is None:
                shared = cls._of[network] = cls(network)
            shared.users += 1
            return shared

    def release(self, network: Network) -> None:
        with self._lock:
            self.users -= 1
            if self.users:
                return
            self._of.pop(network, None)
        self.driver.close()


# In a forked child the existing nodes belong to the parent, so new nodes get a new host.
in_children(_SharedHost._of.clear)


_PORT = re.compile(r":\d+$")


def _with_peer_names(config: RaftConfig, node_id: NodeId) -> RaftConfig:
    """Remove the ports of the peers, unless the nodes have them in their names."""
    names = tuple(_PORT.sub("", peer) for peer in config.peers)
    if names == tuple(config.peers) or node_id in config.peers or _PORT.search(node_id):
        return config
    if len(set(names)) < len(names):
        raise InvalidConfig(
            f"some of the peers {list(config.peers)} differ only in their ports, and {node_id!r} has none; name each "
            f"node exactly as the peers do, as in RaftNode({config.peers[0]!r}, config)",
            field="peers",
        )
    return dataclasses.replace(config, peers=names)


class RaftNode(Viewable):
    """One member of a Raft cluster, started and stopped manually; `id` is its name.

    One caller at a time starts and stops it. Any thread may send it requests, which run on agentflow's loop.

    Parameters
    ----------
    node_id : str
        The node's name. It is added to `config.peers` if it is not among them. If it has no port, a peer such as
        "master-2:6767" means the node "master-2": a `Network` connects nodes by name, and opens no socket.
    config : RaftConfig
        The Raft settings; by default elections happen within 5 s.
    network : Network, optional
        Nodes on the same network can reach each other. By default they share one per process.
    storage : Disk, optional
        Stores the term, the vote and the log; by default in memory, where they survive `stop`.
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
        if (owner := getattr(storage, "node_id", node_id)) != node_id:
            raise InvalidConfig(
                f"{storage!r} holds the votes and the log of {owner}, so {node_id} cannot use it; give it a disk of its own",
                field="storage",
            )
        self.id = node_id
        self.config = RaftConfig() if config is None else _with_peer_names(config, node_id)
        self.network = network if network is not None else _SharedHost.default
        self.storage = storage if storage is not None else MemoryDisk(node_id)
        self._apply = apply
        self._shared: _SharedHost | None = None

    async def start(self) -> None:
        """Start the node from the contents of its disk, and return once it is running.

        Raises
        ------
        Refused
            If a node of this name is already on the network.
        StorageFailed
            If the disk cannot be read or is corrupt. The node stays down.
        """
        if self._shared is not None:
            raise Refused(f"{self.id} is running; stop it before it is started again")
        shared = await asyncio.to_thread(_SharedHost.acquire, self.network)
        try:
            shared.driver.call(shared.host.add, self.id, self._make, self.storage)
        except BaseException:
            shared.release(self.network)
            raise
        self._shared = shared
        try:
            await self._ask(Hello(), no_timeout=True)
        except BaseException as error:
            await self.stop()
            if isinstance(error, PeerDown):
                await asyncio.to_thread(self.storage.load)  # raises the reason
            raise

    def _make(self, node_id: NodeId, stored: Stored | None, incarnation: int, now: float) -> Member:
        raft = RaftMachine(node_id, self.config, stored=stored or Stored(), seed=incarnation, now=now)
        return Member(raft, self._apply)

    async def stop(self) -> None:
        """Stop the node and keep its disk. Stopping twice does nothing."""
        shared, self._shared = self._shared, None
        if shared is not None and shared.driver.fork_guard.is_here:
            shared.driver.call(shared.host.remove, self.id)
            await asyncio.to_thread(shared.release, self.network)

    async def start_election(self) -> None:
        """Start an election now, as if the election timeout had expired."""
        await self._ask(Nudge(Campaign()))

    async def send_heartbeats(self) -> None:
        """Send heartbeats to the followers now.

        Raises
        ------
        NotLeader
            If this node is not the leader.
        """
        if not self.is_leader():
            raise NotLeader(
                f"{self.id} does not lead, so it has no heartbeats to send", leader=self.get_leader()
            )
        shared = self._running()
        shared.driver.call(self._beat)

    def _beat(self) -> None:
        member = self._member()
        member.raft.heartbeat_due = member._now
        self._running().host.post(self.id, Woken())

    async def handle_vote_request(self, request: VoteRequest) -> VoteResponse:
        """Reply to a vote request: at most one vote per term, and only for a log at least as up to date."""
        answer: VoteResponse = await self._ask(Vote(request))
        return answer

    def is_leader(self) -> bool:
        """Return whether this node believes that it is the leader."""
        return bool(self._read(lambda member: member.raft.is_leader))

    def get_leader(self) -> NodeId | None:
        """Return the leader that this node knows of, or None."""
        leader: NodeId | None = self._read(lambda member: member.raft.leader)
        return leader

    def status(self) -> RaftStatus:
        """Return the node's role, term and log positions."""
        status: RaftStatus = self._read(lambda member: member.raft.status())
        return status

    async def propose(self, command: bytes | str, forward: bool = False) -> Committed:
        """Append a command to the log and wait until it is committed.

        Parameters
        ----------
        command : bytes or str
            The command; text is encoded as UTF-8.
        forward : bool
            If this node is not the leader, pass the command to the leader.

        Raises
        ------
        NotLeader
            If this node is not the leader and `forward` is false, or if another leader overwrote the entry.
        TimedOut
            If a majority did not reply within `replication_timeout_ms`, or the node's disk failed. The
            command may still have taken effect.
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

    def _running(self) -> _SharedHost:
        if self._shared is None:
            raise Closed(f"{self.id} is not running; await node.start() first")
        return self._shared

    def _member(self) -> Member:
        machine = self._running().host.machine(self.id)
        if machine is None:
            raise Closed(f"{self.id} is down: its disk or its `apply` failed; see the trace")
        assert isinstance(machine, Member)
        return machine

    def _read(self, read: Callable[[Member], Any]) -> Any:
        return self._running().driver.call(lambda: read(self._member()))

    async def _ask(self, request: Any, at: NodeId | None = None, *, no_timeout: bool = False) -> Any:
        shared = self._running()
        future: concurrent.futures.Future[Any] = concurrent.futures.Future()

        def on_reply(result: Any, final: bool) -> None:
            if future.set_running_or_notify_cancel():
                future.set_result(result)

        shared.driver.ask(at or self.id, request, on_reply)
        limit = None if no_timeout else self.config.replication_timeout_ms / 1000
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
        if self._shared is None:
            return f"<RaftNode {self.id} stopped>"
        if not self._shared.driver.fork_guard.is_here:
            return f"<RaftNode {self.id} of this process's parent>"
        try:
            status, failure = self._read(lambda member: (member.raft.status(), member.raft.failure))
        except Closed:
            return f"<RaftNode {self.id} down>"
        failed = ", its disk failed" if failure else ""
        return f"<RaftNode {self.id} {status.role} term {status.term}{failed}>"
