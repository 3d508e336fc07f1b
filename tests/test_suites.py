"""The lists of files in `support` follow the tree."""

from pathlib import Path

from retries import OUTSIDE_FILES
from suite_parts import PART_OF_FOLDER
from suites import PURE, ROOT, SLOWEST, STANDARD, TESTS, suites_of


def test_the_plugins_name_files_that_exist():
    assert [name for name in (*OUTSIDE_FILES, *PART_OF_FOLDER) if not (ROOT / name).exists()] == []
    assert [name for name in (*STANDARD, *SLOWEST, *PURE) if not (TESTS / name).exists()] == []


def test_the_standard_suite_has_tests_of_every_package():
    paths = [path.relative_to(ROOT) for path in TESTS.rglob("test_*.py")]
    covered = {path.parts[1] for path in paths if "standard" in suites_of(path)}
    packages = {path.parent.name.lstrip("_") for path in (ROOT / "agentflow").glob("*/__init__.py")}
    assert packages - covered == set()


def test_a_file_in_an_extended_folder_is_not_in_the_standard_suite():
    assert suites_of(Path("tests/e2e_live/test_views.py")) == {"extended", "full"}
    assert suites_of(Path("agentflow/core/raft/log.py")) == {"quick", "standard", "full"}
