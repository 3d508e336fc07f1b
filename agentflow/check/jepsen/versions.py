"""Infers the order of each key's versions from what transactions read, and from it their dependencies.

Law: every edge holds in every execution that could explain the history, so a cycle is never a false alarm. The method is
Elle's (Kingsbury and Alvaro 2020): each value is written once, so a read identifies its writer, and a list also shows
the order of all earlier writes.

A register shows less. It is known only that the initial value is first, that a write follows the value that its
transaction read, and, for `strict-serializable`, that a write follows the values that existed before it began. At that
level, a read of an unwritten value after a completed write to its key is garbage or stale, and so a violation, although
elle-cli accepts its own example of this.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Hashable, Mapping, Sequence
from functools import partial
from itertools import accumulate, pairwise
from typing import Any

from agentflow.check.histories.history import brief
from agentflow.check.jepsen.anomalies import Anomaly
from agentflow.check.jepsen.calls import Call
from agentflow.check.jepsen.cycles import ONWARD, RW, WR, WW, Graph

Read = tuple[int, Any, Any]
"""A transaction's number, the version that it read of other transactions, and the value with its own appends."""


class Accesses:
    """The reads and writes of one key. Transactions are given by number."""

    __slots__ = ("key", "reads", "writer", "written")

    def __init__(self, key: Hashable) -> None:
        self.key = key
        self.reads: list[Read] = []
        self.writer: dict[Hashable, int] = {}
        self.written: dict[int, list[Hashable]] = {}


class Inference:
    """Collects the dependencies between transactions, and the anomalies that need no cycle.

    Call `screen_list` or `screen_register` for every key before `link_list` or `link_register` for any: a transaction
    with an unknown outcome counts as committed once any of its writes was read. With `has_dirty_reads`, that proves
    nothing.
    """

    def __init__(self, calls: Sequence[Call], *, has_dirty_reads: bool) -> None:
        self.calls = calls
        self.graph = Graph(len(calls))
        self.anomalies: list[Anomaly] = []
        self.is_committed = [call.outcome == "ok" for call in calls]
        self.initial_values: dict[Hashable, Hashable] = {}
        self._has_dirty_reads = has_dirty_reads

    def report(self, name: str, key: Hashable, text: str, *numbers: int) -> None:
        """Record an anomaly of the given transactions."""
        calls = tuple(self.calls[number] for number in numbers)
        self.anomalies.append(Anomaly(name, f"key {brief(key)}: {text}", calls, key))

    def name(self, number: int) -> str:
        """Return the name of a transaction in explanations."""
        return f"T{self.calls[number].index}"

    def _is_installed(self, accesses: Accesses, reader: int, value: Hashable) -> bool:
        """Return whether a value that was read has a committed writer, and report it if it cannot have one."""
        writer = accesses.writer.get(value)
        if writer is not None and self.calls[writer].outcome != "fail":
            self.is_committed[writer] |= not self._has_dirty_reads
            return self.is_committed[writer]
        seen = f"{self.name(reader)} read {brief(value)}"
        if writer is None:
            self.report("garbage-read", accesses.key, f"{seen}, which nobody wrote", reader)
        else:
            self.report(
                "G1a", accesses.key, f"{seen}, but its writer {self.name(writer)} aborted", writer, reader
            )
        return False

    def _link_writer(self, accesses: Accesses, reader: int, value: Hashable) -> bool:
        """Add the wr edge of a read, and return whether it read the last write of another transaction."""
        key, writer = accesses.key, accesses.writer[value]
        if writer == reader:
            self.report("internal", key, f"{self.name(reader)} read {brief(value)} before writing it", reader)
            return False
        self.graph.edges.append((writer, reader, WR, key, value, value))
        last = accesses.written[writer][-1]
        if last != value:
            text = (
                f"{self.name(reader)} read the intermediate write {brief(value)} of {self.name(writer)}, "
                f"whose last write was {brief(last)}"
            )
            self.report("G1b", key, text, writer, reader)
        return last == value

    def _link_readers(
        self, key: Hashable, version: Any, readers: Sequence[int], later: Mapping[int, Any]
    ) -> None:
        """Add rw edges from the readers of a version to the writers of `later` values."""
        if not readers or not later:
            return
        edges = self.graph.edges
        if only_read := [reader for reader in readers if reader not in later]:
            junction = self.graph.junction()
            edges += [(reader, junction, RW, key, version, None) for reader in only_read]
            edges += [(junction, writer, ONWARD, key, None, value) for writer, value in later.items()]
        # The junction would lead such a reader back to itself. Two of them form a cycle, so one needs all its edges.
        if also_wrote := [reader for reader in readers if reader in later]:
            first = also_wrote[0]
            edges += [
                (first, writer, RW, key, version, new) for writer, new in later.items() if writer != first
            ]
            edges += [
                (other, first, RW, key, version, later[first]) for other in also_wrote if other != first
            ]

    def find_lost_updates(self, accesses: Accesses) -> None:
        """Report transactions that read the same version of a key and then both wrote it."""
        first: dict[Hashable, int] = {}
        for reader, version, _ in accesses.reads:
            if reader in accesses.written and (other := first.setdefault(version, reader)) != reader:
                text = f"{self.name(other)} and {self.name(reader)} both read {shown(version)} and then wrote the key"
                self.report("lost-update", accesses.key, text, other, reader)

    # --- lists ------------------------------------------------------------------------------------------

    def screen_list(self, accesses: Accesses) -> None:
        """Remove from the reads the elements that have no committed writer, and drop reads with duplicates."""
        longest = max((value for _, _, value in accesses.reads), key=len, default=())
        writers = [accesses.writer.get(element) for element in longest]
        is_clean = len(set(longest)) == len(longest) and all(
            writer is not None and self.is_committed[writer] for writer in writers
        )
        installed: set[Hashable] = set()
        kept = []
        for read in accesses.reads:
            reader, version, value = read
            if is_clean and value == longest[: len(value)]:
                kept.append(read)
            elif len(set(value)) < len(value):
                text = f"{self.name(reader)} read {shown(value)}, which has an element twice"
                self.report("duplicate", accesses.key, text, reader)
            else:
                new = [each for each in value if each not in installed]
                installed.update(each for each in new if self._is_installed(accesses, reader, each))
                version, value = (tuple(filter(installed.__contains__, each)) for each in (version, value))
                kept.append((reader, version, value))
        accesses.reads = kept

    def link_list(self, accesses: Accesses) -> None:
        """Add the edges of a list. Its longest read gives the order of appends, and the unread ones follow."""
        key, writer, edges = accesses.key, accesses.writer, self.graph.edges
        reads = [
            read
            for read in accesses.reads
            if not read[1] or self._link_writer(accesses, read[0], read[1][-1])
        ]
        order = self._order_of(accesses)
        if order is None:
            return
        edges += [(writer[a], writer[b], WW, key, a, b) for a, b in pairwise(order) if writer[a] != writer[b]]
        seen = set(order)
        unread = {
            number: values[-1]
            for number, values in accesses.written.items()
            if self.is_committed[number] and values[-1] not in seen
        }
        if order:
            last = writer[order[-1]]
            edges += [
                (last, number, WW, key, order[-1], new) for number, new in unread.items() if number != last
            ]
        for reader, version, _ in reads:
            if len(version) < len(order) and writer[following := order[len(version)]] != reader:
                edges.append((reader, writer[following], RW, key, version, following))
        self._link_readers(
            key, order, [reader for reader, version, _ in reads if len(version) == len(order)], unread
        )

    def _order_of(self, accesses: Accesses) -> tuple[Hashable, ...] | None:
        """Return the longest read, or None if the reads contradict each other or the writers."""
        if not accesses.reads:
            return ()
        witness, _, order = max(accesses.reads, key=lambda read: len(read[2]))
        for reader, _, value in accesses.reads:
            if value != order[: len(value)]:
                text = (
                    f"{self.name(reader)} read {shown(value)} and {self.name(witness)} read {shown(order)}; "
                    "neither is a prefix of the other"
                )
                self.report("incompatible-order", accesses.key, text, reader, witness)
                return None
        counts: dict[int, int] = {}
        for element in order:
            writer = accesses.writer[element]
            counts[writer] = counts.get(writer, -1) + 1
            if accesses.written[writer][counts[writer]] != element:
                text = (
                    f"{self.name(witness)} read {shown(order)}, but {self.name(writer)} appended "
                    f"{brief(accesses.written[writer])} in that order"
                )
                self.report("internal", accesses.key, text, writer, witness)
                return None
        return tuple(order)

    # --- registers --------------------------------------------------------------------------------------

    def screen_register(self, accesses: Accesses, initial: Hashable) -> None:
        """Drop the reads that have no committed writer, except those of the initial value.

        If that is `...`, it is guessed: None if any transaction read None, and otherwise the first value read that
        nobody wrote.
        """
        if initial in accesses.writer:
            self.calls[accesses.writer[initial]].refuse(
                f"{brief(initial)} is the initial value, and the values of a key must be unique"
            )
        if initial is ...:
            unwritten = [value for _, value, _ in accesses.reads if value not in accesses.writer]
            initial = None if not unwritten or None in unwritten else unwritten[0]
            if initial is not None:
                self.initial_values[accesses.key] = initial
        accesses.reads = [
            read
            for read in accesses.reads
            if read[1] == initial or self._is_installed(accesses, read[0], read[1])
        ]

    def link_register(self, accesses: Accesses) -> None:
        """Add the edges of a register. The initial value is first, and a write follows what its transaction read."""
        readers: dict[Hashable, list[int]] = defaultdict(list)
        for reader, value, _ in accesses.reads:
            if value not in accesses.writer or self._link_writer(accesses, reader, value):
                readers[value].append(reader)
        written = accesses.written
        for value, numbers in readers.items():
            writers = numbers if value in accesses.writer else written
            later = {
                each: written[each][-1] for each in writers if each in written and self.is_committed[each]
            }
            if value in accesses.writer:
                self.graph.edges.extend(
                    (accesses.writer[value], each, WW, accesses.key, value, new)
                    for each, new in later.items()
                )
            self._link_readers(accesses.key, value, numbers, later)

    def link_register_in_real_time(self, accesses: Accesses) -> None:
        """Add an rw edge from each reader to the first writer to finish among those that began after its value existed."""
        calls, key = self.calls, accesses.key
        writers = [number for number in accesses.written if self.is_committed[number]]
        starts = [calls[number].invoked for number in writers]
        earliest: list[int] = list(
            accumulate(reversed(writers), partial(min, key=lambda each: calls[each].completed))
        )
        existed = {value: calls[number].completed for value, number in accesses.writer.items()}
        reads = [read for read in accesses.reads if read[1] in existed]
        for reader, value, _ in reads:
            existed[value] = min(existed[value], calls[reader].completed)
        for reader, value, _ in reads:
            remaining = len(writers) - bisect_right(starts, existed[value])
            if remaining and (writer := earliest[remaining - 1]) != reader:
                self.graph.edges.append((reader, writer, RW, key, value, accesses.written[writer][-1]))


def shown(version: Any, most: int = 8) -> str:
    """Format a version. Of a long list it keeps the last elements, because versions differ at the end.

    Examples
    --------
    >>> shown((1, 2, 3), most=2), shown("x")
    ('[..., 2, 3]', "'x'")
    """
    if not isinstance(version, list | tuple):
        return brief(version)
    return f"[{'..., ' * (len(version) > most)}{', '.join(map(brief, version[-most:]))}]"
