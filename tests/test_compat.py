"""Modules can be imported by the names that they had in earlier releases."""

import importlib
import pickle
from pathlib import Path

import pytest
from agentflow.execution.cache.fingerprints.code_origin import installed_name

import agentflow as af
from agentflow._compat import MOVED
from agentflow.core.values.snapshots import StateSaver


@pytest.mark.parametrize("old", MOVED)
def test_every_old_name_can_be_imported(old):
    module = importlib.import_module(old)
    if isinstance(MOVED[old], str):
        assert module is importlib.import_module(MOVED[old])
    else:
        assert set(MOVED[old]) <= set(vars(module))


def test_a_module_of_a_moved_package_is_not_loaded_twice():
    module = importlib.import_module("agentflow.cluster.work.files")
    assert module.File is af.File
    assert module.__name__ == module.__spec__.name == af.File.__module__


def test_a_pickle_finds_a_class_by_its_old_module():
    assert pickle.loads(b"cagentflow.cluster.work.files\nFile\n.") is af.File


def test_a_renamed_class_is_found_by_the_name_that_release_0_5_exported():
    assert pickle.loads(b"cagentflow.core.snapshots\nSnapshots\n.") is StateSaver


def test_the_stored_names_of_release_0_5_are_the_same_in_pickles_and_in_the_keys_of_the_cache():
    """They are the public ones, and those that wrap a user's function or arguments."""
    lines = (Path(__file__).parent / "testdata" / "stored_names_0_5.txt").read_text().splitlines()
    assert lines
    for module, *names in map(str.split, lines):
        for name in names:
            assert installed_name(pickle.loads(f"c{module}\n{name}\n.".encode())) == f"{module} :{name}"


def test_the_names_that_release_0_9_stored_with_runs_and_results_are_found_and_keep_their_keys():
    """A line has the module in pickles, the module in keys, and the names."""
    lines = (Path(__file__).parent / "testdata" / "stored_names_0_9.txt").read_text().splitlines()
    assert lines
    for module, in_keys, *names in map(str.split, lines):
        for name in names:
            assert installed_name(pickle.loads(f"c{module}\n{name}\n.".encode())) == f"{in_keys} :{name}"


def test_a_name_that_never_existed_is_not_found():
    with pytest.raises(ModuleNotFoundError, match="nothing"):
        importlib.import_module("agentflow.cluster.work.nothing")
