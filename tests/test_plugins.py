"""The plugins in `support` isolate files, retry few tests, end hangs, notice logged exceptions, and select, order and time tests."""

import os
import re
import shlex
import shutil
import subprocess
import sys

import pytest
from cpu_budget import BUDGET, describe
from suite_parts import PARTS
from suites import ROOT, TESTS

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


def run_pytest(folder, *options, plugins=("isolation", "retries", "logged_exceptions", "rerunfailures")):
    path = os.pathsep.join(str(each / "support") for each in (folder / "tests", TESTS))
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *(f"-p{name}" for name in plugins), *options],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": path, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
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


HANGS_AFTER_A_FAILURE = """
import threading
import pytest

tried = []

@pytest.fixture
def server():
    yield
    threading.Event().wait()

def test_teardown(server):
    raise ValueError("no answer")

@pytest.mark.parametrize("database", ["postgresql"])
def test_retry(database):
    if tried:
        threading.Event().wait()
    tried.append(database)
    raise ValueError("no answer")
"""


@pytest.mark.parametrize("name", ["test_teardown", "test_retry"])
def test_the_timeout_ends_a_hang_that_follows_a_failure(tmp_path, name):
    (tmp_path / "test_hangs.py").write_text(HANGS_AFTER_A_FAILURE)
    plugins = ("retries", "timeouts", "rerunfailures", "timeout")
    done = run_pytest(tmp_path, "--timeout=2", f"-k={name}", plugins=plugins)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "ValueError: no answer" in done.stdout
    assert "Failed: Timeout" in done.stdout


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


@pytest.mark.slow
def test_an_exception_on_the_loop_fails_a_test_that_does_not_expect_it_without_a_retry(tmp_path):
    (tmp_path / "test_logs.py").write_text(LOGS)
    output = run_pytest(tmp_path).stdout
    assert re.findall(r"^ERROR test_logs.py::(\w+)", output, re.M) == ["test_unexpected", "test_another"], (
        output
    )
    assert "retried" not in output


CHANGES = """
import linecache, os, sys

def test_starts_afresh_and_changes_everything(tmp_path):
    assert not any(os.path.isdir(f"{each}/written") for each in sys.path)
    assert not any(name.startswith("written") for name in sys.modules)
    assert "ADDED" not in os.environ
    assert "<cell>" not in linecache.cache
    linecache.cache["<cell>"] = (0, None, ["random.seed(1)"], "<cell>")
    os.environ["ADDED"] = os.environ.pop("DELETED")
    (tmp_path / "written").mkdir()
    (tmp_path / "written" / "prices.py").touch()
    sys.path.insert(0, str(tmp_path))
    import written.prices
"""


def test_a_file_does_not_get_the_path_variables_cells_and_modules_of_an_earlier_one(tmp_path, monkeypatch):
    monkeypatch.setenv("DELETED", "1")
    for name in ("test_first.py", "test_second.py"):
        (tmp_path / name).write_text(CHANGES)
    output = run_pytest(tmp_path).stdout
    assert "2 passed" in output, output


PASSES = "def test_b(): pass\ndef test_a(): pass\n"


def run_suites(folder, files, *options, plugins=("suites", "xdist.plugin")):
    """Run pytest in a checkout with these test files and a copy of the `suites` plugin."""
    (folder / "tests/support").mkdir(parents=True, exist_ok=True)
    shutil.copy(TESTS / "support/suites.py", folder / "tests/support")
    for name, source in files.items():
        (folder / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "tests" / name).write_text(source)
    return run_pytest(folder, "-rp", *options, plugins=plugins)


def passed(done):
    assert done.returncode == 0, done.stdout + done.stderr
    return re.findall(r"^PASSED tests/(\S+)", done.stdout, re.M)


@pytest.mark.slow
def test_a_file_that_is_not_listed_is_extended_and_the_standard_suite_imports_nothing_for_it(tmp_path):
    listed, others = "core/raft/test_log.py", ["core/raft/test_new.py", "new/test_other.py"]
    files = dict.fromkeys([listed, *others], "def test(): pass")
    assert passed(run_suites(tmp_path, files, "--suite=extended")) == [f"{name}::test" for name in others]
    broken = dict.fromkeys([*others, "new/conftest.py"], "import not_installed")
    assert passed(run_suites(tmp_path, broken, "--suite=standard")) == [f"{listed}::test"]


@pytest.mark.slow
def test_a_seed_shuffles_whole_files_after_the_slowest_and_another_file_does_not_change_their_order(tmp_path):
    files = dict.fromkeys([*(f"test_{number}.py" for number in range(8)), "test_notebooks.py"], PASSES)
    done = run_suites(tmp_path / "one", files, "--shuffle=1")
    assert "--shuffle 1" in done.stdout
    order = passed(done)
    names = [each.partition("::")[0] for each in order[::2]]
    assert order == [f"{name}::{test}" for name in names for test in ("test_b", "test_a")]
    assert names[0] == "test_notebooks.py"
    assert sorted(names) == sorted(files)
    assert passed(run_suites(tmp_path / "one", files, "--shuffle=2")) != order
    more = passed(run_suites(tmp_path / "two", {**files, "test_00.py": PASSES}, "--shuffle=1", "-n1"))
    assert [each for each in more if each in order] == order


SIZES = """
import pytest

@pytest.mark.parametrize("size", ["long", pytest.param("large", marks=pytest.mark.long)])
def test(size): pass
"""


@pytest.mark.slow
def test_a_case_is_deselected_for_the_mark_long_and_not_for_its_name(tmp_path):
    files = {"test_sizes.py": SIZES}
    assert passed(run_suites(tmp_path, files, "--no-skips")) == ["test_sizes.py::test[long]"]
    assert len(passed(run_suites(tmp_path, files, "--long"))) == 2


@pytest.mark.slow
def test_a_skipped_test_or_file_fails_only_a_run_with_no_skips(tmp_path):
    files = {
        "test_one.py": "import pytest\ndef test(): pytest.skip('no database')",
        "test_whole.py": "import pytest\npytest.importorskip('not_installed')",
    }
    assert run_suites(tmp_path, files).returncode == 0
    done = run_suites(tmp_path, files, "--no-skips", "-n1")
    assert done.returncode == 1
    assert "tests/test_one.py::test: Skipped: no database" in done.stdout
    assert "tests/test_whole.py: Skipped: could not import 'not_installed'" in done.stdout


def test_no_importorskip_allows_a_skip_unless_a_library_is_missing(tmp_path):
    files = {"test_one.py": "import pytest\ndef test(): pytest.skip('no database')"}
    assert run_suites(tmp_path, files, "--no-importorskip").returncode == 0
    files = {"test_two.py": "import pytest\ndef test(): pytest.importorskip('not_installed')"}
    done = run_suites(tmp_path, files, "--no-importorskip", "-n1")
    assert done.returncode == 1
    assert re.findall(r"this skip fails the run: (\S+):", done.stdout) == ["tests/test_two.py::test"]


MARKED = """
import pytest

slow, smoke = pytest.mark.slow, pytest.mark.smoke
MARKS = {"none": [], "slow": [slow], "smoke": [smoke], "both": [slow, smoke], "long": [slow, pytest.mark.long]}

@pytest.mark.parametrize("marks", [pytest.param(name, marks=marks) for name, marks in MARKS.items()])
def test(marks): pass
"""


def selections_in(*scripts):
    """Return the options with which some scripts of CI select the tests that they run."""
    if not (ROOT / ".ci").exists():
        pytest.skip("a source distribution has no .ci")
    lines = [line for name in scripts for line in (ROOT / ".ci" / name).read_text().splitlines()]
    running = "\n".join(line for line in lines if "--collect-only" not in line)
    return [shlex.split(each) for each in re.findall(r'--suite \w+(?: -m "[^"]+")?', running)]


def test_a_slow_test_waits_for_the_release_unless_it_is_smoke_or_standard(tmp_path):
    standard, extended = "core/raft/test_log.py", "core/raft/test_new.py"
    files = dict.fromkeys([standard, extended], MARKED)

    def run_by(*scripts):
        runs = [run_suites(tmp_path, files, *options) for options in selections_in(*scripts)]
        return [test for done in runs for test in passed(done)]

    assert run_by("setup", "run") == [
        *(f"{standard}::test[{marks}]" for marks in ("none", "slow", "smoke", "both")),
        *(f"{extended}::test[{marks}]" for marks in ("none", "smoke", "both")),
    ]
    assert run_by("release") == [f"{extended}::test[slow]"]


def collected(*options):
    command = [sys.executable, "-m", "pytest", "-q", "--collect-only", *options]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return re.findall(r"^\S+::.+", done.stdout, re.M)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_two_scripts_together_run_every_test_of_the_project_once():
    selected = [test for options in selections_in("setup", "run", "release") for test in collected(*options)]
    assert sorted(selected) == sorted(collected())


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_parts_together_have_every_test_of_the_project_once():
    selected = [test for part in PARTS for test in collected("--part", part)]
    assert sorted(selected) == sorted(collected())


FEW_PARTS = """
import suite_parts

for name in set(suite_parts.PARTS) - {"execution", "cache", "rest"}:
    del suite_parts.PARTS[name]
"""

HANGS_AT_THE_EXIT = """
import threading, suite_parts
suite_parts.EXIT_SECS = 1
def test(): threading.Thread(target=threading.Event().wait).start()
"""

NOTES_ITS_IMPORT = """
import os
with open("imports", "a") as file:
    print(__file__.rpartition("tests/")[2], os.getpid(), file=file)
def test(): pass
"""


def run_parts(folder, files, *options):
    """Run three of the parts. Each costs the start of pytest, also if it has no tests."""
    (folder / "conftest.py").write_text(FEW_PARTS)
    plugins = ("suite_parts", "cpu_times", "retries", "rerunfailures")
    return run_suites(folder, files, "--parts=2", *options, plugins=plugins)


def test_each_file_is_imported_once_in_the_process_of_its_part_and_there_is_one_summary(tmp_path):
    names = ["execution/test_a.py", "executors/test_b.py", "execution/cache/new/test_c.py", "new/test_d.py"]
    done = run_parts(tmp_path, dict.fromkeys(names, NOTES_ITS_IMPORT), "--cpu-times")
    assert sorted(passed(done)) == sorted(f"{name}::test" for name in names)
    assert done.stdout.splitlines()[-1].startswith("4 passed in")
    assert sorted(re.findall(r" s  tests/(\S+)", done.stdout)) == sorted(names)
    imports = [line.split() for line in (tmp_path / "imports").read_text().splitlines()]
    assert sorted(name for name, _ in imports) == sorted(names)
    a, b, c, d = map(dict(imports).get, names)
    assert a == b
    assert len({b, c, d}) == 3


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("source", "words"),
    [
        ("def test(): assert 1 + 1 == 3", "assert (1 + 1) == 3"),
        (
            "import os\ndef test_ends(): os._exit(3)",
            "status 3 and 1 unfinished tests; its last report is of tests/test_bad.py::test_ends",
        ),
        (
            "import pytest\ndef test_ends(): pytest.exit('', 0)\ndef test_lost(): pass",
            "status 0 and 2 unfinished tests",
        ),
        ("import os\nos._exit(0)", "status 0 before it had collected its tests"),
        (HANGS_AT_THE_EXIT, "Timeout (0:00:01)!"),
        ("import not_installed", "No module named 'not_installed'"),
    ],
    ids=["failure", "crash", "early exit", "exit at the import", "hang at the exit", "no import"],
)
def test_a_part_that_fails_in_any_way_fails_the_run_and_the_others_go_on(tmp_path, source, words):
    done = run_parts(tmp_path, {"test_bad.py": source, "execution/test_good.py": PASSES})
    assert done.returncode == 1, done.stdout + done.stderr
    assert words in done.stdout
    assert "--part rest failed" in done.stdout
    assert "PASSED tests/execution/test_good.py::test_a" in done.stdout


@pytest.mark.slow
def test_the_retries_of_all_parts_count_together(tmp_path):
    source = FAILS_ONCE.format(database="postgresql", count=2)
    done = run_parts(tmp_path, {"test_a.py": source, "execution/test_b.py": source})
    assert done.returncode == 1, done.stdout + done.stderr
    assert "4 tests were retried, which fails the run" in done.stdout


@pytest.mark.slow
def test_parts_that_select_no_test_do_not_pass_and_paths_are_refused(tmp_path):
    files = {"test_a.py": PASSES}
    assert run_parts(tmp_path, files, "-k=nothing").returncode == pytest.ExitCode.NO_TESTS_COLLECTED
    assert "leave it out to use a path" in run_parts(tmp_path, files, "tests/test_a.py").stderr


SAMPLED = """
import pytest

@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("letter", "abc")
@pytest.mark.parametrize("place", [pytest.param("ray", marks=pytest.mark.slow), "threads", "processes", "home"])
def test(place, letter): pass
"""


def test_ci_has_the_most_varied_cases_and_all_others_are_slow(tmp_path):
    def selected(marks):
        done = run_suites(tmp_path, {"test_a.py": SAMPLED}, "-m", marks, plugins=("suites", "ci_cases"))
        return [name.partition("::test")[2] for name in passed(done)]

    assert selected("not slow") == ["[threads-a]", "[processes-b]", "[home-c]"]
    assert len(selected("slow")) == 9


@pytest.mark.slow
@pytest.mark.parametrize(
    "source",
    [
        SAMPLED.replace("(3)", "(0)"),
        SAMPLED.replace("(3)", ""),
        "import pytest\n@pytest.mark.ci_cases(1)\ndef test(): pass",
    ],
    ids=["zero", "no count", "no cases"],
)
def test_ci_cases_that_makes_no_sense_is_refused(tmp_path, source):
    done = run_suites(tmp_path, {"test_a.py": source}, plugins=("suites", "ci_cases"))
    assert "write ci_cases(3), or another count from 1, on a parametrized test" in done.stderr


def test_the_budget_compares_the_cpu_times_that_the_clock_has_saved(tmp_path):
    def run(script, *arguments):
        command = [sys.executable, TESTS / "support" / script, *arguments]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout

    spin = "import time\nwhile time.process_time() < 0.1: pass"
    run("cpu_clock.py", "--save", "standard", "spinning", sys.executable, "-Sc", spin)
    standard_secs = float((tmp_path / "standard").read_text())
    assert standard_secs >= 0.1
    (tmp_path / "extended").write_text(str(2 * standard_secs))
    assert f"2.0 times the CPU time of the standard suite; the budget is {BUDGET}" in run(
        "cpu_budget.py", "standard", "extended"
    )


def test_only_a_multiple_above_the_budget_is_called_so():
    assert "OVER" not in describe(standard_secs=100, extended_secs=100 * BUDGET)
    assert "30 CPU seconds OVER THE BUDGET" in describe(standard_secs=100, extended_secs=100 * BUDGET + 30)


COSTLY = """
import subprocess, sys
import pytest

def spin_in_a_child(seconds):
    subprocess.run([sys.executable, "-Sc", f"import time\\nwhile time.process_time() < {seconds}: pass"], check=True)

@pytest.fixture
def server(): spin_in_a_child(0.1)

@pytest.mark.parametrize("number", range(12))
def test_cheap(number): pass

def test_costly(server): pass

@pytest.mark.slow
def test_marked(server): pass
"""


def test_the_ten_costliest_tests_without_a_mark_are_listed_with_the_time_of_their_children(tmp_path):
    (tmp_path / "test_costly.py").write_text(COSTLY)
    done = run_pytest(tmp_path, "--cpu-times", "-n1", plugins=("cpu_times", "xdist.plugin"))
    listed = re.findall(r"^ *(\S+) s, +(\S+) s of it in fixtures  test_costly.py::(\w+)", done.stdout, re.M)
    assert [name for *_, name in listed] == ["test_costly", *9 * ["test_cheap"]], done.stdout
    total, in_fixtures, _ = listed[0]
    assert float(total) >= float(in_fixtures) >= 0.1


def test_a_library_that_is_imported_during_collection_finds_the_garbage_collector_enabled(tmp_path):
    source = (
        "import gc\nwas_enabled = gc.isenabled()\ndef test(): assert was_enabled and gc.get_threshold()[0]"
    )
    assert passed(run_suites(tmp_path, {"test_one.py": source})) == ["test_one.py::test"]
