"""The driver of a simulation with rounds, Byzantine nodes or final crashes; see `agentflow.core.custom_nodes.system_model`.

Round `n` lasts from `n - 1` to `n` seconds. The seed plays the adversary: it chooses who hears which twin, and which messages
of a node that crashes within a round, or for good, still arrive. Held messages are left to the user, so a counterexample can be replayed.
"""

from __future__ import annotations

import math
from typing import Final

from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.custom_nodes.system_model import TWIN, RoundEnd, SystemModel
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.hosted_node import HostedNode
from agentflow.simulation.simulated_host import SimulatedDriver

ARRIVAL: Final = 0.9
"""The time within a round at which its messages arrive."""

_SIDES: Final = (*3 * [("",), (TWIN,)], ("", TWIN), ())
"""The twins that a node can be connected to, by their suffixes. Mostly it is one, because that makes nodes disagree."""


class ModelDriver(SimulatedDriver):
    """A driver that ends rounds, and drops the messages that the adversary withholds."""

    def __init__(
        self, system: SystemModel, host: Host, seed: int, *, disk_ms: float | tuple[float, float]
    ) -> None:
        super().__init__(host, seed, disk_ms=disk_ms)
        self._system = system
        self._sides: dict[tuple[NodeId, NodeId], tuple[str, ...]] = {}
        """For a Byzantine identity and another node, the twins that are connected to that node."""
        self._stopped: set[HostedNode] = set()
        if system.rounds:
            host.on_stop = self._interrupt_sending
            self.at(1.0, self._end_round, 1)
        elif not system.restart:
            host.on_stop = self._stop_for_good

    def carry(self, message: Record, delay: float) -> None:
        """Schedule the delivery of a message, hold it, or drop it."""
        ends = (message.source, message.destination)
        if not (self._is_held(message) or (self._hears(*ends) and self._hears(*reversed(ends)))):
            self.host.lose(message, "twin not connected")
        elif self._system.rounds:
            super().carry(message, max(0.0, math.floor(self.now) + ARRIVAL - self.now))
        else:
            super().carry(message, delay)

    def _hears(self, twin: NodeId, other: NodeId) -> bool:
        if twin == other or self._system.is_correct(twin):
            return True
        identity = self._system.identity(twin)
        if (identity, other) not in self._sides:
            self._sides[identity, other] = self.rng.choice(_SIDES)
        return twin.removeprefix(identity) in self._sides[identity, other]

    def _end_round(self, number: int) -> None:
        """Wake all nodes in one turn, so that properties never see some of them a round ahead."""
        self._sides.clear()
        for name, node in self.host.hosted.items():
            if isinstance(node.machine, CallbackMachine):
                node.machine.timers[RoundEnd.of(number)] = 0.0
                self.host.wake(name)
        if number < self._system.rounds:
            self.at(number + 1.0, self._end_round, number + 1)

    def _interrupt_sending(self, node: HostedNode) -> None:
        for arrives, sent in self.pending():
            if sent.source == node.id and arrives < math.inf and self.rng.random() < 0.5:
                self.take(sent.message)
                self.host.lose(sent, "sender crashed")

    def _stop_for_good(self, node: HostedNode) -> None:
        if node in self._stopped or not node.incarnation:
            return
        self._stopped.add(node)
        self._cut_links(node)
        for notice in self._system.crash_notices(node.id, self.host.hosted):
            sent = self.host.performer.record_send(node.id, notice.to, notice.message, -1, self.now)
            # It bypasses the network, which might lose it or keep it behind the node's last messages.
            self.carry(sent, self.rng.uniform(*self.world.network.latency_ms) / 1000)

    def _cut_links(self, node: HostedNode) -> None:
        """Lose the last few messages, or none, on each link from a node that has crashed. A FIFO link gets no gap."""
        cut: set[NodeId] = set()
        for arrives, sent in self.pending():
            if sent.source != node.id or arrives == math.inf:
                continue
            if sent.destination in cut or self.rng.random() < 0.5:
                cut.add(sent.destination)
                self.take(sent.message)
                self.host.lose(sent, "sender crashed")
