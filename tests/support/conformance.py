"""Finds the public conformance files, which are not part of the project. CONTRIBUTING.md says where they come from."""

import os
from pathlib import Path

import pytest

VARIABLE = "AGENTFLOW_TEST_DATA"
FOLDER = Path(os.environ.get(VARIABLE) or Path(__file__).resolve().parents[3] / "shared" / "data").resolve()


def conformance_files(name):
    """Return the path of a file or folder among them. Skip the test if it is missing."""
    path = FOLDER / name
    if not path.exists():
        pytest.skip(f"{name} is not in {FOLDER}; see {VARIABLE} in CONTRIBUTING.md")
    return path
