"""Recovers a cluster that has lost a majority of its disks from the newest remaining one.

Planning changes nothing, and recovery keeps a copy of every old disk. The surviving disk is changed first, in one
transaction, so an interrupted recovery can be repeated.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from agentflow._util.system.portable_files import sync_folder
from agentflow.backup.incarnation import first_write, save_to
from agentflow.backup.tables import Survivors, read_disks
from agentflow.errors import InvalidConfig, Refused
from agentflow.ids import NodeId
from agentflow.observe.explaining.findings import some
from agentflow.remote.homes.home import Home


@contextlib.contextmanager
def disks_at(place: Path) -> Iterator[dict[NodeId, Path]]:
    """Yield the disks of a home's masters, which are locked meanwhile, or the one disk in a data folder."""
    home = Home(place)
    if not home.exists:
        yield _standalone_disk(place)
        return
    settings = home.settings()
    if alive := home.living():
        raise Refused(
            f"processes of {home.folder} are running ({some(alive)}); end them with `agentflow stop` first. Nothing was "
            "changed"
        )
    with contextlib.ExitStack() as locks:
        for master in settings.masters:
            locks.callback(os.close, home.lock_node(master))
        yield {each: home.disk_of(each) for each in settings.masters}


def _standalone_disk(place: Path) -> dict[NodeId, Path]:
    found = [place] if place.is_file() else sorted(place.glob("*.db"))
    if not found:
        raise InvalidConfig(
            f"{place} is neither a home nor the --data folder of a master: it has no cluster.json and no NAME.db",
            field="place",
        )
    if Home(found[0].absolute().parent.parent).exists and found[0].absolute().parent.name == "disks":
        raise InvalidConfig(f"{place} is part of a home; name the home's own folder", field="place")
    if len(found) > 1:
        raise InvalidConfig(
            f"{place} has several disks ({some(each.name for each in found)}); name the file of the one to keep",
            field="place",
        )
    return {found[0].stem: found[0]}


def survivors_of(paths: Mapping[NodeId, Path]) -> Survivors:
    """Read the disks; raise `Refused` if none is usable."""
    survivors = read_disks(paths)
    if not survivors.disks:
        raise Refused(
            f"there is nothing to recover from: {survivors.losses}; use `agentflow restore` with a backup"
        )
    return survivors


def recover(paths: Mapping[NodeId, Path], survivors: Survivors) -> Path:
    """Make these masters the only members of a new incarnation; return the folder with their old disks."""
    newest = survivors.newest
    folder = paths[newest.master].parent
    write = first_write(newest.plane, newest.index, newest.term, paths)
    kept = Path(tempfile.mkdtemp(prefix="before-recovery-", dir=folder))
    with open(shutil.copy(paths[newest.master], kept), "r+b") as copy:
        os.fsync(copy.fileno())
    sync_folder(kept)
    sync_folder(folder)
    save_to(paths[newest.master], newest.master, write)
    for master, path in paths.items():
        if master != newest.master:
            for name in (f"{path.name}-wal", path.name):
                with contextlib.suppress(FileNotFoundError):
                    os.rename(folder / name, kept / name)
            save_to(path, master, write)
    if (home := Home(folder.parent)).exists and home.output_folder.exists():
        shutil.rmtree(home.output_folder)  # the ids of the lost attempts will be given to new ones
    return kept
