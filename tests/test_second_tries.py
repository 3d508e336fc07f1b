"""Tests by a real clock may need a second try; they are named, and more than a few of them fail the run."""

import os
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

LATE = """
import pytest

tried = set()

@pytest.mark.flaky(reruns=1)
@pytest.mark.parametrize("number", range({count}))
def test_late(number):
    if number not in tried:
        tried.add(number)
        raise TimeoutError("late " + str(number))
"""


@pytest.mark.parametrize(
    ("count", "status", "said"),
    [
        (3, 0, "3 tests needed a second try, as up to 3 may"),
        (4, 1, "4 tests needed a second try, which fails the run"),
    ],
)
def test_more_than_three_second_tries_fail_a_run_and_each_is_named(tmp_path, count, status, said):
    pytest.importorskip("pytest_rerunfailures")
    (tmp_path / "test_late.py").write_text(LATE.format(count=count))
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", "test_late.py"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).resolve().parents[1])},
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )
    assert done.returncode == status, done.stdout
    last = next(line for line in done.stdout.splitlines() if said in line)
    assert all(f"test_late.py::test_late[{number}]" in last for number in range(count))
    assert all(f"TimeoutError: late {number}" in done.stdout for number in range(count))


@pytest.mark.parametrize(
    ("path", "virtual"),
    [
        ("tests/locks/test_lease.py", False),
        ("agentflow/locks/lease.py", False),
        ("tests/core/raft/test_votes.py", True),
        ("agentflow/core/raft/votes.py", True),
    ],
)
def test_the_folder_in_which_a_checkout_lies_does_not_make_its_tests_virtual(path, virtual):
    conftest = runpy.run_path(str(Path(__file__).with_name("conftest.py")))
    checkout = Path("/home/simulation/check")
    assert conftest["in_virtual_time"](checkout / path, checkout) is virtual
    assert not conftest["in_virtual_time"](Path("/core") / path, checkout)
