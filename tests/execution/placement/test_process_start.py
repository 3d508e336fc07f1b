"""Processes start when calls need them, and so inherit what the program has by then."""

import subprocess
import sys

import psutil
import pytest
from polling import SOON

import agentflow as af


@pytest.mark.parametrize("executor", ["threads", "auto", "processes"])
def test_a_new_cluster_starts_no_process(two_cores, executor):
    """A worker that imports a module with a cluster would start processes of its own."""
    before = set(psutil.Process().children())
    with af.Cluster(1, executor=executor):
        assert set(psutil.Process().children()) <= before


INHERITING = """
import multiprocessing, os, resource, subprocess, sys
import agentflow as af

def inherited():
    return multiprocessing.get_start_method(), resource.getrlimit(resource.RLIMIT_NOFILE), sys.argv

with af.Cluster(1, max_workers=1, executor=sys.argv[1]) as cluster:
    os.environ["PYTHONHASHSEED"] = "7"
    multiprocessing.set_start_method("spawn")
    resource.setrlimit(resource.RLIMIT_NOFILE, (200, 200))
    sys.argv.append("--later")
    assert cluster.submit(inherited, executor="processes").result(timeout=50) == inherited()
    seeded = int(subprocess.check_output([sys.executable, "-c", "print(hash('word'))"]))
    assert cluster.submit(hash, "word", executor="processes").result(timeout=50) == seeded
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="it has no resource limits")
@pytest.mark.parametrize("executor", ["auto", "processes"])
def test_a_process_inherits_what_the_program_has_at_the_first_submission(tmp_path, executor):
    subprocess.run([sys.executable, "-c", INHERITING, executor], cwd=tmp_path, check=True, timeout=2 * SOON)


WITH_A_CHILD = """
import multiprocessing
import agentflow as af

cluster = af.Cluster(1, executor="processes")

def work():
    global own
    own = af.Cluster(1, executor="processes")
    own.submit(int).result()

if __name__ == "__main__":
    child = multiprocessing.get_context("spawn").Process(target=work)
    child.start()
    child.join(50)
    print(child.exitcode)
    child.kill()
"""


@pytest.mark.slow
def test_a_child_of_multiprocessing_can_import_a_cluster_and_leave_another_open(tmp_path):
    (script := tmp_path / "script.py").write_text(WITH_A_CHILD)
    assert subprocess.check_output([sys.executable, script], text=True, timeout=2 * SOON) == "0\n"
