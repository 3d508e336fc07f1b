"""Git sees the user's files and none of ours."""

import errno
import os
import shutil
import subprocess
import tempfile
from contextlib import closing
from pathlib import Path

import pytest
from polling import SOON

import agentflow as af
from agentflow._util.system.git_ignore import ignore_in_git
from agentflow.backup.restoring import restore_home, restore_machines
from agentflow.backup.taking import back_up_home
from agentflow.objects.files import FileStore
from agentflow.objects.scratch import Scratch
from agentflow.remote.homes.home import Home
from agentflow.transport.certificate_folder import CertificateFolder

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    subprocess.run(["git", "init", "-q"], check=True, capture_output=True)


def untracked():
    command = ["git", "ls-files", "--others", "--exclude-per-directory=.gitignore"]
    return set(subprocess.check_output(command, text=True).splitlines())


def write(*names):
    for path in map(Path, names):
        path.parent.mkdir(0o700, parents=True, exist_ok=True)
        path.write_bytes(b"mine\n")
    return set(names)


def fill_cache(folder):
    with af.Cluster(masters=1, workers=1, cache=folder) as cluster:
        cluster.map(bytes, [1, 1 << 21]).result(timeout=SOON)


def delete_gitignores():
    for each in list(Path().rglob(".gitignore")):
        each.unlink()
    assert untracked()


@pytest.mark.slow
def test_a_home_in_a_project_neither_hides_nor_changes_the_users_files(tmp_path):
    folders = ("agents", "nodes", "output", "values", "variables", "disks")
    mine = write("etl/.gitignore", "etl/certs/web/key.pem", *[f"etl/{each}/user.py" for each in folders])
    with af.Cluster(masters=1, workers=1, home="etl") as cluster:
        try:
            cluster.agent("a")
            cluster.map(bytes, [1, 1 << 20, -1]).wait(SOON)
            seen = untracked()
        finally:
            cluster.shutdown()
    beside = {f"etl/{each}" for each in ("cluster.json", "cluster.copy.json", "cluster.lock", "locks.db")}
    assert seen == mine | beside | {f"etl/{each}/.gitignore" for each in (*folders, "certs")}
    assert {Path(each).read_bytes() for each in mine} == {b"mine\n"}

    for each in mine:
        os.unlink(each)
    delete_gitignores()
    Home("etl").found(pytest.fail)
    back_up_home(Home("etl"), file := Path("etl.backup"))
    restore_home(file, Home("restored"))
    restore_machines(file, Path("disks"), ["m1"], (tmp_path / "objects").as_uri())
    assert untracked() == {"etl.backup"}


def test_a_cache_is_ignored_from_its_next_use_and_later_files_of_the_user_are_not():
    fill_cache("cache")
    assert not untracked()
    delete_gitignores()
    fill_cache("cache")
    assert write("cache/notes.md", "cache/packs/a.pack") == untracked()


@pytest.mark.parametrize(("own", "added"), [("a.py", ".gitignore"), (".gitignore", "agentflow-cache.json")])
def test_a_cache_in_the_projects_folder_hides_only_itself(own, added):
    write(own)
    fill_cache(".")
    assert (untracked(), Path(own).read_bytes()) == ({own, added}, b"mine\n")


def test_certificates_are_ignored_from_their_next_renewal():
    certificates = CertificateFolder("certs")
    certificates.begin("etl")
    assert not untracked()
    delete_gitignores()
    certificates.certify("m1", "master", 1)
    assert not untracked()


def test_temporary_values_in_a_project_are_ignored(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with closing(FileStore(tmp_path.as_uri())) as store, closing(Scratch()) as scratch:
        store.put(("value", 1), "x")
        write(scratch.new_path())
        assert not untracked()


def test_two_users_of_one_folder_share_its_file():
    write("state/a")
    ignore_in_git("state", "a")
    write("state/b")
    ignore_in_git("state", "b")
    assert not untracked()


def test_a_cache_opens_where_no_gitignore_can_be_written(monkeypatch):
    def refuse(*_):  # permissions would not stop root
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr("agentflow._util.system.git_ignore.open_descriptor", refuse)
    fill_cache("cache")
    assert "cache/agentflow-cache.json" in untracked()
