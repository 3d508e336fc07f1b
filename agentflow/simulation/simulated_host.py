"""The host, driver and deployment of a simulated world; they write into the journal what is done from outside."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, cast

from agentflow.deploy.deployment import Deployment
from agentflow.errors import InvariantViolated
from agentflow.ids import NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.hosted_node import HostedNode
from agentflow.runtime.virtual import VirtualDriver
from agentflow.simulation.journal import Journal, noted
from agentflow.simulation.ports import WorldPort, running
from agentflow.storage.faulty import FaultyDisk

JUDGED_STEPS = 64
"""After how many steps a judged run is judged again."""


def after_its_start(act: Callable[..., None]) -> Callable[..., None]:
    """Start a node that waits for time to pass before something is done to it: what was never up cannot go down."""

    @functools.wraps(act)
    def done(self: SimulatedHost, node_id: NodeId, *args: Any, **kwargs: Any) -> None:
        world = cast("SimulatedDriver", self.driver).world
        if node_id in world.unstarted:
            world.start_nodes()
        act(self, node_id, *args, **kwargs)

    return done


class SimulatedHost(Host):
    """A host that notes what is done to it from outside."""

    journal: Journal
    observer = None  # the log is of what happens

    crash = noted("host")(after_its_start(Host.crash))
    restart = noted("host")(after_its_start(Host.restart))
    pause = noted("host")(after_its_start(Host.pause))
    resume = noted("host")(Host.resume)
    skew = noted("host")(Host.skew)
    remove = noted("host")(Host.remove)
    record_network = noted("host")(Host.record_network)


def cut_power(seat: HostedNode) -> None:
    """Let the disk of a node that went down lose what it had not synced."""
    if isinstance(seat.disk, FaultyDisk):
        seat.disk.crash()


class SimulatedDriver(VirtualDriver):
    """A driver that notes what is done to it from outside."""

    journal: Journal
    world: WorldPort
    _acts = 0

    slow_disk = noted("driver")(VirtualDriver.slow_disk)
    hold = noted("driver")(VirtualDriver.hold)
    release = noted("driver")(VirtualDriver.release)

    def _run(self, end: float, limit: int = 1 << 62) -> bool:
        journal = self.journal
        if not journal.quiet:
            journal.look()
        if self.world.unstarted and self.steps < limit:
            self.world.start_nodes()
        acts = max(len(journal.acts), self.world.acted)
        if acts != self._acts:
            self._acts, self.last_input = acts, self.host.trace.next
        is_first = not journal.quiet
        journal.quiet += 1
        outside = running.set(self.world)
        sim, watch = self.world.sim, self.world.watch
        is_judged = sim is not None and sim.judged
        try:
            if not is_judged and watch is None:
                return super()._run(end, limit)
            before = self.steps
            if watch is not None:
                watch()  # what was done by hand since the last event has made a state of its own
            while True:
                stop = min(limit, self.steps + (JUDGED_STEPS if watch is None else 1))
                super()._run(end, stop)
                if watch is not None:
                    watch()
                if sim is not None and is_judged:
                    sim.judge_on()
                if self.steps < stop or stop == limit:
                    return self.steps > before
        except InvariantViolated:
            raise
        except AssertionError as error:
            # When a run is made again, what raises there has raised before, and was told then.
            if sim is not None and is_first:
                sim.accuse(error)
            raise
        finally:
            running.reset(outside)
            journal.quiet -= 1
            journal.seen()

    def go(self, end: float, limit: int) -> bool:
        """Let things happen until `end`, and until there were `limit` of them."""
        return self._run(end, limit)


class SimulatedDeployment(Deployment):
    """Masters, workers and clients; what is added from outside is noted."""

    journal: Journal

    add_master = noted("deployment")(Deployment.add_master)
    remove_master = noted("deployment")(Deployment.remove_master)
    stop_waiting = noted("deployment")(Deployment.stop_waiting)
    add_worker = noted("deployment")(Deployment.add_worker)
    remove_worker = noted("deployment")(Deployment.remove_worker)
    add_client = noted("deployment")(Deployment.add_client)
    remake = noted("deployment")(Deployment.remake)
    transfer = noted("deployment")(Deployment.transfer)
