"""Ends the programs that a worker's tasks started when the worker ends, however it ends; see `janitor`."""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Iterator

from agentflow._util import janitor
from agentflow._util.forks import in_children

__all__ = ["ending_programs", "ending_programs_at_home"]


@contextlib.contextmanager
def ending_programs(mark: int | None = None) -> Iterator[None]:
    """Kill all that this process starts inside the block, when the block or the process ends."""
    mark = mark or janitor.new_mark()
    janitor.register(mark)
    janitor.carry_mark(mark)
    try:
        yield
    finally:
        janitor.kill_marked({mark})
        janitor.unregister(mark)


def ending_programs_at_home(lock: int, life: int) -> contextlib.AbstractContextManager[None]:
    """Do as `ending_programs` for a worker of a home, after killing what its previous life left.

    The previous life's janitor may be slow, or may have been killed too, and this life is about to retry its tasks.

    Parameters
    ----------
    lock : int
        The descriptor of the node's lock file. No other file has its inode while it is open, so it names the worker.
    life : int
        How often the worker was started.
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
