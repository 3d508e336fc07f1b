"""Leaves the open clusters when a script ends, as the end of a `with` block would.

They stay open for the program's other threads and for its exit handlers. Nothing can catch an error any more, so it is
printed, and sets the exit status.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Sequence
from typing import Protocol

from agentflow._util.system.exit_status import fail_at_exit
from agentflow.errors import TaskFailed, TimedOut
from agentflow.errors.text_secrets import mask_secrets
from agentflow.errors.tracebacks import without_ours


class _Cluster(Protocol):
    def _leave(self) -> None: ...
    def close(self) -> None: ...


def leave_all(clusters: Sequence[_Cluster]) -> None:
    """Finish the work of these clusters. One whose work is given up is closed, or its executors would go on waiting."""
    for cluster in clusters:
        try:
            cluster._leave()
        except TaskFailed as error:
            _fail_script(error)
        except TimedOut as error:
            _fail_script(error)
            cluster.close()
        except KeyboardInterrupt as interrupt:
            _fail_script(interrupt)
            for each in clusters:
                each.close()


def _fail_script(error: BaseException) -> None:
    error.__traceback__ = without_ours(error.__traceback__)
    # `sys.excepthook` would print the function's own exception unmasked.
    print(mask_secrets("".join(traceback.format_exception(error))), end="", file=sys.stderr)
    fail_at_exit()
