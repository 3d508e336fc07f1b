"""With `batch_size=`, the cache has an entry for each row, whatever call computed it."""

from contextlib import closing

import pandas as pd
import pytest
from cached import Notebook, cached_tasks, reasons

import agentflow as af

SOURCE = """
    from pathlib import Path
    import pandas as pd
    END = "!"
    def shout(text): called("".join(text)); return [each.upper() + END for each in text]
    def letters(text): return list(text)
    def by_frame(rows): return shout(rows["text"].tolist())
    def vowels(texts): called("".join(texts)); return [each if each in "aeiou" else None for each in texts]
    def effect(texts): called("".join(texts)); return [None] * len(texts)
    def picky(texts): called("".join(texts)); return [1 / (each != "c") for each in texts]
    def read(paths): called(len(paths)); return [Path(path).read_text() for path in paths]
    def read_with_prompt(paths): return [Path(FOLDER, "prompt").read_text() + each for each in read(paths)]
    def included(text, path): return Path(path).with_name(text).read_text() if "." in text else text
    def read_with_included(paths): return list(map(included, read(paths), paths))
    def read_tables(paths): called(len(paths)); return [list(pd.read_csv(path)) for path in paths]
    def read_with_first(paths): return [Path(FOLDER, "rows", "a.txt").read_text() + each for each in read(paths)]
"""


@pytest.fixture
def book(tmp_path):
    return Notebook(tmp_path, in_ipython=False)


@pytest.fixture
def cluster(book):
    with closing(book.cluster()) as made:
        yield made


@pytest.fixture
def names(book):
    return book.restart(SOURCE)


def over_a_task(cluster, fn, texts, size):
    flow = af.Workflow()
    rows = flow.map(fn, flow.add(list, texts), batch_size=size)
    return cluster.submit(flow).result(rows)


FORMS = {
    "map": lambda cluster, fn, texts, size: cluster.map(fn, texts, batch_size=size).result(),
    "imap": lambda cluster, fn, texts, size: list(cluster.imap(fn, texts, batch_size=size)),
    "series": lambda cluster, fn, texts, size: cluster.apply(fn, pd.Series(texts), batch_size=size).result(),
    "columns": lambda cluster, fn, texts, size: cluster.apply(
        fn, pd.DataFrame({"text": texts}), batch_size=size
    ).result(),
    "over a task": over_a_task,
}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("form", FORMS.values(), ids=list(FORMS))
def test_only_new_rows_are_computed_at_any_size_and_position(book, cluster, form):
    form(cluster, book.restart(SOURCE)["shout"], list("abcdefg"), 3)
    assert book.calls() == ["abc", "def", "g"]
    assert form(cluster, book.restart(SOURCE)["shout"], list("xgbydz"), 8) == [
        f"{each}!" for each in "XGBYDZ"
    ]
    assert book.calls() == ["xyz"]


def test_the_rows_between_hits_fill_their_batches(book, cluster, names):
    cluster.map(names["shout"], list("acegik"), batch_size=6).wait()
    book.calls()
    assert len(cached_tasks(cluster.map(names["shout"], list("abcdefghijkl"), batch_size=4))) == 6
    assert book.calls() == ["bdfh", "jl"]


@pytest.mark.parametrize("form", [FORMS["map"], FORMS["over a task"]], ids=["map", "over a task"])
def test_a_row_that_has_failed_alone_stays_out_of_the_batches_of_later_runs(book, cluster, form):
    def calls_for(texts):
        with pytest.raises(af.TaskFailed):
            form(cluster, book.restart(SOURCE)["picky"], list(texts), 8)
        for run in cluster.runs.values():
            run.wait()
        return book.calls()

    calls_for("abcd")
    assert calls_for("xabcdyz") == ["c", "xyz"]


def test_that_holds_after_an_accepted_edit_but_not_after_clearing(book, cluster, names):
    cluster.map(names["picky"], list("abcd"), batch_size=8).wait()
    edited = book.restart(SOURCE.replace("[1 / (each", "[2 / (each"))["picky"]
    cluster.cache.accept_edit(edited)
    book.calls()
    cluster.map(edited, list("abcdxy"), batch_size=8).wait()
    assert book.calls() == ["c", "xy"]
    cluster.cache.clear(edited)
    cluster.map(edited, list("cd"), batch_size=8).wait()
    assert book.calls() == ["c", "cd", "d"]


def test_a_removed_row_of_a_frame_outdates_no_other(book, cluster, names):
    df = pd.DataFrame({"text": list("abcde"), "count": range(5)})
    cluster.apply(names["by_frame"], df, axis=1, batch_size=2).wait()
    book.calls()
    result = cluster.apply(names["by_frame"], df.drop(index=0), axis=1, batch_size=2).result()
    assert (result, book.calls()) == (["B!", "C!", "D!", "E!"], [])


def test_a_call_on_one_item_is_another_call_than_one_on_a_list(book, cluster, names):
    assert cluster.map(names["letters"], ["ab", "cd"]).result() == [["a", "b"], ["c", "d"]]
    flow = af.Workflow()
    flow.map(names["letters"], ["ab", "cd"], batch_size=2)
    assert set(reasons(cluster, flow).values()) == {"batch_size= was added"}
    assert cluster.submit(flow).result() == ["ab", "cd"]


@pytest.mark.parametrize("size", [None, 3])
def test_reuse_takes_the_rows_of_a_batched_run_only_for_another(sim, size):
    def flow_of(size):
        flow = af.Workflow()
        flow.map(list, ["ab", "cd"], batch_size=size)
        return flow

    run = sim.submit(flow_of(size), reuse=sim.submit(flow_of(2)).wait())
    assert run.result() == (["ab", "cd"] if size else [["a", "b"], ["c", "d"]])
    assert run.frames.attempts().empty == bool(size)


def test_an_edit_outdates_the_rows_until_it_is_accepted(book, cluster, names):
    cluster.map(names["shout"], list("abc"), batch_size=2).wait()
    edited = book.restart(SOURCE, END="END = '?'")["shout"]
    assert cluster.map(edited, ["a"], batch_size=2).result() == ["A?"]
    cluster.cache.accept_edit(edited)
    assert cluster.map(edited, list("abcd"), batch_size=2).result() == ["A?", "B!", "C!", "D?"]


def test_the_good_rows_of_a_failed_batch_are_stored(book, cluster, names):
    cluster.map(names["picky"], list("abcd"), batch_size=4).wait()
    book.calls()
    assert len(cached_tasks(cluster.map(names["picky"], list("abcd"), batch_size=4))) == 3
    assert book.calls() == ["c"]


@pytest.mark.parametrize(("name", "repeated"), [("vowels", []), ("effect", ["abc"])])
def test_none_is_stored_unless_it_is_all_that_the_call_returned(book, cluster, names, name, repeated):
    first = cluster.map(names[name], list("abc"), batch_size=3).result()
    book.calls()
    assert cluster.map(names[name], list("abc"), batch_size=3).result() == first
    assert book.calls() == repeated


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "changed", "repeated"),
    [
        ("read", "rows/b.txt", "1"),
        ("read_with_prompt", "rows/b.txt", "1"),
        ("read_with_prompt", "prompt", "3"),
        ("read_tables", "rows/b.txt", "1"),
        ("read_with_included", "rows/a.txt", "3"),
        ("read_with_first", "rows/a.txt", "3"),
    ],
)
def test_a_changed_file_outdates_its_row_or_all_that_may_depend_on_it(
    book, cluster, names, name, changed, repeated
):
    paths = [book.folder / "rows" / f"{each}.txt" for each in "abc"]
    paths[0].parent.mkdir()
    for path in (*paths, book.folder / "prompt"):
        path.write_text("a.txt" if path.name == "c.txt" else path.stem)
    items = list(map(str, paths))
    cluster.map(names[name], items, batch_size=3).wait()
    (book.folder / changed).write_text("changed")
    expected = names[name](items)
    book.calls()
    assert cluster.map(names[name], items, batch_size=3).result() == expected
    assert book.calls() == [repeated]
