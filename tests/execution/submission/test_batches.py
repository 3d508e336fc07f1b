"""Maps whose tasks take several items each."""

import collections
import dataclasses
import functools
import itertools
import tracemalloc
import types

import numpy as np
import pytest

import agentflow as af
from agentflow.execution.submission.batches import InBatches, lookup_tables, outcomes_in
from agentflow.serialization.exceptions import OUTCOMES


def inverse(x, digits=2):
    return round(1 / x, digits)


@pytest.mark.ci_cases(2)
def test_results_are_those_of_one_call_for_each_item(everywhere):
    run = everywhere.map(inverse, range(1, 8), chunksize=3, digits=1)
    assert run.result() == [inverse(x, 1) for x in range(1, 8)]
    assert run.tasks == ("inverse[0]", "inverse[1]", "inverse[2]", "inverse/all")
    assert everywhere.map(pow, [2, 3, 4], [3, 2, 1], chunksize=2, retries=1).result() == [8, 9, 4]
    assert everywhere.map(inverse, [], chunksize=2).result() == []


def test_a_batch_that_fails_names_its_item(sim):
    with pytest.raises(af.UpstreamFailed) as told:
        sim.map(inverse, [4, 2, 0, 1], chunksize=2).result()
    assert told.value.root == "inverse[1]"
    assert "It failed in inverse(0)." in told.value.__notes__


@pytest.mark.parametrize("size", [0, -1, 1.5, "all"])
def test_a_batch_without_a_size_is_refused(sim, size):
    with pytest.raises(af.InvalidConfig, match="chunksize must be a number of items"):
        sim.map(inverse, [1], chunksize=size)


def test_a_parameter_of_the_same_name_is_the_functions(sim):
    def read(path, chunksize):
        return path, chunksize

    assert sim.map(read, ["a"], chunksize=5).result() == [("a", 5)]


@pytest.mark.parametrize("lists", [([1, 2],), ([1, 2], [3, 4])])
def test_coroutine_functions_are_refused_rather_than_never_awaited(sim, lists):
    async def add(*numbers):
        return sum(numbers)

    with pytest.raises(af.InvalidConfig, match="add is a coroutine function, and chunksize= calls functions"):
        sim.map(add, *lists, chunksize=2)


@dataclasses.dataclass(frozen=True)
class Settings:
    values: object


Point = collections.namedtuple("Point", "x y")


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    "make",
    [
        lambda part: Point(1, part),
        Settings,
        lambda part: types.MappingProxyType({"a": part}),
        lambda part: functools.partial(max, part),
        lambda part: (part,) * 100,
    ],
)
@pytest.mark.parametrize(("part", "copies"), [(frozenset({1}), 1), ({"a": 1}, 3)])
def test_a_frozen_argument_is_copied_for_each_call_only_if_it_holds_something_mutable(
    sim, make, part, copies
):
    seen = []
    sim.map(lambda _, given: seen.append(given), range(3), given=make(part), chunksize=3).result()
    assert len(set(map(id, seen))) == copies


def test_the_calls_of_a_chunk_share_a_read_only_array_that_none_can_make_writable(sim):
    def address(_, numbers):
        with pytest.raises(ValueError, match="WRITEABLE"):
            numbers.flags.writeable = True
        return numbers.ctypes.data

    numbers = np.arange(10)
    numbers.flags.writeable = False
    assert len(set(sim.map(address, range(3), numbers=numbers, chunksize=3).result())) == 1


def test_a_result_that_is_a_view_does_not_keep_its_call_s_copy_of_the_array(sim):
    table = np.ones((1000, 25))
    tracemalloc.start()
    try:
        rows = sim.map(lambda at, table: table[at], range(200), table=table, chunksize=200).result()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert np.array_equal(rows, table[:200])
    assert peak < 50 * table.nbytes


def test_a_generator_is_refused_as_an_argument_of_several_calls(sim):
    run = sim.map(lambda _, numbers: sum(numbers), [1, 2], numbers=(each for each in [1]), chunksize=2)
    with pytest.raises(af.UpstreamFailed, match="a generator can be read only once"):
        run.result()


def test_the_function_may_have_parameters_named_as_those_of_the_wrapper(sim):
    assert sim.map(lambda x, items: x + items, [1, 2], items=10, chunksize=2).result() == [11, 12]


def test_a_workflow_as_the_result_of_a_call_is_refused_rather_than_never_run(sim):
    with pytest.raises(af.UpstreamFailed, match="a call returned the workflow 'a'"):
        sim.map(af.Workflow, ["a", "b"], chunksize=2).result()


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


def test_the_errors_of_a_chunk_are_masked_although_they_were_stored_whole():
    error = ValueError()
    vars(error)[OUTCOMES] = [(1, None), (None, "HTTPError: 404 for /oslo?key=tiger")]
    assert outcomes_in(error) == [(1, None), (None, "HTTPError: 404 for /oslo?key=***")]
