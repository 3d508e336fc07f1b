"""Checks causal consistency, PRAM and the four session guarantees on a history of reads and writes.

The models are stated as Viotti and Vukolić do ("Consistency in non-transactional distributed storage systems", 2016):
each read returns the last of the writes to its key that are *visible* to it, in some *arbitration* order. A `Guarantee`
says which writes must be visible. Except under `causal+`, each process may have its own arbitration order, as in causal
memory (Ahamad et al. 1995), so concurrent writes may be seen in different orders.

The session guarantees make visible what those of Terry et al. (1994) do. Under `monotonic-writes` and
`writes-follow-reads`, a read also must not return a write that precedes, in that sense, one that its process has read
of the same key.

A process's arbitration order keeps the order of every process's writes, and puts its own after those that it had read.
Unlike Terry's, each guarantee assumes this much, so that to read a process's second write and then its first is to go
back. The four guarantees ask it only within each key, and `writes-follow-reads` also puts every write after those that
its writer had read. `causal` keeps the whole causal order. `causal+` demands one such order for all: that is the causal
convergence of Bouajjani et al. (2017), which COPS provides.

So `causal` accepts both causal convergence and causal memory, of which neither implies the other. Unlike the weakest
model of Bouajjani et al., it forbids a process to read 1, 2 and 1 again. Likewise, `pram` accepts Lipton and Sandberg's
PRAM (1988), and also a store whose last writer wins. Such a store can give b the history
`w(x,2) r(z)=None r(y)=1 r(x)=2` while a does `w(z,1) w(x,1) w(y,1)`, which both classic models reject.

If no value is written twice to a key, every read identifies its write, and the check needs no search (Bouajjani, Enea,
Guerraoui and Hamza, "On verifying causal consistency", 2017). A read shows that all other visible writes to its key
come before the one that it returned. The history is valid unless those *conflicts* close a cycle with the order of the
processes and the reads, or a read of the initial value has a visible write.

Each process's view is followed once, so the time is proportional to operations times processes. The concurrent
operations of one process count as several processes.
"""

from __future__ import annotations

import graphlib
from bisect import bisect_left, bisect_right, insort
from collections import defaultdict, deque
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, Final, NamedTuple

from agentflow.check.histories.history import Operation
from agentflow.check.histories.process_order import events


class Guarantee(NamedTuple):
    """Which writes must be visible to a read.

    Attributes
    ----------
    own_writes, own_reads : bool
        Those that its process has made, and those that its process has read.
    follows_writes, follows_reads : bool
        Those that a write *follows*, once its process has read that write: what the writer had written before, and what
        the writer had read before. This is transitive.
    orders_keys : bool
        Whether the arbitration order keeps the order of a process across keys, and not only for each key.
    is_convergent : bool
        Whether all processes share one arbitration order.
    """

    own_writes: bool = False
    own_reads: bool = False
    follows_writes: bool = False
    follows_reads: bool = False
    orders_keys: bool = False
    is_convergent: bool = False

    def implies(self, other: Guarantee) -> bool:
        """Return whether every history that has this guarantee has the other too."""
        return all(mine or not theirs for mine, theirs in zip(self, other, strict=True))


_PRAM: Final = Guarantee(own_writes=True, own_reads=True, follows_writes=True, orders_keys=True)
_CAUSAL: Final = _PRAM._replace(follows_reads=True)

GUARANTEES: Final = {
    "causal+": _CAUSAL._replace(is_convergent=True),
    "causal": _CAUSAL,
    "pram": _PRAM,
    "read-your-writes": Guarantee(own_writes=True),
    "monotonic-reads": Guarantee(own_reads=True),
    "monotonic-writes": Guarantee(follows_writes=True),
    "writes-follow-reads": Guarantee(follows_reads=True),
}

INITIAL: Final = -1
"""The source of a read of the initial value."""


def violations(graph: CausalGraph, guarantee: Guarantee) -> Iterator[list[int]]:
    """Yield the positions of operations that violate a guarantee, at most once for each process and once for all."""
    arbitration = _Arbitration(graph, guarantee)
    shared: Conflicts = {}
    for process in graph.readers:
        conflicts = shared if guarantee.is_convergent else {}
        for read, writes in _View(graph, guarantee).visible_to_reads(process):
            source = graph.sources[read]
            if source == INITIAL and writes:
                yield graph.chain(max(writes), read, guarantee)
                break
            for write in writes - {source}:
                conflicts.setdefault(source, {}).setdefault(write, read)
        else:
            if not guarantee.is_convergent and (cycle := arbitration.cycle(conflicts, process)):
                yield cycle
    if guarantee.is_convergent and (cycle := arbitration.cycle(shared, None)):
        yield cycle


Conflicts = dict[int, dict[int, int]]
"""For each write, the writes that must come before it, each with a read that shows this."""


class _Event(NamedTuple):
    op: int
    is_return: bool


class CausalGraph:
    """The order of each process and the source of each read. Operations are given by their positions.

    The invocations and returns are numbered so that the order of a process always leads forwards. So does the edge from a
    write to its reads, unless it is part of a cycle or waits for one.

    Parameters
    ----------
    operations : sequence of Operation
        Completed reads, and writes, sorted by time.
    sources : mapping
        For each read, its write or `INITIAL`.
    """

    def __init__(self, operations: Sequence[Operation], sources: Mapping[int, int]) -> None:
        self.operations, self.sources = operations, sources
        self.keys = [each.key for each in operations]
        self.processes = [each.process for each in operations]
        self.readers = list(dict.fromkeys(self.processes[read] for read in sources))
        self.events: list[_Event] = []
        self.events_of: defaultdict[Hashable, list[_Event]] = defaultdict(list)
        self.invocation = [0] * len(operations)
        self.completion = [2 * len(operations)] * len(operations)
        self._completed: defaultdict[Hashable, list[int]] = defaultdict(list)
        """The completed operations of each process, in order of return."""
        self._earlier = [0] * len(operations)
        """For each operation, how many of those precede it."""
        for op, is_return in self._reads_after_writes():
            self._add_event(op, is_return)

    def _reads_after_writes(self) -> Iterator[tuple[int, bool]]:
        """Yield the events by time, but hold a process back while its read waits for the invocation of its write.

        That happens if the processes have their own clocks, or are listed one after the other.
        """
        held: defaultdict[Hashable, deque[tuple[int, bool]]] = defaultdict(deque)
        waiting: defaultdict[int, list[Hashable]] = defaultdict(list)
        invoked = {INITIAL}
        for event in events(self.operations):
            process = self.processes[event[0]]
            held[process].append(event)
            ready = [process] if len(held[process]) == 1 else []
            for each in ready:
                queue = held[each]
                while queue:
                    op, is_return = queue[0]
                    if is_return and self.sources.get(op, INITIAL) not in invoked:
                        waiting[self.sources[op]].append(each)
                        break
                    yield queue.popleft()
                    invoked.add(op)
                    ready += waiting.pop(op, ())
        for queue in held.values():
            yield from queue

    def _add_event(self, op: int, is_return: bool) -> None:
        completed = self._completed[self.processes[op]]
        event = _Event(op, is_return)
        if is_return:
            self.completion[op] = len(self.events)
            completed.append(op)
        else:
            self.invocation[op] = len(self.events)
            self._earlier[op] = len(completed)
        self.events.append(event)
        self.events_of[self.processes[op]].append(event)

    def followed_by(
        self, writes: Iterable[int], guarantee: Guarantee, visited: dict[Hashable, int], since: int = 0
    ) -> Iterator[tuple[int, int, int]]:
        """Yield the writes that some writes follow, the nearest first.

        Each comes with the operation by which its follower's process knew of it, and that follower. `visited` counts
        the operations of each process that earlier calls have covered, and is updated. Those that returned before the
        event `since` are skipped.
        """
        sources, follows_writes, follows_reads = (
            self.sources,
            guarantee.follows_writes,
            guarantee.follows_reads,
        )
        followers = list(writes)
        for follower in followers:
            process, stop = self.processes[follower], self._earlier[follower]
            completed = self._completed[process]
            if (start := visited.get(process)) is None:
                start = bisect_left(completed, since, key=self.completion.__getitem__)
            if start >= stop:
                continue
            visited[process] = stop
            for op in completed[start:stop]:
                source = sources.get(op)
                if source is None:
                    if follows_writes:
                        yield op, op, follower
                elif follows_reads and source != INITIAL:
                    followers.append(source)
                    yield source, op, follower

    def chain(self, write: int, read: int, guarantee: Guarantee) -> list[int]:
        """Return a read, a write that is visible to it, and the fewest operations that make it so."""
        earlier = self._completed[self.processes[read]][: self._earlier[read]]
        if guarantee.own_writes and write in earlier:
            return [write, read]
        reads_of = {self.sources[op]: op for op in earlier if self.sources.get(op, INITIAL) != INITIAL}
        if guarantee.own_reads and write in reads_of:
            return [write, reads_of[write], read]
        if steps := self._steps(write, reads_of, guarantee):
            return [write, *steps, reads_of[steps[-1]], read]
        # The process has read this write, and then one that it follows.
        return [*self._steps(self.sources[read], [write], guarantee), reads_of[write], read]

    def _steps(self, write: int, ends: Collection[int], guarantee: Guarantee) -> list[int]:
        """Return the operations that lead from a write to the nearest of `ends` that follows it, or none."""
        next_steps: dict[int, tuple[int, int]] = {}
        for followed, op, follower in self.followed_by(ends, guarantee, {}):
            next_steps.setdefault(followed, (op, follower))
        steps: list[int] = []
        while write in next_steps:
            steps += next_steps[write]
            write = steps[-1]
            if write in ends:
                break
        return steps


class _Arbitration:
    """What an arbitration order must keep besides the conflicts, as a graph of the invocations and returns.

    A write comes after the earlier writes of its process, and after the writes that its process has read. Unless writes
    follow reads, the latter counts only for the process whose order it is.
    """

    def __init__(self, graph: CausalGraph, guarantee: Guarantee) -> None:
        self._graph, self._guarantee = graph, guarantee
        self._previous: list[tuple[int, int]] = []
        """For each event, the last return of a write and of a read that it comes after, or -1."""
        last_write: dict[Hashable, int] = {}
        last_read: dict[Hashable, int] = {}
        for at, (op, is_return) in enumerate(graph.events):
            process = graph.processes[op]
            writes = process if guarantee.orders_keys else (process, graph.keys[op])
            reads = process if guarantee.follows_reads else writes
            self._previous.append((last_write.get(writes, -1), last_read.get(reads, -1)))
            if is_return and op in graph.sources:
                last_read[reads] = at
            elif is_return:
                last_write[writes] = at
        self._backward_reads = [
            read
            for read, write in graph.sources.items()
            if write != INITIAL and graph.invocation[write] > graph.completion[read]
        ]

    def cycle(self, conflicts: Conflicts, reader: Hashable) -> list[int]:
        """Return the operations that make the order of a process cyclic, or none."""
        graph = self._graph
        # Every event of a cycle lies under one of its backward edges. They are few and short unless replicas lag far behind.
        spans = [
            (graph.invocation[later], max(map(graph.invocation.__getitem__, earlier)))
            for later, earlier in conflicts.items()
        ]
        spans += [
            (graph.completion[read], graph.invocation[graph.sources[read]])
            for read in self._backward_reads
            if self._counts(read, reader)
        ]
        for first, last in _merged(spans):
            window = {at: self._predecessors(at, conflicts, reader) for at in range(first, last + 1)}
            try:
                graphlib.TopologicalSorter(window).prepare()
            except graphlib.CycleError as error:
                return self._operations_on(error.args[1], conflicts)
        return []

    def _counts(self, read: int, reader: Hashable) -> bool:
        return self._guarantee.follows_reads or self._graph.processes[read] == reader

    def _predecessors(self, event: int, conflicts: Conflicts, reader: Hashable) -> list[int]:
        graph = self._graph
        (op, is_return), (last_write, last_read) = graph.events[event], self._previous[event]
        source = graph.sources.get(op)
        if source is None and is_return:
            return [last_write, graph.invocation[op]]
        if source is None:
            return [last_write, last_read, *(graph.invocation[write] for write in conflicts.get(op, ()))]
        if is_return and source != INITIAL and self._counts(op, reader):
            return [last_read, graph.invocation[source]]
        return [last_read]

    def _operations_on(self, cycle: list[int], conflicts: Conflicts) -> list[int]:
        """Return the operations behind the edges of a cycle. The order of a process needs none in between."""
        found: list[int] = []
        for first, second in pairwise(self._graph.events[at] for at in cycle):
            if first.is_return or first.op == second.op:
                continue
            if second.is_return:
                found += [first.op, second.op]
            else:
                read = conflicts[second.op][first.op]
                found += [second.op, *self._graph.chain(first.op, read, self._guarantee)]
        return found


def _merged(spans: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """Join the spans that overlap, and drop those that end before they begin."""
    merged: list[tuple[int, int]] = []
    for first, last in sorted(span for span in spans if span[0] < span[1]):
        if merged and first <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(merged[-1][1], last)
        else:
            merged.append((first, last))
    return merged


class _View:
    """The writes that must be visible to one process, as they accumulate."""

    def __init__(self, graph: CausalGraph, guarantee: Guarantee) -> None:
        self._graph, self._guarantee = graph, guarantee
        self._latest: defaultdict[Any, set[int]] = defaultdict(set)
        """The visible writes to each key, without those that are known to come before another of them."""
        self._visited: dict[Hashable, int] = {}
        self._follows = guarantee.follows_writes or guarantee.follows_reads
        self._followed: set[int] = set()
        self._read: defaultdict[Any, list[int]] = defaultdict(list)
        """The writes to each key that the process has read, in order of invocation."""

    def visible_to_reads(self, process: Hashable) -> Iterator[tuple[int, set[int]]]:
        """Yield each read of the process with the latest writes to its key that are visible to it."""
        graph, guarantee = self._graph, self._guarantee
        replaced: dict[int, set[int]] = {}
        for op, is_return in graph.events_of[process]:
            key, source = graph.keys[op], graph.sources.get(op)
            if source is None:
                if is_return and guarantee.own_writes:
                    self._latest[key].add(op)
            elif not is_return:
                replaced[op] = self._without_overwritten(self._latest[key])
                self._latest[key] = {source} if source in replaced[op] else set(replaced[op])
                yield op, replaced[op] | self._read_followers(source, key)
            elif source != INITIAL:
                self._learn(source, key, replaced.pop(op))

    def _learn(self, source: int, key: Any, replaced: set[int]) -> None:
        """Take in a read that has returned. It put the `replaced` writes before its source."""
        graph, latest = self._graph, self._latest
        if self._guarantee.own_reads:
            latest[key] -= replaced
            latest[key].add(source)
        if not self._follows:
            return
        writes = [write for write, _, _ in graph.followed_by([source], self._guarantee, self._visited)]
        for write in writes:
            latest[graph.keys[write]].add(write)
        if not self._guarantee.own_reads:
            self._followed.update(writes)
            insort(self._read[key], source, key=graph.invocation.__getitem__)

    def _without_overwritten(self, writes: set[int]) -> set[int]:
        """Drop each write that precedes another in the order of its process."""
        graph = self._graph
        last: defaultdict[Hashable, int] = defaultdict(int)
        for write in writes:
            last[graph.processes[write]] = max(last[graph.processes[write]], graph.invocation[write])
        return {write for write in writes if graph.completion[write] > last[graph.processes[write]]}

    def _read_followers(self, source: int, key: Any) -> set[int]:
        """Return a write to the key that the process has read and that follows `source`, if there is one.

        Without monotonic reads, a process may lose sight of a write. But to read the one that it follows instead is to see
        the two in the wrong order.
        """
        if source not in self._followed:
            return set()
        graph, read = self._graph, self._read[key]
        visited: dict[Hashable, int] = {}
        since = graph.invocation[source]
        for follower in read[bisect_right(read, since, key=graph.invocation.__getitem__) :]:
            if any(
                each[0] == source for each in graph.followed_by([follower], self._guarantee, visited, since)
            ):
                return {follower}
        return set()
