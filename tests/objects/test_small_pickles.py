"""A reader cannot tell whether the snapshot of a small result is a pickle or a copy, not even by its memory."""

import copy
import datetime
import gc
import math
import pickle
import random
import tracemalloc

import numpy as np
import pytest

import agentflow as af
from agentflow.objects import MemoryStore, SharedFiles
from agentflow.objects.memory_limit import MemoryLimit
from agentflow.objects.small_pickles import ResultPickler, SmallPickle, copies_of
from agentflow.objects.small_results import small_copy
from agentflow.objects.temporary_values import TemporaryValue

WORDS = [f"word {number}" for number in range(400)]
TEXTS = [f"{number} " * 500 for number in range(1000)]


class Text(str):
    def __reduce__(self):
        raise AssertionError("a hook of the user's has run")


def snapshots_of(values, *, is_sent=False):
    take = ResultPickler(is_sent=is_sent).take
    return [take(each)[0] for each in values]


def data(rng, depth=3):
    if not depth or rng.random() < 0.2:
        if rng.random() < 0.01:
            return rng.choice([np.float64(1), datetime.date.min, bytearray(2), 1j, "long" * 300])
        return rng.choice(
            [None, True, -0.0, 1 << 70, b"\x80", "\udcff", rng.random(), rng.choice(WORDS), str(rng)[-5:]]
        )
    parts = [data(rng, depth - 1) for _ in range(rng.randrange(4))]
    return rng.choice([parts, tuple(parts), dict(zip(WORDS, parts, strict=False))])


@pytest.mark.parametrize("is_sent", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_each_snapshot_gives_its_result_back_in_any_order_and_process(seed, is_sent):
    rng = random.Random(seed)
    values = [[data(rng)] for _ in range(400)]
    originals = copy.deepcopy(values)
    snapshots = snapshots_of(values, is_sent=is_sent)
    for each in values:
        each.clear()
    assert SmallPickle in map(type, snapshots)
    assert repr(copies_of(snapshots[::-1])) == repr(originals[::-1])
    assert repr(copies_of(pickle.loads(pickle.dumps(snapshots)))) == repr(originals)


def test_a_record_may_have_more_keys_than_one_byte_counts():
    records = [dict.fromkeys(WORDS, number) for number in range(4)]
    last = snapshots_of(records)[-1]
    assert (len(last.shared), last.load()) == (400, records[-1])


def test_results_share_nothing_mutable_and_each_keeps_its_own_aliases():
    tally = []
    results = copies_of(snapshots_of([tally.append(n), tally, tally] for n in range(9)))
    assert [each[1] for each in results] == [list(range(n + 1)) for n in range(9)]
    assert all(each[1] is each[2] for each in results)


@pytest.mark.parametrize(
    "odd", [["x" * 20_000], [bytes(1 << 20)], list(range(10**5)), [Text()], [print]], ids=len
)
def test_a_result_that_is_not_small_leaves_no_trace_in_the_next(odd):
    snapshots = snapshots_of([*[{"n": n} for n in range(6)], {"n": odd}, {"n": [7]}])
    assert (snapshots[-2], snapshots[-1].load()) == (None, {"n": [7]})


def test_nan_still_equals_itself_within_a_list():
    values = [[number if number % 7 else math.nan] for number in range(1, 30)]
    assert copies_of(snapshots_of(values)) == values


@pytest.mark.parametrize("is_shared", sorted({False, SharedFiles.groups_small}))
def test_every_reader_of_a_store_gets_a_copy_of_its_own(is_shared, tmp_path):
    store, take = SharedFiles(tmp_path) if is_shared else MemoryStore(), ResultPickler(is_sent=False).take
    store.put_small(range(4), *zip(*[take({"n": [n]}) for n in range(4)], strict=True))
    for _ in range(2):
        for read in (store.get(("value", 3)), store.kept(("value", 3)).lend(), *store.get_small([3, 3])):
            assert read["n"].pop() == 3


@pytest.mark.parametrize(
    "make",
    [
        pytest.param(lambda n: {word: n / (at + 7) for at, word in enumerate(WORDS[:10])}, id="records"),
        pytest.param(lambda n: {"text": TEXTS[n], "n": n}, id="a long argument"),
        pytest.param(lambda n: {"text": TEXTS[n][1:], "n": n}, id="a long new text"),
        pytest.param(
            lambda n: {"text": TEXTS[n] if n > 30 else "", "n": n}, id="long texts after short ones"
        ),
        pytest.param(lambda n: random.Random(n).sample(WORDS, 50), id="words of a vocabulary"),
        pytest.param(lambda n: TEXTS[n].split()[:50], id="new words"),
    ],
)
def test_snapshots_and_a_reader_take_no_more_memory_than_with_copies(make):
    def held_bytes(take):
        tracemalloc.start()
        try:
            held = [take(make(n))[0] for n in range(1000)]
            held += copies_of(held)
            return tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()

    assert held_bytes(ResultPickler(is_sent=False).take) < 1.1 * held_bytes(small_copy)


def test_long_pickles_are_spilled_past_the_memory_limit():
    with af.Cluster(masters=1, workers=1, max_tasks=1, memory_limit="2 MB") as cluster:
        run = cluster.map(lambda n: [n + 0.5] * 1700, range(200))
        assert run.result() == [[n + 0.5] * 1700 for n in range(200)]
        store = run._progress.backend.calls.objects
        kinds = [type(store.stored(("value", each))) for each in run.values_made().values()]
    assert kinds.count(TemporaryValue) > 50


def flat_records(count=200):
    return [{"number": n, "name": f"the name of row {n}"} for n in range(count)]


def with_original(box, *, is_sent=False):
    pickler = ResultPickler(is_sent=is_sent)
    return pickler.with_original(pickler.take(box[0])[0], box)


def pruned():
    counts = dict.fromkeys(range(10_000), 0.5)
    for key in range(200, 10_000):
        del counts[key]
    return counts


KEEPS_RECORDS = not gc.is_tracked({"number": 1})


@pytest.mark.parametrize(
    ("make", "is_kept"),
    [
        (flat_records, KEEPS_RECORDS),
        (lambda: [n + 0.5 for n in range(200)], True),
        (lambda: {n: n + 0.5 for n in range(200)}, True),
        (pruned, False),
        (lambda: [{"tags": [n]} for n in range(200)], False),
    ],
)
def test_the_first_reader_gets_a_flat_result_itself_and_its_edits_reach_no_other(make, is_kept):
    snapshot = with_original([make()])
    originals = list(map(id, snapshot.original or ()))
    first = snapshot.load()
    assert originals == [id(first)] * is_kept
    assert first == make()
    first.clear()
    assert snapshot.load() == make()


@pytest.mark.parametrize(
    "share",
    [
        pytest.param(lambda rows: rows, id="the list"),
        pytest.param(lambda rows: rows[77], id="a record"),
        pytest.param(lambda rows: rows[77].items(), id="a view of a record"),
        pytest.param(lambda rows: rows[77].setdefault("tags", []), id="a list in a record"),
        pytest.param(lambda rows: rows.append(rows[77]), id="a record twice"),
    ],
)
def test_a_result_that_something_else_reaches_is_only_pickled(share):
    box = [flat_records()]
    _held = share(box[0])
    assert not with_original(box).original


def test_a_result_that_leaves_the_process_is_only_pickled():
    assert not with_original([[n + 0.5 for n in range(200)]], is_sent=True).original


def test_a_map_gives_out_originals_only_of_results_that_its_function_has_let_go():
    reused, addresses = [0.5] * 200, {}

    def fill(n):
        values = reused if n % 2 else [0.5] * 200
        values[0], addresses[n] = n, id(values)
        return values

    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        run = cluster.map(fill, range(100))
        first = run.result()
        assert sum(id(first[n]) == addresses[n] for n in range(0, 100, 2)) > 40
        assert [values[0] for values in first] == list(range(100))
        for values in first:
            values.clear()
        assert run.result() == [[n] + [0.5] * 199 for n in range(100)]


def test_originals_stay_within_their_share_of_the_memory_limit():
    store, snapshots = MemoryStore(MemoryLimit("10 MB")), []
    for attempt in range(100):
        snapshots.append(snapshot := with_original([[n + 0.5 for n in range(200)]]))
        assert store.put_small([attempt], [snapshot], [len(snapshot.data)])
    assert 10 < sum(bool(snapshot.original) for snapshot in snapshots) < 20
    assert store.get_small(range(100)) == [[n + 0.5 for n in range(200)]] * 100
    store.close()
