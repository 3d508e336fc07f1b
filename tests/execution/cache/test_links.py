"""A result depends on the symbolic links that its call resolves."""

import os
from pathlib import Path

import pytest
from cached import Notebook, cached_tasks, observing

import agentflow as af

BODIES = {
    "resolve": "(Path('latest').resolve() / 'sales').read_text()",
    "only the name": "Path('latest').resolve().name",
    "realpath": "Path(os.path.realpath('latest/sales')).read_text()",
    "readlink": "os.readlink('latest')",
    "a link to the link": "Path('current').resolve().name",
    "a parent": "Path('latest/inner/../sales').read_text()",
    "a loader": "folder().name",
}
SOURCE = """
import os
from pathlib import Path
@af.once_per_process
def folder(): return Path("latest").resolve()
def task(_): return {body}
"""


@pytest.fixture
def book(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for day in ("monday", "tuesday"):
        Path(day, "inner").mkdir(parents=True)
        Path(day, "sales").write_text(day)
    os.symlink("latest", "current")
    return Notebook(tmp_path, in_ipython=False)


def deliver(day):
    Path("latest").unlink(missing_ok=True)
    os.symlink(day, "latest")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("body", BODIES.values(), ids=BODIES)
def test_a_link_that_leads_elsewhere_outdates_the_result_and_one_that_is_made_again_does_not(book, body):
    names = book.restart(SOURCE.format(body=body))
    with book.cluster() as cluster:
        for day, hits in [("monday", 0), ("monday", 2), ("tuesday", 0), ("tuesday", 2)]:
            deliver(day)
            names["folder"].release()
            run = cluster.map(names["task"], [1, 2])
            assert (run.result(), len(cached_tasks(run))) == ([day] * 2, hits)


def test_the_reason_names_the_link_and_reuse_follows_it_too(book):
    task = book.restart(SOURCE.format(body=BODIES["resolve"]))["task"]
    flow = af.Workflow()
    flow.add(task, 1)
    deliver("monday")
    with book.cluster() as cached, observing(af.Cluster(masters=1)) as cluster:
        cached.submit(flow).wait()
        first = cluster.submit(flow).wait()
        deliver("tuesday")
        assert cached.outdated(flow).reason.tolist() == ["the link latest changed"]
        assert cluster.submit(flow, reuse=first).result() == "tuesday"
