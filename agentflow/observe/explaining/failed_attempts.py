"""Sums up the attempts of a run that have failed, and decides whether the run is being refused.

A limit is the wrong thing to name while the calls fail, and more calls at once would only be refused sooner.
"""

from __future__ import annotations

from collections import Counter
from typing import Final, NamedTuple

from agentflow._util.text import plural
from agentflow.backends.joint_calls import call_of
from agentflow.core.control.commands import AttemptState, ErrorReport
from agentflow.core.control.runs import RunState, StateCode
from agentflow.observe.explaining.findings import format_error

RECENT: Final = 2000
"""Only so many of the latest attempts are read."""

REFUSALS: Final = (401, 403, 429, 503)
"""One attempt with such an HTTP status shows that a run is being refused."""

REFUSED_SHARE: Final = 0.1
REFUSED_COUNT: Final = 3
"""So do this share and number of calls that fail or raise `NotYet`, or all of them, since many clients report no status."""

_FAILURES: Final = (AttemptState.FAILED, AttemptState.TIMED_OUT)


class FailedAttempts(NamedTuple):
    """The failed attempts of a run, and their commonest recent error. The count is 0 unless one of them was retried."""

    total: int = 0
    error: str = ""
    is_refused: bool = False

    @property
    def sentence(self) -> str:
        """The count and the error without a full stop, or an empty string."""
        if not self.total:
            return ""
        how = " with " if self.total == 1 else ", for example with "
        return f"{plural(self.total, 'attempt')} failed{how + self.error if self.error else ''}"


def failed_attempts(run: RunState) -> FailedAttempts:
    """Return the failed attempts of a run. Those of a task that the user has retried since do not count."""
    unsuccessful = [
        row
        for row in run.rows[-RECENT:]
        if row.error is not None
        and (row.state is AttemptState.POSTPONED or (row.state in _FAILURES and _has_failures(run, row.task)))
    ]
    errors = [row.error for row in unsuccessful if row.error is not None and row.state in _FAILURES]
    is_refused = any(each.http_status in REFUSALS or each.retry_after_secs for each in errors)
    # One bad row fails a call at every step of its halving.
    refusals = {call_of(run, row) for row in unsuccessful if row.task not in run.half_of}
    if not is_refused and refusals:
        calls = len({call_of(run, row) for row in run.history[-RECENT:] if not row.is_cached})
        is_refused = len(refusals) >= max(REFUSED_SHARE * calls, min(REFUSED_COUNT, calls))
    total = _total(run)
    if total <= run.counts[StateCode.FAILED]:  # the states of the tasks show them all
        return FailedAttempts(is_refused=is_refused)
    return FailedAttempts(total, _commonest(errors), is_refused)


def _has_failures(run: RunState, task: int) -> bool:
    return task in run.failures or task in run.half_of


def _total(run: RunState) -> int:
    """Count the failed attempts. Halving resets the `failures` of a row, so its `tries` stand in."""
    total = sum(run.failures.values())
    for task in run.half_of:
        has_another = run.state[task] in (StateCode.RUNNING, StateCode.COMPLETED, StateCode.CANCELLED)
        total += run.tries[task] - has_another - run.failures.get(task, 0)
    return total


def _commonest(errors: list[ErrorReport]) -> str:
    """Return the latest error of the commonest type. The messages often differ by the item."""
    if not errors:
        return ""
    counts = Counter(each.type for each in errors)
    return format_error(max(reversed(errors), key=lambda each: counts[each.type]))
