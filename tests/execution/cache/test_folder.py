"""The cache's folder: its limit, damage, safety, and several programs."""

import json
import os
import shutil
import subprocess
import sys
import threading

import pytest
from cached import Notebook, cached_tasks, reasons
from polling import SOON

import agentflow as af
from agentflow._util.system.own_group import is_own_group
from agentflow.execution.cache import folder
from agentflow.execution.fingerprints import package_versions

pytestmark = pytest.mark.filterwarnings("ignore:.* is not stored in the cache")
on_posix = pytest.mark.skipif(sys.platform == "win32", reason="Windows has access lists instead of modes")

BLOCKS = """
    SIZE = 100_000
    def block(number): called(f"block{number}"); return bytes([number]) * SIZE
    def first(block): called("first"); return block[0]
    flow = af.Workflow()
    flow.map(first, flow.map(block, [1, 2]))
"""


@pytest.fixture
def book(tmp_path):
    return Notebook(tmp_path)


@pytest.fixture
def cluster(book):
    with book.cluster() as made:
        yield made


def test_the_least_recently_used_results_are_evicted(book):
    block = book.restart(BLOCKS)["block"]
    with book.cluster(cache=af.Cache(book.cache, max_bytes="350 kB")) as cluster:
        for number in (1, 2, 3, 1, 4):
            cluster.submit(block, number).result()
        assert 300_000 < cluster.cache.size_bytes <= 350_000
        book.calls()
        assert [cluster.submit(block, number).result()[0] for number in (1, 3, 4, 2)] == [1, 3, 4, 2]
        assert book.calls() == ["block2"]
        assert "larger than the cache's limit" in cluster.submit(bytes, 400_000).wait(SOON).explain().why


def test_results_can_be_listed_and_cleared_by_function(book, cluster):
    names = book.restart(BLOCKS)
    assert cluster.cache.entries().empty
    cluster.submit(names["flow"]).wait(SOON)
    entries = cluster.cache.entries()
    assert sorted(entries.task) == ["block[0]", "block[1]", "first[0]", "first[1]"]
    assert 0 < cluster.cache.size_bytes - entries.bytes.sum() < 1000  # a note on each function
    assert entries.used_at.is_monotonic_decreasing
    cluster.cache.clear(names["block"])
    assert set(af.Cache(book.cache).entries().function) == {"first"}


DAMAGE = {
    "empty": lambda data: b"",
    "zeroed": lambda data: bytes(len(data)),
    "a bit of the head": lambda data: bytes([data[0] ^ 1]) + data[1:],
}
DAMAGE_OF_VALUES = {
    "cut short": lambda data: data[:-1],
    "longer": lambda data: data + b"x",
    "a bit of the entry": lambda data: data[:70] + bytes([data[70] ^ 1]) + data[71:],
    "a bit of the value": lambda data: data[:-3] + bytes([data[-3] ^ 1]) + data[-2:],
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("size", [10, 100_000])
def test_damaged_entries_are_computed_again_and_repaired(book, cluster, size):
    def calls():
        run = cluster.submit(book.restart(BLOCKS, SIZE=f"SIZE = {size}")["flow"])
        assert (run.result(timeout=SOON), run.result("block[1]", SOON)) == ([1, 2], b"\2" * size)
        # A damaged value is computed again when it is read, and then so is what was derived from it.
        run.wait(SOON)
        return book.calls()

    everything = calls()
    for name, damage in DAMAGE.items():
        for path in [*book.entries(), book.cache / folder.MARKER]:
            path.write_bytes(damage(path.read_bytes().ljust(80)))
        assert (calls(), calls()) == (everything, []), name
    for name, damage in DAMAGE_OF_VALUES.items() if size > folder.INLINE_BYTES else ():
        for path in book.cache.glob("entries/*"):
            path.write_bytes(damage(path.read_bytes().ljust(80)))
        assert ("block2" in calls(), calls()) == (True, []), name


def test_an_entry_under_another_name_is_not_used(book, cluster):
    block = book.restart(BLOCKS)["block"]
    cluster.map(block, [1, 2]).wait(SOON)
    shutil.copyfile(*book.cache.glob("entries/*"))
    assert cluster.map(block, [1, 2]).result() == [block(1), block(2)]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("how", ["clear", "delete the folder"])
def test_a_run_survives_losing_the_cache(book, cluster, how):
    flow, go = book.restart(BLOCKS)["flow"], threading.Event()
    cluster.submit(flow).wait(SOON)
    both = flow.add(lambda blocks, _: [len(each) for each in blocks], flow["block"], flow.add(go.wait, SOON))
    run = cluster.submit(flow)
    cluster.cache.clear() if how == "clear" else shutil.rmtree(book.cache)
    go.set()
    assert run.result(both, SOON) == [100_000, 100_000]
    if how != "clear":
        assert "does not see the folder" in run.explain(both).why
    assert cluster.submit(abs, -1).wait(SOON).explain().causes[-1] == "stored"


def test_results_that_vanish_one_after_the_other_are_all_computed_again(book, cluster):
    source = """
        from pathlib import Path
        def block(number):
            if Path(FOLDER, "evict").exists():
                for entry in Path(FOLDER, "cache", "entries").glob("*.value"): entry.unlink()
            return bytes(100_000 + number)
    """
    block = book.restart(source)["block"]
    cluster.map(block, [0, 1]).wait(SOON)
    run = cluster.map(block, [0, 1])
    min(book.cache.glob("entries/*"), key=lambda each: each.stat().st_size).unlink()
    (book.folder / "evict").touch()
    assert list(map(len, run.result(timeout=SOON))) == [100_000, 100_001]


def test_a_result_with_objects_of_another_library_version_is_computed_again(book, cluster, monkeypatch):
    source = "import pandas as pd\ndef values(): return pd.Series([1]).to_numpy()\nflow = af.Workflow()\nflow.add(values)"
    flow, version = book.restart(source)["flow"], package_versions._version
    cluster.submit(flow).wait(SOON)
    for package in ("numpy", "pandas"):
        monkeypatch.setattr(
            package_versions,
            "_version",
            lambda top, new=package: (
                package_versions.PackageVersion("99", "99") if top == new else version(top)
            ),
        )
        assert reasons(cluster, flow) == {"values": f"the version of {package} changed"}
    assert cached_tasks(cluster.submit(flow)) == []


def test_files_that_are_not_ours_are_never_deleted(book):
    book.cache.mkdir()
    book.cache.chmod(0o755)
    (book.cache / "notes.txt").write_text("mine")
    with book.cluster(cache=af.Cache(book.cache, max_bytes=1000)) as cluster:
        (book.cache / "entries" / "results.entry").write_text("mine" * 1000)
        (book.cache / "packs" / "my.pack").write_text("mine")
        zeros = "0" * 16
        for left in (f"entries/{zeros * 4}.entry.{zeros}.new", f"packs/{zeros}.pack.merging"):
            (book.cache / left).touch()
            os.utime(book.cache / left, (0, 0))
        cluster.map(abs, range(10)).wait(SOON)
        cluster.cache.clear()
    assert [each.name for each in book.entries()] == ["results.entry", "my.pack"]
    assert (book.cache / "notes.txt").read_text() == "mine"


@on_posix
def test_the_folder_is_its_owners_alone(book):
    book.cache.mkdir()
    book.cache.chmod(0o777)
    with book.cluster() as cluster:
        cluster.submit(abs, -1).wait(SOON)
        assert not any(each.stat().st_mode & 0o077 for each in (book.cache, *book.cache.rglob("*")))
        book.entries()[0].chmod(0o666)
        assert cached_tasks(cluster.submit(abs, -1)) == []
    book.cache.chmod(0o757)
    with pytest.raises(af.InvalidConfig, match="others can write to"):
        book.cluster()


@on_posix
@pytest.mark.parametrize("kind", ["threads", pytest.param("home", marks=pytest.mark.slow)])
def test_a_folder_that_all_can_write_serves_only_those_who_trust_it(book, kind):
    settings = {"home": book.folder / "home"} if kind == "home" else {}
    with book.cluster(cache=af.Cache(book.cache, trusted=True), **settings) as cluster:
        try:
            for last, found in ((len, []), (max, ["bytes"]), (max, ["bytes", "max"])):
                subprocess.run(["chmod", "-R", "777", book.cache], check=True)
                flow = af.Workflow()
                flow.add(last, flow.add(bytes, 50_000))
                run = cluster.submit(flow)
                assert (run.result(timeout=SOON), cached_tasks(run)) == (last(bytes(50_000)), found)
        finally:
            cluster.shutdown()
    with pytest.raises(af.InvalidConfig, match=r"af.Cache\(folder, trusted=True\)"):
        af.Cache(book.cache)
    with pytest.raises(af.InvalidConfig, match="True or False"):
        af.Cache(book.cache, trusted="no")


@pytest.mark.ci_cases(1)
@pytest.mark.skipif(sys.platform != "linux", reason="groups are trusted only on Linux")
@pytest.mark.parametrize("group", ["mine alone", "shared", "shared as a second group", "not listed"])
def test_permissions_for_a_group_are_trusted_only_if_it_has_no_other_member(
    book, monkeypatch, request, group
):
    import grp
    import pwd

    def found():
        with book.cluster() as cluster:
            return cached_tasks(cluster.submit(abs, -1))

    assert found() == []
    uid, gid = os.geteuid(), book.cache.stat().st_gid
    me = pwd.struct_passwd(("me", "", uid, gid, "", "", ""))
    other = pwd.struct_passwd(("other", "", uid + 1, gid + (group != "shared"), "", "", ""))
    users = grp.struct_group(("users", "", gid, ["other"] if "second" in group else []))
    monkeypatch.setattr(pwd, "getpwall", lambda: [] if group == "not listed" else [me, other])
    monkeypatch.setattr(pwd, "getpwuid", lambda _: me)
    monkeypatch.setattr(grp, "getgrall", lambda: [users])
    monkeypatch.setattr(grp, "getgrgid", lambda _: users)
    is_own_group.cache_clear()
    request.addfinalizer(is_own_group.cache_clear)
    subprocess.run(["chmod", "-R", "g+rwX", book.cache], check=True)
    if group != "mine alone":
        with pytest.raises(af.InvalidConfig, match="chmod -R go-rwx"):
            found()
        subprocess.run(["chmod", "-R", "go-rwx", book.cache], check=True)
    assert found() == ["abs"]


def test_a_later_format_and_bad_settings_are_refused(book):
    af.Cache(book.cache)
    marker = book.cache / folder.MARKER
    assert json.loads(marker.read_text()) == {"format": folder.FORMAT}
    marker.write_text('{"format": 99}')
    for given, message in [
        (book.cache, "has format 99"),
        (marker, "cannot hold a cache"),
        (True, "name the folder"),
        ("s3://bucket", "mounted here"),
        ("", "name a folder"),
        (3, "not a path"),
    ]:
        with pytest.raises(af.InvalidConfig, match=message):
            af.Cluster(cache=given)
    for limit in (0, -1, "much", True):
        with pytest.raises(af.InvalidConfig, match="max_bytes must be"):
            af.Cache(book.folder / "other", limit)
    assert not (book.folder / "other").exists()


PROGRAM = """
import dataclasses, enum, sys, agentflow as af

class Kind(enum.Enum):
    BIG = 1

@dataclasses.dataclass
class Block:
    kind: Kind
    data: bytes

def block(number, words):
    return Block(Kind.BIG, bytes([number]) * 20_000) if {"a", "b", "c"} == words else None

with af.Cluster(masters=1, workers=2, cache=af.Cache(sys.argv[1], int(sys.argv[2]))) as cluster:
    for _ in range(int(sys.argv[3])):
        run = cluster.map(block, range(30), words={"c", "b", "a"})
        assert run.result() == [block(number, {"a", "b", "c"}) for number in range(30)]
    print(sum(run.explain(task).cause == "cached" for task in run.tasks))
"""


@pytest.mark.slow
def test_programs_share_a_folder_while_they_evict_and_find_each_others_results(book):
    def start(limit, rounds, seed):
        command = [sys.executable, "-c", "\n" * seed + PROGRAM, book.cache, str(limit), str(rounds)]
        return subprocess.Popen(
            command, stdout=subprocess.PIPE, env={**os.environ, "PYTHONHASHSEED": str(seed)}
        )

    with start(300_000, 3, 1) as one, start(300_000, 3, 2) as other:
        assert (one.wait(200), other.wait(200)) == (0, 0)
    kept = len(af.Cache(book.cache).entries())
    assert 0 < kept <= 15
    assert int(start(10**7, 1, 3).communicate(timeout=200)[0]) == kept
