"""Gives the turn, and its own list of open figures, to a call that uses pyplot.

The list keeps the program from drawing on the call's figures or closing them, as a notebook does after each cell. The turn is
needed too, because Matplotlib's settings and its parser of formulas are global.
"""

from __future__ import annotations

import sys
from collections import OrderedDict
from typing import Any, Final

from agentflow._util.patching import FOR_TASKS
from agentflow.execution.global_state.calls import RunningCall, TurnShare, call_here

_plotting: Final[set[_Figures]] = set()
"""The shares of the running calls. `LOCK` guards it."""


class _Figures(TurnShare):
    use = "uses pyplot"
    remedy = "ax = matplotlib.figure.Figure().subplots()"

    def __init__(self) -> None:
        self._program = vars(_registry())["figs"].program
        # As in a loop, it begins with the program's figures, unless an unfinished call may be drawing on them.
        self._found = {} if _plotting else self._program.copy()
        self.managers = OrderedDict(self._found)
        _plotting.add(self)

    def close(self, *, is_last: bool) -> None:
        _plotting.discard(self)
        program = self._program
        for number, manager in self._found.items():
            is_closed = self.managers.get(number) is not manager
            if is_closed and program.get(number) is manager:
                program.pop(number, None)
        for number, manager in self.managers.items():
            if program.get(number) is manager:
                program.move_to_end(number)
            elif self._found.get(number) is not manager:
                if number in program:  # the program has opened a figure meanwhile
                    _renumber(manager, max([*program, *self.managers]) + 1)
                program[manager.num] = manager


def _renumber(manager: Any, number: int) -> None:
    manager.num, variables = number, vars(manager.canvas.figure)
    variables["number" if "number" in variables else "_number"] = number  # the latter from Matplotlib 3.10 on


class _OpenFigures:
    """Replaces `Gcf.figs`, through which every function of pyplot finds the current figure."""

    def __init__(self, program: OrderedDict[int, Any]) -> None:
        self.program = program

    def __get__(self, *_: Any) -> OrderedDict[int, Any]:
        call = call_here()
        return self.program if call is None else call.share(_Figures).managers


def follow_pyplot() -> None:
    """Hook the list of open figures."""
    FOR_TASKS.set_attribute(_registry(), "figs", _OpenFigures(_registry().figs))


def share_figures(call: RunningCall) -> None:
    """Give a call the turn and its list of figures, if pyplot is hooked."""
    registry = getattr(sys.modules.get("matplotlib._pylab_helpers"), "Gcf", None)
    if registry is not None and isinstance(vars(registry)["figs"], _OpenFigures):
        call.share(_Figures)


def _registry() -> Any:
    return sys.modules["matplotlib._pylab_helpers"].Gcf
