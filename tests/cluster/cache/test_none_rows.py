"""A slow map warns if it would pay again for rows that return None."""

import warnings

import pytest
from cached import Notebook
from polling import SOON

import agentflow as af
from agentflow.execution.cache import unstored

SOURCE = """
    import os
    def locate(row): return None if row % 3 else "found"
    def notify(row): return None
    def download(row):
        if row % 2:
            with open(f"{FOLDER}/{row}.txt", "w") as file: file.write("data")
    def locate_all(rows): return [None if row < 8 else "found" for row in rows]
    def rows(): return list(range(12))
"""


@pytest.fixture
def book(tmp_path):
    return Notebook(tmp_path)


@pytest.fixture
def all_are_slow(monkeypatch):
    monkeypatch.setattr(unstored, "SLOW_CALL_SECS", 0.0)
    monkeypatch.setattr(unstored, "SLOW_MAP_SECS", 0.0)


def warnings_of(book, name, *, is_dynamic=False, executor="threads", **options):
    """Run a map as after a restart, and return its warnings."""
    names = book.restart(SOURCE)
    with (
        warnings.catch_warnings(record=True, action="always") as caught,
        book.cluster(executor=executor) as cluster,
    ):
        if is_dynamic:
            flow = af.Workflow("rows")
            flow.map(names[name], flow.add(names["rows"]))
            cluster.submit(flow).wait(SOON)
        else:
            cluster.map(names[name], range(12), **options).result(timeout=SOON)
    return [str(each.message) for each in caught]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "options", [{}, {"is_dynamic": True}, pytest.param({"executor": "processes"}, marks=pytest.mark.slow)]
)
def test_nones_among_values_get_one_warning_in_the_first_run_and_in_the_next(book, all_are_slow, options):
    for _ in range(2):
        (text,) = warnings_of(book, "locate", **options)
        assert text.startswith("locate() returns None for some rows")


def test_a_chunk_of_nones_among_chunks_with_values_gets_the_warning(book, all_are_slow):
    assert len(warnings_of(book, "locate", chunksize=2)) == 1


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("options", [{}, {"chunksize": 1}])
@pytest.mark.parametrize("name", ["notify", "download"])
def test_a_map_whose_calls_all_return_none_gets_no_warning(book, all_are_slow, name, options):
    for _ in range(2):
        assert warnings_of(book, name, **options) == []


def test_the_rows_of_a_batch_count_as_one_call(book, all_are_slow, monkeypatch):
    def take_a_second(tally, secs, **row):
        add(tally, 1.0, **row)

    add = unstored.NoneTally.add
    monkeypatch.setattr(unstored.NoneTally, "add", take_a_second)
    monkeypatch.setattr(unstored, "SLOW_CALL_SECS", 3.0)
    assert warnings_of(book, "locate_all", batch_size=2) == []
    assert len(warnings_of(book, "locate_all", batch_size=4)) == 1


def test_a_fast_map_gets_no_warning(book):
    assert warnings_of(book, "locate") == []


@pytest.mark.parametrize(("none_secs", "is_costly"), [(0.0001, False), (0.5, True)])
def test_a_slow_map_is_costly_only_if_its_nones_are_slow_too(none_secs, is_costly):
    tally = unstored.NoneTally()
    tally.add(none_secs, is_unstored_none=True)
    assert not tally.is_costly
    tally.add(60.0, is_unstored_none=False)
    assert tally.is_costly == is_costly
