"""Modules can be imported by the names that they had in earlier releases."""

import importlib
import pickle

import pytest

import agentflow as af
from agentflow._compat import MOVED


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


def test_a_name_that_never_existed_is_not_found():
    with pytest.raises(ModuleNotFoundError, match="nothing"):
        importlib.import_module("agentflow.cluster.work.nothing")
