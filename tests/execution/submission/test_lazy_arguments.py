"""A call cannot tell a lazy copy of a table from an ordinary one."""

from __future__ import annotations

import copy
import inspect
import pickle
import random
import types

import cloudpickle
import pytest

from agentflow import Cluster
from agentflow.cluster.dataframes.apply_calls import WithValue
from agentflow.execution.submission.lazy_arguments import LAZY_FROM_ITEMS, LazyCopy, copy_call
from agentflow.objects.copying import BULK_BYTES, CopyContext
from agentflow.objects.lending import Result, keep


def table_of(kind):
    rows = [{"id": at, "tags": [at]} for at in range(LAZY_FROM_ITEMS)]
    return rows if kind is list else dict(enumerate(rows))


def lent(fn, *args, **kwargs):
    kept = keep((args, kwargs))
    return copy_call(CopyContext([kept.hints]), fn, *kept.value)


def use(table, other, seed):
    rng, seen = random.Random(seed), []
    steps = [
        lambda at: table[at]["tags"].append(len(table)),
        lambda at: table[at]["tags"],
        lambda at: table[at] is table[at + 1],
        lambda at: table[at] is other,
        lambda at: table[at].get("all", []).pop(at + 10)["id"],
        lambda at: table[slice(at, 4)][0]["tags"].append(0),
        lambda at: other.pop(at + 20)["id"],
        lambda at: table.get(at, {"tags": [7]})["tags"].pop(),
        lambda at: {"id": at, "tags": [at]} in table,
        lambda at: at in table,
        lambda at: sum(len(row["tags"]) for row in table.values()),
        lambda at: sum(len(row["tags"]) for row in table),
    ]
    for step in rng.choices(steps, [9, 9, 3, 3, 3, 3, 3, 2, 1, 1, 1, 1], k=50):
        try:
            seen.append(repr(step(rng.randrange(-1, 4))))
        except (LookupError, TypeError, AttributeError) as error:
            seen.append(repr(error))
    return seen


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("kind", [list, dict])
@pytest.mark.parametrize("sharing", ["none", "row", "table", "twins", "tags", "cycle"])
def test_random_reads_and_changes_of_rows_match_those_on_a_deep_copy(kind, sharing):
    def arguments():
        table = table_of(kind)
        if sharing == "twins":
            table[2] = table[1]
        elif sharing == "tags":
            table[2]["tags"] = table[1]["tags"]
        elif sharing == "cycle":
            table[2]["all"] = table
        return table, {"row": table[1], "table": table}.get(sharing, [])

    for seed in range(5):
        kept = keep(arguments())
        before = repr(kept.value)
        fn, args, kwargs = copy_call(CopyContext([kept.hints]), use, kept.value, {"seed": seed})
        assert type(args[0]) is LazyCopy
        assert fn(*args, **kwargs) == use(*arguments(), seed)
        assert repr(kept.value) == before


def test_a_lookup_copies_one_row_and_calls_after_a_wide_read_get_ordinary_copies():
    kept = Result(table_of(dict)).keep(BULK_BYTES)

    def call(count):
        context = CopyContext([kept.hints])
        fn, _, kwargs = copy_call(context, lambda t: [t[at] for at in range(count)], (), {"t": kept.value})
        assert fn(**kwargs) == table_of(list)[:count]
        return type(kwargs["t"]), id(kept.value) in context.memo

    assert [call(1), call(500), call(1)] == [(LazyCopy, False), (LazyCopy, True), (dict, True)]


@pytest.mark.parametrize(
    "fn",
    [
        lambda t: t,
        lambda t: t.get,
        lambda t: t.pop(1),
        lambda t: t == {},
        lambda t: isinstance(t, dict),
        lambda t: map(len, t),
        lambda t: (copy.copy if random else len)(t),
        lambda t: locals(),
        lambda t: inspect.getargvalues(inspect.currentframe()),
        lambda t: print("select * from t"),
        lambda t: print(f"SELECT {random} FROM other, t"),
        lambda t: print("FROM t"),
        lambda t: print("y ~ t"),
        lambda t: print("C(x, levels=t)"),
        lambda t: print("t * 2"),
        lambda *t: t[0],
        types.FunctionType((lambda t: len(t)).__code__, {"len": type}),
        len,
    ],
)
def test_a_function_that_could_see_the_type_gets_an_ordinary_copy(fn):
    assert type(lent(fn, table_of(dict))[1][0]) is dict


def test_a_returned_closure_over_a_table_can_be_pickled():
    fn, args, _ = lent(lambda t: lambda at: t[at], table_of(dict))
    assert pickle.loads(cloudpickle.dumps(fn(*args)))(3) == {"id": 3, "tags": [3]}


@pytest.mark.parametrize("options", [{}, {"chunksize": 3}])
def test_tasks_that_change_a_row_of_a_common_table_do_not_see_each_other(options):
    def tag(at, table):
        table[0]["tags"].append(at)
        return table[0]["tags"]

    with Cluster(masters=1, workers=1) as cluster:
        for table in table_of(dict), cluster.submit(table_of, list):
            assert cluster.map(tag, range(6), table=table, **options).result() == [[0, at] for at in range(6)]


def test_a_function_written_for_pandas_gets_a_lazy_copy_of_a_keyword():
    fn, args, kwargs = lent(WithValue(lambda at, table: table[at]["id"]), 3, table=table_of(dict))
    assert type(kwargs["table"]) is LazyCopy
    assert fn(*args, **kwargs) == 3


@pytest.mark.parametrize(
    "fn",
    [
        lambda products: print("not among the products"),
        lambda products: print(f"{random} is missing from products."),
        lambda products: print(f"products: {len(products)}"),
    ],
)
def test_a_message_that_names_the_table_does_not_cost_a_whole_copy(fn):
    kept = keep(table_of(dict))
    _, (table,), _ = copy_call(CopyContext([kept.hints]), fn, (kept.value,), {})
    assert type(table) is LazyCopy
