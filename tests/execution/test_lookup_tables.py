"""Which arguments the calls of a chunk share, against what the calls really do to them."""

import functools
import itertools

import pytest

from agentflow.execution.batches import InBatches, lookup_tables

READS = [
    "table[key]",
    "table[key.lower()[:1]]",
    "table.get(key, 0) + table[str(key)]",
    "key in table",
    "[table[each] for each in key]",
    "sum(table[each] for each in key)",
    "for each in table: pass",
    "sorted(table.items())",
]
ESCAPES = [
    "table.pop(key)",
    "table[key] = 2",
    "table[key] += 1",
    "del table[key]",
    "table |= {'b': 1}",
    "table.__setitem__(key, 2)",
    "other = table; other.clear()",
    "key, other = key, table; other.clear()",
    "dict.clear(table)",
    "(table, key)[0].clear()",
    "[table][0][key] = 2",
    "(table or key).clear()",
    "(table if key else key)[key] = 2",
    "(other := table)[key]; other.clear()",
    "(lambda: table.clear())()",
    "[table.clear() for _ in key]",
    "{key: table}[key].clear()",
    "locals()['table'].clear()",
    "eval('table.clear()')",
    "class Inner: table.clear()",
]


def function_of(*lines):
    made = {}
    exec("def use(key, table):\n" + "".join(f"    {line}\n" for line in lines), made)
    return made["use"]


def test_a_table_is_shared_exactly_if_the_function_leaves_it_as_it_is():
    for lines in [*zip(READS + ESCAPES), *itertools.product(READS, READS + ESCAPES)]:
        table, use = {"a": 1}, function_of(*lines)
        shared = lookup_tables(use, {"table": table})
        use("a", table)
        assert (table == {"a": 1}) == (lines[-1] in READS) == bool(shared), lines


@pytest.mark.parametrize(
    ("fn", "others"),
    [
        (lambda key, table: table, lambda table: {}),
        (lambda key, table, same: (table[key], same.clear()), lambda table: {"same": table}),
        (lambda key, table, holder: (table[key], holder[0].clear()), lambda table: {"holder": [table]}),
        (lambda key, **rest: rest["table"].clear(), lambda table: {}),
        (lambda table, /, **rest: rest["table"].clear(), lambda table: {}),
    ],
    ids=["returned", "passed twice", "inside another", "among keywords", "like a positional parameter"],
)
def test_a_table_that_can_be_reached_in_another_way_is_not_shared(fn, others):
    table = {"a": 1}
    assert lookup_tables(fn, {"table": table, **others(table)}) == []


def test_a_table_of_mutable_values_is_not_shared():
    assert lookup_tables(lambda key, table: table[key].append(1), {"table": {"a": []}}) == []


def test_no_call_of_a_chunk_sees_what_another_did_to_the_keys_of_a_table():
    class Tally:
        count = 0

    def bump(_, table):
        for key in table:
            key.count += 1
        return max(key.count for key in table)

    assert InBatches(bump)([1, 2, 3], table={Tally(): "a"}) == [1, 1, 1]
    assert lookup_tables(lambda key, table: table[key], {"table": {("a", Tally()): 1}}) == []


def test_a_table_with_tuples_as_keys_is_shared():
    table = {("a", (1, 2)): 1, "b": 2}
    assert lookup_tables(lambda key, table: table[key], {"table": table}) == [table]


def test_the_calls_of_a_chunk_get_one_table_as_a_keyword_or_in_a_partial():
    def owner(table, _):
        return id(table.get.__self__)

    table = {"a": 1}
    assert InBatches(functools.partial(owner, table))([1, 2]) == [id(table)] * 2
    assert InBatches(lambda _, table: id(table.get.__self__))([1, 2], table=table) == [id(table)] * 2
