"""Plain data is copied exactly as `copy.deepcopy` would, by the store and by the package's other copiers."""

from __future__ import annotations

import collections
import copy
import datetime
import gc
import random
import sys
import types
import weakref

import numpy as np
import pytest

from agentflow._util.system.garbage import gc_paused
from agentflow.core.scheduling import Call
from agentflow.core.scheduling.argument_search import ArgumentSearch
from agentflow.core.values.snapshots import StateSaver
from agentflow.core.values.value_copies import CopyMemo
from agentflow.execution.submission.arguments import snapshot_calls
from agentflow.model_checker.frozen import Freezer
from agentflow.objects.copying import BULK_BYTES, CopyContext
from agentflow.objects.lending import REUSED_FROM_ITEMS, Loan, Result, ValueGroup, combine, keep

SCALARS = [None, True, 1, 1.0, "a", b"b", datetime.date(2024, 1, 1), np.float32(2), (1, (2,)), frozenset({3})]
MUTABLE = (list, dict, set, types.SimpleNamespace)


def generated(seed, *, is_tree=False):
    """Return a list of nested containers. Depending on the seed it has shared parts, cycles or other objects."""
    rng, made = random.Random(seed), []
    sharing, foreign = 0 if is_tree else rng.choice([0, 0, 0.02, 0.2]), rng.choice([0, 0, 0, 0.02])

    def part(room):
        if made and rng.random() < sharing:
            return rng.choice(made)
        if room < 1:
            return rng.choice(SCALARS)
        count = rng.choice([n for n in (0, 1, 2, 3, 3, 35, 35, 260) if n <= room + 2])
        items = [part((room - 1) // count) for _ in range(count)]
        named = {rng.choice([str(at), at, (at,)]): item for at, item in enumerate(items)}
        options = [items, items, named, named, tuple(items), collections.defaultdict(list, named), set(named)]
        made.append(types.SimpleNamespace(items=items) if rng.random() < foreign else rng.choice(options))
        return made[-1]

    value = [part(300), part(100)]
    for each in made:
        if type(each) is list and rng.random() < sharing:
            each.append(rng.choice([rng.choice(made), made[-1], value]))
    return value


def structure(value):
    """Return a value's types, scalars and aliasing as a list, and its mutable parts by id."""
    listed, numbers, parts, waiting = [], {}, {}, [value]
    while waiting:
        each = waiting.pop()
        if id(each) in parts:
            listed.append(numbers[id(each)])
            continue
        if isinstance(each, MUTABLE):
            numbers[id(each)], parts[id(each)] = len(parts), each
        if isinstance(each, list | tuple | dict):
            listed.append((type(each), len(each), getattr(each, "default_factory", None)))
            waiting += [*each, *each.values()] if isinstance(each, dict) else each
        elif isinstance(each, types.SimpleNamespace):
            waiting.append(vars(each))
        else:
            listed.append((type(each), copy.copy(each)))
    return listed, parts


def assert_independent_copies(original, *copies):
    expected, seen = structure(original)
    for each in copies:
        listed, parts = structure(each)
        assert listed == expected
        assert seen.keys().isdisjoint(parts)
        seen |= parts


def records(count=100):
    return [{"id": np.int64(at), "at": (1, 2), "more": ({"tags": {at}}, [at])} for at in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, BULK_BYTES])
def test_arguments_and_results_keep_their_structure_and_share_nothing_mutable(size):
    for seed in range(80):
        value, result = generated(seed), Result(generated(seed))
        for kept in keep(value, size), result.keep(size):
            assert_independent_copies(value, kept.value, kept.lend(), kept.lend())


def test_any_selection_of_values_that_were_stored_together_keeps_its_aliasing():
    for seed in range(80):
        rng, value, group = random.Random(seed), generated(seed), ValueGroup()
        values = rng.sample([value, *value, *rng.choices(list(structure(value)[1].values()), k=2)], 5)
        stored = [group.keep(each) for each in values]
        group.done()
        chosen = rng.sample(range(5), 3)
        lent = CopyContext([group.hints]).copy_all([stored[at] for at in chosen])
        assert_independent_copies([values[at] for at in chosen], [stored[at] for at in chosen], lent)


def by_store(value):
    return keep(value).lend


def by_memo(value):
    copied = CopyMemo().of(value)
    return lambda: copied


def by_snapshot(value):
    saver = StateSaver()
    taken = saver.take(value)
    return lambda: saver.restore([value], [taken])[0]


def by_freezer(value):
    freezer = Freezer({}, {})
    frozen = freezer.freeze(value)
    return lambda: freezer.thaw(frozen)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("save", [by_store, by_memo, by_snapshot, by_freezer])
def test_every_copier_restores_a_value_after_all_its_parts_have_changed(save):
    for seed in range(30):
        # The top-level parts of a large value have separate snapshots, which do not record what they share.
        value = generated(seed, is_tree=save is by_snapshot)
        (expected, parts), restore = structure(value), save(value)
        for part in parts.values():
            if hasattr(part, "clear"):
                part.clear()
        assert structure(restore())[0] == expected, seed


def test_a_result_that_nothing_else_refers_to_is_stored_without_a_copy():
    result = Result(records())
    address = id(result.value)
    kept = result.keep(BULK_BYTES)
    assert id(kept.value) == address


@pytest.mark.parametrize("depth", range(6))
def test_a_result_is_unaffected_by_changes_through_a_part_that_its_task_kept(depth):
    result, path = Result(records()), [70, "more", 0, "tags"]
    part = result.value
    for key in path[:depth]:
        part = part[key]
    if depth > len(path):
        part = weakref.ref(part)
    kept = result.keep(BULK_BYTES)
    for key in path[depth:]:
        part = part[key]
    if depth > len(path):
        assert part() is None
    else:
        part.clear()
    assert kept.lend() == records()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "change",
    [
        lambda rows: rows[5].update(id=5.0),
        lambda rows: rows[5].update(renamed=rows[5].pop("tags")),
        lambda rows: rows[5].update(tags=(0,)),
        lambda rows: rows[5].update(tags=rows[6]["tags"]),
        lambda rows: rows[5]["tags"].append(rows[6]["tags"].pop()),
        lambda rows: rows.pop(),
    ],
)
def test_submissions_share_the_copy_of_a_long_argument_until_it_changes(change):
    def original():
        return [{"id": at, "tags": [0]} for at in range(REUSED_FROM_ITEMS)]

    def submit():
        groups.append(group := ValueGroup())
        stored = group.keep(rows)
        group.done()
        assert_independent_copies(rows, stored, CopyContext([group.hints]).copy_all(stored))
        return stored

    rows, groups = original(), []
    first = submit()
    assert submit() is first
    change(rows)
    assert submit() is not first
    rows[5]["tags"] = [0]
    submit()
    assert first == original()


def test_the_item_of_a_map_is_the_row_of_the_table_that_is_passed_with_it():
    table, loan = Result(records()).keep(BULK_BYTES), Loan()
    items = combine([table], lambda values: list(values[0]))
    row, rows = loan.copy_all((loan.borrow(items)[7], loan.borrow(table)))
    assert row is rows[7] is not table.value[7]


def test_objects_among_the_attributes_of_live_instances_are_copied():
    class Owner:
        def __init__(self):
            self.part = types.SimpleNamespace()

    owners = [Owner() for _ in range(40)]
    rows = list(map(vars, owners))
    assert_independent_copies(rows, keep(rows).lend())


def test_a_search_finds_one_object_anywhere_in_plain_data():
    class Wanted:
        pass

    for seed in range(80):
        value, wanted = generated(seed), Wanted()
        assert ArgumentSearch((Wanted,)).find(value) == []
        lists = [each for each in structure(value)[1].values() if type(each) is list]
        random.Random(seed).choice(lists).append({(wanted,): 1} if seed % 2 else wanted)
        assert {each for each, _ in ArgumentSearch((Wanted,)).find(value)} == {wanted}


def test_searching_storing_and_lending_records_makes_no_python_call_per_row():
    table, events = dict(enumerate(records(2000))), collections.Counter()
    with gc_paused():
        sys.setprofile(lambda frame, event, _: events.update([event]))
        try:
            ArgumentSearch((Result,)).find(table)
            keep(table).lend()
        finally:
            sys.setprofile(None)
    assert events["call"] < 500


def test_a_pause_of_the_collector_that_overlaps_the_end_of_another_leaves_it_enabled(monkeypatch):
    first = gc_paused()
    first.__enter__()
    with monkeypatch.context() as patch:
        patch.setattr(gc, "get_threshold", lambda: first.__exit__(None, None, None) or (0, 10, 10))
        with gc_paused():
            pass
    assert gc.get_threshold()[0]


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize("seed", range(20))
def test_a_value_that_is_stored_alone_keeps_its_structure_and_shares_nothing_mutable(seed):
    value, group = [generated(seed), records()], ValueGroup()
    stored = group.keep(value, is_alone=True)
    assert group.keep(value, is_alone=True) is stored
    group.done()
    assert_independent_copies(value, stored, CopyContext([group.hints]).copy_all(stored))


def test_a_table_keeps_its_rows_in_common_with_a_view_although_another_call_takes_it_alone():
    table = {n: {"n": n} for n in range(500)}
    stored = snapshot_calls([Call(len, (table,)), Call(max, (table, table.values()))], ["alone", "both"])
    lent, view = CopyContext([stored.lent[1]]).copy_all(stored.calls[1].args)
    assert lent[0] is next(iter(view)) is not table[0]
