"""`LockInfo`: a snapshot of the row of a held lock. The lock may have changed hands since it was read."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any, Final

import msgspec

from agentflow.errors import LockLost
from agentflow.locks.checks import owner_of

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class _LockKeyAlias(msgspec.StructMeta):
    """Accepts `lock_key`, the name of the column, in place of `key`."""

    def __call__(cls, *arguments: Any, **fields: Any) -> Any:
        if "lock_key" in fields and "key" not in fields:
            fields["key"] = fields.pop("lock_key")
        return super().__call__(*arguments, **fields)


class LockInfo(msgspec.Struct, frozen=True, kw_only=True, metaclass=_LockKeyAlias):
    """The holder, token and lifetime of a lease.

    Attributes
    ----------
    key, owner : str
        The lock and the name of its holder. `lock_key`, the name of the column, is an alias of `key`.
    token : int
        The fencing token: larger than that of every earlier lease of this key.
    acquired_at, expires_at : datetime
        In UTC, by the database's clock.
    metadata : Any
        The JSON value that the holder stored with the lock.
    remaining_s : float
        Seconds of the lease left when the row was read, by the database's clock.
    holder : str
        The unique name of this acquisition, as stored in the table's `owner` column.

    Examples
    --------
    >>> from datetime import UTC, datetime
    >>> noon = datetime(2026, 1, 1, 12, tzinfo=UTC)
    >>> info = LockInfo(key="etl", owner="w1", token=7, acquired_at=noon, expires_at=noon, holder="w1/41/c0ffee")
    >>> info.token, info.key, info.lock_key, info.pid
    (7, 'etl', 'etl', 41)
    """

    key: str
    owner: str
    token: int
    acquired_at: datetime
    expires_at: datetime
    metadata: Any = None
    remaining_s: float = 0.0
    holder: str = ""

    @property
    def lock_key(self) -> str:
        """The lock's key."""
        return self.key

    @property
    def pid(self) -> int | None:
        """The id of the process that acquired the lock, or None if another program wrote the row."""
        found = self.holder.rsplit("/", 2)[1:2]
        return int(found[0]) if found and found[0].isdecimal() else None

    def __repr__(self) -> str:
        fields = msgspec.structs.asdict(self)
        named = {"lock_key": fields.pop("key"), **fields}
        return f"LockInfo({', '.join(f'{name}={value!r}' for name, value in named.items())})"


def loss_of(key: str, token: int, reason: str) -> LockLost:
    """Return the error that reports the loss of a lease."""
    return LockLost(
        f"{key!r} (token {token}) was lost: {reason}; stop the work that it protected, then acquire it again",
        key=key,
        token=token,
        reason=reason,
    )


def forced(reason: str | None) -> str:
    """Return what the holder of a lock is told about its forced release."""
    return f"it was released by force ({reason})" if reason else "it was released by force"


def instant(micros: int) -> datetime:
    """Convert microseconds since 1970 to a UTC datetime, without floating-point rounding.

    Examples
    --------
    >>> instant(1_000_001).isoformat()
    '1970-01-01T00:00:01.000001+00:00'
    """
    return EPOCH + timedelta(microseconds=micros)


def info_of(
    key: str, holder: str, token: int, acquired_us: int, expires_us: int, remaining_us: int, metadata: Any
) -> LockInfo:
    """Build a `LockInfo` from a row in the format that all dialects return."""
    return LockInfo(
        key=key,
        owner=owner_of(holder),
        token=token,
        acquired_at=instant(acquired_us),
        expires_at=instant(expires_us),
        metadata=metadata,
        remaining_s=remaining_us / 1e6,
        holder=holder,
    )
