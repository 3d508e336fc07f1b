"""An exercise as an assignment of nbgrader's: its metadata, and a real run of nbgrader."""

import csv
import json
import os
import subprocess
import sys
from pathlib import Path

import nbclient
import nbformat
import pytest

from agentflow.errors import InvalidConfig
from agentflow.labs import exercises

SOLUTION = (Path(__file__).parent / "solutions" / "lamport_clock.py").read_text()
SETTINGS = """
%config InteractiveShell.ast_node_interactivity = 'none'
%precision %.1f points
%xmode Minimal
import sys, warnings
warnings.simplefilter("error")
shell = get_ipython()
shell.display_formatter.active_types = ["text/html"]
shell.set_custom_exc((Exception,), lambda *args, **options: [])
shell.events.register("pre_run_cell", lambda info: print("starting", file=sys.stderr))
"""
"""What a notebook may configure that hides a result or an error, or adds text to stderr."""


@pytest.fixture
def source(tmp_path):
    """The teacher's notebook in a course of nbgrader's."""
    seeds = tmp_path / "seeds.txt"
    seeds.write_text("771771")
    path = tmp_path / "source" / "week1" / "clock.ipynb"
    return exercises.get("lamport_clock").notebook(path, seeds=seeds)


def test_an_assignment_has_a_cell_to_solve_and_locked_tests_with_points(source):
    cells = json.loads(source.read_text(encoding="utf-8"))["cells"]
    marks = [cell["metadata"]["nbgrader"] for cell in cells]
    assert {each["schema_version"] for each in marks} == {3}
    assert len({each["grade_id"] for each in marks}) == len(cells)
    assert [each["grade_id"] for each in marks if each["solution"]] == ["lamport_clock-class"]
    graded = [each for each in marks if each["grade"]]
    assert all(each["locked"] for each in graded)
    assert [each["points"] for each in graded] == [1, 2, 1, 1, 1]
    secret = ["".join(cell["source"]) for cell in cells if "771771" in "".join(cell["source"])]
    assert len(secret) == 1
    assert secret[0].partition("### BEGIN HIDDEN TESTS")[0].count("771771") == 0
    with pytest.raises(InvalidConfig, match="already exists"):
        exercises.get("paxos").notebook(source)


def test_an_exercise_that_students_notebooks_could_not_find_is_refused(tmp_path):
    own = exercises.Exercise(name="own", statement="", skeleton=SOLUTION, tests=[exercises.Test("t", print)])
    path = tmp_path / "own.ipynb"
    with pytest.raises(InvalidConfig, match="could not find 'own'; put it into a module"):
        own.notebook(path)
    assert "exercises.check('week3:OWN', " in own.notebook(path, name="week3:OWN").read_text(encoding="utf-8")


def points_of(cell, possible):
    """Apply the rule of nbgrader's `determine_grade`."""
    for output in cell.outputs:
        if output.output_type == "error" or output.get("name") == "stderr":
            return 0
        if output.output_type == "execute_result":
            return float(output.data["text/plain"])
    return possible


@pytest.mark.slow
def test_a_test_cell_earns_what_the_class_deserves_whatever_the_notebook_configures(source, monkeypatch):
    monkeypatch.setenv("AGENTFLOW_SEEDS", str(source.parents[2] / "seeds.txt"))
    monkeypatch.setenv("NBGRADER_EXECUTION", "autograde")
    monkeypatch.setenv("IPYTHONDIR", str(source.parent))
    generated = "".join(json.loads(source.read_text(encoding="utf-8"))["cells"][3]["source"])
    name = "every event counts"
    earlier_version = (
        f"# {name}\nchecked = exercises.check('lamport_clock', LamportClock, test={name!r})\n"
        "display(checked)\nchecked.score"
    )
    half = (
        "from agentflow.labs.exercises.runner import Outcome\n"
        "half = exercises.Report.of([Outcome('a', 0.5, 0.5), Outcome('b', 0.5, hint='no')])"
    )
    quiet = (
        "shell.events.callbacks['pre_run_cell'].pop()\nshell.showtraceback = lambda *args, **options: None"
    )
    steps = [
        (SOLUTION, None),
        (SETTINGS, None),
        (generated, 1),
        (earlier_version, 1),
        (f"{quiet}\n{half}\n{exercises.get('lamport_clock').skeleton}", None),
        (earlier_version, 0),
        ("half.score", 0.5),
        ("exercises.Report.of([Outcome('a', 1, float('nan'), hint='raised')]).score", 0),
        ("exercises.Report.of([Outcome('a', 1, float('nan'), hint='short', is_void=True)]).score", 1),
    ]
    ordinary = [
        "assert half.score == 0.5\nprint(half.score)",
        "import os; del os.environ['NBGRADER_EXECUTION']",
    ]
    sources = [cell for cell, _ in steps] + [generated, *ordinary, "half.score"]
    notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(each) for each in sources])
    statuses = []
    nbclient.NotebookClient(
        notebook,
        allow_errors=True,
        on_cell_executed=lambda execute_reply, **_: statuses.append(execute_reply["content"]["status"]),
    ).execute()
    for cell, (_, points) in zip(notebook.cells, steps, strict=False):
        assert points is None or points_of(cell, 1) == points, cell
    # nbgrader adds an error to the outputs of a cell with this status.
    assert statuses == ["ok"] * 5 + ["error"] * 3 + ["ok", "error"] + ["ok"] * 3


@pytest.fixture
def nbgrader(tmp_path):
    """Run a command of nbgrader's.

    It lies in a folder of its own: installed beside JupyterLab, it would be a part of every server that other tests start.
    """
    packages = str(tmp_path / "packages")
    install = ["uv", "pip", "install", "-q", "--python", sys.executable, "--no-deps", "--target", packages]
    wanted = ["nbgrader>=0.9.5", "alembic", "mako", "rapidfuzz", "setuptools"]
    subprocess.run([*install, *wanted], check=True, timeout=300)
    environment = os.environ | {
        "PYTHONPATH": os.pathsep.join([packages, *sys.path]),
        "PATH": os.pathsep.join([f"{packages}/bin", os.environ["PATH"]]),  # it calls alembic
    }

    def run(*words):
        command = [sys.executable, "-m", "nbgrader", *words, "--course", str(tmp_path)]
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600
        )
        assert done.returncode == 0, done.stderr

    return run


@pytest.mark.slow
def test_nbgrader_makes_grades_and_exports_it(source, nbgrader):
    course = source.parents[2]
    nbgrader("generate_assignment", "week1")
    released = (course / "release" / "week1" / "clock.ipynb").read_text(encoding="utf-8")
    assert "771771" not in released
    assert "YOUR CODE HERE" in released
    skeleton = exercises.get("lamport_clock").skeleton
    solutions = {
        "ada": SOLUTION,
        "bob": f"{SOLUTION}\nLamportClock = CountsAlone",
        "cem": f"{SOLUTION}{SETTINGS}display = exercises = None",
        "dee": f"{skeleton}{SETTINGS}shell.events.callbacks['pre_run_cell'].pop()",
    }
    for student, solution in solutions.items():
        notebook = json.loads(released)
        notebook["cells"][1]["source"] = solution
        folder = course / "submitted" / student / "week1"
        folder.mkdir(parents=True)
        (folder / "clock.ipynb").write_text(json.dumps(notebook), encoding="utf-8")
    nbgrader("autograde", "week1")
    nbgrader("export")
    with (course / "grades.csv").open(encoding="utf-8") as file:
        scores = {row["student_id"]: (row["score"], row["max_score"]) for row in csv.DictReader(file)}
    assert scores == {
        "ada": ("6.0", "6.0"),
        "bob": ("2.0", "6.0"),
        "cem": ("6.0", "6.0"),
        "dee": ("0.0", "6.0"),
    }
