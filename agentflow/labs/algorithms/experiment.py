"""Nodes, what their users tell them, and what must hold: what can be run, and what can be explored.

Law: `simulation` and `explore` take faults by the same names, and mean the same nodes, users and properties.
"""

from __future__ import annotations

import inspect
import random
import textwrap
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from agentflow._util.views import Viewable
from agentflow.check.properties import Property
from agentflow.errors import InvalidConfig

if TYPE_CHECKING:
    from agentflow.model_checker.exploration import Exploration
    from agentflow.simulation.simulation import Simulation

__all__ = ["FAULTS", "Experiment"]

FAULTS: Final = ("lose", "duplicate", "crash", "partition")
"""What can go wrong, in the words of `explore`."""

BUSY_SECS: Final = 0.02
"""Within this time users speak and faults strike; a message takes up to 10 ms."""

PARTED_SECS: Final = 0.05

USUAL_MS: Final = (1.0, 10.0)

UNSURE: Final = 0.15
"""The chance of each message to be lost, or to arrive twice, where that happens at all."""


class Experiment(Viewable):
    """A node class, how many nodes there are, what their users tell them, and what must hold.

    Attributes
    ----------
    name : str
        What it is called.
    node : type
        The class with callbacks.
    names : tuple of str
        The names of the nodes.
    do : tuple of (str, Any)
        What users tell the nodes, in this order.
    properties : tuple of Property
        What must hold.
    faults : dict
        What goes wrong, in the words of `explore`: `lose`, `duplicate`, `crash`, `partition`.
    ordered : bool
        Whether the messages from one node to another keep their order.
    latency : float or None
        How many seconds a message takes at most, where the nodes count on it.
    seconds : float
        How long a run is.
    """

    def __init__(
        self,
        name: str,
        node: type,
        *,
        names: Sequence[str],
        do: Sequence[tuple[str, Any]],
        properties: Sequence[Property],
        faults: Mapping[str, int],
        ordered: bool,
        latency: float | None,
        seconds: float,
    ) -> None:
        self.name = name
        self.node = node
        self.names = tuple(names)
        self.do = tuple(do)
        self.properties = tuple(properties)
        self.faults = dict(faults)
        self.ordered = ordered
        self.latency = latency
        self.seconds = seconds

    @property
    def nodes(self) -> dict[str, type]:
        """The nodes by name, as `Simulation` and `explore` take them."""
        return dict.fromkeys(self.names, self.node)

    @property
    def code(self) -> str:
        """The class as text. That of an algorithm runs in a cell as it stands."""
        return textwrap.dedent(inspect.getsource(self.node))

    def simulation(self, seed: int = 0, **faults: int) -> Simulation:
        """Run it in virtual time, and return the run.

        Parameters
        ----------
        seed : int
            Decides how long messages take, when users speak and where faults strike.
        **faults : int
            How often something goes wrong, in the words of `explore`; by default as in `faults`. With `lose` or
            `duplicate`, every message is at risk.
        """
        from agentflow.simulation.simulation import Simulation
        from agentflow.transport.network import Network

        for kind in faults:
            if kind not in FAULTS:
                raise InvalidConfig(f"{kind!r} is not a fault; there are {', '.join(FAULTS)}", field=kind)
        faults = {**self.faults, **faults}
        chance = random.Random(f"{seed}/users")
        network = Network(
            latency_ms=USUAL_MS if self.latency is None else (1, 1000 * self.latency),
            loss=UNSURE if faults.get("lose") else 0.0,
            duplicate=UNSURE if faults.get("duplicate") else 0.0,
            reorder=0.0 if self.ordered else UNSURE,
        )
        sim = Simulation(seed=seed, nodes=self.nodes, network=network, properties=self.asked(faults))
        for kind, seconds in (("crash", 0.0), ("partition", PARTED_SECS)):
            for _ in range(faults.get(kind, 0)):
                sim.fault(kind, chance.choice(self.names), at=chance.uniform(0, BUSY_SECS), seconds=seconds)
        times = sorted(chance.uniform(0, BUSY_SECS) for _ in self.do)
        for at, (node, message) in zip(times, self.do, strict=True):
            sim.run_to(at)
            sim.tell(node, message)
        return sim.run_to(self.seconds)

    def explore(self, **options: Any) -> Exploration:
        """Try every order of messages, timers and faults; see `agentflow.explore`.

        Parameters
        ----------
        **options
            What to do otherwise than usual, such as `crash=2` or `seconds=60`.
        """
        from agentflow.model_checker.explore import explore

        options = {"do": self.do, "fifo": self.ordered, **self.faults, **options}
        if self.latency is not None:
            options.setdefault("latency", self.latency)
        options.setdefault("properties", self.asked(options))
        return explore(self.nodes, **options)

    def asked(self, faults: Mapping[str, Any]) -> tuple[Property, ...]:
        """Return the properties that must hold where there are such faults."""
        return self.properties
