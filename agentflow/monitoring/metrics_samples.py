"""Metric values, in the form in which one process sends them to another."""

from __future__ import annotations

import msgspec

from agentflow._util.durations import Durations
from agentflow.ids import Term


class Sample(msgspec.Struct, frozen=True, array_like=True):
    """One value of a metric. For a histogram, `value` is the sum and `counts` has the count of each bucket."""

    metric: str
    labels: tuple[str, ...]
    value: float
    counts: tuple[int, ...] = ()


def sample_of(metric: str, labels: tuple[str, ...], durations: Durations) -> Sample:
    """Return the sample of a histogram."""
    return Sample(metric, labels, durations.sum, tuple(durations.counts))


class Reading(msgspec.Struct, frozen=True, array_like=True):
    """All samples of one process.

    `term` is the term of the leader among its nodes, or 0. If two leaders report cluster-wide metrics,
    the higher term wins.
    """

    samples: tuple[Sample, ...]
    term: Term = 0


def pack_reading(reading: Reading) -> bytes:
    """Serialize a reading."""
    return msgspec.msgpack.encode(reading)


def unpack_reading(data: bytes) -> Reading:
    """Deserialize a reading."""
    return msgspec.msgpack.decode(data, type=Reading)
