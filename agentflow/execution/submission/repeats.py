"""Tells apart the submissions of a program, and the equal calls of one job."""

from __future__ import annotations

import math


class Repeats:
    """Numbers the equal calls of a job, which may be submitted as several workflows. The submitting thread owns it.

    Parameters
    ----------
    limit : float
        Calls after this many get their position in the job instead, which needs no memory.

    Examples
    --------
    >>> repeats = Repeats(limit=3)
    >>> [repeats.number(call) for call in (b"a", b"b", b"a", b"b", b"c")]
    [1, 1, 2, 4, 5]
    """

    def __init__(self, limit: float = math.inf) -> None:
        self.job_key = ""
        """The key of the job's first submission with `batch_size=`; see `SubmitRun.job`."""
        self._limit = limit
        self._counts: dict[bytes, int] = {}
        self._new: dict[bytes, int] = {}
        self._committed = self._position = 0

    @property
    def has_committed(self) -> bool:
        """Whether an earlier workflow of the job was submitted."""
        return self._committed > 0

    def begin(self) -> None:
        """Begin a workflow. The calls since the last `commit` were not submitted, and do not count."""
        self._new, self._position = {}, self._committed

    def number(self, call: bytes) -> int:
        """Return a number that no equal call of the job has."""
        self._position += 1
        return self.number_again(call)

    def number_again(self, call: bytes) -> int:
        """Number the last call once more, under another digest."""
        if self._position > self._limit:
            return self._position
        count = self._new[call] = (self._new.get(call) or self._counts.get(call, 0)) + 1
        return count

    def commit(self) -> None:
        """Count the calls since `begin`, because their workflow was submitted."""
        self._counts.update(self._new)
        self._committed = self._position


_latest_submission = object()


def note_submission() -> None:
    """Note that a submission begins. Until the next one, a loop that has made it is still in the same round."""
    global _latest_submission
    _latest_submission = object()


def latest_submission() -> object:
    """Return an object that is another one after each `note_submission`, on any cluster."""
    return _latest_submission
