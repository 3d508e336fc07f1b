"""Lets Python close the files of a script that ends while one of our threads is still busy.

A daemon thread keeps whatever it refers to, such as the globals of the user's function, so a file that the script has left
open would lose its buffer. But Python clears the globals of each module whose own object is still alive at the end, last
import first.
"""

from __future__ import annotations

import inspect
import sys
import threading

from agentflow._util.patching import LINGERING_THREAD
from agentflow.errors.user_code import is_user_source
from agentflow.executors.thread_stack import TaskThread


def keep_user_modules() -> None:
    """Let each of our remaining threads refer to the user's modules. Call it at exit, after closing the clusters."""
    threads = [thread for thread in threading.enumerate() if _may_hold_user_code(thread)]
    if not threads:
        return
    names = [name for name, module in sys.modules.copy().items() if _is_users(module)]
    kept = []
    for name in (*names, "__main__"):
        # Moved to the end, so that a file is closed before its library, such as `gzip`, is cleared.
        kept.append(sys.modules[name])
        sys.modules[name] = sys.modules.pop(name)
    for thread in threads:
        vars(thread)["user_modules"] = kept


def _may_hold_user_code(thread: threading.Thread) -> bool:
    is_ours = isinstance(thread, TaskThread) or thread.name.startswith("agentflow")
    return is_ours and thread.name != LINGERING_THREAD


def _is_users(module: object) -> bool:
    file = inspect.getattr_static(module, "__file__", None)  # `getattr` would load a lazy module
    return isinstance(file, str) and is_user_source(file)
