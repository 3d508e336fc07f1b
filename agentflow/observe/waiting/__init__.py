"""The progress line that is shown while a caller waits for a run.

`watcher` polls the run, `wait_status` formats its progress and estimates the time left, and `terminal_line`
writes the line to a terminal. `advice` finds an option that would shorten a long wait.
`agentflow.notebook.waiting` shows the same line in a notebook.

The line never delays the wait or makes it fail. A wait shorter than half a second shows nothing.
"""

from agentflow.observe.waiting.wait_status import TimeLeft, WaitStatus, progress_text
from agentflow.observe.waiting.watcher import JobCounts, Line, Watcher

__all__ = ["JobCounts", "Line", "TimeLeft", "WaitStatus", "Watcher", "progress_text"]
