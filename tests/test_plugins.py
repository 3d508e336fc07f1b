"""The plugins in `support` isolate files, retry few tests, notice logged exceptions, and put every file into a CI suite."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from retries import OUTSIDE_FILES
from suites import EXTENDED, ROOT, TESTS, suites_of

FAILS_ONCE = """
import pytest

tried = set()

@pytest.mark.parametrize("database", ["{database}"])
@pytest.mark.parametrize("number", range({count}))
def test_late(database, number):
    if number not in tried:
        tried.add(number)
        print("waiting for", number)
        raise TimeoutError("late " + str(number) + "\\nmore" * 50)
"""


def run_pytest(folder):
    return subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-p",
            "isolation",
            "-p",
            "retries",
            "-p",
            "logged_exceptions",
            "-p",
            "rerunfailures",
        ],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(TESTS / "support"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )


@pytest.mark.parametrize(
    ("database", "count", "status", "summary"),
    [
        ("postgresql", 3, 0, "3 tests were retried, and up to 3 are allowed: test_late.py::test_late[0-"),
        ("postgresql", 4, 1, "4 tests were retried, which fails the run"),
        ("sqlite", 1, 1, "1 failed in"),
    ],
    ids=["a few", "too many", "no server"],
)
def test_only_tests_of_outside_servers_are_retried_and_only_a_few(tmp_path, database, count, status, summary):
    (tmp_path / "test_late.py").write_text(FAILS_ONCE.format(database=database, count=count))
    done = run_pytest(tmp_path)
    assert done.returncode == status, done.stdout + done.stderr
    assert summary in done.stdout
    assert all(f"TimeoutError: late {number}" in done.stdout for number in range(count))
    assert all(f"waiting for {number}" in done.stdout for number in range(count))


LOGS = """
import pytest
import agentflow as af
from agentflow.cluster.api import backend_of

def raise_on_the_loop():
    with af.Cluster(masters=1, workers=0) as cluster:
        backend_of(cluster).driver.call_threadsafe(lambda: 1 / 0)

@pytest.mark.parametrize("database", ["postgresql"])
def test_unexpected(database):
    raise_on_the_loop()

@pytest.mark.logs_exception("KeyError")
def test_another():
    raise_on_the_loop()

@pytest.mark.logs_exception("ZeroDivisionError")
def test_expected():
    raise_on_the_loop()
"""


def test_an_exception_on_the_loop_fails_a_test_that_does_not_expect_it_without_a_retry(tmp_path):
    (tmp_path / "test_logs.py").write_text(LOGS)
    output = run_pytest(tmp_path).stdout
    assert re.findall(r"^ERROR test_logs.py::(\w+)", output, re.M) == ["test_unexpected", "test_another"], (
        output
    )
    assert "retried" not in output


CHANGES = """
import os, sys

def test_starts_afresh_and_changes_everything(tmp_path):
    assert not any(os.path.isdir(f"{each}/written") for each in sys.path)
    assert not any(name.startswith("written") for name in sys.modules)
    assert "ADDED" not in os.environ
    os.environ["ADDED"] = os.environ.pop("DELETED")
    (tmp_path / "written").mkdir()
    (tmp_path / "written" / "prices.py").touch()
    sys.path.insert(0, str(tmp_path))
    import written.prices
"""


def test_a_file_does_not_get_the_path_variables_and_modules_of_an_earlier_one(tmp_path, monkeypatch):
    monkeypatch.setenv("DELETED", "1")
    for name in ("test_first.py", "test_second.py"):
        (tmp_path / name).write_text(CHANGES)
    output = run_pytest(tmp_path).stdout
    assert "2 passed" in output, output


def test_the_plugins_name_files_that_exist():
    assert [name for name in OUTSIDE_FILES if not (ROOT / name).exists()] == []
    assert [name for name in EXTENDED if not (TESTS / name).exists()] == []


def test_the_standard_suite_has_tests_of_every_package():
    paths = [path.relative_to(ROOT) for path in TESTS.rglob("test_*.py")]
    covered = {path.parts[1] for path in paths if "standard" in suites_of(path)}
    packages = {path.parent.name.lstrip("_") for path in (ROOT / "agentflow").glob("*/__init__.py")}
    assert packages - covered == set()


def test_a_file_in_an_extended_folder_is_not_in_the_standard_suite():
    assert suites_of(Path("tests/e2e_live/test_views.py")) == {"extended", "full"}
    assert suites_of(Path("agentflow/core/raft/log.py")) == {"quick", "standard", "full"}
