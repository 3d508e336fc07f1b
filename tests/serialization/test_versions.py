"""Bytecode of another Python is never run, and differences of versions are named."""

import inspect
import subprocess
import sys
import types
import warnings

import pytest

import agentflow as af
from agentflow.objects.value_files import unpickle
from agentflow.remote.submission_checks import WorkerVersions
from agentflow.serialization import pickling, versions

OURS = {"Python": "3.12", "numpy": "2.1.0"}

CALLS = {
    (3, 11): "97007401000000000000000000006401a6010000ab0100000000000000005300",
    (3, 12): "9700740100000000000000006401ab010000000000005300",
    (3, 14): "80005c0100000000000000005e0134010000000000002300",
}
"""The instructions of `lambda: abs(1)`."""


def test_a_function_of_another_python_is_refused_with_both_releases(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(pickling, "python_here", lambda: "3.99")
        data = pickling.dumps(lambda: 1)
    with pytest.raises(
        af.Unpicklable, match=rf"^a function .* Python 3\.99, .*Python {versions.python_here()}"
    ):
        unpickle(data)


@pytest.mark.parametrize("release", [each for each in CALLS if each != sys.version_info[:2]])
def test_an_old_pickle_of_another_python_is_recognised_by_its_instructions(release):
    with pytest.raises(af.Unpicklable, match="another release of Python"):
        versions.check_bytecode("", bytes.fromhex(CALLS[release]))


def test_an_old_pickle_of_this_python_is_accepted():
    codes = [compile(inspect.getsource(module), "", "exec") for module in (subprocess, pickling, af.errors)]
    for code in codes:
        versions.check_bytecode("", code.co_code)
        codes += [each for each in code.co_consts if isinstance(each, types.CodeType)]
    assert len(codes) > 100


def test_versions_are_found_without_importing_the_libraries():
    import numpy as np

    source = "import sys, agentflow.serialization.versions as v; print(v.versions_here()['numpy'], 'numpy' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", source], text=True).split() == [
        np.__version__,
        "False",
    ]


def test_bytecode_is_refused_if_no_worker_can_run_it():
    workers = {"w1": {"Python": "3.11"}, "w2": {"Python": "3.13"}}
    with pytest.raises(af.Refused, match=r"Python 3\.12, but w1 has Python 3\.11 and w2 has Python 3\.13"):
        WorkerVersions(OURS).check(workers, lambda: True)


@pytest.mark.parametrize(("others", "has_bytecode"), [({"w2": OURS}, True), ({}, False)])
def test_another_python_is_only_warned_of_if_the_work_can_run(others, has_bytecode):
    with pytest.warns(RuntimeWarning, match=r"Python 3\.12, but w1 has Python 3\.11"):
        WorkerVersions(OURS).check({"w1": {"Python": "3.11"}, **others}, lambda: has_bytecode)


def test_a_library_is_warned_of_once_also_when_its_worker_joins_later():
    check, later = WorkerVersions(OURS).check, {"w1": OURS, "w2": {**OURS, "numpy": "1.26.4"}}
    with warnings.catch_warnings(record=True, action="always") as caught:
        for workers in ({"w1": OURS}, later, later):
            check(workers, lambda: True)
    (warning,) = caught
    assert "numpy 2.1.0, but w2 has numpy 1.26.4" in str(warning.message)
