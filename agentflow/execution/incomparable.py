"""The error for what has no fingerprint, and the warning that tells the user about it."""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from typing import Final

from agentflow._util.tracebacks import level_of_caller
from agentflow.ids import TaskId

__all__ = ["ComputedAgain", "Incomparable", "TooLarge", "warn_of_doubts"]

_ADVICE: Final = (
    "pass data as an argument, and make a model or a connection in a function with @af.once_per_process"
)


class ComputedAgain(UserWarning):
    """Tasks of a run given as `reuse=` are computed again, because it is unknown whether they are the same."""


class Incomparable(Exception):
    """Something that a call can reach is not understood, so the call has no fingerprint.

    Parameters
    ----------
    cause : str
        Why, as a clause.
    advice : str
        What the user can do.
    """

    def __init__(self, cause: str, advice: str = _ADVICE) -> None:
        super().__init__(cause, advice)
        self._place = ""

    def locate(self, variable: str, kind: str, function: str) -> None:
        """Record the variable through which it was reached; the innermost one is kept."""
        self._place = self._place or f"{variable!r} ({kind}), which {function}() reads,"

    def reason(self, subject: str) -> str:
        """Explain it to the user; `subject` is named if no variable is."""
        cause, advice = self.args
        return f"{self._place or subject} cannot be compared with what it was: {cause}; {advice}"


class TooLarge(Incomparable):
    """There is more data than a submission without `reuse=` hashes."""

    def __init__(self) -> None:
        super().__init__(
            "it was too large to hash when the earlier run was submitted",
            "pass large data as an argument, or reuse this run next time",
        )


def warn_of_doubts(doubts: Mapping[TaskId, str]) -> None:
    """Warn once of tasks that are computed again only because they cannot be compared, with the first one's reason."""
    if doubts:
        task, reason = next(iter(doubts.items()))
        more = f" (so are {len(doubts) - 1:,} more)" if len(doubts) > 1 else ""
        warnings.warn(
            f"{task!r} is computed again in spite of reuse={more}: {reason}",
            ComputedAgain,
            stacklevel=level_of_caller(),
        )
