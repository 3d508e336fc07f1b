"""`python -m agentflow.server HOME NODE...` starts nodes of a home, each in its own process, and returns.

Their parent is a supervisor process, which restarts any node that the system or a task has killed.
"""

from __future__ import annotations

import sys

from agentflow._util.system.janitor import carry_mark
from agentflow.remote.homes.home import Home

# Windows cannot fork, and on macOS system libraries may crash in a forked process.
if sys.platform == "linux":
    from agentflow.server.forked import start_nodes
else:
    from agentflow.server.spawned import start_nodes

if __name__ == "__main__":
    carry_mark(None)  # a home outlives the program that starts it, even a task
    start_nodes(Home(sys.argv[1]), sys.argv[2:])
