"""Values of metrics, as one process has them and tells another."""

from __future__ import annotations

import msgspec

from agentflow._util.durations import Durations
from agentflow.ids import Term

__all__ = ["Reading", "Sample", "pack_reading", "sample_of", "unpack_reading"]


class Sample(msgspec.Struct, frozen=True, array_like=True):
    """A value of a metric; of a histogram the sum, and how many fell into each bucket."""

    metric: str
    labels: tuple[str, ...]
    value: float
    counts: tuple[int, ...] = ()


def sample_of(metric: str, labels: tuple[str, ...], durations: Durations) -> Sample:
    """Give a histogram's value."""
    return Sample(metric, labels, durations.sum, tuple(durations.counts))


class Reading(msgspec.Struct, frozen=True, array_like=True):
    """What one process has to tell.

    `term` is that of the leader among its nodes, 0 without one: what two leaders say of the whole cluster, the later one knows.
    """

    samples: tuple[Sample, ...]
    term: Term = 0


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Reading)


def pack_reading(reading: Reading) -> bytes:
    """Turn what a process has to tell into bytes."""
    return _encoder.encode(reading)


def unpack_reading(data: bytes) -> Reading:
    """Return what a process told."""
    return _decoder.decode(data)
