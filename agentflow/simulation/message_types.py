"""The types of message in a simulation, and checks of their names."""

from __future__ import annotations

import difflib
import functools
import warnings
from collections.abc import Iterator
from types import CodeType, FunctionType
from typing import Any

from agentflow._util.tracebacks import level_of_caller
from agentflow.core.agents.messages import MessageType as AgentType
from agentflow.core.callbacks import CallbackMachine
from agentflow.core.raft.messages import RaftMessageType as RaftType
from agentflow.errors import InvalidConfig
from agentflow.simulation.world import World
from agentflow.transport.codec import TYPES

_OURS = frozenset({*map(str, RaftType), *map(str, AgentType), *(kind.__name__ for kind in TYPES)})


def check_type(name: str, world: World) -> None:
    """Refuse a type that no message of a world can have, or warn if only its nodes could know of it.

    Raises
    ------
    InvalidConfig
        If no node of the user's own and no agent is there, and masters, workers and clients have no such message.
    """
    if not isinstance(name, str):
        raise InvalidConfig(
            f"type={name!r}: the type of a message must be text, as in pending().type", field="type"
        )
    if name in _OURS:
        return
    own = set(_written(world)) | {record.type for record in world.trace if record.kind == "send"}
    if name in own:
        return
    known = {each.lower(): each for each in sorted(own if world.nodes else _OURS)}
    near = difflib.get_close_matches(name.lower(), known, 3, 0.6)
    means = " or ".join(repr(known[each]) for each in near)
    words = f"no message is of type {name!r}" + (
        f"; did you mean {means}?" if near else "; pending().type has them"
    )
    if not world.nodes and not world.agents:
        raise InvalidConfig(words, field="type")
    warnings.warn(
        f"{words} None was sent so far, and the nodes' code does not name it", stacklevel=level_of_caller()
    )


def _written(world: World) -> Iterator[str]:
    """Give every text in the code of the user's own nodes, and what their handlers are called for."""
    for node_id, make in world.nodes.items():
        machine = world.host.machine(node_id)
        kind = type(machine.node) if isinstance(machine, CallbackMachine) else make
        for each in getattr(kind, "__mro__", (kind,)):
            for name, value in vars(each).items() if hasattr(each, "__dict__") else ():
                if name.startswith("on_"):
                    yield name.removeprefix("on_")
                if isinstance(value, FunctionType):
                    yield from _texts(value.__code__)
                    found = (value.__globals__.get(used) for used in value.__code__.co_names)
                    yield from (text for text in found if isinstance(text, str))


@functools.cache
def _texts(code: CodeType) -> frozenset[str]:
    parts: list[Any] = [*code.co_consts, *code.co_names]  # a message of a class goes by the name of that
    texts = set()
    while parts:
        part = parts.pop()
        if isinstance(part, str):
            texts.add(part)
        elif isinstance(part, tuple | frozenset):
            parts += part
        elif isinstance(part, CodeType):
            texts |= _texts(part)
    return frozenset(texts)
