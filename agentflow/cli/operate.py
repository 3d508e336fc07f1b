"""The `status`, `runs`, `metrics` and `watch` commands, which inspect a running cluster and never start a node."""

from __future__ import annotations

import json
import os
import sys
import threading
import webbrowser
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

from rich.markup import escape

from agentflow._util.text import distinguished, local_time, visible, visible_lines
from agentflow.cli.output import TextConsole, table_of
from agentflow.cli.signals import StopSignal
from agentflow.cli.stop import not_running_message, open_home, running_nodes
from agentflow.cluster.api import backend_of
from agentflow.cluster.cluster import Cluster, observe_home, reach
from agentflow.core.control.placement import REMOVED
from agentflow.core.control.runs import StateCode
from agentflow.observe.status import ClusterStatus, cluster_status
from agentflow.observe.status.statuses import LAST_SEEN
from agentflow.remote.homes.home import Home

NOT_RUNNING: Final = 1
NAME_CHARS: Final = 40

TOKEN: Final = "AGENTFLOW_TOKEN"
"""The environment variable for a fixed access token. Other users of the machine could read a command-line option."""


def run_status(place: str, tls: Path | None, *, as_json: bool) -> int:
    """Print the nodes and a diagnosis. Return 0 if there is a leader."""

    def show(cluster: Cluster) -> int:
        status, message = cluster_status(backend_of(cluster)), str(cluster.diagnose())
        if status.leader is None and tls is None:
            message += f'\naf.Cluster(home="{open_home(place).folder}") starts the masters that are down.'
        nodes = [
            *map(_master, status.masters),
            *(_worker(each) for each in status.workers if each.reason != REMOVED),
        ]
        if as_json:
            _print_json(
                {"cluster": status.title, "leader": status.leader, "nodes": nodes, "diagnosis": message}
            )
        else:
            screen = TextConsole(highlight=False)
            screen.print(f"[b]{escape(visible(status.title))}[/]: {escape(message)}", soft_wrap=True)
            screen.print(table_of(nodes))
        return 0 if status.leader else NOT_RUNNING

    def on_stopped(home: Home) -> None:
        if as_json:
            names = home.settings()
            kinds = [(each, "master") for each in names.masters] + [
                (each, "worker") for each in names.workers
            ]
            nodes = [{"node": node, "kind": kind, "state": "down", "details": ""} for node, kind in kinds]
            _print_json(
                {
                    "cluster": home.folder.name,
                    "leader": None,
                    "nodes": nodes,
                    "diagnosis": not_running_message(home),
                }
            )
        else:
            TextConsole(highlight=False, soft_wrap=True, markup=False).print(not_running_message(home))

    return with_cluster(place, tls, show, on_stopped)


def run_runs(place: str, tls: Path | None, *, as_json: bool) -> int:
    """List the runs, newest last."""
    return with_cluster(place, tls, lambda cluster: print_runs(cluster, as_json=as_json))


def print_runs(cluster: Cluster, *, as_json: bool) -> int:
    """Print the runs of a cluster, and return the exit status."""
    status = cluster_status(backend_of(cluster))
    rows = list(_runs(status, cluster.began))
    if as_json:
        _print_json(rows)
    elif rows:
        TextConsole(highlight=False).print(table_of(_for_reading(rows)))
    else:
        TextConsole(highlight=False, markup=False).print(f"{cluster.called} has no runs")
    if status.is_last_seen:
        print(LAST_SEEN, file=sys.stderr)
    return 0


def run_metrics(place: str, tls: Path | None, *, listen: str | None) -> int:
    """Print the metrics, or serve them until interrupted."""

    def show(cluster: Cluster) -> int:
        if listen is None:
            # The format allows control characters in labels, and no escapes but those of a backslash, a quote and a newline.
            print(visible_lines(cluster.metrics(), backslash="\\\\"), end="")
            return 0
        server, end = cluster.serve_metrics(listen), StopSignal()
        screen = TextConsole(highlight=False, soft_wrap=True, markup=False)
        screen.print(
            f"{cluster.called} serves its metrics at {server.url}. Ctrl-C stops the server; the cluster keeps running."
        )
        screen.file.flush()
        return end.wait()

    return with_cluster(place, tls, show)


def run_watch(
    place: str,
    tls: Path | None,
    *,
    listen: str | None,
    control: bool,
    values: bool,
    public_host: str | None,
    open_browser: bool,
) -> int:
    """Serve the dashboard until SIGINT or SIGTERM."""
    from agentflow.web.page import serve  # slow to import, and the other commands do not need it

    def show(cluster: Cluster) -> int:
        page = serve(
            cluster,
            listen,
            control=control,
            values=values,
            token=os.environ.get(TOKEN) or None,
            public_host=public_host,
        )
        may = "Browsers can control it" if control else "The page is read-only"
        screen = TextConsole(highlight=False, soft_wrap=True, markup=False)
        end = StopSignal()
        screen.print(
            f"{cluster.called} is at {page.shown_url}\n{may}. Ctrl-C stops the server; the cluster keeps running."
        )
        screen.file.flush()
        if open_browser:
            # A terminal browser blocks until it is closed.
            threading.Thread(target=webbrowser.open, args=(page.url,), daemon=True).start()
        try:
            return end.wait()
        finally:
            page.close()

    return with_cluster(place, tls, show)


def _report_stopped(home: Home) -> None:
    """Report on stderr that the cluster is not running."""
    TextConsole(stderr=True, highlight=False, soft_wrap=True, markup=False).print(not_running_message(home))


def with_cluster(
    place: str,
    tls: Path | None,
    show: Callable[[Cluster], int],
    on_stopped: Callable[[Home], None] = _report_stopped,
) -> int:
    """Connect to a running cluster and call `show`. For a stopped home, call `on_stopped` instead."""
    if tls is not None:
        with reach(place, tls) as cluster:
            return show(cluster)
    home = open_home(place)
    if not running_nodes(home):
        on_stopped(home)
        return NOT_RUNNING
    with observe_home(home.folder) as cluster:
        return show(cluster)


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
    details = status.reason or f"{status.running} of {status.slots} slots, group {status.group}"
    if status.is_unhealthy:
        details = f"marked unhealthy: {details}"
    elif status.is_dedicated:
        details += ", dedicated"
    return {
        "node": status.id,
        "kind": "worker",
        "state": status.status.lower(),
        "details": details,
    }


def _runs(status: ClusterStatus, began: float) -> Iterable[dict[str, Any]]:
    for run in status.runs:
        counts = {
            code.name.lower(): count for code, count in zip(StateCode, run.counts, strict=True) if count
        }
        yield {
            "run": run.id,
            "name": run.name,
            "tasks": ", ".join(f"{count} {state}" for state, count in counts.items()),
            "done": run.finished is not None,
            "seconds": round(run.seconds(status.now), 3),
            "commit": run.origin.commit[:12] if run.origin else "",
            "state": run.state.lower(),
            "submitted": local_time(began + run.submitted),
        }


def _for_reading(runs: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Select and shorten the columns of the runs for a terminal."""
    columns = ["run", "name", "state", "submitted", "tasks", "seconds"]
    columns += ["commit"] if any(run["commit"] for run in runs) else []
    names = distinguished([run["name"] for run in runs], lambda name: len(name) <= NAME_CHARS)
    shown = (
        run | {"name": name, "submitted": run["submitted"][: len("2024-03-01 14:05")]}
        for run, name in zip(runs, names, strict=True)
    )
    return [{column: run[column] for column in columns} for run in shown]


def _print_json(found: Any) -> None:
    print(json.dumps(found))
