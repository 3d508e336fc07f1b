"""A folder of notebooks becomes a row for each student and test, whatever is in it."""

import csv
import io
import json
import sys
import zipfile
from pathlib import Path

import pandas as pd
import pytest

from agentflow.cli.grade import run_grade
from agentflow.errors import InvalidConfig
from agentflow.labs.exercises import Exercise, Limits, grade
from agentflow.labs.exercises.course.lamport_clock import EXERCISE
from agentflow.labs.exercises.submissions import cells_of, needed_files, submissions

SOLUTION = (Path(__file__).parent / "solutions" / "lamport_clock.py").read_text()
CLOCK = Exercise(
    name="clock",
    statement="",
    skeleton=EXERCISE.skeleton,
    tests=EXERCISE.tests[:2],
    limits=Limits(callback_seconds=0.2),
)


def notebook(*cells, **more):
    return json.dumps({"cells": [{"cell_type": "code", "source": cell} for cell in cells], **more})


def old_notebook(*cells):
    return json.dumps({"worksheets": [{"cells": [{"cell_type": "code", "input": [cell]} for cell in cells]}]})


@pytest.fixture
def folder(tmp_path):
    handed_in = {
        "Jürgen Groß, Übung 1.ipynb": notebook(
            "%matplotlib inline\nimport time, nowhere",
            "input('name?')",
            "while True: pass",
            "%%time\n" + SOLUTION,
            "from agentflow.labs import exercises\nassert exercises.check('lamport_clock', LamportClock).passed.all()",
            "time.sleep(100)\nexit()",
        ),
        "=cmd.ipynb": old_notebook(SOLUTION, "LamportClock = CountsMessagesAlone"),
        "ada/paxos.ipynb": notebook("class LamportClok:\n    pass", "1 / 0"),
        "broken.ipynb": notebook("x")[:20],
        "empty.ipynb": "",
        "no code.ipynb": notebook(" "),
        "page.ipynb": "<html>",
        ".ipynb_checkpoints/x.ipynb": notebook("x"),
        "notes.txt": "",
    }
    for name, text in handed_in.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text, encoding="utf-8")
    return tmp_path


@pytest.mark.slow
def test_every_notebook_has_its_rows_with_points_or_a_reason(folder):
    made = grade(folder, CLOCK)
    assert list(made.columns) == [
        "student",
        "file",
        "test",
        "points",
        "possible",
        "passed",
        "seed",
        "hint",
        "violated",
    ]
    assert len(made) == 2 * 7
    points = made.groupby("student").points.sum().to_dict()
    assert points.pop("Jürgen Groß, Übung 1") == 3
    assert points.pop("=cmd") == 2
    assert set(points.values()) == {0}
    hints = made.groupby("student").hint.first()
    assert "have the times 0 and 0" in hints["=cmd"]
    assert hints["ada"] == (
        "the notebook has no class LamportClock; it has: LamportClok; cell 2 raised ZeroDivisionError: division by zero"
    )
    assert hints["broken"].startswith("it is not a notebook")
    assert hints["empty"] == "the file is empty"
    assert hints["no code"] == "it has no code in it"
    assert "it begins with <html>" in hints["page"]


@pytest.mark.slow
def test_the_command_writes_a_file_that_a_spreadsheet_opens_as_text(folder, capsys, monkeypatch):
    monkeypatch.setattr("agentflow.cli.grade.get", lambda name: CLOCK)
    for name in ("Jürgen Groß, Übung 1.ipynb", "page.ipynb"):
        (folder / name).unlink()
    out = folder / "grades.csv"
    assert run_grade(folder, exercise="clock", out=out, seeds=None, as_json=False) == 0
    said = capsys.readouterr().out
    assert "=cmd.ipynb  2 of 3 (violated: clock condition)\n" in said
    assert "empty.ipynb  0 of 3: the file is empty\n" in said
    assert "imported modules: notes.txt\n" in said
    rows = list(csv.DictReader(out.read_text(encoding="utf-8-sig").splitlines()))
    assert {row["student"] for row in rows} == {"'=cmd", "ada", "broken", "empty", "no code"}
    assert not [cell for row in rows for cell in row.values() if cell[:1] in tuple("=+-@")]
    assert pd.read_csv(out).points.sum() == 2


def test_what_cannot_be_graded_is_refused_before_anything_is_written(folder, tmp_path):
    for place, words in ((folder / "no", "there is no folder"), (folder / "ada", "")):
        out = tmp_path / "grades.csv"
        if words:
            with pytest.raises(InvalidConfig, match=words):
                run_grade(place, exercise="lamport_clock", out=out, seeds=None, as_json=False)
        assert not out.exists()
    (folder / "ada" / "paxos.ipynb").unlink()
    with pytest.raises(InvalidConfig, match="has no notebook"):
        grade(folder / "ada", CLOCK)


def archive(files, method=zipfile.ZIP_DEFLATED):
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w", method) as opened:
        for name, content in files.items():
            opened.writestr(name, content)
    return data.getvalue()


def hand_in(folder, files):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        if name.endswith("/"):
            (folder / name).mkdir()
        else:
            (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return folder


def snapshot(folder):
    return {path: path.is_file() and path.read_bytes() for path in folder.rglob("*")}


def test_every_file_or_folder_is_a_student_except_clutter_notes_and_imported_modules(tmp_path):
    students = {
        "ann.IPYNB": ("ann", notebook("from helper import x", "%run script.py", "import os, lib")),
        "ben.py": ("ben", "x = 1"),
        "cem.ipynb.json": ("cem", notebook("x")),
        "dee.ipynb.txt": ("dee", ""),
        "eve.txt": ("eve", SOLUTION),
        "fay.PDF": ("fay", "%PDF-"),
        "gus.tar.gz": ("gus", ""),
        "hal v1.2.ZIP": ("hal v1.2", ""),
        "ida/": ("ida", ""),
        "jon/week 1/final/clock.ipynb": ("jon", ""),
        "Kim Lee_1234_assignsubmission_file_/a.docx": ("Kim Lee_1234_assignsubmission_file_", ""),
        "leemax_LATE_12_345_notes.txt": ("leemax_LATE_12_345_notes", "I was ill."),
        "ngmia_13_346_clock.ipynb": ("ngmia_13_346_clock", notebook("import tools")),
    }
    others = {
        "helper.py": "import deeper",
        "deeper.py": "",
        "script.py": "",
        "lib/__init__.py": "",
        "ngmia_13_347_tools-1.py": "",
        "seeds.txt": "1 2 3",
        "grades.csv": "student",
        "settings.json": '{"a": 1}',
        ".DS_Store": "",
        "__MACOSX/jon/clock.ipynb": "",
        "__pycache__/helper.pyc": "",
        "jon/.ipynb_checkpoints/clock-checkpoint.ipynb": "",
        "jon/venv/lib/site-packages/demo.ipynb": "",
    }
    found = submissions(hand_in(tmp_path, {name: text for name, (_, text) in students.items()} | others))
    assert {each.name: each.student for each in found} == {
        name.rstrip("/"): student for name, (student, _) in students.items()
    }
    assert set(needed_files(found[-1])) == {"ngmia_13_346_clock.ipynb", "tools.py"}


@pytest.mark.slow
def test_a_solution_in_another_kind_of_file_earns_its_points_once(tmp_path):
    exported = f"# In[1]:\n\n1 / 0\n\n# In[2]:\n\nget_ipython().system('ls')\n{SOLUTION}\n# Größe"
    files = {
        "ann/scratch.ipynb": notebook(" "),
        "ann/report.pdf": "%PDF-",
        "ann/clock.PY": exported.replace("\n", "\r\n").encode("utf-16"),
        "ann/copy.py": SOLUTION,
        "ben.zip": archive(
            {
                "__MACOSX/work/._clock.ipynb": "",
                "work\\clock.ipynb.json": notebook("\ufefffrom parts.clock import LamportClock"),
                "work\\parts\\clock.py": SOLUTION,
            }
        ),
    }
    before = snapshot(hand_in(tmp_path, files))
    assert grade(tmp_path, CLOCK).groupby(["student", "file"]).points.sum().to_dict() == {
        ("ann", "ann/scratch.ipynb"): 0,
        ("ann", "ann/clock.PY"): 3,
        ("ben", "ben.zip/work/clock.ipynb.json"): 3,
    }
    assert snapshot(tmp_path) == before


def test_a_python_file_in_a_code_page_is_read_only_if_it_declares_that(tmp_path):
    file = tmp_path / "clock.py"
    file.write_bytes("# coding: cp1252\nname = 'Zoë'".encode("cp1252"))
    assert cells_of(file) == (["# coding: cp1252\nname = 'Zoë'"], "")
    for undeclared in ("name = 'Zoë'", "\n\n\nname = 'Zoë'"):
        file.write_bytes(undeclared.encode("cp1252"))
        cells, reason = cells_of(file)
        assert not cells
        assert reason.endswith("save it as plain text in UTF-8")


@pytest.mark.slow
def test_each_notebook_has_rows_and_of_other_files_the_best_counts(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("agentflow.cli.grade.get", lambda name: CLOCK)
    partial = f"{SOLUTION}\nLamportClock = CountsMessagesAlone"
    files = {
        "ann/a.ipynb": notebook(partial),
        "ann/b.ipynb": notebook(SOLUTION),
        "ann/b.py": SOLUTION,
        "ben/a.py": partial,
        "ben/b.py": SOLUTION,
        "cem.ipynb": notebook("%run clock.py"),
        "clock.py": SOLUTION,
    }
    out = tmp_path / "grades.csv"
    run_grade(hand_in(tmp_path, files), exercise="clock", out=out, seeds=None, as_json=False)
    assert "do not add up their rows: ann\n" in capsys.readouterr().out
    points = pd.read_csv(out).groupby("file").points.sum().to_dict()
    assert points == {"ann/a.ipynb": 2, "ann/b.ipynb": 3, "ben/b.py": 3, "cem.ipynb": 3}


def test_a_student_with_nothing_to_grade_has_rows_with_the_reason(tmp_path, monkeypatch):
    monkeypatch.setattr("agentflow.labs.exercises.isolation.student_files.BYTES_MAX", 1_000_000)
    monkeypatch.setattr("agentflow.labs.exercises.isolation.student_files.FILES_MAX", 20)
    outside = tmp_path / "outside.py"
    encrypted = bytearray(archive({"a.py": "x"}))
    encrypted[encrypted.index(b"PK\x01\x02") + 8] |= 1
    cases = {
        "empty/": ("", "the folder is empty; ask for a notebook"),
        "checkpoint/.ipynb_checkpoints/a.ipynb": (notebook(SOLUTION), "only .ipynb_checkpoints"),
        "pdf/clock.pdf": ("%PDF-", "clock.pdf is not a kind of file that can be graded"),
        "up.zip": (archive({"../outside.py": SOLUTION}), "would be outside its folder"),
        "absolute.zip": (archive({str(outside): SOLUTION}), "would be outside its folder"),
        "drive.zip": (archive({"C:\\clock.py": SOLUTION}), "would be outside its folder"),
        "large.zip": (archive({"a.py": bytes(1_000_001)}), "it holds more than 1 MB"),
        "many.zip": (archive({f"{n}.py": "" for n in range(21)}), "it has more than 20 files"),
        "encrypted.zip": (bytes(encrypted), "it needs a password"),
        "bzip.zip": (archive({"a.py": ""}, zipfile.ZIP_BZIP2), "not compressed with Deflate"),
        "cut/a.zip": (archive({"a.py": SOLUTION})[:100], "cannot be unpacked"),
        "nothing.zip": (archive({".DS_Store": ""}), "the archive has no file to grade"),
        "nested.zip": (archive({"a.zip": archive({"a.py": SOLUTION})}), "an archive within an archive"),
    }
    files = {name: content for name, (content, _) in cases.items()} | {"cut/a.pdf": ""}
    table = grade(hand_in(tmp_path / "in", files), CLOCK)
    assert len(table) == 2 * len(cases)
    assert not table.points.any()
    hints = table.groupby("student").hint.first()
    for name, (_, reason) in cases.items():
        assert reason in hints[Path(name.partition("/")[0]).stem]
    assert not outside.exists()


@pytest.mark.skipif(sys.platform != "linux", reason="other systems refuse such a name")
def test_a_file_name_that_is_not_unicode_does_not_stop_the_table(tmp_path):
    assert set(grade(hand_in(tmp_path, {"J\udcfcrgen.pdf": ""}), CLOCK).student) == {"J?rgen"}


def test_lines_of_an_old_notebook_are_read_with_or_without_their_ends(tmp_path):
    cells = [{"cell_type": "code", "input": lines} for lines in (["a\r\n", "b"], ["a", "b"])]
    hand_in(tmp_path, {"a.ipynb": "\ufeff" + json.dumps({"worksheets": [{"cells": cells}]})})
    assert cells_of(tmp_path / "a.ipynb") == (["a\nb", "a\nb"], "")
