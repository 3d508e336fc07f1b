"""`explore`: validates its arguments, and searches for an order of events that violates a property.

The result depends only on the nodes, the budgets and the seed. A timeout only ends the search earlier.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from agentflow._util import validate
from agentflow._util.short_tracebacks import ends_at_caller
from agentflow.backends.checks import checked_seed
from agentflow.backends.custom_nodes import checked_nodes
from agentflow.check.decisions import checked_decisions, decision_properties
from agentflow.check.properties import Property, property_of
from agentflow.check.state import State
from agentflow.check.step_properties import StepProperty
from agentflow.core.custom_nodes.system_model import checked_system, listed_names
from agentflow.core.custom_nodes.topology import checked_topology, naming_hint
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.introspection.late_annotations import signature_of
from agentflow.model_checker.exploration import Exploration, ExploreCall
from agentflow.model_checker.explorer import Explorer, Options
from agentflow.model_checker.off import Off, checked_off
from agentflow.model_checker.problem import Model, Problem
from agentflow.model_checker.searches.symmetry import MAX_SYMMETRIC
from agentflow.model_checker.space import Space

_Request = tuple[NodeId, Any]


@ends_at_caller
def explore(
    nodes: Mapping[NodeId, Callable[[], Any]] | None = None,
    do: Iterable[_Request | list[_Request]] = (),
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
    decisions: Collection[str] | None = None,
    topology: Any = "complete",
    fifo: bool = False,
    symmetric: Collection[NodeId] = (),
    timeouts: int | None = None,
    downtime: bool = True,
    goal: Callable[[State], Any] | None = None,
    start: Exploration | None = None,
    prune: Callable[[State], Any] | None = None,
    off: Mapping[str, Collection[Any]] | None = None,
    rounds: int | None = None,
    byzantine: Collection[NodeId] = (),
    deadlock: bool = False,
    restart: bool = True,
    failure_detector: str | None = None,
) -> Exploration:
    """Search for an order of messages, timers and crashes that breaks an algorithm.

    Parameters
    ----------
    nodes : mapping
        Node names and classes with callbacks, as for `Simulation`. Not needed with `start`.
    do : iterable of (str, Any), or of lists of them
        Local requests to the nodes, as with `sim.tell`. They may arrive at any time; those to one node
        keep their order, unless each is in a list of its own. A list of requests is one user, who waits for a reply to each before making the next.
    properties : iterable
        The properties to check: functions decorated with `@af.always`, `@af.never`, `@af.eventually` or
        `@af.sometimes`.
    always, never : callable or iterable of callables
        Undecorated functions of a state, as an alternative to `properties`.
    lose, duplicate, crash, partition : int
        How often each fault may happen. A node may crash between two sends, and keeps only its `stable`.
        Any message may be delayed indefinitely, so `lose` and `partition` matter only to `eventually`,
        with `latency` or `fifo`, and to a property that reads `state.messages`.
    depth, states : int
        Limits of the exhaustive search: the number of consecutive events, and the number of states.
    seconds : float
        How long to search, in CPU time; with several processes, in wall-clock time.
    latency : float, optional
        The maximum delay of a message in seconds, for algorithms that rely on one. Without it, any
        message may be late and any timer early. With it, or if the code reads `ctx.now` or `state.now`,
        the result is never a proof.
    seed : int
        The seed of the random orders.
    processes : int
        The number of processes that try random orders. It does not affect the result.
    decisions : collection of str, optional
        The checks on `ctx.decide`: `agreement`, `validity`, both or neither; the default is that of `Simulation.check`.
    topology : str, graph or mapping
        Which nodes are neighbours, as for `Simulation`.
    fifo : bool
        Whether the messages from one node to another keep their order. By default they may overtake each other,
        unlike in a `Simulation`; a counterexample marks those that do.
    symmetric : collection of str
        Interchangeable nodes, such as the acceptors of Paxos. States that differ only by a permutation of
        these nodes count as one. Properties must not refer to them by name. The search checks that the nodes
        behave alike, and raises if they do not.
    timeouts : int, optional
        How often timers may fire in total; unlimited by default. If the nodes keep resetting their
        timers, only this limit makes the state space finite, so that a proof is possible.
    downtime : bool
        Whether a crashed node may stay down, temporarily or permanently. If not, it restarts immediately.
    goal : callable, optional
        A function of a state. The search stops at a state for which it is true.
    start : Exploration, optional
        Continue from the goal or the violation that an earlier search found, with its nodes, `topology`, `fifo`,
        `latency`, `restart`, `failure_detector` and `seed`. `do` adds to its requests; all other arguments apply to this stage alone.
    prune : callable, optional
        A function of a state. A state for which it is true is checked, but the search does not continue from it.
    off : mapping, optional
        What takes no steps, as in `{"nodes": ["a"], "links": [("a", "b")], "timers": ["b", ("c", "ping")]}`.
        A link is one-way, and its messages stay in flight.
    rounds : int, optional
        Search this many synchronous rounds, as in `Simulation`. The requests come before the first round. A node that
        crashes stays down, and any subset of its messages of that round arrives. An `eventually` must be true by the
        end of the last round, and is proved too.
    byzantine : collection of str
        Nodes that run twice under one identity, as in `Simulation`; `do` gives each twin its own requests. Any message
        from or to a twin may fail to arrive.
    deadlock : bool
        Whether to report a state in which a request has no reply and nothing but a fault can happen.
    restart : bool
        Whether a crashed node may come back. If not, crashes are final, as in the crash-stop model of textbooks, and
        any of a crashed node's messages in flight may be lost. In rounds, crashes are always final.
    failure_detector : {"perfect"}, optional
        Tell every node of each crash, eventually and never falsely, by calling `on_peer_crash(self, peer, ctx)`.
        Crashes are then final, as with `restart=False`.

    Returns
    -------
    Exploration
        Truthy if no violation was found. If `is_complete`, that proves the `always` and `never` properties; an
        `eventually` is proved only in rounds. Otherwise `steps` lead to the violation, and `sim` is a simulation
        paused there. With `goal`, truthy if it was `reached`, and then `steps` and `sim` lead to the goal. Falsy,
        without steps, if a `sometimes` is false in every state.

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
    two hold it: it became true, after 2 steps:
    1. a is told 'take'
         a: holds=True (was False)
    2. b is told 'take'
         b: holds=True (was False)
    >>> found.sim.node("b").holds
    True

    The same search in two stages:

    >>> def a_holds_it(state):
    ...     return state["a"].holds
    >>> first = explore({"a": Lock, "b": Lock}, do=[("a", "take")], goal=a_holds_it)
    >>> print(explore(start=first, do=[("b", "take")], never=two_hold_it))
    two hold it: it became true, after 2 steps (1 in earlier stages):
    1. a is told 'take'
         a: holds=True (was False)
    2. b is told 'take'
         b: holds=True (was False)
    """
    links = checked_topology(topology)
    before, model = Problem({}), Model()
    if start is not None:
        before, model = _continued(
            start,
            nodes=nodes,
            topology=links,
            fifo=fifo,
            latency=latency,
            seed=seed,
            restart=restart,
            failure_detector=failure_detector,
        )
        restart, failure_detector = before.restart, before.failure_detector
        nodes, links, fifo, latency, seed = (
            before.nodes,
            before.topology,
            before.fifo,
            before.latency,
            before.seed,
        )
    byzantine = listed_names(byzantine)
    chosen = checked_nodes(nodes, links, has_twins=bool(byzantine))
    if not chosen:
        raise InvalidConfig(
            f"nodes must be names with classes, as in {{'a': Echo}}, not {nodes!r}", field="nodes"
        )
    system, chosen = checked_system(rounds, byzantine, chosen, restart, failure_detector)
    users = [_user(each, chosen) for each in do]
    tells, waiting = _numbered(users, before)
    decisions = checked_decisions(decisions)
    switched_off = checked_off(off, chosen)
    asked = [*_properties(properties, "always"), *_properties(always, "always"), *_properties(never, "never")]
    given = {
        "nodes": chosen if start is None else None,
        "start": start,
        "do": users,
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
        "goal": goal,
        "prune": prune,
        "off": off,
        "deadlock": deadlock,
        **system.arguments,
    }
    asked += decision_properties(decisions)
    budgets = {"duplicate": duplicate, "crash": crash, "lose": lose, "partition": partition}
    limits = {"states": states, "depth": depth, "timeouts": timeouts}
    given_limits = {name: number for name, number in limits.items() if number is not None}
    for name, number in {**budgets, **given_limits}.items():
        validate.integer(name, number, minimum=0)
    validate.integer("processes", processes, minimum=1)
    limit = validate.seconds("seconds", seconds, positive=True, allow_infinity=True)
    most = None if latency is None else validate.seconds("latency", latency, positive=True)
    seed = checked_seed(seed)
    if timeouts is not None and most is not None:
        raise InvalidConfig(
            "timeouts= is for timers that may fire at any moment; with latency= they fire when they are due. Pass only one of the two",
            field="timeouts",
        )
    validate.flag("deadlock", deadlock)
    if not validate.flag("downtime", downtime):
        system.check_may_restart("downtime=False restarts a node at once")
    system.refuse(latency=most, symmetric=symmetric, start=start is not None, deadlock=deadlock)
    if system.rounds:
        system.refuse(
            lose=lose,
            duplicate=duplicate,
            partition=partition,
            downtime=not downtime,
            goal=goal,
            prune=prune,
            off=off,
        )
        system.refuse(depth=depth is not None, timeouts=timeouts is not None)
        _check_rounds(system.rounds, asked, waiting)
    symmetric_nodes = _symmetric_nodes(symmetric, chosen, tells, links, switched_off) if symmetric else []
    safety = [each for each in asked if each.is_safety]
    problem = Problem(
        chosen,
        tells,
        safety,
        seed,
        downtime=downtime,
        latency=most,
        topology=links,
        fifo=fifo,
        timeouts=timeouts,
        waiting=waiting,
        goal=_predicate("goal", goal),
        prune=_predicate("prune", prune),
        off=switched_off,
        earlier=before.earlier,
        system=system,
        deadlock=deadlock,
        decisions=decisions,
        sometimes=[each for each in asked if each.kind == "sometimes"],
        duplicate=duplicate,
        crash=crash,
        lose=lose,
        partition=partition,
    )
    model = Model(
        time=model.time if most is None else "latency= makes time pass",
        draws=model.draws,
        messages="deadlock=True reads the messages in flight" if deadlock else "",
        requests=next((each.name for each in safety if each.is_ordered), ""),
    )
    space = Space(problem, model)
    space.guard.inspect_all(chosen.values())
    told = {name: value for name, value in given.items() if not _is_default(name, value)}
    eventually = [each for each in asked if each.kind == "eventually"]
    options = Options(limit, depth, states, processes, symmetric_nodes, eventually)
    return Explorer(space, options, Exploration(space, seed, ExploreCall(told))).run()


_DEFAULTS: Final = {name: parameter.default for name, parameter in signature_of(explore).parameters.items()}


def _is_default(name: str, value: Any) -> bool:
    return not value if isinstance(value, list) else bool(value == _DEFAULTS[name])


# --- argument validation ------------------------------------------------------------------------------


def _properties(given: Any, kind: str) -> list[Property]:
    many = given if isinstance(given, Iterable) and not isinstance(given, str | Property) else [given]
    return [property_of(each, kind) for each in many]


def _predicate(name: str, given: Any) -> Property | None:
    """Return a property that holds in the states for which the function is true."""
    if isinstance(given, StepProperty) or not (given is None or callable(given)):
        raise InvalidConfig(f"{name} takes a function of a state, not {given!r}", field=name)
    return None if given is None else property_of(given.claim if isinstance(given, Property) else given)


def _continued(start: Any, **settings: Any) -> tuple[Problem, Model]:
    """Validate `start=` and the settings that all stages share; return the problem and the model to continue."""
    if not isinstance(start, Exploration):
        raise InvalidConfig(f"start takes the result of an earlier explore, not {start!r}", field="start")
    problem, model = start.continued()
    for name, value in settings.items():
        if not _is_default(name, value) and value != getattr(problem, name):
            raise InvalidConfig(
                f"{name} differs from the search in start=, whose steps depend on it; leave it out",
                field=name,
            )
    return problem, model


def _check_rounds(rounds: int, properties: Sequence[Property], waiting: Sequence[range]) -> None:
    """Raise for users and deadlines that a search of rounds would not honour."""
    if waiting:
        raise InvalidConfig(
            "do: with rounds=, all requests come before the first round, so a user cannot wait; pass single requests",
            field="do",
        )
    for each in properties:
        if each.within < rounds:
            raise InvalidConfig(
                f"{each.name!r} is due before the last round, with within={each.within:g} and a second for each round; "
                f"give it within={rounds} or more",
                field="properties",
            )


def _symmetric_nodes(
    given: Any, nodes: Mapping[NodeId, Any], tells: Sequence[tuple[NodeId, Any]], links: Any, off: Off
) -> list[NodeId]:
    """Validate `symmetric=`, and return the names."""
    names = [given] if isinstance(given, str) else list(given)
    why = ""
    if not 2 <= len(set(names)) == len(names) <= MAX_SYMMETRIC:
        why = f"pass from 2 to {MAX_SYMMETRIC} different nodes"
    elif unknown := [name for name in names if name not in nodes]:
        why = f"no node is called {unknown[0]!r}"
    elif len({id(nodes[name]) for name in names}) > 1:
        why = "they are not of one class"
    elif told := [name for name, _ in tells if name in names]:
        why = f"{told[0]} gets a request in do=, and the others do not"
    elif off.names.intersection(names):
        why = "off= distinguishes them"
    elif links != "complete":
        why = "it needs topology='complete', because another topology may distinguish them"
    if why:
        raise InvalidConfig(f"symmetric={given!r}: {why}", field="symmetric")
    return names


def _user(given: Any, nodes: Mapping[NodeId, Any]) -> _Request | list[_Request]:
    """Validate an item of `do=`: a request, or the list of requests of a user who waits."""
    if isinstance(given, list) and given and isinstance(given[0], tuple | list):
        return [_request(each, nodes) for each in given]
    return _request(given, nodes)


def _request(given: Any, nodes: Mapping[NodeId, Any]) -> _Request:
    if not isinstance(given, tuple | list) or len(given) != 2 or not isinstance(given[0], str):
        hint = naming_hint(given[0]) if isinstance(given, tuple) and len(given) == 2 else ""
        raise InvalidConfig(
            f"do takes pairs of a node and a request for it, or lists of such pairs, not {given!r}{hint}",
            field="do",
        )
    if given[0] not in nodes:
        raise InvalidConfig(f"do: no node is called {given[0]!r}; there are: {', '.join(nodes)}", field="do")
    return given[0], given[1]


def _numbered(
    users: Sequence[_Request | list[_Request]], before: Problem
) -> tuple[list[_Request], list[range]]:
    """Return the requests of all stages, and the indices of those of each user who waits."""
    tells, waiting = list(before.tells), list(before.waiting)
    for user in users:
        if isinstance(user, list):
            waiting.append(range(len(tells), len(tells) + len(user)))
        tells += user if isinstance(user, list) else [user]
    return tells, waiting
