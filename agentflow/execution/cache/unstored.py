"""The warnings about results that the user expects in the cache, and that do not get there."""

from __future__ import annotations

import threading
from typing import Any, Final

from agentflow.core.control.commands import TaskWarning
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors.user_code import is_ours
from agentflow.execution.cache.reasons import ReasonKind, classify
from agentflow.execution.fingerprints.cache_key import how_to_ignore
from agentflow.execution.reach.function_warnings import definition_of, warning_at
from agentflow.task_output.task_warnings import MIXED, NOT_CACHED

SLOW_CALL_SECS: Final = 0.005
SLOW_MAP_SECS: Final = 2.0
"""A warning that a map repeats its calls needs at least these times, for a typical call and for all together."""


def warnings_about(
    fn: Any, reason: str, warned: set[tuple[str, str, int]], opt_out: str = "pass cache=False"
) -> tuple[TaskWarning, ...]:
    """Return the warning, at its definition, that a function's result was not stored, unless it is in `warned`."""
    kind, variable = classify(reason)
    if kind is ReasonKind.INTENDED:
        return ()
    name, (file, line, _) = name_of(fn), definition_of(fn)
    # A task of ours, such as the one that joins the chunks of a map, only passes the user's results on.
    if (name, file, line) in warned or is_ours(file):
        return ()
    warned.add((name, file, line))
    classes: tuple[tuple[str, str], ...] = NOT_CACHED
    if variable:
        if kind is ReasonKind.CHANGED:
            classes = MIXED
            # Ignoring a prompt or a model would store the wrong results.
            reason += ", so the results may be mixed. Pass it as an argument, which each call gets as it was at submission"
        reason += f". {how_to_ignore(variable)}"
    text = f"{name}() is not stored in the cache: {reason}. If it is meant to run every time, {opt_out}"
    return (warning_at(fn, text, classes),)


class NoneTally:
    """Finds out whether a slow map returns None as an answer, and not because it is called for its effect.

    Task threads share it without a lock. An addition that is lost only delays the warning.

    Attributes
    ----------
    has_value : bool
        Whether a row is known to have another result than None.
    has_searched_hits : bool
        Whether the rows that were found at submission were searched for such a result.
    """

    def __init__(self) -> None:
        self.has_value = False
        self.has_searched_hits = False
        self._secs = 0.0
        self._none_secs = 0.0
        self._none_calls = 0
        self._warned = threading.Lock()
        """Acquired by the thread that warns, and never released."""

    def add(self, secs: float, *, is_unstored_none: bool, is_carried: bool = False) -> None:
        """Count a row. One that `is_carried` adds its share of the time to the call of another; see `joint_batches`."""
        self._secs += secs
        if is_unstored_none:
            self._none_secs += secs
            self._none_calls += not is_carried

    @property
    def is_costly(self) -> bool:
        """Whether the map is slow, and so are its calls that return None. One that only skips an empty row is not."""
        return self._secs >= SLOW_MAP_SECS and self._none_secs > SLOW_CALL_SECS * self._none_calls

    def warnings(self, fn: Any) -> tuple[TaskWarning, ...]:
        """Return the warning the first time, and then nothing."""
        if not self._warned.acquire(blocking=False):
            return ()
        text = (
            f"{name_of(fn)}() returns None for some rows and a value for others. None is not stored in the cache, so "
            'those rows are computed again in every run. To store them, write `return ""` or `return False` instead'
        )
        return (warning_at(fn, text, NOT_CACHED),)
