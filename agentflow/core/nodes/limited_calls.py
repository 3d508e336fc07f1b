"""A worker's part in rate limits: it reports calls once they are made, and starts no stale attempt.

An assignment may arrive long after the plane gave it up, for example when a paused worker resumes. Its call would then
be one too many. The clocks of the leader and the worker are not comparable, so the leader repeats the time of the
worker's latest heartbeat, which bounds the age of the assignment. A stale one is ignored. If it still stands, the
leader sends it again in reply to the next heartbeat.

See `core.control.limits.rates` for the plane's part.
"""

from __future__ import annotations

import math
from collections.abc import Container
from heapq import heappop, heappush
from typing import Final

from agentflow.core.control.limits.rates import STALE_SECS
from agentflow.ids import AttemptId

REPORT_GAP_SECS: Final = 0.01
"""The minimum interval between extra heartbeats that report calls. Each lists all of the worker's attempts."""


class LimitedCalls:
    """The rate-limited calls of one worker.

    Attributes
    ----------
    due : float
        When the worker should send a heartbeat for their sake.
    """

    __slots__ = ("_made", "_reaching", "_sent", "due")

    def __init__(self) -> None:
        self.due = math.inf
        self._reaching: list[tuple[float, AttemptId]] = []
        """A heap of the calls, by the time at which they count as made."""
        self._made: list[AttemptId] = []
        self._sent = -math.inf

    def may_start(self, answers: float | None, now: float) -> bool:
        """Return whether an assignment that answers the heartbeat of this time is recent. If not, ask for another."""
        if answers is not None and 0 <= now - answers <= STALE_SECS:
            return True
        self.due = min(self.due, max(now, self._sent + STALE_SECS / 4))
        return False

    def begin(self, attempt: AttemptId, made_at: float) -> None:
        """Record a call, which counts as made from the given time."""
        heappush(self._reaching, (made_at, attempt))
        self.due = min(self.due, made_at)

    def report(self, running: Container[AttemptId], now: float) -> tuple[tuple[AttemptId, ...], float | None]:
        """Return the `made` and `sent` of a heartbeat. Calls are repeated while they run, since heartbeats get lost."""
        if self.due == math.inf and self._sent == -math.inf:
            return (), None
        reaching, self._sent = self._reaching, now
        while reaching and (reaching[0][0] <= now or reaching[0][1] not in running):
            self._made.append(heappop(reaching)[1])
        self._made = [each for each in self._made if each in running]
        self.due = max(reaching[0][0], now + REPORT_GAP_SECS) if reaching else math.inf
        return tuple(self._made), now
