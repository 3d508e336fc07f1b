"""Combines several parts into one digest."""

from __future__ import annotations

import hashlib
from typing import Any

import msgspec


def digest_of(*parts: Any) -> bytes:
    """Return the digest of some bytes, numbers, strings and sequences of these, as for the key of an entry."""
    return hashlib.sha256(msgspec.msgpack.encode(parts)).digest()
