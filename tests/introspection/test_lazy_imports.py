"""A lazy import serves a task as an ordinary one does."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys, agentflow as af
lazy import statistics, xml.dom.minidom, not_installed
lazy from fractions import Fraction
def work():
    return statistics.median([1, 2, 9]), str(Fraction(1, 2)), xml.dom.minidom.Node.TEXT_NODE
with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes", cache=sys.argv[1] or None) as cluster:
    run = cluster.submit(work)
    assert run.result() == work()
    assert cluster.submit(lambda x: x or not_installed.f(), 1, cache=False).result() == 1
    print(run.frames.tasks().cached.all() if sys.argv[1] else None)
"""


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs lazy imports")
def test_lazy_imports_reach_a_process_and_have_the_cache_key_of_ordinary_ones(tmp_path):
    def run(program, cache):
        return subprocess.check_output([sys.executable, "-c", program, cache], text=True, timeout=150).strip()

    eager = PROGRAM.replace("lazy ", "").replace(", not_installed", "")
    assert [run(PROGRAM, ""), run(PROGRAM, tmp_path), run(eager, tmp_path)] == ["None", "False", "True"]
