"""Starts and stops the masters of a cluster, and reads their state."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

import msgspec

from agentflow.core.control.plane import Plane
from agentflow.core.nodes.client import Client
from agentflow.core.nodes.compaction import COMPACT_AFTER
from agentflow.core.nodes.master import Master, MasterConfig
from agentflow.core.nodes.worker import Worker
from agentflow.core.raft import ConfigChange, RaftConfig, RaftMachine, Stored, Transfer
from agentflow.core.raft.messages import ConfState
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import Refused
from agentflow.ids import Index, NodeId, Term
from agentflow.runtime.host import Host
from agentflow.runtime.ports import load


class MasterNodes:
    """The masters on one host. No method waits.

    Parameters
    ----------
    host : Host
        The host.
    raft : RaftConfig
        Their Raft settings; `peers` is filled in.
    health : HealthCheckConfig
        The workers' heartbeat interval and timeouts.
    masters : int
        The initial number of masters.
    seed : int
        Seeds the election timeouts.
    compact_after : int, optional
        The number of applied entries after which a master takes a snapshot and truncates its log.
    disk : callable
        Creates a master's disk.
    patience : float
        As for `MasterConfig`.
    """

    def __init__(
        self,
        host: Host,
        *,
        raft: RaftConfig,
        health: HealthCheckConfig,
        masters: int,
        seed: int,
        compact_after: int | None,
        disk: Callable[[NodeId], Any],
        patience: float = 0.0,
    ) -> None:
        self.host = host
        self.seed = seed
        self.master_ids = master_names(masters)
        """All masters on the host, whether or not they are members."""
        self._masters_made = masters
        self._disk = disk
        self.raft = dataclasses.replace(raft, peers=self.master_ids)
        self.config = master_config(self.raft, health, compact_after, patience)
        for node_id in self.master_ids:
            host.add(node_id, self._make_master, disk(node_id))

    # --- starting and stopping ------------------------------------------------------------------------------

    def _make_master(self, node_id: NodeId, stored: Stored | None, incarnation: int, now: float) -> Master:
        seed = self.seed * 1_000_003 + incarnation
        config = msgspec.structs.replace(self.config, raft=self._raft_config(node_id))
        return Master(node_id, config, stored=stored or Stored(), seed=seed, now=now)

    def _raft_config(self, node_id: NodeId) -> RaftConfig:
        # A master that was added later is not a member until the log says so.
        return self.raft if node_id in self.raft.peers else dataclasses.replace(self.raft, join=True)

    def raft_of(self, node_id: NodeId) -> RaftMachine | None:
        """Return a master's Raft state machine, or the one that it would restart with, if that can be known."""
        machine = self.master(node_id)
        if machine is not None and machine.raft.failure is None:
            return machine.raft
        disk = self.host.disk(node_id)
        stored = None if disk is None or disk.blocking else load(disk)
        if not isinstance(stored, Stored):
            return None if machine is None else machine.raft
        applied = max(stored.hard_state.commit, stored.snapshot.index)
        return RaftMachine(node_id, self._raft_config(node_id), stored=stored, applied=applied)

    def start_master(self) -> NodeId:
        """Start a master that is not a member yet, and return its id."""
        self._masters_made += 1
        while (node_id := f"master-{self._masters_made}") in self.host.nodes:
            self._masters_made += 1
        # Announced before it votes, because from then on it may become the leader.
        self._announce_masters((*self.master_ids, node_id))
        self.host.add(node_id, self._make_master, self._disk(node_id))
        return node_id

    def stop_master(self, node_id: NodeId) -> None:
        """Remove a master that has left the configuration from the host."""
        self._announce_masters(tuple(each for each in self.master_ids if each != node_id))
        self.host.remove(node_id)

    def _announce_masters(self, masters: tuple[NodeId, ...]) -> None:
        """Set the list of masters, here and in all workers and clients."""
        self.master_ids = masters
        for node_id in self.host.nodes:
            machine = self.host.machine(node_id)
            if isinstance(machine, Worker | Client):
                machine.masters = masters

    def ask_master(self, node_id: NodeId, request: ConfigChange | Transfer) -> None:
        """Ask a master to change the configuration or transfer leadership, without waiting for the result."""
        self.host.ask(node_id, request, ignore_reply)

    def membership(self) -> ConfState | None:
        """Return the leader's active configuration, or None if there is no leader."""
        leader = self.leader()
        machine = None if leader is None else self.master(leader)
        return None if machine is None else machine.raft.conf

    # --- reading ------------------------------------------------------------------------------------------------

    def is_up(self, node_id: NodeId) -> bool:
        """Return whether a master is running and its disk has not failed."""
        machine = self.master(node_id)
        return machine is not None and self.host.state(node_id) == "up" and machine.raft.failure is None

    def master(self, node_id: NodeId) -> Master | None:
        """Return a master's state machine, or None while it is down."""
        machine = self.host.machine(node_id)
        assert machine is None or isinstance(machine, Master)
        return machine

    def leader(self) -> NodeId | None:
        """Return the serving leader with the highest term, or None if there is none."""
        state = self.host.state
        leading = [
            machine
            for node_id in self.master_ids
            if (machine := self.master(node_id)) is not None
            and machine.is_serving
            and state(node_id) == "up"  # a paused leader does not count
        ]
        return max(leading, key=lambda machine: machine.raft.term).id if leading else None

    def plane(self) -> Plane:
        """Return the leader's tables, or else those of the master that has applied the most entries."""
        leader = self.leader()
        if leader is not None and (machine := self.master(leader)) is not None:
            return machine.plane
        up = [machine for node_id in self.master_ids if (machine := self.master(node_id)) is not None]
        for machine in up:
            machine.catch_up()
        return max(up, key=lambda machine: machine.raft.applied).plane if up else Plane()

    def last_seen_position(self) -> tuple[Term, Index]:
        """Return the term and the commit index that are known even while all masters are down, or zeros."""
        return 0, 0

    def transfer(self, to: NodeId) -> None:
        """Ask the leader to transfer its leadership."""
        leader = self.leader()
        if leader is None:
            raise Refused("there is no leader, so there is no leadership to transfer")
        self.ask_master(leader, Transfer(to))


def master_names(count: int) -> tuple[NodeId, ...]:
    """Return the names of the initial masters."""
    return tuple(f"master-{i + 1}" for i in range(count))


def master_config(
    raft: RaftConfig,
    health: HealthCheckConfig,
    compact_after: int | None = None,
    patience: float = 0.0,
) -> MasterConfig:
    """Return the masters' settings for the given health check timeouts."""
    return MasterConfig(
        raft=raft,
        offline_after=health.offline_after_secs,
        departed_after=health.suspect_after_secs,
        reorder_after=2 * health.heartbeat_interval_secs,
        compact_after=compact_after or COMPACT_AFTER,
        patience=patience,
    )


def ignore_reply(answer: object, final: bool) -> None:
    """Discard a reply; for requests whose effect is observed in the node's state."""
