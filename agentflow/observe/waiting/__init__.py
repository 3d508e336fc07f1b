"""The line that shows how far a run is while somebody waits for it.

`watcher` looks at the run now and then, `time_left` guesses how long it will still take, `wait_status` says it in words,
and `terminal_line` writes it to a terminal. `agentflow.notebook.waiting` shows the same in a notebook.

Law: the line never delays or breaks the waiting. What is over in half a second shows nothing.
"""

from agentflow.observe.waiting.wait_status import TimeLeft, WaitStatus, said
from agentflow.observe.waiting.watcher import Line, Watcher

__all__ = ["Line", "TimeLeft", "WaitStatus", "Watcher", "said"]
