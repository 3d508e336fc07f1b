"""The machine of `tests/faults/processes.py` loses in a power cut what was not synced, and nothing else."""

import os
import random
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from datetime import UTC, datetime

import process_machine
import pytest
from cryptography import x509
from process_machine import CONTENT, LENGTH, Machine

from agentflow.storage.sqlite import SqliteDisk

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the machine needs LD_PRELOAD and /proc")

HELPERS = """
import os, sqlite3

def sync(path):
    os.fsync(os.open(path, os.O_RDONLY))

def write(path, text, mode="w", synced=False):
    with open(path, mode) as file:
        file.write(text)
        file.flush()
        if synced:
            os.fdatasync(file.fileno())
"""


@pytest.fixture
def run(tmp_path, program):
    """Run some code in the disk's folder, ending as by a kill; return what it prints."""
    program("cc")
    environment = process_machine.build(tmp_path)

    def run(code):
        command = [sys.executable, "-u", "-c", f"{HELPERS}\n{code}\nos._exit(0)"]
        return subprocess.check_output(command, env=environment, cwd=tmp_path / "disk", text=True)

    yield run
    os.close(int(environment["LD_PRELOAD"].split()[0].rpartition("/")[2]))


@pytest.fixture
def machine(tmp_path, run):
    machine = Machine(tmp_path)
    machine.record(CONTENT)
    return machine


def files(machine):
    found = (path for path in machine.disk.rglob("*") if path.is_file())
    return {str(path.relative_to(machine.disk)): path.read_text() for path in found}


FILES = """
write("safe", "all", synced=True)
write("never synced", "data")
write("appended", "one", synced=True)
write("appended", " two", "a")
write("overwritten", "old", synced=True)
write("overwritten", "new", "r+")
write("replaced", "old", synced=True)
write("deleted", "back", synced=True)
sync(".")
write("draft", "new", synced=True)
os.replace("draft", "replaced")
os.unlink("deleted")
write("unnamed", "data", synced=True)
os.mkdir("folder")
write("folder/inner", "data", synced=True)
sync("folder")
"""


@pytest.mark.parametrize(("detail", "overwritten"), [(CONTENT, "old"), (LENGTH, "new")])
def test_a_power_cut_leaves_what_was_synced(machine, run, detail, overwritten):
    machine.record(detail)
    run(FILES)
    left = {"safe": "all", "never synced": "", "appended": "one", "replaced": "old", "deleted": "back"}
    damage = machine.lose_power(random.Random(1), survival=0.0)
    assert files(machine) == {**left, "overwritten": overwritten}
    assert (damage["names lost"], damage["names brought back"], damage["files emptied"]) == (2, 2, 1)
    assert not machine.lose_power(random.Random(1), survival=0.0), "what is left is on the disk"


def test_a_torn_file_keeps_its_synced_part(machine, run):
    run("for n in range(30): write(str(n), 'one', synced=True); write(str(n), ' two', 'a')\nsync('.')")
    machine.lose_power(random.Random(1), survival=1.0)
    left = set(files(machine).values())
    assert all(text.startswith("one") and "one two".startswith(text.rstrip("\0")) for text in left)
    assert left > {"one", "one two", "one\0\0\0\0"}


def test_a_planted_fault_makes_syncs_cover_nothing(machine, run):
    machine.ignore_syncs("/value")
    run("write('value', 'data', synced=True); write('log', 'data', synced=True); sync('.')")
    machine.lose_power(random.Random(1), survival=0.0)
    assert files(machine) == {"value": "", "log": "data"}


@pytest.mark.parametrize(("synchronous", "rows"), [("FULL", [(1,)]), ("NORMAL", [])])
def test_the_syncs_of_sqlite_are_seen(machine, run, synchronous, rows):
    run(
        "db = sqlite3.connect('db', isolation_level=None)\n"
        "db.executescript('PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL; CREATE TABLE t (n);"
        f"PRAGMA synchronous={synchronous}; INSERT INTO t VALUES (1)')"
    )
    machine.lose_power(random.Random(1), survival=0.0)
    with closing(sqlite3.connect(machine.disk / "db")) as database:
        assert database.execute("SELECT n FROM t").fetchall() == rows


def test_the_wall_clock_is_stepped_for_the_machine_alone(machine, run):
    machine.set_clock(8 * 3600)
    code = "import datetime, threading, time; threading.Event().wait(0.001)\n"
    said = run(code + "print(time.time(), datetime.datetime.now().timestamp(), time.monotonic())")
    wall, dated, monotonic = map(float, said.split())
    assert [wall, dated] == pytest.approx([time.time() + 8 * 3600] * 2, abs=300)
    assert monotonic == pytest.approx(time.monotonic(), abs=300)


FOUNDING = """
import agentflow as af
af.Cluster(1, 1, home="clusters/etl").shutdown()
"""


@pytest.mark.slow
def test_a_new_home_survives_a_power_cut_and_a_clock_that_is_set_back(machine, run):
    machine.set_clock(14 * 3600)
    run(FOUNDING)
    home = machine.disk / "clusters" / "etl"

    def founded():
        return {path: path.read_bytes() for path in (home / "cluster.json", *home.rglob("*.pem"))}

    before = founded()
    machine.lose_power(random.Random(1), survival=0.0)
    assert founded() == before
    assert (home / "disks" / "master-1.db").stat().st_size
    for path in (home / "certs").glob("*/cert.pem"):
        assert x509.load_pem_x509_certificate(path.read_bytes()).not_valid_before_utc < datetime.now(UTC)


def test_a_disk_in_a_new_folder_survives_a_power_cut(machine, run):
    run(
        "from agentflow.storage.sqlite import HardState, SqliteDisk, Write\n"
        "SqliteDisk('lib/data/m1.db', 'm1').save(Write(hard_state=HardState(term=2)))"
    )
    machine.lose_power(random.Random(1), survival=0.0)
    with closing(SqliteDisk(machine.disk / "lib/data/m1.db", "m1")) as disk:
        assert disk.load().hard_state.term == 2
