"""Detects file systems that other machines may share.

SQLite's file locks and shared memory work only between processes of one machine. A lock database is
therefore rejected on a shared file system, and causes a warning on one that is not known to be local.

File systems on a local disk or in memory are local, as are the overlays that containers put on them. Any
other that needs no block device (`nodev` in /proc/filesystems) may be shared.
"""

from __future__ import annotations

import os
import tempfile
from pathlib import Path
from typing import Final

from agentflow._util.system.mounts import file_system

LOCAL: Final = frozenset(
    {"tmpfs", "ramfs", "rootfs", "devtmpfs", "overlay", "aufs", "fuse.fuse-overlayfs", "zfs", "ecryptfs"}
)
# Network and cluster file systems. Some use a shared block device, so the `nodev` rule would miss them.
SHARED: Final = frozenset(
    {
        "nfs",
        "nfs4",
        "cifs",
        "smb3",
        "smbfs",
        "9p",
        "afs",
        "ceph",
        "lustre",
        "gpfs",
        "beegfs",
        "panfs",
        "wekafs",
    }
    | {"orangefs", "pvfs2", "gfs2", "ocfs2", "fuse.sshfs", "fuse.glusterfs", "fuse.ceph-fuse", "fuse.juicefs"}
)


def is_shared(kind: str, known: str | None = None) -> bool | None:
    r"""Return whether other machines may write to this type of file system, or None if that is unknown.

    Parameters
    ----------
    kind : str
        The type that `file_system` returns.
    known : str, optional
        The text of /proc/filesystems.

    Examples
    --------
    >>> table = "nodev\ttmpfs\nnodev\tquobyte\n\text4\n"
    >>> [is_shared(kind, table) for kind in ("ext4", "tmpfs", "gpfs", "quobyte")]
    [False, False, True, None]
    """
    if kind in SHARED:
        return True
    if kind in LOCAL or not kind:  # only on Linux is the kind known
        return False
    if known is None:
        try:
            known = Path("/proc/filesystems").read_text(encoding="utf-8")
        except OSError:
            return None
    return False if f"\t{kind}" in known.splitlines() else None


def private_folder() -> str | None:
    """Return a local folder for a temporary database, or None if the default temporary folder will do."""
    usual = Path(tempfile.gettempdir())
    if is_shared(file_system(usual)) and os.access("/dev/shm", os.W_OK):
        return "/dev/shm"
    return None
