"""Items, arguments and files are what a task of their own would get, however a map is run."""

import array
import contextlib
import functools
import itertools
import threading
import types
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from polling import SOON

import agentflow as af


@pytest.mark.ci_cases(1)
def test_each_call_changes_its_own_copy_of_an_argument(way):
    def add(name, names, settings, numbers, table):
        names.append(name)
        settings.seen[name] = True
        numbers += 1
        table[name] = 0
        return names, len(settings.seen), numbers.sum(), len(table.columns)

    got = way.map(
        add,
        list("abcd"),
        names=["id"],
        settings=types.SimpleNamespace(seen={}),
        numbers=np.zeros(100_000),
        table=pd.DataFrame({"id": [1]}),
    )
    assert got == [(["id", name], 1, 100_000, 2) for name in "abcd"]


@pytest.mark.ci_cases(2)
def test_each_call_changes_its_own_copy_of_a_large_array(way):
    def mark(at, numbers):
        numbers[at] += 10
        return list(numbers[:3])

    assert way.map(mark, range(3), numbers=np.arange(1_200_000)) == [[10, 1, 2], [0, 11, 2], [0, 1, 12]]


def test_each_call_changes_its_own_copy_of_an_earlier_result(way):
    earlier = way.cluster.submit(list, "x")
    assert way.map(lambda item, found: found.append(item) or found, [1, 2], found=earlier) == [
        ["x", 1],
        ["x", 2],
    ]


def test_an_object_that_is_in_several_items_is_copied_for_each(way):
    row = [0]
    assert way.map(lambda item: item.append(1) or len(item), [row] * 4) == [2] * 4
    assert way.map(lambda item: item[1].append(item[0]) or item[1], [(1, row), (2, row)]) == [[0, 1], [0, 2]]


def test_an_item_that_is_part_of_an_argument_stays_so(way):
    rows = [[0], [1], [2]]
    assert way.map(lambda row, rows: row.clear() or rows.index([]), rows, rows=rows) == [0, 1, 2]


def test_the_arguments_of_a_partial_are_copied_for_each_call(way):
    def add(found, *items):
        found += items
        return found

    fn = functools.partial(add, [0])
    assert way.map(fn, [1, 2]) == [[0, 1], [0, 2]]
    run = way.cluster.map(fn, [1, 2], [3, 4], chunksize=way.chunksize)
    assert run.result(timeout=SOON) == [[0, 1, 3], [0, 2, 4]]
    assert fn.args == ([0],)


def test_a_result_is_what_it_was_when_its_call_returned(way):
    buffers = {}

    def fill(item):
        buffer = buffers.setdefault(threading.get_ident(), [None])
        buffer[0] = item
        return buffer

    assert way.map(fill, [1, 2, 3]) == [[1], [2], [3]]


def blocks():
    block = np.zeros(2, dtype=int)
    for number in range(4):
        block[:] = number
        yield block


@pytest.mark.ci_cases(2)
def test_a_refilled_item_is_what_it_was_when_it_was_yielded(way):
    assert way.map(np.sum, blocks()) == [0, 2, 4, 6]
    run = way.cluster.map(np.multiply, blocks(), itertools.repeat(10), chunksize=way.chunksize)
    assert [each[0] for each in run.result(timeout=SOON)] == [0, 10, 20, 30]


def test_the_groups_of_groupby_have_their_items(way):
    groups = itertools.groupby(letter for letter in "aabccc")
    assert way.map(lambda pair: "".join(pair[1]), groups) == ["aa", "b", "ccc"]


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("buffersize", [None, 2])
def test_an_executor_maps_as_the_cluster_does(way, buffersize):
    with way.cluster.as_executor() as pool:
        run = functools.partial(pool.map, chunksize=way.chunksize or 1, buffersize=buffersize, timeout=SOON)
        assert list(run(np.sum, blocks())) == [0, 2, 4, 6]
        assert list(run(lambda item: item.append(1) or len(item), [[0]] * 4)) == [2] * 4


@pytest.fixture
def cluster(place):
    """Return a cluster for a test after which the shared one would have other threads or processes than before."""
    kind, shared = place
    own = af.Cluster(masters=1, workers=1, max_tasks=1, executor=kind) if kind == "processes" else None
    with own or contextlib.nullcontext(shared) as cluster:
        yield cluster


@pytest.mark.ci_cases(1)
def test_the_maps_of_a_workflow_get_each_item_as_it_was_yielded(cluster):
    class Windows:
        def __iter__(self):
            window = []
            for number in range(3):
                window.append(number)
                yield window

    flow = af.Workflow("windows")
    flow.add(list, [flow.map(len, Windows()), flow.map(sum, flow.add(Windows))], id="both")
    assert cluster.submit(flow).result("both", timeout=SOON) == [[1, 2, 3], [0, 1, 3]]

    flow = af.Workflow("twice")
    numbers = flow.add(iter, [1, 2])
    flow.add(list, [flow.map(abs, numbers), flow.map(str, numbers)], id="both")
    assert cluster.submit(flow).result("both", timeout=SOON) == [[1, 2], ["1", "2"]]


@pytest.mark.ci_cases(2)
def test_subclasses_arrive_and_return_with_their_attributes(way):
    class Genome(array.array):
        pass

    class Scores(pd.DataFrame):
        pass

    genome = Genome("d", [1.0])
    genome.fitness = 3
    first, second = way.map(lambda item: item, [genome, Scores({"x": [1]})])
    assert (type(first), first.fitness, list(first), type(second)) == (Genome, 3, [1.0], Scores)


@pytest.mark.ci_cases(1)
def test_a_relative_file_stays_the_file_that_was_found(cluster, tmp_path):
    for month in ("may", "june"):
        (tmp_path / month).mkdir()
        (tmp_path / month / "sales.txt").write_text(month)

    def wait_for(path):
        if not Path(path).exists():
            raise af.NotYet(wait_secs=0.02)

    def read(*paths):
        return [Path(path).read_text() for path in paths]

    def write(folder):
        with contextlib.chdir(folder):
            Path("total.txt").write_text("written")
            return af.File("total.txt")

    flow = af.Workflow("later")
    with contextlib.chdir(tmp_path / "june"):
        file = af.File("sales.txt")
        gate = flow.add(wait_for, str(tmp_path / "go"))
        flow.add(read, file, flow.add(write, str(tmp_path), after=gate))
        run = cluster.submit(flow)
    with contextlib.chdir(tmp_path / "may"):
        (tmp_path / "go").touch()
        assert run.result("read", timeout=SOON) == ["june", "written"]
        assert read(run.result("write")) == ["written"]
        assert cluster.map(read, [file] * 2, chunksize=2).result(timeout=SOON) == [["june"]] * 2


@pytest.mark.ci_cases(1)
def test_a_missing_value_is_np_nan_in_globals_arguments_and_results(way):
    labels = {np.nan: "none"}
    items = [np.nan, float("nan")] * 20
    assert way.map(lambda item: labels.get(item), items) == ["none", None] * 20
    assert [each is np.nan for each in way.map(lambda item: item, items)] == [True, False] * 20
    assert [each[0] is np.nan for each in way.map(lambda item: [item], items)] == [True, False] * 20
