"""The progress line in a terminal. It is redrawn in place on stderr and erased at the end.

Nothing is written to a file or a pipe, in CI, or under pytest.
"""

from __future__ import annotations

import os
import shutil
import sys
from typing import Final, TextIO

from agentflow._util.text import shorten
from agentflow.core.control.runs import StateCode
from agentflow.observe.waiting.wait_status import WaitStatus, progress_text

BAR: Final = 24
NAME: Final = 24
WIPE: Final = "\r\x1b[2K"
PLAIN: Final = "\x1b[0m"
COLOURS: Final = {
    StateCode.COMPLETED: "\x1b[32m",
    StateCode.RUNNING: "\x1b[34m",
    StateCode.RETRYING: "\x1b[33m",
    StateCode.FAILED: "\x1b[31m",
}
"""The states in the bar, from left to right. All others are grey."""


def terminal() -> TextIO | None:
    """Return stderr if it is an interactive terminal, otherwise None."""
    stream = sys.stderr
    unattended = "CI" in os.environ or "PYTEST_CURRENT_TEST" in os.environ or os.environ.get("TERM") == "dumb"
    return None if unattended or stream is None or not stream.isatty() else stream


class TerminalLine:
    """Shows the progress of a run on one line of a terminal."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._is_shown = False

    def show(self, status: WaitStatus) -> None:
        """Redraw the line, or erase it when the wait is over."""
        if status.over:
            self.erase()
        elif not _has_tqdm_bar():
            self._is_shown = True  # first, because an interrupt may follow the write at once
            self._write(WIPE + line(status, shutil.get_terminal_size().columns - 1))

    def erase(self) -> None:
        """Erase the line."""
        if self._is_shown:
            self._write(WIPE)
            self._is_shown = False

    def _write(self, text: str) -> None:
        encoding = self._stream.encoding or "utf-8"
        self._stream.write(text.encode(encoding, "replace").decode(encoding))
        self._stream.flush()


def _has_tqdm_bar() -> bool:
    """Return whether the program draws its own bar on this line, as in `tqdm(cluster.imap(...))`."""
    bars = getattr(getattr(sys.modules.get("tqdm"), "tqdm", None), "_instances", ())
    return len(bars) > 0


def line(status: WaitStatus, width: int) -> str:
    """Format the name, bar and progress in at most `width` columns. A stalled run shows only the reason.

    Examples
    --------
    >>> line(WaitStatus("etl", (2, 0, 0, 2, 0, 0, 0, 0), waited_s=3.0), 60).replace(chr(27), "")
    'etl [32m━━━━━━━━━━━━[0m[90m━━━━━━━━━━━━[0m 2 of 4 tasks, 3 s so far'
    """
    if status.why:
        return _fitted(status.why, width)
    name, text = _fitted(status.title, NAME), progress_text(status)
    room = width - len(name) - BAR - 2
    has_news = status.remark or status.paused_s is not None
    if has_news and len(text) > room:  # it comes last, and is worth more than the bar
        return _fitted(text, width)
    return f"{name} {_bar(status)} {_fitted(text, room)}"


def _fitted(text: str, room: int) -> str:
    """Truncate text to `room` columns, and replace control characters, which could break the line."""
    return shorten("".join(each if each.isprintable() else "?" for each in text), room)


def _bar(status: WaitStatus) -> str:
    """Draw the progress bar. Every state that occurs gets at least one column."""
    parts, left = [], BAR
    for state, colour in COLOURS.items():
        if status.counts[state]:
            long = min(left, max(1, BAR * status.counts[state] // max(1, status.total)))
            parts.append(f"{colour}{'━' * long}{PLAIN}")
            left -= long
    return "".join([*parts, f"\x1b[90m{'━' * left}{PLAIN}"])
