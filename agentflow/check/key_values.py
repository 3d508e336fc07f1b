"""Registers and keys made ready for the search: what was seen says what must have happened.

Plain search drowns in appends: ten at once make millions of different strings. But a state matters only if an
operation reads what comes of it. So a state is named by the values read later that it can still become. All states
that lead to no value read are one, `DEAD`.

Law: two states with one name allow the same orders of the operations that remain. A configuration is given
up only when some value that was seen can no longer come about.
"""

from __future__ import annotations

import contextlib
import heapq
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Any

from agentflow.check.history import Operation, brief
from agentflow.check.models import KeyValue
from agentflow.errors import InvalidConfig

DEAD = -1
"""The state that no operation will see."""

READ, WRITE, APPEND, SWAP, MISS = range(5)
"""What an operation does: look, overwrite, append, swap (a cas that wrote), miss (a cas that did not)."""


class ObservedValues:
    """The values that operations saw, and the numbers of the states that lead to them.

    Strings are kept sorted if there are appends (`texts`): those that start with a state stand side by
    side, and its number is made of the first of them and of its length. Other values are `atoms`.
    """

    def __init__(self, values: Sequence[Any], *, appends: bool) -> None:
        self.texts = sorted({value for value in values if isinstance(value, str)}) if appends else []
        self.width = max(map(len, self.texts), default=0) + 1
        self.first_atom = len(self.texts) * self.width
        self.atoms: list[Any] = []
        self._numbers: dict[Hashable, int] = {}
        self._is_text = (str,) if appends else ()
        # With appends, "no value" is a beginning of every string, whether it is seen or not.
        for value in [None, *values] if appends else values:
            if not isinstance(value, self._is_text) and self._atom(value) < 0:
                self._add(value)

    def rank(self, value: Any) -> int:
        """Return the number of a value that was seen."""
        if isinstance(value, self._is_text):
            return bisect_left(self.texts, value)
        return len(self.texts) + self._atom(value)

    def exact(self, value: Any) -> int:
        """Return the state that is this value; `DEAD` if it leads to nothing that was seen."""
        if isinstance(value, self._is_text):
            return self.find(value, 0, 0, len(self.texts))
        atom = self._atom(value)
        return DEAD if atom < 0 else self.first_atom + atom

    def find(self, text: str, start: int, low: int, high: int) -> int:
        """Return the state `start` characters long, shared by values `low` to `high`, with `text` added."""
        texts, stop = self.texts, start + len(text)
        at = bisect_left(texts, text, low, high, key=lambda value: value[start:stop])
        if at == high or texts[at][start:stop] != text:
            return DEAD
        return at * self.width + stop

    def span(self, state: int) -> tuple[int, int]:
        """Return which texts start with this state."""
        low, length = divmod(state, self.width)
        start = self.texts[low][:length]
        high = bisect_left(self.texts, True, low, key=lambda value: not value.startswith(start))
        return low, high

    def is_void(self, state: int) -> bool:
        """Say whether the state is "no value", to which a text can be appended."""
        return state >= self.first_atom and self.atoms[state - self.first_atom] is None

    def _atom(self, value: Any) -> int:
        try:
            return self._numbers.get(value, -1)
        except TypeError:
            return next((at for at, atom in enumerate(self.atoms) if atom == value), -1)

    def _add(self, value: Any) -> None:
        with contextlib.suppress(TypeError):
            self._numbers[value] = len(self.atoms)
        self.atoms.append(value)


class ValueProblem:
    """The operations on one key, in the terms of `search.Problem`.

    Sets of operations are ints, an operation a bit.
    """

    def __init__(self, operations: Sequence[Operation], model: KeyValue) -> None:
        self._code = codes = [_code(each, model) for each in operations]
        self._expected_value = [
            _expected_value(each, code) for each, code in zip(operations, codes, strict=True)
        ]
        self._input = [_input(each, code) for each, code in zip(operations, codes, strict=True)]
        self._observers = [op for op, code in enumerate(codes) if code in (READ, SWAP, MISS)]
        self._appends = APPEND in codes
        self._seen = ObservedValues(
            [self._expected_value[op] for op in self._observers], appends=self._appends
        )
        self._wanted = [DEAD] * len(operations)
        self._target = [
            self._seen.exact(value) if code in (WRITE, SWAP) else DEAD
            for code, value in zip(codes, self._input, strict=True)
        ]
        self._pending = sum(1 << op for op, each in enumerate(operations) if each.is_pending)
        self._span: dict[int, tuple[int, int]] = {}
        self._watch: dict[int, int] = {DEAD: 0}
        self._appended: dict[tuple[int, str], int] = {}
        self._intervals = Intervals(operations, [code in (WRITE, SWAP) for code in codes])
        self.initial: Any = self._seen.exact(model.initial)
        self._find_watchers()
        self._find_origins()
        self._analyze_appends(model.initial)
        self.read_only: Sequence[bool] = [
            code in (READ, MISS) or (code == SWAP and not each.is_pending and _changes_nothing(each))
            for each, code in zip(operations, codes, strict=True)
        ]
        self.swap_keys: Sequence[Hashable] = self._swap_keys()
        self.contradiction = self._find_contradiction()

    # --- the door -----------------------------------------------------------------------------------------

    def step(self, op: int, state: int) -> int | None:
        """Return the state after `op`, or None if its answer does not fit."""
        code = self._code[op]
        if code == APPEND:
            return self._append(state, self._input[op])
        if code == WRITE:
            return self._target[op]
        fits = state == self._wanted[op]
        if code == READ:
            return state if fits else None
        if code == MISS:
            return None if fits else state
        return self._target[op] if fits else None

    def canonical(self, state: int, taken: int, frontier: float) -> int:
        """Forget a state that no remaining operation could see before it is overwritten."""
        watchers = self._watchers(state) & ~taken
        return state if watchers and watchers & self._intervals.near(taken, frontier) else DEAD

    def is_dead_end(self, op: int, before: int, after: int, taken: int, frontier: float) -> bool:
        """Say whether a value that was seen, and is not yet placed, can no longer come about."""
        blind = self._must_match & ~taken & ~self._watchers(after)
        if blind and self._demands[op] & blind:
            return True
        lost = self._watchers(before) & blind
        if lost:
            # What lay beyond the horizon before `op` was out of reach already.
            lost &= self._intervals.near(taken & ~(1 << op), frontier)
        if self._target[op] != DEAD:
            low, served = self._serves(op)
            missed = served & ~(taken >> low)
            if missed:
                lost |= (missed << low) & self._must_match & ~self._intervals.near(taken, frontier)
        while lost:
            observer = (lost & -lost).bit_length() - 1
            low, origins = self._origins(observer)
            if not origins & ~(taken >> low):
                return True
            lost &= lost - 1
        return False

    def is_idle(self, op: int, state: int, taken: int) -> bool:
        """Say whether `op` makes an unseen value, at a moment when the present value is not seen either."""
        if state != DEAD or self._misses & ~taken:
            return False
        code = self._code[op]
        if code == APPEND:
            return op in self._useless
        if code != WRITE:
            return False
        low, served = self._serves(op)
        return not served & ~(taken >> low)

    def urgency(self, op: int, taken: int) -> float:
        """Return the earliest end among the operation and those that could see what it writes."""
        ends = self._intervals.ends
        due = ends[op]
        if self._target[op] != DEAD:
            low, served = self._serves(op)
            for observer in bits(served & ~(taken >> low)):
                due = min(due, ends[low + observer])
        return due

    # --- states -------------------------------------------------------------------------------------------

    def _append(self, state: int, text: str) -> int:
        if state == DEAD:
            return DEAD
        after = self._appended.get((state, text))
        if after is None:
            seen = self._seen
            if state < seen.first_atom:
                low, high = self._span_of(state)
                after = seen.find(text, state % seen.width, low, high)
            else:
                after = seen.exact(text) if seen.is_void(state) else DEAD
            self._appended[state, text] = after
            if after not in self._watch:
                self._watch[after] = self._narrowed(state, after)
        return after

    def _span_of(self, state: int) -> tuple[int, int]:
        span = self._span.get(state)
        if span is None:
            span = self._span[state] = self._seen.span(state)
        return span

    def _watchers(self, state: int) -> int:
        """Return the operations that look for this state, or for one it can become by appending."""
        watchers = self._watch.get(state)
        if watchers is None:
            watchers = self._watch[state] = self._watching_any(self._reachable(state))
        return watchers

    def _narrowed(self, state: int, after: int) -> int:
        """Derive the watchers of a state from those of the one it was appended to.

        Along a chain of appends each value is left behind once, so the whole chain costs one pass.
        """
        inner = self._reachable(after)
        if state >= self._seen.first_atom:
            return self._watching_any(inner)
        low, high = self._span_of(state)
        if len(inner) < (high - low) // 2:
            return self._watching_any(inner)
        left = self._watching_any(range(low, inner.start)) | self._watching_any(range(inner.stop, high))
        return self._watchers(state) & ~left

    def _reachable(self, state: int) -> range:
        """Return the ranks of the values that this state is, or can become by appending."""
        seen = self._seen
        if state == DEAD:
            return range(0)
        if state < seen.first_atom:
            return range(*self._span_of(state))
        rank = len(seen.texts) + state - seen.first_atom
        # "No value" is the first atom when there are texts, so they stand side by side.
        return range(rank + 1) if self._appends and seen.is_void(state) else range(rank, rank + 1)

    def _watching_any(self, ranks: range) -> int:
        watchers = 0
        for rank in ranks:
            watchers |= self._watching[rank]
        return watchers

    # --- what depends on what -----------------------------------------------------------------------------

    def _find_watchers(self) -> None:
        """Find out which operations look for which value."""
        seen = self._seen
        self._rank = [-1] * len(self._code)
        self._watching = [0] * (len(seen.texts) + len(seen.atoms))
        self._must_match = self._misses = 0
        for op in self._observers:
            value = self._expected_value[op]
            self._wanted[op] = seen.exact(value)
            self._rank[op] = rank = seen.rank(value)
            self._watching[rank] |= 1 << op
            if self._code[op] == MISS:
                self._misses |= 1 << op
            else:
                self._must_match |= 1 << op & ~self._pending

    def _find_origins(self) -> None:
        """Find out which writes each value can begin with."""
        made: dict[int, int] = {}
        for op, state in enumerate(self._target):
            if state != DEAD:
                made[state] = made.get(state, 0) | 1 << op
        self._makers = [0] * len(self._watching)
        for state, ops in made.items():
            for rank in self._reachable(state):
                self._makers[rank] |= ops
        self._serving: dict[int, tuple[int, int]] = {}
        self._origin: dict[int, tuple[int, int]] = {}

    def _serves(self, op: int) -> tuple[int, int]:
        """Return the operations that could see what `op` writes, as a set and the number of its first bit."""
        served = self._serving.get(op)
        if served is None:
            served = self._serving[op] = self._intervals.within_reach(op, self._watchers(self._target[op]))
        return served

    def _origins(self, observer: int) -> tuple[int, int]:
        """Return whose writes `observer` could have seen, in the same form."""
        origins = self._origin.get(observer)
        if origins is None:
            makers = self._makers[self._rank[observer]]
            origins = self._origin[observer] = self._intervals.reaching(observer, makers)
        return origins

    def _analyze_appends(self, initial: Any) -> None:
        """Find out which values cannot do without which append."""
        self._demands = [0] * len(self._code)
        self._useless: set[int] = set()
        self._impossible = 0
        if not self._appends:
            return
        pieces = {op: self._input[op] for op, code in enumerate(self._code) if code == APPEND}
        written = [self._input[op] for op, code in enumerate(self._code) if code in (WRITE, SWAP)]
        roots = {"" if value is None else value for value in [initial, *written]}
        roots = {root for root in roots if isinstance(root, str)}
        demands = AppendDependencies(
            self._seen.texts, self._watching, pieces, self._intervals.reach(pieces), roots
        )
        for op, readers in demands.of_piece.items():
            self._demands[op] = readers
        self._useless = demands.useless
        self._impossible = demands.impossible

    def _swap_keys(self) -> list[Hashable]:
        """Mark operations that do the same in every state that matters."""
        keys: list[Hashable] = []
        for op, code in enumerate(self._code):
            what = self._input[op] if code == APPEND else self._target[op]
            keys.append((code, self._wanted[op], what, bool(self._pending >> op & 1)))
        return keys

    def _find_contradiction(self) -> str:
        start = self._reachable(self.initial)
        for op in self._observers:
            if self._must_match >> op & 1:
                rank = self._rank[op]
                if not (self._makers[rank] or rank in start) or self._impossible >> op & 1:
                    return f"{brief(self._expected_value[op])} was seen, but no operations can make it"
        return ""


# --- operations ---------------------------------------------------------------------------------------


def _code(operation: Operation, model: KeyValue) -> int:
    function = operation.function
    if function in model.reads:
        return READ
    if function in model.writes:
        return WRITE
    if function == "append":
        if not isinstance(operation.argument, str):
            raise InvalidConfig(
                f"append takes a string, not {brief(operation.argument)}; use a model of your own",
                field="argument",
            )
        return APPEND
    if function == "cas":
        if not isinstance(operation.argument, tuple | list) or len(operation.argument) != 2:
            raise InvalidConfig(
                f"{operation}: a cas takes a pair, (expected, new), not {brief(operation.argument)}",
                field="argument",
            )
        return SWAP if operation.is_pending or operation.result else MISS
    raise InvalidConfig(
        f"{operation}: {function!r} is not a function of {model!r}; it has get, put, append and cas",
        field="function",
    )


def _expected_value(operation: Operation, code: int) -> Any:
    if code == READ:
        return operation.result
    return operation.argument[0] if code in (SWAP, MISS) else None


def _input(operation: Operation, code: int) -> Any:
    if code in (WRITE, APPEND):
        return operation.argument
    return operation.argument[1] if code == SWAP else None


def _changes_nothing(operation: Operation) -> bool:
    return bool(operation.argument[0] == operation.argument[1])


# --- which operations can observe which write ---------------------------------------------------------------


class Intervals:
    """The intervals of one key's operations, arranged as `search.arrange` does.

    Parameters
    ----------
    operations : sequence of Operation
        Pending ones first, then by invocation.
    overwrites : sequence of bool
        Which of them replace the value.

    Attributes
    ----------
    ends : list of float
        When each returned.
    """

    def __init__(self, operations: Sequence[Operation], overwrites: Sequence[bool]) -> None:
        self._invoked = [each.invoked for each in operations]
        self.ends = [each.returned for each in operations]
        self._optional = sum(each.is_pending for each in operations)
        self._starts = self._invoked[self._optional :]
        sure = [op for op in range(self._optional, len(operations)) if overwrites[op]]
        self._by_end = sorted(sure, key=self.ends.__getitem__)
        self._sure_ends = [self.ends[op] for op in self._by_end]
        # The latest beginning of a sure write among those that end first, and the earliest end among those
        # that begin last: what lies wholly between two instants is found by bisection.
        self._latest_start = list(accumulate((self._invoked[op] for op in self._by_end), max))
        by_start = sorted(sure, key=self._invoked.__getitem__)
        self._begins = [self._invoked[op] for op in by_start]
        self._earliest_end = list(accumulate((self.ends[op] for op in reversed(by_start)), min))[::-1]

    def near(self, taken: int, frontier: float) -> int:
        """Return the operations that could still see the present value.

        The others began after the end of a write that is yet to take effect.
        """
        at = bisect_left(self._sure_ends, frontier)
        by_end = self._by_end
        while at < len(by_end) and taken >> by_end[at] & 1:
            at += 1
        if at == len(by_end):
            return -1
        return (1 << self._optional + bisect_right(self._starts, self._sure_ends[at])) - 1

    def within_reach(self, write: int, watchers: int) -> tuple[int, int]:
        """Return which of `watchers` could see `write`: the first bit's number, and the set from there."""
        horizon = self._horizon(write)
        start = self._invoked[write]
        chosen = [
            op
            for op in bits(watchers & self._begun_by(horizon))
            if op != write and self.ends[op] >= start and self._invoked[op] <= horizon
        ]
        return _window(chosen)

    def reach(self, changes: Iterable[int]) -> dict[int, int]:
        """Return for each change the operations that could see it, and some that see nothing."""
        reach = {}
        over, count = 0, 0
        by_end = sorted(range(self._optional, len(self.ends)), key=self.ends.__getitem__)
        for change in sorted(changes, key=self._invoked.__getitem__):
            start = self._invoked[change]
            while count < len(by_end) and self.ends[by_end[count]] < start:
                over |= 1 << by_end[count]
                count += 1
            reach[change] = self._begun_by(self._horizon(change)) & ~over
        return reach

    def reaching(self, observer: int, makers: int) -> tuple[int, int]:
        """Return which of `makers` could be seen by `observer`, in the same form."""
        at = bisect_left(self._sure_ends, self._invoked[observer])
        threshold = self._latest_start[at - 1] if at else float("-inf")
        end = self.ends[observer]
        chosen = [
            op
            for op in bits(makers & self._begun_by(end))
            if op != observer and self.ends[op] >= threshold and self._invoked[op] <= end
        ]
        return _window(chosen)

    def _horizon(self, change: int) -> float:
        """Return when a write must have taken effect that came wholly after `change`."""
        at = bisect_right(self._begins, self.ends[change])
        return self._earliest_end[at] if at < len(self._begins) else float("inf")

    def _begun_by(self, instant: float) -> int:
        return (1 << self._optional + bisect_right(self._starts, instant)) - 1


def bits(members: int) -> list[int]:
    """List the members of a set.

    Examples
    --------
    >>> bits(0b1011)
    [0, 1, 3]
    """
    listed = []
    while members:
        low = members & -members
        listed.append(low.bit_length() - 1)
        members ^= low
    return listed


def _window(members: list[int]) -> tuple[int, int]:
    if not members:
        return 0, 0
    low = members[0]
    return low, sum(1 << op - low for op in members)


# --- which appends a read depends on ------------------------------------------------------------------------


class AppendDependencies:
    """Which reads need which append.

    Where several appends add the same text, a read needs each of them if it saw the text as often as there
    are appends it could have seen it from.

    Parameters
    ----------
    texts : sequence of str
        The values seen, sorted, each once.
    readers : sequence of int
        For each value, the set of operations that saw it, as bits.
    pieces : mapping
        The text that each append adds.
    reach : mapping
        For each append, the set of operations that could have seen what it added.
    roots : collection of str
        The texts that a value can begin with: what was written, and the initial one.

    Attributes
    ----------
    of_piece : dict
        For each append that some value cannot do without, the operations that saw such a value.
    useless : set
        Appends whose text is in no value that was seen.
    unmade : int
        The operations that saw a value which nothing can build.

    Examples
    --------
    >>> all_of_them = dict.fromkeys([3, 4], 0b111)
    >>> demands = AppendDependencies(["a", "ab", "x"], [0b001, 0b010, 0b100], {3: "b", 4: "z"}, all_of_them, ["", "a"])
    >>> demands.of_piece, demands.useless, demands.impossible
    ({3: 2}, {4}, 4)
    """

    def __init__(
        self,
        texts: Sequence[str],
        readers: Sequence[int],
        pieces: Mapping[int, str],
        reach: Mapping[int, int],
        roots: Collection[str],
    ) -> None:
        suppliers: dict[str, list[int]] = {}
        for op, text in pieces.items():
            suppliers.setdefault(text, []).append(op)
        self._pieces = {text for text in suppliers if text}
        self._lengths = sorted({len(text) for text in self._pieces})
        self._roots = set(roots)
        self._wanted: dict[str, list[int]] = {}
        """For each text, the operations that cannot do without one of it, without two, ..."""
        self.impossible = 0
        longest = []
        for ranks in _families(texts):
            longest.append(texts[ranks[-1]])
            self._follow(longest[-1], {len(texts[rank]): readers[rank] for rank in ranks})
        self.of_piece: dict[int, int] = {}
        for text, wanted in self._wanted.items():
            self._share_out(wanted, {op: reach[op] for op in suppliers[text]})
        unused = {text for text in self._pieces if not any(text in value for value in longest)}
        self.useless = {op for op, text in pieces.items() if text in unused}

    def _follow(self, value: str, ends: dict[int, int]) -> None:
        """Trace every way to build `value`, whose prefixes of lengths `ends` were seen."""
        queue = sorted({len(root) for root in self._roots if value.startswith(root)})
        reached = set(queue)
        furthest = queue[-1] if queue else 0
        sure: list[tuple[int, str]] = []
        while queue:
            at = heapq.heappop(queue)
            found = {value[at : at + length] for length in self._lengths} & self._pieces
            if at >= furthest and len(found) == 1:
                # No way leads past `at`, and one leads on.
                sure += ((at + len(piece), piece) for piece in found)
            for to in (at + len(piece) for piece in found):
                furthest = max(furthest, to)
                if to not in reached:
                    reached.add(to)
                    heapq.heappush(queue, to)
        for end, readers in ends.items():
            if end not in reached:
                self.impossible |= readers
        self._count(sure, ends)

    def _count(self, sure: list[tuple[int, str]], ends: dict[int, int]) -> None:
        """Note how often each text is in the values that end at `ends`, as far as that is sure."""
        left = Counter(piece for _, piece in sure)
        rest = sorted(ends)
        readers = 0
        for at, piece in reversed(sure):
            while rest and rest[-1] >= at:
                readers |= ends[rest.pop()]
            wanted = self._wanted.setdefault(piece, [])
            wanted += [0] * (left[piece] - len(wanted))
            left[piece] -= 1
            wanted[left[piece]] |= readers

    def _share_out(self, wanted: list[int], reach: dict[int, int]) -> None:
        """Compare how often a text is wanted with how often it could be had."""
        had = [0] * (len(wanted) + 1)
        for readers in reach.values():
            for count in range(len(wanted), 0, -1):
                had[count] |= had[count - 1] & readers
            had[0] |= readers
        every = 0
        for count, readers in enumerate(wanted):
            self.impossible |= readers & ~had[count]
            every |= readers & ~had[count + 1]
        for op, readers in reach.items():
            if every & readers:
                self.of_piece[op] = every & readers


def _families(texts: Sequence[str]) -> Iterator[list[int]]:
    """Split sorted texts into runs in which each is a prefix of the next."""
    family: list[int] = []
    for rank, text in enumerate(texts):
        family.append(rank)
        if rank + 1 == len(texts) or not texts[rank + 1].startswith(text):
            yield family
            family = []
