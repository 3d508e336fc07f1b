"""Records which programs have a home open, and which runs of others they hold, so that those runs are not deleted.

Each holds the lock of an empty file. Unlike a connection, that lasts while the program is suspended or the masters restart,
and it still ends when the program is killed. A second file lists the runs, and counts for as long as the first is locked.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Iterator
from pathlib import Path

from agentflow._util.system.portable_files import lock, open_descriptor, retry_in_use, try_lock
from agentflow.ids import RunId
from agentflow.objects.folder_writes import write_file
from agentflow.remote.homes.home import Home

_log = logging.getLogger("agentflow")


@contextlib.contextmanager
def registered(home: Home, process: str) -> Iterator[None]:
    """Count a client among `open_clients` for the duration of the block."""
    path = _lock_file(home, process)
    with home.writing(), home.alone():
        for each in list(path.parent.glob("*.client")):  # so that the files of killed programs do not pile up
            if not _is_locked(each):
                _delete_files(each)
        descriptor = open_descriptor(path, os.O_RDWR | os.O_CREAT)
        lock(descriptor)
    try:
        yield
    finally:
        os.close(descriptor)
        with contextlib.suppress(OSError):  # the home is gone, or the next client deletes the files
            _delete_files(path)


def open_clients(home: Home) -> set[str]:
    """Return the ids of the clients that have the home open."""
    return {path.stem for path in (home.folder / "nodes").glob("*.client") if _is_locked(path)}


class AttachedRuns:
    """The runs that the clients of a home hold without having submitted them. The loop of one client publishes."""

    def __init__(self, home: Home, process: str) -> None:
        self._home = home
        self._lock_file = _lock_file(home, process)
        self._published: set[RunId] = set()

    def publish(self, runs: set[RunId]) -> None:
        """Replace this client's list. A client that only observes the home is not registered, and has none."""
        if runs == self._published or not self._lock_file.exists():
            return
        self._published = runs
        try:
            write_file(str(_list_file(self._lock_file)), [" ".join(runs).encode()], is_durable=False)
        except OSError as error:
            _log.warning("other programs may delete the runs that this one has attached: %s", error)

    def of_others(self) -> set[RunId]:
        """Return the runs that other clients hold."""
        found: set[RunId] = set()
        for process in open_clients(self._home) - {self._lock_file.stem}:
            with contextlib.suppress(FileNotFoundError):  # it has attached none
                found.update(retry_in_use(_list_file(_lock_file(self._home, process)).read_text).split())
        return found


def _lock_file(home: Home, process: str) -> Path:
    return home.folder / "nodes" / f"{process}.client"


def _list_file(lock_file: Path) -> Path:
    return lock_file.with_suffix(".attached")


def _is_locked(path: Path) -> bool:
    try:
        with path.open("r+b") as file:
            return not try_lock(file.fileno())
    except FileNotFoundError:  # it has just closed the home
        return False


def _delete_files(lock_file: Path) -> None:
    for path in (_list_file(lock_file), lock_file):
        retry_in_use(path.unlink, missing_ok=True)
