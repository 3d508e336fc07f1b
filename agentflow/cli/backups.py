"""The `backup`, `restore` and `recover` commands."""

from __future__ import annotations

import shlex
import time
from pathlib import Path
from typing import Final

from agentflow._util.system.paths import path_of
from agentflow._util.text import plural
from agentflow.backup.recovery import disks_at, recover, survivors_of
from agentflow.backup.restoring import restore_home, restore_machines
from agentflow.backup.tables import Survivors
from agentflow.backup.taking import back_up_home, back_up_machines
from agentflow.cli.certs import names_in
from agentflow.cli.stop import open_home
from agentflow.core.control.plane import Plane
from agentflow.errors import InvalidConfig
from agentflow.observe.explaining.findings import some
from agentflow.remote.homes.home import Home
from agentflow.remote.homes.run_variables import VARIABLES
from agentflow.transport.tcp.addresses import read_addresses

NOT_CONFIRMED: Final = 1


def run_backup(place: str, file: Path, *, tls: Path | None, objects: str | None) -> int:
    """Write a backup and print a summary of its contents."""
    file = path_of(file, "file")
    if tls is not None:
        plane, absent = back_up_machines(read_addresses(place), path_of(tls, "tls"), objects, file)
    elif objects is not None:
        raise InvalidConfig("a home has its values in its own folder; leave --objects out", field="objects")
    else:
        plane, absent = back_up_home(open_home(place), file)
    print(f"{file} has {_contents(plane)}; {file.stat().st_size:,} bytes")
    # Clients routinely delete the functions and arguments of runs that have ended.
    missed = [
        run
        for run, items in absent.items()
        for item in items
        if item.key[0] == "value" or not plane.runs[run].done
    ]
    if missed:
        count, runs = plural(len(missed), "value"), some(dict.fromkeys(missed))
        print(f"Not in the cluster's store, and so not in the backup: {count} of {runs}")
    return 0


def run_restore(file: Path, target: Path, *, masters: str | None, objects: str | None) -> int:
    """Restore a backup and print how to start the cluster."""
    file, target = path_of(file, "file"), path_of(target, "target").absolute()
    if masters is None and objects is None:
        backup = restore_home(file, Home(target))
        next_step = f"af.Cluster(home={str(target)!r}) starts it."
        if not all(run.done for run in backup.plane.runs.values()):
            next_step = (
                "A backup has no environment variables: unfinished runs get those of the program that starts the home, unless "
                f"you first copy the folder `{VARIABLES}` of the old home into it.\n{next_step}"
            )
    elif masters is None or objects is None:
        raise InvalidConfig(
            "a cluster on several machines needs both --masters and --objects, a home neither",
            field="masters",
        )
    else:
        names = names_in(masters)
        backup = restore_machines(file, target, names, objects)
        next_step = (
            f"Stop the old nodes. Move {', '.join(f'{each}.db' for each in names)} from {target} into an empty --data folder "
            f"of each master and start them; then start the workers with --objects {shlex.quote(objects)}."
        )
    taken = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(backup.manifest.taken))
    print(f"Restored {_contents(backup.plane)}, as of {taken}. Tasks that had not ended by then run again.")
    print(next_step)
    return 0


def run_recover(place: Path, *, is_confirmed: bool) -> int:
    """Print what a recovery may lose. If it is confirmed, recover and print the next steps."""
    home = Home(place)
    with disks_at(home.folder) as paths:
        survivors = survivors_of(paths)
        print(_describe_loss(survivors), flush=True)
        if not is_confirmed:
            print(
                "Nothing was changed. If the other masters are lost for good, repeat this command with --yes."
            )
            return NOT_CONFIRMED
        kept = recover(paths, survivors)
    master = survivors.newest.master
    print(f"Recovered as a new incarnation, which refuses the old masters. The old disks are in {kept}.")
    if home.exists:
        home.upgrade()
        print(
            f"All masters have a new disk: {', '.join(paths)}. af.Cluster(home={str(home.folder)!r}) starts them."
        )
    else:
        print(
            f"{master} is the only member. Start it as before, and restart the workers.\n"
            "To grow back to three masters, add one at a time: start it with an empty --data folder and --join, connect with "
            "its address among the others, and call cluster.add_master()."
        )
    return 0


def _describe_loss(survivors: Survivors) -> str:
    newest = survivors.newest
    runs = list(newest.plane.runs)
    lines = [
        f"The disk of {newest.master} ends at entry {newest.index} of term {newest.term}, and has {_contents(newest.plane)}"
        + (f"; the newest run is {runs[-1]}." if runs else "."),
        *(f"The disk of {master} {fact}." for master, fact in survivors.lost.items()),
        "What may be lost: all that the other masters acknowledged after that entry, such as runs, results and keys.",
        "Tasks that had not ended by then run again, even if they ended later. A run that was released later comes back "
        "without its values.",
    ]
    return "\n".join(lines)


def _contents(plane: Plane) -> str:
    open_count = sum(not run.done for run in plane.runs.values())
    return f"{plural(len(plane.runs), 'run')} ({open_count} open) and {plural(len(plane.keys), 'key')}"
