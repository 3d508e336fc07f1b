"""Gives the turn, and its own list of open figures, to a call that uses pyplot.

The list keeps the program from drawing on the call's figures or closing them, as a notebook does after each cell. The turn is
needed too, because Matplotlib's settings and its parser of formulas are global.

A call from another process reads its program's settings without the turn. They are put into `rcParams` only when it changes
or copies that.
"""

from __future__ import annotations

import pickle
import sys
import warnings
import weakref
from collections import OrderedDict
from collections.abc import Mapping
from typing import Any, Final

from agentflow._util.patching import FOR_TASKS
from agentflow.execution.chart_settings import changed_rc_params
from agentflow.execution.global_state.calls import RunningCall, TurnShare, call_here

__all__ = [
    "doubt_about_rc_params",
    "follow_inline_backend",
    "follow_pyplot",
    "follow_settings",
    "give_rc_params",
]

_plotting: Final[set[_Figures]] = set()
"""The shares of the running calls. `LOCK` guards it."""

_sent: Final[weakref.WeakKeyDictionary[RunningCall, Mapping[str, bytes]]] = weakref.WeakKeyDictionary()
"""Each call adds its own entry before it begins."""

_set_by_calls: Final[set[str]] = set()
"""The settings that calls have assigned in this process. Any thread adds to it."""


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


def follow_settings() -> None:
    """Hook the settings, which `rc_context` copies before it changes them."""
    for name in ("__setitem__", "copy"):
        FOR_TASKS.wrap(sys.modules["matplotlib"].RcParams, name, _use_settings)


def _use_settings(method: Any, settings: Any, *args: Any) -> Any:
    if (call := _user_of(settings)) is not None:
        _set_by_calls.update(args[:1])
        if _is_following_pyplot():
            call.share(_Figures)
        if call in _sent:
            call.share(_Settings)
    return method(settings, *args)


def _user_of(settings: Any) -> RunningCall | None:
    return call_here() if settings is sys.modules["matplotlib"].rcParams else None


def _is_following_pyplot() -> bool:
    registry = getattr(sys.modules.get("matplotlib._pylab_helpers"), "Gcf", None)
    return registry is not None and isinstance(vars(registry)["figs"], _OpenFigures)


def _registry() -> Any:
    return sys.modules["matplotlib._pylab_helpers"].Gcf


def doubt_about_rc_params(submitted: Mapping[str, bytes]) -> str:
    """Name a setting that the program in this process has changed since a submission, or return ""."""
    changed = {key for key, _ in submitted.items() ^ changed_rc_params().items()} - _set_by_calls
    return f"rcParams[{min(changed)!r}] changed after the task was submitted" if changed else ""


class _Settings(TurnShare):
    use = "changes Matplotlib's rcParams"
    remedy = "that change before the submission"

    def __init__(self) -> None:
        call = call_here()
        assert call is not None, "a call makes its own shares"
        self._aside = {key: pickle.loads(value) for key, value in _sent[call].items()}

    def install(self) -> None:
        settings = sys.modules["matplotlib"].rcParams
        replaced = {key: value for key, value in dict.items(settings) if key in self._aside}
        dict.update(settings, {key: self._aside[key] for key in replaced})
        self._aside = replaced

    def remove(self) -> None:
        self.install()  # it swaps them back

    def close(self, *, is_last: bool) -> None:
        """Leave nothing behind: the next call may be another program's."""


def give_rc_params(call: RunningCall, changed: Mapping[str, bytes]) -> None:
    """Make a call see these `changed_rc_params`, if it ever uses Matplotlib."""
    _sent[call] = changed
    FOR_TASKS.patch_modules(["matplotlib"], _patch_settings)


def _patch_settings(modules: list[str]) -> None:
    for module in modules:
        FOR_TASKS.wrap(sys.modules[module].RcParams, "__getitem__", _read)
        follow_settings()


def _read(method: Any, settings: Any, key: str) -> Any:
    call = _user_of(settings)
    if call is not None and key in _sent.get(call, ()) and _Settings not in call.shares:
        return pickle.loads(_sent[call][key])
    return method(settings, key)


def follow_inline_backend() -> None:
    """Hook the backend that a worker process inherits from a notebook."""
    FOR_TASKS.patch_modules(["matplotlib_inline.backend_inline"], _patch_backend)


def _patch_backend(modules: list[str]) -> None:
    for module in modules:
        FOR_TASKS.wrap(sys.modules[module], "display", _display)


def _display(display: Any, *args: Any, **kwargs: Any) -> Any:
    if sys.modules["IPython"].get_ipython() is None:
        warnings.warn(
            "plt.show() in another process shows nothing in the notebook; write `return plt.gcf()` instead and "
            'display the result, or save the chart with plt.savefig("chart.png")',
            RuntimeWarning,
            stacklevel=1,
        )
    return display(*args, **kwargs)
