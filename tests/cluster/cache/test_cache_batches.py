"""The short tasks of a batch are stored together, and each still by its own rules."""

import errno
import warnings

import pytest
from cached import Notebook, cached_tasks
from polling import SOON

import agentflow as af
from agentflow.core.control.commands import CompletedRange
from agentflow.execution.cache import survey
from agentflow.execution.cache.folder import CacheFolder
from agentflow.execution.cache.pack_set import PackSet
from agentflow.execution.launching.worker_runner import WorkerRunner

COUNT = 400


@pytest.fixture
def book(tmp_path):
    return Notebook(tmp_path)


@pytest.fixture(params=["threads", "processes"])
def cluster(request, book):
    with book.cluster(executor=request.param, max_tasks=1) as made:
        yield made


@pytest.mark.ci_cases(1)
def test_items_are_written_in_batches_before_they_are_reported(book, cluster, monkeypatch):
    def count_writes(packs, records):
        writes.append(sum(bool(record.decode()[0].task) for record in records))
        add(packs, records)

    def count_reports(runner, ends, *rest):
        reported.update(
            attempt
            for each in ends
            for attempt in getattr(each, "attempts", [each.attempt])
            if getattr(each, "has_value", isinstance(each, CompletedRange))
        )
        unwritten.append(len(reported) - len(CacheFolder(str(book.cache)).results()))
        report(runner, ends, *rest)

    add, report, writes, reported, unwritten = PackSet.add, WorkerRunner._report, [], set(), []
    monkeypatch.setattr(PackSet, "add", count_writes)
    monkeypatch.setattr(WorkerRunner, "_report", count_reports)
    source = "def record(n):\n    if n % 50 == 49: print(n)\n    return {'n': [n]} if n % 70 else range(n)"
    record = book.restart(source)["record"]
    expected = list(map(record, range(COUNT)))
    assert cluster.map(record, range(COUNT)).result() == expected
    assert (sum(writes), max(unwritten)) == (COUNT, 0)
    assert len(book.entries()) <= len(writes) < COUNT / 4
    again = cluster.map(book.restart(source)["record"], range(COUNT))
    assert (again.result(), len(cached_tasks(again))) == (expected, COUNT)


@pytest.mark.ci_cases(1)
def test_the_files_and_the_randomness_of_single_items_count(book, cluster):
    source = """
        import random
        def item(n):
            if n == 300: return random.random()
            if n == 301:
                with open(FOLDER + "/data.txt") as file: return file.read()
            return None if n == 302 else n
    """
    item = book.restart(source)["item"]
    (book.folder / "data.txt").write_text("old")
    with pytest.warns(UserWarning, match=r"item\(\) is not stored .* random"):
        cluster.map(item, range(COUNT)).wait(SOON)
    (book.folder / "data.txt").write_text("new")
    assert cluster.outdated(cluster.map, item, range(COUNT)).task.tolist() == [
        f"item[{n}]" for n in (300, 301, 302)
    ]


@pytest.mark.ci_cases(1)
@pytest.mark.filterwarnings("ignore:.* is not stored in the cache")
@pytest.mark.parametrize(
    ("start", "change"), [("RATE = 1", "global RATE; RATE ="), ("RATE = [1]", "RATE[0] =")]
)
def test_a_change_that_a_later_call_of_the_batch_undoes_is_noticed(book, monkeypatch, start, change):
    monkeypatch.setattr("agentflow.execution.cache.survey.CHEAP_SECS", SOON)
    source = f"""
        {start}
        def set_rate(rate): {change} rate
        def scale(n):
            if n in (300, 302): set_rate(302 - n or 1)
            return n, str(RATE)
    """
    scale = book.restart(source)["scale"]
    with book.cluster(max_tasks=1) as cluster:
        assert "2" in cluster.map(scale, range(COUNT)).result()[301][1]
        assert cached_tasks(cluster.submit(scale, 301)) == []


@pytest.mark.ci_cases(1)
def test_a_batch_that_cannot_be_written_completes_with_one_warning(book, cluster, monkeypatch):
    def add_few(packs, records):
        if len(records) > 20:
            raise OSError(errno.ENOSPC, "No space left on device")
        add(packs, records)

    add = PackSet.add
    monkeypatch.setattr(PackSet, "add", add_few)
    double = book.restart("def double(n): return 2 * n")["double"]
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        run = cluster.map(double, range(COUNT))
        assert run.result() == list(range(0, 2 * COUNT, 2))
    assert ["No space left" in str(each.message) for each in caught] == [True]
    missing = cluster.outdated(cluster.map, double, range(COUNT)).task.tolist()
    assert "No space left" in run.explain(missing[-1]).why


def test_a_result_that_fails_its_task_is_taken_back_from_its_batch(book):
    with book.cluster(max_tasks=1, max_result_bytes=20_000) as cluster:
        run = cluster.map(bytes, [*range(100), 30_000, *range(100, 110)]).wait(SOON)
        assert isinstance(run.exception(), af.ResultTooLarge)
        assert len(cluster.cache.entries()) == 110
    assert not list(book.cache.glob("entries/*"))


def test_a_function_of_rows_is_hashed_again_only_after_its_global_has_changed(book, monkeypatch):
    surveys, survey_again = [], survey.CodeWatch._survey_again
    monkeypatch.setattr(survey, "UNWRAPPED_SECS", 3600)
    monkeypatch.setattr(survey.CodeWatch, "_survey_again", lambda self: surveys.append(survey_again(self)))
    names = book.restart(
        "RATE = 2\n@af.cache_key(ignore='edit')\ndef f(row):\n if row.a < 0: edit(RATE=3)\n return row.a * RATE"
    )
    names["edit"] = names.update
    with book.cluster() as cluster:
        cluster.apply(names["f"], {"a": range(20)}).wait()
        assert not surveys
        with pytest.warns(UserWarning, match="`RATE`"):
            cluster.apply(names["f"], {"a": [-1]}).wait()
        assert len(cluster.cache.entries()) == 20


def test_a_change_in_place_is_noticed_in_a_function_that_ignores_another_global(book):
    source = """
        import threading
        PROMPTS, began, edited = ["first"], threading.Event(), threading.Event()
        @af.cache_key(ignore=["began", "edited"])
        def ask():
            began.set()
            edited.wait()
            return PROMPTS[0]
    """
    names = book.restart(source)

    def edit_during(run):
        assert names["began"].wait(SOON)
        names["PROMPTS"][0] = "second"
        names["edited"].set()
        return run.result(timeout=SOON)

    with book.cluster() as cluster:
        with pytest.warns(UserWarning, match="`PROMPTS` changed"):
            assert edit_during(cluster.submit(names["ask"])) == "second"
        names["PROMPTS"][0] = "first"
        assert cluster.submit(names["ask"]).result(timeout=SOON) == "first"
