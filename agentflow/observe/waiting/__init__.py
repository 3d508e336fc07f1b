"""The progress line that is shown while a caller waits for a run.

`watcher` polls the run, `wait_status` formats its progress, and `terminal_line` writes the line to a terminal. `time_left`
estimates the end of a run, with `call_history`, `call_forecast` and `run_forecast`, and `finish_rate` that of other work.
`advice` finds an option that would shorten a long wait.
`agentflow.notebook.waiting` shows the same line in a notebook.

The line never delays the wait or makes it fail. A wait shorter than half a second shows nothing.
"""

from agentflow.observe.waiting.wait_status import WaitStatus as WaitStatus
from agentflow.observe.waiting.wait_status import progress_text as progress_text
from agentflow.observe.waiting.watcher import JobCounts as JobCounts
from agentflow.observe.waiting.watcher import Line as Line
from agentflow.observe.waiting.watcher import Watcher as Watcher
