"""Records of the trace as bytes, so that a node's process can tell what happened there.

Law: a record of an event in `agentflow.core` comes back equal; a payload of any other class comes back as its `repr`. Only
classes of these rooms are made from the bytes.

Snapshots and long entries of the log come back without their data. A master's trace names each entry up to four times, and
its mirror has the log whole.
"""

from __future__ import annotations

import functools
import importlib
import sys
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from agentflow.core.nodes.proposals import UNFIT
from agentflow.core.raft import EntriesApplied, Message, Write
from agentflow.core.record import Record

__all__ = ["count_records", "join_records", "pack_records", "unpack_records"]

_ROOMS: Final = ("agentflow.core.", "agentflow.check.")

LONG_ENTRY_BYTES: Final = 4096

_WITH_ENTRIES: Final = frozenset({Message, Write, EntriesApplied})


class _Packed(msgspec.Struct, array_like=True, gc=False):
    """A record; `kind_of` names the class of its payload, and what it is many of: `()` a tuple, `[]` a list."""

    seq: int
    time: float
    node: str
    kind: str
    lamport: int
    cause: int
    message: int
    source: str
    destination: str
    type: str
    kind_of: str
    payload: Any


class _Told(_Packed, array_like=True, gc=False):
    """A packed record as it is read: what its payload is has to be known first."""

    payload: msgspec.Raw


_ARRAY_16: Final = 0xDC
"""How MessagePack begins an array of more than 15 things; one of more than 65,535 begins with the next number."""

_encoder = msgspec.msgpack.Encoder(enc_hook=repr)
_plain = msgspec.msgpack.Decoder()
_records = msgspec.msgpack.Decoder(list[_Told])


def pack_records(records: Iterable[Record]) -> bytes:
    """Turn records into bytes.

    Examples
    --------
    >>> record = Record(3, 0.5, "n1", "note", 1, -1, -1, "", "", "", {"a": 1})
    >>> unpack_records(pack_records([record])) == [record]
    True
    """
    packed = [_pack(record) for record in records]
    try:
        return _encoder.encode(packed)
    except UNFIT:
        return _encoder.encode([_fit(each) for each in packed])


def _fit(packed: _Packed) -> _Packed:
    """Say in words what cannot be written, such as a number past 64 bits."""
    try:
        _encoder.encode([packed])  # as deep as it will stand
    except UNFIT:
        return msgspec.structs.replace(packed, kind_of="", payload=repr(packed.payload))
    return packed


def _pack(record: Record) -> _Packed:
    payload = record.payload
    kind = type(payload)
    name = _kind_of_many(payload) if kind is tuple or kind is list else _names[kind]
    if kind in _WITH_ENTRIES:
        payload = _without_bulk(payload)
    elif name is None:
        payload = repr(payload)
    return _Packed(
        record.seq,
        record.time,
        record.node,
        record.kind,
        record.lamport,
        record.cause,
        record.message,
        record.source,
        record.destination,
        record.type,
        name or "",
        payload,
    )


def _without_bulk(payload: Any) -> Any:
    """Return a message, a write or a note of Raft without the data of its snapshot and of its long entries."""
    replace = msgspec.structs.replace
    for entry in payload.entries:
        if len(entry.data) > LONG_ENTRY_BYTES:
            entries = [
                replace(each, data=b"") if len(each.data) > LONG_ENTRY_BYTES else each
                for each in payload.entries
            ]
            payload = replace(payload, entries=tuple(entries))
            break
    snapshot = getattr(payload, "snapshot", None)
    return payload if snapshot is None else replace(payload, snapshot=replace(snapshot, data=b""))


def join_records(parts: Sequence[bytes]) -> bytes:
    """Return records that were packed in parts as if they had been packed at once.

    Examples
    --------
    >>> records = [Record(seq, 0.5, "n1", "note") for seq in range(20)]
    >>> unpack_records(join_records([pack_records(records[:3]), pack_records(records[3:])])) == records
    True
    """
    head = bytes((_ARRAY_16 + 1,)) + sum(map(count_records, parts)).to_bytes(4, "big")
    return b"".join((head, *(memoryview(each)[_head_bytes(each) :] for each in parts)))


def _head_bytes(data: bytes) -> int:
    return 1 if data[0] < _ARRAY_16 else 3 if data[0] == _ARRAY_16 else 5


def count_records(data: bytes) -> int:
    """Return how many records were packed, without a look at them.

    Examples
    --------
    >>> count_records(pack_records([Record(3, 0.5, "n1", "note", 1, -1, -1, "", "", "", None)] * 70))
    70
    """
    return data[0] & 0x0F if data[0] < _ARRAY_16 else int.from_bytes(data[1 : _head_bytes(data)], "big")


def unpack_records(data: bytes) -> list[Record]:
    """Return the records that `pack_records` packed."""
    return [
        Record(
            each.seq,
            each.time,
            each.node,
            each.kind,
            each.lamport,
            each.cause,
            each.message,
            each.source,
            each.destination,
            each.type,
            (_decoder_of(each.kind_of) if each.kind_of else _plain).decode(each.payload),
        )
        for each in _records.decode(data)
    ]


def _kind_of_many(payload: Sequence[Any]) -> str | None:
    """Name what a tuple or a list is made of; None for a class that is not of these rooms."""
    inner = _names[type(payload[0])] if payload else ""
    many = "()" if type(payload) is tuple else "[]" if inner else ""
    return None if inner is None else inner + many


class _Names(dict[type, str | None]):
    """The names of classes of these rooms; None for any other that has fields, and nothing for plain data."""

    def __missing__(self, kind: type) -> str | None:
        name: str | None = ""
        if issubclass(kind, msgspec.Struct):
            whole = f"{kind.__module__}:{kind.__qualname__}"
            name = whole if whole.startswith(_ROOMS) else None
        self[kind] = name
        return name


_names: Final = _Names()


@functools.cache
def _decoder_of(name: str) -> msgspec.msgpack.Decoder[Any]:
    """Return what decodes a class of these rooms, or several of it; a name of anything else gives plain data."""
    one = name.removesuffix("()").removesuffix("[]")
    found: Any = Any
    if one:
        module, _, path = one.partition(":")
        if not module.startswith(_ROOMS):
            return _plain
        found = sys.modules.get(module) or importlib.import_module(module)
        for part in path.split("."):
            found = getattr(found, part, None)
        if not (isinstance(found, type) and issubclass(found, msgspec.Struct)):
            return _plain
    kind = tuple[found, ...] if name.endswith("()") else list[found] if name.endswith("[]") else found
    return msgspec.msgpack.Decoder(kind)
