"""Captures the locale, time zone, umask and recursion limit at submission, and gives them to calls in other processes.

They are global to a process. Invariant: the first three never change under a running call that has those of its
submission. A call that needs others meanwhile is told so; it does not wait, since the running call may wait for it.

A value that a call sets stays until the program changes that setting, as in a loop.

Stored runs refer to `InterpreterSettings` and `TimeZone` by name.
"""

from __future__ import annotations

import contextlib
import locale
import os
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from agentflow._util.system.forks import free_in_children
from agentflow.executors.variables import apply_changes

TIME_ZONE: Final = "time zone"
UMASK: Final = "umask"
RECURSION_LIMIT: Final = "recursion limit"

_CATEGORY_NAMES: Final = ("LC_CTYPE", "LC_COLLATE", "LC_TIME", "LC_MONETARY", "LC_NUMERIC", "LC_MESSAGES")
_CATEGORIES: Final[dict[str, int]] = {
    name: getattr(locale, name) for name in _CATEGORY_NAMES if hasattr(locale, name)
}
"""The locale's categories. Each is a setting of its own, and is sent by name because the numbers differ between systems."""

_FIRST_CTYPE: Final = locale.setlocale(locale.LC_CTYPE)
"""Python takes this category from the environment when it starts, and leaves the others at "C"."""

_DEFAULT_RECURSION_LIMIT: Final = 1000

_NOTHING: Final = object()

_JANUARY_2020: Final = 1_579_000_000
_JULY_2020: Final = 1_594_000_000


_last_umask = 0o077
"""The umask at the last read or write. Any thread replaces it in one assignment."""


def _read_umask() -> int:
    # It can be read only by setting it. With the last value, that does not affect the files that other threads create.
    guess = _last_umask
    mask = os.umask(guess)
    if mask != guess:  # otherwise this could write back the guess of another thread's read
        _write_umask(mask)
    return mask


def _write_umask(mask: int) -> None:
    global _last_umask
    _last_umask = mask
    os.umask(mask)


_FIRST_UMASK: Final = _read_umask()


class TimeZone(NamedTuple):
    """The variable `TZ`, and the offsets from UTC in seconds that are in effect in winter and in summer.

    The variable alone does not tell the zone: it has no effect before `time.tzset()`, and an unknown name means UTC.
    """

    variable: str | None
    offsets: tuple[int, int]


class InterpreterSettings(NamedTuple):
    """The settings of a program at a submission.

    Attributes
    ----------
    values : mapping
        The result of `read_settings`.
    changed : tuple of str
        The names of those that the program has changed. Another process keeps its own values for the rest.
    """

    values: Mapping[str, Any]
    changed: tuple[str, ...]

    @classmethod
    def capture(cls) -> InterpreterSettings:
        """Return those of this process."""
        global _latest
        latest = _latest
        values = read_settings()
        if latest is None or values != latest.values:
            # A pool that was started under a changed setting has inherited it, so the way back is a change too.
            _ever_changed.update(_not_default(values))
            latest = cls(values, tuple(name for name in values if name in _ever_changed))
            _latest = latest
        return latest


_latest: InterpreterSettings | None = None
"""The last capture. Any thread replaces it in one assignment."""

_ever_changed: Final[set[str]] = set()
"""The settings that were not at their defaults at some capture. Any thread adds to it."""


def _not_default(values: Mapping[str, Any]) -> list[str]:
    names = [name for name in _CATEGORIES if name != "LC_CTYPE" and values[name] != "C"]
    # The program may have set all categories before it imported this module.
    is_ctype_set_with_others = values["LC_CTYPE"] in [values[name] for name in names]
    if is_ctype_set_with_others or values["LC_CTYPE"] != _FIRST_CTYPE:
        names.append("LC_CTYPE")
    if values[TIME_ZONE].variable is not None:
        names.append(TIME_ZONE)
    if values[UMASK] != _FIRST_UMASK:
        names.append(UMASK)
    if values[RECURSION_LIMIT] != _DEFAULT_RECURSION_LIMIT:
        names.append(RECURSION_LIMIT)
    return names


def read_settings() -> dict[str, Any]:
    """Return this process's settings by name."""
    return {
        **{name: locale.setlocale(category) for name, category in _CATEGORIES.items()},
        TIME_ZONE: TimeZone(os.environ.get("TZ"), _offsets()),
        UMASK: _read_umask(),
        RECURSION_LIMIT: sys.getrecursionlimit(),
    }


def _offsets() -> tuple[int, int]:
    return time.localtime(_JANUARY_2020).tm_gmtoff, time.localtime(_JULY_2020).tm_gmtoff


def write_setting(name: str, value: Any) -> str:
    """Change a setting of this process. Return what a task should be told if that is impossible, or else ""."""
    if name == TIME_ZONE:
        return _write_time_zone(value)
    if name == UMASK:
        _write_umask(value)
        return ""
    if name == RECURSION_LIMIT:
        sys.setrecursionlimit(value)
        return ""
    try:
        locale.setlocale(_CATEGORIES[name], value)
    except locale.Error:
        return (
            f"the locale was {value!r} when the task was submitted, but that is not installed where it runs, so it may "
            "read, write and sort numbers, dates and text differently; install the locale on the workers' machines"
        )
    return ""


def _write_time_zone(zone: TimeZone) -> str:
    if sys.platform != "win32":
        # A program that has set the variable without calling `tzset` is still in the system's zone.
        for variable in (zone.variable, None):
            apply_changes({"TZ": variable})
            time.tzset()
            if _offsets() == zone.offsets:
                break
        apply_changes({"TZ": zone.variable})
    if _offsets() == zone.offsets:
        return ""
    return (
        f"the time zone was {_describe(zone)} when the task was submitted, but that cannot be set where it runs, so its "
        "local times differ; call time.tzset() after changing TZ, and give the workers' machines that zone (tzdata)"
    )


def _describe(value: object) -> str:
    if isinstance(value, int):
        return f"{value:#05o}"  # a umask
    if not isinstance(value, TimeZone):
        return repr(value)
    hours = " and ".join(f"UTC{offset / 3600:+g}" for offset in dict.fromkeys(value.offsets))
    return hours if value.variable is None else f"{hours} with TZ={value.variable!r}"


class Admission(NamedTuple):
    """The result of `Overrides.enter`: whether the call keeps the settings from changing, and its warnings."""

    is_holder: bool
    problems: tuple[str, ...] = ()


class _Replaced(NamedTuple):
    """A setting's value before a call's was applied, and its value afterwards."""

    own: Any
    applied: Any


class Overrides:
    """Applies the settings of other processes while their calls run in this one. `_lock` guards it.

    Attributes
    ----------
    owns_process : bool
        Whether this process runs nothing but calls, and gets its program's environment variables as they change.
    held : object
        The settings of a batch that has this process to itself. Its calls need not `enter`.
    """

    def __init__(self) -> None:
        self.owns_process = False
        self.held: object = _NOTHING
        self._lock = free_in_children(threading.RLock())
        self._in_force: InterpreterSettings | None = None
        self._admission = Admission(True)
        """That of the calls with the settings in force."""
        self._replaced: dict[str, _Replaced] = {}
        self._applied: dict[str, Any] = {}
        """The values that the calls with the settings in force were given."""
        self._outranked: dict[str, Any] = {}
        """The values that programs had when their calls set others."""
        self._calls = 0
        self._holders = 0
        self._batches = 0

    def enter(self, settings: InterpreterSettings | None) -> Admission:
        """Apply a call's settings as far as possible. Pass the result to `leave` when the call has ended."""
        with self._lock:
            if settings is self._in_force:
                admission = self._admission
            elif self._holders:
                admission = self._join(settings)
            else:
                admission = self._switch(settings)
            self._calls += 1
            self._holders += admission.is_holder
            return admission

    def leave(self, admission: Admission) -> None:
        """End a call. After the last one, the process has its own settings again."""
        with self._lock:
            self._calls -= 1
            self._holders -= admission.is_holder
            if not self._batches:
                self._restore_if_unused()

    @contextlib.contextmanager
    def for_batch(self, settings: InterpreterSettings | None) -> Iterator[None]:
        """Leave the settings in place between the calls of a batch, unless another call needs others."""
        with self._lock:
            # Where batches overlap, only calls hold the settings: a run may begin before the last one's batch has ended.
            admission = self.enter(settings) if self.owns_process else None
            if admission and not admission.problems:
                self.held = settings
            self._batches += 1
        try:
            yield
        finally:
            with self._lock:
                if admission:
                    self.held = _NOTHING
                    self.leave(admission)
                self._batches -= 1
                self._restore_if_unused()

    def _restore_if_unused(self) -> None:
        if not self._calls and (self._in_force is not None or self._replaced):
            self._switch(None)

    def _wanted(self, settings: InterpreterSettings | None) -> dict[str, Any]:
        """Return the values that a call needs in place of this process's own."""
        if settings is None:
            return {}
        known = (*_CATEGORIES, TIME_ZONE, UMASK, RECURSION_LIMIT)
        wanted = {name: settings.values[name] for name in settings.changed if name in known}
        if self.owns_process:  # it has got any `TZ` that the program has set since the submission
            wanted[TIME_ZONE] = settings.values[TIME_ZONE]
        return wanted

    def _own(self, name: str, current: Any) -> Any:
        """Return the value to restore. A setting that something else has changed since ours was applied stays."""
        replaced = self._replaced.get(name)
        return replaced.own if replaced is not None and replaced.applied == current else current

    def _outranked_by_now(self, current: Mapping[str, Any]) -> dict[str, Any]:
        """Return `_outranked` with what the calls with the settings in force have changed."""
        wanted = self._wanted(self._in_force)
        return self._outranked | {
            name: wanted[name] for name in wanted if current[name] != self._applied[name]
        }

    def _targets(self, settings: InterpreterSettings | None, current: Mapping[str, Any]) -> dict[str, Any]:
        """Return the value that each setting should have for a call."""
        targets = {**current, **{name: self._own(name, current[name]) for name in self._replaced}}
        outranked = self._outranked_by_now(current)
        for name, value in self._wanted(settings).items():
            is_outranked = outranked.get(name) == value
            if name == RECURSION_LIMIT and (is_outranked or not self.owns_process):
                targets[name] = max(targets[name], value)  # other code relies on the process's own limit
            elif not is_outranked:
                targets[name] = value
        if self._calls:
            targets[RECURSION_LIMIT] = max(targets[RECURSION_LIMIT], current[RECURSION_LIMIT])
        return targets

    def _switch(self, settings: InterpreterSettings | None) -> Admission:
        current = read_settings()
        targets = self._targets(settings, current)
        wanted = self._wanted(settings)
        # Once the program has changed a setting, its value counts again, even if it returns to the earlier one.
        self._outranked = {
            name: value
            for name, value in self._outranked_by_now(current).items()
            if wanted.get(name, value) == value
        }
        self._applied = dict(current)
        problems = self._write(targets, current)
        if settings is None and not self._calls:
            self._replaced.clear()
        self._in_force = settings
        self._admission = Admission(True, problems)
        return self._admission

    def _join(self, settings: InterpreterSettings | None) -> Admission:
        """Admit a call beside those of another submission."""
        if settings == self._in_force:
            return self._admission
        current = read_settings()
        targets = self._targets(settings, current)
        self._write({RECURSION_LIMIT: targets.pop(RECURSION_LIMIT)}, current)  # a higher one harms no call
        problems = dict.fromkeys(
            f"the {'locale' if name in _CATEGORIES else name} should be {_describe(value)} for this task, but is "
            f"{_describe(current[name])}: another run is using that on this worker; with executor='processes' each "
            "task has its own"
            for name, value in targets.items()
            if value != current[name]
        )
        return Admission(not problems, tuple(problems))

    def _write(self, targets: Mapping[str, Any], current: Mapping[str, Any]) -> tuple[str, ...]:
        """Change the settings that differ, and return the problems."""
        problems = {
            name: write_setting(name, value) for name, value in targets.items() if value != current[name]
        }
        applied = read_settings() if problems else current
        for name in problems:
            self._replaced[name] = _Replaced(self._own(name, current[name]), applied[name])
            self._applied[name] = applied[name]
        return tuple(dict.fromkeys(filter(None, problems.values())))


OVERRIDES: Final = Overrides()
"""Those of this process."""
