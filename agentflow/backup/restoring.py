"""Restores a backup as a home, or as the disks and values of masters on several machines.

The backup and the targets are validated before anything is written, and a failed restore removes what it wrote.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec

from agentflow._util.system.git_ignore import ignore_in_git
from agentflow._util.system.portable_files import open_descriptor, sync_folder
from agentflow.backup.archive import Backup, PackedValues, items_of, read_backup
from agentflow.backup.incarnation import first_write, jump, save_to, start_tokens_above
from agentflow.core.control.identity import ClusterIdentity, values_url
from agentflow.core.raft import Write
from agentflow.errors import InvalidConfig
from agentflow.execution.submission.shared_values import remote_values
from agentflow.ids import NodeId
from agentflow.objects import Key
from agentflow.remote.homes.home import FORMAT, SETTINGS, Home, new_cluster_id
from agentflow.remote.values import MARKER, home_values, ignore_values_in_git
from agentflow.transport.certificates import check_name

TOKENS_PER_SEC_MAX: Final = 100_000

_STAGING: Final = ".restoring"


def restore_home(path: Path, home: Home) -> Backup:
    """Create a home from the backup of a home; return the closed backup."""
    _check_empty(home.folder)
    with read_backup(path) as backup:
        manifest = backup.manifest
        if manifest.home is None:
            raise InvalidConfig(
                f"{path} is the backup of a cluster on several machines; name its masters and a new place for its values: "
                "--masters m1,m2,m3 --objects URL",
                field="masters",
            )
        masters = _checked_masters(manifest.home.masters)
        for worker in manifest.home.workers:
            check_name(worker)
        # A new id means new certificates, so no process of the old home can connect.
        settings = msgspec.structs.replace(
            manifest.home,
            format=FORMAT,
            cluster=new_cluster_id(),
            raft={**manifest.home.raft, "peers": masters},
        )
        with _staged(home.folder, last=SETTINGS) as folder:
            staged = Home(folder)
            staged.found(lambda: settings)
            with open(folder / "modules.json", "wb", opener=open_descriptor) as file:
                file.write(msgspec.json.encode(manifest.module_folders))
            _put_values(backup, home_values(staged), [])
            start_tokens_above(folder / "locks.db", jump(manifest.token_max, TOKENS_PER_SEC_MAX))
            write = _first_write(backup, masters)
            for master in masters:
                save_to(staged.disk_of(master), master, write)
    return backup


def restore_machines(path: Path, target: Path, masters: Sequence[NodeId], objects: str) -> Backup:
    """Write a disk for each master to a folder, and the values to a new URL; return the closed backup."""
    masters = _checked_masters(masters)
    _check_empty(target)
    with read_backup(path) as backup, contextlib.ExitStack() as on_error:
        # The old location has no folder of this name, so a worker that still uses it is refused.
        token = secrets.token_hex(8)
        before = backup.plane.identity or ClusterIdentity(token, folder="")
        identity = backup.plane.tables.identity = msgspec.structs.replace(before, folder=token)
        write = _first_write(backup, masters)
        with _staged(target) as folder:
            if remote_values(objects).stats().count:
                raise InvalidConfig(
                    f"{objects} is not empty, and another cluster may use it; name a new place. Nothing was restored",
                    field="objects",
                )
            values, written = remote_values(values_url(objects, identity)), list[Key]([MARKER])
            on_error.callback(lambda: [values.delete(key) for key in written])
            _put_values(backup, values, written)
            values.put(MARKER, identity.id)
            if values.local_folder is not None:
                _sync_tree(Path(values.local_folder))
            ignore_in_git(folder, *[f"{master}.db*" for master in masters])
            for master in masters:
                save_to(folder / f"{master}.db", master, write)
        on_error.pop_all()
    ignore_values_in_git(values)
    return backup


def _first_write(backup: Backup, masters: Sequence[NodeId]) -> Write:
    return first_write(backup.plane, backup.manifest.index, 0, masters)


def _put_values(backup: Backup, values: PackedValues, written: list[Key]) -> None:
    """Copy the values that the tables refer to, and append their keys to `written`. Skip those of released runs."""
    keys = {item.key: item.member for run in backup.plane.runs.values() for item in items_of(run)}
    for key, member in keys.items():
        if member in backup:
            written.append(key)
            with backup.open(member) as packed:
                values.put_packed(key, packed)


def _checked_masters(masters: Sequence[NodeId]) -> tuple[NodeId, ...]:
    if not masters or len(set(masters)) < len(masters):
        raise InvalidConfig("name each master once, as in --masters m1,m2,m3", field="masters")
    for master in masters:
        check_name(master)
    return tuple(masters)


def _check_empty(target: Path) -> None:
    if os.path.lexists(target) and not target.is_dir():
        raise InvalidConfig(f"{target} is not a folder; name a new or empty one", field="target")
    # The root of a volume contains lost+found.
    if target.exists() and (names := set(os.listdir(target)) - {"lost+found"}):
        fact = "has a restore that is running or was killed" if _STAGING in names else "is not empty"
        raise InvalidConfig(
            f"{target} {fact}, and a restore replaces nothing; name a new or empty folder. Nothing was restored",
            field="target",
        )


@contextlib.contextmanager
def _staged(target: Path, last: str = "") -> Iterator[Path]:
    """Yield a staging folder, then sync its contents and move them into the target. `last` is moved last.

    The staging folder is inside the target, which may be a mount point.
    """
    is_new = not target.exists()
    target.mkdir(mode=0o700, parents=True, exist_ok=True)
    staging = target / _STAGING
    staging.mkdir(mode=0o700)  # fails for the second of two restores
    try:
        yield staging
        _sync_tree(staging)
        target.chmod(0o700)
        for name in sorted(os.listdir(staging), key=lambda name: name == last):
            os.rename(staging / name, target / name)
            sync_folder(target)
    finally:
        shutil.rmtree(staging)
        if is_new and not os.listdir(target):
            target.rmdir()
    sync_folder(target.parent)


def _sync_tree(root: Path) -> None:
    """Sync all files below a folder. This is much faster than syncing each file as it is written."""
    for folder, _, names in os.walk(root):
        for name in names:
            with open(os.path.join(folder, name), "r+b", opener=open_descriptor) as file:
                os.fsync(file.fileno())
        sync_folder(folder)
    sync_folder(root.parent)
