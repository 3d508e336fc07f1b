"""Tables written to files come back as they were."""

import csv
import sqlite3
import sys
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from slow_cases import with_slow

import agentflow as af
from agentflow._util.rows import Rows
from agentflow.observe.tables import schemas
from agentflow.observe.tables.cell_text import printable
from agentflow.observe.tables.export import (
    FORMATS,
    NEEDS,
    SINGLE_FILE_FORMATS,
    ShortenedResults,
    export,
    flat,
    read,
    schemas_of,
)


def fail():
    raise ValueError("=cmd|' /C calc'!A0 \ud800 <b>bold</b> \x01")


@pytest.fixture(scope="module")
def sim():
    sim = af.Simulation(masters=3, workers=2, seed=11)
    flow = af.Workflow("=1+1")
    values = flow.map(abs, [-1, 2, -3])
    flow.add(sum, values, id="=SUM(A1)")
    flow.add(fail, id='bad, "quoted"\nname', retries=1)
    sim.run_until(lambda s: s.leader)
    run = sim.submit(flow)
    run.wait(600)
    sim.frames_run = run
    return sim


def expected(frames, form):
    """The tables as a file can hold them: in csv and xlsx an empty text is a missing one."""
    found = {}
    for name, schema in schemas_of(frames).items():
        frame = flat(getattr(frames, name)(), schema)
        if form in ("csv", "xlsx"):
            for column in frame.columns:
                if frame[column].dtype == "string":
                    frame[column] = frame[column].where(frame[column] != "", pd.NA)
        found[name] = frame
    return found


def test_results_that_a_file_has_only_in_part_are_named(tmp_path):
    run = af.Simulation(masters=1, workers=1).map(np.zeros, [3, 5000, 6000]).wait(600)
    with pytest.warns(ShortenedResults, match=r"results are truncated: 'zeros\[1\]' and 1 more; to keep all"):
        run.frames.export(tmp_path, format="csv")


def test_a_table_is_in_part_if_rows_are_left_out_and_not_if_its_texts_have_dots(tmp_path):
    def made(dots):
        return pd.DataFrame({"text": ["and so on..."]} if dots else {"n": range(100)})

    sim = af.Simulation(masters=1, workers=1)
    sim.map(made, [True]).wait(600).frames.export(tmp_path, format="csv")  # a warning would fail the test
    with pytest.warns(ShortenedResults, match=r"'made\[0\]'; to keep"):
        sim.map(made, [False]).wait(600).frames.export(tmp_path, format="csv")


def test_a_result_that_does_not_know_its_shape_is_exported(tmp_path):
    class Lazy:
        shape = (object(), 2)

        def __repr__(self):
            return "a lazy table"

    af.Simulation(masters=1, workers=1).submit(Lazy).wait(600).frames.export(tmp_path, format="csv")
    assert read(tmp_path, "csv")["results"].value.tolist() == ["a lazy table"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("form", FORMATS)
def test_every_table_comes_back_with_its_values_and_dtypes(sim, tmp_path, form):
    sim.frames.export(tmp_path / "out", format=form)
    back = read(tmp_path / "out", form)
    wanted = expected(sim.frames, form)
    assert set(back) == set(wanted)
    for name, frame in wanted.items():
        pd.testing.assert_frame_equal(back[name], frame, check_index_type=False, check_column_type=False)
    assert len(back["tasks"]) == 5
    assert len(back["events"]) > 100


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("form", FORMATS)
def test_a_runs_tables_come_back_too(sim, tmp_path, form):
    written = sim.frames_run.frames.export(tmp_path, format=form)
    assert all(path.exists() for path in written)
    back = read(tmp_path, form)
    assert {"tasks", "attempts", "results", "errors"} <= set(back)
    assert list(back["results"]["value"])[:3] == ["1", "2", "3"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("form", FORMATS)
def test_empty_tables_keep_their_columns_and_dtypes(tmp_path, form):
    quiet = af.Simulation(masters=1, seed=1)
    quiet.frames.export(tmp_path, format=form)
    back = read(tmp_path, form)
    empty = Rows(schemas.TASKS, []).to_pandas()
    assert list(back["tasks"].columns) == list(empty.columns)
    assert list(back["tasks"].dtypes) == list(empty.dtypes)
    assert back["tasks"].empty


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("form", SINGLE_FILE_FORMATS)
def test_the_one_file_of_all_tables_can_be_named(sim, tmp_path, form):
    named = tmp_path / "new" / f"results [1].{form}"
    assert sim.frames.export(named, format=form) == [named]
    assert len(read(named, form)["tasks"]) == 5
    with pytest.raises(af.InvalidConfig, match=f"there is no file '.*other.{form}'"):
        read(named.with_name(f"other.{form}"), form)
    folder = tmp_path / f"old.{form}"
    folder.mkdir()
    assert sim.frames.export(folder, format=form) == [folder / f"agentflow.{form}"]


def test_a_name_that_begins_with_an_equals_sign_is_no_formula(sim, tmp_path):
    import openpyxl

    (book,) = sim.frames.export(tmp_path, format="xlsx")
    sheet = openpyxl.load_workbook(book)["tasks"]
    cells = {cell.value: cell for row in sheet.iter_rows() for cell in row if cell.value}
    assert cells["=SUM(A1)"].data_type == "s"
    assert cells["=SUM(A1)"].quotePrefix, "it stays a text when somebody edits the cell"
    assert "f" not in {cell.data_type for cell in cells.values()}


class Texts:
    """Has one table, with texts as values."""

    def __init__(self, texts):
        self.texts = texts

    def results(self):
        return Rows(schemas.RESULTS, [(f"task-{at}", text) for at, text in enumerate(self.texts)]).to_pandas()


PARTS = [
    "=",
    "+",
    "-",
    "@",
    "'",
    "\t",
    "\r",
    "\n",
    "\r\n",
    '"',
    ",",
    ";",
    " ",
    "\0",
    "\x01",
    "\x1f",
    "\x7f",
    "\x85",
]
PARTS += [
    "\u2028",
    "\ud800",
    "\ufffe",
    "\uffff",
    "\ufeff",
    "_x000D_",
    "_x005F_",
    "_",
    "x000D_",
    "１",
    "😀",
    "ä",
]
PARTS += ["-1", "+1e5", "nan", "NA", "None", "<b>", "&amp;", "a", "1"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("form", with_slow(FORMATS, "xlsx"))
@settings(max_examples=60)
@given(texts=st.lists(st.lists(st.sampled_from(PARTS), max_size=5).map("".join), max_size=8))
@example(texts=PARTS)
@example(texts=["0%\r50%\r100%\r", "=cmd|' /C calc'!A0", "''=1"])
def test_every_text_comes_back_from_every_format(form, texts):
    with tempfile.TemporaryDirectory() as folder:
        export(Texts(texts), folder, form)
        back = read(folder, form)["results"]
    wanted = [printable(text) for text in texts]
    if form in ("csv", "xlsx"):
        wanted = [text or pd.NA for text in wanted]
    assert list(back["value"].astype(object).fillna("missing")) == [
        "missing" if text is pd.NA else text for text in wanted
    ]


def test_a_text_that_prints_its_progress_is_one_row_for_everybody(tmp_path):
    export(Texts(["0%\r50%\r100%\r", "a\nb"]), tmp_path, "csv")
    assert list(pd.read_csv(tmp_path / "results.csv")["value"]) == ["0%\r50%\r100%\r", "a\nb"]
    with open(tmp_path / "results.csv", newline="", encoding="utf-8") as file:
        assert [row[1] for row in csv.reader(file)] == ["value", "0%\r50%\r100%\r", "a\nb"]
    assert b"\r\n" not in (tmp_path / "results.csv").read_bytes()


def test_what_a_spreadsheet_would_calculate_is_guarded_in_csv_and_numbers_stay_numbers(tmp_path):
    texts = ["=1+1", "+cmd", "-x", "@SUM(A1)", "\t=1", "-5", "+2.5e3", "-.5", "a=1", "it's"]
    export(Texts(texts), tmp_path, "csv")
    found = list(pd.read_csv(tmp_path / "results.csv", dtype=str)["value"])
    assert found == ["'=1+1", "'+cmd", "'-x", "'@SUM(A1)", "'\t=1", "-5", "+2.5e3", "-.5", "a=1", "it's"]


def test_a_cell_that_is_too_small_says_that_it_was_cut(tmp_path):
    long = ["x" * 40_000, "\r" * 40_000, "😀" * 20_000]
    export(Texts(long), tmp_path, "xlsx")
    for text, found in zip(long, read(tmp_path, "xlsx")["results"]["value"], strict=True):
        assert found[-1] == "…"
        assert text.startswith(found[:-1])
        assert len(found) > 4_000


def test_home_is_home_in_every_path(monkeypatch, tmp_path, sim):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("USERPROFILE", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    sim.frames.export("~/results")
    sim.report("~/sim.html")
    sim.frames_run.report(Path("~/run.html"))
    sim.diagram().save("~/sim.svg")
    sim.agent("a").audit_to("~/audit.db").close()
    with af.Cluster(masters=1, workers=1, objects="~/values") as cluster:
        assert cluster.submit(abs, -1).result(timeout=60) == 1
    with af.Cluster(masters=1, workers=1, objects=Path("~/values2")) as cluster:
        assert cluster.submit(abs, -1).result(timeout=60) == 1
    assert {path.name for path in tmp_path.iterdir()} == {
        *("results", "sim.html", "run.html", "sim.svg", "audit.db", "values", "values2")
    }


def test_sqlite_answers_queries(sim, tmp_path):
    (path,) = sim.frames.export(tmp_path, format="sqlite")
    base = sqlite3.connect(path)
    try:
        rows = base.execute("select state, count(*) from tasks group by state order by state").fetchall()
    finally:
        base.close()
    assert rows == [("COMPLETED", 4), ("FAILED", 1)]


def test_an_unknown_format_is_refused_and_nothing_is_written(sim, tmp_path):
    with pytest.raises(af.InvalidConfig, match="'yaml' must be one of") as caught:
        sim.frames.export(tmp_path / "out", format="yaml")
    assert caught.value.field == "format"
    assert not (tmp_path / "out").exists()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("form", FORMATS)
def test_reading_where_nothing_was_exported_says_so_and_makes_no_file(sim, tmp_path, form):
    with pytest.raises(af.InvalidConfig, match=f"no tables as {form}"):
        read(tmp_path / "nowhere", form)
    other = "csv" if form != "csv" else "sqlite"
    export(sim.frames, tmp_path, other)
    with pytest.raises(af.InvalidConfig, match=f"there are some as {other}"):
        read(tmp_path, form)
    assert not list(tmp_path.glob(f"*.{form}"))


def test_a_file_in_the_place_of_the_directory_is_refused(sim, tmp_path):
    (tmp_path / "out").write_text("mine")
    with pytest.raises(af.InvalidConfig, match="is a file"):
        sim.frames.export(tmp_path / "out")
    assert (tmp_path / "out").read_text() == "mine"


@pytest.mark.parametrize(("form", "package"), NEEDS.items())
def test_a_missing_package_is_named_with_its_pip_line(sim, tmp_path, monkeypatch, form, package):
    monkeypatch.setitem(sys.modules, package, None)
    with pytest.raises(af.MissingExtra, match=rf"{package}.*pip install .*pyarrow"):
        sim.frames.export(tmp_path / "out", format=form)
    assert not (tmp_path / "out").exists()


def test_a_table_too_long_for_a_sheet_is_refused_before_anything_is_written(sim, tmp_path, monkeypatch):

    monkeypatch.setattr("agentflow.observe.tables.export.SHEET_ROWS", 50)
    with pytest.raises(af.InvalidConfig, match="longer than the 50 rows of a sheet"):
        sim.frames.export(tmp_path / "out", format="xlsx")
    assert not (tmp_path / "out").exists()


def test_exporting_again_replaces_and_leaves_no_other_file(sim, tmp_path):
    first = sim.frames.export(tmp_path)
    again = sim.frames.export(tmp_path)
    assert first == again
    assert sorted(tmp_path.iterdir()) == sorted(first)


def test_a_value_that_cannot_show_itself_is_exported_all_the_same(tmp_path):
    class Sulky:
        def __repr__(self):
            raise RuntimeError("no")

    frame = Rows(schemas.RESULTS, [("a", Sulky())]).to_pandas()
    assert flat(frame, schemas.RESULTS)["value"][0] == "<Sulky: no repr, RuntimeError>"


def test_the_summary_counts_what_the_tables_hold(sim):
    summary = sim.frames.summary()
    assert summary.loc["tasks", "rows"] == 5
    assert summary.loc["tasks", "columns"] == len(schemas.TASKS.columns)
    assert summary.loc["nodes", "meaning"] == "one row for each master and each custom node"
    assert list(sim.frames_run.frames.summary().index) == [
        "attempts",
        "errors",
        "functions",
        "results",
        "tasks",
    ]


def test_exporting_is_the_method(sim, tmp_path):
    assert export(sim.frames, tmp_path, "csv") == sim.frames.export(tmp_path)


def test_every_table_has_documented_columns_with_the_dtypes_it_has(sim):
    for frames in (sim.frames, sim.frames_run.frames):
        for name in schemas_of(frames):
            docs, frame = sim.frames.docs(name), getattr(frames, name)()
            assert list(docs.column) == list(frame.columns)
            assert list(docs.dtype) == [str(dtype) for dtype in frame.dtypes]
            assert docs.meaning.str.len().min() > 2


def test_a_table_that_does_not_exist_is_refused_with_those_that_do(sim):
    with pytest.raises(af.InvalidConfig, match=r"no table 'task'.*tasks.*elections"):
        sim.frames.docs("task")
    with pytest.raises(af.InvalidConfig, match="no table 'task'"):
        sim.frames.styled("task")


def test_every_table_can_be_had_in_colour_and_says_the_same(sim):
    for frames in (sim.frames, sim.frames_run.frames, af.Simulation(masters=1).frames):
        for name in schemas_of(frames):
            html = frames.styled(name).to_html()
            assert "<b>bold" not in html
            assert name in html
    tasks = sim.frames.styled("tasks").to_html()
    for word in ("COMPLETED", "FAILED", "background-color: #fbe0db"):
        assert word in tasks


def test_a_long_table_in_colour_is_cut_and_says_so(sim, monkeypatch):
    monkeypatch.setattr("agentflow.notebook.styling.MAX_ROWS", 10)
    assert "the first 10 rows of" in sim.frames.styled("events").to_html()
