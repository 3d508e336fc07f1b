"""The replicated key-value store, as a client sees it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from agentflow.cluster.commands import Commands
from agentflow.core.control.commands import KeyCas, KeyGet, KeySet
from agentflow.deploy.checks import check_readable
from agentflow.errors import InvalidConfig


class KeyValueClient:
    """A client of the replicated key-value store; made by `cluster.client(name)`.

    Writes go through the log and take effect once, however often they had to be sent. Reads do not: the
    leader makes sure that it still leads (`RaftConfig(lease_reads=True)`: that nobody else can), and answers.
    """

    def __init__(self, commands: Commands, name: str) -> None:
        self._commands = commands
        self.id = name

    def __repr__(self) -> str:
        return f"<client {self.id!r}>"

    def set(self, key: str, value: Any, *, timeout: float | None = None) -> None:
        """Write a key.

        Parameters
        ----------
        key : str
            Its name.
        value : plain data
            Numbers, strings, lists, dictionaries: what can be kept in a log.
        timeout : float, optional
            Seconds to wait for a majority.
        """
        self._commands.send(self.id, KeySet(checked_key(key), plain_value(value)), timeout)

    def set_many(self, values: Mapping[str, Any], *, timeout: float | None = None) -> None:
        """Write many keys, each as `set` does, without waiting for one before the next: ten times as fast and more.

        Other clients may see some of them and not yet others. If one cannot be written, the error's note tells how many
        were; to call it again writes them all.

        Parameters
        ----------
        values : mapping of str to plain data
            What each key is to hold.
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
        self._commands.send_many(self.id, commands, sizes, timeout)

    def get_many(self, keys: Iterable[str], *, timeout: float | None = None) -> dict[str, Any]:
        """Read many keys, each as `get` does, without waiting for one before the next."""
        if isinstance(keys, str) or not isinstance(keys, Iterable):
            raise InvalidConfig(f"keys must be several keys, such as a list, not {keys!r}", field="keys")
        names = [checked_key(key) for key in keys]
        answers = self._commands.send_many(
            self.id, [KeyGet(name) for name in names], list(map(len, names)), timeout
        )
        return {name: plain_value(value) for name, value in zip(names, answers, strict=True)}

    def get(self, key: str, *, timeout: float | None = None) -> Any:
        """Read a key: never older than any write that was acknowledged before; None if it was never written."""
        # A value of the caller's own: what the masters hold must not change under them.
        return plain_value(self._commands.send(self.id, KeyGet(checked_key(key)), timeout))

    def cas(self, key: str, expected: Any, value: Any, *, timeout: float | None = None) -> bool:
        """Write a key if it holds `expected`; say whether it did."""
        return bool(
            self._commands.send(
                self.id, KeyCas(checked_key(key), plain_value(expected), plain_value(value)), timeout
            )
        )


def checked_key(key: Any) -> str:
    """Refuse a key that is not a string."""
    if not isinstance(key, str):
        raise InvalidConfig(f"a key must be a string, not {key!r}", field="key")
    if not key.isascii():  # half a character cannot be written
        check_readable(KeySet(key, None))
    return key


def plain_value(value: Any) -> Any:
    """Copy a value, and refuse what cannot be kept in a log, before anything is sent."""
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
