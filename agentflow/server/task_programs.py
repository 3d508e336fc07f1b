"""Kills the subprocesses of a worker's tasks when the worker exits or is killed. See `janitor`."""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Iterator

from agentflow._util.system import janitor
from agentflow._util.system.forks import in_children


@contextlib.contextmanager
def ending_programs(mark: int | None = None) -> Iterator[None]:
    """Kill every process started inside the block when the block ends or this process dies."""
    mark = mark or janitor.new_mark()
    janitor.register(mark)
    janitor.carry_mark(mark)
    try:
        yield
    finally:
        janitor.kill_marked({mark})
        janitor.unregister(mark)


def ending_programs_at_home(lock: int, life: int) -> contextlib.AbstractContextManager[None]:
    """Like `ending_programs`, but first kill what the worker's previous process left running.

    The previous janitor may be slow or may have been killed too, and this process is about to retry the
    same tasks.

    Parameters
    ----------
    lock : int
        The descriptor of the node's lock file. Its inode is unique while it is open, and so identifies
        the worker.
    life : int
        How many times the worker has been started.
    """
    file = os.fstat(lock)

    def mark_of(life: int) -> int:
        return janitor.new_mark(hashlib.blake2b(f"{file.st_dev} {file.st_ino} {life}".encode()).digest())

    def drop_lock() -> None:
        with contextlib.suppress(OSError):  # in a grandchild it is closed already
            if os.path.samestat(os.fstat(lock), file):
                os.close(lock)

    in_children(drop_lock)  # a task's forked child would hold it, and the dead worker would count as alive
    if life > 1:
        janitor.kill_marked({mark_of(life - 1)})
    return ending_programs(mark_of(life))
