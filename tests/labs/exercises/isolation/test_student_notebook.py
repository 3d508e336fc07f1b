"""A student's cells define under the grader what they define in IPython."""

import copy
import itertools
import json
import os
import subprocess
import sys
import textwrap

import pytest

from agentflow.labs.exercises import Exercise, Limits, Test, grade

ANY_CLASS = Exercise(
    name="any",
    statement="",
    skeleton="class Node: ...",
    tests=[Test("it is there", lambda node, seed: None, seeds=[0])],
    limits=Limits(callback_seconds=0.4),
)
BESIDE = {
    "helper.py": "ONE = 1",
    "script.py": "TWO = 2",
    "data/three.txt": "3",
    "statistics.py": "raise ImportError('the standard library comes first')",
}
BEFORE = [
    "",
    "%precision 3",
    "here = %pwd\nassert here == os.getcwd()",
    "%env COLOUR=red\nassert os.environ['COLOUR'] == 'red'",
    "%time timed = 1\ntimed + 1",
    "await asyncio.sleep(0)",
    "display({'a': 1})",
    "assert get_ipython().user_ns['os'] is os",
    "from helper import ONE",
    "import statistics",
    "%run script.py\nassert TWO == 2",
    "with open('data/three.txt') as file: assert file.read() == '3'",
    "text = '''\n%d\n!x\nwhy?\n'''\n%precision 2\nassert text.split() == ['%d', '!x', 'why?']",
    "rest = (7\n% 4)\n%precision 2\nassert rest == 3",
    "1 / 0",
    "import nowhere",
    "raise SystemExit",
    "def broken(:",
]
AFTER = ["", "1 / 0"]
FORMS = [
    lambda source: source,
    lambda source: "\n\n" + textwrap.indent(source, "    "),
    lambda source: source.replace("\n", "\r\n"),
    lambda source: "%%capture\n" + source,
]
SINGLES = [
    "!echo hello\nclass Shell: pass",
    "lines = !echo hello\nprint(lines[0])\nclass Lines: pass",
    "os.path?\nclass Help: pass",
    "%%time\nclass Timed: pass",
    "%%timeit -n1 -r1\nclass Local: pass",
    "%%script false\nclass Disabled: pass",
    "%%markdown\nclass Text: pass",
    ">>> class Pasted:\n...     pass",
    "In [3]: class Copied:\n   ...:     pass",
    "%%writefile written.py\nclass Written: pass",
    "from written import Written",
    "%%writefile written.py\nclass Changed: pass",
    "import importlib, written\nChanged = importlib.reload(written).Changed",
    "!mkdir -p src",
    "%%writefile src/deep.py\nclass Deep: pass",
    "%cd src",
    "from deep import Deep",
    "6 * 7",
    "assert _ == 42\nclass Last: pass",
    "class Kept: pass",
    "raise KeyError\ndel Kept",
    "import pickle\nclass Pickled: pass\nassert pickle.dumps(Pickled())\nclass AfterPickle: pass",
]
PLAIN_IPYTHON = """
import json, sys
sys.path.append(sys.path.pop(0))
from IPython.core.interactiveshell import InteractiveShell
shell = InteractiveShell.instance(xmode="Minimal")
for cell in json.load(sys.stdin):
    shell.run_cell(cell, store_history=True)
"""


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, encoding="utf-8")


def with_listing(cells, file):
    """Add a cell that writes the names of all classes into a file."""
    names = "' '.join(k for k, v in list(globals().items()) if isinstance(v, type) and k[0] != '_')"
    return ["import asyncio, os", *cells, f"with open({str(file)!r}, 'w') as file: file.write({names})"]


def graded(folder, cells, exercise=ANY_CLASS):
    notebook = {"cells": [{"cell_type": "code", "source": cell} for cell in cells]}
    write(folder / "ann", {**BESIDE, "work.ipynb": json.dumps(notebook)})
    before = sorted(folder.rglob("*"))
    table = grade(folder, exercise)
    assert sorted(folder.rglob("*")) == before
    return table


def classes_when_graded(tmp_path, cells):
    graded(tmp_path / "submissions", with_listing(cells, tmp_path / "graded.txt"))
    return set((tmp_path / "graded.txt").read_text().split())


@pytest.mark.slow
def test_cells_of_every_style_define_the_same_classes_as_in_a_plain_ipython_shell(tmp_path):
    cells = [
        form(f"{before}\nclass C{number}:  # why?\n    pass\n{after}")
        for number, (before, after, form) in enumerate(itertools.product(BEFORE, AFTER, FORMS))
    ] + SINGLES
    write(tmp_path / "model", BESIDE)
    subprocess.run(
        [sys.executable, "-B", "-c", PLAIN_IPYTHON],
        input=json.dumps(with_listing(cells, tmp_path / "model.txt")).encode(),
        cwd=tmp_path / "model",
        env=os.environ | {"IPYTHONDIR": str(tmp_path / "profile"), "PAGER": "cat"},
        capture_output=True,
        check=True,
    )
    expected = set((tmp_path / "model.txt").read_text().split())
    assert 100 < len(expected) < len(cells) - 30
    assert classes_when_graded(tmp_path, cells) == expected


@pytest.mark.slow
def test_what_the_grader_skips_or_refuses_does_not_end_its_cell(tmp_path):
    trace = tmp_path / "a process ran"
    touch = f"touch '{trace}'"
    skipped = [
        f"!{touch}",
        f"%sx {touch}",
        f"os.system({touch!r})",
        "%pip install --no-index nowhere\nimport nowhere\nnowhere.configure()",
        "%load_ext nowhere",
        "%%time\ninput()",
        "kernel = get_ipython().kernel",
        "%matplotlib widget",
        "%timeit -n 1000000000 os.getcwd()",
        "name = input()\ngreeting = 'hello ' + name\nprint(greeting)",
        "print('x' * 2_000_000)",
        "import time\ntime.sleep(1000)",
        "task = asyncio.create_task(asyncio.sleep(0))",
        "asyncio.run(asyncio.sleep(0))",
        "await asyncio.sleep(0)",
        "from agentflow.labs import exercises\ntable = exercises.check('paxos', int)\nassert table.score > 5",
    ]
    cells = [f"{source}\nclass C{number}: pass" for number, source in enumerate(skipped)]
    cells += [
        f"%%bash\n{touch}",
        f"%%python3\nopen({str(trace)!r}, 'w')",
        "table = 0\n1 / table\nclass No: pass",
    ]
    assert classes_when_graded(tmp_path, cells) == {f"C{number}" for number in range(len(skipped))}
    assert not trace.exists()


def test_waiting_for_ever_does_not_hide_the_class(tmp_path):
    wait = "await asyncio.Event().wait()"
    assert graded(tmp_path, [f"import asyncio\n{wait}\n{wait}\nclass Node: pass"]).passed.all()


@pytest.mark.slow
def test_many_slow_experiments_do_not_use_up_the_time_of_the_notebook(tmp_path):
    hurried = copy.copy(ANY_CLASS)
    hurried.limits = Limits(callback_seconds=0.4, seconds=15)  # less than the 2 s of each of eight cells
    assert graded(tmp_path, [*["while True: pass"] * 8, "class Node: pass"], hurried).passed.all()


@pytest.mark.slow
def test_the_reason_names_the_error_in_the_cell_of_the_class_and_what_was_not_run(tmp_path):
    [hint] = graded(
        tmp_path, ["1 / 0", "%pip install --no-index x", "%precision 2\nclass Node\n    pass"]
    ).hint
    assert hint == (
        "the notebook has no class Node; it has: none; cell 3 raised SyntaxError: expected ':' (line 2); "
        "shell commands such as 'pip install --no-index x' are not run during grading"
    )
