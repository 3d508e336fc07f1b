"""`Workflow.from_git`: from a file at a commit to a run that says where it comes from."""

import os
import subprocess
import sys

import pytest

import agentflow as af

ETL = '''
"""Loads and counts."""
import agentflow as af
import sizes
from lib.words import Word

flow = af.Workflow("etl")

@flow.task
def load():
    import lazy  # found by a worker, too
    return lazy.rows(sizes.SIZE)

def count(rows):
    return Word(len(rows))

counted = flow.add(count, load)
flow.add(lambda word: (word.length, __import__("os").getpid()), counted, id="last")
'''
FILES = {
    "flows/etl.py": ETL,
    "flows/sizes.py": "SIZE = 3\n",
    "flows/lazy.py": "from importlib.resources import files\n\ndef rows(n):\n"
    "    return [*range(n), (files(__package__) / 'q.sql').read_text()]\n",
    "flows/q.sql": "select 1",
    "src/lib/words.py": "from dataclasses import dataclass\n\n@dataclass\nclass Word:\n    length: int\n",
}


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1) as made:
        yield made


def test_a_file_runs_with_the_modules_beside_it_and_says_where_it_comes_from(checkout, cluster):
    commit = checkout.commit(FILES)
    flow = af.Workflow.from_git(checkout.folder, ref="main", path="flows/etl.py")
    run = cluster.submit(flow)
    assert run.result(progress=False) == (4, os.getpid())
    assert run.result("load") == [0, 1, 2, "select 1"]
    assert run.origin == flow.origin
    assert run.origin.commit == commit
    assert (run.origin.url, run.origin.ref, run.origin.path) == (str(checkout.folder), "main", "flows/etl.py")
    assert f"from {run.origin}" in run._repr_mimebundle_()["text/plain"]
    assert f"commit {commit[:7]}" in run.plot.view().svg()
    assert cluster.submit(abs, -1).origin is None


@pytest.mark.slow
def test_workers_in_other_processes_need_no_copy_and_every_client_learns_the_commit(checkout, tmp_path):
    commit = checkout.commit(FILES)
    cluster = af.Cluster(masters=1, workers=1, home=tmp_path / "home")
    try:
        run = cluster.submit(af.Workflow.from_git(checkout.folder, path="flows/etl.py"))
        length, process = run.result(progress=False)
        assert (length, run.result("count").length) == (4, 4)
        assert process != os.getpid()
        assert cluster.read(lambda: cluster.plane().runs[run.id].origin.commit) == commit
        code = (
            f"import agentflow as af\nwith af.Cluster(home={str(tmp_path / 'home')!r}) as c:\n"
            f"    run = c.attach({run.id!r})\n    print(run.origin.commit, run.result('count').length)"
        )
        done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
        assert done.stdout.split() == [commit, "4"]
    finally:
        cluster.shutdown()


@pytest.mark.slow
def test_a_function_with_a_cache_brings_its_commit_along(checkout):
    checkout.commit(
        {
            "x.py": "import functools\nimport agentflow as af\n\n@functools.cache\ndef more(n):\n    return n + 1\n\n"
            "flow = af.Workflow('x')\nflow.add(more, 1)\n"
        }
    )
    flow = af.Workflow.from_git(checkout.folder, path="x.py")
    with af.Cluster(masters=1, workers=1, executor="processes") as cluster:
        assert cluster.submit(flow).result(progress=False) == 2


def test_two_commits_live_side_by_side_and_each_imports_its_own(checkout, cluster):
    first = checkout.commit(FILES)
    checkout.commit({"flows/sizes.py": "SIZE = 5\n"})
    old, new = (
        af.Workflow.from_git(checkout.folder, ref=ref, path="flows/etl.py") for ref in (first, "main")
    )
    assert [cluster.submit(flow).result("count").length for flow in (old, new, old)] == [4, 6, 4]


def test_a_function_gives_the_workflow_its_arguments_ask_for(checkout, cluster):
    checkout.commit(
        {
            "sum.py": "import agentflow as af\ndef flow(n, by=1):\n"
            "    made = af.Workflow('sum')\n    made.add(sum, [n, by])\n    return made\n"
        }
    )
    flow = af.Workflow.from_git(checkout.folder, path="sum.py", arguments={"n": 3})
    assert cluster.submit(flow).result() == 4


def test_a_workflow_that_one_changes_is_read_as_committed_the_next_time(checkout):
    checkout.commit(FILES)
    flow = af.Workflow.from_git(checkout.folder, path="flows/etl.py")
    flow.add(abs, -1)
    assert len(af.Workflow.from_git(checkout.folder, path="flows/etl.py")) == len(flow) - 1 == 3


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("text", "arguments", "said"),
    [
        ("", None, "has no workflow: `flow` is None"),
        ("flow = 3", None, "has no workflow: `flow` is 3"),
        ("def flow(): return 4", None, "has no workflow: `flow` returned 4"),
        ("import agentflow as af\nflow = af.Workflow('x')", {"n": 1}, "takes no arguments"),
    ],
)
def test_a_file_without_a_workflow_is_told_what_it_needs(checkout, text, arguments, said):
    checkout.commit({"x.py": text})
    with pytest.raises(af.InvalidConfig, match=said):
        af.Workflow.from_git(checkout.folder, path="x.py", arguments=arguments)


def test_a_path_that_is_not_there_is_answered_with_those_that_are(checkout):
    checkout.commit(FILES)
    with pytest.raises(af.InvalidConfig, match=r"has no file 'etl\.py'; it has flows/etl\.py$"):
        af.Workflow.from_git(checkout.folder, path="etl.py")


def test_an_error_shows_the_line_in_the_commit(checkout, cluster):
    commit = checkout.commit(
        {
            "x.py": "import agentflow as af\nflow = af.Workflow('x')\n\n@flow.task\ndef load():\n    return 1 / 0  # here\n"
        }
    )
    run = cluster.submit(af.Workflow.from_git(checkout.folder, path="x.py"))
    with pytest.raises(af.TaskFailed) as caught:
        run.result(progress=False)
    assert f'File "{commit[:12]}:x.py", line 6, in load\n    return 1 / 0  # here' in caught.value.traceback


def test_installed_modules_and_the_standard_library_are_not_shadowed_by_accident(checkout):
    checkout.commit(
        {
            "json.py": "raise RuntimeError('not this one')\n",
            "numpy/readme.txt": "a folder that is not a package",
            "x.py": "import json, numpy.linalg\nimport agentflow as af\nassert json.dumps(1) == '1'\n"
            "assert numpy.linalg.norm\nflow = af.Workflow('x')\n",
        }
    )
    assert af.Workflow.from_git(checkout.folder, path="x.py").name == "x"


def test_only_what_changed_between_two_commits_is_computed_again(checkout, cluster):
    text = "import agentflow as af\nfrom steps import load, count\nflow = af.Workflow('x')\nflow.add(count, flow.add(load))\n"
    steps = "def load():\n    return [1, 2]\n\ndef count(rows):\n    return len(rows)\n"
    checkout.commit({"x.py": text, "steps.py": steps})
    run = cluster.submit(af.Workflow.from_git(checkout.folder, path="x.py")).wait(progress=False)
    checkout.commit({"steps.py": steps.replace("len(rows)", "sum(rows)")})
    again = cluster.submit(af.Workflow.from_git(checkout.folder, path="x.py"), reuse=run)
    assert again.results(progress=False) == {"load": [1, 2], "count": 3}
    assert list(again.frames.attempts().task) == ["count"]
