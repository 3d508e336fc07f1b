"""Encodes trace records, so that a node's process can send them to clients.

A payload whose class is defined in `agentflow.core` or `agentflow.check` decodes to an equal object. Payloads
of other classes decode to their `repr`: the decoder instantiates no other classes.

Snapshots and long log entries are sent without their data. A master's trace mentions each entry up to four
times, and its mirror already has the whole log.
"""

from __future__ import annotations

import functools
import importlib
import sys
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from agentflow.core.nodes.proposals import ENCODE_ERRORS
from agentflow.core.raft import EntriesApplied, Message, Write
from agentflow.core.record import Record

_TRUSTED_PACKAGES: Final = ("agentflow.core.", "agentflow.check.")

LONG_ENTRY_BYTES: Final = 4096

_WITH_ENTRIES: Final = frozenset({Message, Write, EntriesApplied})


class _Packed(msgspec.Struct, array_like=True, gc=False):
    """A record on the wire. `payload_type` names the payload's class, followed by `()` or `[]` for a sequence."""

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
    payload_type: str
    payload: Any


class _Undecoded(_Packed, array_like=True, gc=False):
    """A received record, whose payload cannot be decoded until `payload_type` has been read."""

    payload: msgspec.Raw


_ARRAY_16: Final = 0xDC
"""MessagePack's marker for an array of 16 to 65,535 items. The next value marks longer arrays."""

_encoder = msgspec.msgpack.Encoder(enc_hook=repr)
_plain = msgspec.msgpack.Decoder()
_records = msgspec.msgpack.Decoder(list[_Undecoded])


def pack_records(records: Iterable[Record]) -> bytes:
    """Encode records.

    Examples
    --------
    >>> record = Record(3, 0.5, "n1", "note", 1, -1, -1, "", "", "", {"a": 1})
    >>> unpack_records(pack_records([record])) == [record]
    True
    """
    packed = [_pack(record) for record in records]
    try:
        return _encoder.encode(packed)
    except ENCODE_ERRORS:
        return _encoder.encode([_encodable(each) for each in packed])


def _encodable(packed: _Packed) -> _Packed:
    """Replace a payload that cannot be encoded, such as an integer over 64 bits, with its `repr`."""
    try:
        _encoder.encode([packed])  # in a list, to test it at its real nesting depth
    except ENCODE_ERRORS:
        return msgspec.structs.replace(packed, payload_type="", payload=repr(packed.payload))
    return packed


def _pack(record: Record) -> _Packed:
    payload = record.payload
    kind = type(payload)
    name = _sequence_type(payload) if kind is tuple or kind is list else _type_names[kind]
    if kind in _WITH_ENTRIES:
        payload = _without_data(payload)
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


def _without_data(payload: Any) -> Any:
    """Return a Raft message, write or note without the data of its snapshot and long entries."""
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
    """Concatenate the results of several calls of `pack_records` without decoding them.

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
    """Return the number of packed records without decoding them.

    Examples
    --------
    >>> count_records(pack_records([Record(3, 0.5, "n1", "note", 1, -1, -1, "", "", "", None)] * 70))
    70
    """
    return data[0] & 0x0F if data[0] < _ARRAY_16 else int.from_bytes(data[1 : _head_bytes(data)], "big")


def unpack_records(data: bytes) -> list[Record]:
    """Decode the result of `pack_records`."""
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
            (_decoder_of(each.payload_type) if each.payload_type else _plain).decode(each.payload),
        )
        for each in _records.decode(data)
    ]


def _sequence_type(payload: Sequence[Any]) -> str | None:
    """Return the type name of a tuple or list, or None if its items are of an untrusted class."""
    inner = _type_names[type(payload[0])] if payload else ""
    many = "()" if type(payload) is tuple else "[]" if inner else ""
    return None if inner is None else inner + many


class _TypeNames(dict[type, str | None]):
    """Caches type names: empty for plain data, and None for a Struct outside the trusted packages."""

    def __missing__(self, kind: type) -> str | None:
        name: str | None = ""
        if issubclass(kind, msgspec.Struct):
            whole = f"{kind.__module__}:{kind.__qualname__}"
            name = whole if whole.startswith(_TRUSTED_PACKAGES) else None
        self[kind] = name
        return name


_type_names: Final = _TypeNames()


@functools.cache
def _decoder_of(name: str) -> msgspec.msgpack.Decoder[Any]:
    """Return the decoder for a type name. Unknown and untrusted names decode to plain data."""
    one = name.removesuffix("()").removesuffix("[]")
    found: Any = Any
    if one:
        module, _, path = one.partition(":")
        if not module.startswith(_TRUSTED_PACKAGES):
            return _plain
        found = sys.modules.get(module) or importlib.import_module(module)
        for part in path.split("."):
            found = getattr(found, part, None)
        if not (isinstance(found, type) and issubclass(found, msgspec.Struct)):
            return _plain
    kind = tuple[found, ...] if name.endswith("()") else list[found] if name.endswith("[]") else found
    return msgspec.msgpack.Decoder(kind)
