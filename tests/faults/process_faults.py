"""The faults injected into a cluster of processes. They are drawn from a seed, overlap, and are healed later.

A fault counts only if it was observed to have an effect.
"""

from __future__ import annotations

import heapq
import time
from itertools import count

from process_flows import TIMEOUT_S

import agentflow as af
from agentflow.runtime.nemesis import LEADER

LASTING = (0.3, 1.8)
"""Bounds of the seconds that a fault lasts. The next of its sort comes later than that, so they never overlap."""

DRAWN = {
    "kill": (af.Nemesis("crash", "worker_crash", every=(1.9, 4.0), seconds=LASTING), "nodes"),
    "crash": (af.Nemesis("crash", "worker_crash", every=(2.5, 6.0), seconds=(0.1, 0.2)), "nodes"),
    "pause": (af.Nemesis("pause", every=(1.9, 4.0), seconds=LASTING), "all"),
    "cut": (af.Nemesis("partition", every=(1.9, 4.0), seconds=LASTING), "nodes"),
    "delay": (af.Nemesis("delay", every=(1.9, 4.0), seconds=LASTING), "masters"),
    "loss": (af.Nemesis("loss", every=(1.9, 4.0), seconds=LASTING), "masters"),
    "disk": (af.Nemesis("fail_disk", every=(2.5, 6.0), seconds=(1.0, 2.0)), "masters"),
    "certificate": (af.Nemesis("crash", every=(4.5, 7.0), seconds=(2.5, 4.0)), "masters"),
    "client": (af.Nemesis("crash", every=(2.5, 6.0), seconds=(0.1, 0.5)), "clients"),
    "clock": (af.Nemesis("loss", every=(1.9, 4.0), seconds=(0.1, 0.2)), "masters"),
    "bucket": (af.Nemesis("loss", every=(3.0, 6.0), seconds=(1.0, 2.9)), "masters"),
}
"""For each sort of fault how often it comes, and whom it strikes."""

OFFSETS_S = (8 * 3600, -1800, 3 * 3600, 0, 1800)
"""How far the wall clock is ahead after each step, in turn. Certificates are valid at all of these times."""

STARTING_S = 15.0
"""How long a process may take to start on a busy machine."""

NOT_YET = "not yet"
"""What a fault's end gives when the fault has not fully begun: a process takes its time to start."""


def planned(kinds, seed, nodes, until):
    """The faults of one storm, as pairs of their sort and what is drawn."""
    faults = []
    for kind in kinds:
        nemesis, whom = DRAWN[kind]
        masters, workers = {
            "nodes": (nodes.masters, nodes.workers),
            "all": ([*nodes.masters, *nodes.workers], ()),
            "masters": (nodes.masters, ()),
            "clients": (nodes.clients, ()),
        }[whom]
        drawn = nemesis.plan(f"{seed}/{kind}", masters, workers, until=until, leads=whom != "clients")
        faults += [(kind, fault) for fault in drawn]
    return sorted(faults, key=lambda pair: pair[1].at)


class Storm:
    """Strikes with some faults at their times, and mends each when its time is over.

    Parameters
    ----------
    nodes : Nodes
        Whom it strikes.
    landed : Counter
        Gets how many of each sort had an effect.
    """

    def __init__(self, nodes, landed):
        self.nodes, self.cluster, self.landed = nodes, nodes.cluster, landed
        self.delayed_until = 0.0
        """When the last delayed message arrives. Links keep their order, so they stay slow until then."""

    def rage(self, faults, look):
        """Strike with all of them; return when the last has no effect any more. `look` is called all the time."""
        began, order = time.monotonic(), count()
        todo = [(fault.at, next(order), kind, fault, None) for kind, fault in faults]
        heapq.heapify(todo)
        while todo:
            at, _, kind, fault, mend = heapq.heappop(todo)
            while (wait := began + at - time.monotonic()) > 0:
                look()
                time.sleep(min(wait, 0.02))
            look()  # a storm that is behind its schedule never waits
            if mend is not None:
                if mend() is NOT_YET:
                    heapq.heappush(todo, (at + 0.2, next(order), kind, fault, mend))
            elif (mend := self.strike(kind, fault)) is not None:
                ends = time.monotonic() - began + fault.seconds
                heapq.heappush(todo, (ends, next(order), kind, fault, mend))
        time.sleep(max(0.0, self.delayed_until - time.monotonic()))

    def strike(self, kind, fault):
        """Begin a fault; return what ends it, or None if nobody was there to be struck."""
        leader = self.cluster.leader
        named = [leader if node == LEADER else node for node in fault.nodes]
        struck = list(dict.fromkeys(node for node in named if node is not None))
        return getattr(self, kind)(struck, fault) if struck or not fault.nodes else None

    # --- nodes --------------------------------------------------------------------------------------------

    def kill(self, struck, fault):
        victims = [node for node in struck if self.nodes.state(node) != "down"]
        for node in victims:
            self.nodes.kill(node)
        self.landed["kill"] += all(self.nodes.state(node) == "down" for node in victims) and bool(victims)
        return lambda: self.each(self.nodes.restart, victims, "down")

    def crash(self, struck, fault):
        """Kill nodes as the system does. Nothing heals this fault: the home's supervisor must bring them back."""
        for node in struck:
            if self.nodes.state(node) == "up":
                self.landed["crash"] += self.nodes.crash(node)

    def pause(self, struck, fault):
        victims = [node for node in struck if self.nodes.state(node) == "up"]
        for node in victims:
            self.nodes.pause(node)
        self.landed["pause"] += any(self.nodes.state(node) == "paused" for node in victims)
        return lambda: self.each(self.nodes.resume, victims, "paused")

    def disk(self, struck, fault):
        """Fill a master's disk: from then on it says nothing, and somebody has to start it again."""
        victims = [node for node in struck[:1] if self.nodes.state(node) == "up"]
        for node in victims:
            self.nodes.fill_disk(node)

        def mend():
            for node in victims:
                self.landed["disk"] += self.nodes.has_failed(node)
                self.nodes.empty_disk(node)
                self.nodes.restart(node)

        return mend

    def certificate(self, struck, fault):
        """Let a master begin again with a certificate that expires meanwhile: until it gets another, nobody hears it."""
        victims = [node for node in struck[:1] if self.nodes.state(node) == "up"]
        for node in victims:
            self.nodes.kill(node)
            self.nodes.restart(node)  # It would replace a certificate that has expired already.
            self.nodes.certify(node, days=1e-6)

        limit = time.monotonic() + STARTING_S

        def mend():
            if any(self.nodes.state(node) != "up" for node in victims) and time.monotonic() < limit:
                return NOT_YET
            for node in victims:
                self.landed["certificate"] += self.nodes.state(node) == "up" and not self.nodes.is_heard(node)
                self.nodes.certify(node, days=1.0)
            return None

        return mend

    def each(self, act, victims, state):
        """Do something to those that are still as the fault left them."""
        for node in victims:
            if self.nodes.state(node) == state:
                act(node)

    def client(self, struck, fault):
        for name in struck:
            self.nodes.kill_client(name)
            self.landed["client"] += 1
        return lambda: [self.nodes.start_client(name) for name in struck]

    def clock(self, struck, fault):
        """Step the wall clock of all processes, as NTP does, or a laptop's sleep; it stays so until the next step."""
        before = time.time()
        self.nodes.machine.set_clock(OFFSETS_S[self.landed["clock"] % len(OFFSETS_S)])
        self.landed["clock"] += abs(time.time() - before) > TIMEOUT_S

    def bucket(self, struck, fault):
        """Have the bucket fail every request, and at least one: other faults may keep everybody from asking for a while."""
        away, limit = self.nodes.away, time.monotonic() + STARTING_S
        if away.exists():
            return None  # the last outage is still waiting for a request
        away.touch()

        def mend():
            has_failed = away.stat().st_size > 0
            if not has_failed and time.monotonic() < limit:
                return NOT_YET
            self.landed["bucket"] += has_failed
            away.unlink()
            return None

        return mend

    # --- wires --------------------------------------------------------------------------------------------

    def cut(self, struck, fault):
        """Part masters from masters, clients from clients, and workers too if some of them are on this side."""
        others = [*self.nodes.masters, *(self.nodes.workers if set(struck) & set(self.nodes.workers) else ())]
        askers = self.nodes.askers()
        with_effect = self.counted("cut", "partition")
        self.cluster.partition(
            [*struck, *askers[::2]], [*(node for node in others if node not in struck), *askers[1::2]]
        )
        return lambda: with_effect(self.cluster.heal)

    def loss(self, struck, fault):
        def mend():
            self.cluster.network.loss = 0.0

        with_effect = self.counted("loss", "loss")
        self.cluster.network.loss = fault.amount
        return lambda: with_effect(mend)

    def delay(self, struck, fault):
        """Slow down some nodes, or all."""
        slow = struck or self.nodes.masters

        def mend():
            for node in slow:
                self.cluster.slow(node, 0)
            # A message between two slow nodes has the delays of both.
            self.delayed_until = time.monotonic() + min(len(slow), 2) * fault.amount / 1000

        with_effect = self.counted("delay", "late")
        for node in slow:
            self.cluster.slow(node, fault.amount)
        return lambda: with_effect(mend)

    def counted(self, kind, effect):
        """Give what mends a fault of the wires, and counts it if messages have met it by then."""
        before = self.nodes.met()[effect]

        def with_effect(mend):
            self.landed[kind] += self.nodes.met()[effect] > before
            mend()

        return with_effect
