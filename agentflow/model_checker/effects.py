"""Describes what a step of a counterexample did to a node: its random draws, its decisions, its replies and its changed attributes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from agentflow._util.data_repr import fields_repr
from agentflow.check.node_fields import changed_fields, fields_of, joined_fields
from agentflow.model_checker.local_states import LocalStates, Move
from agentflow.model_checker.problem import Observer, Refine


def effects_of(local: LocalStates, made: Iterable[tuple[int, Move]]) -> tuple[str, ...]:
    """Return a line for each move that had a visible effect; each move comes with the node's state before it."""
    lines = []
    for state, move in made:
        before, after = local.states[state], local.states[move.state]
        changed = _changes(_fields(local, state), _fields(local, move.state), local.runner.observer)
        decided = [
            fields_repr(local.runner.freezer.thaw(each)) for each in after.decided[len(before.decided) :]
        ]
        parts = [f"draws {', '.join(move.drawn)}"] if move.drawn else []
        parts += [f"decides {each}" for each in decided]
        parts += [
            f"replies {fields_repr(local.runner.freezer.thaw(reply))} to {fields_repr(local.tells[number][1])}"
            for number, reply in move.answers
        ]
        parts += [joined_fields([f"{name}={text}" for name, text in changed.items()])] if changed else []
        if parts:
            lines.append(f"{local.names[after.node]}: {'; '.join(parts)}")
    return tuple(lines)


def _changes(old: Mapping[str, Any], new: Mapping[str, Any], observer: Observer) -> dict[str, str]:
    """Format the attributes that are new or differ."""
    changed: dict[str, str] = {}
    for name, value in new.items():
        try:
            changed |= changed_fields(old, {name: value}) if name in old else {name: fields_repr(value)}
        except Refine:  # it holds a random duration, of which the search knows only the bounds
            observer.forget()
    return changed


def _fields(local: LocalStates, state: int) -> dict[str, Any]:
    """Return a node's attributes, and each item of `self.stable` as one of them."""
    if not local.is_up(state):
        return {}
    fields = fields_of(local.node(state))
    stable = fields.pop("stable", {})
    return fields | {f"stable.{key}": value for key, value in stable.items()}
