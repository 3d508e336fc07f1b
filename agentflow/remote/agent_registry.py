"""Which processes of a home have agents, where they can be reached, and which names are taken.

Law: a name belongs to one living process at a time. A process is there for as long as it holds the lock on its own file,
so what a killed one left counts for nothing.
"""

from __future__ import annotations

import os
import time
import weakref
from collections.abc import Iterator
from typing import Final

import msgspec

from agentflow._util.forks import in_children
from agentflow._util.portable_files import (
    AFTER_LOCK,
    lock,
    open_descriptor,
    read_at,
    retry_in_use,
    try_lock,
    write_at,
)
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.remote.home import Home
from agentflow.transport.tcp import Address

__all__ = ["AgentRegistry", "NoRegistry"]

ENDING_SECS: Final = 0.2
"""A process that was killed may still have its files when others have heard that its connections ended."""


class _Entry(msgspec.Struct, frozen=True):
    """What a process writes into its file; the port is 0 until it listens."""

    host: str
    port: int
    pid: int
    agents: tuple[NodeId, ...] = ()


class AgentRegistry:
    """The folder `agents` of a home, as one process uses it.

    Parameters
    ----------
    home : Home
        The home.
    process : str
        What others call this process.
    """

    def __init__(self, home: Home, process: NodeId) -> None:
        self._home = home
        self._folder = home.folder / "agents"
        self._process = process
        self._descriptor = -1
        self._entry = _Entry("", 0, os.getpid())
        self._addresses: dict[NodeId, Address] = {}

    def enter(self, address: Address) -> tuple[NodeId, ...]:
        """Tell where this process listens; return the others that do."""
        with self._home.alone():
            self._write(_Entry(*address, os.getpid(), self._entry.agents))
            found = {process: (entry.host, entry.port) for process, entry in self._others() if entry.port}
        self._addresses = found
        return tuple(found)

    def address_of(self, process: NodeId) -> Address | None:
        """Return where a process listens that was there before this one."""
        return self._addresses.get(process)

    def is_there(self, process: NodeId) -> bool:
        """Whether a process lives and has agents."""
        with self._home.alone():
            return process in dict(self._others())

    def take(self, name: NodeId) -> None:
        """Take a name for an agent of this process.

        Raises
        ------
        InvalidConfig
            If an agent of another process has it.
        """
        limit = time.monotonic() + ENDING_SECS
        while True:
            with self._home.alone():
                holder = next((entry for _, entry in self._others() if name in entry.agents), None)
                if holder is None:
                    if name not in self._entry.agents:
                        self._write(msgspec.structs.replace(self._entry, agents=(*self._entry.agents, name)))
                    return
            if time.monotonic() > limit:
                raise InvalidConfig(
                    f"an agent {name!r} exists already, in process {holder.pid}; close it there, or choose another name",
                    field="agent_id",
                )
            time.sleep(0.005)

    def give_back(self, name: NodeId) -> None:
        """Leave a name to others."""
        if self._descriptor < 0:
            return
        with self._home.alone():
            if name in self._entry.agents:
                agents = tuple(each for each in self._entry.agents if each != name)
                self._write(msgspec.structs.replace(self._entry, agents=agents))

    def leave(self) -> None:
        """Tell that this process has no agents any more."""
        if self._descriptor >= 0:
            with self._home.alone():
                self.let_go()
                retry_in_use((self._folder / self._process).unlink)

    def let_go(self) -> None:
        """Close the file: in a forked child it would keep the parent alive in the eyes of others."""
        os.close(self._descriptor)
        self._descriptor = -1
        _entered.discard(self)

    def _write(self, entry: _Entry) -> None:
        if self._descriptor < 0:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            path = self._folder / self._process
            self._descriptor = open_descriptor(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
            lock(self._descriptor)
            _entered.add(self)
        data = msgspec.json.encode(entry)
        os.truncate(self._descriptor, 0)
        write_at(self._descriptor, data, AFTER_LOCK)
        self._entry = entry

    def _others(self) -> Iterator[tuple[NodeId, _Entry]]:
        """Read what the living have written, and remove what the dead left."""
        for path in self._folder.glob("*"):
            if path.name == self._process:
                continue
            descriptor = open_descriptor(path, os.O_RDWR)
            try:
                is_left = try_lock(descriptor)
                data = read_at(descriptor, os.fstat(descriptor).st_size, AFTER_LOCK)
            finally:
                os.close(descriptor)
            if is_left:
                retry_in_use(path.unlink)
            else:
                yield path.name, msgspec.json.decode(data, type=_Entry)


class NoRegistry(AgentRegistry):
    """That of clients which share no folder; their bus finds the others and asks them for names."""

    def __init__(self) -> None:
        self._descriptor = -1
        self._addresses = {}

    def enter(self, address: Address) -> tuple[NodeId, ...]:
        """Name nobody."""
        return ()

    def is_there(self, process: NodeId) -> bool:
        """Whoever is there is connected."""
        return False

    def take(self, name: NodeId) -> None:
        """Do nothing."""


_entered: Final[weakref.WeakSet[AgentRegistry]] = weakref.WeakSet()


def _leave_to_parent() -> None:
    for registry in list(_entered):
        registry.let_go()


in_children(_leave_to_parent)
