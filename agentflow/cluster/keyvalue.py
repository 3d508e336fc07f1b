"""The client of the replicated key-value store.

Stored runs refer to `_client_at` by name.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import msgspec

from agentflow._util.live_handles import LiveHandle, register_handle
from agentflow.backends.checks import check_readable
from agentflow.backends.realtime_backend import RealtimeBackend
from agentflow.cluster.commands import Commands
from agentflow.core.control.commands import KeyCas, KeyGet, KeySet
from agentflow.errors import InvalidConfig
from agentflow.execution.global_state.calls import note_handle_use
from agentflow.serialization.pickling import REDUCERS_BY_TYPE

if TYPE_CHECKING:
    from agentflow.agents.proxies.messages import Reference


class KeyValueClient(LiveHandle):
    """A client of the replicated key-value store; returned by `Cluster.client`.

    Writes go through the Raft log and take effect once, even if they are retried. Reads bypass the log:
    the leader confirms that it is still the leader, or relies on its lease with
    `RaftConfig(lease_reads=True)`.

    In a task in another process of this machine, it sends its commands through the program that created it.
    """

    def __init__(self, commands: Commands | _CommandsProxy, name: str) -> None:
        self._commands = commands
        self.id = name
        register_handle(self)

    @property
    def _sender(self) -> Commands | _CommandsProxy:
        commands = self._commands
        # A simulation is only a computation, so a task that runs one may be cached.
        if isinstance(commands, _CommandsProxy) or isinstance(commands._backend, RealtimeBackend):
            note_handle_use()
        return commands

    def __repr__(self) -> str:
        return f"<client {self.id!r}>"

    def set(self, key: str, value: Any, *, timeout: float | None = None) -> None:
        """Write a key.

        Parameters
        ----------
        key : str
            The key.
        value : plain data
            Numbers, strings, and lists and dictionaries of these.
        timeout : float, optional
            Seconds to wait for a majority.

        Examples
        --------
        >>> import agentflow as af
        >>> client = af.Simulation(masters=1).client("me")
        >>> client.set("limits", {"retries": 3})
        >>> client.get("limits")
        {'retries': 3}
        """
        self._sender.send(self.id, KeySet(checked_key(key), plain_value(value)), timeout)

    def set_many(self, values: Mapping[str, Any], *, timeout: float | None = None) -> None:
        """Write many keys without waiting for each in turn, which is at least ten times faster than `set`.

        The writes are not atomic. If one fails, a note on the error says how many succeeded, and calling this again
        writes them all.

        Parameters
        ----------
        values : mapping of str to plain data
            The new value of each key.
        timeout : float, optional
            Seconds to wait for a majority, for each key.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> with Simulation(masters=3) as sim:
        ...     client = sim.client("me")
        ...     client.set_many({f"reading/{day}": day * 1.5 for day in range(100)})
        ...     client.get_many(["reading/2", "reading/200"])
        {'reading/2': 3.0, 'reading/200': None}
        """
        if not isinstance(values, Mapping):
            raise InvalidConfig(
                f"values must be a mapping of keys to values, not {type(values).__name__}", field="values"
            )
        commands, sizes = [], []
        for key, value in values.items():
            copy, size = _copy_and_size(value)
            commands.append(KeySet(checked_key(key), copy))
            sizes.append(len(key) + size)
        self._sender.send_many(self.id, commands, sizes, timeout)

    def get_many(self, keys: Iterable[str], *, timeout: float | None = None) -> dict[str, Any]:
        """Read many keys without waiting for each in turn.

        Examples
        --------
        >>> import agentflow as af
        >>> client = af.Simulation(masters=1).client("me")
        >>> client.set_many({"x": 1, "y": 2})
        >>> client.get_many(["x", "y"])
        {'x': 1, 'y': 2}
        """
        if isinstance(keys, str) or not isinstance(keys, Iterable):
            raise InvalidConfig(f"keys must be several keys, such as a list, not {keys!r}", field="keys")
        names = [checked_key(key) for key in keys]
        answers = self._sender.send_many(
            self.id, [KeyGet(name) for name in names], list(map(len, names)), timeout
        )
        return {name: plain_value(value) for name, value in zip(names, answers, strict=True)}

    def get(self, key: str, *, timeout: float | None = None) -> Any:
        """Return the value of a key, or None if it was never written.

        The read reflects every write acknowledged before it.

        Examples
        --------
        >>> import agentflow as af
        >>> client = af.Simulation(masters=1).client("me")
        >>> client.set("x", 1)
        >>> client.get("x"), client.get("y")
        (1, None)
        """
        # A copy, so that the caller cannot change the masters' state.
        return plain_value(self._sender.send(self.id, KeyGet(checked_key(key)), timeout))

    def cas(self, key: str, expected: Any, value: Any, *, timeout: float | None = None) -> bool:
        """Write a key if its value is `expected`, and return whether it was written.

        Examples
        --------
        >>> import agentflow as af
        >>> client = af.Simulation(masters=1).client("me")
        >>> client.set("x", 1)
        >>> client.cas("x", 1, 2), client.cas("x", 1, 3), client.get("x")
        (True, False, 2)
        """
        return bool(
            self._sender.send(
                self.id, KeyCas(checked_key(key), plain_value(expected), plain_value(value)), timeout
            )
        )


class _CommandsProxy:
    """Forwards validated commands to the `Commands` of another process. It is immutable."""

    def __init__(self, reference: Reference) -> None:
        self.reference = reference

    def send(self, *args: Any) -> Any:
        return self._forward("send", args)

    def send_many(self, *args: Any) -> Any:
        return self._forward("send_many", args)

    def _forward(self, method: str, args: tuple[Any, ...]) -> Any:
        from agentflow.agents.proxies.connection import connection_to

        return connection_to(self.reference).ask(self.reference, method, (args, {}), blocks=True)[1]


def _reduce(client: KeyValueClient) -> Any:
    """Pickle a client so that it uses the session that it has in this program."""
    from agentflow.agents.live import LiveBus
    from agentflow.agents.proxies.messages import CLOSED

    commands = client._commands
    if isinstance(commands, _CommandsProxy):
        return _client_at, (commands.reference, client.id)
    backend = commands._backend
    if not isinstance(backend, RealtimeBackend):
        return client.__reduce_ex__(5)
    if backend.closed:  # nothing would end a bus that was created this late
        return _client_at, (CLOSED, client.id)
    bus = backend.bus()
    assert isinstance(bus, LiveBus)
    return _client_at, (bus.export(commands), client.id)


REDUCERS_BY_TYPE[KeyValueClient] = _reduce


def _client_at(reference: Reference, name: str) -> KeyValueClient:
    from agentflow.agents.proxies.server import owned_here

    return KeyValueClient(owned_here(reference) or _CommandsProxy(reference), name)


def checked_key(key: Any) -> str:
    """Validate a key."""
    if not isinstance(key, str):
        raise InvalidConfig(f"a key must be a string, not {key!r}", field="key")
    if not key.isascii():  # a lone surrogate cannot be encoded
        check_readable(KeySet(key, None))
    return key


def plain_value(value: Any) -> Any:
    """Return a copy of a value; raise `InvalidConfig` if it cannot be stored in the log."""
    return _copy_and_size(value)[0]


def _copy_and_size(value: Any) -> tuple[Any, int]:
    try:
        data = msgspec.msgpack.encode(value)
        return msgspec.msgpack.decode(data), len(data)
    except (TypeError, ValueError, OverflowError) as error:
        raise InvalidConfig(
            f"the store holds plain data (numbers, strings, lists, dictionaries), not {type(value).__name__}: {error}",
            field="value",
        ) from None
