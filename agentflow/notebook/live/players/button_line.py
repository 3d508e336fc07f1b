"""The player's line of Python.

Law: run on the simulation as a cell last left it, the line brings it to where the buttons and playback have.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any, NamedTuple

from agentflow.core.record import Record
from agentflow.introspection.cells import user_variables, variable_of
from agentflow.simulation.replaying.script import Position, moves
from agentflow.simulation.simulation import Simulation, recorder_of

Point = float | Record
"""A place in the past, as `rewind` takes it."""


class Call(NamedTuple):
    """The source of a call of the simulation, such as `kill('a')`, and the point to which it is rewound first."""

    text: str
    rewind_to: Point | None = None

    def source(self, variable: str) -> str:
        """Return the statement."""
        rewind = "" if self.rewind_to is None else f"rewind(to={source_of_point(self.rewind_to, variable)})"
        return ".".join(part for part in (variable, rewind, self.text) if part)


class ButtonLine:
    """What one player has done to its simulation. It is changed only under the simulation's lock."""

    def __init__(self) -> None:
        self._calls: list[Call] = []
        self._written = Position(0, 0, 0, 0.0)
        """Where the calls lead. Stepping and playback may have gone on from there."""
        self._left: tuple[object, Position] | None = None
        """The trace and the position at which the player left the simulation. At any other, a cell has changed it."""

    def text(self, sim: Simulation, variable: str, *more: Call, steps: int = 0) -> str:
        """Return the line as it would be after some more steps and calls."""
        here = recorder_of(sim).here
        calls, written = ([], here) if self._is_outdated(sim) else (self._calls, self._written)
        calls = [*calls, *_moves(written, here._replace(step=here.step + steps)), *more]
        return "; ".join(each.source(variable) for each in calls)

    @contextlib.contextmanager
    def moving(self, sim: Simulation) -> Iterator[None]:
        """Note that the block advances the simulation by steps or by time."""
        if self._is_outdated(sim):
            self._calls, self._written = [], recorder_of(sim).here
        try:
            yield
        finally:
            self._left = (sim.trace, recorder_of(sim).here)

    @contextlib.contextmanager
    def calling(self, sim: Simulation, call: Call) -> Iterator[None]:
        """Rewind the simulation for a call, and add the call to the line unless the block raises."""
        with self.moving(sim):
            self._calls += _moves(self._written, recorder_of(sim).here)
            self._written = recorder_of(sim).here
            if call.rewind_to is not None:
                sim.rewind(to=call.rewind_to)
                self._written = recorder_of(sim).here
            try:
                yield
            except Exception:
                if call.rewind_to is not None:
                    self._calls.append(call._replace(text=""))
                raise
            self._calls.append(call)
            self._written = recorder_of(sim).here

    def _is_outdated(self, sim: Simulation) -> bool:
        return self._left != (sim.trace, recorder_of(sim).here)


def _moves(start: Position, end: Position) -> list[Call]:
    return [Call(line.removeprefix("sim.")) for line in moves(start, end)]


def source_of_point(point: Point, variable: str) -> str:
    """Return the source of an argument of `rewind` or `state_at`."""
    return f"{variable}.trace.at({point.seq})" if isinstance(point, Record) else repr(point)


def expression_of(sim: Any) -> str:
    """Return an expression for a simulation in the notebook. If there is none, return a name that nothing else has."""
    if name := variable_of(sim):
        return name
    variables = user_variables()
    outputs = variables.get("Out")
    if isinstance(outputs, dict):
        for number, output in list(outputs.items()):
            if output is sim:
                return f"Out[{number}]"
    return "this_simulation" if "sim" in variables else "sim"
