from __future__ import annotations

import pickle
import threading
from pathlib import Path
from typing import ClassVar

import fsspec
import pytest
from fsspec.implementations.memory import MemoryFileSystem
from hypothesis import given
from hypothesis import strategies as st

from agentflow.errors import InvalidConfig, MissingExtra, ObjectLost
from agentflow.objects import DividedStore, FileStore, MemoryStore, ObjectStore

KEY = ("value", 7)


@pytest.fixture(params=["memory://results", "file", "bare path"])
def url(request, tmp_path):
    match request.param:
        case "file":
            return tmp_path.as_uri()
        case "bare path":
            return str(tmp_path)
        case other:
            return other


@pytest.fixture
def store(url):
    store = FileStore(url)
    yield store
    store.close()


def only_file(folder):
    (found,) = [path for path in Path(folder).rglob("[!.]*") if path.is_file()]
    return found


def test_a_value_is_a_file_and_comes_back_equal_and_anew(store):
    assert isinstance(store, ObjectStore)
    value = {"rows": [1, 2, 3]}
    size = store.put(KEY, value)
    assert size == store.size(KEY) == store.stats().bytes == len(pickle.dumps(value))
    found = store.get(KEY)
    assert found == value
    assert found is not value


def test_none_is_a_value(store):
    store.put(KEY, None)
    assert KEY in store
    assert store.get(KEY) is None


@given(st.lists(st.tuples(st.sampled_from("pgd"), st.integers(0, 3), st.binary(max_size=20)), max_size=20))
def test_it_holds_what_a_dict_would(operations):
    store, model = FileStore("memory://model"), {}
    for what, number, value in operations:
        key = ("value", number)
        if what == "p":
            store.put(key, value)
            model[key] = value
        elif what == "d":
            assert store.delete(key) == (model.pop(key, None) is not None)
        elif key in model:
            assert store.get(key) == model[key]
        else:
            with pytest.raises(ObjectLost):
                store.get(key)
        assert (key in store) == (key in model)
        assert store.stats().count == len(model)
        assert store.stats().bytes == sum(len(pickle.dumps(each)) for each in model.values())
    store.close()


@pytest.mark.parametrize("harm", ["removed", "cut short", "written over"])
def test_a_file_that_is_not_as_it_was_written_is_a_value_lost(tmp_path, harm):
    store = FileStore(str(tmp_path))
    store.put(KEY, "a value of some length")
    path = only_file(tmp_path)
    match harm:
        case "removed":
            path.unlink()
        case "cut short":
            path.write_bytes(path.read_bytes()[:-1])
        case "written over":
            path.write_bytes(pickle.dumps("a value of that length"))
    with pytest.raises(ObjectLost) as caught:
        store.get(KEY)
    assert caught.value.key == KEY
    assert KEY not in store
    assert store.stats().bytes == 0
    store.put(KEY, "made again")
    assert store.get(KEY) == "made again"
    store.close()


def test_names_are_safe_whatever_the_key(tmp_path):
    store = FileStore(str(tmp_path))
    for key in ("../../etc/x", ("value", "a/b"), ("value", "..")):
        store.put(key, key)
        assert store.get(key) == key
    assert all(tmp_path in path.parents for path in tmp_path.rglob("*"))
    store.close()


def test_closing_removes_its_own_files_and_no_others(tmp_path):
    (tmp_path / "mine").write_text("stays")
    first, second = FileStore(str(tmp_path)), FileStore(str(tmp_path))
    first.put(KEY, 1)
    second.put(KEY, 2)
    first.close()
    first.close()
    assert second.get(KEY) == 2
    second.close()
    assert [path.name for path in tmp_path.iterdir()] == ["mine"]


def test_what_cannot_be_written_is_the_writers_error_and_no_value(store):
    with pytest.raises(TypeError, match="lock"):
        store.put(KEY, threading.Lock())
    assert KEY not in store


@pytest.mark.parametrize("url", ["nosuchscheme://x", "file:///proc/nothing/here", ""])
def test_where_nothing_can_be_written_is_refused_at_once(url, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    if not url:
        FileStore(url).close()  # the folder one is in
        return
    with pytest.raises(InvalidConfig, match="cannot be written to") as refused:
        FileStore(url)
    assert refused.value.field == "objects"


def test_the_extra_is_named_where_fsspec_is_missing(monkeypatch):
    import sys

    monkeypatch.setitem(sys.modules, "fsspec.core", None)
    with pytest.raises(MissingExtra, match=r"pip install .fsspec"):
        FileStore("memory://")


def test_a_reference_becomes_the_value_where_it_is_read(tmp_path):
    store = FileStore(str(tmp_path))
    store.put(KEY, [1, 2])
    store.get = lambda key: pytest.fail("the value passed through the store")
    packed = pickle.dumps({"argument": store.reference(KEY)})
    assert pickle.loads(packed) == {"argument": [1, 2]}
    only_file(tmp_path).unlink()
    with pytest.raises(ObjectLost) as caught:
        pickle.loads(packed)
    assert caught.value.key == KEY
    store.close()
    with pytest.raises(ObjectLost):
        store.reference(KEY)


def test_memory_of_this_process_is_not_referred_to_from_others():
    store = FileStore("memory://results")
    store.put(KEY, 1)
    assert store.reference(KEY) is None
    store.close()


def test_only_values_are_files():
    store = DividedStore(FileStore("memory://results"), MemoryStore())
    assert isinstance(store, ObjectStore)
    lock = threading.Lock()
    store.put(("payload", "x"), lock)
    store.put(KEY, 1)
    assert store.get(("payload", "x")) is lock
    assert (store.values.stats().count, store.rest.stats().count) == (1, 1)
    assert KEY in store
    assert store.delete(("payload", "x"))
    store.close()


class Buckets(MemoryFileSystem):
    """Paths that begin with a bucket, as at S3: there are no folders, and to ask for one makes its bucket."""

    protocol = "buckets"
    store: ClassVar[dict] = {}
    pseudo_dirs: ClassVar[list] = [""]
    made: ClassVar[set] = {"mine"}

    @classmethod
    def _strip_protocol(cls, path):
        return path.removeprefix("buckets://").strip("/")

    def makedirs(self, path, exist_ok=False):
        self.made.add(path.partition("/")[0])

    def pipe_file(self, path, value, mode="overwrite", **kwargs):
        if path.partition("/")[0] not in self.made:
            raise FileNotFoundError("The specified bucket does not exist")
        self.store[path] = value

    def cat_file(self, path, start=None, end=None, **kwargs):
        return self.store[path]

    def rm_file(self, path):
        del self.store[path]


def test_a_bucket_that_is_not_there_is_refused_and_not_made():
    fsspec.register_implementation("buckets", Buckets, clobber=True)
    with pytest.raises(InvalidConfig, match="cannot be written to: The specified bucket does not exist"):
        FileStore("buckets://mien/results")
    assert Buckets.made == {"mine"}
    store = FileStore("buckets://mine/results")
    assert not Buckets.store
    store.put(KEY, [1])
    assert store.get(KEY) == [1]
