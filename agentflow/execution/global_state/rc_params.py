"""Gives a call the `rcParams` of its program, and the turn if it changes them.

A call from another process reads its program's settings without the turn. They are put into `rcParams` only when it changes
or copies that.
"""

from __future__ import annotations

import pickle
import sys
import weakref
from collections.abc import Mapping
from typing import Any, Final

from agentflow._util.patching import FOR_TASKS
from agentflow.execution.global_state.calls import RunningCall, TurnShare, call_here
from agentflow.execution.global_state.chart_settings import changed_rc_params
from agentflow.execution.global_state.figures import share_figures

_sent: Final[weakref.WeakKeyDictionary[RunningCall, Mapping[str, bytes]]] = weakref.WeakKeyDictionary()
"""Each call adds its own entry before it begins."""

_set_by_calls: Final[set[str]] = set()
"""The settings that calls have assigned in this process. Any thread adds to it."""


def follow_settings() -> None:
    """Hook the settings, which `rc_context` copies before it changes them."""
    for name in ("__setitem__", "copy"):
        FOR_TASKS.wrap(sys.modules["matplotlib"].RcParams, name, _use_settings)


def _use_settings(method: Any, settings: Any, *args: Any) -> Any:
    if (call := _user_of(settings)) is not None:
        _set_by_calls.update(args[:1])
        share_figures(call)
        if call in _sent:
            call.share(_Settings)
    return method(settings, *args)


def _user_of(settings: Any) -> RunningCall | None:
    return call_here() if settings is sys.modules["matplotlib"].rcParams else None


def rc_params_mismatch(submitted: Mapping[str, bytes]) -> str:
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
