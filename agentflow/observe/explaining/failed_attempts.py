"""Sums up the attempts of a run that have failed, and decides whether the run is being refused.

A limit is the wrong thing to name while the calls fail, and more calls at once would only be refused sooner.
"""

from __future__ import annotations

from collections import Counter
from typing import Final, NamedTuple

from agentflow._util.text import plural
from agentflow.backends.joint_calls import call_of, has_joint_batches
from agentflow.core.control.commands import AttemptState, ErrorReport
from agentflow.core.control.runs import SETTLED, Halving, RunState, StateCode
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
    """The failed attempts of a run, and their commonest recent error. The count is 0 unless one of them was retried.

    In a run with `batch_size=`, the `unit` is the call. It `is_halving` while a failed batch is being halved.
    """

    total: int = 0
    error: str = ""
    is_refused: bool = False
    unit: str = "attempt"
    is_halving: bool = False

    @property
    def count_text(self) -> str:
        """The count, such as "3 attempts failed"."""
        return f"{plural(self.total, self.unit)} failed"

    @property
    def sentence(self) -> str:
        """The count and the error without a full stop, or an empty string."""
        if not self.total:
            return ""
        how = " with " if self.total == 1 else ", for example with "
        halving = ", and failed batches are being halved" if self.is_halving else ""
        return f"{self.count_text}{how + self.error if self.error else ''}{halving}"


def failed_attempts(run: RunState) -> FailedAttempts:
    """Return the failed attempts of a run. Those of a task that the user has retried since do not count."""
    unsuccessful = [
        row
        for row in run.rows[-RECENT:]
        if row.error is not None
        and (row.state is AttemptState.POSTPONED or (row.state in _FAILURES and _has_failures(run, row.task)))
    ]
    errors = [row.error for row in unsuccessful if row.error is not None and row.state in _FAILURES]
    is_refused = any(_is_refusal(each) for each in errors)
    # One bad row fails a call at every step of its halving.
    refusals = {call_of(run, row) for row in unsuccessful if row.task not in run.half_of}
    if not is_refused and refusals:
        calls = len({call_of(run, row) for row in run.history[-RECENT:] if not row.is_cached})
        is_refused = len(refusals) >= max(REFUSED_SHARE * calls, min(REFUSED_COUNT, calls))
    if has_joint_batches(run):
        return _failed_calls(run, _commonest(errors), is_refused=is_refused)
    total = sum(run.failures.values())
    if total <= run.counts[StateCode.FAILED]:  # the states of the tasks show them all
        return FailedAttempts(is_refused=is_refused)
    return FailedAttempts(total, _commonest(errors), is_refused)


def _failed_calls(run: RunState, error: str, *, is_refused: bool) -> FailedAttempts:
    """Count the calls of a run with `batch_size=` that have failed since the user last retried it."""
    since = run.reopened[-1].attempt if run.reopened else 0
    calls = [row for row in run.failed_calls() if row.attempt > since]
    is_halving = any(_is_in_progress(run, halving) for halving in run.halvings.values())
    is_shown_by_states = len({row.task for row in calls}) == len(calls) and not (is_halving or run.half_of)
    if is_shown_by_states and all(run.state[row.task] == StateCode.FAILED for row in calls):
        return FailedAttempts(is_refused=is_refused)
    return FailedAttempts(len(calls), error, is_refused, "call", is_halving)


def failed_in_company(run: RunState) -> int:
    """Count the rows that have failed with the error of their batch, although another row may be its cause."""
    if not run.halvings:
        return 0
    errors = (error for error in run.errors.values() if error.shared_call)
    return sum(error.may_be_of_row or not error.is_of_whole_call for error in errors)


def _is_in_progress(run: RunState, halving: Halving) -> bool:
    # The open halves are brought up to date only while rows are aside.
    return bool(halving.aside) or any(run.state[task] not in SETTLED for task in halving.open_halves)


def _is_refusal(error: ErrorReport) -> bool:
    if error.may_be_of_row:  # its share of the calls decides
        return False
    return error.http_status in REFUSALS or bool(error.retry_after_secs)


def _has_failures(run: RunState, task: int) -> bool:
    return task in run.failures or task in run.half_of


def _commonest(errors: list[ErrorReport]) -> str:
    """Return the latest error of the commonest type. The messages often differ by the item."""
    if not errors:
        return ""
    counts = Counter(each.type for each in errors)
    return format_error(max(reversed(errors), key=lambda each: counts[each.type]))
