"""The folder of a home: several programs may make it at once, a disk may be full, and somebody may move it."""

import errno
import fcntl
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import agentflow as af
from agentflow.objects import folder_writes
from agentflow.remote.homes import home as homes
from agentflow.remote.homes.home import Home, NodeFile
from agentflow.remote.homes.home_repair import certify
from agentflow.transport.certificates import Role
from agentflow.transport.tcp import Credentials


def test_programs_that_open_a_new_home_at_once_get_certificates_of_one_authority(tmp_path):
    names = [f"master-{number}" for number in range(8)]
    together = threading.Barrier(len(names))

    def open_it(name):
        together.wait()
        certify(Home(tmp_path), "etl", name, Role.MASTER)

    with ThreadPoolExecutor(len(names)) as programs:
        list(programs.map(open_it, names))
    assert len({(tmp_path / "certs" / name / "ca.pem").read_bytes() for name in names}) == 1


def test_certificates_that_were_made_by_half_are_made_anew(tmp_path):
    home = Home(tmp_path)
    for half in ("authority/ca-key.pem", "user/key.pem"):
        (tmp_path / "certs" / half).parent.mkdir(parents=True)
        (tmp_path / "certs" / half).write_text("")
    certify(home, "etl", "user", Role.CLIENT)
    assert Credentials(home.certificate_of("user")).identity.name == "user"


def test_a_home_on_a_full_disk_is_refused_with_the_reason(tmp_path, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(folder_writes, "sync_file", fail)
    with pytest.raises(af.InvalidConfig, match=r"home='.*' cannot be used: No space left on device"):
        af.Cluster(masters=1, workers=1, home=tmp_path)
    assert {path.name for path in tmp_path.iterdir() if path.is_file()} == {"cluster.lock", ".gitignore"}


def test_a_home_that_was_moved_under_its_processes_says_how_to_go_on(tmp_path):
    before, after = Home(tmp_path / "etl"), Home(tmp_path / "my etl")
    (before.folder / "nodes").mkdir(parents=True)
    lock = before.lock_node("master-1")
    before.write_node("master-1", NodeFile("127.0.0.1", 6767, 1))
    before.check_unmoved(["master-1"])
    before.folder.rename(after.folder)
    with pytest.raises(
        af.InvalidConfig, match=r"look for it at .*/etl; end them with `agentflow stop '.*/my etl'`"
    ):
        after.check_unmoved(["master-1"])
    os.close(lock)
    after.check_unmoved(["master-1"])


def test_a_home_can_be_opened_by_a_link_to_it(tmp_path):
    home = Home(tmp_path / "etl")
    (home.folder / "nodes").mkdir(parents=True)
    lock = home.lock_node("master-1")
    home.write_node("master-1", NodeFile("127.0.0.1", 6767, 1))
    (tmp_path / "link").symlink_to(home.folder)
    Home(tmp_path / "link").check_unmoved(["master-1"])
    os.close(lock)


def test_a_node_that_starts_while_somebody_looks_whether_it_lives_waits_for_that(tmp_path, monkeypatch):
    home = Home(tmp_path)
    (home.folder / "nodes").mkdir()
    os.close(home.lock_node("master-1"))
    looker = os.open(home.folder / "nodes" / "master-1.lock", os.O_RDWR)
    fcntl.flock(looker, fcntl.LOCK_SH)
    monkeypatch.setattr(homes.time, "sleep", lambda _: os.close(looker))
    lock = home.lock_node("master-1")
    with pytest.raises(af.Refused, match=r"master-1 of .* is already running"):
        home.lock_node("master-1")
    os.close(lock)
