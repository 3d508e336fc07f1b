"""A textbook algorithm: its source, what it assumes, and its rules, each of which can be taken away.

Law: the algorithm's class knows nothing of what is taken away. A missing rule is a small subclass beside it.
"""

from __future__ import annotations

import inspect
import random
import textwrap
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from agentflow._util.views import Viewable
from agentflow.check.properties import Property
from agentflow.errors import InvalidConfig

if TYPE_CHECKING:
    from agentflow.model_checker.exploration import Exploration
    from agentflow.simulation.simulation import Simulation

__all__ = ["Algorithm", "Lesson"]


class Source(msgspec.Struct, frozen=True):
    """Where an algorithm was published.

    Examples
    --------
    >>> print(Source("Leslie Lamport", "The Part-Time Parliament", "ACM TOCS 16(2)", 1998))
    Leslie Lamport: The Part-Time Parliament. ACM TOCS 16(2), 1998
    """

    authors: str
    title: str
    venue: str
    year: int

    def __str__(self) -> str:
        return f"{self.authors}: {self.title}. {self.venue}, {self.year}"


class Assumption(msgspec.Struct, frozen=True):
    """What must be so for an algorithm to keep its promises.

    Attributes
    ----------
    name : str
        What to call it, in `without(name)` too.
    meaning : str
        What it says.
    broken : mapping
        What takes it away: arguments of `Experiment`.
    """

    name: str
    meaning: str
    broken: Mapping[str, Any] = {}


NO_LOSS: Final = Assumption("no loss", "Every message arrives.", {"faults": {"lose": 1}})
NO_DUPLICATES: Final = Assumption("no duplicates", "No message arrives twice.", {"faults": {"duplicate": 1}})
NO_CRASH: Final = Assumption("no crash", "Nodes do not fail.", {"faults": {"crash": 1}})
FIFO: Final = Assumption(
    "fifo channels", "Messages from one node to another arrive in their order.", {"ordered": False}
)
MAJORITY: Final = Assumption(
    "a majority lives", "More than half of the nodes are up and can reach each other."
)
ACCURATE_TIMEOUTS: Final = Assumption(
    "accurate time-outs", "Who is up answers before a time-out ends.", {"latency": 1.0}
)

FAULTS: Final = ("lose", "duplicate", "crash", "partition")
"""What can go wrong, in the words of `explore`."""

ACTIVE_SECS: Final = 0.02
"""Within this time users speak and faults strike; a message takes up to 10 ms."""

PARTITION_SECS: Final = 0.05

DEFAULT_LATENCY_MS: Final = (1.0, 10.0)

FAULT_PROBABILITY: Final = 0.15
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
        rng = random.Random(f"{seed}/users")
        network = Network(
            latency_ms=DEFAULT_LATENCY_MS if self.latency is None else (1, 1000 * self.latency),
            loss=FAULT_PROBABILITY if faults.get("lose") else 0.0,
            duplicate=FAULT_PROBABILITY if faults.get("duplicate") else 0.0,
            reorder=0.0 if self.ordered else FAULT_PROBABILITY,
        )
        sim = Simulation(seed=seed, nodes=self.nodes, network=network, properties=self.asked(faults))
        for kind, seconds in (("crash", 0.0), ("partition", PARTITION_SECS)):
            for _ in range(faults.get(kind, 0)):
                sim.fault(kind, rng.choice(self.names), at=rng.uniform(0, ACTIVE_SECS), seconds=seconds)
        times = sorted(rng.uniform(0, ACTIVE_SECS) for _ in self.do)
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


_Node = TypeVar("_Node", bound=type)


class Algorithm(Experiment):
    """A textbook algorithm.

    Parameters
    ----------
    name : str
        What it is called.
    node : type
        The class with callbacks.
    source : Source
        Where it was published.
    do, properties, names, latency, seconds
        See `Experiment`.
    assumes : sequence of Assumption
        What must be so for the properties to hold.
    survives : mapping
        Faults that break none of its promises; `explore` tries them.

    Examples
    --------
    >>> from agentflow.labs import algorithms
    >>> paxos = algorithms.paxos
    >>> paxos.simulation(seed=7).check()
    <Verdict ok: simulation>
    >>> paxos.rules["accepted values first"]
    'What a majority may have accepted already is proposed again, for it may be chosen.'
    >>> paxos.without("accepted values first").explore().steps[-1].kind
    'deliver'
    """

    def __init__(
        self,
        name: str,
        node: type,
        *,
        source: Source,
        do: Sequence[tuple[str, Any]],
        properties: Sequence[Property],
        assumes: Sequence[Assumption] = (),
        survives: Mapping[str, int] | None = None,
        names: Sequence[str] = ("a", "b", "c"),
        latency: float | None = None,
        seconds: float = 1.0,
    ) -> None:
        super().__init__(
            name,
            node,
            names=names,
            do=do,
            properties=properties,
            faults={},
            ordered=FIFO in assumes,
            latency=latency,
            seconds=seconds,
        )
        self.source = source
        self.assumes = tuple(assumes)
        self.survives = dict(survives or {})
        self._lessons: dict[str, Lesson] = {}

    @property
    def rules(self) -> dict[str, str]:
        """The names of its rules, each with what it is for."""
        return {name: lesson.why for name, lesson in self._lessons.items()}

    def explore(self, **options: Any) -> Exploration:
        """Try every order of messages and timers, with the faults that it survives; see `agentflow.explore`."""
        return super().explore(**{**self.survives, **options})

    def asked(self, faults: Mapping[str, Any]) -> tuple[Property, ...]:
        """Return what must hold under faults: they may keep the algorithm from its goal, and never break a promise."""
        return (
            safety_properties(self.properties)
            if any(faults.get(kind) for kind in FAULTS)
            else self.properties
        )

    def rule(self, name: str, why: str, **setting: Any) -> Callable[[_Node], _Node]:
        """Say that the class below is the algorithm without one of its rules.

        Parameters
        ----------
        name : str
            The rule.
        why : str
            What it is for.
        **setting
            Arguments of `Experiment` that show what the rule is for, where the algorithm's own do not.
        """
        if "faults" in setting:
            setting = {"properties": safety_properties(self.properties), **setting}

        def register(node: _Node) -> _Node:
            self._lessons[name] = Lesson(self, name, why, node, setting)
            return node

        return register

    def without(self, name: str) -> Lesson:
        """Take away a rule, or something that is assumed.

        Parameters
        ----------
        name : str
            One of `rules`, or the name of one of `assumes`.

        Raises
        ------
        InvalidConfig
            If there is no such rule.
        """
        assumed = {
            each.name: Lesson(self, each.name, each.meaning, self.node, each.broken)
            for each in self.assumes
            if each.broken
        }
        lessons = {**self._lessons, **assumed}
        if name not in lessons:
            raise InvalidConfig(
                f"{self.name} has no rule {name!r}; take away one of: {', '.join(lessons)}", field="name"
            )
        return lessons[name]

    def __repr__(self) -> str:
        return f"<Algorithm {self.name}: {len(self.names)} nodes, {len(self.rules)} rules>"


class Lesson(Experiment):
    """An algorithm without one of its rules, or with a fault that it does not expect.

    Attributes
    ----------
    rule : str
        What was taken away.
    why : str
        What that was for.
    """

    def __init__(
        self, algorithm: Algorithm, rule: str, why: str, node: type, setting: Mapping[str, Any]
    ) -> None:
        usual = {name: getattr(algorithm, name) for name in _SETTING}
        super().__init__(f"{algorithm.name} without {rule!r}", node, **{**usual, **setting})
        self.rule = rule
        self.why = why

    def __repr__(self) -> str:
        return f"<Lesson {self.name}>"


_SETTING = ("names", "do", "properties", "faults", "ordered", "latency", "seconds")


def safety_properties(properties: Sequence[Property]) -> tuple[Property, ...]:
    """Leave out what need only come about some day."""
    return tuple(each for each in properties if each.kind != "eventually")
