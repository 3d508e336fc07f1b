"""The user's actions on a simulation, as Python source that repeats them.

Invariant: the script advances time exactly as the user did: with `run_to` to an instant whose events were
all processed, and with `step` if the user stopped partway through one.
"""

from __future__ import annotations

import dataclasses
import functools
import math
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, NamedTuple

import msgspec

from agentflow._util.numeric import to_builtin
from agentflow.introspection.source import lambda_text
from agentflow.transport.network import Network


class Position(NamedTuple):
    """A position in a run: the counts of actions and steps, and the last instant whose events were all processed."""

    acts: int
    step: int
    whole_step: int
    whole_now: float


class Line(msgspec.Struct, frozen=True):
    """One action of the user, and the positions of the run before and after it."""

    begin: Position
    end: Position
    text: str


class Script:
    """The lines recorded so far."""

    def __init__(self, lines: list[Line] | None = None) -> None:
        self.lines: list[Line] = lines or []

    def add(self, begin: Position, end: Position, text: str) -> None:
        """Append a line."""
        self.lines.append(Line(begin, end, text))

    def until(self, here: Position, now: float, back: str) -> Script:
        """Return the script after a rewind to position `here` at time `now`; `back` is the source of that rewind.

        A line that had begun but not ended at that position is kept whole, and followed by the rewind.
        """
        kept = [
            line
            for line in self.lines
            if _is_past(line.end, here, now) or (line.begin.acts < here.acts and line.begin.step <= here.step)
        ]
        if kept and not _is_past(kept[-1].end, here, now):
            kept.append(Line(kept[-1].end, here, back))
        return Script(kept)

    def text(self, head: list[str], here: Position) -> str:
        """Return the script as Python source."""
        lines = list(head)
        at = Position(0, 0, 0, 0.0)
        for line in self.lines:
            lines += moves(at, line.begin)
            lines += line.text.splitlines()
            at = line.end
        return "\n".join([*lines, *moves(at, here)]) + "\n"


def _is_past(line: Position, here: Position, now: float) -> bool:
    # Time may have advanced without any event.
    return (
        line.acts <= here.acts and line.step <= here.step and (line.step < here.step or line.whole_now <= now)
    )


def moves(at: Position, to: Position) -> list[str]:
    """Return the lines that advance a run from one position to another."""
    lines = []
    step = at.step
    if to.whole_now > at.whole_now or to.whole_step > at.step:
        lines.append(f"sim.run_to({to.whole_now!r})")
        step = to.whole_step
    if to.step > step:
        lines.append(f"sim.step({to.step - step})" if to.step > step + 1 else "sim.step()")
    return lines


# --- values -----------------------------------------------------------------------------------------------

_SHORT = 200


def source_of(value: Any) -> str:
    """Return Python source that evaluates to the value, as far as that is possible.

    Examples
    --------
    >>> source_of({"b", "a"}), source_of(Network(loss=0.25))
    ("{'a', 'b'}", 'af.Network(loss=0.25)')
    """
    if isinstance(value, Network):
        return _network(value)
    if isinstance(value, float) and not math.isfinite(value):
        return f"float('{value}')"
    if isinstance(value, StrEnum):
        return repr(str(value))
    if isinstance(value, set | frozenset):
        return "{" + ", ".join(sorted(source_of(item) for item in value)) + "}" if value else "set()"
    if isinstance(value, list):
        return "[" + ", ".join(source_of(item) for item in value) + "]"
    if isinstance(value, tuple):
        inner = ", ".join(source_of(item) for item in value)
        return f"({inner},)" if len(value) == 1 else f"({inner})"
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{source_of(k)}: {source_of(v)}" for k, v in value.items()) + "}"
    if isinstance(value, functools.partial):
        parts = [source_of(each) for each in (value.func, *value.args)]
        parts += [f"{name}={source_of(each)}" for name, each in value.keywords.items()]
        return f"functools.partial({', '.join(parts)})"
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        given = {field.name: getattr(value, field.name) for field in dataclasses.fields(value) if field.init}
        default = {field.name: _default_of(field) for field in dataclasses.fields(value)}
        return _call(type(value), given, default)
    if isinstance(value, msgspec.Struct):
        names = value.__struct_fields__
        defaults = dict(
            zip(names[len(names) - len(value.__struct_defaults__) :], value.__struct_defaults__, strict=True)
        )
        return _call(type(value), {name: getattr(value, name) for name in names}, defaults)
    if isinstance(value, type) or (callable(value) and hasattr(value, "__qualname__")):
        return _named(value)
    text = repr(to_builtin(value))
    if len(text) <= _SHORT and not text.startswith("<"):
        return text
    # A node's handle is equivalent to its name. Anything else becomes a placeholder for the user to fill in,
    # which makes the script fail at exactly this line.
    node_id = getattr(value, "id", None)
    return repr(node_id) if isinstance(node_id, str) else f"{type(value).__name__}(...)"


def _default_of(field: dataclasses.Field[Any]) -> Any:
    if field.default_factory is not dataclasses.MISSING:
        return field.default_factory()
    return field.default


def _call(kind: type, given: Mapping[str, Any], default: Mapping[str, Any]) -> str:
    parts = [
        f"{field}={source_of(value)}"
        for field, value in given.items()
        if not (field in default and default[field] == value)
    ]
    home = "af." if kind.__module__.startswith("agentflow.") else ""
    return f"{home}{kind.__name__}({', '.join(parts)})"


def _named(value: Any) -> str:
    name = str(getattr(value, "__qualname__", value))
    if "<lambda>" in name:
        return lambda_text(value) or "fn"
    if "<locals>" in name:
        return name.rsplit(".", 1)[-1]
    return name


def call_of(name: str, *args: Any, **kwargs: Any) -> str:
    """Return the source of a call of a simulation's method.

    Examples
    --------
    >>> call_of("kill", "master-1"), call_of("skew", "master-1", rate=2.0)
    ("sim.kill('master-1')", "sim.skew('master-1', rate=2.0)")
    """
    parts = [source_of(arg) for arg in args]
    parts += [f"{key}={source_of(value)}" for key, value in kwargs.items() if value is not None]
    return f"sim.{name}({', '.join(parts)})"


# --- the network --------------------------------------------------------------------------------------

_SCALARS = ("latency_ms", "loss", "duplicate", "reorder", "reorder_ms")


def _network(network: Network) -> str:
    plain = Network()
    parts = [f"latency_ms={network.latency_ms!r}"] if network.is_latency_given else []
    parts += [
        f"{name}={getattr(network, name)!r}"
        for name in _SCALARS[1:]
        if getattr(network, name) != getattr(plain, name)
    ]
    return f"af.Network({', '.join(parts)})"


def initial_fault_lines(network: Network) -> list[str]:
    """Return the lines that recreate the delays and cuts of a simulation's initial network.

    Examples
    --------
    >>> network = Network(loss=0.1)
    >>> network.cut("a", "b")
    >>> initial_fault_lines(network)
    ["sim.network.cut('a', 'b')"]
    """
    whole = network.copy()
    whole.heal()
    for node in network.describe().get("slow", {}):
        whole.slow(node, 0)
    for source, destination, _ in network.describe().get("slow_links", []):
        whole.slow(source, 0, to=destination)
    return network_change_lines(whole, network)


def network_change_lines(before: Network, after: Network) -> list[str]:
    """Return the lines that change the network from `before` to `after`."""
    lines = [
        f"sim.network.{name} = {getattr(after, name)!r}"
        for name in _SCALARS
        if getattr(before, name) != getattr(after, name)
    ]
    old, new = before.describe(), after.describe()
    slow = {**dict.fromkeys(old.get("slow", {}), 0.0), **new.get("slow", {})}
    lines += [
        f"sim.network.slow({node!r}, {ms!r})"
        for node, ms in slow.items()
        if old.get("slow", {}).get(node, 0.0) != ms
    ]
    old_links, new_links = ({(a, b): ms for a, b, ms in each.get("slow_links", [])} for each in (old, new))
    lines += [
        f"sim.network.slow({a!r}, {ms!r}, to={b!r})"
        for (a, b), ms in {**dict.fromkeys(old_links, 0.0), **new_links}.items()
        if old_links.get((a, b), 0.0) != ms
    ]
    cuts = ("partition", "cut", "isolated")
    if any(old.get(name) != new.get(name) for name in cuts):
        if any(name in old for name in cuts):
            lines.append("sim.network.heal()")
        if "partition" in new:
            groups = ", ".join(source_of(set(group)) for group in new["partition"])
            lines.append(f"sim.network.partition({groups})")
        lines += [f"sim.network.cut({a!r}, {b!r})" for a, b in new.get("cut", [])]
        lines += [f"sim.network.isolate({node!r})" for node in new.get("isolated", [])]
    return lines
