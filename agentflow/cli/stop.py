"""`agentflow stop`, and helpers for commands that take a home.

Stopping a home imports little, because imports are slowest on the overloaded machine where it is most needed.
"""

from __future__ import annotations

import time
import warnings
from pathlib import Path
from typing import Final

from agentflow.cli.output import TextConsole
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.remote.homes.home import Home
from agentflow.remote.homes.node_lock import Signal

END_SECS: Final = 10.0
"""How long the processes of a home get to exit before they are killed."""


def run_stop(place: str, tls: Path | None) -> int:
    """Stop all nodes."""
    screen = TextConsole(highlight=False, soft_wrap=True, markup=False)
    if tls is None:
        home = Home(place)
        if not home.living():  # running processes are stopped even if the files are damaged
            open_home(place, may_be_damaged=True)
        ended = _end_home(home)
        screen.print(
            f"{len(ended)} process{'' if len(ended) == 1 else 'es'} ended; the runs and values stay in {home.folder}"
            if ended
            else not_running_message(home)
        )
        return 0
    from agentflow._util.text import plural
    from agentflow.cluster.cluster import reach

    cluster = reach(place, tls)
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        cluster.shutdown()
    for each in warned:
        screen.print(str(each.message))
    nodes = plural(len(cluster.told_to_end), "node")
    screen.print(f"{cluster.called} was asked to stop: {nodes}. The masters' disks keep its runs")
    return int(bool(warned))


def open_home(place: str, *, may_be_damaged: bool = False) -> Home:
    """Return the home at `place`, or raise an error that explains why it is not one."""
    home = Home(place)
    if not home.exists and ":" in place:
        raise InvalidConfig(
            f"{place!r} is not a home; if it is the address of a master, name your certificate too: --tls DIR",
            field="tls",
        )
    if not (may_be_damaged and (home.folder / "disks").is_dir()):
        home.settings()  # raises if they cannot be read
    return home


def running_nodes(home: Home) -> list[NodeId]:
    """Return the nodes whose processes are alive."""
    settings = home.settings()
    return [node for node in (*settings.masters, *settings.workers) if home.is_alive(node)]


def not_running_message(home: Home) -> str:
    """Return the message for a home whose cluster is stopped."""
    return f'the cluster at {home.folder} is not running; af.Cluster(home="{home.folder}") starts it again, with its runs'


def _end_home(home: Home) -> list[NodeId]:
    """Stop all processes of a home, with or without a leader, and return their nodes."""
    home.check_local()
    # Twice, because a node that was just starting may have asked for supervision after the first round had ended it.
    return list(dict.fromkeys([*_end_nodes(home), *_end_nodes(home)]))


def _end_nodes(home: Home) -> list[NodeId]:
    home.end_supervision()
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
