"""A pytest plugin that keeps a test file's changes to the import path and the environment from reaching later files.

Ray puts a folder with its own copy of psutil on the path, and Dask sets the thread limits of its workers. Processes inherit
both, and a home chooses a run's process by them. Which files come first in a worker of pytest-xdist depends on timing.
"""

import os
import sys

import pytest

from agentflow.executors.variables import apply_changes, changes_between, variables_here


@pytest.fixture(scope="module", autouse=True)
def own_surroundings():
    path, variables = sys.path.copy(), variables_here()
    yield
    sys.path[:] = path
    apply_changes(changes_between(os.environ, variables))
