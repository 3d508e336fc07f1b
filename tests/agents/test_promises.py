"""The messaging contract under faults, and mistakes that must be found; see `tests/faults/messages.py`."""

import subprocess
import sys
from pathlib import Path

import pytest
from message_mutants import MUTANTS

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).resolve().parents[1] / "faults" / "messages.py"


def prove(*arguments, timeout=800):
    command = [sys.executable, str(PROGRAM), *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False)


@pytest.mark.smoke
def test_the_contract_holds_under_faults():
    done = prove("--seeds", 5)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.splitlines()[-1] == "5 passed, 0 failed"


@pytest.mark.parametrize(
    "mutant",
    [pytest.param(each, marks=[pytest.mark.long] if i % 4 else []) for i, each in enumerate(sorted(MUTANTS))],
)
def test_a_mistake_is_found(mutant):
    done = prove("--seeds", 6, "--until-caught", "--mutant", mutant)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.splitlines()[-1] == f"{mutant}: caught"


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_the_contract_holds_under_many_faults():
    done = prove("--first", 1000, "--seeds", 1000, timeout=1700)
    assert done.returncode == 0, done.stdout + done.stderr
