"""What a power cut, a full disk and a folder that is away do to the stores of a cluster of processes."""

from __future__ import annotations

import errno
import os
import resource
import stat
import struct
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor, wait

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentflow.errors import ObjectLost, StorageFailed
from agentflow.objects import SharedFiles, url_files, value_files
from agentflow.objects.base import StoreUnavailable
from agentflow.objects.files import RemoteFiles

CALLS, RESULT = ("payload", "me/1"), ("value", 7)
PATIENCE = 60


@pytest.fixture(params=[SharedFiles, RemoteFiles])
def kind(request):
    return request.param


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "values"


@pytest.fixture
def synced(monkeypatch):
    """What each sync made durable: the bytes of a file, or the names in a folder."""
    found, fsync = [], os.fsync

    def note(descriptor):
        known = os.fstat(descriptor)
        found.append(sorted(os.listdir(descriptor)) if stat.S_ISDIR(known.st_mode) else known.st_size)
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", note)
    return found


def test_calls_are_synced_with_their_name_and_results_are_not(kind, folder, synced):
    store = kind(str(folder))
    assert synced == [["values"]]
    for value in ("small", np.arange(300_000)):  # the second replaces the first
        synced.clear()
        size = store.put(CALLS, value)
        assert sorted(synced, key=str) == [size, [path.name for path in folder.iterdir()]]
    synced.clear()
    store.put(RESULT, 1)
    store.put(("value", 8), bytes(100_000))
    assert synced == []


def test_a_new_file_and_its_folder_are_synced_at_the_same_time(kind, folder, monkeypatch):
    store, both = kind(str(folder)), threading.Barrier(2, timeout=PATIENCE)
    monkeypatch.setattr(os, "fsync", lambda _: both.wait())
    store.put(CALLS, 1)
    assert not both.broken


@pytest.mark.parametrize("failing", [stat.S_ISDIR, stat.S_ISREG])
def test_calls_whose_sync_failed_are_not_stored(folder, monkeypatch, failing):
    def sync(descriptor):
        if failing(os.fstat(descriptor).st_mode):
            raise OSError(errno.EIO, "Input/output error")

    store = SharedFiles(folder)
    monkeypatch.setattr(os, "fsync", sync)
    with pytest.raises(StorageFailed, match="Input/output error"):
        store.put(CALLS, 1)
    assert not list(folder.iterdir())


@settings(max_examples=40)
@given(
    item=st.sampled_from([1.0, 2.0, -0.0, np.float32(2), np.int64(1 << 62), np.int8(1)]),
    first=st.integers(0, 100),
    pages=st.sampled_from([1, 8, 64, 1000]),
    cuts=st.booleans(),
)
def test_an_array_that_lost_pages_is_never_read(tmp_path_factory, item, first, pages, cuts):
    store = SharedFiles(tmp_path_factory.mktemp("values"))
    store.put(RESULT, np.full(1 << 19, item))
    assert store.is_intact(RESULT)
    (path,) = store.folder.iterdir()
    data = np.fromfile(path, np.uint8)
    data[first * 4096 : (first + pages) * 4096] = 0
    (data[: first * 4096] if cuts else data).tofile(path)
    assert not store.is_intact(RESULT)
    with pytest.raises(ObjectLost):
        store.get(RESULT)


def test_an_array_of_format_1_is_read_and_checked(folder):
    store, array = SharedFiles(folder), np.arange(300_000, dtype=np.uint64)
    pickled, _ = value_files.pickle_value(array, value_files.plain_dumps)
    table = struct.pack("<QQ", array.nbytes, int(array.sum()))
    head = struct.pack("<8sIIQ", b"agentfl1", zlib.crc32(table + pickled), 1, len(pickled)) + table + pickled
    head += bytes(-len(head) % value_files.ALIGNED)
    (folder / "value-7").write_bytes(head + array.tobytes())
    (folder / "value-8").write_bytes(head + (array + 1).tobytes())
    assert np.array_equal(store.get(RESULT), array)
    assert not store.is_intact(("value", 8))


@pytest.mark.parametrize("key", [CALLS, RESULT, ("error", 7)])
@pytest.mark.parametrize("size", [2000, 100_000])
def test_a_write_without_room_names_the_folder_and_leaves_no_value(kind, folder, key, size):
    store, usual = kind(str(folder)), resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1000, usual[1]))
    try:
        with pytest.raises(StorageFailed) as failed:
            store.put(key, bytes(size))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, usual)
    assert failed.match(f"in {folder}: the disk at /.* bytes free.*make room")
    assert key not in store
    store.put(key, "later")
    assert store.get(key) == "later"


def test_a_folder_that_is_away_has_lost_nothing_and_is_not_made_again(folder):
    store = SharedFiles(folder)
    store.put(CALLS, 1)
    away = folder.rename(folder.with_name("away"))
    for call in (store.get, store.is_intact, lambda _: store.put(RESULT, 2)):
        with pytest.raises(StoreUnavailable, match=f"{folder} is gone"):
            call(CALLS)
    assert not folder.exists()
    away.rename(folder)
    assert store.get(CALLS) == 1


@pytest.mark.parametrize("call", [lambda store: store.get(CALLS), lambda store: store.put(RESULT, 2) > 0])
def test_a_url_waits_for_its_folder(folder, call):
    store = RemoteFiles(folder.as_uri())
    store.put(CALLS, True)
    away = folder.rename(folder.with_name("away"))
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(call, store)
        while not (store._files._is_unavailable or result.done()):
            wait([result], 0.01)
        away.rename(folder)
        assert result.result(PATIENCE) is True


def test_a_known_place_that_is_away_is_not_made_again(folder, monkeypatch):
    monkeypatch.setattr(url_files, "OUTAGE_SECS_MAX", 0.0)
    with pytest.raises(StoreUnavailable):
        RemoteFiles((folder / "history").as_uri(), waits=True)
    assert not folder.exists()
