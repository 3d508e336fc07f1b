"""The folder's packs: against a dict, damaged, and with writers that overlap or are killed."""

import errno
import hashlib
import itertools
import json
import os
import random
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from polling import SOON

from agentflow.execution.cache import folder, pack_set, packs
from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.folder import CacheFolder
from agentflow.objects.value_files import unpack_value


def key_of(number):
    """Return a key. Three numbers share each prefix."""
    return hashlib.sha256(b"%d" % (number // 3)).digest()[:4] + number.to_bytes(28)


def opened(path):
    """Return the folder as another program would see it."""
    made = CacheFolder(str(path))
    made.prepare()
    return made


def write(cache, values, max_bytes=None):
    records = {}
    for number, value in values.items():
        entry = Entry(key_of(number), hashlib.sha256(value).digest(), os.urandom(16), task=str(number))
        records[entry.key] = cache.stage(entry, [value], max_bytes)
    cache.publish(records, max_bytes)


def read(cache, numbers, *, is_used=False):
    found = cache.find_all([key_of(each) for each in numbers], is_used=is_used)
    return {
        int(each.entry.task): each.packed or bytes(cache.packed_value(key, each.entry.digest))
        for key, each in found.items()
    }


def bytes_on_disk(path):
    return sum(each.stat().st_size for each in path.glob("*/*"))


@pytest.fixture(autouse=True)
def small_thresholds(monkeypatch):
    monkeypatch.setattr(pack_set, "MERGED_PACKS", 3)
    monkeypatch.setattr(pack_set, "FULL_BYTES", 20_000)
    monkeypatch.setattr(folder, "INLINE_BYTES", 300)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [0, 1, *[pytest.param(each, marks=pytest.mark.long) for each in range(2, 30)]]
)
def test_programs_that_take_turns_see_one_dict_that_drops_the_least_recently_used(tmp_path, seed):
    rng, programs = random.Random(seed), [opened(tmp_path) for _ in range(3)]
    limit, model, used = 15_000 if seed % 2 else None, {}, {}
    for step in range(120):
        cache, numbers = rng.choice(programs), rng.sample(range(90), rng.choice([1, 1, 3, 12]))
        (action,) = rng.choices(["write", "use", "remove", "clear", "open"], [50, 25, 15, 1, 3])
        if action == "write":
            values = {each: rng.randbytes(rng.choice([1, 50, 400])) for each in numbers}
            write(cache, values, limit)
            model |= values
            used |= dict.fromkeys(numbers, step)
            if evicted := model.keys() - read(cache, model).keys():
                model = {number: value for number, value in model.items() if number not in evicted}
                assert max(map(used.get, evicted)) <= min(map(used.get, model))
                assert 0.8 * limit < cache.size_bytes() <= bytes_on_disk(tmp_path) <= limit
        elif action == "use":
            assert read(cache, numbers, is_used=True) == {
                each: model[each] for each in numbers if each in model
            }
            used |= dict.fromkeys(numbers, step)
        elif action == "remove":
            cache.remove(*map(key_of, numbers))
            model = {number: value for number, value in model.items() if number not in numbers}
        elif action == "clear":
            cache.clear()
            model = {}
        else:
            programs[rng.randrange(3)] = opened(tmp_path)
        other = rng.choice(programs)
        assert read(other, range(90)) == model
        listed = other.results()
        assert sorted(int(each.entry.task) for each in listed) == sorted(model)
        assert other.size_bytes() == sum(each.size for each in listed)
        assert len(list(tmp_path.glob("entries/*"))) == sum(len(each) > 300 for each in model.values())


def test_single_writes_end_in_few_files_and_replaced_entries_free_their_space(tmp_path):
    cache, values = opened(tmp_path), dict.fromkeys(range(100), b"x")
    sizes = []
    for _ in range(3):
        for number in values:
            write(cache, {number: b"x"})
        sizes.append(bytes_on_disk(tmp_path))
        assert len(list(tmp_path.glob("*/*"))) <= 10
    assert read(cache, values) == values
    assert max(sizes) <= 2 * sizes[0]


def test_a_removed_value_is_not_left_on_the_disk(tmp_path):
    cache = opened(tmp_path)
    write(cache, {1: b"a secret", 2: b"two", 3: b"three"})
    cache.remove(key_of(1))
    (pack,) = tmp_path.glob("*/*")
    assert b"secret" not in pack.read_bytes()


@pytest.mark.slow
def test_a_damaged_pack_gives_entries_as_written_or_nothing(tmp_path):
    values = {number: b"value %d" % number for number in range(4)}
    write(opened(tmp_path), values)
    (path,) = tmp_path.glob("packs/*")
    whole, rng, counts = path.read_bytes(), random.Random(0), set()
    damaged = [whole[:at] for at in range(0, len(whole), 5)]
    for at in range(0, len(whole), 2):
        noise = rng.choice(
            [bytes([whole[at] ^ 1 << rng.randrange(8)]), rng.randbytes(9), b"\xff" * 8, bytes(40)]
        )
        damaged.append(whole[:at] + noise + whole[at + len(noise) :])
    for data in damaged:
        path.write_bytes(whole)
        earlier = CacheFolder(str(tmp_path))
        assert read(earlier, [0]) == {0: values[0]}
        path.write_bytes(data)
        for cache in (earlier, CacheFolder(str(tmp_path))):
            found = read(cache, values)
            assert found.items() <= values.items()
            assert len(cache.results()) <= 4
            assert cache.size_bytes() <= len(whole)
            counts.add(len(found))
        if rng.random() < 0.1:
            write(earlier, values, 1000)
            assert read(opened(tmp_path), values) == values
            earlier.clear()
    assert counts == {0, 1, 2, 3, 4}


def test_an_entry_that_only_a_later_release_can_read_is_a_miss(tmp_path, monkeypatch):
    cache = opened(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(packs, "_encode", lambda _: b"\xa5later")
        write(cache, {1: b"one"})
    assert (read(cache, [1]), cache.results()) == ({}, [])


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has access lists instead of modes")
def test_a_merge_does_not_make_a_pack_trusted_that_others_can_have_written(tmp_path):
    cache = opened(tmp_path)
    write(cache, {0: b"planted"})
    next(tmp_path.glob("packs/*")).chmod(0o666)
    for number in range(1, 4):
        write(cache, {number: b"x"})
    assert sorted(read(cache, range(4))) == [1, 2, 3]


def during_a_merge(monkeypatch, action):
    """Run an action once, when a merge has read its sources and checked that they are still there."""
    replace, actions = os.replace, [action]

    def interrupted(source, target):
        if source.endswith(".merging") and actions:
            actions.pop()()
        replace(source, target)

    monkeypatch.setattr(os, "replace", interrupted)
    return actions


@pytest.mark.parametrize(
    ("action", "left"),
    [
        (lambda cache: cache.remove(key_of(0)), {1: b"x", 2: b"x"}),
        (lambda cache: write(cache, {0: b"new"}), {0: b"new", 1: b"x", 2: b"x"}),
        (lambda cache: write(cache, {3: b"x"}), dict.fromkeys(range(4), b"x")),
        (lambda cache: cache.clear(), {}),
    ],
    ids=["remove", "replace", "merge too", "clear"],
)
def test_a_merge_does_not_undo_what_another_program_does_meanwhile(tmp_path, monkeypatch, action, left):
    cache, other = opened(tmp_path), opened(tmp_path)
    waiting = during_a_merge(monkeypatch, lambda: action(other))
    for number in range(3):
        write(cache, {number: b"x"})
    assert not waiting
    assert read(cache, range(4)) == read(other, range(4)) == left
    assert cache.size_bytes() == sum(each.size for each in cache.results())
    cache.remove(*map(key_of, range(4)))
    assert not list(tmp_path.glob("*/*"))


WRITER = f"""
import itertools, sys
sys.path[:0] = {[os.path.dirname(__file__), *sys.path]!r}
from test_packs import *
pack_set.MERGED_PACKS, pack_set.FULL_BYTES, folder.INLINE_BYTES = 3, 20_000, 300
cache, first = opened(sys.argv[1]), int(sys.argv[2])
for batch in itertools.count(first, 3):
    write(cache, {{batch: value_of(batch), batch + 1: b"old", batch + 2: b"withdrawn"}})
    write(cache, {{batch + 1: value_of(batch + 1)}})
    cache.remove(key_of(batch + 2))
    print(batch, flush=True)
"""


def value_of(number):
    return b"%d" % number * (100 if number % 5 == 0 else 1)


@pytest.mark.slow
def test_programs_that_are_killed_while_they_write_and_merge_lose_only_their_last_batch(tmp_path):
    cache, expected = opened(tmp_path), {}

    def check(lines):
        batches = [int(line) for line in lines]
        written = {each: value_of(each) for batch in batches for each in (batch, batch + 1)}
        assert read(cache, [*written, *[batch + 2 for batch in batches]]) == written
        expected.update(written)

    commands = [[sys.executable, "-c", WRITER, tmp_path, str(first)] for first in (0, 3_000_000)]
    writers = [subprocess.Popen(each, stdout=subprocess.PIPE) for each in commands]
    try:
        for _ in range(60):
            check([each.stdout.readline() for each in writers])
    finally:
        for each in writers:
            each.kill()
    for each in writers:
        with each:
            check(each.stdout.readlines())
            each.wait(SOON)
    after = opened(tmp_path)
    listed = {int(each.entry.task) for each in after.results()}
    assert read(after, expected) == expected
    assert len(listed - expected.keys()) <= 2 * 3


def test_threads_find_what_they_have_written_without_listing_the_folder_again(tmp_path):
    def work(first):
        for number in range(first, first + 40):
            write(cache, {number: b"x"})
            cache.refresh()
            keys = list(map(key_of, range(first, number + 1)))
            assert all(map(cache.may_hold, keys))
            assert len(cache.find_all(keys, refreshes=False)) == len(keys)

    cache = opened(tmp_path)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(0, 400, 100)))


def test_a_value_without_a_record_is_deleted_once_it_is_old(tmp_path):
    cache = opened(tmp_path)
    write(cache, {0: bytes(400)})
    cache.stage(Entry(key_of(1), b"lost"), [bytes(400)], None)
    for path in tmp_path.glob("entries/*"):
        os.utime(path, (0, 0))
    pending = cache.stage(Entry(key_of(2), b"pending", task="2"), [bytes(400)], None)
    write(opened(tmp_path), {3: b"x"})
    cache.publish({key_of(2): pending}, None)
    assert len(list(tmp_path.glob("entries/*"))) == 2
    assert sorted(read(cache, range(4))) == [0, 2, 3]


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_folder_of_format_2_keeps_its_values_and_times_of_use(tmp_path, monkeypatch, is_interrupted):
    old = tmp_path / "cache"
    shutil.copytree(Path(__file__).parent / "testdata" / "cache_format_2_values", old)
    for path in (old, *old.rglob("*")):
        path.chmod(0o700)
        os.utime(path, (1000, 1000))
    if is_interrupted:
        with monkeypatch.context() as patch:
            patch.setattr(folder, "unlink", sys.exit)
            with pytest.raises(SystemExit):
                opened(old)
    cache = opened(old) if is_interrupted else folder.folder_at(str(old))
    listed = cache.results()
    values = [unpack_value(cache.packed_value(each.entry.key, each.entry.digest)) for each in listed]
    assert sorted(values) == ["x" * 3, "x" * 9000]
    assert [each.used for each in listed] == [1000, 1000]
    assert [each.suffix for each in old.glob("entries/*")] == [".value"]
    assert cache.size_bytes() == sum(each.size for each in listed)


def test_a_folder_of_format_3_keeps_its_values(tmp_path):
    old = tmp_path / "cache"
    shutil.copytree(Path(__file__).parent / "testdata" / "cache_format_3_values", old)
    for path in (old, *old.rglob("*")):
        path.chmod(0o700)
    cache = opened(old)
    values = [unpack_value(cache.packed_value(each.entry.key, each.entry.digest)) for each in cache.results()]
    assert sorted(values) == ["x" * 3, "x" * 9000]
    assert json.loads((old / folder.MARKER).read_text())["format"] == folder.FORMAT


@pytest.mark.parametrize("reads_before", range(6))
def test_a_pack_that_another_machine_merges_while_it_is_read_costs_no_entry(
    tmp_path, monkeypatch, reads_before
):
    other, reads, read_at = opened(tmp_path), itertools.count(), packs.read_at
    write(other, {1: b"one", 2: b"two"})

    def as_on_nfs(*args):
        if next(reads) == reads_before:
            other._packs.merge(os.listdir(tmp_path / "packs"))
            raise OSError(errno.ESTALE, "Stale file handle")
        return read_at(*args)

    monkeypatch.setattr(packs, "read_at", as_on_nfs)
    assert read(opened(tmp_path), [1, 2], is_used=True) == {1: b"one", 2: b"two"}
