"""A line that says how far an exploration is, for a person who waits for it.

Law: what is over in half a second shows nothing, and nothing is written where nobody watches.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Final, Self

from agentflow._util.views import Viewable, find
from agentflow.observe.waiting.terminal_line import WIPE, terminal

__all__ = ["Progress"]

EVERY_SECS: Final = 0.5


class Progress:
    """Writes one line over itself, in a terminal or below a notebook's cell.

    Parameters
    ----------
    result : Viewable
        What is being made.
    """

    def __init__(self, result: Viewable) -> None:
        self._result = result
        self._begun = time.monotonic()
        self._due = self._begun + EVERY_SECS
        self._write: Callable[[str], None] | None = None

    def say(self, words: Callable[[], str]) -> None:
        """Say how far it is, if it is time to."""
        if time.monotonic() >= self._due:
            self._write = self._write or self._writer()
            self._write(f"exploring: {words()}")
            self._due = time.monotonic() + EVERY_SECS

    def _writer(self) -> Callable[[str], None]:
        stream = terminal()
        if stream is not None:

            def write(line: str) -> None:
                stream.write(WIPE + line)
                stream.flush()

            return write
        module = sys.modules.get("IPython")
        shell = None if module is None else module.get_ipython()
        make = None if getattr(shell, "kernel", None) is None else find("exploring", type(self._result))
        writer: Callable[[str], None] | None = None if make is None else make(self._result)
        return writer or (lambda line: None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._write is not None:
            # A terminal's line is wiped; what a notebook has shown stays, and says something that stays true.
            self._write("" if terminal() else f"explored for {time.monotonic() - self._begun:.0f} s")
