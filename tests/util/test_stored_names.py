"""Stored data finds our classes and functions by the names that they had when it was written.

`names_in_pickles.txt` lists each module with the names that releases 0.4 to 0.9 wrote. It comes from their homes, backups
and caches after about sixty kinds of call, and from pickles of the objects that their public functions return.
"""

import importlib
import pickle
import sys
from pathlib import Path
from types import ModuleType

import cloudpickle
import pytest

import agentflow as af
from agentflow._util.stored_names import MOVED, loads
from agentflow.execution.fingerprints.code_origin import installed_name

DATA = Path(__file__).parent / "testdata"


def rows_of(name):
    rows = [line.split() for line in (DATA / name).read_text().splitlines()]
    assert rows
    return rows


def found_as(module, name):
    return loads(pickle.PROTO + b"\x04" + pickle.GLOBAL + f"{module}\n{name}\n".encode() + pickle.STOP)


def test_every_name_that_a_release_stored_is_found():
    for module, *names in rows_of("names_in_pickles.txt"):
        for name in names:
            assert found_as(module, name) is not None, (module, name)


def test_the_public_names_and_wrappers_of_release_0_5_keep_their_names_in_the_keys_of_the_cache():
    for module, *names in rows_of("names_in_keys_0_5.txt"):
        for name in names:
            assert installed_name(found_as(module, name)) == f"{module} :{name}"


def test_the_names_that_release_0_9_stored_with_runs_and_results_keep_their_keys():
    for module, in_keys, *names in rows_of("names_in_keys_0_9.txt"):
        for name in names:
            assert installed_name(found_as(module, name)) == f"{in_keys} :{name}"


def test_each_former_name_is_gone_and_each_current_one_exists():
    for current in MOVED.values():
        assert importlib.import_module(current).__name__ == current
    for former in MOVED.keys() - {"agentflow.execution.cache.fingerprints.files"}:
        with pytest.raises(ModuleNotFoundError):
            importlib.import_module(former)


def test_a_users_own_pickle_of_a_file_from_release_0_9_opens_with_plain_pickle():
    (file,) = pickle.loads((DATA / "file_0_9.pickle").read_bytes())["args"]
    assert (type(file), file) == (af.File, "may.csv")


def test_a_pickle_with_a_former_name_keeps_its_buffers():
    buffers = []
    pickled = pickle.dumps(pickle.PickleBuffer(bytearray(b"data")), 5, buffer_callback=buffers.append)
    with_name = pickled.removesuffix(pickle.STOP) + b"cagentflow.execution.files\nFile\n" + pickle.TUPLE2
    data, kind = loads(with_name + pickle.STOP, buffers)
    assert (bytes(data), kind) == (b"data", af.File)


def test_a_function_loads_if_its_names_spell_a_module_that_is_gone(monkeypatch):
    def count(table):
        return af.Missing, len(table.rows)

    with monkeypatch.context() as as_in_release_0_4:
        as_in_release_0_4.setitem(sys.modules, "agentflow.rows", ModuleType("agentflow.rows"))
        pickled = cloudpickle.dumps(count)
    assert b"agentflow.rows" in pickled
    table = type("Table", (), {"rows": [1, 2]})
    assert loads(pickled)(table) == (af.Missing, 2)


@pytest.mark.parametrize("module", ["a_missing_library", "agentflow.never_existed"])
def test_a_class_in_a_missing_module_raises(module):
    with pytest.raises(ModuleNotFoundError, match=module):
        found_as(module, "Thing")


def test_a_stored_workflow_finds_a_function_of_ours_that_has_moved():
    flow = af.Workflow("stored")
    flow.add(af.shell, "date", id="now")
    stored = flow.to_dict()
    (task,) = stored["tasks"]
    task["call"]["fn"] = {"$ref": "agentflow.execution.shell:shell"}
    assert af.Workflow.from_dict(stored).to_dict() == flow.to_dict()
