"""What the picture of a history says, read back from its SVG."""

import itertools
import random
import re
from collections import Counter
from datetime import UTC, datetime
from typing import NamedTuple

import pytest
from msgspec.structs import replace
from picture_text import Reader, find_overlapping

import agentflow as af
from agentflow.check.histories.history import FOREVER, History, Operation
from agentflow.check.histories.witness import Reason

LADDER = ("linearizable", "sequential", "causal+", "causal", "pram", "read-your-writes")
LINES = {
    "ink none": (Reason.PROCESS, "process order"),
    "ink dot none": (Reason.REAL_TIME, "returned before the other began"),
    "blue none": (Reason.READS_FROM, "write is read by"),
    "badline dash none": (Reason.MISSES, "read misses this write"),
    "badline none": (Reason.OLDER, "a read needs this order"),
}


class Box(NamedTuple):
    left: float
    right: float
    top: float
    bottom: float
    look: str

    def holds(self, x, y):
        return self.left - 0.2 <= x <= self.right + 0.2 and self.top - 0.2 <= y <= self.bottom + 0.2


def points_of(path):
    numbers = [float(each) for each in re.findall(r"-?[\d.]+", path.get("d"))]
    return list(zip(numbers[::2], numbers[1::2], strict=True))


class Seen:
    """The shapes of a picture. Only the tooltip of a bar is trusted, to tell which operation it stands for."""

    def __init__(self, verdict, **options):
        self.witness = verdict.witness
        self.reader = Reader(verdict.diagram(**options).svg())
        self.chart = self.reader.root.find("{*}g")
        self.texts = [(each.text, float(each.get("x")), float(each.get("y"))) for each in self.all("text")]
        positions = {}
        for at, each in enumerate(self.witness.operations):
            positions.setdefault(f"{each.process}: {each.call} {each.interval}", []).append(at)
        self.bars, arrows = {}, []
        for title, shape, *rest in self.all("g"):
            if rest:
                arrows.append((LINES[shape.get("class")][0], points_of(shape)[0], points_of(rest[-1])[0]))
            elif shape.get("d"):
                xs, ys = zip(*points_of(shape), strict=True)
                self.bars[positions[title.text].pop(0)] = Box(
                    min(xs), max(xs), min(ys), max(ys), shape.get("class")
                )
            else:
                x, y, width, height = (float(shape.get(name)) for name in ("x", "y", "width", "height"))
                self.bars[positions[title.text].pop(0)] = Box(x, x + width, y, y + height, shape.get("class"))
        self.links = [(reason, self.bar_at(*start), self.bar_at(*tip)) for reason, start, tip in arrows]

    def all(self, tag, look=None):
        return [each for each in self.chart.findall("{*}" + tag) if look in (None, each.get("class"))]

    def bar_at(self, x, y):
        (position,) = (at for at, box in self.bars.items() if box.holds(x, y))
        return position

    def texts_in(self, position):
        return [text for text, x, y in self.texts if self.bars[position].holds(x, y)]

    def rows(self):
        """Return each row's name, and its bars and counts from left to right."""
        rows = {}
        for band in self.all("rect", "soft"):
            top = float(band.get("y"))
            bottom = top + float(band.get("height"))
            name, *others = sorted((x, text) for text, x, y in self.texts if top < y < bottom)
            counts = [(x, text) for x, text in others if text.startswith("+")]
            bars = [(box.left, at) for at, box in self.bars.items() if top < box.top < bottom]
            rows[name[1]] = [each for _, each in sorted(counts + bars, key=lambda pair: pair[0])]
        return rows


def generated(seed, size, processes=3, stale=0.0, pending=0.05):
    """Return a history of two keys whose times tie, and in which a process may have several operations in progress."""
    rng = random.Random(seed)
    clocks = dict.fromkeys((f"c{each}" for each in range(processes)), 0)
    spans = []
    for _ in range(size):
        process = min(clocks, key=clocks.get)
        invoked = clocks[process] + rng.choice([-2, 0, 1, 1, 2, 3, 5])
        clocks[process] = returned = invoked + rng.choice([0, 1, 2, 4, 9])
        spans.append((rng.uniform(invoked, returned), process, invoked, returned))
    written = {"x": [None], "y": [None]}
    operations = []
    for value, (_, process, invoked, returned) in enumerate(sorted(spans)):
        key = rng.choice("xy")
        returned = FOREVER if rng.random() < pending else returned
        if rng.random() < 0.5:
            written[key].append(value)
            operations.append(Operation(process, "write", value, None, invoked, returned, key))
        else:
            result = rng.choice(written[key]) if rng.random() < stale else written[key][-1]
            operations.append(Operation(process, "read", None, result, invoked, returned, key))
    return operations


def in_turn(*calls):
    return [
        Operation(process, f, *((value, None) if f == "write" else (None, value)), 2 * at, 2 * at + 1)
        for at, (process, f, value) in enumerate(calls)
    ]


STALE = in_turn(("a", "write", 1), ("b", "read", 1), ("b", "read", None))


def check_bars(seen):
    operations = seen.witness.operations
    for (one, a), (other, b) in itertools.permutations(seen.bars.items(), 2):
        assert (a.right < b.left) == (operations[one].returned < operations[other].invoked)
        assert (a.left < b.left) == (operations[one].invoked < operations[other].invoked)
        assert a.right < b.left or b.right < a.left or a.bottom < b.top or b.bottom < a.top
    for at, box in seen.bars.items():
        label = " ".join(seen.texts_in(at))
        assert label.endswith(operations[at].call) or "…" in label
        assert ("dash" in box.look) == operations[at].is_pending
        assert ("failed" in box.look) == (at == seen.witness.accused)
        assert ("failed" in box.look or "retrying" in box.look) == (at in seen.witness.evidence)
    bottom = max(box.bottom for box in seen.bars.values())
    ticks = [(float(text), x) for text, x, y in seen.texts if y > bottom]
    ends = [(operations[at].invoked, box.left) for at, box in seen.bars.items()]
    ends += [(operations[at].returned, box.right) for at, box in seen.bars.items()]
    assert ticks
    for time, x in ticks:
        assert any(time == each and abs(x - end) < 0.2 for each, end in ends)


def check_rows(seen):
    operations, rows = seen.witness.operations, seen.rows()
    assert sorted(at for row in rows.values() for at in row if isinstance(at, int)) == sorted(seen.bars)
    for name, row in rows.items():
        own = [at for at, each in enumerate(operations) if each.process == name]
        expected = []
        for is_shown, run in itertools.groupby(own, seen.bars.__contains__):
            positions = list(run)
            expected += positions if is_shown else [f"+{len(positions):,}"]
        assert Counter(row) == Counter(expected)
        if len({operations[at].invoked for at in own}) == len(own):
            assert row == expected


def check_order(seen):
    witness = seen.witness
    order = [at for at in witness.order if at in seen.bars]
    dots = sorted((float(each.get("cx")), float(each.get("cy"))) for each in seen.all("circle", "good"))
    assert [seen.bar_at(*dot) for dot in dots] == (order if witness.is_timed else [])
    lines = [points_of(each) for each in seen.all("path", "l-completed none")]
    assert [(each[0], each[-1]) for each in lines] == list(itertools.pairwise(dots))
    numbers = {at: seen.texts_in(at)[0] for at in seen.bars if seen.texts_in(at)[0][0].isdigit()}
    assert numbers == ({} if witness.is_timed else {at: f"{witness.order.index(at) + 1:,}" for at in order})


def check_links(seen):
    links = [(each.reason, each.before, each.after) for each in seen.witness.links]
    assert sorted(seen.links) == sorted(each for each in links if {*each[1:]} <= {*seen.bars})
    for reason, meaning in LINES.values():
        assert (meaning in seen.reader.words) == any(each[0] is reason for each in seen.links)


def check_words(seen):
    assert seen.reader.outside() == []
    assert find_overlapping(seen.reader.texts) == []
    witness, words = seen.witness, seen.reader.words
    total, processes = len(witness.operations), len({each.process for each in witness.operations})
    assert (f"Shown: {len(seen.bars)} of {total:,} operations" in words) == (len(seen.bars) < total)
    assert (f"{len(seen.rows())} of {processes} processes" in words) == (len(seen.rows()) < processes)
    shown = len({*witness.evidence} & {*seen.bars})
    assert (f"{shown} of {len(witness.evidence)} in the evidence" in words) == (shown < len(witness.evidence))


def checked(verdict, **options):
    seen = Seen(verdict, **options)
    for check in (check_bars, check_rows, check_order, check_links, check_words):
        check(seen)
    return seen


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("seeds", [range(8), pytest.param(range(8, 100), marks=pytest.mark.slow)])
@pytest.mark.parametrize("consistency", LADDER)
def test_a_picture_is_true_of_its_history(consistency, seeds):
    outcomes = set()
    for seed in seeds:
        rng = random.Random(seed)
        history = generated(seed, rng.choice([4, 9, 18, 60]), rng.randint(1, 4), stale=0.5 * (seed % 2))
        verdict = af.check_history(history, "kv", consistency=consistency)
        outcomes.add(verdict.outcome)
        seen = checked(verdict)
        assert {*verdict.witness.evidence} <= {*seen.bars}
        middle = rng.choice(history).invoked
        checked(verdict, **{rng.choice(["start", "end"]): middle})
        width = rng.choice([480, 700, 2000])
        assert checked(verdict, width=width).reader.width == width
    assert {"ok", "violated"} <= outcomes


def test_a_stale_read_is_drawn_with_the_cycle_that_it_closes():
    verdict = af.check_history(STALE, "register", consistency="causal")
    seen = checked(verdict)
    assert seen.rows() == {"a": [0], "b": [1, 2]}
    assert {*seen.links} == {(Reason.READS_FROM, 0, 1), (Reason.PROCESS, 1, 2), (Reason.MISSES, 2, 0)}
    assert verdict.diagram().label == (
        "violated: register (causal): 3 operations by 2 processes. b: read() -> None cannot be explained"
    )


def test_evidence_far_apart_in_a_long_history_fits_a_screen():
    history = generated(1, 3000, processes=200, pending=0)
    first = next(each for each in history if each.function == "write")
    late = replace(first, process="late", function="write", argument="new", invoked=900, returned=901)
    stale = replace(late, function="read", argument=None, result=first.argument, invoked=902, returned=903)
    verdict = af.check_history(
        [*history, replace(stale, invoked=30, returned=31), late, stale], "kv", consistency="causal"
    )
    seen = checked(verdict)
    assert verdict.is_violated
    assert "all the evidence" in seen.reader.words
    assert seen.reader.width <= 1080
    assert seen.reader.height <= 560


def test_a_short_valid_history_is_whole_and_scrolls_rather_than_shrinks():
    verdict = af.check_linearizable(in_turn(*[("a", "write", each) for each in range(20)]), "register")
    seen = checked(verdict)
    assert len(seen.bars) == 20
    assert f"min-width:{seen.reader.width * 10 / 12:.0f}px" in verdict.diagram().html()


def test_labels_wrap_so_that_a_long_chain_of_evidence_fits_a_screen():
    chain = []
    for at in range(4):
        chain.append(Operation(f"c{at}", "write", "a new text", None, 4 * at, 4 * at + 1, f"page {at}"))
        chain.append(
            Operation(f"c{at + 1}", "read", None, "a new text", 4 * at + 2, 4 * at + 3, f"page {at}")
        )
    chain[-1:] = [Operation("c3", "read", None, None, 14, 15, "page 0")]
    seen = checked(af.check_history(chain, "kv", consistency="causal"))
    assert seen.texts_in(7) == ["read('page 0')", "-> None"]
    assert seen.reader.width <= 1152


def test_start_and_end_select_the_operations_that_run_between_them():
    verdict = af.check_linearizable(in_turn(*[("a", "write", each) for each in range(500)]), "register")
    assert sorted(checked(verdict, start=101, end=160).bars) == list(range(50, 81))
    assert min(checked(verdict, start=101).bars) == 50
    assert max(checked(verdict, end=160).bars) == 80
    assert min(checked(verdict, start=datetime.fromtimestamp(101, UTC)).bars) == 50


def test_old_timeouts_do_not_crowd_out_a_later_stretch():
    lost = [Operation(f"c{each}", "write", -each, invoked=-each) for each in range(1, 40)]
    verdict = af.check_history(
        lost + in_turn(*[("a", "write", each) for each in range(50)]), "register", consistency="causal"
    )
    assert "a" in checked(verdict, start=40).rows()


def test_rows_are_sorted_by_their_numbers():
    verdict = af.check_linearizable(in_turn(*[(each, "write", 1) for each in ("c10", "c2", "b")]), "register")
    assert list(checked(verdict).rows()) == ["b", "c2", "c10"]


def test_times_since_the_epoch_are_told_apart():
    history = [
        replace(each, invoked=1.7e9 + each.invoked / 1e4, returned=1.7e9 + each.returned / 1e4)
        for each in STALE
    ]
    assert "1700000000.0001" in Reader(af.check_linearizable(history, "register").diagram().svg()).words


@pytest.mark.parametrize("width", [None, 480])
def test_hostile_values_stay_text_and_a_long_read_keeps_its_result(hostile, width):
    history = in_turn((hostile + "1", "write", hostile), (hostile + "2", "read", hostile), (3, "read", None))
    verdict = af.check_linearizable([replace(each, key=hostile) for each in history])
    reader = Reader(verdict.diagram(width=width, start=2).svg())
    assert "script" not in reader.tags
    assert reader.outside() == find_overlapping(reader.texts) == []
    assert re.search(r"read\(\S+ -> ", reader.words)
    assert "<script>" not in verdict._repr_mimebundle_()["text/html"]


def test_a_mutex_and_a_custom_model_are_drawn_with_their_own_functions():
    class Tally:
        initial = 0

        def apply(self, state, function, argument):
            return state + argument, state + argument

    tally = af.check_linearizable(
        [Operation("a", "add", 2, 2, 0, 1), Operation("b", "add", 3, 4, 2, 3)], Tally
    )
    assert checked(tally).texts_in(1) == ["add(3) -> 4"]
    events = [{"process": each, "type": kind, "f": "acquire"} for each in "ab" for kind in ("invoke", "ok")]
    assert checked(af.check_history(events, "mutex")).texts_in(1) == ["acquire()"]


def test_a_violation_that_was_not_located_says_so():
    verdict = af.check_linearizable(STALE, "register", explain=False)
    assert "did not locate the violation" in checked(verdict).reader.words


def test_an_empty_history_has_an_empty_picture():
    picture = af.check_linearizable([], "register").diagram()
    assert Reader(picture.svg()).words == "valid: linearizable: 0 operations by 0 processes"


@pytest.mark.parametrize("check", [af.check_linearizable, af.check_history])
def test_an_incomplete_history_is_refused(check):
    verdict = check(History(STALE, whole=False), "register")
    with pytest.raises(af.Refused, match=r"nothing to draw: .* the oldest records are missing"):
        verdict.diagram()
    assert "view failed" not in verdict._repr_mimebundle_()["text/plain"]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"start": "soon"}, "start must be a time"),
        ({"end": float("nan")}, "end must be a time"),
        ({"start": 3, "end": 2}, "start=3 is after end=2"),
        ({"start": 9}, "the history lasts from 0 to 5"),
        ({"width": 100}, "width must be a number from 480"),
        ({"anomaly": "G2"}, "no option anomaly=; it takes start, end and width"),
    ],
)
def test_a_bad_option_is_refused(options, message):
    with pytest.raises(af.InvalidConfig, match=message):
        af.check_history(STALE, "register").diagram(**options)
