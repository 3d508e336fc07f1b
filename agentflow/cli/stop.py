"""`agentflow stop`, and what other commands ask of a home too.

Law: what ends a home imports little. On a busy machine, where somebody wants to end a cluster, imports take longest.
"""

from __future__ import annotations

import time
import warnings
from pathlib import Path
from typing import Final

from agentflow.cli.ending import Screen
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.remote.home import Home
from agentflow.remote.node_lock import Signal

__all__ = ["alive_at", "home_at", "idle", "run_stop"]

END_SECS: Final = 10.0
"""How long the processes of a home may take to end before they are killed."""


def run_stop(place: str, tls: Path | None) -> int:
    """End every node."""
    screen = Screen(highlight=False, soft_wrap=True, markup=False)
    if tls is None:
        home = Home(place)
        if not home.living():  # what runs is ended whatever state the files are in
            home_at(place, may_be_damaged=True)
        ended = _end_home(home)
        screen.print(
            f"{len(ended)} process{'' if len(ended) == 1 else 'es'} ended; the runs and values stay in {home.folder}"
            if ended
            else idle(home)
        )
        return 0
    from agentflow._util.text import plural
    from agentflow.remote.connected_cluster import reach

    cluster = reach(place, tls)
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        cluster.shutdown()
    for each in warned:
        screen.print(str(each.message))
    nodes = plural(len(cluster.told_to_end), "node")
    screen.print(f"{cluster.called} was told to end: {nodes}. The masters' disks keep its runs")
    return int(bool(warned))


def home_at(place: str, *, may_be_damaged: bool = False) -> Home:
    """Return the home that a command names."""
    home = Home(place)
    if not home.exists and ":" in place:
        raise InvalidConfig(
            f"{place!r} is not a home; if it is the address of a master, name your certificate too: --tls DIR",
            field="tls",
        )
    if not (may_be_damaged and (home.folder / "disks").is_dir()):
        home.settings()  # or what is wrong with it
    return home


def alive_at(home: Home) -> list[NodeId]:
    """Name the nodes whose processes live."""
    settings = home.settings()
    return [node for node in (*settings.masters, *settings.workers) if home.is_alive(node)]


def idle(home: Home) -> str:
    """Say that nothing runs there."""
    return f'the cluster at {home.folder} does not run; af.Cluster(home="{home.folder}") starts it again, with its runs'


def _end_home(home: Home) -> list[NodeId]:
    """End every process of a home, whether or not a master leads; name them."""
    alive = home.living()
    for node in alive:
        home.signal(node, Signal.END)
        home.signal(node, Signal.RESUME)
    limit = time.monotonic() + END_SECS
    for node in alive:
        if not home.await_end(node, max(0.0, limit - time.monotonic())):
            home.signal(node, Signal.KILL)
            home.await_end(node, END_SECS)
        home.mark_stopped(node, False)
    return alive
