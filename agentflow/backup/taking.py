"""Taking a backup: the masters' tables, and the values that they refer to.

Law: a backup has every run that was acknowledged before it began and was not released before it ended, with the values that
the cluster has of it.

Clients delete values without asking the masters, so a value can vanish between the reading of the tables and its copy. The
tables are therefore read again afterwards. If that shows such a loss, the newer tables take the place of the older, and only
the values that are new are copied.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final

from agentflow.backup.archive import BackupWriter, Manifest, write_backup
from agentflow.backup.contents import Item, PackedValues, items_of
from agentflow.backup.restart import command_plane
from agentflow.backup.tables import LEADER_SECS, Reading, read_disks, read_running
from agentflow.backup.tokens import largest_token
from agentflow.core.control.commands import CancelRun, ForgetRun
from agentflow.core.control.identity import values_url
from agentflow.core.control.plane import Plane
from agentflow.core.raft.quorum import majority
from agentflow.errors import InvalidConfig, NoQuorum, Refused
from agentflow.execution.shared_values import remote_values
from agentflow.ids import RunId
from agentflow.objects.folder_writes import check_folder
from agentflow.objects.url_files import missing_folder
from agentflow.observe.explaining.findings import some
from agentflow.remote.home import Home
from agentflow.remote.home_cluster import USER
from agentflow.remote.values import MARKER, OBJECTS, home_values
from agentflow.transport.tcp import Address, Credentials, Role
from agentflow.transport.tcp.first_contact import credentials_for, find_masters

__all__ = ["back_up_home", "back_up_machines"]

ROUNDS: Final = 4
"""How often values are copied at most. After that, runs that were released meanwhile are left out of the older tables."""

Absent = dict[RunId, list[Item]]
"""The values that were not in the store, by run."""


def back_up_home(home: Home, path: Path) -> tuple[Plane, Absent]:
    """Back up a home, whether or not it runs; return the tables that were written, and what the store lacked."""
    home.check_release()
    check_folder(str(home.folder / "values"))
    with write_backup(path) as writer:
        taken = time.time()
        reading, absent = copy_values(lambda: _read_home(home), home_values(home), writer)
        settings = home.settings()
        manifest = Manifest(
            taken=taken,
            index=reading.index,
            home=settings,
            module_folders=home.module_folders(),
            token_max=largest_token(home.folder / "locks.db"),
        )
        writer.describe(manifest, reading.plane)
    return reading.plane, absent


def _read_home(home: Home) -> Reading:
    masters = home.settings().masters
    if any(map(home.is_alive, masters)):
        return asyncio.run(read_running(Credentials(home.certificate_of(USER)), masters, home.address_of))
    disks = read_disks({each: home.disk_of(each) for each in masters})
    if len(disks.disks) < majority(masters):
        raise NoQuorum(
            f"{home.folder} has no majority of its masters' disks ({disks.losses}), so a backup might lack acknowledged work and "
            "none was written; see what `agentflow recover` can save"
        )
    return Reading(disks.newest.plane, disks.newest.index)


def back_up_machines(
    addresses: tuple[Address, ...], tls: Path, objects: str | None, path: Path
) -> tuple[Plane, Absent]:
    """Back up a cluster on several machines; return the same as `back_up_home`."""
    credentials = credentials_for(tls, Role.CLIENT)
    with write_backup(path) as writer, asyncio.Runner() as runner:
        masters = runner.run(find_masters(credentials, addresses, LEADER_SECS))

        def read() -> Reading:
            return runner.run(read_running(credentials, masters, masters.get))

        taken = time.time()
        url = _url_of_values(read().plane, objects)
        if (folder := missing_folder(url)) is not None:
            raise _no_values(f"{folder}, which does not exist,")
        values = remote_values(url)
        reading, absent = copy_values(read, values, writer)
        if absent and writer.is_empty and MARKER not in values:
            raise _no_values(values.url)
        manifest = Manifest(taken=taken, index=reading.index)
        writer.describe(manifest, reading.plane)
    return reading.plane, absent


def _no_values(place: str) -> InvalidConfig:
    return InvalidConfig(
        f"{place} has none of this cluster's values, so no backup was written; say with --objects how this machine "
        "reaches the workers' place of values",
        field="objects",
    )


def _url_of_values(plane: Plane, objects: str | None) -> str:
    objects = objects or _announced_objects(plane)
    return objects if plane.identity is None else values_url(objects, plane.identity)


def _announced_objects(plane: Plane) -> str:
    workers = [each for each in plane.workers.values() if OBJECTS in each.attributes]
    told = {str(each.attributes[OBJECTS]) for each in [each for each in workers if each.alive] or workers}
    if len(told) != 1:
        fact = (
            f"the workers name several places ({some(sorted(told))})" if told else "no worker has registered"
        )
        raise InvalidConfig(f"{fact}; say where the values are with --objects URL", field="objects")
    return told.pop()


def copy_values(
    read: Callable[[], Reading], values: PackedValues, writer: BackupWriter
) -> tuple[Reading, Absent]:
    """Copy values until they fit a reading of the tables; return that reading, and what the cluster itself lacks."""
    reading = read()
    promised, rounds_left = set(reading.plane.runs), ROUNDS
    while True:
        plane, rounds_left = reading.plane, rounds_left - 1
        absent = _copy_round(plane, values, writer)
        later = read()
        runs = later.plane.runs
        # Also one whose values were all found: the next run with its idempotency key stores its calls under the same key.
        released = plane.runs.keys() - runs.keys()
        overtaken = {
            each for each in absent.keys() - released if runs[each].changes != plane.runs[each].changes
        }
        if not rounds_left or promised.isdisjoint(released | overtaken):
            stuck = {
                each
                for each in overtaken
                if not plane.runs[each].done and any(item.is_irreplaceable for item in absent[each])
            }
            unwanted = _with_open_takers(plane, released | stuck)
            if promised.isdisjoint(unwanted - released):
                command_plane(plane, [*map(CancelRun, sorted(unwanted)), *map(ForgetRun, sorted(unwanted))])
                return reading, {run: items for run, items in absent.items() if run in plane.runs}
            if not rounds_left:
                raise Refused(
                    f"the values of {some(sorted(promised & unwanted - released))} were deleted faster than they could be "
                    "copied, so no backup was written; try again"
                )
        reading = later


def _copy_round(plane: Plane, values: PackedValues, writer: BackupWriter) -> Absent:
    """Copy what the backup does not have yet. Open and new runs come first: their values are the first to be deleted."""
    absent: Absent = {}
    for run in sorted(plane.runs.values(), key=lambda run: (run.done, -run.submitted_at)):
        for item in items_of(run):
            if item.member in writer:
                continue
            try:
                packed = values.open_packed(item.key)
            except FileNotFoundError:
                if item.key[0] != "error":  # not every failure has an exception
                    absent.setdefault(run.id, []).append(item)
                continue
            with packed:
                writer.add(item.member, packed)
    return absent


def _with_open_takers(plane: Plane, runs: Collection[RunId]) -> set[RunId]:
    """Add the open runs that take values from these, however indirectly."""
    found, waiting = set(runs), list(runs)
    while waiting:
        for taker in plane.takers.get(waiting.pop(), ()):
            if taker not in found and taker in plane.runs and not plane.runs[taker].done:
                found.add(taker)
                waiting.append(taker)
    return found
