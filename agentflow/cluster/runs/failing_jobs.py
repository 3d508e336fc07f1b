"""Warns once when the first attempts of a job all fail alike, which `retries=` would otherwise hide for a long time.

A job is a run, or the runs of one `imap`. The leader finds the failures of each run; see `core.nodes.first_failures`.
"""

from __future__ import annotations

from typing import Final

from agentflow.core.control.commands import FIRST_CACHED
from agentflow.core.nodes.messages import Failing, Progress
from agentflow.ids import RunId

FAILED_CALLS: Final = 8
"""If three calls in ten fail by chance, one job in 15,000 begins with so many failures."""


class FailingJob:
    """The failures with which a job has begun. The loop owns it.

    Parameters
    ----------
    has_parts : bool
        Whether the job may have several runs. The leader cannot tell that a call has succeeded in another of them.
    """

    __slots__ = ("_found", "_has_parts", "_is_decided")

    def __init__(self, *, has_parts: bool) -> None:
        self._has_parts = has_parts
        self._found: dict[RunId, tuple[Failing, ...]] = {}
        self._is_decided = False

    def note(self, update: Progress) -> str:
        """Take in an update of one of its runs. Return the warning if it is due, and otherwise an empty string."""
        if self._is_decided:
            return ""
        if self._has_parts and any(0 <= attempt < FIRST_CACHED for attempt in update.values):
            self._is_decided = True
            return ""
        if not update.failing:
            return ""
        self._found[update.run] = update.failing
        for failing in update.failing:
            alike = [each for found in self._found.values() for each in found if _are_alike(each, failing)]
            is_map = len(alike) > 1 or failing.has_several_tasks
            if is_map and sum(each.occasions for each in alike) >= FAILED_CALLS:
                self._is_decided = True
                return _warning(failing, sum(each.calls for each in alike))
        return ""


def _are_alike(one: Failing, other: Failing) -> bool:
    is_same_error = (one.error.type, one.error.http_status) == (other.error.type, other.error.http_status)
    return is_same_error and one.function == other.function


def _warning(failing: Failing, calls: int) -> str:
    from agentflow.observe.explaining.findings import format_error, with_full_stop

    return (
        f"{failing.function}() has not succeeded yet, and {calls:,} calls have failed with "
        f"{with_full_stop(format_error(failing.error))} The tasks go on, because of retries=. If the error will not "
        "pass, interrupt or cancel them; retry_on= chooses the errors that are retried"
    )
