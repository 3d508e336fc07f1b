"""What `ClassAndModuleState` answers for the small programs that its docstrings show."""

import abc
import dataclasses
import enum
import importlib.util
import logging
import pickle
import sys

import pytest

from agentflow.execution.reach.search import Search
from agentflow.execution.snapshots.sharing import ClassAndModuleState

HELPERS = """
import numpy, pandas
seen, memo, count, RATE = [], {}, 0, 2
grid, frame = numpy.zeros(3), pandas.DataFrame()
def note(x): seen.append(x)
def mark(x): grid[x] = 1
def increment():
    global count
    count += 1
def remember(x):
    if x not in memo: memo[x] = 1
def clean(x): return x
class Plugin:
    def __init_subclass__(cls): memo[cls.__name__] = cls
"""


@pytest.fixture
def state_of(tmp_path, monkeypatch):
    """Return a function that runs a cell, and gives the `ClassAndModuleState` of what the cell has defined."""
    path = tmp_path / "sharing_helpers.py"
    path.write_text(HELPERS)
    spec = importlib.util.spec_from_file_location(path.stem, path)
    helpers = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, path.stem, helpers)
    spec.loader.exec_module(helpers)

    def run(cell):
        given = {module.__name__: module for module in (abc, dataclasses, enum, logging, pickle)}
        given |= {"__name__": "__main__", "helpers": helpers}
        namespace = dict(given)
        exec(cell, namespace)
        return ClassAndModuleState(
            Search(), [value for name, value in namespace.items() if name not in given]
        )

    return run


POINT = "@dataclasses.dataclass\nclass Point:\n x: int = 0\n tags: list = dataclasses.field(default_factory=list)\n"
SHAPE = "class Shape(abc.ABC): sides = 3\n"


@pytest.mark.parametrize(
    ("cell", "expected"),
    [
        ("class Color(enum.Enum): RED = 1", ""),
        (POINT + "def task(point): return point.x", ""),
        (POINT + "def task(): return Point.x", "`x` of the class Point"),
        (SHAPE, ""),
        (SHAPE + "def task(shape): return shape.sides", "`sides` of the class Shape"),
        ("class Client: pause = 0.5", "`pause` of the class Client"),
        ("log = logging.getLogger()\nclass Client:\n def get(self): log.info(1)", ""),
        ("URL = 'a'\nclass Client:\n def get(self): return URL", "`URL` of the class Client"),
        (
            "class Client:\n def get(self): return Config.timeout\nclass Config: timeout = 1",
            "`Config` of the class Client",
        ),
    ],
)
def test_only_the_programs_own_data_counts_as_the_state_of_a_class(state_of, cell, expected):
    assert state_of(cell).describe_class_data() == expected


@pytest.mark.parametrize(
    ("cell", "expected"),
    [
        (
            "class Reader(helpers.Plugin):\n size = 1\n def read(self): self.size",
            "`size` of the class Reader",
        ),
        ("class Reader: size = 1", ""),
        ("def by_date(row): ...\ndef task(): pickle.dumps(by_date)", "the code that pickle saves"),
        ("def task(rows): pickle.dumps(rows)", ""),
    ],
)
def test_threads_cannot_copy_registered_classes_or_code_that_is_pickled(state_of, cell, expected):
    state = state_of(cell)
    assert state.uncopyable_for_threads(state.describe_class_data()) == expected


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("helpers.seen.append(x)", "seen"),
        ("helpers.note(x)", "seen"),
        ("helpers.increment()", "count"),
        ("helpers.mark(x)", "grid"),
        ("helpers.frame.add(1)", ""),
        ("helpers.remember(x)", ""),
        ("rows.append(x)", ""),
    ],
)
def test_a_log_is_a_variable_of_an_imported_module_that_is_written_and_never_read(state_of, body, expected):
    assert state_of(f"rows = []\ndef task(x):\n {body}").write_only_module_variable() == expected


def test_the_used_functions_and_variables_of_an_imported_module_are_listed(state_of):
    state = state_of("clean = helpers.clean\ndef task(): return clean(helpers.RATE)")
    assert state.module_variables() == [("sharing_helpers", "clean"), ("sharing_helpers", "RATE")]
