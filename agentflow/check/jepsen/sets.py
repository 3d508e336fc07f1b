"""Checks grow-only sets, and generators of unique ids."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterator, Sequence

from agentflow.check.histories.history import brief
from agentflow.check.jepsen.anomalies import Anomaly, Findings
from agentflow.check.jepsen.calls import Call, frozen, frozen_items, is_list, successful


def check_unique_ids(calls: Sequence[Call], consistency: str) -> Findings:
    """Find ids that were returned more than once."""
    first: dict[Hashable, Call] = {}
    found = []
    for call in successful(calls, "generate"):
        if (other := first.setdefault(frozen(call.result), call)) is not call:
            text = f"{other} and {call} both returned {brief(call.result)}"
            found.append(Anomaly("duplicate", text, (other, call), call.result))
    return Findings(found, {"ids": len(first)})


def check_set(calls: Sequence[Call], consistency: str) -> Findings:
    """Compare the final reads, or else the last read, with the additions."""
    reads = successful(calls, "read")
    if not reads:
        return Findings((), doubt="the set was never read")
    finals = [read for read in reads if read.is_final] or [max(reads, key=lambda read: read.completed)]
    elements = _Elements(calls, finals)
    start = max(read.invoked for read in finals)
    found, late = [], 0
    for element, add in elements.acknowledged.items():
        absent = elements.last_absent.get(element)
        if absent is not None and add.completed < absent.invoked:
            found.append(_missing("lost", element, add, absent))
        elif add.completed > start and element not in elements.last_present:
            late += 1
    doubt = f"the last read began before {late:,} of the additions completed; end with a read" if late else ""
    return Findings([*found, *elements.anomalies], allowed=["duplicate"], doubt=doubt)


def check_set_full(calls: Sequence[Call], consistency: str) -> Findings:
    """Classify each element as stable, lost or never read, from all reads.

    An element is known once its addition or a read of it completes. It is lost if the last read to begin, or a final
    read, misses it although it was known. Its stable latency lasts from then to the last read that misses it.
    """
    reads = successful(calls, "read")
    elements = _Elements(calls, reads)
    finals = [read for read in reads if read.is_final]
    missed_finally = _Elements(calls, finals).last_absent
    # If every final read has failed, the last read is from before the set had time to converge.
    doubt = "no final read succeeded" if not finals and any(call.is_final for call in calls) else ""
    found, lost, stale, never_read = [], [], [], []
    latencies: dict[Hashable, float | None] = {}
    for element in elements.attempted:
        witnesses = (elements.acknowledged.get(element), elements.first_present.get(element))
        known = min(filter(None, witnesses), key=lambda call: call.completed, default=None)
        present, absent = elements.last_present.get(element), elements.last_absent.get(element)
        is_stable = present is not None and (absent is None or absent.invoked < present.invoked)
        last = missed_finally.get(element) if is_stable or doubt else absent
        if known is not None and last is not None and known.completed < last.invoked:
            lost.append(element)
            found.append(_missing("lost", element, known, last))
        elif known is None or not is_stable:
            never_read.append(element)
        elif absent is None or absent.invoked < known.completed:
            latencies[element] = 0.0
        else:
            start, end = known.completed_ns, absent.invoked_ns
            latencies[element] = None if start is None or end is None else (end - start) / 1e9
            stale.append(element)
            found.append(_missing("stale", element, known, absent))
    return Findings(
        [*found, *elements.anomalies],
        {"lost": lost, "stale": stale, "never_read": never_read, "stable_latencies": latencies},
        allowed=["duplicate"] if consistency == "linearizable" else ["duplicate", "stale"],
        doubt=doubt or ("" if latencies else "no element was added and then read"),
    )


def _missing(name: str, element: Hashable, known: Call, read: Call) -> Anomaly:
    text = f"{brief(element)} was in the set when {known} completed, but the later {read} does not have it"
    return Anomaly(name, text, (known, read), element)


class _Elements:
    """For each element, the calls that added it, and the reads that first saw, last saw and last missed it."""

    def __init__(self, calls: Sequence[Call], reads: Sequence[Call]) -> None:
        self.attempted: dict[Hashable, Call] = {}
        self.acknowledged: dict[Hashable, Call] = {}
        self.first_present: dict[Hashable, Call] = {}
        self.last_present: dict[Hashable, Call] = {}
        self.last_absent: dict[Hashable, Call] = {}
        self.anomalies: list[Anomaly] = []
        for call in calls:
            if call.f == "add" and call.outcome != "fail":
                self.attempted.setdefault(frozen(call.argument), call)
        for call in sorted(successful(calls, "add"), key=lambda add: add.completed):
            self.acknowledged.setdefault(frozen(call.argument), call)
        always_present = set(self.attempted)
        for read in reversed(reads):
            seen = set(_items(read))
            self.last_present.update(dict.fromkeys(seen.difference(self.last_present), read))
            self.last_absent.update(dict.fromkeys(always_present - seen, read))
            always_present &= seen
            if len(seen) < len(read.result or ()):
                [(element, count)] = Counter(_items(read)).most_common(1)
                text = f"{read} has {brief(element)} {count} times"
                self.anomalies.append(Anomaly("duplicate", text, (read,), element))
        for read in sorted(reads, key=lambda read: read.completed):
            self.anomalies += self._first_seen_by(read)

    def _first_seen_by(self, read: Call) -> Iterator[Anomaly]:
        for element in [each for each in _items(read) if each not in self.first_present]:
            self.first_present[element] = read
            add = self.attempted.get(element)
            if add is None or add.invoked > read.completed:
                text = f"{read} has {brief(element)}, but no addition of it can have taken effect by then"
                yield Anomaly("unexpected", text, (read,), element)


def _items(read: Call) -> tuple[Hashable, ...]:
    if not (read.result is None or is_list(read.result) or isinstance(read.result, set | frozenset)):
        read.refuse("a read of a set returns a list")
    return frozen_items(read.result or ())
