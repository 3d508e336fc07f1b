"""Functions and classes whose annotations name what only type checkers import.

Before Python 3.14 such annotations need `from __future__ import annotations`, which the cell below then gets.
"""

import __future__

import pickle
import sys

import pytest

import agentflow as af
from agentflow.serialization.pickling import dumps

CELL = """
import abc, dataclasses, functools, math, typing

if typing.TYPE_CHECKING:
    from pandas import DataFrame

def plain(rows: DataFrame, more: math.Missing = 0, *, step: int = 1) -> DataFrame | None:
    return len(rows) * step + more

def recursive(rows: DataFrame) -> int:
    return 1 + recursive(rows[1:]) if rows else 0

def calls_another(rows: 'DataFrame' | None):
    return plain(rows)

@functools.wraps(plain)
def wrapped(*args, **kwargs):
    return plain(*args, **kwargs)

@functools.cache
def cached(rows: DataFrame) -> int:
    return len(rows)

class Decorator:
    def __init__(self, fn: DataFrame):
        functools.update_wrapper(self, fn)

    def __call__(self, rows: DataFrame):
        return self.__wrapped__(rows)

@dataclasses.dataclass
class Table(abc.ABC):
    rows: list[DataFrame]
    title: str = ""

    def count(self, rows: DataFrame) -> int:
        return len(rows)

    @classmethod
    def of(cls, rows: DataFrame) -> Table:
        return len(cls(rows).rows)

class Pair(typing.NamedTuple):
    rows: DataFrame
    size: int

class Known:
    size: int

class Row(typing.TypedDict):
    rows: DataFrame

def in_a_tuple(rows):
    return Pair(rows, len(rows)).size

def in_a_dict(rows):
    return len(Row(rows=rows)["rows"])

def handler(message: DataFrame) -> DataFrame:
    return len(message.content)

def pair(rows: DataFrame, more: DataFrame):
    return len(rows) + more

async def awaited(rows: DataFrame):
    return len(rows)

COUNTERS = [
    plain, recursive, calls_another, wrapped, cached, Decorator(plain), functools.partial(plain, more=0),
    Table([]).count, Table.of, in_a_tuple, in_a_dict,
]
"""


@pytest.fixture
def cell():
    names = {"__name__": "__main__"}
    flags = 0 if sys.version_info >= (3, 14) else __future__.annotations.compiler_flag
    exec(compile(CELL, "<cell>", "exec", flags), names)
    return names


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_they_are_submitted_mapped_and_chunked(cell, executor):
    rows = (1, 2)
    with af.Cluster(masters=1, workers=1, executor=executor) as cluster:
        for count in cell["COUNTERS"]:
            assert cluster.submit(count, rows).result() == 2, count
            assert cluster.map(count, [rows]).result() == [2], count
            assert cluster.map(count, [rows], chunksize=2).result() == [2], count
        assert cluster.map(cell["pair"], [rows], [1], chunksize=2).result() == [3]
        assert cluster.submit(cell["awaited"], rows).result() == 2
        assert cluster.submit(cell["Table"], rows).result() == cell["Table"](rows)
        with pytest.raises(af.InvalidConfig, match="plain has no parameter 'stepp'; did you mean step="):
            cluster.submit(cell["plain"], rows, stepp=2)


def test_they_handle_an_agents_messages(cell):
    with af.AgentCommunication("asks") as asks, af.AgentCommunication("counts") as counts:
        counts.on("task_request")(cell["handler"])
        assert asks.request("counts", [1, 2]).result(timeout=60) == 2


def test_those_that_cannot_be_evaluated_arrive_as_strings(cell):
    copy = pickle.loads(dumps(cell["plain"]))
    assert (copy.__annotations__["rows"], copy("ab", step=3)) == ("DataFrame", 6)


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are evaluated late from Python 3.14 on")
def test_annotations_that_can_be_evaluated_arrive_as_values(cell):
    known, pair = cell["Known"], cell["pair"]
    dumps(pair)
    cell["DataFrame"] = list
    assert pair.__annotations__ == {"rows": list, "more": list}
    with af.Cluster(masters=1, workers=1, executor="processes") as cluster:
        there = cluster.submit(lambda: (known.__annotations__, pair.__annotations__)).result()
    assert there == ({"size": int}, {"rows": list, "more": list})
