"""`agentflow status` and `runs`: a cluster that runs already, at a home or on several machines.

Law: none of them starts a node.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

from rich.markup import escape

from agentflow._util.text import visible
from agentflow.cli.ending import Screen
from agentflow.cli.stop import alive_at, home_at, idle
from agentflow.cli.tables import table_of
from agentflow.cluster.cluster import Cluster
from agentflow.core.control.runs import StateCode
from agentflow.observe.status import ClusterStatus, cluster_status
from agentflow.remote.connected_cluster import reach
from agentflow.remote.home import Home
from agentflow.remote.home_cluster import Onlooker

__all__ = ["run_runs", "run_status", "with_cluster"]

NOT_RUNNING: Final = 1


def run_status(place: str, tls: Path | None, *, as_json: bool) -> int:
    """Show the nodes and what is wrong; give 0 if a master leads."""

    def show(cluster: Cluster) -> int:
        status, said = cluster_status(cluster), str(cluster.diagnose())
        if status.leader is None and tls is None:
            said += f'\naf.Cluster(home="{home_at(place).folder}") starts the masters that are down.'
        nodes = [
            *map(_master, status.masters),
            *(_worker(each) for each in status.workers if each.reason != "removed"),
        ]
        if as_json:
            _print_json({"cluster": status.title, "leader": status.leader, "nodes": nodes, "diagnosis": said})
        else:
            screen = Screen(highlight=False)
            screen.print(f"[b]{escape(visible(status.title))}[/]: {escape(said)}", soft_wrap=True)
            screen.print(table_of(nodes))
        return 0 if status.leader else NOT_RUNNING

    def tell(home: Home) -> None:
        if as_json:
            names = home.settings()
            kinds = [(each, "master") for each in names.masters] + [
                (each, "worker") for each in names.workers
            ]
            nodes = [{"node": node, "kind": kind, "state": "down", "details": ""} for node, kind in kinds]
            _print_json(
                {"cluster": home.folder.name, "leader": None, "nodes": nodes, "diagnosis": idle(home)}
            )
        else:
            Screen(highlight=False, soft_wrap=True, markup=False).print(idle(home))

    return with_cluster(place, tls, show, tell)


def run_runs(place: str, tls: Path | None, *, as_json: bool) -> int:
    """Show the runs that the masters know, the newest last."""

    def show(cluster: Cluster) -> int:
        rows = list(_runs(cluster_status(cluster)))
        if as_json:
            _print_json(rows)
        elif rows:
            is_from_git = any(row["commit"] for row in rows)
            Screen(highlight=False).print(
                table_of(
                    [{name: row[name] for name in row if is_from_git or name != "commit"} for row in rows]
                )
            )
        else:
            Screen(highlight=False, markup=False).print(f"{cluster.called} has no runs")
        return 0

    return with_cluster(place, tls, show)


def say_idle(home: Home) -> None:
    """Say that nothing runs there, apart from what a program may read."""
    Screen(stderr=True, highlight=False, soft_wrap=True, markup=False).print(idle(home))


def with_cluster(
    place: str, tls: Path | None, show: Callable[[Cluster], int], tell: Callable[[Home], None] = say_idle
) -> int:
    """Show something of a cluster that runs; tell of a home where none does."""
    if tls is not None:
        with reach(place, tls) as cluster:
            return show(cluster)
    home = home_at(place)
    if not alive_at(home):
        tell(home)
        return NOT_RUNNING
    with Onlooker(home=home.folder) as cluster:
        return show(cluster)


# --- rows ---------------------------------------------------------------------------------------------------


def _master(status: Any) -> dict[str, Any]:
    is_up = status.state == "up"
    details = f"term {status.term}, commit {status.commit}" if is_up else ""
    return {
        "node": status.id,
        "kind": "master",
        "state": status.role if is_up else status.state,
        "details": details,
    }


def _worker(status: Any) -> dict[str, Any]:
    details = f"{status.running} of {status.slots} slots, group {status.group}"
    return {
        "node": status.id,
        "kind": "worker",
        "state": status.status.lower(),
        "details": status.reason or details,
    }


def _runs(status: ClusterStatus) -> Iterable[dict[str, Any]]:
    for run in status.runs:
        counts = {
            code.name.lower(): count for code, count in zip(StateCode, run.counts, strict=True) if count
        }
        end = status.now if run.finished is None else run.finished
        yield {
            "run": run.id,
            "name": run.name,
            "tasks": ", ".join(f"{count} {state}" for state, count in counts.items()),
            "done": run.finished is not None,
            "seconds": round(end - run.submitted, 3),
            "commit": run.origin.commit[:12] if run.origin else "",
        }


def _print_json(found: Any) -> None:
    print(json.dumps(found))
