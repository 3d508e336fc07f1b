from __future__ import annotations

import os
import pickle
import subprocess
import sys
import threading
from contextlib import contextmanager

import numpy as np
import pandas as pd
import pytest
from hypothesis import given
from hypothesis import strategies as st
from own_program import running

from agentflow.errors import InvalidConfig, ObjectLost
from agentflow.objects import MemoryStore, ObjectStore, SharedFiles

KEY = ("value", 7)

READER = """
import sys
from agentflow.objects import SharedFiles
store = SharedFiles(sys.argv[1])
for line in sys.stdin:
    try:
        print(repr(store.get(("value", int(line)))), flush=True)
    except Exception as error:
        print(type(error).__name__, flush=True)
"""


@contextmanager
def other_process(folder):
    """Ask another process for the value of an attempt."""
    with running(
        [sys.executable, "-c", READER, str(folder)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:

        def ask(attempt):
            process.stdin.write(f"{attempt}\n")
            process.stdin.flush()
            return process.stdout.readline().strip()

        yield ask
        process.stdin.close()


@pytest.fixture
def store(tmp_path):
    return SharedFiles(tmp_path / "values")


def test_another_process_sees_each_change_as_soon_as_it_is_made(store):
    with other_process(store.folder) as ask:
        for attempt, value in enumerate([None, [1, "two"], {"a": 1.5}, "x" * 100_000]):
            assert ask(attempt) == "ObjectLost"
            store.put(("value", attempt), value)
            assert ask(attempt) == repr(value)
            store.delete(("value", attempt))
            assert ask(attempt) == "ObjectLost"


OPERATIONS = st.lists(
    st.tuples(
        st.sampled_from(["put", "delete", "get", "change"]),
        st.booleans(),
        st.sampled_from([("value", 1), ("value", 11), ("payload", "me/1"), ("error", 1), "a.b"]),
        st.one_of(st.none(), st.integers(), st.lists(st.integers(0, 9), max_size=3)),
    ),
    max_size=20,
)


@given(OPERATIONS)
def test_two_that_use_one_folder_hold_what_one_memory_would(tmp_path_factory, operations):
    folder, model, results = tmp_path_factory.mktemp("values"), MemoryStore(), set()
    stores = SharedFiles(folder), SharedFiles(folder)
    for what, is_second, key, value in operations:
        store = stores[is_second]
        if what == "put" and key in results:
            continue  # an attempt returns once
        if what == "put":
            results |= {key} if key[0] == "value" else set()
            store.put(key, value)
            model.put(key, value)
        elif what == "delete":
            assert store.delete(key) == model.delete(key)
        elif key not in model:
            with pytest.raises(ObjectLost) as lost:
                store.get(key)
            assert lost.value.key == key
        else:
            found = store.get(key)
            assert found == model.get(key)
            if what == "change" and isinstance(found, list):
                found.append("changed by who read it")
        assert [key in each for each in stores] == [key in model] * 2
        assert stores[0].stats().count == stores[1].stats().count == model.stats().count


@pytest.mark.parametrize("harm", ["removed", "emptied", "cut short", "longer", "one bit"])
@pytest.mark.parametrize("value", ["a short text", np.arange(100_000)], ids=["small", "array"])
def test_a_damaged_file_is_a_value_lost(store, value, harm):
    key = ("payload", "me/1")
    store.put(key, value)
    (path,) = store.folder.iterdir()
    data = path.read_bytes()
    match harm:
        case "removed":
            path.unlink()
        case "emptied":
            path.write_bytes(b"")
        case "cut short":
            path.write_bytes(data[:-1])
        case "longer":
            path.write_bytes(data[:10] + data)
        case "one bit":
            path.write_bytes(data[:-9] + bytes([data[-9] ^ 4]) + data[-8:])
    with pytest.raises(ObjectLost) as lost:
        store.get(key)
    assert lost.value.key == key
    store.put(key, "made again")
    assert store.get(key) == "made again"


def test_a_small_result_that_has_a_file_of_its_own_is_found(store):
    """Release 0.4 wrote each result so."""
    data = b"agentfl1\xae\xf2*\xaf\x00\x00\x00\x00\x18\x00\x00\x00\x00\x00\x00\x00\x80\x05\x95\r\x00\x00\x00"
    data += b"\x00\x00\x00\x00]\x94(K\x01\x8c\x03two\x94e."
    (store.folder / "value-7").write_bytes(data)
    assert KEY in store
    assert store.get(KEY) == [1, "two"]
    assert store.delete(KEY)
    assert KEY not in store


def test_a_large_array_is_lent_from_its_file_and_may_be_written_to(store):
    array = np.arange(2_000_000.0)
    table = pd.DataFrame({"a": array, "b": array * 2})
    store.put(KEY, [array, table])
    mine, yours = store.get(KEY), store.get(KEY)
    mine[0][:] = 0
    mine[1].loc[0, "a"] = 5.0
    assert np.array_equal(yours[0], array)
    assert yours[1].equals(table)
    assert np.array_equal(SharedFiles(store.folder).get(KEY)[0], array)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("make", [np.asfortranarray, np.transpose, lambda a: a[::2, ::3], lambda a: a[:0]])
def test_an_array_of_any_layout_comes_back_equal(store, make):
    array = make(np.arange(3_000_000).reshape(1500, 2000))
    store.put(KEY, array)
    for _ in range(2):
        assert np.array_equal(store.get(KEY), array)


def test_a_reference_becomes_the_value_where_it_is_unpickled(store):
    assert store.reference(KEY) is None
    store.put(KEY, np.arange(1_000_000))
    sent = pickle.dumps(store.reference(KEY))
    assert len(sent) < 1000
    mine = pickle.loads(sent)
    mine[:] = 0
    assert np.array_equal(pickle.loads(sent), np.arange(1_000_000))
    store.delete(KEY)
    with pytest.raises(ObjectLost) as lost:
        pickle.loads(sent)
    assert lost.value.key == KEY


def test_what_a_process_remembers_is_bounded(tmp_path):
    store = SharedFiles(tmp_path, remembered_bytes=50_000)
    for number in range(20):
        store.put(("value", number), "x" * 5000 + str(number))
        assert store.get(("value", number)).endswith(str(number))
    assert store._cache._bytes <= 50_000
    assert 0 < sum(("value", number) in store._cache for number in range(20)) < 10
    store.put(KEY, "y" * 250_000)
    assert store.kept(KEY) is store.kept(KEY)  # the newest is remembered, however large


def test_a_value_that_cannot_be_pickled_is_the_writers_error_and_leaves_no_file(store):
    with pytest.raises(TypeError, match="lock"):
        store.put(KEY, threading.Lock())
    assert not list(store.folder.iterdir())


def test_what_a_dead_process_began_to_write_is_removed(tmp_path):
    dead = subprocess.Popen([sys.executable, "-c", ""])
    dead.wait()
    left, mine = tmp_path / f".new-{dead.pid}-0", tmp_path / f".new-{os.getpid()}-0"
    left.write_bytes(b"half of")
    mine.write_bytes(b"half of")
    assert SharedFiles(tmp_path).stats().count == 0
    assert list(tmp_path.iterdir()) == [mine]


def test_names_are_safe_whatever_the_key(store):
    keys = ["../../etc/x", ("value", "a/b"), ("value", ".."), "..", ".new-1-1", "x" * 5000, "x" * 5001]
    for number, key in enumerate(keys):
        store.put(key, number)
    assert [store.get(key) for key in keys] == list(range(len(keys)))
    assert isinstance(store, ObjectStore)


def test_a_folder_that_cannot_be_made_is_refused(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(InvalidConfig, match="cannot hold values") as refused:
        SharedFiles(tmp_path / "file" / "values")
    assert refused.value.field == "folder"


def test_small_calls_that_another_process_has_deleted_leave_the_cache(tmp_path):
    client, worker = SharedFiles(tmp_path), SharedFiles(tmp_path)
    keys = [("payload", f"run {number}") for number in range(30)]
    for key in keys:
        client.put(key, [1])
        worker.get(key)
    for key in keys[::2]:
        client.delete(key)
    worker.forget_deleted()
    worker.forget_deleted()
    assert [key for key in keys if key in worker._cache] == keys[1::2]
