"""Synchronous rounds, Byzantine nodes and a perfect failure detector, as a node experiences them.

In rounds (Lynch, Distributed Algorithms, chapter 2), a node gets all messages of a round at once, in `on_round`.

A Byzantine node `a` runs twice, as the twins `a` and `a'` (Bano et al., Twins: BFT Systems Made Robust, 2020). The host and
the model checker treat them as two ordinary nodes, and only `ModelMachine` translates between their names and their one
identity. Which messages arrive is up to the simulator's seed or the model checker's search.

A perfect failure detector (Cachin, Guerraoui and Rodrigues, section 2.6.2) sends a crash notice from a node that crashes to
every other node. A notice is delayed, held and drawn like a message, but it uses no link: it is never lost or duplicated, and it
may overtake the last messages of that node.

Invariant: no callback can observe the name of a second twin, or the order in which the messages of a round arrived.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from agentflow._util import validate
from agentflow.core.custom_nodes.callback_guard import Guard
from agentflow.core.custom_nodes.callbacks import SIGNATURES, Build, CallbackMachine, signature
from agentflow.core.custom_nodes.context import Context, plain_copy
from agentflow.core.custom_nodes.stable import Stable
from agentflow.core.custom_nodes.topology import Topology, neighbours
from agentflow.core.machine import CRASH_NOTICE, Answer, Effect, Event, Note, Received, Send
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.introspection.late_annotations import signature_of

TWIN: Final = "'"
"""The suffix in the name of a second twin."""

ROUNDS_MAX: Final = 10_000
"""The highest number of rounds. A simulation in a search runs through all of them, whatever its time limit."""

_ON_ROUND: Final = "on_round(self, number, inbox, ctx)"


class SystemModel(msgspec.Struct, frozen=True):
    """The number of synchronous rounds, or 0 without rounds, the Byzantine identities, and what follows a crash.

    Examples
    --------
    >>> system = SystemModel(byzantine=("a",))
    >>> system.identity("a'"), system.is_correct("a'"), system.receivers("b", "a"), system.receivers("a'", "a")
    ('a', False, ('a', "a'"), ("a'",))
    """

    rounds: int = 0
    byzantine: tuple[NodeId, ...] = ()
    restart: bool = True
    failure_detector: str | None = None

    def __bool__(self) -> bool:
        """Return whether there are rounds or twins, which change what the nodes experience."""
        return bool(self.rounds or self.byzantine)

    def __str__(self) -> str:
        return " and ".join(f"{name}=" for name in ("rounds", "byzantine") if name in self.arguments)

    @property
    def arguments(self) -> dict[str, Any]:
        """The arguments of `Simulation` and `explore` that select this model."""
        given = {
            "rounds": self.rounds,
            "byzantine": list(self.byzantine),
            "failure_detector": self.failure_detector,
        }
        chosen = {name: value for name, value in given.items() if value}
        return chosen if self.restart else {**chosen, "restart": False}

    @property
    def build(self) -> Build:
        """The constructor of a node's state machine."""
        return functools.partial(ModelMachine, self) if self or self.failure_detector else CallbackMachine

    def crash_notices(self, crashed: NodeId, names: Iterable[NodeId]) -> list[Send]:
        """Return the messages that the failure detector sends for a node that has crashed."""
        if not self.failure_detector:
            return []
        return [Send(name, {"type": CRASH_NOTICE}) for name in names if name != crashed]

    def is_crash_notice(self, message: Any) -> bool:
        """Return whether a message comes from the failure detector."""
        return bool(self.failure_detector) and type(message) is dict and message.get("type") == CRASH_NOTICE

    def identity(self, name: NodeId) -> NodeId:
        """Return the name by which the other nodes know a node."""
        first = name.removesuffix(TWIN)
        return first if first in self.byzantine else name

    def is_correct(self, name: NodeId) -> bool:
        """Return whether a node is not a twin."""
        return self.identity(name) not in self.byzantine

    def links(self, topology: Topology, names: Sequence[NodeId]) -> dict[NodeId, tuple[NodeId, ...]]:
        """Return the nodes to which each node can send. Twins share one place in the topology.

        Examples
        --------
        >>> SystemModel(byzantine=("a",)).links("line", ["a", "a'", "b", "c"])
        {'a': ('b',), "a'": ('b',), 'b': ('a', "a'", 'c'), 'c': ('b',)}
        """
        around = neighbours(topology, [name for name in names if self.identity(name) == name])
        return {
            name: tuple(to for other in around[self.identity(name)] for to in self.receivers(name, other))
            for name in names
        }

    def receivers(self, source: NodeId, to: NodeId) -> tuple[NodeId, ...]:
        """Return the nodes that get a copy of a message to the identity `to`."""
        if to not in self.byzantine:
            return (to,)
        return (source,) if self.identity(source) == to else (to, to + TWIN)

    def is_reliable(self, source: NodeId, to: NodeId) -> bool:
        """Return whether the messages from one node to another are out of the adversary's control."""
        return source == to or (self.is_correct(source) and self.is_correct(to))

    def refuse(self, **given: Any) -> None:
        """Raise if any of these arguments is set, because this model cannot be combined with it."""
        for name, value in given.items():
            if value and self:
                raise InvalidConfig(f"{name}= cannot be combined with {self}; leave one out", field=name)

    def check_may_restart(self, what: str) -> None:
        """Raise unless a crashed node may come back; `what` describes the attempt."""
        if not self.restart:
            cause = "failure_detector=" if self.failure_detector else "restart=False"
            raise InvalidConfig(
                f"{what}, but with {cause} a crash is final; leave out one of the two", field="restart"
            )

    def check_may_add(self, name: NodeId) -> None:
        """Raise unless a node may join a running simulation."""
        if self or self.failure_detector:
            raise InvalidConfig(
                f"{name!r} cannot be added: with {self or 'failure_detector='}, nodes= must name all nodes",
                field="node_id",
            )


ASYNCHRONOUS: Final = SystemModel()


class RoundEnd(str):
    """The name of the timer that ends a round. Its class distinguishes it from a node's own timers."""

    __slots__ = ()

    @classmethod
    def of(cls, number: int) -> RoundEnd:
        """Return the timer for the round with this number, counted from 1."""
        return cls(f"round {number}")

    @property
    def number(self) -> int:
        """The number of the round."""
        return int(self.removeprefix("round "))


class ModelMachine(CallbackMachine):
    """The state machine of a node that runs in rounds, among twins or with a failure detector.

    The inbox of the current round is an attribute of `ctx`, which the model checker saves with the node.
    """

    def __init__(self, system: SystemModel, node: Any, ctx: Context, disk: Stable, guard: Guard) -> None:
        super().__init__(node, ctx, disk, guard)
        self._system = system
        if system.byzantine:
            ctx.id = system.identity(self.name)
            ctx.peers = tuple(each for each in ctx.peers if ctx.id != each == system.identity(each))
        if system.rounds:
            vars(ctx)["rounds"] = system.rounds

    def handle(self, event: Event, now: float) -> None:
        """Dispatch one event. In rounds, a message waits for the end of its round."""
        if type(event) is not Received:
            super().handle(event, now)
        elif self._system.rounds:
            vars(self.ctx).setdefault("_inbox", []).append((event.source, event.message))
        else:
            super().handle(replace(event, source=self._system.identity(event.source)), now)

    def _handler(self, message: Any) -> Callable[..., Any]:
        if not self._system.is_crash_notice(message):
            return super()._handler(message)
        # The callback is optional: a client, or an algorithm that needs no detector, runs under the same assumption.
        handler = getattr(self.node, "on_peer_crash", lambda peer, ctx: None)
        return functools.wraps(handler)(lambda _, peer, ctx: handler(peer, ctx))

    def fire(self, name: str, now: float) -> None:
        """Call `on_round` for the end of a round, and `on_timer` for any other timer."""
        if not isinstance(name, RoundEnd):
            super().fire(name, now)
            return
        arrived = sorted(vars(self.ctx).pop("_inbox", ()), key=lambda each: each[0])
        inbox = [(self._system.identity(source), plain_copy(message)) for source, message in arrived]
        handler = self._named_handler("on_round", "the end of a round")
        self._call(
            "on_timer", functools.wraps(handler)(lambda _, ctx: handler(name.number, inbox, ctx)), name
        )

    def ready(self) -> list[Effect]:
        """Return the effects, with a copy of a message for each twin. A twin's decisions and replies do not count."""
        effects: list[Effect] = []
        for effect in super().ready():
            if type(effect) is Send:
                if effect.call and self._system.rounds:
                    raise InvalidConfig(
                        f"{self.name} uses ctx.call, and with rounds= no reply can arrive while it waits; use ctx.send, "
                        f"and read the reply in {_ON_ROUND}",
                        field="rounds",
                    )
                receivers = self._system.receivers(self.name, effect.to)
                effects += [replace(effect, to=to) for to in receivers]
            elif self._system.is_correct(self.name) or not _is_result(effect):
                effects.append(effect)
        return effects


def _is_result(effect: Effect) -> bool:
    return type(effect) is Answer or (type(effect) is Note and effect.kind == "decide")


def checked_system(
    rounds: Any,
    byzantine: Sequence[Any],
    nodes: Mapping[NodeId, Callable[[], Any]],
    restart: Any = True,
    failure_detector: Any = None,
) -> tuple[SystemModel, dict[NodeId, Callable[[], Any]]]:
    """Validate the arguments that select a model. Return the model, and the nodes with each twin after the first.

    Examples
    --------
    >>> system, nodes = checked_system(None, ["a"], {"a": dict, "b": dict})
    >>> system, list(nodes)
    (SystemModel(rounds=0, byzantine=('a',), restart=True, failure_detector=None), ['a', "a'", 'b'])
    """
    count = 0 if rounds is None else validate.integer("rounds", rounds, minimum=1)
    if count > ROUNDS_MAX:
        raise InvalidConfig(
            f"rounds={count:,} is above the limit of {ROUNDS_MAX:,}; use fewer", field="rounds"
        )
    restart = validate.flag("restart", restart) and failure_detector is None
    system = SystemModel(count, _checked_names(byzantine, nodes), restart, failure_detector)
    if failure_detector not in (None, "perfect"):
        raise InvalidConfig(
            f"failure_detector takes 'perfect' or None, not {failure_detector!r}; a detector that makes mistakes can be "
            "built from heartbeats and timers",
            field="failure_detector",
        )
    system.refuse(failure_detector=failure_detector)
    if system and not nodes:
        raise InvalidConfig("rounds= is for custom nodes; pass nodes=", field="rounds")
    for make in nodes.values():
        if isinstance(kind := getattr(make, "func", make), type):
            (_check_round_class if count else _check_asynchronous_class)(kind)
            if failure_detector:
                _check_detector_class(kind)
    for name in nodes if system.byzantine else ():
        if name.endswith(TWIN) and system.is_correct(name):
            raise InvalidConfig(
                f"{name!r} is the name of a twin; add {name.removesuffix(TWIN)!r} to byzantine=, or rename the node",
                field="nodes",
            )
    twins = {}
    for name, make in nodes.items():
        twins[name] = make
        if name in system.byzantine:
            twins[name + TWIN] = nodes.get(name + TWIN, make)
    return system, twins


def listed_names(given: Any) -> list[Any]:
    """Return `byzantine=` as a list. It may be one name, or any iterable of names."""
    if isinstance(given, Mapping):
        raise InvalidConfig(
            "byzantine= takes a list of names, not a dict; to give a twin another class, put it in nodes=, as in "
            """{"a'": Liar}""",
            field="byzantine",
        )
    return list(given) if isinstance(given, Iterable) and not isinstance(given, str) else [given]


def _checked_names(names: Sequence[Any], nodes: Mapping[NodeId, Any]) -> tuple[NodeId, ...]:
    for name in names:
        if not isinstance(name, str) or name not in nodes or name.endswith(TWIN):
            known = ", ".join(each for each in map(str, nodes) if not each.endswith(TWIN)) or "none"
            raise InvalidConfig(
                f"byzantine= takes a list of the names in nodes=, not {name!r}; there are: {known}",
                field="byzantine",
            )
    if names and all(name in names or str(name).endswith(TWIN) for name in nodes):
        raise InvalidConfig(
            "byzantine= names every node, so there is nothing to check; leave a correct one",
            field="byzantine",
        )
    return tuple(name for name in nodes if name in names)


def _check_asynchronous_class(kind: type) -> None:
    """Raise for a class that acts only in rounds: without them it would do nothing, and satisfy every invariant."""
    callbacks = {name: getattr(kind, name) for name in dir(kind) if name.startswith("on_")}
    if callbacks.keys() - {"on_start", "on_local"} != {"on_round"} or not callable(callbacks["on_round"]):
        return
    # With other parameters, it is the handler for messages of the type "round".
    if "inbox" in signature_of(callbacks["on_round"]).parameters:
        raise InvalidConfig(
            f"{kind.__name__} has {_ON_ROUND}, which is called only in synchronous rounds; pass their number as rounds=",
            field="rounds",
        )


def _check_round_class(kind: type) -> None:
    """Raise unless the instances of a class can run in rounds."""
    if not _accepts(kind, "on_round", "number", "inbox", "ctx"):
        raise InvalidConfig(
            f"with rounds=, a node gets its messages at the end of each round; give {kind.__name__} the callback {_ON_ROUND}",
            field="rounds",
        )


def _check_detector_class(kind: type) -> None:
    """Raise for a callback that is meant for crash notices and cannot take them."""
    for name in ("on_peer_crash", "on_crash"):
        if inspect.isfunction(inspect.getattr_static(kind, name, None)) and not _accepts(
            kind, name, *SIGNATURES[name]
        ):
            raise InvalidConfig(
                f"{kind.__name__}.{name} has the wrong parameters: the failure detector calls {signature('on_peer_crash')}, and "
                "on_crash(self) is for the node's own crash",
                field="failure_detector",
            )


def _accepts(kind: type, name: str, *arguments: str) -> bool:
    """Return whether a class has a method that can be called with this many arguments."""
    try:
        signature_of(getattr(kind, name)).bind("self", *arguments)
    except (AttributeError, TypeError):
        return False
    return True
