"""Validates keys, owners, durations and metadata before they are sent to a database.

Two keys name the same lock only if their UTF-8 bytes are equal. A value is rejected if any supported
database could not store it unchanged.
"""

from __future__ import annotations

import json
import os
from datetime import timedelta
from typing import Any, Final

from agentflow._util import numeric
from agentflow.errors import InvalidConfig

MAX_HOLDERS: Final = 10_000
KEY_BYTES: Final = 255
OWNER_BYTES: Final = 190
NAME_CHARACTERS: Final = 255
METADATA_BYTES: Final = 60_000
LONGEST_S: Final = 366 * 86_400.0
SHORTEST_LEASE_S: Final = 0.1


def checked_key(key: str) -> str:
    """Validate the key of a lock and return it.

    Parameters
    ----------
    key : str
        1 to 255 bytes of UTF-8. Case, trailing spaces and Unicode normalization are significant.

    Raises
    ------
    InvalidConfig
        If it is not text, is empty or too long, or contains NUL or half a surrogate pair.

    Examples
    --------
    >>> checked_key("nächtlicher Lauf")
    'nächtlicher Lauf'
    >>> checked_key("")
    Traceback (most recent call last):
    agentflow.errors.InvalidConfig: a lock's key is empty; name what it protects, for example 'etl'
    """
    _text("a lock's key", key, "key")
    if not key:
        raise InvalidConfig(
            "a lock's key is empty; name what it protects, for example 'etl'", field="key", value=key
        )
    _fits("a lock's key", key, KEY_BYTES, "key")
    return key


def checked_owner(owner: str) -> str:
    """Validate the name of an owner and return it.

    Examples
    --------
    >>> checked_owner("w1")
    'w1'
    """
    _text("an owner's name", owner, "owner")
    if not owner.strip():
        raise InvalidConfig(
            "an owner's name is empty; pass a name for the holder", field="owner", value=owner
        )
    _fits("an owner's name", owner, OWNER_BYTES, "owner")
    return owner


def checked_name(name: str, *, bounded: bool = True) -> str:
    """Validate the name of a fenced resource and return it.

    Parameters
    ----------
    name : str
        Case, accents and trailing spaces are significant.
    bounded : bool
        Whether the column has a maximum length.

    Examples
    --------
    >>> checked_name("orders")
    'orders'
    """
    _text("the name of a fenced resource", name, "name")
    _utf8("the name of a fenced resource", name, "name")
    if bounded and len(name) > NAME_CHARACTERS:
        raise InvalidConfig(
            f"the name of a fenced resource has {len(name)} characters; the limit is {NAME_CHARACTERS}. "
            "Shorten it, or use a digest of it",
            field="name",
            value=name,
        )
    return name


def holder_name(owner: str) -> str:
    """Return a unique name for one acquisition: `owner/pid/nonce`.

    The name lets a retry recognize its own lease after a lost reply. It also keeps other holders with the
    same owner from renewing or releasing the lease.

    Examples
    --------
    >>> owner_of(holder_name("a/b"))
    'a/b'
    """
    return f"{owner}/{os.getpid()}/{os.urandom(16).hex()}"


def owner_of(holder: str) -> str:
    """Return the owner in a holder name. Text in another format is returned unchanged."""
    parts = holder.rsplit("/", 2)
    return parts[0] if len(parts) == 3 else holder


def checked_metadata(metadata: Any) -> str | None:
    """Validate metadata and return it as JSON text, or None.

    Examples
    --------
    >>> checked_metadata({"job": 7})
    '{"job": 7}'
    """
    if metadata is None:
        return None
    try:
        text = json.dumps(metadata, ensure_ascii=False, allow_nan=False)
        size = len(text.encode())
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidConfig(
            f"a lock's metadata must be JSON values ({error}); pass numbers, text, lists and dicts",
            field="metadata",
        ) from error
    if size > METADATA_BYTES:
        raise InvalidConfig(
            f"a lock's metadata has {size} bytes; the limit is {METADATA_BYTES}, store the rest elsewhere",
            field="metadata",
        )
    return text


def seconds(value: timedelta | float, field: str, *, shortest: float = 0.0) -> float:
    """Validate a duration of at most a year and return it in seconds.

    Parameters
    ----------
    value : timedelta or float
        The duration; a number means seconds.
    field : str
        The argument's name, for the error.
    shortest : float
        The minimum, in seconds.

    Examples
    --------
    >>> seconds(timedelta(minutes=2), "ttl_secs"), seconds(0.5, "ttl_secs")
    (120.0, 0.5)
    """
    found = numeric.seconds(value)
    if found is None:
        raise InvalidConfig(f"{field} is {value!r}; pass seconds or a timedelta", field=field, value=value)
    if not shortest <= found <= LONGEST_S:
        raise InvalidConfig(
            f"{field} is {found} s; it must be between {shortest} s and {LONGEST_S:.0f} s (a year)",
            field=field,
            value=value,
        )
    return float(found)


def _text(subject: str, value: object, field: str) -> None:
    if not isinstance(value, str):
        raise InvalidConfig(f"{subject} is {value!r}; it must be text", field=field, value=value)
    if "\0" in value:
        raise InvalidConfig(
            f"{subject} contains a NUL character, which databases cannot store", field=field, value=value
        )


def _utf8(subject: str, value: str, field: str) -> bytes:
    try:
        return value.encode()
    except UnicodeEncodeError as error:
        raise InvalidConfig(
            f"{subject} contains half a surrogate pair, which UTF-8 cannot encode", field=field, value=value
        ) from error


def _fits(subject: str, value: str, limit: int, field: str) -> None:
    size = len(_utf8(subject, value, field))
    if size > limit:
        raise InvalidConfig(
            f"{subject} has {size} bytes of UTF-8; the limit is {limit}. Shorten it, or use a digest of it",
            field=field,
            value=value,
        )


def permit_key(key: str, number: int) -> str:
    """Return the key of one permit.

    Examples
    --------
    >>> permit_key("api", 3)
    'api#3'
    """
    return f"{key}#{number}"


def checked_holders(key: str, holders: int) -> int:
    """Validate the number of holders and return it as an `int`."""
    found = numeric.whole(holders)
    if found is None or not 1 <= found <= MAX_HOLDERS:
        raise InvalidConfig(
            f"holders is {holders!r}; it must be a whole number from 1 to {MAX_HOLDERS}",
            field="holders",
            value=holders,
        )
    if found > 1 and len(permit_key(key, found).encode()) > KEY_BYTES:
        raise InvalidConfig(
            f"a lock's key has {len(key.encode())} bytes of UTF-8, too many for a lock with {found} holders, which adds "
            f"a number to it; the limit is {KEY_BYTES}. Shorten it, or use a digest of it",
            field="key",
            value=key,
        )
    return found


def checked_locks(locks: tuple[str, ...], task: str) -> tuple[str, ...]:
    """Validate a task's lock keys, and return them without duplicates in the global order of acquisition.

    Examples
    --------
    >>> checked_locks(("b", "a", "b"), "load")
    ('a', 'b')
    """
    for key in locks:
        try:
            checked_key(key)
        except InvalidConfig as error:
            raise InvalidConfig(f"locks of task {task!r}: {error}", field="locks", value=key) from None
    return tuple(sorted(set(locks), key=str.encode))
