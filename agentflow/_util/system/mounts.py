"""Finds the type of the file system that contains a path."""

from __future__ import annotations

import sys
from pathlib import Path


def file_system(path: Path) -> str:
    """Return the type of a path's file system, such as `ext4` or `nfs4`, or '' if it is not known.

    It is known only on Linux, since the callers compare it with Linux's names. The path need not exist.
    """
    if sys.platform != "linux":
        return ""
    import psutil

    path = path.resolve()
    path.parent.exists()  # triggers the automounter, if there is one
    try:
        mounts = psutil.disk_partitions(all=True)
    except OSError:  # A chroot or a sandbox may have no /proc.
        return ""
    # Of two mounts on one folder, the later hides the earlier.
    kinds = {Path(mount.mountpoint): mount.fstype for mount in mounts}
    return next((kinds[folder] for folder in (path, *path.parents) if folder in kinds), "")
