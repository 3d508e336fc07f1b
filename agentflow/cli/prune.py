"""`agentflow prune`, which deletes old runs and logs."""

from __future__ import annotations

import contextlib
import math
import re
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from agentflow._util.text import plural, visible
from agentflow.cli.operate import with_cluster
from agentflow.cli.stop import open_home, running_nodes
from agentflow.cluster.api import backend_of
from agentflow.cluster.cluster import Cluster, observe_home
from agentflow.cluster.freeing.pruning import Pruner
from agentflow.errors import InvalidConfig, Refused, StorageFailed
from agentflow.ids import NodeId
from agentflow.objects.memory_limit import bytes_in
from agentflow.observe.status import cluster_status
from agentflow.remote.backend import RemoteBackend
from agentflow.remote.homes.home import FORMAT, Home
from agentflow.remote.homes.home_clients import open_clients
from agentflow.runtime.wait import wait_until
from agentflow.storage.sqlite import SqliteDisk

CATCH_UP_SECS: Final = 5.0

_SECONDS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 7 * 86_400}


def run_prune(
    place: str,
    tls: Path | None,
    *,
    older_than: str | None,
    keep_bytes: str | None,
    keep_runs: int | None,
    is_dry: bool,
) -> int:
    """Delete the finished runs that exceed any of the given limits."""
    if older_than is None and keep_bytes is None and keep_runs is None:
        raise InvalidConfig(
            "nothing was deleted; give a limit such as --older-than 30d, --keep-bytes 2GB or --keep-runs 100",
            field="older_than",
        )
    max_secs = math.inf if older_than is None else _seconds_in(older_than)
    max_bytes = math.inf if keep_bytes is None else bytes_in(keep_bytes)
    if max_bytes is None:
        raise InvalidConfig(
            f"--keep-bytes must be a size such as 2GB, not {keep_bytes!r}", field="keep_bytes"
        )

    def prune(cluster: Cluster) -> int:
        backend = backend_of(cluster)
        assert isinstance(backend, RemoteBackend)
        pruner, home = Pruner(backend), backend.site.home
        runs, since = pruner.candidates(), time.time() - max_secs
        recent = [run for run in runs[:keep_runs] if cluster.began + run.finished_at > since]
        old = runs[pruner.count_within(recent, max_bytes) :]
        logs = [] if home is None else [each for each in home.rotated_logs() if each.stat().st_mtime <= since]
        in_use = backend.read(lambda: len(backend.plane().runs)) - len(runs)
        if is_dry:
            for run in reversed(old):
                print(run.id, visible(run.name))
        else:
            pruner.release(old)
            for log in logs:
                log.unlink(missing_ok=True)
        print(
            f"{'would delete' if is_dry else 'deleted'} {plural(len(old), 'run')}"
            + (f" and {plural(len(logs), 'old log')}" if logs else "")
            + f"; {len(runs) - len(old):,} within the limits, {in_use:,} unfinished or in use"
        )
        return 0

    if tls is not None or running_nodes(home := open_home(place)):
        return with_cluster(place, tls, prune)
    if is_dry and home.settings().format < FORMAT:
        raise Refused(
            f"{home.folder} was made by an older agentflow, and reading its runs would upgrade it; nothing was changed. "
            "Open it once, or leave out --dry-run"
        )
    with _masters_running(home) as cluster:
        return prune(cluster)


@contextlib.contextmanager
def _masters_running(home: Home) -> Iterator[Cluster]:
    """Run the masters of a stopped home, but no task. Then stop them and shrink their disks, unless a program has opened it."""
    waiting = open_clients(home)
    with observe_home(home.folder, starts_masters=True) as cluster:
        try:
            yield cluster
            # A follower drops the deleted runs from its disk once it has applied their deletion.
            wait_until(None, lambda: _have_caught_up(cluster), CATCH_UP_SECS)
        finally:
            with home.alone():  # a program that opens the home now waits, and then finds it stopped
                settings = home.settings()
                if open_clients(home) <= waiting and not any(map(home.is_alive, settings.workers)):
                    cluster.shutdown()
                    for master in settings.masters:
                        _shrink(home, master)


def _have_caught_up(cluster: Cluster) -> bool:
    return (
        len({each.commit for each in cluster_status(backend_of(cluster)).masters if each.state == "up"}) == 1
    )


def _shrink(home: Home, master: NodeId) -> None:
    if (path := home.disk_of(master)).exists():
        try:
            with contextlib.closing(SqliteDisk(path, master)) as disk:
                disk.shrink()
        except StorageFailed as error:
            print(f"the disk of {master} keeps its size: {error}", file=sys.stderr)


def _seconds_in(age: str) -> float:
    # A unit is required: whoever means 30 days must not lose all but the last 30 seconds.
    if (match := re.fullmatch(r"(\d+(?:\.\d+)?) ?([smhdw])", age)) is None:
        raise InvalidConfig(
            f"--older-than must be a number and a unit, as in 90s, 15m, 12h, 30d or 2w, not {age!r}",
            field="older_than",
        )
    return float(match[1]) * _SECONDS[match[2]]
