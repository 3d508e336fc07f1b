from __future__ import annotations

import errno
import itertools
import os
import random

import psutil
import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentflow.objects import small_values
from agentflow.objects.small_values import SmallValues


@pytest.fixture
def store(tmp_path):
    return SmallValues(str(tmp_path))


def test_a_damaged_value_is_lost_and_no_other(store, tmp_path):
    for attempt in range(3):
        store.put(attempt, b"value %d" % attempt)
    (path,) = tmp_path.iterdir()
    path.write_bytes(path.read_bytes().replace(b"value 1", b"value 7"))
    assert [store.get(attempt) for attempt in range(3)] == [b"value 0", None, b"value 2"]


def test_what_a_writer_that_died_had_begun_is_not_taken_for_a_value(store, tmp_path):
    store.put(1, b"whole")
    store.put(2, b"cut short")
    (path,) = tmp_path.iterdir()
    os.truncate(path, path.stat().st_size - 3)
    reader = SmallValues(str(tmp_path))
    assert [reader.get(1), reader.get(2)] == [b"whole", None]
    reader.put(2, b"made again")  # in a file of its own
    assert [store.get(1), store.get(2)] == [b"whole", b"made again"]


def test_a_full_disk_is_the_writers_error_and_spoils_no_later_value(store, monkeypatch):
    write = os.write
    with monkeypatch.context() as disk:
        disk.setattr(os, "write", lambda file, data: write(file, data[:5]))
        with pytest.raises(OSError, match="No space"):
            store.put(1, b"one")
    store.put(2, b"two")
    assert [store.get(1), store.get(2)] == [None, b"two"]


def test_space_comes_back_when_all_values_of_a_full_file_are_deleted(store, tmp_path, monkeypatch):
    monkeypatch.setattr(small_values, "_FILE_BYTES", 1000)
    other = SmallValues(str(tmp_path))
    for attempt in range(100):
        store.put(attempt, bytes(84))
    assert len(list(tmp_path.iterdir())) == 10
    assert all(other.get(attempt) == bytes(84) for attempt in range(100))
    # Two delete, and neither knows of what the other did.
    assert all((store, other)[attempt % 2].delete(attempt) for attempt in range(90))
    assert SmallValues(str(tmp_path)).sizes() == [84] * 10
    assert len(list(tmp_path.iterdir())) == 1
    assert [other.get(89), other.get(90)] == [None, bytes(84)]


def test_a_reader_forgets_tiny_values_that_another_process_has_deleted(store, tmp_path, monkeypatch):
    monkeypatch.setattr(small_values, "_FILE_RECORDS", 10)
    reader = SmallValues(str(tmp_path))
    for attempt in range(100):
        store.put(attempt, b"1")
        assert reader.get(attempt) == b"1"
        assert store.delete(attempt)
    assert len(reader._index) <= 10
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("open_files", [1, 32])
def test_a_few_lasting_values_do_not_keep_the_files_of_many(store, tmp_path, monkeypatch, open_files):
    monkeypatch.setattr(small_values, "_FILE_RECORDS", 32)
    monkeypatch.setattr(small_values, "MAX_OPEN_FILES", open_files)
    reader, deleter = SmallValues(str(tmp_path)), SmallValues(str(tmp_path))
    for attempt in range(320):
        store.put(attempt, b"%d" % attempt)
    assert reader.get(1) == deleter.get(1) == b"1"
    assert all(store.delete(attempt) for attempt in range(320) if attempt % 32)
    assert len(list(tmp_path.iterdir())) == 1
    assert all(reader.get(attempt) == b"%d" % attempt for attempt in range(0, 320, 32))
    assert deleter.delete(0)
    assert [store.get(0), reader.get(320)] == [None, None]
    assert len(reader._index) <= 10


@pytest.mark.parametrize("step", ["write", "unlink"])
def test_a_move_that_fails_loses_no_value(store, tmp_path, monkeypatch, step):
    def fail(*_):
        raise OSError(errno.EIO, "failed")

    monkeypatch.setattr(small_values, "_FILE_RECORDS", 16)
    for attempt in range(16):
        store.put(attempt, b"value")
    (original,) = tmp_path.iterdir()
    with monkeypatch.context() as disk:
        disk.setattr(os, step, fail)
        assert all(store.delete(attempt) for attempt in range(1, 16))
    readers = [store, SmallValues(str(tmp_path))]
    assert [each.get(0) for each in readers] == [b"value"] * 2
    if step == "unlink":  # the move is completed after a reader has seen both records
        original.unlink()
        assert [(each.get(16), each.get(0)) for each in readers] == [(None, b"value")] * 2


def test_however_many_files_there_are_few_are_open(store, tmp_path):
    """Each process that ever wrote values has left one, and those of kept runs stay."""
    for attempt in range(200):
        SmallValues(str(tmp_path)).put(attempt, b"value %d" % attempt)
    others = psutil.Process().num_fds()
    for _ in range(2):
        assert [store.get(attempt) for attempt in range(200)] == [b"value %d" % each for each in range(200)]
    assert psutil.Process().num_fds() <= others + small_values.MAX_OPEN_FILES
    assert all(store.delete(attempt) for attempt in range(200))
    assert list(tmp_path.iterdir()) == []
    assert psutil.Process().num_fds() <= others


def test_a_value_that_another_process_deleted_with_its_file_is_not_there(store, tmp_path):
    SmallValues(str(tmp_path)).put(1, b"one")
    assert store.get(1) == b"one"
    store._files.copy().popitem()[1].close()
    assert SmallValues(str(tmp_path)).delete(1)
    assert store.get(1) is None
    assert not store.delete(1)


def test_a_file_that_could_not_get_its_name_takes_no_values(store, tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "no space left")

    with monkeypatch.context() as full:
        full.setattr(os, "rename", fail)
        with pytest.raises(OSError, match="no space left"):
            store.put(1, b"one")
    store.put(1, b"one")
    assert SmallValues(str(tmp_path)).get(1) == b"one"


@given(
    lengths=st.lists(st.sampled_from([1, 5, 255, 256, 1000, 4096]), min_size=1, max_size=100),
    first=st.integers(0, 20),
    pages=st.integers(1, 80),
)
def test_zeroed_pages_lose_only_the_values_in_them(tmp_path_factory, lengths, first, pages):
    folder = tmp_path_factory.mktemp("small")
    writer, hole = SmallValues(str(folder)), range(first * 4096, (first + pages) * 4096)
    values = [random.Random(attempt).randbytes(length) for attempt, length in enumerate(lengths)]
    ends = list(itertools.accumulate((writer.put(*each) for each in enumerate(values)), initial=0))
    (path,) = folder.iterdir()
    with path.open("r+b") as file:
        file.seek(hole.start)
        file.write(bytes(len(hole))[: max(0, ends[-1] - hole.start)])
    reader = SmallValues(str(folder))
    for attempt, value in enumerate(values):
        is_spared = ends[attempt + 1] <= hole.start or ends[attempt] >= hole.stop
        assert reader.get(attempt) in ([value] if is_spared else [value, None])
    writer.put(1000, b"later")
    assert reader.get(1000) == b"later"


@pytest.mark.parametrize("harm", [os.unlink, lambda path: os.truncate(path, 0)], ids=["removed", "emptied"])
def test_values_are_found_that_were_written_after_their_file_was_lost(store, tmp_path, harm):
    store.put(1, b"one")
    harm(*tmp_path.iterdir())
    store.put(2, b"two")
    assert [SmallValues(str(tmp_path)).get(attempt) for attempt in (1, 2)] == [None, b"two"]
