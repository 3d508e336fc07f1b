"""Records which processes of a home have agents, their addresses, and the agents' names.

Invariant: a name belongs to at most one running process. Each process holds a lock on its own file, so the
file of a killed process is ignored.
"""

from __future__ import annotations

import os
import time
import weakref
from collections.abc import Iterator
from typing import Final

import msgspec

from agentflow._util.system.forks import in_children
from agentflow._util.system.portable_files import (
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
from agentflow.remote.homes.home import CLIENT_FILE, Home
from agentflow.transport.tcp import Address

ENDING_SECS: Final = 0.2
"""How long a killed process may still hold its file after its connections have closed."""


class _Entry(msgspec.Struct, frozen=True):
    """The contents of a process's file. The port is 0 until it listens."""

    host: str
    port: int
    pid: int
    agents: tuple[NodeId, ...] = ()


class AgentRegistry:
    """One process's access to the `agents` folder of a home.

    Parameters
    ----------
    home : Home
        The home.
    process : str
        This process's id.
    """

    def __init__(self, home: Home, process: NodeId) -> None:
        self._home = home
        self._folder = home.folder / "agents"
        self._process = process
        self._descriptor = -1
        self._entry = _Entry("", 0, os.getpid())
        self._addresses: dict[NodeId, Address] = {}

    def enter(self, address: Address) -> tuple[NodeId, ...]:
        """Publish this process's address, and return the other processes that are listening."""
        with self._home.alone():
            self._write(_Entry(*address, os.getpid(), self._entry.agents))
            found = {process: (entry.host, entry.port) for process, entry in self._others() if entry.port}
        self._addresses = found
        return tuple(found)

    def address_of(self, process: NodeId) -> Address | None:
        """Return the address of a process that was registered before this one."""
        return self._addresses.get(process)

    def may_have_others(self) -> bool:
        """Return whether any process has left a file. This does not wait for the home's lock."""
        return any(self._folder.glob(CLIENT_FILE))

    def is_alive(self, process: NodeId) -> bool:
        """Return whether a process is running and registered."""
        with self._home.alone():
            return process in dict(self._others())

    def claim(self, name: NodeId) -> None:
        """Claim a name for an agent of this process.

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

    def release(self, name: NodeId) -> None:
        """Release a name."""
        if self._descriptor < 0:
            return
        with self._home.alone():
            if name in self._entry.agents:
                agents = tuple(each for each in self._entry.agents if each != name)
                self._write(msgspec.structs.replace(self._entry, agents=agents))

    def leave(self) -> None:
        """Unregister this process."""
        if self._descriptor >= 0:
            with self._home.alone():
                self.close_file()
                retry_in_use((self._folder / self._process).unlink)

    def close_file(self) -> None:
        """Close the locked file. A forked child must do so, or its parent would appear alive after exiting."""
        os.close(self._descriptor)
        self._descriptor = -1
        _registered.discard(self)

    def _write(self, entry: _Entry) -> None:
        if self._descriptor < 0:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            path = self._folder / self._process
            self._descriptor = open_descriptor(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
            lock(self._descriptor)
            _registered.add(self)
        data = msgspec.json.encode(entry)
        os.truncate(self._descriptor, 0)
        write_at(self._descriptor, data, AFTER_LOCK)
        self._entry = entry

    def _others(self) -> Iterator[tuple[NodeId, _Entry]]:
        """Yield the entries of the other running processes, and delete the files of dead ones."""
        for path in self._folder.glob(CLIENT_FILE):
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


class NoRegistry:
    """The registry of clients that share no folder. Their bus finds peers and claims names through the masters."""

    def enter(self, address: Address) -> tuple[NodeId, ...]:
        """Return no processes."""
        return ()

    def may_have_others(self) -> bool:
        """Return True: only the masters know."""
        return True

    def is_alive(self, process: NodeId) -> bool:
        """Return False: a disconnected process is not waited for."""
        return False

    def claim(self, name: NodeId) -> None:
        """Do nothing."""

    def release(self, name: NodeId) -> None:
        """Do nothing."""

    def leave(self) -> None:
        """Do nothing."""

    def address_of(self, process: NodeId) -> Address | None:
        """Return None: the other processes are reached through the masters."""
        return None


_registered: Final[weakref.WeakSet[AgentRegistry]] = weakref.WeakSet()


def _close_in_child() -> None:
    for registry in list(_registered):
        registry.close_file()


in_children(_close_in_child)
