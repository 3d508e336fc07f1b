"""A pytest plugin that keeps a test file's import path, environment, cells and temporary modules from reaching later files.

Which files come first in a worker of pytest-xdist depends on timing. Ray puts a folder with its own copy of psutil on the
path, and Dask sets the thread limits of its workers. A home chooses a run's process by both.
"""

import linecache
import os
import sys

import pytest

from agentflow.executors.own_modules import module_attribute
from agentflow.executors.variables import apply_changes, changes_between, variables_here


@pytest.fixture(scope="module", autouse=True)
def own_surroundings(tmp_path_factory):
    path, variables, modules = sys.path.copy(), variables_here(), set(sys.modules)
    yield
    sys.path[:] = path
    linecache.clearcache()  # a `random.seed(1)` in the source of a cell counts for as long as it is there
    apply_changes(changes_between(os.environ, variables))
    forget_modules_in(str(tmp_path_factory.getbasetemp()), sys.modules.copy().keys() - modules)


def forget_modules_in(folder, names):
    """Remove those of these modules that are in a folder, with their packages, which may have no file."""
    files = {name: str(module_attribute(sys.modules.get(name), "__file__")) for name in names}
    packages = {name.partition(".")[0] for name, file in files.items() if file.startswith(folder)}
    for name in names:
        if name.partition(".")[0] in packages:
            sys.modules.pop(name, None)
