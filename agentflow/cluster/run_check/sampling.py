"""Chooses the calls that a check repeats."""

from __future__ import annotations

import random
from collections.abc import Sequence


def choose_sample(sizes: Sequence[int], limit: int | None) -> list[list[int]]:
    """Return the chosen positions within each group of calls, in order. The same arguments give the same sample.

    The groups get equal shares as far as their sizes allow, so the few calls of one source are not lost among the many
    of another. If `limit` is less than the number of groups, the last ones get nothing.

    Examples
    --------
    >>> [len(chosen) for chosen in choose_sample([1000, 2, 50], 10)]
    [4, 2, 4]
    >>> choose_sample([2, 1], None)
    [[0, 1], [0]]
    """
    shares = sizes if limit is None else _shares(sizes, limit)
    # Evenly spaced positions could all meet the same case of a periodic input.
    rng = random.Random(0)
    return [sorted(rng.sample(range(size), share)) for size, share in zip(sizes, shares, strict=True)]


def _shares(sizes: Sequence[int], limit: int) -> list[int]:
    shares = [0] * len(sizes)
    left = limit
    while left and (open_groups := [at for at, size in enumerate(sizes) if shares[at] < size]):
        step = max(1, left // len(open_groups))
        for at in open_groups:
            added = min(step, sizes[at] - shares[at], left)
            shares[at] += added
            left -= added
    return shares
