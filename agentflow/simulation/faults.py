"""Faults that only a simulation offers, now or at a planned time, by hand or by a nemesis.

Law: every fault is either an act, which is in the journal, or planned from the seed; so each comes again.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any

from agentflow._util.numeric import number
from agentflow.errors import InvalidConfig
from agentflow.runtime.nemesis import LEADER, Fault, Nemesis, landed
from agentflow.simulation.base import Base
from agentflow.simulation.recording import by_hand, written_as
from agentflow.simulation.script import call_of, source_of
from agentflow.simulation.world import Workload
from agentflow.storage.faulty import DiskFault

_FAILURES = tuple(str(fault) for fault in DiskFault if fault is not DiskFault.STALL)


def write_nemesis(nemesis: Nemesis | str = "all", *, until: float) -> str:
    """Write that a nemesis strikes."""
    given = (
        repr(nemesis).replace("Nemesis(", "af.Nemesis(")
        if isinstance(nemesis, Nemesis)
        else source_of(nemesis)
    )
    return f"sim.nemesis({given}, until={until!r})"


class Breaking(Base):
    """A simulation that can be broken."""

    # --- now ----------------------------------------------------------------------------------------------

    @by_hand
    def skew(self, node: Any, *, offset: float | None = None, rate: float | None = None) -> None:
        """Make a node's clock wrong from now on.

        Parameters
        ----------
        node : str or handle
            Whose clock.
        offset : float, optional
            Seconds by which it is ahead at this instant; behind, if negative. It never goes back: it stands
            still until time has caught up with it.
        rate : float, optional
            Seconds that pass on it in one of everybody else's; 1 is right.
        """
        self._deployment.host.skew(self._node(node), offset=offset, rate=rate)

    @by_hand
    def cut(self, source: Any, destination: Any) -> None:
        """Let nothing pass from one node to another; the way back stays open. `heal()` mends it."""
        self.network.cut(self._node(source), self._node(destination))

    @by_hand
    def slow_disk(self, node: Any, ms: float) -> None:
        """Let every write of a node take `ms` milliseconds longer; 0 ends it."""
        longer = number(ms)
        if longer is None or not 0 <= longer < math.inf:
            raise InvalidConfig(f"ms must be a number of milliseconds ≥ 0, not {ms!r}", field="ms")
        self._world.driver.slow_disk(self._node(node), longer)

    @written_as(lambda node, how="fail": call_of("fail_disk", node, str(how)))
    def fail_disk(self, node: Any, how: DiskFault | str = DiskFault.FAIL) -> None:
        """Let the next write of a master fail; it then says no more until it is restarted.

        Parameters
        ----------
        node : str or handle
            Whose disk.
        how : str
            `fail`: the write raises. `full`: it raises, and so does every later one until `make_room`.
            `torn`: power is lost within it. `lost`: it is acknowledged but not synced, and a crash loses it:
            a disk that lies, under which no algorithm is safe. (`slow_disk` makes a disk that stalls.)
        """
        if how not in _FAILURES:
            stalls = "; slow_disk(node, ms) makes a disk stall" if how == DiskFault.STALL else ""
            raise InvalidConfig(
                f"how={how!r}: a disk can {', '.join(_FAILURES[:-1])} or {_FAILURES[-1]}{stalls}", field="how"
            )
        self._world.fail_disk(self._node(node), DiskFault(how))

    @by_hand
    def make_room(self, node: Any) -> None:
        """Let a disk that was full take writes again; its master still has to be restarted.

        Parameters
        ----------
        node : str or handle
            Whose disk.

        Raises
        ------
        Refused
            If nothing was ever done to that disk.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, seed=7)
        >>> sim.run_until(lambda s: s.leader == "master-1")
        True
        >>> sim.fail_disk("master-1", "full")
        >>> write = sim.request("client", "set", "x", 1)
        >>> sim.run_for(30).diagnose().cause
        'master_disk'
        >>> sim.make_room("master-1")
        >>> sim.restart("master-1")
        >>> sim.run_for(30).diagnose().cause
        'well'
        """
        self._world.make_room(self._node(node))

    # --- later --------------------------------------------------------------------------------------------

    @by_hand
    def fault(
        self, kind: str, *nodes: Any, at: float | None = None, seconds: float = math.inf, amount: float = 0.0
    ) -> Fault:
        """Have a fault strike, now or later, and be mended by itself.

        Parameters
        ----------
        kind, amount
            As in `Fault`.
        *nodes : str or handle
            Whom it strikes; `"@leader"` is whoever leads then.
        at : float, optional
            When; now, by default.
        seconds : float
            How long it lasts; until `mend()` by default.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.fault("crash", "@leader", at=10, seconds=20)
        >>> sim.run_for(60).landed()
        {'crash': 1}
        """
        named = tuple(node if node == LEADER else self._node(node) for node in nodes)
        fault = Fault(kind, self.now if at is None else float(at), float(seconds), named, float(amount))
        self._world.inject([fault])
        return fault

    @by_hand
    def inject(self, faults: Iterable[Fault]) -> None:
        """Have faults strike at their times: what `Nemesis.plan` or `verdict.shrink()` gave."""
        plan = list(faults)
        for each in plan:
            if not isinstance(each, Fault):
                raise InvalidConfig(
                    f"{each!r} is not a planned fault; give an af.Fault (faults made by hand must be made by hand again)",
                    field="faults",
                )
        self._world.inject(plan)

    @written_as(write_nemesis)
    def nemesis(self, nemesis: Nemesis | str = "all", *, until: float) -> list[Fault]:
        """Let a nemesis strike from now until an instant, at which everything it broke is mended.

        Parameters
        ----------
        nemesis : Nemesis or str
            What breaks; kinds with commas between them, or `all`.
        until : float
            When it ends.

        Returns
        -------
        list of Fault
            What it is going to do.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, seed=7)
        >>> plan = sim.nemesis("crash,partition", until=60)
        >>> sorted({fault.kind for fault in plan})
        ['crash', 'partition']
        """
        if isinstance(nemesis, str):
            nemesis = Nemesis(*(kind.strip() for kind in nemesis.split(",") if kind.strip()))
        if not isinstance(nemesis, Nemesis):
            raise InvalidConfig(
                f"{nemesis!r} is not a nemesis; name kinds of fault, or give an af.Nemesis", field="nemesis"
            )
        end = number(until)
        if end is None or not self.now < end < math.inf:
            raise InvalidConfig(
                f"it is already {self.now:g} s, so a nemesis cannot end at {until!r}", field="until"
            )
        first = len(self._world.faults)
        self._world.nemesis(nemesis, float(end))
        return self._world.faults[first:]

    @by_hand
    def mend(self) -> None:
        """End every fault that `fault`, `inject` or a nemesis has in force."""
        self._world.mend()

    def landed(self) -> dict[str, int]:
        """Count, by kind, the planned faults that had an effect so far; see `agentflow.runtime.nemesis`."""
        return landed(self.trace)

    # --- work ---------------------------------------------------------------------------------------------

    @by_hand
    def load(self, load: Workload) -> None:
        """Put work on the cluster from now on: a `KeyValueLoad`, a `WorkflowLoad`, or your own."""
        if not callable(getattr(load, "begin", None)):
            raise InvalidConfig(f"{load!r} is not a workload; give for example a KeyValueLoad", field="load")
        if not self._deployment.master_ids:
            raise InvalidConfig("there are no masters to put work on; give masters=", field="load")
        self._world.load(load)
