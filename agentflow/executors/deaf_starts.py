"""Lets processes start that an interrupt of this program does not reach.

Law: a process that starts here is deaf to interrupts from its first instruction on, until it says otherwise.
"""

from __future__ import annotations

import contextlib
import signal
import sys
from collections.abc import Iterator

__all__ = ["listen_again", "starting_deaf"]


@contextlib.contextmanager
def starting_deaf() -> Iterator[None]:
    """Start processes in this thread that hear no interrupt.

    A terminal and Jupyter interrupt the whole process group. Python takes part of a second to start, and until it has
    run a line of ours only the mask that it inherits can protect it.
    """
    if sys.platform == "win32":
        yield
        return
    from multiprocessing import resource_tracker

    # Started later, it would take the mask away again: CPython before 3.14 unblocks the signals after that.
    resource_tracker.ensure_running()
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def listen_again() -> None:
    """In a process that has started: let interrupts through to the handler that it has set."""
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
