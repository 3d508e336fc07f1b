"""Backing up, restoring and recovering a home whose disks the test writes; no process is started."""

import errno
import os
import pickle
import tracemalloc
import zipfile
from contextlib import closing

import pytest

from agentflow.backup.archive import read_backup
from agentflow.backup.incarnation import save_to
from agentflow.backup.restoring import restore_home, restore_machines
from agentflow.backup.tables import read_disks
from agentflow.backup.taking import back_up_home
from agentflow.cli.backups import run_recover, run_restore
from agentflow.core.control.commands import Batch, ClientOp, RegisterWorker, SubmitRun, TaskOptions, encode
from agentflow.core.control.rules import RULES
from agentflow.core.control.runs import StateCode
from agentflow.core.control.snapshot import replayed
from agentflow.core.nodes.standing import Standing
from agentflow.core.raft import Entry, HardState, Write
from agentflow.errors import InvalidConfig, NoQuorum, Refused
from agentflow.objects.shared_files import SharedFiles
from agentflow.remote.homes.home import FORMAT, Home, HomeSettings
from agentflow.remote.values import home_values, open_place
from agentflow.storage.sqlite import SqliteDisk

MASTERS = ("master-1", "master-2", "master-3")


def submission(number, term=1):
    command = SubmitRun(
        f"key-{number}", "flow", ("a",), ((),), (TaskOptions(),), payload=f"key-{number}", rules=RULES
    )
    ops = (RegisterWorker("worker-1", 9), ClientOp("c", number, 0, command))
    return Entry(number, term, encode(Batch(0.0, ops)))


@pytest.fixture
def home(tmp_path):
    """A home with two open runs. The first master lags behind, and none knows that the second run is committed."""
    made = Home(tmp_path / "etl")
    made.found(lambda: HomeSettings(FORMAT, "c", 0.0, {}, {}, {}, MASTERS, {}, (3, 0)))
    for master, count in zip(MASTERS, (1, 2, 2), strict=True):
        entries = tuple(map(submission, range(1, count + 1)))
        save_to(made.disk_of(master), master, Write(HardState(1, None, 1), entries))
    for number in (1, 2):
        home_values(made).put(("payload", f"key-{number}"), f"calls {number}")
    return made


@pytest.fixture
def file(home, tmp_path):
    back_up_home(home, tmp_path / "etl.backup")
    return tmp_path / "etl.backup"


def disks_of(home):
    return read_disks({each: home.disk_of(each) for each in MASTERS})


def files_in(folder):
    return {
        each: each.read_bytes() for each in folder.rglob("*") if each.is_file() and each.suffix != ".lock"
    }


def test_a_stopped_home_is_restored_with_all_that_a_majority_stored_and_nothing_is_unpickled(
    home, tmp_path, monkeypatch
):
    restored = Home(tmp_path / "new")
    with monkeypatch.context() as patch:
        patch.delattr(pickle, "loads")
        back_up_home(home, tmp_path / "etl.backup")
        restore_home(tmp_path / "etl.backup", restored)
    assert home_values(restored).get(("payload", "key-2")) == "calls 2"
    assert restored.settings().cluster != home.settings().cluster
    disks = disks_of(restored)
    assert [each.master for each in disks.disks] == list(MASTERS)
    plane = disks.newest.plane
    plane.check_invariants()
    assert [run.state[0] for run in plane.runs.values()] == [StateCode.READY] * 2
    assert (plane.workers, plane.runs["run-1"].failures, plane.identity.incarnation.number) == ({}, {}, 2)


def test_two_restores_of_one_backup_share_no_incarnation_and_no_run_id(file, tmp_path):
    planes = []
    for name in ("one", "two"):
        restore_home(file, Home(tmp_path / name))
        planes.append(disks_of(Home(tmp_path / name)).newest.plane)
    assert planes[0].identity.incarnation != planes[1].identity.incarnation
    assert 1_000_000 < planes[0].made[0] < planes[1].made[0]


def standing_of(disks):
    with closing(SqliteDisk(disks / "m1.db", "m1")) as disk:
        return Standing(replayed(disk.load()).identity, has_runs=True)


def test_a_restored_cluster_refuses_the_place_of_another_incarnation(file, tmp_path):
    for name in ("old", "new"):
        restore_machines(file, tmp_path / name, ["m1"], f"file://{tmp_path}/{name}-values")
    standing = standing_of(tmp_path / "new")
    assert open_place(f"file://{tmp_path}/new-values", standing).get(("payload", "key-2")) == "calls 2"
    with pytest.raises(InvalidConfig, match="does not hold the values"):
        open_place(f"file://{tmp_path}/old-values", standing)


def test_values_are_restored_to_a_bucket_and_can_be_backed_up_from_there(file, home, bucket, tmp_path):
    restore_machines(file, tmp_path / "disks", ["m1"], bucket)
    values, key = open_place(bucket, standing_of(tmp_path / "disks")), ("payload", "key-2")
    assert values.get(key) == "calls 2"
    with values.open_packed(key) as there, home_values(home).open_packed(key) as here:
        assert there.read() == here.read()
    with pytest.raises(FileNotFoundError):
        values.open_packed(("value", 1))


def test_a_large_value_passes_through_little_memory(home, tmp_path):
    size = 24 << 20
    home_values(home).put(("payload", "key-1"), bytes(size))
    tracemalloc.start()
    try:
        back_up_home(home, tmp_path / "etl.backup")
        restore_home(tmp_path / "etl.backup", Home(tmp_path / "new"))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < size / 2
    assert home_values(Home(tmp_path / "new")).get(("payload", "key-1")) == bytes(size)


@pytest.mark.parametrize("stride", [29, pytest.param(1, marks=pytest.mark.long)])
def test_a_backup_with_any_byte_changed_or_cut_off_is_refused(file, stride):
    whole = file.read_bytes()
    for at in range(len(whole) - 1, -1, -stride):
        for damaged in (whole[:at], whole[:at] + bytes([whole[at] ^ 1 << at % 8]) + whole[at + 1 :]):
            file.write_bytes(damaged)
            with pytest.raises(InvalidConfig, match="nothing was restored"), read_backup(file):
                pass


@pytest.mark.parametrize(
    ("members", "said"),
    [
        ({"backup.json": '{"format": 3}', "another": ""}, "of format 3, this agentflow supports up to 2"),
        ({"backup.json": '{"format": 1}', "results/../../outside": ""}, "a member that no backup has"),
        ({"backup.json": '{"format": 1}', "/results/1": ""}, "a member that no backup has"),
        ({"readme": ""}, "is not a backup"),
    ],
)
def test_other_archives_are_refused_before_anything_is_written(tmp_path, members, said):
    with zipfile.ZipFile(tmp_path / "other.zip", "w") as archive:
        for name, text in members.items():
            archive.writestr(name, text)
    with pytest.raises(InvalidConfig, match=said):
        restore_home(tmp_path / "other.zip", Home(tmp_path / "new"))
    assert os.listdir(tmp_path) == ["other.zip"]


@pytest.mark.parametrize("name", ["missing.backup", "."])
def test_a_backup_that_cannot_be_opened_is_refused_with_the_reason(tmp_path, name):
    with pytest.raises(InvalidConfig, match=r"cannot be read \(.+\); nothing was restored") as raised:
        restore_home(tmp_path / name, Home(tmp_path / "new"))
    assert raised.value.field == "file"
    assert not (tmp_path / "new").exists()


def test_targets_that_hold_something_and_bad_options_are_refused(home, file, tmp_path):
    before, new, values = files_in(tmp_path), tmp_path / "new", str(tmp_path / "values")
    with pytest.raises(InvalidConfig, match="a backup replaces nothing"):
        back_up_home(home, file)
    for target, masters, objects, said in [
        (home.folder, None, None, "is not empty"),
        (file, None, None, "is not a folder"),
        (home.folder / "disks", "m1", values, "is not empty"),
        (new, "m1", str(home.folder / "values"), "is not empty"),
        (new, "m1", None, "needs both"),
        (new, "m1,m1", values, "each master once"),
        (new, "../m1", values, "cannot be a node's name"),
    ]:
        with pytest.raises(InvalidConfig, match=said):
            run_restore(file, target, masters=masters, objects=objects)
    assert files_in(tmp_path) == before
    assert sorted(os.listdir(tmp_path)) == ["etl", "etl.backup"]


def test_a_backup_or_a_restore_that_fails_halfway_leaves_no_file(home, file, tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    before = files_in(tmp_path)
    monkeypatch.setattr(SharedFiles, "open_packed", fail)
    monkeypatch.setattr(SqliteDisk, "save", fail)
    with pytest.raises(OSError, match="No space"):
        back_up_home(home, tmp_path / "second.backup")
    with pytest.raises(OSError, match="No space"):
        restore_home(file, Home(tmp_path / "new"))
    with pytest.raises(OSError, match="No space"):
        restore_machines(file, tmp_path / "disks", ["m1"], str(tmp_path / "values"))
    assert files_in(tmp_path) == before


def test_recovery_changes_nothing_until_it_is_confirmed_and_keeps_the_old_disks(home, capsys):
    home.disk_of("master-3").write_bytes(b"?" * 5000)
    before = files_in(home.folder)
    assert run_recover(home.folder, is_confirmed=False) == 1
    said = capsys.readouterr().out
    assert "master-2 ends at entry 2 of term 1, and has 2 runs (2 open)" in said
    assert "master-3 is not a readable database" in said
    assert "What may be lost" in said
    assert files_in(home.folder) == before
    assert run_recover(home.folder, is_confirmed=True) == 0
    assert [list(each.plane.runs) for each in disks_of(home).disks] == [["run-1", "run-2"]] * 3
    (kept,) = home.folder.glob("disks/before-recovery-*")
    for master in MASTERS:
        assert (kept / f"{master}.db").read_bytes() == before[home.disk_of(master)]


def test_recovery_deletes_the_live_output_since_its_attempt_ids_are_used_again(home):
    (home.output_folder / "worker-1").mkdir(parents=True)
    (home.output_folder / "worker-1" / "123-abc").write_bytes(b"of a lost attempt")
    assert run_recover(home.folder, is_confirmed=True) == 0
    assert not home.output_folder.exists()


def test_disks_of_an_earlier_incarnation_count_for_nothing_however_long_their_logs(home, tmp_path):
    run_recover(home.folder, is_confirmed=True)
    (kept,) = home.folder.glob("disks/before-recovery-*")
    for master in MASTERS[1:]:
        os.replace(kept / f"{master}.db", home.disk_of(master))
        save_to(home.disk_of(master), master, Write(HardState(9), (submission(3, 9), submission(4, 9))))
    assert disks_of(home).newest.master == "master-1"
    with pytest.raises(NoQuorum, match="master-2 is of another incarnation"):
        back_up_home(home, tmp_path / "etl.backup")


def test_recovery_refuses_a_disk_in_use_a_part_of_a_home_and_places_without_a_disk(home, tmp_path):
    with closing(SqliteDisk(home.disk_of("master-2"), "master-2")), pytest.raises(Refused, match="is in use"):
        run_recover(home.folder, is_confirmed=True)
    with pytest.raises(InvalidConfig, match="is part of a home"):
        run_recover(home.disk_of("master-1"), is_confirmed=True)
    with pytest.raises(InvalidConfig, match="neither a home nor"):
        run_recover(tmp_path / "nowhere", is_confirmed=True)
    for master in MASTERS:
        home.disk_of(master).unlink()
    with pytest.raises(Refused, match="nothing to recover from"):
        run_recover(home.folder, is_confirmed=True)


def test_small_results_are_restored_into_one_file(home, tmp_path):
    values, copy = home_values(home), SharedFiles(tmp_path / "copy")
    results = {attempt: "x" * attempt for attempt in (1, 2, 4000, 5000)}
    for attempt, result in results.items():
        values.put(("value", attempt), result)
        with values.open_packed(("value", attempt)) as packed:
            copy.put_packed(("value", attempt), packed)
    assert {attempt: copy.get(("value", attempt)) for attempt in results} == results
    assert len(files_in(copy.folder)) == len(files_in(values.folder)) - 2  # those of the calls
