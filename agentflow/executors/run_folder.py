"""Restores the working folder of a worker's process before it begins another run.

Everything else that a call changes in its process stays, as in a loop: a memo may remember that it was done. The folder is
the exception, because tasks often enter one and never leave it. An import, an initializer or a `once_per_process` function
does not run again, so the folder that it enters becomes the one in which later runs begin. For example:

    event                                              method         working folder    later runs begin in
    the process starts                                 `begin`        /project          /project
    a call of run 1 enters /data                                      /data             /project
    another call of run 1 starts                       `enter_run`    /data             /project
    a call of run 2 starts                             `enter_run`    /project          /project
    it imports a module that enters /models            `keeping`      /models           /models
    a call of run 3 starts                             `enter_run`    /models           /models

Had the process been back in /project when run 3 started, the move would count as temporary, and runs would begin there again.

Invariant: the folder is not restored while a call is running. Runs that overlap on the threads of one process share it.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from contextvars import Context
from typing import Final

from agentflow.executors.import_watch import ImportWatch
from agentflow.executors.variables import working_folder


class RunFolder:
    """The folder in which a worker's process begins each run.

    The thread that starts calls owns it. Any thread may be in `keeping`, and changes each field in one assignment.
    """

    def __init__(self) -> None:
        self._start = ""
        """The folder in which the next run begins."""
        self._previous_start: str | None = None
        """What `_start` was at the last restore, if `keeping` has changed it since."""
        self._run: str | None = None
        """The only run that has had calls since then, if there is one."""

    def begin(self) -> None:
        """Begin later runs in the present folder. This process runs the tasks of other processes."""
        self._start = working_folder()
        ImportWatch(self.keeping).install()

    def move_to(self, folder: str) -> None:
        """Follow the program into a folder, while no call is running."""
        os.chdir(folder)
        self._start = working_folder()
        self._previous_start = None

    def enter_run(self, run: str | None, is_idle: Callable[[], bool] = lambda: True) -> None:
        """Restore the folder before calls of another run start, unless a call is running. None equals no run."""
        if run is not None and run == self._run:
            return
        if is_idle():
            self._restore()
            self._run = run
        else:
            self._run = None

    @contextlib.contextmanager
    def keeping(self) -> Iterator[None]:
        """Begin later runs in the folder that a block enters, even if it fails. Another thread's move looks the same."""
        # An empty context keeps the cache from taking these reads for the task's.
        before = Context().run(working_folder)
        try:
            yield
        finally:
            after = Context().run(working_folder)
            if after and after != before:  # a deleted folder has no name
                self._previous_start = self._previous_start or self._start
                self._start = after

    def _restore(self) -> None:
        here = working_folder()
        if here == self._previous_start:
            # The move was temporary, as that of a `with` block on another thread during an import.
            self._start = here
        # A loader may have entered a temporary folder, which must not fail other runs.
        elif here != self._start and os.path.isdir(self._start):
            os.chdir(self._start)
        self._previous_start = None


RUN_FOLDER: Final = RunFolder()
"""That of this process."""
