"""Applies planned faults to a host, and reverts them when they end.

Faults may overlap. The network is always its fault-free configuration plus the effects of all active
faults, and a node restarts only when no active fault keeps it down.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterable, Sequence

from agentflow.core.raft.messages import Stored
from agentflow.errors import InvalidConfig, Refused
from agentflow.ids import NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.nemesis import LEADER, Fault
from agentflow.runtime.ports import Disk
from agentflow.runtime.realtime import RealtimeDriver
from agentflow.runtime.virtual import VirtualDriver
from agentflow.storage.faulty import DiskFault, FaultyDisk
from agentflow.transport.network import Network

_DISK = (DiskFault.FAIL, DiskFault.FULL, DiskFault.TORN)
_DOWN = ("crash", "worker_crash", "fail_disk")
_NETWORK = ("partition", "one_way", "loss", "delay", "duplicate", "reorder")


class Injector:
    """Injects faults into a host.

    Parameters
    ----------
    driver : VirtualDriver or RealtimeDriver
        The host's driver. In real time, call the methods on its loop; a disk cannot be slowed there.
    leader : callable
        Returns the current leader, for `agentflow.runtime.nemesis.LEADER`.
    groups : callable
        Returns the nodes by role, such as masters and workers. A partition splits only the groups that
        have a member among its nodes.
    disk_seed : str
        The seed that decides what remains of a torn write.
    restarts : bool
        Whether a crashed node restarts when its fault ends.
    """

    def __init__(
        self,
        driver: VirtualDriver | RealtimeDriver,
        leader: Callable[[], NodeId | None],
        groups: Callable[[], Sequence[Sequence[NodeId]]],
        disk_seed: str = "",
        *,
        restarts: bool = True,
    ) -> None:
        self._driver = driver
        self._leader = leader
        self._groups = groups
        self._seed = disk_seed
        self._restarts = restarts
        self._number = 0
        self._active: dict[int, Fault] = {}
        self._targets: dict[int, tuple[NodeId, ...]] = {}
        self._original: dict[tuple[str, NodeId], float] = {}
        """The original clock rate or disk delay of each node that has such a fault."""
        self._baseline: Network | None = None
        """The network without any faults, while a network fault is active."""
        self._degraded: Network | None = None
        """The network as the faults left it. Any difference from this is a change that the user made since."""

    @property
    def _host(self) -> Host:
        return self._driver.host

    @property
    def active(self) -> list[Fault]:
        """The faults that are currently active."""
        return list(self._active.values())

    def inject(self, faults: Iterable[Fault]) -> None:
        """Schedule faults. Those whose time has passed start immediately."""
        known = set(self._host.nodes) | {LEADER}
        plan = list(faults)
        for fault in plan:
            for node in fault.nodes:
                if node not in known:
                    raise InvalidConfig(
                        f"{fault.kind} names {node!r}, which is not a node; there are: "
                        f"{', '.join(self._host.nodes)}",
                        field="nodes",
                    )
        for fault in plan:
            self._number += 1
            self._driver.at(fault.at, self._begin, self._number, fault)

    def heal(self) -> None:
        """End all active faults."""
        for number in list(self._active):
            self._end(number)

    # --- beginning and ending -----------------------------------------------------------------------------

    def _begin(self, number: int, fault: Fault) -> None:
        nodes = tuple(dict.fromkeys(self._resolve(fault.nodes)))
        if fault.kind in _NETWORK:
            if fault.nodes and not nodes:
                return
        else:
            nodes = tuple(node for node in nodes if self._applies(fault.kind, node))
            if not nodes:
                return
        self._active[number] = fault
        self._targets[number] = nodes
        self._record(number, fault.kind, "begin", nodes)
        if fault.kind in _NETWORK:
            self._update_network()
        else:
            for node in nodes:
                self._apply(fault, node)
        if fault.seconds < math.inf:
            self._driver.after(fault.seconds, self._end, number)

    def _end(self, number: int) -> None:
        fault = self._active.pop(number, None)
        if fault is None:
            return
        nodes = self._targets.pop(number)
        self._record(number, fault.kind, "end", nodes)
        if fault.kind in _NETWORK:
            self._update_network()
            return
        for node in nodes:
            if node in self._host.nodes:
                self._revert(fault, node)

    def _record(self, number: int, kind: str, phase: str, nodes: tuple[NodeId, ...]) -> None:
        self._host.trace.append(
            self._driver.now, "", "nemesis", type=kind, payload=(number, phase, list(nodes))
        )

    def _resolve(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        named = [self._leader() if node == LEADER else node for node in nodes]
        return [node for node in named if node is not None]

    def _applies(self, kind: str, node: NodeId) -> bool:
        if node not in self._host.nodes or self._host.state(node) != "up":
            return False
        return kind != "fail_disk" or _can_fail(self._host.disk(node))

    # --- nodes --------------------------------------------------------------------------------------------

    def _apply(self, fault: Fault, node: NodeId) -> None:
        host, driver = self._host, self._driver
        if fault.kind in ("crash", "worker_crash"):
            host.crash(node, "nemesis")
        elif fault.kind == "pause":
            host.pause(node)
        elif fault.kind == "skew":
            self._original.setdefault((fault.kind, node), host.rate(node))
            host.skew(node, rate=fault.amount)
        elif fault.kind == "slow_disk":
            assert isinstance(driver, VirtualDriver)
            self._original.setdefault((fault.kind, node), driver.disk_delay_ms(node))
            driver.slow_disk(node, fault.amount)
        elif fault.kind == "fail_disk":
            faulty(host, node, f"{self._seed}/{self._number}").inject(_DISK[int(fault.amount)])

    def _revert(self, fault: Fault, node: NodeId) -> None:
        host, driver = self._host, self._driver
        again = any(
            other.kind == fault.kind and node in self._targets[number]
            for number, other in self._active.items()
        )
        if fault.kind in _DOWN:
            if fault.kind == "fail_disk":
                disk = host.disk(node)
                if isinstance(disk, FaultyDisk):
                    disk.make_room()
                    disk.plan.clear()
            kept_down = any(
                other.kind in _DOWN[:2] and node in self._targets[number]
                for number, other in self._active.items()
            )
            if self._restarts and not kept_down and (fault.kind == "fail_disk" or host.state(node) == "down"):
                # A node stops responding after a disk failure, so it needs a restart.
                host.restart(node)
        elif again:
            return
        elif fault.kind == "pause":
            host.resume(node)
        elif fault.kind == "skew":
            host.skew(node, rate=self._original.pop((fault.kind, node)))
        elif fault.kind == "slow_disk":
            assert isinstance(driver, VirtualDriver)
            driver.slow_disk(node, self._original.pop((fault.kind, node)))

    # --- network ------------------------------------------------------------------------------------------

    def _update_network(self) -> None:
        """Reset the network to its fault-free configuration, then apply the active faults."""
        network = self._host.network
        assert isinstance(network, Network)
        active = [
            (fault, self._targets[number]) for number, fault in self._active.items() if fault.kind in _NETWORK
        ]
        if self._baseline is None:
            self._baseline = network.copy()
        elif self._degraded is not None and self._degraded.version != network.version:
            self._baseline.follow(self._degraded, network)
        network.restore(self._baseline)
        if not active:
            self._baseline = self._degraded = None
            return
        is_split = bool(network.describe().get("partition"))
        for fault, nodes in active:
            if fault.kind == "partition":
                others = self._others(nodes)
                if not is_split and nodes and others:
                    network.partition(nodes, others)
                    is_split = True
                else:
                    for a in nodes:
                        for b in others:
                            network.cut(a, b)
                            network.cut(b, a)
            elif fault.kind == "one_way":
                for other in nodes[1:]:
                    network.cut(nodes[0], other)
            elif fault.kind == "delay":
                slow = network.describe().get("slow", {})
                for node in nodes or self._host.nodes:
                    network.slow(node, max(fault.amount if nodes else fault.amount / 2, slow.get(node, 0.0)))
            elif fault.kind == "reorder":
                network.reorder = max(network.reorder, fault.amount)
                network.reorder_ms = max(network.reorder_ms, 50.0)
            else:
                setattr(network, fault.kind, max(getattr(network, fault.kind), fault.amount))
        self._degraded = network.copy()

    def _others(self, side: tuple[NodeId, ...]) -> list[NodeId]:
        """Return the nodes on the other side of a partition."""
        groups = [group for group in self._groups() if any(node in side for node in group)]
        return [node for group in groups for node in group if node not in side]


def _can_fail(disk: Disk | None) -> bool:
    return isinstance(disk, FaultyDisk) or isinstance(disk and disk.load(), Stored)


def faulty(host: Host, node: NodeId, seed: str) -> FaultyDisk:
    """Wrap a node's disk in a `FaultyDisk`, unless it already is one, and return that."""
    disk = host.disk(node)
    if disk is None:
        raise Refused(f"{node} has no disk that can fail; masters have one")
    if isinstance(disk, FaultyDisk):
        return disk
    if not _can_fail(disk):
        raise Refused(f"{node} has a disk that does not support faults; only the disks of masters do")
    over = FaultyDisk(disk, rng=random.Random(f"{seed}/{node}"))  # type: ignore[arg-type]
    host.replace_disk(node, over)
    return over
