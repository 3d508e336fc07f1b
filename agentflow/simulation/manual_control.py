"""Controls single messages, timers and requests, for lessons and experiments.

Nothing here advances time: a delivered or released message arrives at the current instant.
"""

from __future__ import annotations

import difflib
import functools
import math
import warnings
from collections.abc import Callable, Iterator
from types import CodeType, FunctionType
from typing import TYPE_CHECKING, Any, Final

from agentflow._util import numeric
from agentflow._util.rows import Column, Rows, Schema
from agentflow.cluster.handles import Request
from agentflow.cluster.keyvalue import checked_key, plain_value
from agentflow.cluster.membership import Membership
from agentflow.core.agents.messages import MessageType as AgentType
from agentflow.core.control.commands import ClientCommand, KeyCas, KeyGet, KeySet
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.errors import InvalidConfig, NoSuchNode, Refused
from agentflow.errors.tracebacks import level_of_caller
from agentflow.ids import NodeId
from agentflow.introspection.bytecode import nested_code, string_literals
from agentflow.observe.status.message_labels import ALIASES, NAMES, TEXTBOOK, message_name, types_named
from agentflow.simulation.backend import VirtualBackend
from agentflow.simulation.replaying.script import call_of
from agentflow.simulation.world import World

if TYPE_CHECKING:
    import pandas as pd


PENDING: Final = Schema(
    "pending",
    "one row for each message in flight",
    (
        Column("message", "count", "its number, for deliver() and drop()"),
        Column("source", "text", "the sender"),
        Column("destination", "text", "the receiver"),
        Column("type", "text", "its type"),
        Column("sent_s", "seconds", "when it was sent"),
        Column("arrives_s", "seconds", "when it arrives; none while it is held"),
        Column("held", "flag", "whether it is held"),
        Column("payload", "any", "the message itself"),
    ),
)


class ManualControl:
    """The single-step controls of a simulation. `Simulation` documents the methods of the same names."""

    def __init__(self, backend: VirtualBackend, membership: Membership) -> None:
        self._backend = backend
        self._membership = membership

    # --- Messages -------------------------------------------------------------------------------------------

    def pending(self) -> pd.DataFrame:
        """List the messages in flight."""
        rows = [
            (
                *(sent.message, sent.source, sent.destination, sent.type, sent.time),
                *(None if arrives == math.inf else arrives, arrives == math.inf, sent.payload),
            )
            for arrives, sent in self._backend.world.driver.pending()
        ]
        return Rows(PENDING, rows, self._backend.began).to_pandas()

    def apply(self, action: Callable[[World, int], None], message: Any) -> None:
        """Deliver, drop or duplicate one message, or all messages in flight of a type."""
        for number in self._numbers(message):
            with self._backend.recording(functools.partial(call_of, action.__name__, number)):
                action(self._backend.world, number)

    def _numbers(self, message: Any) -> list[int]:
        if not isinstance(message, str) or message.strip().isdecimal():
            return [message_number(message)]
        types = checked_types(message, self._backend.world)
        pending = [sent for _, sent in self._backend.world.driver.pending()]
        if numbers := [sent.message for sent in pending if sent.type in types]:
            return numbers
        others = ", ".join(sorted({message_name(sent.type) for sent in pending})) or "none"
        raise Refused(
            f"no {message!r} is in flight (other types: {others}); hold(type={message!r}) stops those sent later"
        )

    def hold(self, source: Any, destination: Any, kind: str) -> int:
        """Hold the matching messages, and return how many are held."""
        return self._backend.world.driver.hold(*self._pattern(source, destination, kind))

    def release(self, source: Any, destination: Any, kind: str) -> int:
        """Deliver the matching held messages, and return their number."""
        return self._backend.world.driver.release(*self._pattern(source, destination, kind))

    def _pattern(self, source: Any, destination: Any, kind: str) -> tuple[str, ...]:
        types = [""] if kind == "" else sorted(checked_types(kind, self._backend.world))
        return (self._endpoint(source), self._endpoint(destination), *types)

    def _endpoint(self, node: Any) -> str:
        try:
            return self._membership.node_id(node) if node != "" else ""
        except NoSuchNode as error:
            if not isinstance(node, str):
                raise
            raise NoSuchNode(f"{error}; if it is a message type, write type={node!r}", node=node) from None

    def fix_draws(self, node: str, fractions: tuple[float, ...]) -> None:
        """Queue the next results of a custom node's `ctx.random`."""
        if node not in self._backend.world.nodes:
            raise InvalidConfig(f"{node!r} is not a custom node, so it has no ctx.random", field="node")
        for each in fractions:
            if (number := numeric.number(each)) is None or not 0 <= number < 1:
                raise InvalidConfig(f"a draw is a fraction from 0 up to 1, not {each!r}", field="fractions")
        self._backend.world.fix_draws(node, tuple(map(float, fractions)))

    # --- Requests -------------------------------------------------------------------------------------------

    def requests(self) -> list[Request]:
        """Return handles for the requests made so far."""
        return [
            self._handle(number, asked.what) for number, asked in self._backend.world.requests.by_hand.items()
        ]

    def send_command(self, client: NodeId, command: ClientCommand, timeout: float, label: str) -> Request:
        """Start a key-value command without waiting for it."""
        world, number = self._backend.world, self._next_number()
        world.requests.command(client, command, timeout, number=number)
        world.driver.settle()
        return self._handle(number, label)

    def send_message(self, node_id: NodeId, message: Any, label: str) -> Request:
        """Pass a message to a custom node's `on_local`."""
        world, number = self._backend.world, self._next_number()
        world.requests.ask(node_id, message, number=number)
        world.driver.settle()
        return self._handle(number, label)

    def _next_number(self) -> int:
        self._backend.requests_made += 1
        return self._backend.requests_made

    def _handle(self, number: int, label: str) -> Request:
        def replies() -> list[Any] | None:
            asked = self._backend.world.requests.by_hand.get(
                number
            )  # of the current world, which a rewind replaces
            return None if asked is None else asked.answers

        return Request(label, replies, "let time pass, for example by run_for(1)")


def message_number(message: Any) -> int:
    """Return the number of a message that is given as a number, a row or a record."""
    if isinstance(message, bool):
        raise InvalidConfig(f"{message!r} is not a message; give its number", field="message")
    try:
        return int(getattr(message, "message", message))
    except (TypeError, ValueError):
        raise InvalidConfig(
            f"{message!r} is not a message; give its number, its type, or a row of pending()", field="message"
        ) from None


def key_command(function: str, args: tuple[Any, ...]) -> ClientCommand:
    """Return the command that a method of `KeyValueClient` would send."""
    commands: dict[str, tuple[Any, int]] = {"set": (KeySet, 2), "get": (KeyGet, 1), "cas": (KeyCas, 3)}
    if function not in commands:
        raise InvalidConfig(f"a client can set, get and cas; there is no {function!r}", field="function")
    make, count = commands[function]
    if len(args) != count or not isinstance(args[0], str):
        raise InvalidConfig(f"{function} takes a key and {count - 1} values, not {args!r}", field="args")
    command: ClientCommand = make(checked_key(args[0]), *map(plain_value, args[1:]))
    return command


_AGENT_TYPES: Final = frozenset({*map(str, AgentType), "Presence", "reset"})


def checked_types(name: str, world: World) -> set[str]:
    """Return the message types that a name selects. A type of the custom nodes selects only itself.

    Raise `InvalidConfig` if none can occur, but only warn if custom nodes or agents might send it.
    """
    if not isinstance(name, str):
        raise InvalidConfig(
            f"type={name!r}: the type of a message must be text, as in pending().type", field="type"
        )
    own, is_complete = _custom_types(world)
    if name in own or world.spec.system.is_crash_notice({"type": name}):
        return {name}
    types = {name} | types_named(name)
    possible = own | set(map(str, NAMES if world.deployment.master_ids else ()))
    if types & (possible | _AGENT_TYPES):  # agents may be added later
        return types
    names = possible | {alias for alias, kind in ALIASES if kind in possible}
    known = {each.lower(): each for each in sorted(names.union(_AGENT_TYPES if world.agents else ()))}
    near = difflib.get_close_matches(name.lower(), known, 3, 0.6)
    means = " or ".join(repr(known[each]) for each in near)
    words = f"no message is of type {name!r}" + (
        f"; did you mean {means}?" if near else "; pending().type has them"
    )
    if is_complete and not world.agents:
        raise InvalidConfig(words, field="type")
    warnings.warn(
        f"{words} None was sent so far, and the nodes' code does not name it", stacklevel=level_of_caller()
    )
    return types


def _custom_types(world: World) -> tuple[set[str], bool]:
    """Return the types that the custom nodes may send, and whether they can use no others."""
    types = {each.type for each in world.trace if each.kind == "send" and each.source in world.nodes}
    is_complete = True
    for node_id, make in world.nodes.items():
        machine = world.host.machine(node_id)
        kind = type(machine.node) if isinstance(machine, CallbackMachine) else getattr(make, "func", make)
        handled = {name.removeprefix("on_") for name in dir(kind) if name.startswith("on_")}
        written = set(_written(kind))
        types |= handled
        # The textbook Raft has a handler for each type. Other nodes may have `on_message`, calls or layers.
        if not handled.issuperset(TEXTBOOK) or "message" in handled or "call" in written:
            types |= written
            is_complete = False
    return types, is_complete


def _written(kind: Any) -> Iterator[str]:
    """Yield the strings and names in the code of a class."""
    for each in getattr(kind, "__mro__", (kind,)):
        for value in getattr(each, "__dict__", {}).values():
            if isinstance(value, FunctionType):
                yield from _texts(value.__code__)
                found = (value.__globals__.get(used) for used in value.__code__.co_names)
                yield from (text for text in found if isinstance(text, str))


@functools.cache
def _texts(code: CodeType) -> frozenset[str]:
    # The type of a message object is the name of its class.
    names = [name for part in nested_code(code) for name in part.co_names]
    return frozenset([*string_literals(code), *names])
