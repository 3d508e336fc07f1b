"""The models below sequential consistency: textbook histories, their definitions by brute force, and long histories."""

from collections import Counter
from itertools import combinations, permutations

import pytest
from consistency_histories import drawn, of_store, written
from msgspec.structs import replace

import agentflow as af
from agentflow.check import Operation
from agentflow.check.consistency import CONSISTENCIES

SHORT = dict(
    zip(["lin", "seq", "c+", "causal", "pram", "ryw", "mr", "mw", "wfr"], CONSISTENCIES, strict=True)
)
WEAK = CONSISTENCIES[2:]


def outcome(history, consistency):
    return af.check_history(history, "kv", consistency=consistency).outcome


def kept_by(history):
    return {short for short, name in SHORT.items() if outcome(history, name) == "ok"}


# --- examples that tell neighbours apart --------------------------------------------------------------------

PHOTO = "A:w(x)1 A:w(y)1 B:r(y)1 B:r(x)0"
REPLY = "A:w(x)1 B:r(x)1 B:w(y)1 C:r(y)1 C:r(x)0"


@pytest.mark.parametrize(
    ("text", "lost"),
    [
        pytest.param("A:w(x)1 B:r(x)1", "", id="a fresh read"),
        pytest.param("A:w(x)1 B:r(x)0 B:r(x)1", "lin", id="a stale read"),
        pytest.param("A:w(x)1 B:w(y)1 A:r(y)0 B:r(x)0", "lin seq", id="each misses the other's write"),
        pytest.param("A:w(x)1 B:w(y)1 C:r(x)1 C:r(y)0 D:r(y)1 D:r(x)0", "lin seq", id="independent reads"),
        pytest.param("A:w(x)1 B:w(x)2 A:r(x)2 B:r(x)1", "lin seq c+", id="replicas swap their values"),
        pytest.param(
            "A:w(x)1 B:w(x)2 C:r(x)1 C:r(x)2 D:r(x)2 D:r(x)1",
            "lin seq c+",
            id="concurrent writes in two orders",
        ),
        pytest.param(
            "A:w(z)1 A:w(x)1 A:w(y)1 B:w(x)2 B:r(z)0 B:r(y)1 B:r(x)2", "lin seq", id="the last writer wins"
        ),
        pytest.param(REPLY, "lin seq c+ causal wfr", id="a reply without its question"),
        pytest.param(
            "A:w(x)1 B:r(x)1 B:w(x)2 C:r(x)2 C:r(x)1", "lin seq c+ causal wfr", id="related writes in reverse"
        ),
        pytest.param(
            "A:w(x)1 B:r(x)1 B:w(y)1 C:r(y)1 C:w(x)2 D:r(x)2 D:r(x)1", "lin seq c+ causal wfr", id="through y"
        ),
        pytest.param(
            "A:r(x)1 A:w(y)1 B:r(y)1 B:w(x)1", "lin seq c+ causal wfr", id="each write causes the other"
        ),
        pytest.param(
            "A:w(z)1 A:w(x)1 B:r(x)1 B:w(y)1 C:r(y)1 C:r(z)0", "lin seq c+ causal", id="only transitively"
        ),
        pytest.param(
            "A:w(x)1 B:w(x)2 A:r(x)2 A:r(x)1", "lin seq c+ causal pram", id="a process changes its mind"
        ),
        pytest.param(
            "A:w(x)1 A:w(y)2 B:r(y)2 B:w(x)3 B:r(x)1",
            "lin seq c+ causal pram",
            id="each key has its own winner",
        ),
        pytest.param("A:w(x)1 A:r(x)0", "lin seq c+ causal pram ryw", id="an own write is missed"),
        pytest.param("A:w(x)1 A:w(x)2 A:r(x)1", "lin seq c+ causal pram ryw", id="an own write is undone"),
        pytest.param("A:w(x)1 B:r(x)1 B:r(x)0", "lin seq c+ causal pram mr", id="a value disappears"),
        pytest.param(
            "A:w(x)1 B:w(x)2 C:r(x)1 C:r(x)2 C:r(x)1", "lin seq c+ causal pram mr", id="a value returns"
        ),
        pytest.param(PHOTO, "lin seq c+ causal pram mw", id="an album without its photo"),
        pytest.param(
            "A:w(x)1 A:w(x)2 B:r(x)2 B:r(x)1", "lin seq c+ causal pram mr mw", id="one's writes in reverse"
        ),
        pytest.param("A:r(x)7", " ".join(SHORT), id="a value from nowhere"),
        pytest.param("A:r(x)1 A:w(x)1", " ".join(SHORT), id="an own write is read beforehand"),
    ],
)
def test_a_textbook_history_loses_exactly_these_models(text, lost):
    assert set(SHORT) - kept_by(written(text)) == set(lost.split())


# --- the definitions, by brute force ------------------------------------------------------------------------


def compose(first, second):
    return {(a, d) for a, b in first for c, d in second if b == c}


def closure(pairs):
    while not (more := compose(pairs, pairs)) <= pairs:
        pairs = pairs | more
    return pairs


class Relations:
    """The relations of a history, as sets of pairs of operations."""

    def __init__(self, history):
        self.reads = [each for each in history if each.function == "read"]
        self.writes = [each for each in history if each.function == "write"]
        self.processes = {each.process for each in history}
        self.session = {
            (a, b) for a, b in combinations(history, 2) if a.process == b.process and a.returned <= b.invoked
        }
        self.reads_from = {
            (w, r) for w in self.writes for r in self.reads if (w.key, w.argument) == (r.key, r.result)
        }
        self.causal = closure(self.session | self.reads_from)
        self.source = {r: w for w, r in self.reads_from}

    def among_writes(self, pairs):
        return {(a, b) for a, b in pairs if a.function == b.function == "write"}

    def visible(self, consistency):
        """Return the pairs of a write and a read that must see it."""
        read_before = compose(self.reads_from, self.session)
        if consistency in ("monotonic-writes", "writes-follow-reads"):
            step = self.session if consistency == "monotonic-writes" else read_before
            follows = closure(self.among_writes(step))
            in_reverse = {(w, r) for w, r in read_before if (self.source.get(r), w) in follows}
            return compose(follows, read_before) | in_reverse
        return {
            "read-your-writes": self.session,
            "monotonic-reads": read_before,
            "pram": self.session | read_before | compose(self.session, read_before),
        }.get(consistency, self.causal)

    def has_arbitration(self, reads, order, visible):
        """Return whether an order of the writes makes each of these reads return the last one that it sees."""
        if any(a == b for a, b in order):
            return False
        required = self.among_writes(order)
        seen = {
            r: [w for w in self.writes if w.key == r.key and ((w, r) in visible or self.source.get(r) == w)]
            for r in reads
        }
        return any(
            all(writes.index(a) < writes.index(b) for a, b in required)
            and all(max(seen[r], key=writes.index, default=None) == self.source.get(r) for r in reads)
            for writes in permutations(self.writes)
        )

    def has(self, consistency):
        visible = self.visible(consistency)
        if consistency == "causal+":
            return self.has_arbitration(self.reads, self.causal, visible)
        for process in self.processes:
            own = {(w, r) for w, r in self.reads_from if r.process == process}
            order = self.among_writes(self.session | compose(own, self.session))
            if consistency not in ("causal", "pram"):
                order = {(a, b) for a, b in order if a.key == b.key}
            if consistency in ("causal", "writes-follow-reads"):
                order |= self.among_writes(compose(self.reads_from, self.session))
            order = closure(order)
            if not self.has_arbitration([r for r in self.reads if r.process == process], order, visible):
                return False
        return True

    def has_views(self, order):
        """Return whether each process can order its reads and all writes, as in causal memory or in PRAM."""
        return all(
            self.has_serial_order([*self.writes, *(r for r in self.reads if r.process == process)], order, {})
            for process in self.processes
        )

    def has_serial_order(self, left, order, values):
        return not left or any(
            self.has_serial_order(
                [other for other in left if other is not each],
                order,
                values | {each.key: each.argument} if each.function == "write" else values,
            )
            for each in left
            if not any((other, each) in order for other in left)
            and (each.function == "write" or values.get(each.key) == each.result)
        )

    def is_weakly_causal(self):
        """The weakest of the three causal models of Bouajjani et al., in which each read has an order of its own."""
        return all(self.has_arbitration([r], self.causal, self.causal) for r in self.reads)


def few_writes(seeds):
    histories = ((seed, drawn(seed)) for seed in seeds)
    return [(seed, each) for seed, each in histories if 0 < sum(op.function == "write" for op in each) <= 5]


SEEDS = [
    pytest.param(range(400), id="few"),
    pytest.param(range(400, 12_000), id="many", marks=pytest.mark.slow),
]


@pytest.mark.parametrize("seeds", SEEDS)
def test_each_model_agrees_with_its_definition(seeds):
    outcomes = Counter()
    for seed, history in few_writes(seeds):
        relations = Relations(history)
        for consistency in WEAK if relations.reads else ():
            expected = "ok" if relations.has(consistency) else "violated"
            assert outcome(history, consistency) == expected, (seed, consistency)
            outcomes[consistency, expected] += 1
    assert len(outcomes) == 2 * len(WEAK)


@pytest.mark.parametrize("seeds", SEEDS)
def test_the_models_lie_between_those_of_the_literature(seeds):
    for seed, history in few_writes(seeds):
        relations = Relations(history)
        if not relations.reads:
            continue
        is_sequential = relations.has_serial_order(history, relations.session, {})
        assert (outcome(history, "sequential") == "ok") == is_sequential, seed
        if outcome(history, "causal") == "ok":
            assert relations.is_weakly_causal(), seed
        else:
            assert not relations.has_views(relations.causal), seed
        if relations.has_views(relations.session):
            assert outcome(history, "pram") == "ok", seed


IMPLIES = {"lin": "seq", "seq": "c+", "c+": "causal", "causal": "pram wfr", "pram": "ryw mr mw"}


@pytest.mark.parametrize("seeds", SEEDS)
def test_what_passes_a_stronger_model_passes_the_weaker(seeds):
    for seed in seeds:
        kept = kept_by(drawn(seed, longest=14))
        for stronger in kept & IMPLIES.keys():
            assert set(IMPLIES[stronger].split()) <= kept, (seed, stronger)


def test_operations_of_one_process_that_touch_keep_their_order_on_the_whole_ladder():
    history = [Operation("a", "write", 1, None, 0, 1), Operation("a", "read", None, None, 1, 2)]
    assert kept_by(history) == {"mr", "mw", "wfr"}
    assert "lin" in kept_by([history[0], replace(history[1], process="b")])


def test_a_write_without_a_reply_need_not_be_seen_by_its_own_process_until_it_has_been():
    write, *reads = written("A:w(x)1 A:r(x)0 A:r(x)1 A:r(x)0")
    history = [replace(write, returned=float("inf")), *reads]
    assert kept_by(history[:3]) == set(SHORT)
    assert kept_by(history) == {"ryw", "mw", "wfr"}


# --- what cannot be decided ---------------------------------------------------------------------------------


@pytest.mark.parametrize("consistency", WEAK)
def test_a_read_that_does_not_identify_its_write_makes_the_verdict_unknown(consistency):
    twice = af.check_history(written("A:w(x)1 B:w(x)1 C:r(x)1"), "kv", consistency=consistency)
    assert (twice.outcome, "any of 2 writes" in twice.explanation) == ("unknown", True)
    again = af.check_history(written("A:w(x)1 C:r(x)1"), "kv", consistency=consistency, initial=1)
    assert (again.outcome, "the initial value or a write" in again.explanation) == ("unknown", True)


@pytest.mark.parametrize("call", [("cas", (1, 2), True), ("cas", (5, 2), False), ("append", "a", None)])
def test_other_functions_make_the_verdict_unknown_but_hide_no_violation(call):
    other = Operation("C", *call, 20, 21, "z")
    assert outcome([*written("A:w(z)1"), other], "causal") == "unknown"
    assert outcome([*written(f"{PHOTO} A:w(z)1"), other], "causal") == "violated"


def test_values_that_repeat_hide_no_violation_elsewhere():
    assert outcome(written(f"A:w(z)1 B:w(z)1 C:r(z)1 {PHOTO}"), "causal") == "violated"


def test_values_may_be_lists_sets_and_dicts():
    wrap = {None: None, 1: {"photos": [{1}]}}
    history = [
        replace(each, argument=wrap[each.argument], result=wrap[each.result]) for each in written(PHOTO)
    ]
    assert kept_by(history) == {"ryw", "mr", "wfr"}


# --- long histories -----------------------------------------------------------------------------------------


def test_a_long_history_of_a_store_has_the_models_of_that_store():
    assert kept_by(of_store(1, 1500)) >= set(SHORT) - {"lin", "seq"}
    assert kept_by(of_store(1, 1500, converges=False)) == set(SHORT) - {"lin", "seq", "c+"}
    assert kept_by(of_store(1, 1500, is_causal=False)) == {"ryw", "mr"}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("converges", [True, False])
def test_the_processes_of_a_long_history_may_be_listed_one_after_the_other(converges):
    history = of_store(2, 600, converges=converges)
    listed = sorted(history, key=lambda each: each.process)
    listed = [replace(each, invoked=at, returned=at) for at, each in enumerate(listed)]
    assert [outcome(listed, each) for each in WEAK] == [outcome(history, each) for each in WEAK]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("consistency", ["sequential", "causal", "writes-follow-reads"])
def test_a_violation_that_spans_a_long_history_is_shown_by_its_own_operations(consistency):
    history = of_store(3, 3000, lag=0)
    for at, each in enumerate(written(REPLY)):
        history.append(
            replace(
                each, process="ABC".index(each.process), invoked=1200 * at + 1.2, returned=1200 * at + 1.4
            )
        )
    verdict = af.check_history(history, "kv", consistency=consistency)
    assert 3 <= len(verdict.evidence) <= 5
    assert verdict.first_bad.key == "x"
