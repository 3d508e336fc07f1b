from __future__ import annotations

import pickle

import numpy as np
import pytest

from agentflow.errors import InvalidConfig, ObjectLost
from agentflow.objects import ObjectStore
from agentflow.objects.files import RemoteFiles

KEY = ("value", 7)


@pytest.fixture(autouse=True, scope="module")
def threads_of_the_bucket(bucket):
    """They are there before the first test and last longer than it."""


@pytest.fixture(params=["file", pytest.param("s3", marks=pytest.mark.slow), "memory"])
def url(request, tmp_path):
    match request.param:
        case "file":
            return (tmp_path / "values").as_uri()
        case "s3":
            return request.getfixturevalue("bucket")
        case other:
            return f"{other}://{tmp_path.name}"


def test_another_machine_reads_what_was_written_and_misses_what_was_deleted(url):
    mine = RemoteFiles(url)
    assert isinstance(mine, ObjectStore)
    for number, value in enumerate([None, {"rows": [1, 2, 3]}, "x" * 100_000, np.arange(300_000)]):
        key = ("value", number)
        with pytest.raises(ObjectLost) as lost:
            RemoteFiles(url).get(key)
        assert lost.value.key == key
        mine.put(key, value)
        assert np.array_equal(RemoteFiles(url).get(key), value)
        assert key in RemoteFiles(url)
    assert RemoteFiles(url).stats().count == 4
    assert RemoteFiles(url).delete(("value", 1))
    assert ("value", 1) not in mine


def test_calls_that_another_machine_replaced_are_read_again(url):
    client, worker, key = RemoteFiles(url), RemoteFiles(url), ("payload", "nightly")
    client.put(key, ["old"])
    assert worker.kept(key) is worker.kept(key)
    client.delete(key)
    client.put(key, ["new"])
    assert worker.get(key) == ["new"]


def test_every_reader_gets_a_value_of_its_own(url):
    store = RemoteFiles(url)
    store.put(KEY, [[1], np.zeros(200_000)])
    first = store.get(KEY)
    first[0].append(2)
    first[1][:] = 1
    again = store.get(KEY)
    assert again[0] == [1]
    assert not again[1].any()


def test_a_damaged_file_is_a_value_lost(tmp_path):
    store = RemoteFiles(str(tmp_path))
    store.put(KEY, "a short text")
    (path,) = tmp_path.iterdir()
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(ObjectLost, match="damaged"):
        store.get(KEY)
    store.put(KEY, "made again")
    assert store.get(KEY) == "made again"


def test_a_reference_becomes_the_value_where_it_is_unpickled(url):
    store = RemoteFiles(url)
    assert store.reference(("value", 99)) is None
    store.put(KEY, np.arange(1_000_000))
    reference = store.reference(KEY)
    if url.startswith("memory"):
        assert reference is None, "no other process can see it"
        return
    sent = pickle.dumps(reference)
    assert len(sent) < 2000
    assert np.array_equal(pickle.loads(sent), np.arange(1_000_000))
    store.delete(KEY)
    with pytest.raises(ObjectLost):
        pickle.loads(sent)


def test_a_place_that_cannot_be_written_to_is_refused_at_once(tmp_path, bucket):
    (tmp_path / "file").write_text("")
    for url in (f"{tmp_path}/file/values", "s3://no-such-bucket/values", "nothing://x"):
        with pytest.raises(InvalidConfig, match="cannot be written to") as refused:
            RemoteFiles(url)
        assert refused.value.field == "objects"


@pytest.mark.parametrize("url", ["file://{}/a::b", "{}/a::b", "{0}/a::{0}/b", "memory://a::b"])
def test_two_colons_in_a_path_are_refused_by_name(tmp_path, monkeypatch, url):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(InvalidConfig, match="'::' in its path"):
        RemoteFiles(url.format(tmp_path))
    assert not list(tmp_path.iterdir())


def test_names_are_safe_whatever_the_key(tmp_path):
    store = RemoteFiles(str(tmp_path / "values"))
    keys = ["../../x", ("value", "a/b"), "..", "x" * 5000, "x" * 5001]
    for number, key in enumerate(keys):
        store.put(key, number)
    assert [RemoteFiles(store.url).get(key) for key in keys] == list(range(len(keys)))
    assert [path.name for path in tmp_path.iterdir()] == ["values"]
