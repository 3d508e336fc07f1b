"""`explore`: checks its arguments, and searches for an order of events that violates a property.

Law: what is found depends on the nodes, the budgets and the seed. A limit of time only ends the search earlier.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from agentflow._util import numeric
from agentflow._util.late_annotations import signature_of
from agentflow._util.short_tracebacks import ends_at_caller
from agentflow.check.decisions import DECISIONS, checked_decisions
from agentflow.check.properties import Property, property_of
from agentflow.core.topology import checked_topology
from agentflow.deploy.checks import checked_seed
from agentflow.deploy.makers import checked_nodes
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.model_checker.call import Call
from agentflow.model_checker.exploration import Exploration
from agentflow.model_checker.explorer import Explorer, Options
from agentflow.model_checker.problem import Model, Problem
from agentflow.model_checker.space import Space
from agentflow.model_checker.symmetry import MOST

__all__ = ["explore"]

_Told = Iterable[tuple[NodeId, Any]]


@ends_at_caller
def explore(
    nodes: Mapping[NodeId, Callable[[], Any]],
    do: _Told = (),
    properties: Iterable[Any] = (),
    *,
    always: Any = (),
    never: Any = (),
    lose: int = 0,
    duplicate: int = 0,
    crash: int = 0,
    partition: int = 0,
    depth: int | None = None,
    states: int = 1_000_000,
    seconds: float = 10.0,
    latency: float | None = None,
    seed: int = 0,
    processes: int = 1,
    decisions: Collection[str] = ("agreement", "validity"),
    topology: Any = "complete",
    fifo: bool = False,
    symmetric: Collection[NodeId] = (),
    timeouts: int | None = None,
    downtime: bool = True,
) -> Exploration:
    """Look for an order of messages, timers and crashes that breaks an algorithm.

    Parameters
    ----------
    nodes : mapping
        Names and classes with callbacks, as for `Simulation`.
    do : iterable of (str, Any)
        Requests of the nodes' users, made at any moment; those to one node in this order.
    properties : iterable
        What must hold: functions with `@af.always`, `@af.never` or `@af.eventually`.
    always, never : callable or iterable of callables
        Plain functions of a state, in place of decorated ones.
    lose, duplicate, crash, partition : int
        How often that may happen. A node may crash between two sends, and keeps only its `stable`. A message may always
        be late, so `lose` and `partition` matter only to `eventually`, with `latency` or `fifo`, and to a property that
        reads `state.messages`.
    depth, states : int
        How many events in a row, and how many states, the complete search visits.
    seconds : float
        How long to search, in processor time; with several processes, in real time.
    latency : float, optional
        How many seconds a message takes at most, for algorithms that count on it; without it, any message may be
        late, and any timer early. With it, or where code reads `ctx.now` or `state.now`, there is no proof.
    seed : int
        Fixes the random orders.
    processes : int
        How many processes try random orders. The answer is the same.
    decisions : collection of str
        What is checked of `ctx.decide`: `agreement`, `validity`, or nothing.
    topology : str, graph or mapping
        Which nodes are neighbours, as for `Simulation`.
    fifo : bool
        Whether the messages from one node to another keep their order.
    symmetric : collection of str
        Nodes that do the same whatever their names, such as the acceptors of Paxos: states that differ only in which of
        them is which count as one. Properties may not name them either.
    timeouts : int, optional
        How often timers may ring, all together; without it, as often as they are set. An algorithm whose nodes set their timers
        again and again has an end only with it, and then every state can be looked at.
    downtime : bool
        Whether a crashed node may stay down, for a while or for good. If not, it starts again at once.

    Returns
    -------
    Exploration
        True if no violation was found, and a proof if it `is_complete`. Otherwise `steps` lead to the violation, and `sim` is
        a simulation paused there.

    Examples
    --------
    >>> class Lock:
    ...     def on_start(self, ctx): self.holds = False
    ...     def on_local(self, msg, ctx): ctx.broadcast({"type": "TAKE"}); self.holds = True
    ...     def on_TAKE(self, msg, source, ctx): self.holds = False
    >>> def two_hold_it(state):
    ...     return sum(node.holds for node in state.values()) > 1
    >>> found = explore({"a": Lock, "b": Lock}, do=[("a", "take"), ("b", "take")], never=two_hold_it)
    >>> print(found)
    two hold it: it came about, after 2 steps:
    1. a is told 'take'
    2. b is told 'take'
    >>> found.sim.node("b").holds
    True
    """
    links = checked_topology(topology)
    chosen = checked_nodes(nodes, links)
    if not chosen:
        raise InvalidConfig(
            f"nodes must be names with classes, as in {{'a': Echo}}, not {nodes!r}", field="nodes"
        )
    tells = _tells(do, chosen)
    asked = [*_properties(properties, "always"), *_properties(always, "always"), *_properties(never, "never")]
    given = {
        "nodes": chosen,
        "do": tells,
        "properties": list(asked),
        "lose": lose,
        "duplicate": duplicate,
        "crash": crash,
        "partition": partition,
        "depth": depth,
        "latency": latency,
        "seed": seed,
        "decisions": decisions,
        "topology": links,
        "fifo": fifo,
        "symmetric": symmetric,
        "timeouts": timeouts,
        "downtime": downtime,
    }
    asked += [DECISIONS[name] for name in checked_decisions(decisions)]
    budgets = {"duplicate": duplicate, "crash": crash, "lose": lose, "partition": partition}
    limits = {"states": states, "depth": depth, "timeouts": timeouts}
    given_limits = {name: number for name, number in limits.items() if number is not None}
    for name, number in {**budgets, **given_limits}.items():
        if (count := numeric.whole(number)) is None or count < 0:
            raise InvalidConfig(f"{name} must be a whole number from 0 up, not {number!r}", field=name)
    if (count := numeric.whole(processes)) is None or count < 1:
        raise InvalidConfig(
            f"processes must be a whole number from 1 up, not {processes!r}", field="processes"
        )
    limit = numeric.seconds(seconds)
    if limit is None or not limit > 0:
        raise InvalidConfig(f"seconds must be a number above 0, not {seconds!r}", field="seconds")
    most = None if latency is None else numeric.seconds(latency)
    if latency is not None and (most is None or not 0 < most < math.inf):
        raise InvalidConfig(f"latency must be a number of seconds above 0, not {latency!r}", field="latency")
    seed = checked_seed(seed)
    if timeouts is not None and most is not None:
        raise InvalidConfig(
            "timeouts= is for timers that ring at any moment; with latency= they ring when they are due. Leave one out",
            field="timeouts",
        )
    if not isinstance(downtime, bool):
        raise InvalidConfig(f"downtime must be True or False, not {downtime!r}", field="downtime")
    alike = _alike(symmetric, chosen, tells, links) if symmetric else []
    lasting = [each for each in asked if each.kind != "eventually"]
    problem = Problem(
        chosen,
        tells,
        lasting,
        seed,
        downtime=downtime,
        latency=most,
        topology=links,
        fifo=fifo,
        timeouts=timeouts,
        **budgets,
    )
    model = Model(
        time="" if most is None else "latency= makes time pass",
        requests=next((each.name for each in lasting if each.is_ordered), ""),
    )
    space = Space(problem, model)
    space.guard.inspect_all(chosen.values())
    told = {name: value for name, value in given.items() if not _is_default(name, value)}
    awaited = [each for each in asked if each.kind == "eventually"]
    options = Options(limit, depth, states, processes, alike, awaited)
    return Explorer(space, options, Exploration(space, seed, Call(told))).run()


_DEFAULTS: Final = {name: parameter.default for name, parameter in signature_of(explore).parameters.items()}


def _is_default(name: str, value: Any) -> bool:
    return not value if isinstance(value, list) and name != "decisions" else bool(value == _DEFAULTS[name])


# --- what is given ----------------------------------------------------------------------------------------


def _properties(given: Any, kind: str) -> list[Property]:
    many = given if isinstance(given, Iterable) and not isinstance(given, str | Property) else [given]
    return [property_of(each, kind) for each in many]


def _alike(
    given: Any, nodes: Mapping[NodeId, Any], tells: Sequence[tuple[NodeId, Any]], links: Any
) -> list[NodeId]:
    """Refuse nodes that cannot be symmetric."""
    names = [given] if isinstance(given, str) else list(given)
    why = ""
    if not 2 <= len(set(names)) == len(names) <= MOST:
        why = f"give from 2 to {MOST} different nodes"
    elif unknown := [name for name in names if name not in nodes]:
        why = f"no node is called {unknown[0]!r}"
    elif len({id(nodes[name]) for name in names}) > 1:
        why = "they are not of one class"
    elif told := [name for name, _ in tells if name in names]:
        why = f"the user of {told[0]} says something, and those of the others do not"
    elif links != "complete":
        why = "the topology tells them apart"
    if why:
        raise InvalidConfig(f"symmetric={given!r}: {why}", field="symmetric")
    return names


def _tells(do: Any, nodes: Mapping[NodeId, Any]) -> Sequence[tuple[NodeId, Any]]:
    tells = []
    for each in do:
        if not isinstance(each, tuple | list) or len(each) != 2:
            raise InvalidConfig(
                f"do takes pairs of a node and what its user tells it, not {each!r}", field="do"
            )
        if each[0] not in nodes:
            raise InvalidConfig(
                f"do: no node is called {each[0]!r}; there are: {', '.join(nodes)}", field="do"
            )
        tells.append((each[0], each[1]))
    return tells
