"""The other modules here are parts of `run.py`, which the tests start as a program."""

import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent

collect_ignore = [path.name for path in HERE.glob("*.py") if not path.name.startswith("test_")]


@pytest.fixture(scope="session")
def campaign():
    """Run the command line, and return what it printed."""

    def run(*arguments, status=0):
        command = [sys.executable, HERE / "run.py", *map(str, arguments)]
        ended = subprocess.run(command, stdout=subprocess.PIPE, text=True)
        if ended.returncode != status:
            pytest.fail(ended.stdout, pytrace=False)
        return ended.stdout

    return run
