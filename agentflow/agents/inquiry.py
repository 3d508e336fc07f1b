"""A question that may be put more than once.

Law: it is put again only after a refusal, when surely nothing was done, and never after its time.
"""

from __future__ import annotations

import math
from typing import Any, Final

from agentflow.core.agents.handle_messages import Post
from agentflow.errors import MailboxFull, NoResponders

__all__ = ["Inquiry"]

PAUSE_SECS: Final = 0.05
LONGEST_PAUSE_SECS: Final = 1.0


class Inquiry:
    """A question and its time.

    Parameters
    ----------
    post : Post
        What is sent.
    timeout : float
        Seconds it has from when it is put first.
    patient : bool
        Whether to ask again while nobody takes it.
    """

    def __init__(self, post: Post, timeout: float, patient: bool) -> None:
        self.post = post
        self._timeout = timeout
        self.refusal: BaseException | None = None
        self._end = math.inf
        self._patient = patient
        self._pause = PAUSE_SECS

    @property
    def id(self) -> str:
        """The id under which it was put last."""
        return self.post.id

    def left(self, now: float) -> float:
        """Return the seconds that it has when it is put."""
        if self._end == math.inf:
            self._end = now + self._timeout
            return self._timeout
        return self._end - now

    def is_worth_repeating(self, result: Any, now: float) -> bool:
        """Whether it was refused and can be put again in time."""
        return (
            self._patient and isinstance(result, NoResponders | MailboxFull) and now + self._pause < self._end
        )

    def pause(self) -> float:
        """Return how long to wait before it is put again: longer each time."""
        pause, self._pause = self._pause, min(2 * self._pause, LONGEST_PAUSE_SECS)
        return pause
