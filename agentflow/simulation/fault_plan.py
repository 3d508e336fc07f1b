"""The faults that only a simulation offers: on clocks and disks, at scheduled times, and from a nemesis.

Every fault is either in the journal or derived from the seed, so a replay repeats it.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any, Final

from agentflow._util import validate
from agentflow._util.numeric import number
from agentflow.cluster.membership import Membership
from agentflow.errors import InvalidConfig
from agentflow.runtime.nemesis import LEADER, Fault, Nemesis
from agentflow.simulation.backend import VirtualBackend
from agentflow.simulation.replaying.script import source_of
from agentflow.storage.faulty import DiskFault

_DISK_FAILURES: Final = tuple(str(fault) for fault in DiskFault if fault is not DiskFault.STALL)


class FaultPlan:
    """Validates faults and injects them into the world. `Simulation` documents the methods of the same names."""

    def __init__(self, backend: VirtualBackend, membership: Membership) -> None:
        self._backend = backend
        self._node_id = membership.node_id

    def skew(self, node: Any, offset: float | None, rate: float | None) -> None:
        """Change the offset or rate of a node's clock."""
        self._backend.world.host.skew(self._node_id(node), offset=offset, rate=rate)

    def cut(self, source: Any, destination: Any) -> None:
        """Cut a link in one direction."""
        self._backend.network.cut(self._node_id(source), self._node_id(destination))

    def slow_disk(self, node: Any, ms: float) -> None:
        """Add latency to a node's writes."""
        delay = validate.number("ms", ms, minimum=0, unit="milliseconds")
        self._backend.world.driver.slow_disk(self._node_id(node), delay)

    def fail_disk(self, node: Any, how: DiskFault | str) -> None:
        """Make a node's next write fail."""
        if how not in _DISK_FAILURES:
            hint = "; slow_disk(node, ms) makes a disk stall" if how == DiskFault.STALL else ""
            raise InvalidConfig(
                f"how={how!r}: a disk can {', '.join(_DISK_FAILURES[:-1])} or {_DISK_FAILURES[-1]}{hint}",
                field="how",
            )
        self._backend.world.fail_disk(self._node_id(node), DiskFault(how))

    def make_room(self, node: Any) -> None:
        """Make a full disk writable again."""
        self._backend.world.make_room(self._node_id(node))

    def schedule(
        self, kind: str, nodes: Iterable[Any], at: float | None, seconds: float, amount: float
    ) -> Fault:
        """Schedule one fault, and return it."""
        targets = tuple(node if node == LEADER else self._node_id(node) for node in nodes)
        fault = Fault(
            kind, self._backend.now if at is None else float(at), float(seconds), targets, float(amount)
        )
        self._backend.world.inject([fault])
        return fault

    def inject(self, faults: Iterable[Fault]) -> None:
        """Schedule a list of faults."""
        plan = list(faults)
        for each in plan:
            if not isinstance(each, Fault):
                raise InvalidConfig(
                    f"{each!r} is not a planned fault; give an af.Fault (faults made by hand must be made by hand again)",
                    field="faults",
                )
        self._backend.world.inject(plan)

    def nemesis(self, nemesis: Nemesis | str, until: float) -> list[Fault]:
        """Schedule the faults of a nemesis, and return them."""
        if isinstance(nemesis, str):
            nemesis = Nemesis(*(kind.strip() for kind in nemesis.split(",") if kind.strip()))
        if not isinstance(nemesis, Nemesis):
            raise InvalidConfig(
                f"{nemesis!r} is not a nemesis; name kinds of fault, or give an af.Nemesis", field="nemesis"
            )
        world, now, end = self._backend.world, self._backend.now, number(until)
        if end is None or not now < end < math.inf:
            raise InvalidConfig(
                f"it is already {now:g} s, so a nemesis cannot end at {until!r}", field="until"
            )
        first = len(world.faults)
        world.nemesis(nemesis, float(end))
        return world.faults[first:]


def write_nemesis(nemesis: Nemesis | str = "all", *, until: float) -> str:
    """Return the script line for a call of `Simulation.nemesis`."""
    source = (
        repr(nemesis).replace("Nemesis(", "af.Nemesis(")
        if isinstance(nemesis, Nemesis)
        else source_of(nemesis)
    )
    return f"sim.nemesis({source}, until={until!r})"
