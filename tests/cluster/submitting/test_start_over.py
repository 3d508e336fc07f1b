"""A slow map that computes most of its earlier results again says why."""

import linecache
import sys
import types
from contextlib import closing

import pandas as pd
import pytest
from cached import Notebook, cached_tasks

import agentflow as af
from agentflow.cluster.submitting import start_over
from agentflow.execution.cache.outdated import changes_since
from agentflow.execution.cache.packs import Record
from agentflow.execution.cache.serving import Serving

SOURCE = """
    PROMPT = "a"
    def ask(text, model=0): return f"{PROMPT} {text} {model}"
    def classify(row): return ask(row["text"])
    def read(n):
        with open(FOLDER + "/prompt.txt") as file: return file.read()
"""


@pytest.fixture
def book(tmp_path):
    return Notebook(tmp_path, in_ipython=False)


@pytest.fixture
def cluster(book, monkeypatch):
    monkeypatch.setattr(start_over, "SLOW_CALL_SECS", 0)
    monkeypatch.setattr(start_over, "SLOW_MAP_SECS", 0)
    with closing(book.cluster()) as made:
        yield made


def said(caplog):
    return [each for each in caplog.messages if "starts over" in each]


def reviews(first=0):
    return pd.DataFrame({"id": range(20), "text": [f"review {first + n}" for n in range(20)]})


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("chunksize", [None, 2])
def test_new_columns_are_named_with_the_line_that_finds_the_results(book, cluster, caplog, chunksize):
    df, classify = reviews(), book.restart(SOURCE)["classify"]
    df["label"] = df["copy"] = cluster.apply(classify, df, axis=1, chunksize=chunksize).result()
    cluster.apply(classify, df, axis=1, chunksize=chunksize).wait()
    (message,) = said(caplog)
    advised = eval(message.rpartition(" pass ")[2])
    assert list(advised) == ["id", "text"]
    assert len(cached_tasks(cluster.apply(classify, advised, axis=1, chunksize=chunksize))) >= 10


def test_a_new_index_is_named(book, cluster, caplog):
    for df in (reviews(), reviews()[1:].reset_index(drop=True)):
        cluster.apply(book.restart(SOURCE)["classify"], df, axis=1).wait()
    assert ["the index of the rows changed" in each for each in said(caplog)] == [True]


def test_an_edit_gets_the_reason_of_outdated_also_after_a_map_over_other_items(book, cluster, caplog):
    for items in (range(10), range(10, 20)):
        cluster.map(book.restart(SOURCE)["ask"], items).wait()
    ask = book.restart(SOURCE, PROMPT="PROMPT = 'b'")["ask"]
    for _ in range(2):
        cluster.map(ask, range(10)).wait()
    assert ["but `PROMPT` changed." in each for each in said(caplog)] == [True]


def test_a_changed_file_is_named(book, cluster, caplog):
    for text in ("a", "bc"):
        (book.folder / "prompt.txt").write_text(text)
        cluster.map(book.restart(SOURCE)["read"], range(10)).wait()
    assert ["prompt.txt changed" in each for each in said(caplog)] == [True]


def test_an_edit_is_reported_again_after_an_interruption_though_some_rows_hit(book, cluster, caplog):
    source = SOURCE + "    def until(n): assert n < int(os.environ['UNTIL']); return ask(n)"
    source = source.replace("def until", "import os\n    @af.cache_key(ignore='UNTIL')\n    def until")
    for prompt, until in [("a", 40), ("b", 0), ("b", 12), ("b", 30), ("b", 40)]:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("UNTIL", str(until))
            cluster.map(book.restart(source, PROMPT=f"PROMPT = '{prompt}'")["until"], range(40)).wait()
    counts = ["these items", "these items", "about 28 of its 40 tasks"]
    assert [
        each.split("results for ")[1].split(", but `PROMPT` changed")[0] for each in said(caplog)
    ] == counts


def test_an_edit_is_reported_for_rows_that_have_moved_behind_new_ones(book, cluster, caplog):
    cluster.map(book.restart(SOURCE)["ask"], range(30)).wait()
    cluster.map(book.restart(SOURCE, PROMPT="PROMPT = 'b'")["ask"], [*range(100, 133), *range(30)]).wait()
    assert ["about 30 of its 63 tasks, but `PROMPT` changed" in each for each in said(caplog)] == [True]


def test_new_rows_among_old_ones_get_no_message(book, cluster, caplog):
    ask = book.restart(SOURCE)["ask"]
    for items in (range(0, 60, 4), range(60), range(-70, 60)):
        cluster.map(ask, items).wait()
        cluster.apply(lambda row: row.n, pd.DataFrame({"n": items}, items), axis=1).wait()
    for count in (17, 60):
        cluster.map(ask, range(count), chunksize=2).wait()
    assert not said(caplog)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("chunksize", "reason"), [(None, "the index of the rows"), (2, "other chunks")])
def test_the_rows_after_a_removed_one_are_reported(book, cluster, caplog, chunksize, reason):
    df = pd.DataFrame({"text": range(60)})
    shorter = df.drop(9) if chunksize else df.drop(9).reset_index(drop=True)
    for rows in (df, shorter):
        run = cluster.apply(book.restart(SOURCE)["classify"], rows, axis=1, chunksize=chunksize).wait()
    assert cached_tasks(run)
    assert [reason in each for each in said(caplog)] == [True]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "fn", ["ask", "bot.reply", "bot", "functools.partial(ask)", "lambda text: ask(text)"]
)
def test_the_printed_line_accepts_the_edit(book, cluster, caplog, monkeypatch, fn):
    source = f"""{SOURCE}
    import functools
    class Bot:
        def reply(self, text): return ask(text)
        __call__ = lambda self, text: self.reply(text)
    bot = Bot()
    """
    line = f"pool.map({fn}, range(10), chunksize=1)"
    monkeypatch.setitem(linecache.cache, "<line>", (len(line), None, [line], "<line>"))
    for prompt in "ab":
        monkeypatch.setitem(sys.modules, "__main__", main := types.ModuleType("__main__"))
        names = book.restart(source, PROMPT=f"PROMPT = '{prompt}'")
        vars(main).update(names, pool=cluster)
        eval(compile(line, "<line>", "eval"), names | {"pool": cluster}).wait()
    (message,) = said(caplog)
    exec(message.rpartition("again: ")[2], vars(main))
    assert "`PROMPT` changed since" in caplog.messages[-1]


def test_no_line_is_printed_where_accepting_would_not_help(book, cluster, caplog):
    source = SOURCE + "    VERSION = 1\n    vouched = af.cache_key(version=VERSION)(lambda n: n)"
    for n in (1, 2):
        names = book.restart(source, PROMPT=f"PROMPT = '{n}'", VERSION=f"VERSION = {n}")
        cluster.map(names["ask"], range(10), model=n).wait()
        cluster.map(names["vouched"], range(10)).wait()
    assert ["accept_edit" in each for each in said(caplog)] == [False, False]


def test_a_sweep_and_a_stream_get_one_message_each(book, cluster, caplog):
    ask = book.restart(SOURCE)["ask"]
    for model in range(4):
        cluster.map(ask, range(10), model=model).wait()
    for model in range(2):
        list(cluster.imap(ask, range(100, 180), model=model, buffersize=32))
    assert ["the argument `model` changed" in each for each in said(caplog)] == [True, True]


def test_a_sweep_over_a_setting_is_not_told_to_accept_an_edit(book, cluster, caplog):
    names = book.restart(SOURCE)
    cluster.map(names["ask"], range(10)).wait()
    names["PROMPT"] = "b"
    cluster.map(names["ask"], range(10)).wait()
    names = book.restart(SOURCE)  # in a new program, only its loop shows that the first round is no edit
    for names["PROMPT"] in "cd":
        cluster.map(names["ask"], range(10)).wait()
    assert said(caplog) == []


def test_a_sweep_and_other_chunks_are_recognized_in_other_words(book, cluster, caplog, monkeypatch):
    def reworded(*args):
        return [change._replace(text="something differs") for change in changes_since(*args)]

    monkeypatch.setattr(start_over, "changes_since", reworded)
    names, df = book.restart(SOURCE), pd.DataFrame({"text": range(60)})
    for model in range(4):
        cluster.map(names["ask"], range(10), model=model).wait()
    for rows in (df, df.drop(9)):
        cluster.apply(names["classify"], rows, axis=1, chunksize=2).wait()
    sweep, chunks = said(caplog)
    assert "but something differs" in sweep
    assert "other chunks" in chunks


@pytest.mark.slow
def test_new_items_and_other_lambdas_get_no_message(book, cluster, caplog):
    names = book.restart(SOURCE)
    ask, classify = names["ask"], names["classify"]
    odd_rows_new = reviews(50).where(reviews().id % 2 == 1, reviews())
    for df in (reviews(), reviews(100), reviews(200).assign(more=1)):
        cluster.apply(classify, df, axis=1).wait()
        cluster.map(ask, df.text).wait()
    for df in (reviews(), odd_rows_new):
        cluster.apply(lambda row: row.text, df, axis=1, chunksize=2).wait()
    for n in (1, 2):
        cluster.apply(ask, reviews().assign(model=n)).wait()
        cluster.apply(classify, pd.DataFrame({"text": list("abcde") * 2}, range(10 * n, 10 * n + 10))).wait()
    cluster.map(lambda n: n + 1, range(10)).wait()
    cluster.map(lambda n: n * 2, range(10)).wait()
    assert not said(caplog)


def test_quick_calls_get_no_message_and_few_entries_are_read(book, cluster, caplog, monkeypatch):
    monkeypatch.setattr(start_over, "SLOW_MAP_SECS", 3600)
    ask, read = book.restart(SOURCE)["ask"], []
    cluster.map(ask, range(600)).wait()
    monkeypatch.setattr(Record, "decode", lambda self, real=Record.decode: read.append(1) or real(self))
    cluster.map(ask, range(600), model=1).wait()
    assert not said(caplog)
    assert len(read) < 300


@pytest.mark.parametrize(("batch_size", "count"), [(1, 0), (10, 1)])
def test_quick_rows_get_the_message_if_their_calls_are_slow(
    book, cluster, caplog, monkeypatch, batch_size, count
):
    def take_3_ms(serving, values, secs, *rest):
        record_all(serving, values, [0.003] * len(values), *rest)

    record_all = Serving.record_all
    monkeypatch.setattr(Serving, "record_all", take_3_ms)
    monkeypatch.setattr(start_over, "SLOW_CALL_SECS", 0.005)
    for prompt in "ab":
        source = SOURCE + "    def ask_all(texts): return list(map(ask, texts))"
        ask_all = book.restart(source, PROMPT=f"PROMPT = '{prompt}'")["ask_all"]
        cluster.map(ask_all, range(20), batch_size=batch_size).wait()
    assert len(said(caplog)) == count


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("chunksize", [None, 2])
@pytest.mark.parametrize("fn", [lambda a, b: a + b, lambda row: row.a + row.b], ids=["columns", "rows"])
def test_seeded_rows_that_move_are_counted_once(cluster, caplog, fn, chunksize):
    for a, b in [(3, 4), (4, 4), (4, 6), (4, 6)]:
        cluster.apply(fn, af.grid(a=range(a), b=range(b)), task_seed=1, chunksize=chunksize).wait()
    assert ["computes 12 of its earlier items again" in each for each in caplog.messages] == [True]


def test_more_repetitions_and_new_items_have_not_moved(cluster, caplog):
    for items in ([0] * 3, [0] * 6, [1, 2], [0] * 6):
        cluster.map(abs, items, task_seed=1).wait()
    assert not caplog.messages
