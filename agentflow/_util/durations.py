"""A histogram of durations in constant memory."""

from __future__ import annotations

from bisect import bisect_left


class Durations:
    """A histogram of durations.

    Parameters
    ----------
    bounds : tuple of float
        The inclusive upper bounds of the buckets in seconds, ascending. A last bucket counts longer durations.

    Examples
    --------
    >>> spans = Durations((0.1, 1.0))
    >>> for seconds in (0.1, 0.5, 20.0):
    ...     spans.add(seconds)
    >>> spans.counts, spans.sum
    ([1, 1, 1], 20.6)
    """

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0

    def add(self, seconds: float) -> None:
        """Count a duration. A negative one, which the clocks of two threads can produce, counts as zero."""
        if seconds > 0.0:
            self.sum += seconds
        self.counts[bisect_left(self.bounds, seconds)] += 1

    def merge(self, other: Durations) -> None:
        """Add the counts of a histogram with the same bounds."""
        assert self.bounds == other.bounds, "the same bounds"
        self.counts = [mine + theirs for mine, theirs in zip(self.counts, other.counts, strict=True)]
        self.sum += other.sum
