"""Takes a backup of the masters' tables and of the values that they refer to.

A backup contains every run that was acknowledged before it started and not released before it ended, with all
the values that the cluster has for that run.

Clients delete values without involving the masters, so a value can disappear between reading the tables and
copying it. The tables are therefore read again afterwards. If they show such a loss, they replace the older
tables, and only the new values are copied.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final

from agentflow._util.graph_search import reachable
from agentflow.backup.archive import BackupWriter, Item, Manifest, PackedValues, items_of, write_backup
from agentflow.backup.incarnation import apply_commands, largest_token
from agentflow.backup.stripping import strip_errors
from agentflow.backup.tables import LEADER_SECS, TablesSnapshot, read_disks, read_running
from agentflow.core.control.commands import CancelRun, ForgetRun
from agentflow.core.control.identity import values_url
from agentflow.core.control.plane import Plane
from agentflow.core.raft.quorum import majority
from agentflow.errors import InvalidConfig, NoQuorum, Refused
from agentflow.execution.submission.shared_values import remote_values
from agentflow.ids import RunId
from agentflow.objects.folder_writes import check_folder
from agentflow.objects.url_files import missing_folder
from agentflow.observe.explaining.findings import some
from agentflow.remote.homes.home import Home
from agentflow.remote.homes.home_site import USER
from agentflow.remote.values import MARKER, OBJECTS, home_values
from agentflow.transport.tcp import Address, Credentials, Role
from agentflow.transport.tcp.first_contact import credentials_for, find_masters

ROUNDS: Final = 4
"""The maximum number of copy rounds. After that, runs that were released meanwhile are dropped from the tables."""

_log = logging.getLogger("agentflow")

Absent = dict[RunId, list[Item]]
"""The values that were missing from the store, by run."""


def back_up_home(home: Home, path: Path) -> tuple[Plane, Absent]:
    """Back up a running or stopped home; return the tables that were written, and the missing values."""
    home.check_release()
    check_folder(str(home.folder / "values"))
    with write_backup(path) as writer:
        taken = time.time()
        snapshot, absent = copy_values(lambda: _read_home(home), home_values(home), writer)
        settings = home.settings()
        manifest = Manifest(
            taken=taken,
            index=snapshot.index,
            home=settings,
            module_folders=home.module_folders(),
            token_max=largest_token(home.folder / "locks.db"),
        )
        writer.describe(manifest, snapshot.plane)
    return snapshot.plane, absent


def _read_home(home: Home) -> TablesSnapshot:
    masters = home.settings().masters
    if any(map(home.is_alive, masters)):
        return asyncio.run(read_running(Credentials(home.certificate_of(USER)), masters, home.address_of))
    disks = read_disks({each: home.disk_of(each) for each in masters})
    if len(disks.disks) < majority(masters):
        raise NoQuorum(
            f"{home.folder} has no majority of its masters' disks ({disks.losses}), so a backup might lack acknowledged work and "
            "none was written; see what `agentflow recover` can save"
        )
    return TablesSnapshot(disks.newest.plane, disks.newest.index)


def back_up_machines(
    addresses: tuple[Address, ...], tls: Path, objects: str | None, path: Path
) -> tuple[Plane, Absent]:
    """Back up a cluster on several machines; return the same as `back_up_home`."""
    credentials = credentials_for(tls, Role.CLIENT)
    with write_backup(path) as writer, asyncio.Runner() as runner:
        masters = runner.run(find_masters(credentials, addresses, LEADER_SECS))

        def read() -> TablesSnapshot:
            return runner.run(read_running(credentials, masters, masters.get))

        taken = time.time()
        url = _url_of_values(read().plane, objects)
        if (folder := missing_folder(url)) is not None:
            raise _no_values(f"{folder}, which does not exist,")
        values = remote_values(url)
        snapshot, absent = copy_values(read, values, writer)
        if absent and writer.is_empty and MARKER not in values:
            raise _no_values(values.url)
        manifest = Manifest(taken=taken, index=snapshot.index)
        writer.describe(manifest, snapshot.plane)
    return snapshot.plane, absent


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
    urls = {str(each.attributes[OBJECTS]) for each in [each for each in workers if each.alive] or workers}
    if len(urls) != 1:
        fact = (
            f"the workers name several places ({some(sorted(urls))})" if urls else "no worker has registered"
        )
        raise InvalidConfig(f"{fact}; say where the values are with --objects URL", field="objects")
    return urls.pop()


def copy_values(
    read: Callable[[], TablesSnapshot], values: PackedValues, writer: BackupWriter
) -> tuple[TablesSnapshot, Absent]:
    """Copy values until they are consistent with a snapshot of the tables; return it and the missing values."""
    snapshot = read()
    required, rounds_left = set(snapshot.plane.runs), ROUNDS
    while True:
        plane, rounds_left = snapshot.plane, rounds_left - 1
        absent = _copy_round(plane, values, writer)
        later = read()
        runs = later.plane.runs
        # A released run counts even if all its values were found: the next run with its idempotency key
        # stores its calls under the same key.
        released = plane.runs.keys() - runs.keys()
        changed = {
            each for each in absent.keys() - released if runs[each].changes != plane.runs[each].changes
        }
        if not rounds_left or required.isdisjoint(released | changed):
            stuck = {
                each
                for each in changed
                if not plane.runs[each].done and any(item.is_irreplaceable for item in absent[each])
            }
            unwanted = _with_dependents(plane, released | stuck)
            if required.isdisjoint(unwanted - released):
                apply_commands(plane, [*map(CancelRun, sorted(unwanted)), *map(ForgetRun, sorted(unwanted))])
                return snapshot, {run: items for run, items in absent.items() if run in plane.runs}
            if not rounds_left:
                raise Refused(
                    f"the values of {some(sorted(required & unwanted - released))} were deleted faster than they could be "
                    "copied, so no backup was written; try again"
                )
        snapshot = later


def _copy_round(plane: Plane, values: PackedValues, writer: BackupWriter) -> Absent:
    """Copy the values that the backup lacks. Active and recent runs come first: theirs are deleted soonest."""
    absent: Absent = {}
    with_objects: set[RunId] = set()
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
                writer.add(item.member, strip_errors(packed, functools.partial(with_objects.add, run.id)))
    if with_objects:
        _log.warning(
            "the backup has whole exceptions of %s, with any API key in them, because an earlier release stored the results "
            "of a chunk inside its exception; keep the file private, or release these runs and take another backup",
            some(sorted(with_objects)),
        )
    return absent


def _with_dependents(plane: Plane, runs: Collection[RunId]) -> set[RunId]:
    """Return these runs, and the active runs that use their values, directly or indirectly."""
    active = {run.id for run in plane.runs.values() if not run.done}
    return reachable(runs, lambda run: active.intersection(plane.takers.get(run, ())))
