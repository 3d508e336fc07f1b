"""Checks transactions over lists or registers against an isolation level."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any, Final

from agentflow._util.text import plural
from agentflow.check.histories.history import brief
from agentflow.check.jepsen.anomalies import Anomaly, Dependency, Findings
from agentflow.check.jepsen.calls import Call, frozen, frozen_items, is_list
from agentflow.check.jepsen.cycles import (
    ONWARD,
    REALTIME,
    RW,
    WR,
    WW,
    Edge,
    classify,
    find_any_cycles,
    find_cycles,
)
from agentflow.check.jepsen.versions import Accesses, Inference, shown

_SNAPSHOT: Final = ("G2",)
_COMMITTED: Final = (*_SNAPSHOT, "G-single", "G-nonadjacent", "lost-update", "nonrepeatable-read")
ALLOWED: Final[dict[str, tuple[str, ...]]] = {
    "serializable": (),
    "strict-serializable": (),
    "snapshot-isolation": _SNAPSHOT,
    "read-committed": _COMMITTED,
    "read-uncommitted": (*_COMMITTED, "G1a", "G1b", "G1c", "incompatible-order"),
}
"""The anomalies that each isolation level permits."""

STEPS_SHOWN: Final = 8
"""How many edges of a cycle are explained and drawn."""


def check_list_append(calls: Sequence[Call], consistency: str) -> Findings:
    """Check transactions of `["append", key, element]` and `["r", key, list]`."""
    inference, keys = _collect(calls, consistency, "append")
    for accesses in keys:
        inference.screen_list(accesses)
    for accesses in keys:
        inference.link_list(accesses)
    return _conclude(inference, keys, consistency, "append")


def check_rw_register(
    calls: Sequence[Call], consistency: str, initial: Hashable = ..., *, orders_writes_by_time: bool = True
) -> Findings:
    """Check transactions of `["w", key, value]` and `["r", key, value]`.

    With `orders_writes_by_time`, strict serializability also puts a write after the values that existed before it began.
    """
    inference, keys = _collect(calls, consistency, "w")
    for accesses in keys:
        inference.screen_register(accesses, initial)
    for accesses in keys:
        inference.link_register(accesses)
    return _conclude(inference, keys, consistency, "w", timed=keys if orders_writes_by_time else ())


def steps_of(call: Call) -> Any:
    """Return a transaction's micro-operations, with the values that it read if it committed."""
    return call.result if call.outcome == "ok" else call.argument


def _collect(calls: Sequence[Call], consistency: str, write: str) -> tuple[Inference, list[Accesses]]:
    """Validate the transactions, compare each with itself, and group their reads and writes by key."""
    inference = Inference(calls, has_dirty_reads=consistency == "read-uncommitted")
    keys: dict[Hashable, Accesses] = {}
    for number, call in enumerate(calls):
        steps = _validated(call, steps_of(call), write)
        if call.outcome == "ok" and call.argument is not None and not _repeats(steps, call, write):
            text = (
                f"{inference.name(number)} asked for {brief(call.argument)}, but the reply has {brief(steps)}"
            )
            inference.anomalies.append(Anomaly("wrong-transaction", text, (call,)))
        versions: dict[Hashable, Any] = {}
        for f, name, value in steps:
            key = name if type(name) is int else frozen(name)
            accesses = keys.get(key) or keys.setdefault(key, Accesses(key))
            if f == write:
                _add_write(inference, accesses, number, value if type(value) is int else frozen(value))
            elif call.outcome == "ok":
                _add_read(inference, accesses, number, value, versions, write)
    return inference, list(keys.values())


def _validated(call: Call, steps: Any, write: str) -> Any:
    if not is_list(steps):
        call.refuse("a transaction is a list of micro-operations")
    for step in steps:
        if not (type(step) is list or is_list(step)) or len(step) != 3 or step[0] not in ("r", write):
            call.refuse(
                f"a micro-operation is ['r', key, value] or [{write!r}, key, value], not {brief(step)}"
            )
    return steps


def _repeats(steps: Any, call: Call, write: str) -> bool:
    """Return whether a reply has the micro-operations of its request."""
    expected = _without_results(steps)
    return bool(expected == call.argument) or frozen(expected) == frozen(
        _without_results(_validated(call, call.argument, write))
    )


def _without_results(steps: Any) -> list[list[Any]]:
    return [[f, key, None if f == "r" else value] for f, key, value in steps]


def _add_write(inference: Inference, accesses: Accesses, number: int, value: Hashable) -> None:
    call, other = inference.calls[number], accesses.writer.get(value)
    if value is None:
        call.refuse("None cannot be written, because it means that a key has no value")
    # A transaction that aborted may be retried with the same values.
    if other is None or inference.calls[other].outcome == "fail":
        accesses.writer[value] = number
    elif call.outcome != "fail":
        call.refuse(
            f"{inference.name(other)} already wrote {brief(value)} to key {brief(accesses.key)}, and the values written "
            "to a key must be unique"
        )
    accesses.written.setdefault(number, []).append(value)


def _add_read(
    inference: Inference,
    accesses: Accesses,
    number: int,
    value: Any,
    versions: dict[Hashable, Any],
    write: str,
) -> None:
    """Record a read. `versions` has what its transaction last read of other transactions, by key."""
    key, own = accesses.key, accesses.written.get(number)
    if write == "w":
        version = value = frozen(value)
        sees_own = not own or value == own[-1]
    else:
        if value is not None and not is_list(value):
            inference.calls[number].refuse("a read of a list returns a list or None")
        value = frozen_items(value or ())
        version = value[: -len(own)] if own else value
        sees_own = not own or list(value[-len(own) :]) == own
    if own and not sees_own:
        text = f"{inference.name(number)} read {shown(value)} after its own writes {brief(own)}"
        inference.report("internal", key, text, number)
    elif not (own and write == "w"):
        if key in versions and versions[key] != version:
            text = f"{inference.name(number)} read {shown(versions[key])} and then {shown(value)}"
            inference.report("nonrepeatable-read", key, text, number)
        versions[key] = version
        accesses.reads.append((number, version, value))


def _conclude(
    inference: Inference,
    keys: Sequence[Accesses],
    consistency: str,
    write: str,
    timed: Sequence[Accesses] = (),
) -> Findings:
    cycles = [(classify(cycle), cycle) for cycle in find_cycles(inference.graph)]
    if consistency == "strict-serializable" and not cycles:
        _link_in_real_time(inference)
        for accesses in timed:
            inference.link_register_in_real_time(accesses)
        cycles = [(f"{classify(cycle)}-realtime", cycle) for cycle in find_any_cycles(inference.graph)]
    cycles.sort(key=lambda each: len(each[1]))
    inference.anomalies += [_explained(inference, name, cycle, write) for name, cycle in cycles]
    # The first anomaly is the one explained, and a nonrepeatable read is usually part of a cycle.
    inference.anomalies.sort(key=lambda each: each.name == "nonrepeatable-read")
    for accesses in keys:
        inference.find_lost_updates(accesses)
    initial = inference.initial_values
    note = (
        f"assuming that {plural(len(initial), 'key')} began with a value that nobody wrote: {brief(initial)}; "
        "if the keys began empty, pass initial=None"
    )
    facts = {"committed": sum(inference.is_committed), "initial_values": initial}
    return Findings(inference.anomalies, facts, ALLOWED[consistency], note=note if initial else "")


def _link_in_real_time(inference: Inference) -> None:
    """Order each transaction after all that completed before it began, through a chain of junctions."""
    graph, calls = inference.graph, inference.calls
    committed = [number for number, is_committed in enumerate(inference.is_committed) if is_committed]
    ending = sorted(committed, key=lambda number: -calls[number].completed)
    junction = None
    for number in committed:
        if calls[ending[-1]].completed < calls[number].invoked:
            previous, junction = junction, graph.junction()
            if previous is not None:
                graph.edges.append((previous, junction, ONWARD, None, None, None))
            while calls[ending[-1]].completed < calls[number].invoked:
                graph.edges.append((ending.pop(), junction, REALTIME, None, None, None))
        if junction is not None:
            graph.edges.append((junction, number, ONWARD, None, None, None))


_REASONS: Final = {
    ("append", WW): "{b} appended {new} to key {key} after {a} appended {old}",
    ("append", WR): "{b} read the element {old} that {a} appended to key {key}",
    ("append", RW): "{a} read key {key} as {old}, without the element {new} that {b} appended",
    ("w", WW): "{b} wrote {new} to key {key} after it read the value {old} that {a} wrote",
    ("w", WR): "{b} read the value {old} that {a} wrote to key {key}",
    ("w", RW): "{a} read key {key} as {old}, and {b} wrote the later value {new}",
}


def _explained(inference: Inference, name: str, cycle: list[Edge], write: str) -> Anomaly:
    first = cycle.index(min(cycle, key=lambda edge: edge[0]))
    cycle = cycle[first:] + cycle[:first]
    calls = inference.calls
    *names, last = (inference.name(edge[0]) for edge in cycle[:STEPS_SHOWN])
    who = f"{', '.join(names)} and {last}" if len(cycle) <= STEPS_SHOWN else f"{len(cycle):,} transactions"
    steps, lines = [], [f"{who} form a cycle, in which each must precede the next"]
    for source, target, kind, key, old, new in cycle[:STEPS_SHOWN]:
        a, b = inference.name(source), inference.name(target)
        template = "{a} completed before {b} began" if kind == REALTIME else _REASONS[write, kind]
        reason = template.format(a=a, b=b, key=brief(key), old=shown(old), new=shown(new))
        lines.append(f"  {a} before {b} ({kind}): {reason}.")
        steps.append(Dependency(kind, key, (old, new)))
    if len(cycle) > STEPS_SHOWN:
        lines.append(f"  and {len(cycle) - STEPS_SHOWN:,} more, back to {inference.name(cycle[0][0])}.")
    return Anomaly(name, "\n".join(lines), tuple(calls[edge[0]] for edge in cycle), cycle=tuple(steps))
