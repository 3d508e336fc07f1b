"""The progress of a run that a caller is waiting for, and its text."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import msgspec

from agentflow._util.text import plural
from agentflow.core.control.runs import SETTLED, StateCode

if TYPE_CHECKING:
    from agentflow.observe.explaining.failed_attempts import FailedAttempts


class WaitStatus(msgspec.Struct, frozen=True):
    """The progress of a run at one moment.

    `counts` holds the number of tasks in each state, in the order of `StateCode`. `goal` is the awaited task,
    or empty for the whole run. `why` explains what blocks a stalled run. A job of several runs counts another `unit`,
    and may not know its total. `option` is one that would at least halve the time. `failed` has the attempts that
    retries would hide, and `paused_s` is what is left of a pause for `Retry-After`.
    """

    name: str
    counts: tuple[int, ...]
    waited_s: float
    left_s: float | None = None
    goal: str = ""
    why: str = ""
    over: bool = False
    unit: str = "task"
    has_total: bool = True
    option: str = ""
    failed: FailedAttempts | None = None
    paused_s: float | None = None

    @property
    def title(self) -> str:
        """The name of the awaited task or run."""
        return f"{self.goal} of {self.name}" if self.goal else self.name

    @property
    def remark(self) -> str:
        """The error of a run that is being refused; for any other, the advice if there is some."""
        if self.failed and self.failed.is_refused:
            return "" if self.over else self.failed.error
        return f"{self.option} could at least halve the time" if self.option else ""

    @property
    def total(self) -> int:
        """How many tasks the run has."""
        return sum(self.counts)

    @property
    def ended(self) -> int:
        """The number of finished tasks, successful or not."""
        return sum(self.counts[state] for state in SETTLED)


def progress_text(status: WaitStatus) -> str:
    """Format the progress of a run.

    Examples
    --------
    >>> progress_text(WaitStatus("etl", (580, 0, 6, 412, 0, 2, 0, 0), waited_s=8.0, left_s=11.6))
    '412 of 1,000 tasks, 2 retrying, about 12 s to go'
    >>> progress_text(WaitStatus("etl", (0, 0, 0, 997, 3, 0, 0, 0), waited_s=20.4, over=True))
    '1,000 tasks, 3 failed, waited 20 s'
    """
    ended, total = status.ended, status.total
    is_partial = status.has_total and ended < total
    parts = [f"{ended:,} of {total:,} {status.unit}s" if is_partial else plural(ended, status.unit)]
    words = {
        StateCode.FAILED: "failed",
        StateCode.RETRYING: "retrying",
        StateCode.CANCELLED: "cancelled",
        StateCode.SKIPPED: "skipped",
    }
    parts += [f"{status.counts[state]:,} {word}" for state, word in words.items() if status.counts[state]]
    if status.failed and status.failed.total and not (status.over or status.why):
        # Of a job of several runs, only the one that it waits for is read.
        at_least = "" if status.unit == "task" else "at least "
        parts.append(f"{at_least}{status.failed.count_text}")
        if status.failed.is_halving:
            parts.append("halving batches")
    if status.over:
        parts.append(f"waited {spent(status.waited_s)}")
    elif status.why:
        return f"{', '.join(parts)}. {status.why}"
    elif status.paused_s is not None:
        parts.append(f"waiting {rough(status.paused_s)} for Retry-After")
    elif status.left_s is not None:
        parts.append(to_go(status.left_s))
    else:
        parts.append(f"{spent(status.waited_s)} so far")
    text = ", ".join(parts)
    return f"{text}. {status.remark}" if status.remark else text


def to_go(seconds: float) -> str:
    """Format an estimate of the time left."""
    return f"about {rough(seconds)} to go"


def spent(seconds: float) -> str:
    """Format an elapsed time.

    Examples
    --------
    >>> [spent(each) for each in (0.6, 20.4, 80, 7500)]
    ['1 s', '20 s', '1 min 20 s', '2 h 5 min']
    """
    minutes, left = divmod(max(1, round(seconds)), 60)
    hours, minutes = divmod(minutes, 60)
    parts = [(hours, "h"), (minutes, "min"), (0 if hours else left, "s")]
    return " ".join(f"{count} {unit}" for count, unit in parts if count)


def rough(seconds: float) -> str:
    """Format an estimated time, rounded up more coarsely the longer it is.

    Examples
    --------
    >>> [rough(each) for each in (0.2, 9.1, 41, 100, 3000, 9000)]
    ['1 s', '10 s', '45 s', '2 min', '50 min', '2 h 30 min']
    """
    step = 1 if seconds <= 20 else 5 if seconds <= 55 else 60
    return spent(step * math.ceil(seconds / step))
