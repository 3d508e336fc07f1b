"""A path has the file system of its innermost mount."""

import sys
import textwrap
from pathlib import Path

import psutil
import pytest

from agentflow._util.system.mounts import file_system

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the type is known only on Linux")

MOUNTS = textwrap.dedent("""\
    /dev/sda1 / ext4 rw 0 0
    auto.lab /lab autofs rw 0 0
    server:/lab /lab nfs4 rw 0 0
    /dev/sdb1 /lab/local\\040disk xfs rw 0 0
""")


@pytest.fixture
def mounts(tmp_path, monkeypatch):
    """The file from which psutil reads the mounts."""
    (tmp_path / "self").mkdir()
    monkeypatch.setattr(psutil, "PROCFS_PATH", str(tmp_path))
    return tmp_path / "self" / "mounts"


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/etc/x", "ext4"),
        ("/lab", "nfs4"),
        ("/lab/me/x", "nfs4"),
        ("/lab/local disk/x", "xfs"),
        ("/label/x", "ext4"),
    ],
)
def test_the_innermost_and_latest_mount_decides(mounts, path, kind):
    mounts.write_text(MOUNTS)
    assert file_system(Path(path)) == kind


def test_a_link_has_the_file_system_of_its_target(mounts, tmp_path):
    mounts.write_text(MOUNTS)
    (tmp_path / "link").symlink_to("/lab")
    assert file_system(tmp_path / "link" / "locks.db") == "nfs4"


def test_the_type_is_unknown_without_a_table_of_mounts(mounts):
    assert file_system(Path("/etc/x")) == ""


def test_a_file_system_without_a_device_is_found_on_this_machine():
    assert file_system(Path("/proc/version")) == "proc"
