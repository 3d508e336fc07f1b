"""Checks counters, whose additions may be negative."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Final

from agentflow.check.jepsen.anomalies import Anomaly, Findings
from agentflow.check.jepsen.calls import Call, successful

RANGES_MAX: Final = 1_000_000
"""How many ranges of possible sums may be computed for one read, before the verdict is unknown."""


def check_counter(calls: Sequence[Call], consistency: str) -> Findings:
    """Check every read against its bounds or, for `eventual`, the final reads against the possible sums."""
    adds = [call for call in calls if call.f == "add" and call.outcome != "fail"]
    reads = successful(calls, "read")
    for call in (*adds, *reads):
        if type(call.argument if call.f == "add" else call.result) is not int:
            call.refuse("a counter adds and returns integers of the type int")
    if consistency == "bounded":
        # Jepsen calls a history without reads valid.
        note = "" if reads else "the counter was never read, so no read is out of bounds"
        return Findings(_out_of_bounds(adds, reads), {"reads": len(reads)}, note=note)
    finals = [read for read in reads if read.is_final]
    found = []
    doubt = "" if finals else 'no read that is marked "final": true succeeded'
    for read in finals:
        certain = sum(add.argument for add in adds if add.completed < read.invoked)
        optional = [a.argument for a in adds if a.completed > read.invoked and a.invoked < read.completed]
        sums = _possible_sums(certain, optional)
        if sums is None:
            doubt = f"the additions that may precede {read} have too many possible sums"
        elif not any(low <= read.result <= high for low, high in sums):
            some = ", ".join(_span(*each) for each in sums[:5]) + (", ..." if len(sums) > 5 else "")
            text = f"the final {read} returned {read.result}, but the additions sum to {some}"
            found.append(Anomaly("wrong-sum", text, (read,)))
    return Findings(found, {"reads": len(finals)}, doubt=doubt)


def _out_of_bounds(adds: Sequence[Call], reads: Iterable[Call]) -> Iterator[Anomaly]:
    by_end = sorted(adds, key=lambda add: add.completed)
    starts, ends = [add.invoked for add in adds], [add.completed for add in by_end]
    up_begun, down_begun, up_done, down_done = (
        [0, *accumulate(part(add.argument, 0) for add in order)]
        for order in (adds, by_end)
        for part in (max, min)
    )
    for read in reads:
        done, begun = bisect_left(ends, read.invoked), bisect_left(starts, read.completed)
        low, high = up_done[done] + down_begun[begun], down_done[done] + up_begun[begun]
        if not low <= read.result <= high:
            text = f"{read} returned {read.result}, but the counter was {_span(low, high)}"
            yield Anomaly("out-of-bounds", text, (read,))


def _possible_sums(certain: int, optional: Iterable[int]) -> list[tuple[int, int]] | None:
    """Return the sums of `certain` and any subset of `optional` as inclusive ranges, or None if they are too many."""
    sums, work = [(certain, certain)], 0
    for delta in sorted(optional, key=abs):
        both, sums = sorted([*sums, *((low + delta, high + delta) for low, high in sums)]), []
        if (work := work + len(both)) > RANGES_MAX:
            return None
        for low, high in both:
            if sums and low <= sums[-1][1] + 1:
                sums[-1] = (sums[-1][0], max(high, sums[-1][1]))
            else:
                sums.append((low, high))
    return sums


def _span(low: int, high: int) -> str:
    return str(low) if low == high else f"{low} to {high}"
